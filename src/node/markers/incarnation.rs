//! The `INCARNATION` file of a node whose id had been removed before it joined: `CLUSTER NUMBER`.
//!
//! It is durable before the node has a log. A missing or damaged file means zero, so that a node
//! which has lost it counts as removed, and never as another member.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use raftkv_storage::members::Incarnation;
use raftkv_storage::types::ClusterId;

use super::file::replace;

const FILE_NAME: &str = "INCARNATION";

/// Returns the incarnation in `cluster`, or in any if the directory has no cluster id yet.
pub(crate) fn load(data_dir: &Path, cluster: Option<ClusterId>) -> io::Result<Incarnation> {
    let bytes = match fs::read(data_dir.join(FILE_NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        bytes => bytes?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let stored = text.trim_end().split_once(' ');
    let stored = stored.filter(|(owner, _)| cluster.is_none_or(|id| id.to_string() == *owner));
    Ok(stored.and_then(|(_, number)| number.parse().ok()).unwrap_or(0))
}

pub(crate) fn store(data_dir: &Path, cluster: ClusterId, number: Incarnation) -> io::Result<()> {
    replace(data_dir, FILE_NAME, &format!("{cluster} {number}"))
}
