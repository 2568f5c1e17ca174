//! File system abstraction, and the durability assumptions that storage relies on.
//!
//! 1. File contents are durable once the file is synced. A *name* is durable once its directory is
//!    synced.
//! 2. To create a file atomically: write it under a temporary name, sync it, rename it, and sync
//!    the directory.
//! 3. `fallocate` reports a full disk as an error; a store into a mapping cannot.
//! 4. After a failed sync, the page cache may mark pages clean that never reached the disk.
//!
//! The log, snapshots and data directory do all I/O through [`FileSystem`], so they run unchanged
//! on the real one ([`Os`]) and on a simulated one that tears, loses and corrupts writes.

mod buffered;
mod map;
mod os;
mod reclaim;
mod sigbus;
mod stream;
mod sync_observer;
mod watch;

use std::fmt;
use std::io;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::info;

pub use self::os::Os;
pub use self::sigbus::explain_sigbus;
use self::stream::CHUNK;
pub use self::stream::{BulkWriter, DirectReader, FileReader, FileWriter};
pub use self::sync_observer::observe_syncs;
pub(crate) use self::sync_observer::report as report_sync;
pub use self::watch::Check;
use super::background::Throttle;
use super::error::Error;
use crate::platform::NOCOW_COPY;
pub use crate::platform::PAGE;

/// The suffix of unfinished and retired files. Start-up removes or reuses those that a node wrote.
pub(crate) const TEMPORARY: &str = ".tmp";

/// The operations that storage needs from a file system. Symbolic links to files are never
/// followed.
pub trait FileSystem: fmt::Debug + Send + Sync {
    /// Creates a file for reading and writing that only its owner may read. It must not exist yet.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Opens an existing file.
    fn open(&self, path: &Path, write: bool) -> io::Result<Box<dyn File>>;

    /// Locks this path until the guard is dropped or the process exits. Returns `None` if another
    /// process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Guard>>>;

    /// Returns whether the path is a file, a directory or absent.
    fn kind(&self, path: &Path) -> io::Result<Kind>;

    /// Creates a directory that only its owner may enter. Its parent must exist.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Renames a file atomically, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a file or an empty directory, and frees its space at once.
    fn purge(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    /// Sets whether the log is idle, so that removed files may be freed faster.
    fn set_idle(&self, _is_idle: bool) {}

    /// Returns the bytes of removed files that are not free yet, but will be when they are needed.
    fn reclaimable_bytes(&self) -> u64 {
        0
    }

    /// Returns the names in a directory that are valid UTF-8, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes overwrites of a closed file, or of a directory's future files, need no free space, as
    /// far as the file system allows.
    fn disable_copy_on_write(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Watches a file for outside changes, until it is renamed or removed through this trait.
    fn watch(&self, _path: &Path, _check: Check) {}

    /// Stops watching a file, or all files in a directory.
    fn unwatch(&self, _path: &Path) {}

    /// Fails if a watched file was removed, renamed, replaced or truncated.
    fn check_watched(&self, _check: Check) -> Result<(), Error> {
        Ok(())
    }
}

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The path does not exist.
    Absent,
    /// A directory.
    Directory,
    /// Anything else.
    File,
}

/// An open file.
#[allow(clippy::len_without_is_empty, reason = "no caller needs is_empty")]
pub trait File: fmt::Debug + Send + Sync {
    /// Returns its length.
    fn len(&self) -> io::Result<u64>;

    /// Reads at an offset. May read fewer bytes than requested, and returns zero at the end of the
    /// file.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes at an offset.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Returns whether each write is slow on a full disk, so that writes should be few and large.
    fn prefers_large_writes(&self) -> bool {
        false
    }

    /// Preallocates the first `bytes` bytes, if the file system supports it.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Returns whether the file can be reused: it is not open elsewhere, has no other hard link,
    /// and can be overwritten without allocating space.
    fn is_free(&self) -> io::Result<bool>;

    /// Makes the contents and the length durable, like `fdatasync`.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the contents and all metadata durable, like `fsync`.
    fn sync_all(&self) -> io::Result<()>;

    /// Writes dirty pages to the drive and waits, so that a later sync is short. They need not be
    /// durable afterwards.
    fn write_back(&self) -> io::Result<()> {
        self.sync_data()
    }

    /// Advises the kernel to evict the first `bytes` bytes from the page cache.
    fn drop_cache(&self, bytes: u64);

    /// Starts writing a range to the disk without waiting, so that a later sync is short. It is
    /// only a hint.
    fn start_write_back(&self, _offset: u64, _bytes: u64) {}

    /// Bypasses the page cache from here on, or uses it again, and disables read-ahead, as far as
    /// the platform allows. Returns whether offsets, lengths and buffers must now be aligned to
    /// [`PAGE`].
    fn set_direct(&self, is_direct: bool) -> bool;

    /// Maps the whole file, which must have this length, for writing.
    fn map(&self, length: usize) -> io::Result<Box<dyn Map>>;
}

/// A writable memory mapping of a file. A store cannot return an error: see assumption 3 above.
pub trait Map: Send {
    /// Copies bytes into the map.
    ///
    /// # Panics
    ///
    /// If the range is outside the map.
    fn store(&mut self, offset: usize, bytes: &[u8]);

