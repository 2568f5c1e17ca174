//! [`FileSystem`] implementation on the operating system's files.

use std::collections::BTreeMap;
use std::fs::{OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tracing::warn;

use super::reclaim::Reclaimer;
use super::watch::Watched;
use super::{Check, File, FileSystem, Guard, Kind, Map, map, sync_observer};
use crate::disk::error::Error;
use crate::platform::{self, no_follow};

/// The file system of the operating system.
#[derive(Debug, Default)]
pub struct Os {
    /// The directories that were synced. They stay open, so that a rename can be synced even when
    /// no file descriptor is left.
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
            Ok(()) => Ok(Some(Box::new(Lock(file)))),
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
        sync_observer::report(platform::files().sync_all(&*self.directory(path)?))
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

    fn set_idle(&self, is_idle: bool) {
        self.removed.set_idle(is_idle);
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.removed.backlog()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in std::fs::read_dir(dir)? {
            names.extend(item?.file_name().into_string());
        }
        Ok(names)
    }

    fn disable_copy_on_write(&self, path: &Path) -> io::Result<()> {
        match platform::files().disable_copy_on_write(path) {
            Ok(true) => path.parent().map_or(Ok(()), |dir| self.sync_dir(dir)),
            Ok(false) => Ok(()),
            Err(error) => {
                let path = path.display();
                warn!(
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

/// Closing the file releases its lock.
impl Guard for std::fs::File {}

#[derive(Debug)]
struct Lock(std::fs::File);

impl Guard for Lock {}

impl Drop for Lock {
    /// Closing is not enough: a child process shares the lock between its fork and its exec.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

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

    fn prefers_large_writes(&self) -> bool {
        platform::files().seeks_space_for_every_write(self)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        platform::files().allocate(self, bytes)
    }

    fn is_free(&self) -> io::Result<bool> {
        let files = platform::files();
        Ok(self.metadata()?.nlink() == 1
            && files.is_open_exclusively(self)
            && files.reserve_overwrite(self)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        sync_observer::report(platform::files().sync_data(self))
    }

    fn sync_all(&self) -> io::Result<()> {
        sync_observer::report(platform::files().sync_all(self))
    }

    fn write_back(&self) -> io::Result<()> {
        sync_observer::report(platform::files().write_back(self))
    }

    fn drop_cache(&self, bytes: u64) {
        platform::files().evict(self, 0, bytes);
    }

    fn start_write_back(&self, offset: u64, bytes: u64) {
        platform::files().evict(self, offset, bytes);
    }

    fn set_direct(&self, is_direct: bool) -> bool {
        platform::files().set_direct(self, is_direct)
    }

    fn map(&self, length: usize) -> io::Result<Box<dyn Map>> {
        let map = map::Mapped::new(self, length)?;
        Ok(match self.prefers_large_writes() {
            true => Box::new(super::buffered::Buffered::new(map, self.try_clone()?)),
            false => Box::new(map),
        })
    }
}
