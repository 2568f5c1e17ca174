//! Verification of the certificate of an external server: an object store, or an import's source.
//!
//! As in OpenSSL, a certificate that is itself in the CA file is trusted. rustls alone refuses it
//! if it is marked as a CA, as those of `openssl req -x509` are.

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use super::verifier::{PeerVerifier, signature_methods};

#[derive(Debug)]
pub struct ExternalVerifier {
    chains: PeerVerifier,
    /// The certificates in the CA file.
    pinned: Vec<CertificateDer<'static>>,
    checks_host_name: bool,
}

impl ExternalVerifier {
    pub fn new(
        roots: RootCertStore,
        pinned: Vec<CertificateDer<'static>>,
        checks_host_name: bool,
    ) -> Self {
        Self { chains: PeerVerifier::new(roots), pinned, checks_host_name }
    }
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let (_, parsed) = parsed.map_err(|_| CertificateError::BadEncoding)?;
    match now.as_secs().cast_signed() {
        now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

impl ServerCertVerifier for ExternalVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.pinned.iter().any(|pinned| pinned[..] == certificate[..]) {
            true => check_validity(certificate, now)?,
            false => self.chains.verify(certificate, intermediates, now)?,
        }
        if self.checks_host_name {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(chains.algorithms);
}
