//! The checks of a parsed configuration that start-up shares with `raftkv serve --check`. They
//! create and lock nothing.

use std::io::ErrorKind;
use std::path::Path;

use raftkv_storage::data_dir::DataDir;
use raftkv_storage::platform;

use crate::error::{ConfigError, invalid};
use crate::validated::Config;
use crate::warnings;

/// Logs a warning for each likely mistake, and refuses a peer address that gRPC cannot use.
pub fn check_values(config: &Config) -> Result<(), ConfigError> {
    warnings::log(config);
    let is_invalid = |address| format!("http://{address}").parse::<hyper::Uri>().is_err();
    match config.peers.iter().find(|(_, address)| is_invalid(*address)) {
        Some((id, address)) => {
            Err(invalid("--grpc-peers", format!("{id}={address} is not an address")))
        }
        None => Ok(()),
    }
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
