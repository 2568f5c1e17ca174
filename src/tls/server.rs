//! The TLS settings of a server that is not a node, and that asks for no client certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;

use crate::pem::PemFile;
use crate::trust::provider::provider;

/// Loads a certificate and its key.
pub fn load(cert_file: &Path, key_file: &Path) -> anyhow::Result<Arc<ServerConfig>> {
    let certificate = PemFile::read("--tls-cert-file", cert_file)?;
    let pair = certificate.with_key(&PemFile::read("--tls-key-file", key_file)?)?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    Ok(Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))))
}
