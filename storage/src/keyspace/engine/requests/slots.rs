//! Hash slot requests: a claim to a shard, and the CLUSTER subcommands that look at keys.

use crate::keyspace::db::shard::ShardRecord;
use crate::keyspace::engine::batch::Batch;

/// Builds the batch that counts the keys of a slot.
#[must_use]
pub fn count(slot: u16) -> Batch {
    Batch::of_name("slot.count", &[slot.to_string().as_bytes()])
}

/// Builds the batch that counts the keys of every slot, as an array indexed by slot.
#[must_use]
pub fn counts() -> Batch {
    Batch::of_name("slot.counts", &[])
}

/// Builds the batch that returns keys of a slot, at most `limit` of them, as an array.
#[must_use]
pub fn keys(slot: u16, limit: usize) -> Batch {
    Batch::of_name("slot.keys", &[slot.to_string().as_bytes(), limit.to_string().as_bytes()])
}

/// Builds the batch that logs a group's claim to a shard.
#[must_use]
pub fn claim(record: &ShardRecord) -> Batch {
    Batch::of_name("cluster.claim-shard", &[&record.encode()])
}
