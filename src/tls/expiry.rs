//! The first certificate to expire in a file. An intermediate or a CA may expire before the node's
//! own certificate, and then breaks connections in the same way.

use std::time::{Duration, SystemTime};

use raftkv_storage::health::Alarm;

use crate::certificate::system_time;
use crate::pem::PemFile;

/// How long before a certificate expires the alarm and the warnings begin.
pub(crate) const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);

/// Returns an alarm if a certificate that is valid until `not_after` needs renewal.
pub(crate) fn alarm(not_after: SystemTime) -> Option<Alarm> {
    (not_after <= SystemTime::now() + EXPIRY_NOTICE).then(|| {
        let message = format!(
            "a certificate of this node's chain or CA file is valid only until {}; renew it, or \
             remove it if it is unused; the log names it",
            humantime::format_rfc3339_seconds(not_after)
        );
        Alarm::new("certificate_expiry", None, message)
    })
}

/// The end of a certificate's validity.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    pub(crate) not_after: SystemTime,
    pub(crate) subject: String,
}

impl Expiry {
    /// Returns the earliest expiry in a chain or a CA bundle, or `None` if no date can be read.
    pub(crate) fn earliest_in(file: &PemFile) -> anyhow::Result<Option<Self>> {
        let certificates = file.certificates()?;
        let expiries = certificates.iter().filter_map(|der| {
            let (_, x509) = x509_parser::parse_x509_certificate(der).ok()?;
            let not_after = system_time(x509.validity().not_after);
            Some(Self { not_after, subject: x509.subject().to_string() })
        });
        Ok(expiries.min_by_key(|expiry| expiry.not_after))
    }
}
