//! The writes of one step, routed by slot into a batch for each Raft group.

use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::{DbIndex, import};

use super::aof::Operation;
use super::cluster::Limits;

/// A batch ends at this size. It is one log entry, and clients wait while that is applied.
const STEP_BYTES: usize = 1 << 20;
/// The most commands in a batch. A node would offload a larger batch to a worker thread, and then
/// have to copy each trie node that changes.
const STEP_COMMANDS: usize = 4000;

/// Returns whether a batch with this number and size of commands has no space for `bytes` more.
pub(super) fn is_full(commands: usize, size: usize, bytes: usize) -> bool {
    commands >= STEP_COMMANDS || commands > 0 && size + bytes > STEP_BYTES
}

pub(super) struct Batches {
    limits: Limits,
    pub(super) groups: Vec<Batch>,
}

impl Batches {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, groups: vec![Batch::new(); limits.groups()] }
    }

    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.limits))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.iter().all(Batch::is_empty)
    }

    /// Returns whether the step must be sent before `bytes` more are added to it.
    pub(super) fn is_full_for(&self, bytes: usize) -> bool {
        self.groups.iter().any(|batch| is_full(batch.len(), batch.size(), bytes))
    }

    pub(super) fn of(&mut self, key: &[u8]) -> &mut Batch {
        &mut self.groups[self.limits.group_of(key)]
    }

    /// Adds each write to its key's group, or to all groups if it has no key. Skips a group for
    /// which `lack` returns false, because it has already applied the write.
    pub(super) fn add(&mut self, operations: &[Operation], lack: impl Fn(usize) -> bool) {
        for operation in operations {
            let Operation::Write { db, spec, args } = operation else { continue };
            let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
            let owner = spec.keys(&args).next().map(|at| self.limits.group_of(args[at]));
            let groups = owner.map_or(0..self.groups.len(), |group| group..group + 1);
            for group in groups.filter(|group| lack(*group)) {
                self.groups[group].select(*db);
                self.groups[group].push(spec, &args);
            }
        }
    }

    pub(super) fn delete(&mut self, db: DbIndex, key: &[u8]) {
        if self.limits.has_db(db) {
            let batch = self.of(key);
            batch.select(db);
            batch.push(lookup(b"del").expect("a command"), &[key]);
        }
    }

    /// Adds writes that delete all keys of this import.
    pub(super) fn flush(&mut self) {
        let dbs = DbIndex::all().filter(|db| self.limits.has_db(*db));
        let flush = |db| Operation::Write { db, spec: import::flush(), args: Vec::new() };
        self.add(&dbs.map(flush).collect::<Vec<_>>(), |_| true);
    }
}
