//! The checks of a parsed configuration that start-up shares with `raftkv serve --check`. They
//! create and lock nothing.

use std::io::ErrorKind;
use std::path::Path;

use raftkv_replica::limits::LimitFlags;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::platform;
use raftkv_support::text::setting_mistakes::check_cache_prefixes;

use crate::error::{ConfigError, invalid};
use crate::validated::Config;
use crate::warnings;

/// Refuses the values that this machine cannot honour, and those that are almost surely mistakes.
pub fn check_values(config: &Config) -> Result<(), ConfigError> {
    warnings::log(config);
    check_memory(config.limits.flags())?;
    check_cache_prefixes(&config.clients.cache.get(CacheScope::PREFIXES))
        .map_err(|reason| invalid("--cache-prefixes", reason))?;
    if let Some(member) = config.members.iter().find(|member| member.http_url.contains('@')) {
        let reason = "has credentials, which redirects would show to clients; remove them";
        return Err(invalid("--http-peers", format!("the URL of {} {reason}", member.id)));
    }
    let is_invalid = |address| format!("http://{address}").parse::<hyper::Uri>().is_err();
    match config.peers.iter().find(|(_, address)| is_invalid(*address)) {
        Some((id, address)) => {
            Err(invalid("--grpc-peers", format!("{id}={address} is not an address")))
        }
        None => Ok(()),
    }
}

/// Refuses a limit that the node would be killed before it reaches.
fn check_memory(flags: LimitFlags) -> Result<(), ConfigError> {
    let machine = crate::system::shared_memory().unwrap_or(u64::MAX);
    let node = flags.node_memory.unwrap_or(machine);
    for (flag, bytes, available) in [
        ("--node-memory", flags.node_memory, machine),
        // The buffers and the log need the rest.
        ("--maxmemory", flags.maxmemory, node / 4 * 3),
        ("--watch-history", flags.watch_history, node),
        ("--script-memory-limit", flags.script_memory, node),
    ] {
        if let Some(bytes) = bytes.filter(|bytes| *bytes > available) {
            let (asked_mib, available_mib) = (bytes.div_ceil(1 << 20), available >> 20);
            let reason = format!(
                "is {asked_mib} MiB, but the node has only {available_mib} MiB of memory for it; \
                 lower the value, or remove the setting"
            );
            return Err(invalid(flag, reason));
        }
    }
    Ok(())
}

/// Fails if the data directory cannot be written, or is that of another node.
pub fn check_data_dir(config: &Config) -> Result<(), ConfigError> {
    let (path, node) = (&config.data_dir, config.node);
    check_writable("--data-dir", path)?;
    match DataDir::owner(&path.into()) {
        Ok(owner) if owner != node => Err(invalid(
            "--data-dir",
            format!("{} belongs to node {owner}, not {node}; check --node-id", path.display()),
        )),
        _ => Ok(()),
    }
}

/// Fails if a directory can be neither written nor created, for a reason that a restart does not
/// cure.
pub fn check_writable(flag: &'static str, path: &Path) -> Result<(), ConfigError> {
    use ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};

    let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    match platform::process().check_write_access(existing) {
        Err(error)
            if [NotADirectory, PermissionDenied, ReadOnlyFilesystem].contains(&error.kind()) =>
        {
            Err(invalid(flag, format!("cannot write to {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}
