//! The servers that hold a source's data at one moment.

use std::ops::RangeInclusive;

use raftkv_storage::keyspace::slots::slot_of;

use crate::import::source::server::{Address, Info};

pub(crate) type Slots = Vec<RangeInclusive<u16>>;

/// A master of a Redis Cluster, or the only server of another source.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) address: Address,
    pub(crate) info: Info,
    /// If the server is a replica: the INFO of its master, if that answers.
    pub(super) upstream: Option<Info>,
    /// Empty outside a Redis Cluster.
    pub(super) slots: Slots,
}

impl Shard {
    pub(super) fn new(address: Address, info: Info) -> Self {
        Self { address, info, upstream: None, slots: Slots::new() }
    }

    /// Returns the INFO of the server that takes the clients' writes, if it is known.
    pub(crate) fn master(&self) -> Option<&Info> {
        if self.info.is_replica() { self.upstream.as_ref() } else { Some(&self.info) }
    }

    /// Returns false for a replica that has lost its master.
    pub(crate) fn is_linked(&self) -> bool {
        self.info.field("master_link_status").is_none_or(|link| link == "up")
    }

    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        if self.slots.is_empty() {
            return true;
        }
        let slot = slot_of(key);
        let next = self.slots.partition_point(|range| *range.end() < slot);
        self.slots.get(next).is_some_and(|range| range.contains(&slot))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// At least one, ordered by their first slots.
    pub(crate) shards: Vec<Shard>,
    /// Why clients may be writing to other servers than these.
    pub(crate) doubt: Option<String>,
    /// Whether keys are moving between the shards.
    pub(crate) is_resharding: bool,
    /// The ID of the import's record, unless a replication ID leads to another one.
    pub(crate) import_id: u64,
}

impl Layout {
    pub(super) fn of(shard: Shard, doubt: Option<String>, import_id: u64) -> Self {
        Self { shards: vec![shard], doubt, is_resharding: false, import_id }
    }

    /// Returns a checksum of how a Redis Cluster divides its slots. A failover keeps it.
    pub(crate) fn slot_map(&self) -> Option<u32> {
        let mut hasher = crc32fast::Hasher::new();
        for shard in &self.shards {
            let ends = shard.slots.iter().flat_map(|range| [*range.start(), *range.end()]);
            ends.chain([u16::MAX]).for_each(|slot| hasher.update(&slot.to_le_bytes()));
        }
        self.shards.iter().all(|shard| !shard.slots.is_empty()).then(|| hasher.finalize())
    }

    /// Returns the current and the previous replication IDs of all shards.
    pub(crate) fn replication_ids(&self) -> Vec<String> {
        self.shards.iter().flat_map(|it| it.info.replication_ids()).map(str::to_owned).collect()
    }
}
