//! Simulated disk with deterministic fault injection: lost, torn and reordered writes, I/O errors
//! and corruption.
//!
//! It is a pessimistic model of a POSIX file system with a volatile page cache:
//!
//! - Changes go to the cache. Syncing a file, or a range of a mapping, makes those bytes and the
//!   length durable. Syncing a directory makes its entries durable.
//! - A crash decides per sector which unsynced data survives ([`Survival`]). A prefix of each
//!   directory's unsynced changes survives.
//! - A failed sync marks sectors clean without writing them. They stay readable until the cache is
//!   dropped, and no later sync writes them.
//! - Handles, mappings and locks belong to one boot. After a crash, calls on them fail and stores
//!   are ignored.
//!
//! [`SimDisk`] both controls a machine and implements the file system that its process sees. A
//! clone belongs to the boot in which it was made, so each process start begins with
//! [`SimDisk::place`] or `clone`.

mod faults;
mod handles;
mod inode;
mod machine;
mod names;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use raftkv_storage::fs::Place;
use rustix::io::Errno;

pub use self::faults::Fault;
use self::handles::Handle;
pub use self::inode::{Corruption, SECTOR};
use self::machine::{Machine, Platter, Stop};
use crate::random::Random;

/// What survives a crash of what no sync has covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// Nothing: the power was cut before anything was written back.
    LoseAll,
    /// Everything, and it is as dirty as before: the process was killed, the machine goes on.
    KeepAll,
    /// Any sector and any length, each for itself; of a directory's changes, some of the first.
    Random,
}

/// A machine with its disk.
pub struct SimDisk(Handle);

/// What a disk and its cache held at some moment. Cheap to copy.
#[derive(Clone, Debug)]
pub struct DiskState(Platter, Random);

impl SimDisk {
    pub fn new(seed: u64) -> Self {
        Self(Handle::new(&Arc::new(Mutex::new(Machine::new(seed)))))
    }

    /// Returns a path as the process that starts now sees it.
    pub fn place(&self, path: impl Into<PathBuf>) -> Place {
        Place::new(Arc::new(self.clone()), path)
    }

    /// Ends the process, and for all but [`Survival::KeepAll`] cuts the power; a machine that had
    /// been stopped is on again. Faults stay as they are set.
    pub fn crash(&self, survival: Survival) {
        self.0.machine().crash(survival);
    }

    /// Lets the machine go off right after so many more calls that change or sync something; after
    /// that all fail, until the crash. None more: now.
    pub fn stop_at(&self, call: u64) {
        self.stop(call, false);
    }

    /// Lets the machine go off in the middle of that call: it may be done in part, and fails.
    pub fn stop_within(&self, call: u64) {
        self.stop(call, true);
    }

    fn stop(&self, call: u64, torn: bool) {
        let mut machine = self.0.machine();
        machine.off |= call == 0;
        machine.stop = Some(Stop { at: machine.calls + call, torn });
    }

    /// Lets it not go off after all.
    pub fn stop_never(&self) {
        self.0.machine().stop = None;
    }

    pub fn is_off(&self) -> bool {
        self.0.machine().off
    }

    /// Returns how many calls have changed or synced something.
    pub fn calls(&self) -> u64 {
        self.0.machine().calls
    }

    /// Returns how many calls there were that can fail; those that look are among them, stores are
    /// not.
    pub fn fallible_calls(&self) -> u64 {
        self.0.machine().faults.fallible
    }

    /// Lets one call fail, counted from now in calls that can.
    pub fn fail_at(&self, call: u64, errno: Errno) {
        self.0.machine().faults.fail_at(call, errno);
    }

    /// Lets the next call of this kind fail.
    pub fn fail_next(&self, fault: Fault) {
        self.0.machine().faults.fail_next(fault);
    }

    /// Lets calls of this kind fail so many times in a million.
    pub fn set_rate(&self, fault: Fault, per_million: u32) {
        self.0.machine().faults.set_rate(fault, per_million);
    }

    /// Sets how many bytes all files together may have. `None`: there is always room.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.machine().faults.capacity = bytes;
    }

    /// Lets so many writes and stores in a million be followed by the write-back of a sector.
    pub fn set_write_back(&self, per_million: u32) {
        self.0.machine().faults.write_back_per_million = per_million;
    }

    /// No more faults, and room for everything.
    pub fn heal(&self) {
        self.0.machine().faults.clear();
    }

    /// Returns how many bytes all files have together.
    pub fn used(&self) -> u64 {
        self.0.machine().used()
    }

    /// Returns the files that are on the disk, with their lengths there, in the order of their
    /// paths.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let machine = self.0.machine();
        let files = machine.durable().into_iter().filter_map(|(path, node)| {
            let length = machine.platter.file(node).ok()?.durable_len();
            Some((path, length as u64))
        });
        files.collect()
    }

    /// Lets a sector of a file decay on the disk. Returns whether the disk holds something else
    /// now.
    pub fn corrupt(&self, path: &Path, sector: usize, corruption: Corruption) -> bool {
        let machine = &mut *self.0.machine();
        let Some((_, node)) = machine.durable().into_iter().find(|(name, _)| name == path) else {
            return false;
        };
        let Ok(file) = machine.platter.file_mut(node) else { return false };
        file.corrupt(sector, corruption, &mut machine.random)
    }

    /// Lets a file be gone from the disk. Only where nothing has yet to be written.
    pub fn lose(&self, path: &Path) {
        self.0.machine().lose(path);
    }

    /// Replaces the disk by an empty one.
    pub fn remove_all(&self) {
        self.0.machine().wipe();
    }

    pub fn clone_state(&self) -> DiskState {
        let machine = self.0.machine();
        DiskState(machine.platter.clone(), machine.random.clone())
    }

    /// Puts the disk and its cache back to what they were, for a new life. Faults stay as they are.
    pub fn restore(&self, state: &DiskState) {
        let machine = &mut *self.0.machine();
        let DiskState(platter, random) = state.clone();
        (machine.platter, machine.random) = (platter, random);
        machine.begin();
    }

    /// Lets chance go on from another seed.
    pub fn reseed(&self, seed: u64) {
        self.0.machine().random = Random(seed);
    }

    /// Begins to write down every call that changes or syncs something.
    pub fn start_trace(&self) {
        self.0.machine().trace = Some(Vec::new());
    }

    /// Returns what was written down, and goes on with an empty page.
    pub fn take_trace(&self) -> Vec<String> {
        self.0.machine().trace.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

impl Clone for SimDisk {
    fn clone(&self) -> Self {
        Self(self.0.renewed())
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a simulated disk")
    }
}
