//! WATCH requests: read the versions of keys, and make a transaction conditional on them.

use crate::keyspace::commands::table::internal;
use crate::keyspace::engine::batch::Batch;

/// Builds the batch that reads the WATCH version of each key: opaque bytes for [`guard`].
#[must_use]
pub fn versions(keys: &[&[u8]]) -> Batch {
    Batch::of_name("watch.see", keys)
}

/// As [`versions`], but [`guard`] then also notices changes that leave a key as it was, such as
/// its creation and deletion. It needs feature level 7.
#[must_use]
pub fn start(keys: &[&[u8]]) -> Batch {
    Batch::of_name("watch.start", keys)
}

/// Makes the rest of the batch conditional on `seen`: pairs of a key and its version from
/// [`versions`]. The reply is OK, or null if a key has changed; then no other replies follow.
pub fn guard(batch: &mut Batch, seen: &[&[u8]]) {
    batch.push(internal("watch.guard").expect("internal commands are in the table"), seen);
}
