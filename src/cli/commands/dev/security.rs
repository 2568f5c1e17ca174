//! TLS and passwords for `raftkv dev`: how the nodes get them, and how to connect.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftkv_api_client::{Access, Endpoint, Trust};
use raftkv_config::UsersConfig;
use raftkv_config::flags::credentials::Credentials;
use raftkv_config::flags::users::UsersArgs;
use raftkv_storage::types::NodeId;
use raftkv_support::tls::Acceptor;
use raftkv_tls::{client, server};
use rustls::ClientConfig;
use tokio::process::Command;

use crate::commands::cert_directory;
use crate::output::quoted;

/// The security settings that all nodes share.
#[derive(Clone, Debug)]
pub(super) struct Security {
    users: UsersConfig,
    /// Set if the nodes read the password from its file themselves.
    password_file: Option<PathBuf>,
    /// The directory of the certificates, with `--tls`.
    tls_dir: Option<PathBuf>,
    /// For this process' own calls.
    access: Access,
}

impl Security {
    /// Reads the password, and issues the missing certificates in `tls_dir`.
    pub(super) fn prepare(
        args: &UsersArgs,
        tls_dir: Option<PathBuf>,
        nodes: &[NodeId],
    ) -> anyhow::Result<Self> {
        let users = args.check()?;
        let credentials = users.requirepass.clone().map(Credentials::of_default_user);
        let mut access = Access { credentials, trust: None };
        if let Some(dir) = &tls_dir {
            cert_directory::prepare_local(dir, nodes)?;
            access.trust = Some(Trust::Fixed(client::load(&dir.join("ca.pem"), None)?));
        }
        let password_file = args.reusable_password_file().map(Path::to_owned);
        Ok(Self { users, password_file, tls_dir, access })
    }

    pub(super) fn users(&self) -> &UsersConfig {
        &self.users
    }

    pub(super) fn endpoint(&self, url: &str) -> Endpoint {
        let endpoint: Endpoint = url.parse().expect("a loopback address is a valid endpoint");
        endpoint.with_access(self.access.clone())
    }

    /// Returns the proxy's settings for the nodes, and for its clients, who see node A's
    /// certificate.
    pub(super) fn proxy_tls(&self) -> anyhow::Result<Option<(Arc<ClientConfig>, Acceptor)>> {
        let Some(dir) = &self.tls_dir else { return Ok(None) };
        let acceptor = Acceptor::new(server::load(&dir.join("A.pem"), &dir.join("A.key"))?, false);
        Ok(Some((client::load(&dir.join("ca.pem"), None)?, acceptor)))
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.tls_dir.is_some() { "https" } else { "http" }
    }

    /// Returns a node's flags. They never contain a password.
    pub(super) fn flags_for(&self, id: NodeId) -> impl Iterator<Item = (&'static str, String)> {
        let files =
            [("--requirepass-file", &self.password_file), ("--aclfile", &self.users.acl_file)];
        let files = files.map(|(flag, path)| Some((flag, path.as_ref()?.display().to_string())));
        let tls = self.tls_dir.iter().flat_map(move |dir| cert_directory::node_flags(dir, id));
        files.into_iter().flatten().chain(tls)
    }

    /// Explains why this process' own login was refused, unless an ACL file is the likely reason.
    pub(super) fn explain_refused_login(&self) -> Option<&'static str> {
        match (&self.users.requirepass, &self.users.acl_file) {
            (_, Some(_)) => None,
            (None, None) => Some(
                "the data has a password or users from an earlier run, so clients must log in. Pass \
                 --requirepass to set a password, or use another --data-dir for a new cluster",
            ),
            (Some(_), None) => Some(
                "the data's users were changed after --requirepass was applied, so that password no \
                 longer works. Pass a new one, or use another --data-dir for a new cluster",
            ),
        }
    }

    pub(super) fn needs_password_variable(&self) -> bool {
        self.users.requirepass.is_some() && self.password_file.is_none()
    }

    /// Passes the password in the environment, which other users cannot read.
    pub(super) fn pass_password(&self, command: &mut Command) {
        if self.users.requirepass.is_none() && self.users.acl_file.is_none() {
            // They are for the tools. A new node has no users yet, and would refuse them.
            command.env_remove("RAFTKV_PASSWORD").env_remove("RAFTKV_PASSWORD_FILE");
        }
        if let Some(password) = &self.users.requirepass
            && self.needs_password_variable()
        {
            command.env("RAFTKV_REQUIREPASS", OsStr::from_bytes(password.expose()));
        }
    }

    /// Returns the client commands for a node, unless they need no further options.
    pub(super) fn usage(&self, resp: &str, http: &str) -> Option<String> {
        let (mut redis_cli, mut curl) = (String::new(), String::new());
        if let Some(dir) = &self.tls_dir {
            let ca = quoted(&dir.join("ca.pem").display().to_string());
            redis_cli += &format!(" --tls --cacert {ca}");
            curl += &format!(" --cacert {ca}");
        }
        if self.users.requirepass.is_some() {
            redis_cli += " --askpass";
            curl += " --user default";
        } else if self.users.acl_file.is_some() {
            redis_cli += " --user NAME --askpass";
            curl += " --user NAME";
        }
        let port = resp.rsplit(':').next().filter(|_| !curl.is_empty())?;
        Some(format!(
            "connect with:\n  redis-cli -c -p {port}{redis_cli}\n  curl{curl} {http}/status"
        ))
    }
}
