//! The `RESTORED` file, which keeps the split guard's state across restarts.
//!
//! ```text
//! CLUSTER (unconfirmed | confirmed) [VOTER TERM INDEX PAYLOAD-HASH]
//! ```
//!
//! A node writes it before it first appends to a restored log. It holds the cluster id, so it stops
//! applying when the directory gets a new one.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use raftkv_storage::types::{ClusterId, EntryId};

use super::file::replace;
use crate::replica::{Origin, Restoration};

const FILE_NAME: &str = "RESTORED";

/// Returns the stored state of `cluster`. A damaged file counts as unconfirmed.
pub(crate) fn load(data_dir: &Path, cluster: ClusterId) -> io::Result<Restoration> {
    let bytes = match fs::read(data_dir.join(FILE_NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Restoration::default()),
        bytes => bytes?,
    };
    Ok(match parse(&String::from_utf8_lossy(&bytes)) {
        Some((owner, state)) if owner == cluster => state,
        Some(_) => Restoration::default(),
        None => Restoration { is_unconfirmed: true, origin: None },
    })
}

fn parse(text: &str) -> Option<(ClusterId, Restoration)> {
    let words: Vec<_> = text.split_whitespace().collect();
    let hex = |word| u128::from_str_radix(word, 16).ok();
    let [cluster, status, ref rest @ ..] = words[..] else { return None };
    let cluster = ClusterId(hex(cluster)?);
    let origin = match *rest {
        [] => None,
        [voter, term, index, hash] => Some(Origin {
            cluster,
            voter: voter.parse().ok()?,
            last: EntryId { term: term.parse().ok()?, index: index.parse().ok()? },
            payload_hash: hex(hash)?,
        }),
        _ => return None,
    };
    Some((cluster, Restoration { is_unconfirmed: status != "confirmed", origin }))
}

/// Replaces the file, atomically and durably.
pub(crate) fn store(data_dir: &Path, cluster: ClusterId, state: Restoration) -> io::Result<()> {
    let status = if state.is_unconfirmed { "unconfirmed" } else { "confirmed" };
    let origin = state.origin.map(|Origin { voter, last, payload_hash, .. }| {
        format!(" {voter} {} {} {payload_hash:032x}", last.term, last.index)
    });
    replace(data_dir, FILE_NAME, &format!("{cluster} {status}{}", origin.unwrap_or_default()))
}
