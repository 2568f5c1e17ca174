//! The data that the [circuit breaker for queues](super::handouts) and a speculation exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::keyspace::primitives::db_index::DbIndex;

/// A key's database and hash.
pub(super) type KeyId = (DbIndex, u64);

/// A request that has taken an element off a queue while memory was full.
#[derive(Debug)]
pub struct Handout {
    pub(super) queue: KeyId,
    /// The hashes that it has written, such as the record of the job.
    pub(super) records: Vec<KeyId>,
}

/// The queue of each job record, in the current generation and in the one before.
pub(super) type Records = [BTreeMap<KeyId, KeyId>; 2];

/// The state of the circuit breaker that a speculation needs, and the handouts that it makes.
#[derive(Debug, Default)]
pub struct HandoutRules {
    pub(super) withheld: BTreeSet<KeyId>,
    pub(super) records: Option<Arc<Records>>,
    pub(super) made: Vec<Handout>,
}

impl HandoutRules {
    pub(super) fn is_withheld(&self, queue: &KeyId) -> bool {
        self.withheld.contains(queue)
    }

    /// Returns the queue of a job that was handed out, if `key` is that job's record.
    pub(super) fn queue_of(&self, key: &KeyId) -> Option<&KeyId> {
        self.records.as_ref()?.iter().find_map(|generation| generation.get(key))
    }
}
