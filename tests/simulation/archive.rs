//! Log archive: servers upload as their replicas direct, to a store that is slow and fails.
//!
//! The checks: the archive has only committed entries; no server reports an index that cannot be
//! restored; no server drops entries that the archive lacks; and at the end the archive has every
//! committed entry.

use std::collections::BTreeSet;

use raftkv_replica::persist::read_committed;
use raftkv_replica::{ArchiveDuty, ArchiveEnd, Input, Replica};
use raftkv_storage::types::{EntryId, Index};
use raftkv_storage::wal::Reader;
use raftkv_test_support::random::Random;

use crate::check::violation;
use crate::plan::{MS, Plan, SECOND};
use crate::world::World;

/// The store, which all servers share.
#[derive(Debug)]
pub(crate) struct Archive {
    random: Random,
    /// The server that has no archive configured, if there is one.
    exception: Option<usize>,
    log: Option<Index>,
    base: Option<Index>,
    /// The highest index that can be restored from a base snapshot and the log chunks after it.
    restorable: Index,
    entries: BTreeSet<EntryId>,
    fails_until: u64,
}

#[derive(Debug)]
enum Object {
    Base(Index),
    Chunk(Vec<EntryId>),
}

/// The uploader of one process.
#[derive(Debug, Default)]
pub(crate) struct Uploader {
    /// The end of the archive, as listed and then extended by this process.
    log: Option<Index>,
    base: Option<Index>,
    /// The request in flight, and the time at which it ends.
    request: Option<(Object, u64)>,
}

impl Archive {
    /// Selects two thirds of the runs with a stored log.
    pub(crate) fn draw(plan: &Plan) -> Option<Self> {
        let mut random = Random::for_part(plan.seed, "archive");
        // A change of members could leave only the server without an archive.
        let has_exception = plan.nodes >= 3 && !plan.changes_members && random.one_in(2);
        (plan.stored_log.is_some() && !plan.seed.is_multiple_of(9)).then(|| Self {
            exception: has_exception.then(|| random.below(plan.nodes)),
            random,
            log: None,
            base: None,
            restorable: 0,
            entries: BTreeSet::new(),
            fails_until: 0,
        })
    }

    pub(crate) fn is_configured(&self, at: usize) -> bool {
        self.exception != Some(at)
    }

    fn store(&mut self, object: &Object) {
        match object {
            Object::Base(index) => {
                self.base = self.base.max(Some(*index));
                self.restorable = self.restorable.max(*index);
            }
            Object::Chunk(ids) => {
                let (first, last) = (ids[0].index, ids[ids.len() - 1].index);
                if self.base.is_none() || first > self.restorable + 1 {
                    violation!("archive", "entry {first} follows a gap after {}", self.restorable);
                }
                self.entries.extend(ids);
                self.log = self.log.max(Some(last));
                self.restorable = self.restorable.max(last);
            }
        }
    }
}

impl Uploader {
    fn end(&self) -> ArchiveEnd {
        ArchiveEnd::new(self.log, self.base)
    }

    /// Returns the next object to store, in the same steps as the node's uploader.
    fn next(&mut self, archive: &mut Archive, replica: &Replica, log: &Reader) -> Option<Object> {
        let task = replica.archive_task()?;
        if task.duty == ArchiveDuty::Standby {
            *self = Self::default();
            return None;
        }
        if self.end().continuation(log.base().index).is_none() {
            (self.log, self.base) = (archive.log, archive.base);
        }
        let Some(after) = self.end().continuation(log.base().index) else {
            let can_freeze =
                replica.applied() > 0 && !replica.raft().is_recovering() && replica.can_snapshot();
            let takes_base = task.duty == ArchiveDuty::Upload && can_freeze;
            return takes_base.then(|| Object::Base(replica.applied()));
        };
        if after >= task.through.index {
            return None;
        }
        let bytes_max = archive.random.pick(&[1, 1 << 20]);
        let entries = read_committed(log, after, task.through, bytes_max).ok()?;
        Some(Object::Chunk(entries.iter().map(|entry| entry.id).collect()))
    }

    fn note_stored(&mut self, object: &Object) {
        match object {
            Object::Base(index) => self.base = Some(*index),
            Object::Chunk(ids) => self.log = self.log.max(ids.last().map(|id| id.index)),
        }
    }
}

impl World {
    /// Advances a server's uploader by one tick.
    pub(crate) fn tick_archive(&mut self, at: usize) {
        let (Some(archive), Some(process)) = (&mut self.archive, &mut self.servers[at].process)
        else {
            return;
        };
        if self.chaos && archive.random.one_in(20 * SECOND / self.plan.tick) {
            archive.fails_until = self.now + archive.random.within(&(100 * MS..5 * SECOND));
        }
        let (works, uploader) = (self.now >= archive.fails_until, &mut process.uploader);
        if let Some((object, _)) = uploader.request.take_if(|(_, end)| *end <= self.now) {
            // A request that fails may still have stored its object.
            if works || archive.random.one_in(2) {
                archive.store(&object);
            }
            if works {
                uploader.note_stored(&object);
            }
        }
        if works && uploader.request.is_none() {
            let object = uploader.next(archive, &process.replica, &process.reader);
            let duration = archive.random.within(&(MS..500 * MS));
            uploader.request = object.map(|object| (object, self.now + duration));
        }
        process.replica.handle(Input::Archived(uploader.end().last().unwrap_or(0)));
    }

    /// Returns the index up to which the archive lets a server drop its log.
    pub(crate) fn archive_floor(&self, at: usize) -> Index {
        let task = self.servers[at].replica().and_then(Replica::archive_task);
        let (Some(archive), Some(task)) = (&self.archive, task) else { return Index::MAX };
        let floor = task.log_floor(1, u64::MAX, u64::MAX);
        if floor.max(task.archived) > archive.restorable {
            let (name, end) = (self.names[at], archive.restorable);
            violation!("archive", "it ends at {end}, but {name} has {task:?} and drops to {floor}");
        }
        floor
    }

    /// Waits until all servers know that the archive has caught up, and checks its entries.
    pub(crate) fn must_archive(&mut self) {
        let committed = self.checks.logs.committed();
        let entries = committed - self.plan.log_start().index;
        let limit = self.now + 60 * self.plan.election() + 30 * SECOND + entries * 500 * MS;
        self.run_while(limit, "the archive does not catch up", |world| {
            let replicas = world.servers.iter().filter_map(|server| server.replica());
            replicas.filter_map(Replica::archive_task).any(|task| task.archived < committed)
        });
        for id in self.archive.iter().flat_map(|archive| &archive.entries) {
            if id.index <= committed && !self.checks.logs.is_committed(*id) {
                violation!("archive", "it has {id}, which was never committed");
            }
            self.coverage.archived_entries += 1;
        }
    }
}