    /// Makes a range durable.
    fn flush(&self, offset: usize, length: usize) -> io::Result<()>;
}

/// A lock that is released on drop.
pub trait Guard: fmt::Debug + Send + Sync {}

/// A path in a [`FileSystem`]. Converting a plain path selects the operating system's.
#[derive(Clone)]
pub struct Place {
    system: Arc<dyn FileSystem>,
    path: PathBuf,
}

impl Place {
    /// Creates a path in the given file system.
    #[must_use]
    pub fn new(system: Arc<dyn FileSystem>, path: impl Into<PathBuf>) -> Self {
        Self { system, path: path.into() }
    }

    /// Returns the path of an entry of this directory.
    #[must_use]
    pub fn join(&self, name: impl AsRef<Path>) -> Self {
        self.at(self.path.join(name))
    }

    /// Returns the parent directory.
    #[must_use]
    pub fn dir(&self) -> Self {
        match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => self.at(parent.into()),
            _ => self.at(".".into()),
        }
    }

    /// Opens the existing file for reading.
    pub fn open(&self) -> Result<Box<dyn File>, Error> {
        self.system.open(self, false).map_err(Error::io("open", self))
    }

    fn at(&self, path: PathBuf) -> Self {
        Self { system: Arc::clone(&self.system), path }
    }

    pub(crate) fn kind(&self) -> Result<Kind, Error> {
        self.system.kind(self).map_err(Error::io("stat", self))
    }

    /// Returns whether the path exists.
    pub fn is_present(&self) -> Result<bool, Error> {
        Ok(self.kind()? != Kind::Absent)
    }

    /// Opens the existing file for reading and writing.
    pub(crate) fn open_to_write(&self) -> Result<Box<dyn File>, Error> {
        self.system.open(self, true).map_err(Error::io("open", self))
    }

    /// Creates a file, after removing any existing one.
    pub(crate) fn create(&self) -> Result<Box<dyn File>, Error> {
        match self.system.remove(self) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::io("remove", self)(error));
            }
            _ => {}
        }
        self.system.create(self).map_err(Error::io("create", self))
    }

    pub(crate) fn lock(&self) -> Result<Option<Box<dyn Guard>>, Error> {
        self.system.lock(self).map_err(Error::io("lock", self))
    }

    pub(crate) fn disable_copy_on_write(&self) -> Result<(), Error> {
        let disabled = self.system.disable_copy_on_write(self);
        disabled.map_err(Error::io("disable copy-on-write for", self))
    }

    pub(crate) fn watch(&self, check: Check) {
        self.system.watch(self, check);
    }

    pub(crate) fn unwatch(&self) {
        self.system.unwatch(self);
    }

    pub(crate) fn check_watched(&self, check: Check) -> Result<(), Error> {
        self.system.check_watched(check)
    }

    /// Durably creates the directory and any missing parents.
    pub(crate) fn create_dir(&self) -> Result<(), Error> {
        let parent = self.dir();
        if self.kind()? == Kind::Directory {
            // A process may have created it and been killed before the sync.
            return parent.sync_parent();
        }
        // A snapshot must not recreate a data directory that was removed.
        self.check_watched(Check::EverySync)?;
        parent.create_dir()?;
        match self.system.create_dir(self) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(Error::io("create directory", self)(error))
            }
            _ => parent.sync_parent(),
        }
    }

    /// Syncs a directory that may lie outside the data directory, where it can be unreadable or on
    /// a read-only file system.
    fn sync_parent(&self) -> Result<(), Error> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};

        let tolerated = [InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported];
        match self.system.sync_dir(self) {
            Err(error) if tolerated.contains(&error.kind()) => Ok(()),
            synced => synced.map_err(Error::io("sync directory", self)),
        }
    }

    /// Makes the names in this directory durable.
    pub(crate) fn sync_dir(&self) -> Result<(), Error> {
        self.system.sync_dir(self).map_err(Error::io("sync directory", self))
    }

    /// Renames the file durably. Its contents must already be durable.
    pub(crate) fn rename(&self, to: &Self) -> Result<(), Error> {
        self.system.rename(self, to).map_err(Error::io("rename", self))?;
        to.dir().sync_dir()
    }

    /// Creates or replaces the file through `temporary`, atomically and durably.
    pub(crate) fn replace(&self, temporary: &Self, text: &str) -> Result<(), Error> {
        let file = temporary.create()?;
        file.write_all_at(text.as_bytes(), 0).map_err(Error::io("write", temporary))?;
        file.sync_all().map_err(Error::io("sync", temporary))?;
        temporary.rename(self)
    }

    /// Unlinks the file durably.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        self.remove_name()?;
        self.dir().sync_dir()
    }

    fn remove_name(&self) -> Result<(), Error> {
        match self.system.remove(self) {
            // Another thread has removed it first.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(Error::io("remove", self)),
        }
    }

    /// Removes a file or an empty directory, if it exists, without rate limit. The caller syncs.
    pub(crate) fn purge(&self) -> Result<(), Error> {
        match self.system.purge(self) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(Error::io("remove", self)),
        }
    }

    /// Durably removes the selected files of this directory, if it exists.
    pub(crate) fn purge_files(&self, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
        if !self.is_present()? {
            return Ok(());
        }
        for (_, file) in self.list()?.iter().filter(|(name, _)| is_selected(name)) {
            file.purge()?;
        }
        self.sync_dir()
    }

    /// See [`FileSystem::reclaimable_bytes`].
    #[must_use]
    pub fn reclaimable_bytes(&self) -> u64 {
        self.system.reclaimable_bytes()
    }

    /// See [`FileSystem::set_idle`].
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.system.set_idle(is_idle);
    }

    /// Removes an obsolete file and ignores errors. [`Place::take_over`] removes any leftover.
    pub(crate) fn discard(&self) {
        let _ = self.system.remove(self);
    }

    /// Returns the entries of this directory, sorted by name. Names that are not UTF-8 are skipped.
    pub(crate) fn list(&self) -> Result<Vec<(String, Self)>, Error> {
        let mut names = self.system.list(self).map_err(Error::io("list", self))?;
        names.sort_unstable();
        Ok(names.into_iter().map(|name| (name.clone(), self.join(name))).collect())
    }

    /// Takes over the directory from an earlier process: removes its temporary files, and syncs the
    /// remaining names, which a killed process may not have done. `is_leftover` recognises the
    /// caller's temporary files by name. Files that no node wrote are left alone.
    pub(crate) fn take_over(&self, mut is_leftover: impl FnMut(&str) -> bool) -> Result<(), Error> {
        let mut removed = 0;
        for (name, place) in self.list()? {
            let Some(stem) = name.strip_suffix(TEMPORARY) else { continue };
            let is_ours =
                name == NOCOW_COPY || is_numbered(stem, reclaim::PREFIX) || is_leftover(&name);
            if is_ours && place.kind()? != Kind::Directory {
                place.remove_name()?;
                removed += 1;
            }
        }
        if removed > 0 {
            info!(files = removed, dir = %self.display(), "removed temporary files");
        }
        self.sync_dir()
    }
}

