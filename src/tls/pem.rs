//! PEM files: certificate chains, CA bundles and private keys. Errors name the flag and the file.

use std::path::{Path, PathBuf};

use raftkv_support::text::{decode_lines, read_at_most, shown_path};
use raftkv_support::tls::explain;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::trust::provider::provider;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// An unusable PEM file: the flag that names it, and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub struct PemError(&'static str, String);

/// The content of a file. It may be a private key, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFile {
    flag: &'static str,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    pub fn read(flag: &'static str, path: &Path) -> anyhow::Result<Self> {
        let bytes = read_at_most(path, FILE_BYTES_MAX + 1).map_err(|error| {
            PemError(flag, format!("cannot read {}: {error}", shown_path(path)))
        })?;
        let mut file = Self { flag, path: path.to_owned(), bytes: Vec::new() };
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(file.error(format!("it is larger than {FILE_BYTES_MAX} bytes")));
        }
        // A block that was pasted from YAML or from a web page is indented.
        let text = String::from_utf8_lossy(&decode_lines(&bytes)).into_owned();
        file.bytes = text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into();
        Ok(file)
    }

    pub(crate) fn error(&self, reason: impl std::fmt::Display) -> anyhow::Error {
        PemError(self.flag, format!("{}: {reason}", self.path.display())).into()
    }

    /// Returns the certificates; there is at least one.
    pub fn certificates(&self) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        match CertificateDer::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>() {
            Ok(all) if all.is_empty() => Err(self.lacks("certificate")),
            Ok(all) => Ok(all),
            Err(_) => Err(self.malformed()),
        }
    }

    pub(crate) fn roots(&self) -> anyhow::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| self.error(explain(&error)))?;
        }
        Ok(roots)
    }

    pub(crate) fn private_key(&self) -> anyhow::Result<PrivateKeyDer<'static>> {
        let text = String::from_utf8_lossy(&self.bytes);
        if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
            let advice = "decrypt it with 'openssl pkey -in FILE -out NEW_FILE'";
            return Err(self.error(format!("the private key is encrypted; {advice}")));
        }
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|error| match error {
            pem::Error::NoItemsFound => self.lacks("private key"),
            _ => self.malformed(),
        })
    }

    /// Returns this file's chain with the private key in `key`, which must belong to it.
    pub(crate) fn with_key(&self, key: &Self) -> anyhow::Result<CertifiedKey> {
        let chain = self.certificates()?;
        let signer =
            provider().key_provider.load_private_key(key.private_key()?).map_err(|_| {
                key.error(
                "the private key is damaged or of an unsupported type; use ECDSA P-256 or P-384, \
                 Ed25519, or RSA with 2048 to 4096 bits",
            )
            })?;
        let pair = CertifiedKey::new(chain, signer);
        match pair.keys_match() {
            Ok(()) => Ok(pair),
            Err(rustls::Error::InconsistentKeys(_)) => Err(key.error(format!(
                "the private key does not match the first certificate in {}",
                self.path.display()
            ))),
            Err(error) => Err(self.error(explain(&error))),
        }
    }

    /// Returns the error for a file without the wanted block, with what the file has instead.
    fn lacks(&self, wanted: &str) -> anyhow::Error {
        let text = String::from_utf8_lossy(&self.bytes);
        let has = |label: &str| {
            text.lines().any(|it| it.starts_with("-----BEGIN") && it.ends_with(label))
        };
        let found = match () {
            () if has("CERTIFICATE REQUEST-----") => ", but a certificate request",
            () if has("CERTIFICATE-----") => ", but a certificate",
            () if has("PRIVATE KEY-----") && wanted == "certificate" => ", but a private key",
            () if text.contains('\0') => "; convert a DER or PKCS#12 file to PEM with openssl",
            () => "",
        };
        self.error(format!("it contains no PEM {wanted}{found}"))
    }

    /// The parser's own errors may quote lines of a key.
    fn malformed(&self) -> anyhow::Error {
        self.error("it is not valid PEM; it may be truncated, or have lost its line breaks")
    }
}
