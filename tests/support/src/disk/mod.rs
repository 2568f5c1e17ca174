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

/// Which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// Nothing: the power was cut before anything was written back.
    LoseAll,
    /// All of them, still unsynced: the process was killed, but the machine keeps running.
    KeepAll,
    /// A random subset: each sector and each file length is decided independently, and each
    /// directory keeps a prefix of its changes.
    Random,
}

/// A machine with its disk.
pub struct SimDisk(Handle);

/// A copy of a disk and its page cache. Cheap to clone.
#[derive(Clone, Debug)]
pub struct DiskState(Platter, Random);

impl SimDisk {
    pub fn new(seed: u64) -> Self {
        Self(Handle::new(&Arc::new(Mutex::new(Machine::new(seed)))))
    }

    /// Returns a path on this disk, valid for the current boot.
    pub fn place(&self, path: impl Into<PathBuf>) -> Place {
        Place::new(Arc::new(self.clone()), path)
    }

    /// Ends the process and, except with [`Survival::KeepAll`], cuts the power. A machine that was
    /// powered off is on again afterwards. Injected faults stay in effect.
    pub fn crash(&self, survival: Survival) {
        self.0.machine().crash(survival);
    }

    /// Powers the machine off right after `call` more calls that change or sync something, or at
    /// once if `call` is zero. All later calls fail until [`SimDisk::crash`].
    pub fn stop_at(&self, call: u64) {
        self.stop(call, false);
    }

    /// Like [`SimDisk::stop_at`], but the power fails during the last call, which may take partial
    /// effect and fails.
    pub fn stop_within(&self, call: u64) {
        self.stop(call, true);
    }

    fn stop(&self, call: u64, torn: bool) {
        let mut machine = self.0.machine();
        machine.off |= call == 0;
        machine.stop = Some(Stop { at: machine.calls + call, torn });
    }

    /// Cancels a scheduled power-off.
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

    /// Returns the number of calls so far that could have failed. That includes reads, but not
    /// stores to a mapping.
    pub fn fallible_calls(&self) -> u64 {
        self.0.machine().faults.fallible
    }

    /// Makes one call fail with `errno`: number `call` from now, counting only calls that can fail.
    pub fn fail_at(&self, call: u64, errno: Errno) {
        self.0.machine().faults.fail_at(call, errno);
    }

    /// Makes the next call of this kind fail.
    pub fn fail_next(&self, fault: Fault) {
        self.0.machine().faults.fail_next(fault);
    }

    /// Sets the failure rate of calls of this kind, per million.
    pub fn set_rate(&self, fault: Fault, per_million: u32) {
        self.0.machine().faults.set_rate(fault, per_million);
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.machine().faults.capacity = bytes;
    }

    /// Sets how often, per million, a write or store is followed by the write-back of a dirty
    /// sector.
    pub fn set_write_back(&self, per_million: u32) {
        self.0.machine().faults.write_back_per_million = per_million;
    }

    /// Clears all injected faults and the capacity limit.
    pub fn heal(&self) {
        self.0.machine().faults.clear();
    }

    /// Returns the total size of all files.
    pub fn used(&self) -> u64 {
        self.0.machine().used()
    }

    /// Returns the files whose names are durable, with their durable lengths, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let machine = self.0.machine();
        let files = machine.durable().into_iter().filter_map(|(path, node)| {
            let length = machine.platter.file(node).ok()?.durable_len();
            Some((path, length as u64))
        });
        files.collect()
    }

    /// Corrupts the durable content of a file's sector. Returns whether that changed any byte.
    pub fn corrupt(&self, path: &Path, sector: usize, corruption: Corruption) -> bool {
        let machine = &mut *self.0.machine();
        let Some((_, node)) = machine.durable().into_iter().find(|(name, _)| name == path) else {
            return false;
        };
        let Ok(file) = machine.platter.file_mut(node) else { return false };
        file.corrupt(sector, corruption, &mut machine.random)
    }

    /// Deletes a file durably. Use it only when there are no unsynced changes.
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

    /// Restores the disk and its cache from a copy, and begins a new boot. Injected faults stay in
    /// effect.
    pub fn restore(&self, state: &DiskState) {
        let machine = &mut *self.0.machine();
        let DiskState(platter, random) = state.clone();
        (machine.platter, machine.random) = (platter, random);
        machine.begin();
    }

    /// Reseeds the disk's random generator.
    pub fn reseed(&self, seed: u64) {
        self.0.machine().random = Random(seed);
    }

    /// Starts to record every call that changes or syncs something.
    pub fn start_trace(&self) {
        self.0.machine().trace = Some(Vec::new());
    }

    /// Returns the recorded calls and clears them. Recording continues.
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
