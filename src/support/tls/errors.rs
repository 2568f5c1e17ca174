//! TLS failures in an operator's words, and a rate-limited log for those that anyone can cause.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use tracing::warn;

/// Each cause is logged once in this time, and so many causes at most.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
const LOGGED_CAUSES_MAX: usize = 32;

/// Logs a warning, unless the same one was logged lately for any address.
pub fn log_failure(what: &str, address: impl Display, cause: &str) {
    static LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
    let message = format!("{what}: {cause}");
    if logged.len() < LOGGED_CAUSES_MAX && !logged.contains_key(&message) {
        warn!(%address, "{message}");
        logged.insert(message, Instant::now());
    }
}

/// Returns [`explain`] of the TLS error inside an I/O error, if there is one.
#[must_use]
pub fn explain_io(error: &io::Error) -> Option<String> {
    error.get_ref()?.downcast_ref().map(explain)
}

/// Returns the explanation of an I/O error with which the other side has refused our certificate.
#[must_use]
pub fn explain_refusal(error: &io::Error) -> Option<&'static str> {
    match error.get_ref()?.downcast_ref()? {
        Error::AlertReceived(alert) => explain_alert(*alert),
        _ => None,
    }
}

/// Rewords a TLS error. One about our certificate gets [`io::ErrorKind::PermissionDenied`].
pub(super) fn explained(error: io::Error) -> io::Error {
    explain_refusal(&error)
        .map_or(error, |cause| io::Error::new(io::ErrorKind::PermissionDenied, cause))
}

/// Returns the cause of a TLS error, and the next step if there is a usual one.
#[must_use]
pub fn explain(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return explain_certificate(error),
        Error::AlertReceived(alert) => explain_alert(*alert),
        Error::NoCertificatesPresented => Some("no certificate was presented, but one is required"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            Some("the other side sent plaintext; it does not use TLS on this port")
        }
        Error::PeerIncompatible(_) => {
            return format!("{error}; TLS 1.2 or 1.3 with AES-GCM or ChaCha20 is required");
        }
        _ => None,
    };
    text.map_or_else(|| error.to_string(), str::to_owned)
}

fn explain_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the other side does not trust the CA of our certificate; check its CA file"
        }
        AlertDescription::CertificateExpired => {
            "the other side says that our certificate has expired or is not valid yet"
        }
        AlertDescription::CertificateRequired => {
            "the other side requires a client certificate (--tls-cert-file and --tls-key-file)"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "the other side refused our certificate; check its names and its extended key usage"
        }
        _ => return None,
    })
}

fn explain_certificate(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the certificate has expired; renew it, or check the clock"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate is not valid yet; check the clock"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the certificate has an unknown issuer: no CA in --tls-ca-cert-file has signed it, or \
             an intermediate certificate is missing"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the certificate has the wrong extended key usage: a node needs serverAuth, and a \
             client clientAuth"
        }
        // These two have no variant of their own.
        CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => {
            "the certificate is X.509 version 1; issue it with an extension, such as \
             extendedKeyUsage, to get version 3"
        }
        CertificateError::Other(other) if other.to_string() == "CaUsedAsEndEntity" => {
            "the certificate is a CA certificate (CA:TRUE); use one that a CA has issued"
        }
        // The text may quote names from the certificate.
        _ => {
            let text = format!("invalid certificate: {error}");
            return text.chars().filter(|it| !it.is_control()).take(512).collect();
        }
    };
    text.to_owned()
}
