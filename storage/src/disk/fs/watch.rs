//! Detects files that are removed, renamed, replaced or truncated under a running node.
//!
//! Writing and syncing an unlinked file succeeds, so only a look-up by path shows whether a restart
//! would find the data. The look-up also covers every directory above the file. Where the OS
//! reports changes, the look-ups after a sync are made only if it has reported one.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::disk::error::Error;
use crate::platform::{self, ChangeNotifier, FileStat};

/// How often a file is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// After every sync: a fixed, small number of files.
    EverySync,
    /// A few times a second. A check of this kind covers all files.
    Periodic,
}

/// The files that recovery would need.
#[derive(Debug, Default)]
pub(super) struct Watched(Mutex<Files>);

#[derive(Debug, Default)]
struct Files {
    every_sync: BTreeMap<PathBuf, Expected>,
    periodic: BTreeMap<PathBuf, Expected>,
    /// It is opened with the first file. Closing it takes milliseconds, and a process that exits
    /// closes its later descriptors first, so the peers' sockets do not wait for that.
    notifier: OnceCell<Option<Box<dyn ChangeNotifier>>>,
    /// Whether the files of `every_sync` were intact after the notifier had begun to watch them.
    is_verified: bool,
}

#[derive(Debug)]
struct Expected {
    stat: FileStat,
    /// Keeps the inode number stable and unique. Without it the number is not compared: some file
    /// systems renumber files that are not open.
    pin: Option<OwnedFd>,
}

impl Watched {
    pub(super) fn add(&self, path: &Path, check: Check) {
        let pin = (check == Check::EverySync).then(|| platform::files().pin(path).ok()).flatten();
        // A file that is gone already is reported by the next check.
        let expected = match platform::files().stat(path) {
            Ok(stat) => Expected { stat, pin },
            Err(_) => Expected { stat: FileStat { id: (0, 0), bytes: 0 }, pin: None },
        };
        let mut files = self.files();
        files.notifier.get_or_init(|| platform::files().change_notifier());
        files.is_verified = false;
        files.every_sync.remove(path);
        match check {
            Check::EverySync => files.every_sync.insert(path.into(), expected),
            Check::Periodic => files.periodic.insert(path.into(), expected),
        };
    }

    /// Stops watching a file, or all files in a directory.
    pub(super) fn forget(&self, path: &Path) {
        let mut files = self.files();
        files.every_sync.retain(|file, _| !file.starts_with(path));
        files.periodic.retain(|file, _| !file.starts_with(path));
    }

    pub(super) fn check(&self, check: Check) -> Result<(), Error> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};

        let files = &mut *self.files();
        let mut is_watched = std::mem::take(&mut files.is_verified);
        if let Some(slot) = files.notifier.get_mut().filter(|_| check == Check::EverySync)
            && let Some(notifier) = slot
        {
            if !notifier.take_changes() && is_watched {
                files.is_verified = true;
                return Ok(());
            }
            is_watched = files.every_sync.keys().all(|path| notifier.watch(path).is_ok());
            slot.take_if(|_| !is_watched);
        }
        let periodic = (check == Check::Periodic).then_some(&files.periodic);
        for (path, expected) in files.every_sync.iter().chain(periodic.into_iter().flatten()) {
            let change = match platform::files().stat(path).map_err(|error| error.kind()) {
                Err(NotFound | NotADirectory | StaleNetworkFileHandle) => "removed or renamed",
                Ok(found) if expected.pin.is_some() && found.id != expected.stat.id => "replaced",
                Ok(found) if found.bytes < expected.stat.bytes => "truncated",
                // A failing disk is reported by the write or sync that hits it.
                Ok(_) | Err(_) => continue,
            };
            let reason =
                format!("this file or the data directory was {change} while the node was running");
            return Err(Error::missing(path, reason));
        }
        files.is_verified = is_watched;
        Ok(())
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn next_check_notices_any_renamed_part_of_the_path() {
        for (file, renamed) in [("a/b/log", "a/b/log"), ("a/b/log", "a"), ("first/b/log", "second")]
        {
            let (dir, watched) = (tempfile::tempdir().unwrap(), Watched::default());
            let at = |name| dir.path().join(name);
            fs::create_dir_all(at("a/b")).and_then(|()| fs::write(at("a/b/log"), "x")).unwrap();
            symlink("second", at("first")).and_then(|()| symlink("a", at("second"))).unwrap();
            watched.add(&at(file), Check::EverySync);
            (0..2).for_each(|_| watched.check(Check::EverySync).unwrap());
            fs::rename(at(renamed), at("elsewhere")).unwrap();
            assert!(watched.check(Check::EverySync).is_err(), "{renamed}");
        }
    }
}
