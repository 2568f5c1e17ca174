//! WATCH requests: read the versions of keys, and make a transaction conditional on them.

use crate::keyspace::commands::table::internal;
use crate::keyspace::engine::batch::Batch;

/// Builds the batch that tells what keys are like: a reply of a few bytes for each, of no meaning
/// but to [`guard`].
#[must_use]
pub fn see(keys: &[&[u8]]) -> Batch {
    let mut batch = Batch::new();
    batch.push(internal("watch.see").expect("the rows above are in the table"), keys);
    batch
}

/// Has all that is pushed into a batch after this carried out only if these keys are still as they
/// were seen: pairs of a key and what [`see`] told of it. The reply to this is OK; or it is null,
/// and there is no other.
pub fn guard(batch: &mut Batch, seen: &[&[u8]]) {
    batch.push(internal("watch.guard").expect("the rows above are in the table"), seen);
}
