//! The `REMOVED` file, which keeps a removed node from starting again.
//!
//! It holds the cluster id, so it stops applying when `raftkv recover` gives the directory a new
//! one. It is not synced: a node that loses it learns of its removal from its peers again.

use std::fs;
use std::path::Path;

use raftkv_storage::types::ClusterId;

const FILE_NAME: &str = "REMOVED";

/// The operator's next step for a removed node.
pub(crate) const ADVICE: &str = "to add this machine again, start it with a new --node-id, an \
                                 empty --data-dir and --join";

fn contents(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "-\n".to_owned(), |cluster| format!("{cluster}\n"))
}

pub(crate) fn store(data_dir: &Path, cluster: Option<ClusterId>) {
    if let Err(error) = fs::write(data_dir.join(FILE_NAME), contents(cluster)) {
        tracing::warn!(%error, "cannot write the {FILE_NAME} file");
    }
}

pub(crate) fn is_set(data_dir: &Path, cluster: Option<ClusterId>) -> bool {
    fs::read_to_string(data_dir.join(FILE_NAME)).is_ok_and(|text| text == contents(cluster))
}
