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
    /// Names that a certificate may have in place of the host that is dialled.
    other_names: Vec<ServerName<'static>>,
}

impl ExternalVerifier {
    pub fn new(
        roots: RootCertStore,
        pinned: Vec<CertificateDer<'static>>,
        checks_host_name: bool,
    ) -> Self {
        Self { chains: PeerVerifier::new(roots), pinned, checks_host_name, other_names: Vec::new() }
    }

    /// Also accepts a certificate for one of these hosts. The nodes of a managed cluster share one
    /// certificate, which has the name of the service, and not their addresses.
    pub(crate) fn accepting(self, hosts: &[&str]) -> Self {
        let names = hosts.iter().filter_map(|host| ServerName::try_from((*host).to_owned()).ok());
        Self { other_names: names.collect(), ..self }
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
            let parsed = ParsedCertificate::try_from(certificate)?;
            if self.other_names.iter().all(|name| verify_server_name(&parsed, name).is_err()) {
                verify_server_name(&parsed, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(chains.algorithms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_must_name_the_dialled_host_or_one_that_the_user_has_given() {
        let issued = rcgen::generate_simple_self_signed(["cache.example".to_owned()]).unwrap();
        let certificate = issued.cert.der();
        let is_accepted = |dialled: &str, given| {
            let verifier =
                ExternalVerifier::new(RootCertStore::empty(), vec![certificate.clone()], true);
            let (host, now) = (ServerName::try_from(dialled).unwrap(), UnixTime::now());
            verifier
                .accepting(&[given])
                .verify_server_cert(certificate, &[], &host, &[], now)
                .is_ok()
        };
        assert!(is_accepted("10.0.0.1", "cache.example"));
        assert!(is_accepted("cache.example", "10.0.0.1"));
        assert!(!is_accepted("10.0.0.1", "other.example"));
    }
}
