//! Rate-limited file deletion: frees the blocks of large files gradually.
//!
//! On a file system mounted with `discard`, freeing a 64 MiB segment at once can stall every fsync
//! on the device for 20 to 45 ms. So a large file is renamed instead, and a background thread
//! truncates it in steps.
//!
//! The file keeps a temporary name until it is empty. An unlinked file would be freed all at once
//! on exit, just when other nodes take over and need the disk. The next process resumes the work.
//!
//! A file is truncated only if it has no other hard link, such as a backup, and is known not to be
//! open in any process, which only Linux can tell. Any other file is simply unlinked.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use super::{PAGE, TEMPORARY};
use crate::platform::{self, no_follow};

/// A file that is being reclaimed is named by this prefix and its inode number.
pub(super) const PREFIX: &str = "removed-";

/// The minimum bytes freed per step, and the pause between steps. This rate leaves fsync latency
/// unchanged; steps of 1 MiB on three nodes raised its p99.9 to 80 to 130 ms.
const STEP: u64 = 256 << 10;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum while the log is idle, when there is no fsync to delay.
const IDLE_STEP: u64 = 4 << 20;

/// Steps grow so that the current backlog would drain within this time, which bounds it.
const DRAIN_TIME: Duration = Duration::from_secs(90);

/// The queue of files whose blocks have yet to be freed.
#[derive(Debug, Default)]
pub(super) struct Reclaimer(Arc<Mutex<ReclaimQueue>>);

#[derive(Debug, Default)]
struct ReclaimQueue {
    files: VecDeque<Removed>,
    /// Whether the background thread is running. It exits when the queue is empty.
    is_running: bool,
    is_idle: bool,
}

impl ReclaimQueue {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// A removed file, under its temporary name.
#[derive(Debug)]
struct Removed {
    path: PathBuf,
    bytes: u64,
}

impl Reclaimer {
    /// Removes the name now, and frees the blocks gradually.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let metadata = std::fs::symlink_metadata(path)?;
        let is_worth_it = metadata.is_file() && metadata.nlink() == 1 && metadata.len() > STEP;
        // Only another removed file can have this name.
        let renamed = path.with_file_name(format!("{PREFIX}{}{TEMPORARY}", metadata.ino()));
        // A rename may need disk space, and the caller may be trying to free some.
        if !is_worth_it || std::fs::rename(path, &renamed).is_err() {
            return std::fs::remove_file(path);
        }
        self.add(Removed { path: renamed, bytes: metadata.len() });
        Ok(())
    }

    pub(super) fn set_idle(&self, is_idle: bool) {
        lock(&self.0).is_idle = is_idle;
    }

    /// Returns the bytes that have yet to be freed.
    pub(super) fn backlog(&self) -> u64 {
        lock(&self.0).bytes()
    }

    fn add(&self, file: Removed) {
        let mut queue = lock(&self.0);
        queue.files.push_back(file);
        if !queue.is_running {
            let shared = Arc::downgrade(&self.0);
            let thread = std::thread::Builder::new().name("reclaim".into());
            // If the thread cannot start, the next removal or the next process resumes the work.
            queue.is_running = thread.spawn(move || reclaim_queued(&shared)).is_ok();
        }
    }
}

/// Truncates the queued files step by step, until none is left or the reclaimer is dropped.
fn reclaim_queued(queue: &Weak<Mutex<ReclaimQueue>>) {
    while let Some(queue) = queue.upgrade() {
        // The file stays queued during the step, so that it counts in the backlog.
        let (path, waiting, least) = {
            let mut queue = lock(&queue);
            let Some(removed) = queue.files.front() else {
                queue.is_running = false;
                return;
            };
            (removed.path.clone(), queue.bytes(), if queue.is_idle { IDLE_STEP } else { STEP })
        };
        let left = shorten(&path, waiting, least).unwrap_or(0);
        if left > 0 {
            lock(&queue).files[0].bytes = left;
        } else {
            // A file that cannot or must not be truncated is unlinked at once.
            let _ = std::fs::remove_file(&path);
            lock(&queue).files.pop_front();
        }
        // A spurious wake-up only shortens the pause.
        std::thread::park_timeout(STEP_INTERVAL);
    }
}

