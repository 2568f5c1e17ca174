//! The client's side of TLS, for the HTTP API and for peers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raftkv_support::task::BoxFuture;
use raftkv_support::tls::Stream;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::pem::PemFile;
use crate::trust::external::ExternalVerifier;
use crate::trust::provider::provider;

/// The read buffer of a connection that carries log entries, snapshots or backups.
pub const READ_AHEAD_BYTES: usize = 32 << 10;

/// Loads the settings of a command-line tool. `identity` is a certificate file and its key file.
pub fn load(ca_file: &Path, identity: Option<(&Path, &Path)>) -> anyhow::Result<Arc<ClientConfig>> {
    let roots = PemFile::read("--tls-ca-cert-file", ca_file)?.roots()?;
    let pair = identity.map(|(certificate, key)| {
        let certificate = PemFile::read("--tls-cert-file", certificate)?;
        certificate.with_key(&PemFile::read("--tls-key-file", key)?).map(Arc::new)
    });
    for_http(roots, pair.transpose()?)
}

/// Returns settings that check the server's host name, as any HTTPS client does.
pub fn for_http(
    roots: RootCertStore,
    identity: Option<Arc<CertifiedKey>>,
) -> anyhow::Result<Arc<ClientConfig>> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    Ok(Arc::new(match identity {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    }))
}

/// Loads the settings for the Redis server that an import reads. Without `ca_file` it trusts the
/// operating system's certificate authorities. Any server may also have a certificate for one of
/// `hosts`.
pub fn for_source(
    hosts: &[&str],
    ca_file: Option<&Path>,
    identity: Option<(&Path, &Path)>,
    checks_host_name: bool,
) -> anyhow::Result<Arc<ClientConfig>> {
    let (mut roots, mut pinned) = (RootCertStore::empty(), Vec::new());
    match ca_file.map(|file| PemFile::read("--source-cacert", file)).transpose()? {
        Some(file) => (roots, pinned) = (file.roots()?, file.certificates()?),
        None => _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
    }
    let pair = identity.map(|(certificate, key)| {
        let certificate = PemFile::read("--source-cert", certificate)?;
        certificate.with_key(&PemFile::read("--source-key", key)?).map(Arc::new)
    });
    let mut config = for_http(roots.clone(), pair.transpose()?)?;
    let verifier =
        Arc::new(ExternalVerifier::new(roots, pinned, checks_host_name).accepting(hosts));
    Arc::make_mut(&mut config).dangerous().set_certificate_verifier(verifier);
    Ok(config)
}

/// Runs a handshake, without a time limit. An IPv6 `host` may have brackets.
pub fn connect(
    config: Arc<ClientConfig>,
    host: &str,
    socket: TcpStream,
) -> BoxFuture<'_, io::Result<Stream>> {
    Box::pin(async move {
        let name = match ServerName::try_from(host.trim_matches(['[', ']']).to_owned()) {
            Ok(name) => name,
            // No certificate can have this name, but it may have the address.
            Err(_) => socket.peer_addr()?.ip().into(),
        };
        let socket = BufReader::with_capacity(READ_AHEAD_BYTES, socket);
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Ok(Stream::tls(stream.into()))
    })
}
