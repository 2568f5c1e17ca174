//! A node's TLS settings, as the flags give them.

use std::path::PathBuf;

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum AuthClients {
    /// Do not ask for a certificate.
    No,
    /// Verify a certificate if the client presents one.
    #[default]
    Optional,
    /// Refuse clients without a valid certificate.
    Yes,
}

/// A node's TLS settings.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub ca_file: PathBuf,
    pub auth_clients: AuthClients,
    /// `--tls-mode mixed`.
    pub allows_plaintext: bool,
    /// Whether the node could also run without TLS, and so may wait for its peers to get it.
    pub may_transition: bool,
}
