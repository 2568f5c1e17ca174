//! The identity and first log position of a restored or recovered cluster.
//!
//! Key versions are log indexes, and clients use them as fencing tokens. So the new log must start
//! above every index of the old cluster, and of every cluster that an earlier restore created. A
//! fixed gap cannot do that: restoring one backup twice would repeat versions.
//!
//! The log therefore starts at the *clock index*, the microseconds since 2025. No log grows by a
//! million entries a second, so every log stays below the clock index, and every new cluster starts
//! above all earlier ones. That lasts for more than a century within [`INDEX_LIMIT`].

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftkv_storage::data_dir::Marker;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::{ClusterState, FeatureLevel, Keyspace, View};
use raftkv_storage::timeline::clock_index;
use raftkv_storage::types::{
    ClusterId, Configuration, EntryId, INDEX_LIMIT, Index, NodeId, RESTORE_TERM_GAP, SnapshotMeta,
};
use raftkv_storage::{Error, data_dir};
use tracing::warn;

use crate::timeline::{self, Purpose};

/// The least distance from the old log. It matters only within seconds of another restore.
const GAP_MIN: Index = 2_000_000;
/// The least distance if the clock index is below the old log, which shows that a clock is wrong.
const GAP_WITHOUT_CLOCK: Index = 1 << 32;
/// The highest start leaves an eighth of all indexes for the new log.
const START_MAX: Index = INDEX_LIMIT / 8 * 7;

/// The inputs that make a new cluster unique.
#[derive(Clone, Copy, Debug)]
pub struct NewCluster {
    /// A random id.
    pub id: ClusterId,
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
}

impl NewCluster {
    /// Draws a cluster id and reads the clock.
    pub fn draw() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let random = || u128::from(RandomState::new().hash_one(now));
        let wall_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        Self { id: ClusterId(random() << 64 | random()), wall_ms }
    }

    fn clock_index(self) -> Index {
        clock_index(self.wall_ms)
    }

    /// Returns whether the clock is too early to order this cluster after a log that ends at `old`.
    #[must_use]
    pub fn is_clock_behind(self, old: EntryId) -> bool {
        self.clock_index() < old.index
    }

    /// Returns how long the cluster must wait before it serves, for the clock index to pass its
    /// first index. At most two seconds.
    #[must_use]
    pub fn start_delay(self, old: EntryId) -> Duration {
        let lead = self.clock_index().checked_sub(old.index);
        Duration::from_micros(lead.map_or(0, |lead| GAP_MIN.saturating_sub(lead)))
    }

    /// Atomically creates the data directory of a one-node cluster, from the state at `old`.
    /// Returns the entry that its log follows.
    pub fn create(
        self,
        dir: &Place,
        node: NodeId,
        old: &SnapshotMeta,
        view: View,
        purpose: Purpose,
    ) -> Result<EntryId, Error> {
        let state = inherit(view.cluster().clone(), old, purpose);
        self.create_with(dir, node, old.last, view.with_cluster(state))
    }

    /// As [`NewCluster::create`], for a view whose cluster state is from `inherit`.
    pub fn create_with(
        self,
        dir: &Place,
        node: NodeId,
        old: EntryId,
        view: View,
    ) -> Result<EntryId, Error> {
        let mut state = view.cluster().clone();
        let meta = self.first_snapshot(node, take_version_offset(&mut state, old), dir)?;
        let view = view.with_cluster(state.clone());
        data_dir::create_from_snapshot(dir, node, &meta, |mut output| {
            view.write_to(&mut output).map_err(Error::reading(dir))
        })?;
        mark_users(dir, &state);
        Ok(meta.last)
    }

    /// Returns the metadata of the first snapshot, for state that `source` holds up to `old`.
    pub fn first_snapshot(
        self,
        node: NodeId,
        old: EntryId,
        source: &Path,
    ) -> Result<SnapshotMeta, Error> {
        let gap = if self.is_clock_behind(old) {
            // Even a wrong clock tells two restores apart.
            GAP_WITHOUT_CLOCK + self.wall_ms.wrapping_mul(1_000) % GAP_WITHOUT_CLOCK
        } else {
            GAP_MIN
        };
        let index = old.index.saturating_add(gap).max(self.clock_index());
        let last = EntryId { index, term: old.term.saturating_add(RESTORE_TERM_GAP) };
        if last.index.max(last.term) > START_MAX {
            let reason = format!(
                "the new log would start at {last}, above the limit of {START_MAX}; check this \
                 machine's clock"
            );
            return Err(Error::refused(source, reason));
        }
        let configuration =
            Configuration { cluster: Some(self.id), ..Configuration::bootstrap([node]) };
        Ok(SnapshotMeta { last, configuration })
    }
}

