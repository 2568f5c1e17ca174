//! Recognises the source of an earlier import by its replication IDs or its address.
//!
//! A server keeps its replication ID when its address changes, and a promoted replica remembers
//! that of its former master. A record's *history* is the ID of each shard, separated by commas.
//! That of a file is its `repl-id`, if it has one.
//!
//! The ID of a record is derived from the source's address. It also has a generation number, so
//! that a new copy need not overwrite the record of an import whose keys stay.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raftkv_storage::keyspace::import::{self, Record};

use super::cluster::Cluster;
use super::source::Layout;
use super::state::recorded;

/// A record has 1 KiB for its history and position. So with several shards it keeps a prefix of
/// each ID, and only for this many shards.
pub(super) const SHARDS_RECORDED_MAX: usize = 32;
const PREFIX_BYTES: usize = 10;
/// The bits of an import's ID that no address sets.
const GENERATION_SHIFT: u32 = 56;
const GENERATION_MAX: u64 = 0x7f;

/// Returns the history for the shards' replication IDs.
pub(super) fn history(ids: &[impl AsRef<str>]) -> String {
    let bytes = if ids.len() > 1 { PREFIX_BYTES } else { usize::MAX };
    let ids = ids.iter().take(SHARDS_RECORDED_MAX).map(AsRef::as_ref);
    ids.map(|id| id.get(..bytes).unwrap_or(id)).collect::<Vec<_>>().join(",")
}

/// Returns for each shard in a history whether one of these IDs is its own.
fn matches(history: &str, ids: &[String]) -> impl Iterator<Item = bool> {
    let is_known = |prefix: &str| !prefix.is_empty() && ids.iter().any(|id| id.starts_with(prefix));
    history.split(',').map(is_known)
}

/// Returns whether servers with these IDs continue every shard of a history.
pub(super) fn continues(history: &str, ids: &[String]) -> bool {
    matches(history, ids).all(|is_known| is_known)
}

/// Returns the imports that the cluster remembers, the latest first.
pub(super) fn all_imports(cluster: &mut Cluster) -> anyhow::Result<Vec<(u64, Record)>> {
    let ids = cluster.query(&import::ids())?;
    let mut imports = Vec::new();
    for id in ids.into_iter().map(i64::cast_unsigned).collect::<BTreeSet<_>>() {
        imports.extend(cluster.import_state(id)?.record.map(|record| (id, record)));
    }
    imports.sort_by_key(|(_, record)| Reverse(record.stepped_ms));
    Ok(imports)
}

/// Returns the ID of the latest import with a replication ID of this source, or else of the latest
/// one from its address, or else a new ID.
pub(super) fn find_import(cluster: &mut Cluster, layout: &Layout) -> anyhow::Result<u64> {
    let (ids, imports) = (layout.replication_ids(), all_imports(cluster)?);
    let by_history = imports.iter().find(|(_, it)| matches(recorded(it).0, &ids).any(|is| is));
    let by_address = || imports.iter().find(|(id, _)| is_from(*id, layout));
    Ok(by_history.or_else(by_address).map_or(layout.import_id, |(id, _)| *id))
}

/// Returns whether an import's ID is derived from the source's current address.
pub(super) fn is_from(id: u64, layout: &Layout) -> bool {
    id & !(GENERATION_MAX << GENERATION_SHIFT) == layout.import_id
}

/// Returns an ID for the source's address that is not taken. If all are, it returns the first.
pub(super) fn unused_id(layout: &Layout, taken: &[u64]) -> u64 {
    let mut ids = (0..=GENERATION_MAX).map(|it| layout.import_id | it << GENERATION_SHIFT);
    ids.find(|id| !taken.contains(id)).unwrap_or(layout.import_id)
}
