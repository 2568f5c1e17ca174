//! The `USERS` file: an empty marker in the data directory of a cluster that has users.
//!
//! It tells a starting node to refuse all clients while it loads its snapshot and log. Those are
//! authoritative, so the file is not synced.

use std::fs;
use std::path::Path;

const LOG_TARGET: &str = "raftkv::persist::users_marker";
const FILE_NAME: &str = "USERS";

pub fn store(data_dir: &Path) {
    if let Err(error) = fs::write(data_dir.join(FILE_NAME), "") {
        tracing::warn!(target: LOG_TARGET, %error, "cannot write the {FILE_NAME} file");
    }
}

pub fn is_set(data_dir: &Path) -> bool {
    data_dir.join(FILE_NAME).exists()
}
