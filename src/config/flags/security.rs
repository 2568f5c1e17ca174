//! A node's security settings as a whole, and the rule for listening beyond loopback.

use std::net::IpAddr;

use raftkv_tls::{AuthClients, TlsConfig};

use super::credentials::Credentials;
use super::users::UsersConfig;
use crate::error::{ConfigError, invalid};

const NO_TLS: &str = "peers are not authenticated (set --tls-cert-file, --tls-key-file and \
                      --tls-ca-cert-file)";
const MIXED: &str = "peers are not authenticated (--tls-mode mixed accepts plaintext)";
const NO_PASSWORD: &str =
    "clients are not authenticated (set --requirepass, --aclfile or --tls-auth-clients yes)";

#[derive(Clone, Debug)]
pub struct Security {
    pub users: UsersConfig,
    pub tls: Option<TlsConfig>,
    /// Set only with `--join` or `--auto-join`.
    pub join_credentials: Option<Credentials>,
}

impl Security {
    /// Returns whether no port accepts plaintext.
    pub(crate) fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.allows_plaintext)
    }

    /// Refuses an address that others may reach, unless peers and clients are both authenticated or
    /// the operator allows it. Notes whether the node is protected.
    pub(crate) fn check_exposure(&mut self, host: &str, allowed: bool) -> Result<(), ConfigError> {
        if is_loopback(host)? || allowed {
            self.tls.iter_mut().for_each(|tls| tls.may_transition = !tls.allows_plaintext);
            return Ok(());
        }
        let needs_certificates =
            self.tls.as_ref().is_some_and(|tls| tls.auth_clients == AuthClients::Yes);
        let has_passwords = self.users.requirepass.is_some()
            || self.users.acl_file.is_some()
            || self.join_credentials.is_some();
        self.users.is_protected = !needs_certificates;
        let missing = match (&self.tls, has_passwords || needs_certificates) {
            (None, false) => return Err(ConfigError::Exposed(host.to_owned())),
            (None, true) => NO_TLS.to_owned(),
            (Some(tls), true) if tls.allows_plaintext => MIXED.to_owned(),
            (Some(tls), false) if tls.allows_plaintext => format!("{MIXED} and {NO_PASSWORD}"),
            (Some(_), false) => NO_PASSWORD.to_owned(),
            (Some(_), true) => return Ok(()),
        };
        let reason = format!(
            "{host} is not a loopback address, and {missing}; or pass --insecure-listen to let \
             anyone who can reach the ports read and write all data"
        );
        Err(invalid("--host", reason))
    }
}

/// A name counts as loopback only if it is `localhost`: what another one resolves to can change.
fn is_loopback(host: &str) -> Result<bool, ConfigError> {
    match host.parse::<IpAddr>() {
        Ok(address) => Ok(address.is_loopback()),
        Err(_) if host.is_empty() || host.contains([':', '/', ' ', '[']) => {
            let form = "give one, without a scheme, a port or brackets";
            Err(invalid("--host", format!("{host:?} is not an IP address or host name; {form}")))
        }
        Err(_) => Ok(host == "localhost"),
    }
}
