//! [`FileSystem`] implementation for Linux.

use std::collections::BTreeMap;
use std::fs::{OpenOptions, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Advice, FallocateFlags, OFlags};
use rustix::io::Errno;

use super::reclaim::{self, Reclaimer};
use super::watch::Watched;
use super::{Check, File, FileSystem, Guard, Kind, Map, btrfs, map};
use crate::error::Error;

/// The file system of the operating system.
#[derive(Debug, Default)]
pub struct Os {
    /// The directories that were synced, which stay open. A name that was given has to become
    /// durable also when there is no file descriptor left to open its directory with.
    directories: Mutex<BTreeMap<PathBuf, Arc<std::fs::File>>>,
    removed: Reclaimer,
    watched: Watched,
}

impl Os {
    fn directories(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Arc<std::fs::File>>> {
        self.directories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn directory(&self, path: &Path) -> io::Result<Arc<std::fs::File>> {
        let mut directories = self.directories();
        if let Some(directory) = directories.get(path) {
            return Ok(Arc::clone(directory));
        }
        let directory = Arc::new(std::fs::File::open(path)?);
        directories.insert(path.to_path_buf(), Arc::clone(&directory));
        Ok(directory)
    }
}

/// Refuses a symbolic link in the place of a file.
pub(super) fn no_follow(options: &mut OpenOptions) -> &mut OpenOptions {
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
}

impl FileSystem for Os {
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Box::new(options.open(path)?))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        Ok(Box::new(no_follow(options.read(true).write(write)).open(path)?))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Guard>>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = no_follow(&mut options).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        match std::fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => Ok(Kind::Directory),
            Ok(_) => Ok(Kind::File),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Kind::Absent),
            Err(error) => Err(error),
        }
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.directories().remove(path);
        std::fs::DirBuilder::new().mode(0o700).create(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.directory(path)?.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.watched.forget(from);
        self.watched.forget(to);
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.watched.forget(path);
        self.removed.remove(path)
    }

    fn purge(&self, path: &Path) -> io::Result<()> {
        self.watched.forget(path);
        if path.symlink_metadata()?.is_dir() {
            std::fs::remove_dir(path)
        } else {
            std::fs::remove_file(path)
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in std::fs::read_dir(dir)? {
            names.extend(item?.file_name().into_string());
        }
        Ok(names)
    }

    fn disable_copy_on_write(&self, path: &Path) -> io::Result<()> {
        match btrfs::disable_copy_on_write(path) {
            Ok(true) => path.parent().map_or(Ok(()), |dir| self.sync_dir(dir)),
            Ok(false) => Ok(()),
            Err(error) => {
                let path = path.display();
                tracing::warn!(
                    %path,
                    %error,
                    "cannot disable copy-on-write; a full disk will stop the node"
                );
                Ok(())
            }
        }
    }

    fn watch(&self, path: &Path, check: Check) {
        self.watched.add(path, check);
    }

    fn unwatch(&self, path: &Path) {
        self.watched.forget(path);
    }

    fn check_watched(&self, check: Check) -> Result<(), Error> {
        self.watched.check(check)
    }
}

/// Closing the file gives the lock back.
impl Guard for std::fs::File {}

impl File for std::fs::File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        match rustix::fs::fallocate(self, FallocateFlags::empty(), 0, bytes) {
            // Not every file system can; then writing the zeros is what finds out whether there is
            // room.
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn is_free(&self) -> io::Result<bool> {
        let metadata = self.metadata()?;
        if metadata.nlink() != 1
            || !reclaim::is_open_exclusively(self)
            || btrfs::is_copy_on_write(self)
        {
            return Ok(false);
        }
        // A store must not have to find a block first: where a backup shares the one there was, or
        // where one that was restored has a hole.
        match rustix::fs::fallocate(self, FallocateFlags::UNSHARE_RANGE, 0, metadata.len()) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP) => self.allocate(metadata.len())?,
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_all()
    }

    fn drop_cache(&self, bytes: u64) {
        // No length means all of it; a length that a file cannot have is refused.
        let length = NonZeroU64::new(bytes).filter(|length| length.get() <= i64::MAX as u64);
        // Where it is not taken, the sync before it has still been made.
        let _ = rustix::fs::fadvise(self, 0, length, Advice::DontNeed);
    }

    fn start_write_back(&self, offset: u64, bytes: u64) {
        // Linux starts write-back for the dirty pages in the range, and evicts only clean ones.
        let _ = rustix::fs::fadvise(self, offset, NonZeroU64::new(bytes), Advice::DontNeed);
    }

    fn set_direct(&self, is_direct: bool) -> bool {
        // For when bytes go through the cache in spite of it.
        let _ = rustix::fs::fadvise(self, 0, None, Advice::Random);
        let set = rustix::fs::fcntl_getfl(self).and_then(|mut flags| {
            flags.set(OFlags::DIRECT, is_direct);
            rustix::fs::fcntl_setfl(self, flags)
        });
        is_direct && set.is_ok()
    }

    fn map(&self, length: usize) -> io::Result<Box<dyn Map>> {
        Ok(Box::new(map::Mapped::new(self, length)?))
    }
}