impl Deref for Place {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for Place {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(formatter)
    }
}

impl From<PathBuf> for Place {
    fn from(path: PathBuf) -> Self {
        Self::new(Arc::new(Os::default()), path)
    }
}

impl From<&PathBuf> for Place {
    fn from(path: &PathBuf) -> Self {
        path.clone().into()
    }
}

impl From<&Path> for Place {
    fn from(path: &Path) -> Self {
        path.to_path_buf().into()
    }
}

impl From<&Self> for Place {
    fn from(place: &Self) -> Self {
        place.clone()
    }
}

/// Returns whether a name is this prefix followed by a decimal number.
pub(crate) fn is_numbered(name: &str, prefix: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    name.strip_prefix(prefix).is_some_and(is_number)
}

/// Preallocates the file and fills it with zeros, so that later stores need no space and convert no
/// extents. Fails with `Interrupted` if `stop` is set. The caller syncs.
pub(crate) fn fill(
    file: &dyn File,
    bytes: usize,
    is_urgent: impl Fn() -> bool,
    throttle: &mut Throttle,
    stop: &AtomicBool,
) -> io::Result<()> {
    file.allocate(bytes as u64)?;
    let mut offset = 0;
    while offset < bytes {
        // Small steps keep other syncs on the disk fast, and large ones need fewer syncs.
        let step_bytes = if is_urgent() { 16 * CHUNK } else { CHUNK };
        let end = (offset + 1).next_multiple_of(step_bytes).min(bytes);
        erase(file, std::mem::replace(&mut offset, end)..end, step_bytes, || {
            throttle.pause_after(step_bytes);
            if stop.load(Ordering::Relaxed) {
                Err(io::ErrorKind::Interrupted.into())
            } else {
                Ok(())
            }
        })?;
    }
    Ok(())
}

/// Writes zeros, page by page unless the file prefers large writes. After every `step_bytes` it
/// waits for write-back and calls `after_step`. The caller syncs.
pub(crate) fn erase(
    file: &dyn File,
    range: Range<usize>,
    step_bytes: usize,
    mut after_step: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let zeros = vec![0; if file.prefers_large_writes() { CHUNK } else { PAGE }];
    let mut offset = range.start;
    while offset < range.end {
        let length = (zeros.len() - offset % zeros.len()).min(range.end - offset);
        file.write_all_at(&zeros[..length], offset as u64)?;
        offset += length;
        if offset.is_multiple_of(step_bytes) {
            file.write_back()?;
            after_step()?;
        }
    }
    Ok(())
}

/// Syncs the file and evicts it from the page cache, so that later reads come from the disk.
///
/// A killed process leaves unsynced bytes in the cache, and a failed sync leaves bytes that never
/// reached the disk. Recovery must not mistake either for durable data.
pub(crate) fn sync_and_drop_cache(file: &dyn File, path: &Path) -> Result<(), Error> {
    file.sync_data().map_err(Error::io("sync", path))?;
    file.drop_cache(u64::MAX);
    Ok(())
}
