//! A node's part in the [login](raftkv_transport::connection::login) of nodes without a node URI.

use raftkv_config::Config;
use raftkv_config::flags::credentials::Credentials;
use raftkv_frontends::availability::Hold;
use raftkv_frontends::backend::Backend;
use raftkv_frontends::log_in_node;
use raftkv_tls::AuthClients;
use raftkv_tls::node::NodeTls;
use raftkv_transport::connection::login::Login;
use tracing::warn;

use crate::shared::NodeShared;

/// Sets the credentials to try. A cluster that was founded by mistake has only the users from
/// its flags, so it may not know this node's `--user`.
pub(crate) fn configure(config: &Config, tls: &NodeTls) {
    let default_user = config.security.users.requirepass.clone().map(Credentials::of_default_user);
    let known = config.security.join_credentials.as_ref().into_iter().chain(&default_user);
    let mut all =
        Vec::from_iter(known.map(|it| [it.user.as_bytes(), b":", it.password.expose()].concat()));
    all.dedup();
    if all.is_empty()
        && config.security.users.acl_file.is_some()
        && !tls.current().certificate.declares_node
    {
        warn!(
            "this node cannot fence a cluster that does not know it; add the URI urn:raftkv:node:ID \
             to its certificate, or give it --requirepass, or --auto-join with --password"
        );
    }
    tls.members.set_own_credentials(if all.is_empty() { vec![Vec::new()] } else { all });
}

/// Accepts the caller as a node if the HTTP port would let it join this cluster.
pub(crate) async fn check(login: Login, backend: &Backend, shared: &NodeShared) {
    // A fenced node has no quorum, and must still hear the invitation to join the replacement.
    let needs_quorum = shared.availability.borrow().hold != Some(Hold::Fenced);
    if let Some(tls) = &shared.tls
        && (login.certificate.allows_client_auth || tls.config.auth_clients != AuthClients::Yes)
        && log_in_node(&shared.access, backend, login.address, &login.credentials, needs_quorum)
            .await
    {
        tls.members.add_login(&login.certificate);
    }
}