/// Returns the state of a timeline that begins at `old`: without the old members, and at the latest
/// feature level so that nodes can join.
pub fn inherit(mut state: ClusterState, old: &SnapshotMeta, purpose: Purpose) -> ClusterState {
    timeline::switch::inherit(&mut state.reshard, purpose);
    let mut roster = timeline::begin(&state.roster, old, purpose);
    timeline::automatic::note_claim(&mut roster, &state.roster, state.shard);
    state.roster = roster.into();
    state.upgrade(FeatureLevel::LATEST);
    state
}

/// Returns `old` with its revision as its index. A log that starts above that needs no offset.
pub(super) fn take_version_offset(state: &mut ClusterState, old: EntryId) -> EntryId {
    EntryId { index: old.index.saturating_add(std::mem::take(&mut state.version_offset)), ..old }
}

/// Returns the highest revision that the old cluster can have had, if the new log follows `first`.
/// Unlike the old log's last index, this includes a version offset.
pub fn before_gap(first: EntryId) -> EntryId {
    EntryId { index: first.index.saturating_sub(GAP_MIN), ..first }
}

/// Writes the USERS marker if the cluster has ACL users. A failure is only logged, because the
/// snapshot and the log are authoritative.
pub fn mark_users(dir: &Place, state: &ClusterState) {
    if state.users.revision() > 0
        && let Err(error) = Marker::Users.write(dir, Some(""))
    {
        warn!(%error, "cannot write the USERS file");
    }
}

/// Moves the revision of a new cluster's first state across the gap, to its snapshot at `last`.
/// The skipped indexes belong to the old cluster, so no watch may resume from one of them.
///
/// Elsewhere only elections and membership changes separate a snapshot from its last command.
pub fn skip_gap(keyspace: &mut Keyspace, last: EntryId) {
    if last.index.saturating_sub(keyspace.applied()) >= GAP_MIN {
        keyspace.skip_to(last.index);
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::timeline::EPOCH_MS;

    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;

    /// Returns the first index, and the time at which the cluster may serve.
    fn start(index: Index, wall_ms: u64) -> Option<(Index, u64)> {
        let (new, old) = (NewCluster { id: ClusterId(1), wall_ms }, EntryId { term: 1, index });
        let meta = new.first_snapshot("A".parse().unwrap(), old, Path::new("backup")).ok()?;
        Some((meta.last.index, wall_ms + new.start_delay(before_gap(meta.last)).as_millis() as u64))
    }

    #[test]
    fn every_restore_starts_above_all_earlier_clusters() {
        let (mut backups, mut wall_ms) = (vec![100], EPOCH_MS + YEAR_MS);
        for source in [0, 0, 2, 3, 3, 0, 5, 1, 8] {
            let (first, serving_ms) = start(backups[source], wall_ms).unwrap();
            assert!(first >= backups[source] + GAP_MIN);
            assert!(backups.iter().all(|used| first > *used), "{first} after {backups:?}");
            // The cluster appends 5,000 entries in 10 ms, and is backed up.
            backups.push(first + 5_000);
            wall_ms = serving_ms + 10;
        }
    }

    #[test]
    fn early_clock_falls_back_to_a_large_gap() {
        let [(first, _), (second, _)] = [5, 6].map(|wall_ms| start(100, wall_ms).unwrap());
        assert!(first > GAP_WITHOUT_CLOCK && second > first);
    }

    #[test]
    fn start_beyond_the_index_limit_is_refused() {
        assert!(start(100, EPOCH_MS + 120 * YEAR_MS).is_some());
        assert_eq!(start(100, u64::MAX), None);
        assert_eq!(start(Index::MAX, EPOCH_MS), None);
    }
}
