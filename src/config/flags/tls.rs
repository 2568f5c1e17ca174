//! The TLS flags of `raftkv serve`. The files are read when the node starts.

use std::path::PathBuf;

use raftkv_tls::{AuthClients, TlsConfig};

use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// Accept and make only TLS connections.
    Required,
    /// Also accept plaintext, and use it with peers that have no TLS yet. This protects nothing.
    Mixed,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// This node's certificate and any intermediates (PEM, X.509 v3), which must name its node id.
    /// Turns on TLS on all ports; a running cluster moves with one restart per node. The files are
    /// reloaded when they change; `raftkv certs` creates them
    #[arg(long, env = unless_empty("RAFTKV_TLS_CERT_FILE"), value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// The certificate's private key (PEM: PKCS#8, PKCS#1 or SEC1; not encrypted)
    #[arg(long, env = unless_empty("RAFTKV_TLS_KEY_FILE"), value_name = "FILE")]
    tls_key_file: Option<PathBuf>,
    /// The CA certificates (PEM) that verify peers, clients and the --join nodes
    #[arg(long, alias = "cacert", env = unless_empty("RAFTKV_TLS_CA_CERT_FILE"))]
    #[arg(value_name = "FILE")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Whether clients must present a certificate [default: optional]
    #[arg(long, env = unless_empty("RAFTKV_TLS_AUTH_CLIENTS"), value_enum, value_name = "WHEN")]
    tls_auth_clients: Option<AuthClients>,
    /// With "mixed", all ports also accept plaintext, so that clients can move to TLS one by one
    /// [default: required]
    #[arg(long, env = unless_empty("RAFTKV_TLS_MODE"), value_enum, value_name = "MODE")]
    tls_mode: Option<Mode>,
}

impl TlsArgs {
    /// Returns `None` if no TLS flag is given.
    pub(crate) fn check(&self) -> Result<Option<TlsConfig>, ConfigError> {
        let files = [
            ("--tls-cert-file", &self.tls_cert_file),
            ("--tls-key-file", &self.tls_key_file),
            ("--tls-ca-cert-file", &self.tls_ca_cert_file),
        ];
        if let [Some(cert_file), Some(key_file), Some(ca_file)] = files.map(|it| it.1.clone()) {
            let auth_clients = self.tls_auth_clients.unwrap_or_default();
            let allows_plaintext = self.tls_mode == Some(Mode::Mixed);
            let config = TlsConfig {
                cert_file,
                key_file,
                ca_file,
                auth_clients,
                allows_plaintext,
                may_transition: false,
            };
            return Ok(Some(config));
        }
        let given = (files.iter().find(|(_, path)| path.is_some()).map(|(flag, _)| *flag))
            .or(self.tls_auth_clients.map(|_| "--tls-auth-clients"))
            .or(self.tls_mode.map(|_| "--tls-mode"));
        let missing: Vec<_> = files.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect();
        let reason = format!("needs {}; 'raftkv certs' creates the files", missing.join(" and "));
        given.map_or(Ok(None), |flag| Err(invalid(flag, reason)))
    }
}
