//! Refuses environment variables that seem meant to protect a node, and have no effect.

use std::path::Path;

use raftkv_storage::data_dir::Marker;

use crate::error::{ConfigError, invalid};
use crate::flags::users::UsersConfig;
use crate::sources::environment::unless_empty;
use crate::validated::Config;

/// Fails if a variable seems meant to protect the node or its backups, and does not.
pub fn check_protection(config: &Config) -> Result<(), ConfigError> {
    const KEY_FILE: &str = "RAFTKV_ARCHIVE_KEY_FILE";
    let joins = !config.membership.join.is_empty();
    check_password(&config.security.users, joins || has_stored_users(&config.data_dir))?;
    let archive = config.archive.as_ref().map(|archive| &archive.access);
    let access = archive.or(config.backups.as_ref().map(|backups| &backups.access));
    if unless_empty(KEY_FILE).is_none() && access.is_some_and(|it| it.keys.is_empty()) {
        let reason = "is empty, so backups and the archive would not be encrypted; name the file \
                      with the keys, or unset the variable";
        return Err(invalid(KEY_FILE, reason));
    }
    let is_alone = config.peers.is_empty() && !joins && config.shards.is_none();
    for (name, is_missing, effect) in [
        ("RAFTKV_GRPC_PEERS", is_alone, "be a cluster of its own"),
        ("RAFTKV_TLS_CERT_FILE", config.security.tls.is_none(), "not use TLS"),
        ("RAFTKV_BACKUP_DIR", config.backups.is_none(), "take no backups"),
        ("RAFTKV_ARCHIVE", config.archive.is_none(), "keep no archive"),
    ] {
        if is_missing && unless_empty(name).is_none() {
            let reason =
                format!("is empty, so the node would {effect}; give it a value, or unset it");
            return Err(invalid(name, reason));
        }
    }
    Ok(())
}

/// Returns whether the cluster of this data directory is known to have users.
pub fn has_stored_users(data_dir: &Path) -> bool {
    matches!(Marker::Users.read(data_dir), Ok(Some(_)))
}

/// Fails if a node without a password or an ACL file has a variable that seems to set one.
/// `has_other_users` says that its data or the cluster that it joins has users, as whom a tool or
/// `--join` may log in.
pub fn check_password(users: &UsersConfig, has_other_users: bool) -> Result<(), ConfigError> {
    const OPEN: &str = "so this node would not require a password";
    if users.requirepass.is_some() || users.acl_file.is_some() {
        return Ok(());
    }
    for name in ["RAFTKV_REQUIREPASS", "RAFTKV_REQUIREPASS_FILE", "RAFTKV_ACLFILE"] {
        if unless_empty(name).is_none() {
            return Err(invalid(name, format!("is empty, {OPEN}; give it a value, or unset it")));
        }
    }
    let for_tools = "is only for the tools and --join";
    for (name, cause, meant) in [
        ("RAFTKV_PASSWORD", for_tools, "RAFTKV_REQUIREPASS"),
        ("RAFTKV_PASSWORD_FILE", for_tools, "RAFTKV_REQUIREPASS_FILE"),
        ("REQUIREPASS", "lacks the prefix", "RAFTKV_REQUIREPASS"),
        ("REQUIREPASS_FILE", "lacks the prefix", "RAFTKV_REQUIREPASS_FILE"),
    ] {
        if !has_other_users && std::env::var_os(name).is_some_and(|value| !value.is_empty()) {
            return Err(invalid(name, format!("{cause}, {OPEN}; set {meant}, or unset {name}")));
        }
    }
    Ok(())
}
