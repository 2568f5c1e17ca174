//! The `REMOVED` file, which keeps a removed node from starting again.
//!
//! It holds the cluster id, so it stops applying when `raftkv recover` gives the directory a new
//! one. A node that fails to write it learns of its removal from its peers again.

use std::fs;
use std::path::Path;

use raftkv_storage::types::ClusterId;

use super::file::replace;

const FILE_NAME: &str = "REMOVED";

/// The operator's next step for a removed node.
pub(crate) const ADVICE: &str = "to add it again, start it with an empty --data-dir";

fn contents(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "-".to_owned(), |cluster| cluster.to_string())
}

pub(crate) fn store(data_dir: &Path, cluster: Option<ClusterId>) {
    if let Err(error) = replace(data_dir, FILE_NAME, &contents(cluster)) {
        tracing::warn!(%error, "cannot write the {FILE_NAME} file");
    }
}

pub(crate) fn is_set(data_dir: &Path, cluster: Option<ClusterId>) -> bool {
    let text = fs::read_to_string(data_dir.join(FILE_NAME));
    text.is_ok_and(|text| text.trim_end() == contents(cluster))
}

/// Deletes the file, if there is one.
pub(crate) fn clear(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(FILE_NAME));
}
