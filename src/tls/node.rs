//! A node's TLS state: the rustls configurations for clients, peers and `--join`, which are built
//! from its three files and replaced together.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::SystemTime;

use raftkv_storage::health::Alarm;
use raftkv_storage::types::NodeId;
use raftkv_support::tls::{Acceptor, explain};
use rustls::client::Resumption;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::certificate::Certificate;
use crate::expiry::{self, Expiry};
use crate::members::KnownMembers;
use crate::pem::PemFile;
use crate::trust::provider::provider;
use crate::trust::verifier::PeerVerifier;
use crate::{AuthClients, TlsConfig, client};

/// The ALPN name of HTTP/2, which gRPC requires.
const H2: &[u8] = b"h2";

/// The contents of a node's files at one time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Files {
    certificate: PemFile,
    key: PemFile,
    ca: PemFile,
}

impl Files {
    pub(crate) fn read(config: &TlsConfig) -> anyhow::Result<Self> {
        Ok(Self {
            certificate: PemFile::read("--tls-cert-file", &config.cert_file)?,
            key: PemFile::read("--tls-key-file", &config.key_file)?,
            ca: PemFile::read("--tls-ca-cert-file", &config.ca_file)?,
        })
    }
}

/// Everything that is built from the files.
#[derive(Debug)]
pub struct Loaded {
    pub certificate: Certificate,
    /// The earliest expiry in the certificate file, and in the CA file.
    pub(crate) expiries: [Option<Expiry>; 2],
    from_clients: Arc<ServerConfig>,
    from_peers: Arc<ServerConfig>,
    pub to_peers: Arc<ClientConfig>,
    pub to_http: Arc<ClientConfig>,
}

impl Loaded {
    /// Refuses files with which this node's peers would refuse it.
    fn new(files: &Files, node: NodeId, auth_clients: AuthClients) -> anyhow::Result<Self> {
        let pair = Arc::new(files.certificate.with_key(&files.key)?);
        let roots = files.ca.roots()?;
        let verifier = Arc::new(PeerVerifier::new(roots.clone()));
        let certificate =
            check_own(&pair, &verifier, node).map_err(|reason| files.certificate.error(reason))?;
        let mut from_peers = server_config(&pair, verifier.clone())?;
        from_peers.alpn_protocols = vec![H2.to_vec()];
        let mut to_peers = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&pair))));
        (to_peers.alpn_protocols, to_peers.resumption) =
            (vec![H2.to_vec()], Resumption::disabled());
        Ok(Self {
            from_clients: server_config(&pair, client_verifier(&roots, auth_clients)?)?.into(),
            from_peers: from_peers.into(),
            to_peers: to_peers.into(),
            to_http: client::for_http(roots, certificate.allows_client_auth.then_some(pair))?,
            certificate,
            expiries: [Expiry::earliest_in(&files.certificate)?, Expiry::earliest_in(&files.ca)?],
        })
    }

    /// Returns when the first certificate of the chain or of the CA file expires.
    pub fn not_after(&self) -> SystemTime {
        let others = self.expiries.iter().flatten().map(|expiry| expiry.not_after);
        others.fold(self.certificate.not_after, SystemTime::min)
    }

    /// Returns an alarm if one of those certificates has expired, or soon will.
    pub fn expiry_alarm(&self) -> Option<Alarm> {
        expiry::alarm(self.not_after())
    }
}

fn check_own(
    pair: &CertifiedKey,
    verifier: &PeerVerifier,
    node: NodeId,
) -> Result<Certificate, String> {
    let (own, intermediates) = pair.cert.split_first().expect("a chain is never empty");
    let certificate = Certificate::parse(own)?;
    if certificate.not_after < SystemTime::now() {
        let expiry = certificate.expiry();
        return Err(format!("the certificate expired at {expiry}; renew it, or check the clock"));
    }
    verifier.verify(own, intermediates, UnixTime::now()).map_err(|error| explain(&error))?;
    certificate.check_node(node).map_err(|reason| {
        format!("{reason}; its common name or a DNS name must equal --node-id (see 'raftkv certs')")
    })?;
    Ok(certificate)
}

fn client_verifier(
    roots: &RootCertStore,
    auth_clients: AuthClients,
) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider());
    Ok(match auth_clients {
        AuthClients::No => WebPkiClientVerifier::no_client_auth(),
        AuthClients::Optional => builder.allow_unauthenticated().build()?,
        AuthClients::Yes => builder.build()?,
    })
}

fn server_config(
    pair: &Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> anyhow::Result<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(pair))));
    config.ignore_client_order = true;
    // A resumed session would skip the check of a certificate that has expired meanwhile.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// A running node's TLS state.
#[derive(Debug)]
pub struct NodeTls {
    node: NodeId,
    pub config: TlsConfig,
    /// For the RESP, Sentinel and HTTP ports.
    pub clients: Acceptor,
    /// For the gRPC port. Its handshakes do not queue behind those of clients.
    pub peers: Acceptor,
    pub members: KnownMembers,
    /// The peers that this node has reached over TLS.
    reached: Mutex<BTreeSet<NodeId>>,
    loaded: RwLock<Arc<Loaded>>,
}

impl NodeTls {
    pub(crate) fn new(node: NodeId, config: TlsConfig, files: &Files) -> anyhow::Result<Self> {
        let loaded = Loaded::new(files, node, config.auth_clients)?;
        Ok(Self {
            node,
            clients: Acceptor::new(Arc::clone(&loaded.from_clients), config.allows_plaintext),
            peers: Acceptor::new(Arc::clone(&loaded.from_peers), config.allows_plaintext),
            config,
            members: KnownMembers::default(),
            reached: Mutex::default(),
            loaded: RwLock::new(Arc::new(loaded)),
        })
    }

    pub fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.loaded.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets whether the peers that have no TLS yet may use plaintext.
    pub fn set_in_transition(&self, is_in_transition: bool) {
        self.peers.set_allows_plaintext(is_in_transition || self.config.allows_plaintext);
    }

    pub fn is_in_transition(&self) -> bool {
        self.peers.allows_plaintext() && !self.config.allows_plaintext
    }

    /// Returns whether a peer that refuses TLS may be called in plaintext.
    pub fn may_fall_back(&self, peer: NodeId) -> bool {
        self.config.allows_plaintext || self.is_in_transition() && !self.has_reached(peer)
    }

    pub fn note_reached(&self, peer: NodeId) {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner).insert(peer);
    }

    pub fn has_reached(&self, peer: NodeId) -> bool {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner).contains(&peer)
    }

    /// Uses other files for new connections. An error changes nothing.
    pub(crate) fn replace(&self, files: &Files) -> anyhow::Result<()> {
        let loaded = Loaded::new(files, self.node, self.config.auth_clients)?;
        self.clients.set_config(Arc::clone(&loaded.from_clients));
        self.peers.set_config(Arc::clone(&loaded.from_peers));
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
        Ok(())
    }
}
