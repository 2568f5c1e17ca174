//! The storage crate's file system traits, implemented on the simulated machine.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raftkv_storage::fs::{File, FileSystem, Guard, Kind, Map, PAGE};

use super::SimDisk;
use super::faults::{Fault, Outcome};
use super::inode::{WHOLE, pages};
use super::machine::Machine;

/// The state that all kinds of handles share: the machine, and the boot to which the handle
/// belongs.
pub(super) struct Handle {
    machine: Arc<Mutex<Machine>>,
    life: u64,
}

impl Handle {
    pub(super) fn new(machine: &Arc<Mutex<Machine>>) -> Self {
        let life = lock(machine).life;
        Self { machine: Arc::clone(machine), life }
    }

    fn again(&self) -> Self {
        Self { machine: Arc::clone(&self.machine), life: self.life }
    }

    pub(super) fn machine(&self) -> MutexGuard<'_, Machine> {
        lock(&self.machine)
    }

    /// Returns a handle for the current boot.
    pub(super) fn renewed(&self) -> Self {
        Self::new(&self.machine)
    }
}

/// Locks the machine, ignoring poisoning: a test that panicked with the lock held has already
/// reported its failure, and the disk's state is intact.
fn lock(machine: &Mutex<Machine>) -> MutexGuard<'_, Machine> {
    machine.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FileSystem for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let node = self.0.machine().create(self.0.life, path)?;
        Ok(Box::new(OpenFile::new(self.0.again(), node, path, true)))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Box<dyn File>> {
        let node = self.0.machine().open(self.0.life, path)?;
        Ok(Box::new(OpenFile::new(self.0.again(), node, path, write)))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Guard>>> {
        let node = self.0.machine().lock(self.0.life, path)?;
        Ok(node.map(|node| Box::new(Locked { handle: self.0.again(), node }) as Box<dyn Guard>))
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        self.0.machine().kind(self.0.life, path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.machine().create_dir(self.0.life, path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.machine().sync_dir(self.0.life, path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.machine().rename(self.0.life, from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.machine().remove(self.0.life, path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.machine().list(self.0.life, dir)
    }
}

struct OpenFile {
    handle: Handle,
    node: u64,
    path: PathBuf,
    write: bool,
    is_direct: AtomicBool,
}

impl OpenFile {
    fn new(handle: Handle, node: u64, path: &Path, write: bool) -> Self {
        Self { handle, node, path: path.into(), write, is_direct: AtomicBool::new(false) }
    }

    /// Asserts that the offset, length and buffer of direct I/O are page-aligned.
    fn check_alignment(&self, bytes: &[u8], offset: u64) {
        let numbers = [offset, bytes.len() as u64, bytes.as_ptr().addr() as u64];
        let is_possible = numbers.iter().all(|number| number.is_multiple_of(PAGE as u64));
        assert!(is_possible || !self.is_direct(), "{} bytes at {offset}", bytes.len());
    }

    fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Relaxed)
    }

    fn sync(&self, verb: &str) -> io::Result<()> {
        let mut machine = self.handle.machine();
        let what = || format!("{verb} {}", self.path.display());
        let outcome = machine.call(self.handle.life, Some(Fault::Sync), what)?;
        machine.sync(self.node, &WHOLE, outcome)
    }

    fn may_write(&self) -> io::Result<()> {
        if self.write { Ok(()) } else { Err(rustix::io::Errno::BADF.into()) }
    }
}

impl File for OpenFile {
    fn len(&self) -> io::Result<u64> {
        let machine = self.handle.machine();
        machine.check(self.handle.life)?;
        Ok(machine.platter.file(self.node)?.len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut machine = self.handle.machine();
        machine.look(self.handle.life, Some(Fault::Read))?;
        self.check_alignment(bytes, offset);
        if self.is_direct() {
            machine.platter.file_mut(self.node)?.drop_cache();
        }
        Ok(machine.platter.file(self.node)?.read(bytes, offset as usize))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.may_write()?;
        self.check_alignment(bytes, offset);
        let mut machine = self.handle.machine();
        let what = || format!("write {} {offset}+{}", self.path.display(), bytes.len());
        let outcome = machine.call(self.handle.life, Some(Fault::Write), what)?;
        machine.write(self.node, bytes, offset as usize, outcome)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.may_write()?;
        let mut machine = self.handle.machine();
        let what = || format!("allocate {} {bytes}", self.path.display());
        let outcome = machine.call(self.handle.life, Some(Fault::Write), what)?;
        machine.allocate(self.node, bytes, outcome)
    }

    fn is_free(&self) -> io::Result<bool> {
        let mut machine = self.handle.machine();
        machine.look(self.handle.life, None)?;
        Ok(machine.is_alone(self.node))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync("sync data of")
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync("sync")
    }

    fn drop_cache(&self, _: u64) {
        let mut machine = self.handle.machine();
        if machine.check(self.handle.life).is_ok()
            && let Ok(file) = machine.platter.file_mut(self.node)
        {
            file.drop_cache();
        }
    }

    fn set_direct(&self, is_direct: bool) -> bool {
        self.is_direct.store(is_direct, Ordering::Relaxed);
        is_direct
    }

    fn map(&self, length: usize) -> io::Result<Box<dyn Map>> {
        self.may_write()?;
        let mut machine = self.handle.machine();
        machine.look(self.handle.life, None)?;
        if machine.platter.file(self.node)?.len() != length {
            return Err(io::Error::other("the file has another length than its header says"));
        }
        machine.share(self.node);
        let (handle, path) = (self.handle.again(), self.path.clone());
        Ok(Box::new(Mapping { handle, node: self.node, path, length }))
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.handle.machine().close(self.handle.life, self.node);
    }
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(formatter)
    }
}

struct Mapping {
    handle: Handle,
    node: u64,
    path: PathBuf,
    length: usize,
}

impl Map for Mapping {
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        assert!(offset + bytes.len() <= self.length, "a store lies within the map");
        let mut machine = self.handle.machine();
        if machine.check(self.handle.life).is_err() {
            return;
        }
        let torn =
            machine.count(|| format!("store {} {offset}+{}", self.path.display(), bytes.len()));
        let outcome = if torn { Outcome::Torn } else { Outcome::Done };
        // A store cannot return an error. A power loss shows at the next call.
        let _ = machine.write(self.node, bytes, offset, outcome);
    }

    fn flush(&self, offset: usize, length: usize) -> io::Result<()> {
        let mut machine = self.handle.machine();
        let what = || format!("flush {} {offset}+{length}", self.path.display());
        let outcome = machine.call(self.handle.life, Some(Fault::Sync), what)?;
        machine.sync(self.node, &pages(offset, length), outcome)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        self.handle.machine().close(self.handle.life, self.node);
    }
}

struct Locked {
    handle: Handle,
    node: u64,
}

impl Guard for Locked {}

impl Drop for Locked {
    fn drop(&mut self) {
        self.handle.machine().unlock(self.handle.life, self.node);
    }
}

impl fmt::Debug for Locked {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a lock on node {}", self.node)
    }
}