/// Truncates a file by at least `least` bytes, given the `waiting` bytes of all files, and returns
/// its new length. Returns `None` if the file may be in use, or on an error.
fn shorten(path: &Path, waiting: u64, least: u64) -> Option<u64> {
    let file = no_follow(OpenOptions::new().write(true)).open(path).ok()?;
    let metadata = file.metadata().ok()?;
    if metadata.nlink() != 1 || !platform::files().is_open_exclusively(&file) {
        return None;
    }
    let left = metadata.len().saturating_sub(step(waiting, free_bytes(&file)).max(least));
    // Truncating inside a block would make the kernel read, zero and rewrite the rest of it.
    let left = left - left % PAGE as u64;
    file.set_len(left).ok()?;
    Some(left)
}

/// Returns the bytes to free in one step, given the backlog and the free disk space.
fn step(waiting: u64, free: u64) -> u64 {
    if free < waiting {
        // Space is short, which matters more than fsync latency.
        return u64::MAX;
    }
    let steps = DRAIN_TIME.as_nanos() / STEP_INTERVAL.as_nanos();
    STEP.max(waiting / steps as u64)
}

/// Returns the available bytes of the file system, or `u64::MAX` if they are unknown.
fn free_bytes(file: &File) -> u64 {
    let free = rustix::fs::fstatvfs(file).map(|system| system.f_bavail * system.f_frsize);
    free.unwrap_or(u64::MAX)
}

fn lock(queue: &Mutex<ReclaimQueue>) -> MutexGuard<'_, ReclaimQueue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const LARGE: u64 = 3 * STEP + 1;

    fn large_file(path: &Path) {
        File::create_new(path).unwrap().set_len(LARGE).unwrap();
    }

    fn names(dir: &Path) -> Vec<String> {
        let names = std::fs::read_dir(dir).unwrap();
        names.map(|name| name.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn wait_until(what: impl Fn() -> bool) {
        let end = Instant::now() + Duration::from_secs(10);
        while !what() {
            assert!(Instant::now() < end, "timed out");
            std::thread::yield_now();
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn removed_file_is_truncated_until_empty() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let reclaimer = Reclaimer::default();
        // The second round starts a new thread.
        for _ in 0..2 {
            large_file(&path);
            let begun = Instant::now();
            reclaimer.remove(&path).unwrap();
            assert!(!path.exists());
            wait_until(|| names(dir.path()).is_empty());
            assert!(
                begun.elapsed() >= 2 * STEP_INTERVAL,
                "there are three steps and a rest after each"
            );
            wait_until(|| !lock(&reclaimer.0).is_running);
        }
    }

    /// The file keeps its name, or the file system would free all its remaining blocks at exit.
    #[test]
    fn reclamation_resumes_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        large_file(&path);
        let ended = Reclaimer::default();
        lock(&ended.0).is_running = true;
        ended.remove(&path).unwrap();
        assert_eq!(ended.backlog(), LARGE);
        let left = names(dir.path());
        assert!(left.len() == 1 && left[0].ends_with(TEMPORARY), "{left:?}");
        let next = Reclaimer::default();
        next.remove(&dir.path().join(&left[0])).unwrap();
        wait_until(|| next.backlog() == 0);
        assert!(names(dir.path()).is_empty());
    }

    #[test]
    fn step_grows_with_a_backlog_or_a_full_disk() {
        let gigabyte = 1 << 30;
        assert_eq!(step(gigabyte, gigabyte), STEP);
        assert_eq!(step(45_000 * gigabyte, u64::MAX), 10 * gigabyte, "in 4,500 steps");
        assert_eq!(step(gigabyte, gigabyte - 1), u64::MAX);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn open_or_hard_linked_file_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        large_file(&path);
        let reader = File::open(&path).unwrap();
        assert_eq!(shorten(&path, LARGE, STEP), None, "the file is open");
        drop(reader);
        let backup = dir.path().join("backup");
        std::fs::hard_link(&path, &backup).unwrap();
        assert_eq!(shorten(&path, LARGE, STEP), None, "it has another name");
        std::fs::remove_file(&backup).unwrap();
        assert_eq!(shorten(&path, LARGE, STEP), Some(LARGE - 1 - STEP));
    }

    #[test]
    fn hard_link_to_a_removed_file_stays_intact() {
        let dir = tempfile::tempdir().unwrap();
        let (path, backup) = (dir.path().join("snapshot"), dir.path().join("backup"));
        large_file(&path);
        std::fs::hard_link(&path, &backup).unwrap();
        Reclaimer::default().remove(&path).unwrap();
        assert_eq!(names(dir.path()), ["backup"]);
        assert_eq!(backup.metadata().unwrap().len(), LARGE);
    }
}
