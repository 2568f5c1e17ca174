//! Runs that begin with the data of an old cluster, instead of empty disks.
//!
//! The cluster has been restored, so its log indexes and terms are high, and earlier processes have
//! filled its deduplication table. Some runs begin just below an index or a term at which a packed
//! number wraps. During the run, leaders learn that another timeline (a history that diverged at a
//! restore) has served higher key versions, and raise their own. All the usual checks apply.

use raftkv_replica::timeline::VersionFloor;
use raftkv_storage::data_dir::create_from_snapshot;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};
use raftkv_storage::types::{ClusterId, Configuration, EntryId, RESTORE_TERM_GAP, SnapshotMeta};
use raftkv_test_replicas::batch;
use raftkv_test_support::random::Random;

use crate::mechanisms::{Case, PLAIN_SEEDS};
use crate::plan::{Fault, Plan};
use crate::server::EPOCH_MS;
use crate::world::{Event, World};

/// More sessions than the deduplication table holds.
const SESSIONS: u64 = 130;

impl Plan {
    /// A change of this selection invalidates the recorded seeds of planted bugs.
    pub(crate) fn is_old_cluster(&self) -> bool {
        self.seed % 7 == 4 && self.seed > 100 && !PLAIN_SEEDS.contains(&self.seed)
    }

    /// Returns the feature level that the servers support when the run begins.
    pub(crate) fn first_level(&self) -> FeatureLevel {
        match self.faults.contains(&Fault::RollingUpgrade) {
            true => FeatureLevel::PREVIOUS,
            false => FeatureLevel::LATEST,
        }
    }

    /// Returns the feature level of an old cluster's data. Before a rolling upgrade, the first
    /// leader has to raise it. Deduplication records need level 3.
    fn stored_level(&self) -> FeatureLevel {
        match self.faults.contains(&Fault::RollingUpgrade) {
            true => FeatureLevel(Random::for_part(self.seed, "old level").pick(&[3, 5, 6, 8, 9])),
            false => FeatureLevel::LATEST,
        }
    }

    /// Returns the last entry before the run. It is zero for a new cluster.
    pub(crate) fn log_start(&self) -> EntryId {
        if !self.is_old_cluster() {
            return EntryId::default();
        }
        let mut random = Random::for_part(self.seed, "old cluster");
        // Sequence numbers wrap at multiples of 2^43, and ReadIndex rounds at term 2^24.
        let index = random.pick(&[1 << 43, 8 << 43, 100_000_000_000_000, 400 << 43]);
        let term = random.pick(&[2 * RESTORE_TERM_GAP, 1 << 24, 1 << 32]);
        EntryId { index: index - random.below_u64(300), term: term - random.below_u64(5) }
    }

    /// Returns the keyspace with which the run begins.
    pub(crate) fn first_keyspace(&self) -> Keyspace {
        let mut keyspace = Keyspace::default();
        let mut apply = |index, batch: Batch| {
            let (_, payload) = batch.into_parts(EntryHeader::new(EPOCH_MS, 0));
            keyspace.apply(index, &payload.unwrap());
        };
        if self.is_old_cluster() {
            apply(1, AdminEntry::Upgrade(self.stored_level()).batch());
            for session in 1..=SESSIONS {
                let mut write = batch("SET old v; DEL old");
                write.set_dedup_id(DedupId { session, slot: 0, sequence: 1, attempt: 0 });
                apply(self.log_start().index - SESSIONS + session, write);
            }
        }
        keyspace
    }
}

impl World {
    /// Gives every founder the old cluster's snapshot, if the plan asks for that.
    pub(crate) fn restore_old_cluster(&mut self) {
        if !self.plan.is_old_cluster() {
            return;
        }
        let configuration = Configuration { cluster: Some(ClusterId(1)), ..self.bootstrap(0) };
        let meta = SnapshotMeta { last: self.plan.log_start(), configuration };
        let view = self.plan.first_keyspace().view();
        for (server, name) in self.servers.iter_mut().zip(&self.names) {
            let dir = server.disk.place("/data");
            create_from_snapshot(&dir, *name, &meta, |mut output| {
                view.clone().write_to(&mut output).map_err(raftkv_storage::Error::reading(&dir))
            })
            .unwrap();
            server.has_joined = true;
        }
        self.checks.logs.start_at(meta.last);
        self.checks.members.start_at(meta.last, meta.configuration);
        self.count(Case::OldCluster);
        (1..4).for_each(|quarter| self.at(self.plan.chaos / 4 * quarter, Event::VersionFloor));
    }

    /// Tells a leader that another timeline has served higher versions.
    pub(crate) fn report_version_floor(&mut self) {
        let floor = VersionFloor::new(self.plan.log_start().index + 1_000 * self.now);
        self.ask_leader(|replica, _| replica.note_version_floor(floor, None));
    }
}
