//! Changing the number of shards: from a backup, or from a deployment that keeps serving.

pub(in crate::keyspace) mod offline;
pub(in crate::keyspace) mod online;
