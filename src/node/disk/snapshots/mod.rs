//! Background snapshots: scheduling, throttling, and backpressure on the log.
//!
//! A copy-on-write view of the keyspace costs one pointer clone, and a worker thread writes it out.
//! A snapshot is due when the log since the previous one exceeds both `--snapshot-log-bytes` and
//! that snapshot's size, so snapshots cost no more I/O than the log does. Above
//! [`Limits::log_bytes`], the size rule is capped so that twice the log and the next snapshot fit
//! on the disk. The log never grows beyond twice the cap (or twice the flag, if larger). A snapshot
//! is also due when a follower needs one, or a client asks with SAVE or BGSAVE; neither is
//! throttled. Finally, one is due when much of the data was deleted, so that the files that still
//! hold it can be removed.
//!
//! The writer competes with requests for CPU and disk, so it is throttled to finish by the time the
//! log has grown a further two thirds of the threshold. If the disk cannot keep up, writes are
//! slowed instead: the log may grow only in proportion to the snapshot's progress.

mod on_demand;
mod shrinkage;

use std::time::Duration;

pub(crate) use on_demand::Saves;
use raftkv_replica::limits::Limits;
use raftkv_replica::persist;
use raftkv_storage::Error;
use raftkv_storage::background::{Schedule, Throttle};
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::View;
use raftkv_storage::snapshot::SnapshotWriter;
use raftkv_storage::types::SnapshotMeta;
use raftkv_support::task;
use raftkv_support::vital::Vital;
use shrinkage::Shrinkage;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{error, info};

/// The wait after a snapshot that could not be written (a full disk, mostly).
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A snapshot that was written, with its path.
pub(crate) type Taken = Result<(Place, SnapshotMeta, u64), Error>;

#[derive(Clone, Copy, Debug, Default)]
struct SnapshotContent {
    /// How many keys; none if that is not known.
    keys: usize,
    /// How many changes of keys, by [`View::changed`].
    changes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    /// The size of the data in memory, which estimates the next snapshot.
    pub(crate) data_bytes: u64,
    /// The log since the newest snapshot, and the same with the entries retained for followers.
    pub(crate) log_bytes: usize,
    pub(crate) stored_log_bytes: usize,
}

/// Takes snapshots, one at a time.
#[derive(Debug)]
pub(crate) struct Snapshots {
    dir: Place,
    log_bytes: usize,
    /// The cap on the log before a snapshot is due, unless `log_bytes` is more, and its minimum.
    log_bytes_max: usize,
    log_bytes_base: usize,
    /// The disk space up to which the log is retained for followers.
    log_space_bytes: usize,
    /// The size of the newest snapshot.
    last_bytes: u64,
    /// What is in it, and in the one under way.
    last: SnapshotContent,
    next: SnapshotContent,
    in_progress: bool,
    /// How much of the one under way is to be done, and is.
    due: Schedule,
    /// How long the log was when it was begun.
    log_bytes_at_start: usize,
    /// Whether the last attempt failed.
    has_failed: bool,
    not_before: Instant,
    taken: mpsc::UnboundedSender<Taken>,
    /// The newest snapshot's file.
    newest: Option<Place>,
    saves: Saves,
    shrinkage: Shrinkage,
}

impl Drop for Snapshots {
    /// Lifts the throttle from a snapshot in progress, because a stopping node may wait for it.
    fn drop(&mut self) {
        self.due.set_all_due();
    }
}

impl Snapshots {
    /// Creates what takes a snapshot after `log_bytes` of log. `last` is the newest one there is.
    /// Results go to `taken`. It also serves the requests made through `saves`.
    pub(crate) fn new(
        dir: Place,
        log_bytes: usize,
        limits: Limits,
        last: Option<&Place>,
        taken: mpsc::UnboundedSender<Taken>,
        saves: Saves,
    ) -> Self {
        if let Some(last) = last {
            saves.set_time_from(last);
        }
        let (last_bytes, newest) = (last.map_or(0, file_bytes), last.cloned());
        let (in_progress, not_before) = (false, Instant::now());
        let (due, log_bytes_base) = (Schedule::default(), limits.log_bytes());
        // A keyspace that is read from a snapshot begins to count there.
        let (last, next) = (SnapshotContent::default(), SnapshotContent::default());
        Self {
            dir,
            log_bytes,
            log_bytes_max: log_bytes_base.max(to_usize(last_bytes)),
            log_bytes_base,
            log_space_bytes: usize::MAX,
            last_bytes,
            last,
            next,
            in_progress,
            due,
            log_bytes_at_start: 0,
            has_failed: false,
            not_before,
            taken,
            newest,
            saves,
            shrinkage: Shrinkage::new(last_bytes),
        }
    }

    pub(crate) fn dir(&self) -> &Place {
        &self.dir
    }

    /// Records the current size of the data.
    pub(crate) fn observe_data(&mut self, bytes: u64) {
        self.shrinkage.observe(bytes, Instant::now());
    }

    /// Fits the log's limits to the disk. They stay fixed until a due snapshot has been written.
    pub(crate) fn observe_space(&mut self, space: Space) {
        if self.in_progress || self.has_failed {
            return;
        }
        let Space { free_bytes, data_bytes, log_bytes, stored_log_bytes } = space;
        let (free, base) = (to_usize(free_bytes), self.log_bytes_base);
        let reserve = to_usize(self.last_bytes.max(data_bytes)).saturating_mul(5) / 4;
        let available = stored_log_bytes.saturating_add(free).saturating_sub(reserve);
        // The margin is for preallocated and partly used segments.
        self.log_space_bytes = available.saturating_sub(base) / 4 * 3;
        let affordable = log_bytes.midpoint(free.saturating_sub(reserve));
        // A cap that has fallen below the log must not stop writes before a snapshot can begin.
        let least = base.max(log_bytes.midpoint(base));
        self.log_bytes_max = to_usize(self.last_bytes).min(affordable).max(least);
    }

    /// Returns how far a follower may be behind for the leader to retain its entries. One that
    /// responds gets more than the log between two snapshots, so that it still finds the entries
    /// after a snapshot that it has installed. A silent one gets the size of a snapshot.
    pub(crate) fn retention_bytes(&self) -> (usize, usize) {
        if self.has_failed {
            // The next attempt may need the space.
            return (0, 0);
        }
        let active = (self.max_bytes() / 4).saturating_mul(5).min(self.log_space_bytes);
        (active, active.min(to_usize(self.last_bytes)))
    }

    /// Returns the disk space that the retained log may take.
    pub(crate) fn log_space_bytes(&self) -> u64 {
        if self.has_failed { 0 } else { self.log_space_bytes as u64 }
    }

    /// Returns at which length of the log a snapshot is due.
    fn limit(&self) -> usize {
        to_usize(self.last_bytes).min(self.log_bytes_max).max(self.log_bytes)
    }

    /// Returns by how much the log may grow until a snapshot that was begun is to be complete.
    /// [`Snapshots::lets_grow`] gives at least a twelfth of the limit more.
    fn allowance(&self) -> usize {
        self.limit() / 3 * 2
    }

    /// Returns by how much the log has grown since a snapshot was due, or begun before that.
    fn grown(&self, log_bytes: usize) -> usize {
        let limit = self.limit();
        let from = if self.in_progress { self.log_bytes_at_start.min(limit) } else { limit };
        log_bytes.saturating_sub(from)
    }

    /// Returns whether a snapshot is due, given the bytes of log since the last, and whether a
    /// follower waits for one. The one that is under way hurries as they become more.
    pub(crate) fn is_due(&self, log_bytes: usize, is_awaited: bool) -> bool {
        let (grown, allowance) = (self.grown(log_bytes), self.allowance());
        let is_requested = self.saves.is_requested();
        let is_urgent = is_awaited || is_requested || self.shrinkage.is_attempt_outdated();
        if grown < allowance && !is_urgent {
            self.due.set(grown, allowance);
        } else {
            self.due.set_all_due();
        }
        let is_wanted = log_bytes >= self.limit() || is_awaited || self.shrinkage.is_due();
        let is_idle = !self.in_progress && !self.saves.is_running();
        is_idle && (is_requested || is_wanted && Instant::now() >= self.not_before)
    }

    /// Returns the hard limit on the bytes of log since the last snapshot.
    fn max_bytes(&self) -> usize {
        self.log_bytes_max.max(self.log_bytes).saturating_mul(2)
    }

    /// Returns whether the log since the last snapshot has grown past what there may be.
    pub(crate) fn is_overdue(&self, log_bytes: usize) -> bool {
        log_bytes >= self.max_bytes()
    }

    /// Returns whether it has, and waiting for a snapshot is in vain.
    pub(crate) fn is_stuck(&self, log_bytes: usize) -> bool {
        self.has_failed && self.is_overdue(log_bytes)
    }

    /// Returns whether a log of this size may grow. During a snapshot it may grow by an eighth of
    /// the hard limit at once, and further in proportion to the snapshot's progress. The last
    /// eighth is headroom for slower followers, and for a snapshot that is larger than estimated.
    pub(crate) fn lets_grow(&self, log_bytes: usize) -> bool {
        let max_bytes = self.max_bytes();
        if !self.in_progress || self.has_failed {
            return log_bytes < max_bytes;
        }
        let at_once = self.log_bytes_at_start.saturating_add(max_bytes / 8);
        let remaining = (max_bytes - max_bytes / 8).saturating_sub(at_once);
        log_bytes < max_bytes.min(at_once.saturating_add(self.due.progress_of(remaining)))
    }

    /// Writes a snapshot of the view on another thread. The log is so long now.
    pub(crate) fn take(&mut self, meta: SnapshotMeta, view: View, log_bytes: usize) {
        self.in_progress = true;
        self.saves.begin();
        self.shrinkage.begin_snapshot();
        self.log_bytes_at_start = log_bytes;
        self.next = SnapshotContent { keys: view.len(), changes: view.changed() };
        let work = SnapshotWriter::work(self.expected_bytes());
        let mut throttle = Throttle::new(self.due.clone(), work);
        let (dir, taken) = (self.dir.clone(), self.taken.clone());
        task::spawn_blocking(move || {
            let _vital = Vital("snapshot-writer");
            let (started, keys) = (std::time::Instant::now(), view.len());
            let on_progress = move |bytes| throttle.pause_after(bytes);
            let result = persist::write_snapshot(&dir, &meta, view, on_progress).map(|path| {
                on_demand::touch(&path);
                let bytes = file_bytes(&path);
                let elapsed = started.elapsed();
                info!(last = %meta.last, keys, bytes, ?elapsed, "wrote snapshot");
                (path, meta, bytes)
            });
            // A driver that has ended wants to know no more.
            let _ = taken.send(result);
        });
    }

    /// Skips a due snapshot because the newest one is current. That satisfies SAVE and BGSAVE.
    pub(crate) fn skip(&mut self) {
        self.shrinkage.begin_snapshot();
        self.shrinkage.end_snapshot();
        if !self.saves.is_requested() {
            return;
        }
        self.saves.begin();
        let (saves, newest) = (self.saves.clone(), self.newest.clone());
        task::spawn_blocking(move || {
            let newest = newest.as_deref().inspect(|path| on_demand::touch(path));
            saves.finish(newest.ok_or_else(|| "this node has applied no entries yet".to_owned()));
        });
    }

    /// Returns how large the next snapshot will be, about: its keys are like those of the last, but
    /// no more has come to them than the log since then.
    fn expected_bytes(&self) -> u64 {
        let max_bytes = self.last_bytes.saturating_add(self.limit() as u64);
        let per_key = self.last_bytes.checked_div(self.last.keys as u64);
        per_key
            .map_or(max_bytes, |bytes| bytes.saturating_mul(self.next.keys as u64).min(max_bytes))
    }

    /// Takes note of how the snapshot under way ended.
    pub(crate) fn note(&mut self, taken: &Taken) {
        self.in_progress = false;
        self.has_failed = taken.is_err();
        match taken {
            Ok((path, _, bytes)) => {
                self.saves.finish(Ok(path));
                self.shrinkage.end_snapshot();
                self.note_file(path);
                (self.last_bytes, self.last) = (*bytes, self.next);
            }
            Err(error) => {
                self.saves.finish(Err(error.to_string()));
                error!(
                    %error,
                    "no snapshot was taken; the log keeps growing; retrying in {RETRY_AFTER:?}"
                );
                self.not_before = Instant::now() + RETRY_AFTER;
            }
        }
    }

    fn note_file(&mut self, path: &Place) {
        // Names sort by index. A leader's snapshot can overtake the one that is being written.
        if self.newest.as_deref() < Some(path) {
            self.newest = Some(path.clone());
        }
    }

    /// Takes note of a snapshot that came from the leader.
    pub(crate) fn note_installed(&mut self, path: &Place) {
        (self.last_bytes, self.has_failed) = (file_bytes(path), false);
        self.shrinkage = Shrinkage::new(0);
        self.saves.set_time_from(path);
        self.note_file(path);
        // Its keyspace counts from here; one that is under way is of the keyspace before it.
        (self.last, self.next) = (SnapshotContent::default(), SnapshotContent::default());
    }

    /// Returns how many changes of keys the newest snapshot lacks.
    pub(crate) fn unsaved_changes(&self, view: &View) -> u64 {
        view.changed().saturating_sub(self.last.changes)
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn file_bytes(path: &Place) -> u64 {
    path.open().ok().and_then(|file| file.len().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const LIMIT: usize = 512 << 20;

    fn snapshots() -> Snapshots {
        let (taken, _) = mpsc::unbounded_channel();
        let dir = Place::from(Path::new("/nowhere"));
        Snapshots::new(dir, 0, Limits::default(), None, taken, Saves::new())
    }

    #[test]
    fn log_may_grow_with_snapshot_progress() {
        let mut snapshots = snapshots();
        assert!(snapshots.lets_grow(2 * LIMIT - 1) && !snapshots.lets_grow(2 * LIMIT));
        (snapshots.in_progress, snapshots.log_bytes_at_start) = (true, LIMIT);
        let mut throttle = Throttle::new(snapshots.due.clone(), 100);
        for (done, capacity) in [(0, 1.25), (50, 1.5), (50, 1.75), (25, 1.875), (50, 2.0)] {
            throttle.pause_after(done);
            let capacity = (LIMIT as f64 * capacity) as usize;
            let tolerance = LIMIT / 100;
            assert!(snapshots.lets_grow(capacity - tolerance), "{done} more are done");
            assert!(!snapshots.lets_grow(capacity + tolerance), "{done} more are done");
        }
        snapshots.log_bytes_at_start = 2 * LIMIT - 1;
        assert!(snapshots.lets_grow(2 * LIMIT - 1), "the log has not grown");
        assert!(!snapshots.lets_grow(2 * LIMIT));
    }

    #[test]
    fn writes_are_not_throttled_while_the_snapshot_is_on_schedule() {
        let mut snapshots = snapshots();
        snapshots.last_bytes = LIMIT as u64;
        (snapshots.in_progress, snapshots.log_bytes_at_start) = (true, LIMIT);
        let mut throttle = Throttle::new(snapshots.due.clone(), 100);
        for done in 1..=100 {
            throttle.pause_after(1);
            let log_bytes = LIMIT + snapshots.allowance() / 100 * done;
            assert!(snapshots.lets_grow(log_bytes + LIMIT / 13), "{done} of 100 are done");
        }
    }

    #[test]
    fn early_snapshot_gets_no_extra_allowance() {
        let mut snapshots = snapshots();
        snapshots.last_bytes = LIMIT as u64;
        assert_eq!(snapshots.grown(LIMIT + 1), 1);
        (snapshots.in_progress, snapshots.log_bytes_at_start) = (true, LIMIT / 4);
        assert_eq!(snapshots.grown(LIMIT / 4 + 1), 1);
        snapshots.log_bytes_at_start = LIMIT / 4 * 5;
        assert_eq!(snapshots.grown(LIMIT / 4 * 5), LIMIT / 4, "it was begun late");
    }

    #[test]
    fn failed_snapshot_does_not_throttle_writes() {
        let mut snapshots = snapshots();
        snapshots.in_progress = true;
        assert!(!snapshots.is_stuck(2 * LIMIT), "the snapshot may still succeed");
        let error = std::io::Error::other("disk full");
        snapshots.note(&Err(Error::io("write", Path::new("/nowhere"))(error)));
        assert!(snapshots.is_stuck(2 * LIMIT) && !snapshots.is_stuck(2 * LIMIT - 1));
        assert!(!snapshots.is_due(LIMIT, true), "it is tried again, but later");
        snapshots.in_progress = true;
        assert!(snapshots.lets_grow(2 * LIMIT - 1), "the retry does not throttle writes");
    }

    #[test]
    fn a_snapshot_is_due_when_the_log_is_long_or_a_follower_waits() {
        let mut snapshots = snapshots();
        snapshots.log_bytes = 100;
        assert!(!snapshots.is_due(99, false) && snapshots.is_due(100, false));
        assert!(snapshots.is_due(1, true));
        snapshots.last_bytes = 200;
        assert!(!snapshots.is_due(199, false) && snapshots.is_due(200, false));
        snapshots.last_bytes = u64::MAX;
        assert!(!snapshots.is_due(LIMIT - 1, false) && snapshots.is_due(LIMIT, false));
    }

    #[test]
    fn log_grows_with_the_data_as_far_as_the_disk_allows() {
        const GIB: usize = 1 << 30;
        let mut snapshots = snapshots();
        snapshots.last_bytes = 8 * GIB as u64;
        let observe = |snapshots: &mut Snapshots, free: usize, log_bytes| {
            let (free_bytes, stored_log_bytes) = (free as u64, log_bytes);
            snapshots.observe_space(Space {
                free_bytes,
                data_bytes: 0,
                log_bytes,
                stored_log_bytes,
            });
            (snapshots.limit(), snapshots.retention_bytes())
        };
        assert_eq!(observe(&mut snapshots, 100 * GIB, 0), (8 * GIB, (20 * GIB, 8 * GIB)));
        // 10 GiB are reserved for the next snapshot.
        let retained = (4 * GIB - LIMIT) / 4 * 3;
        assert_eq!(observe(&mut snapshots, 13 * GIB, GIB), (2 * GIB, (retained, retained)));
        assert_eq!(observe(&mut snapshots, 9 * GIB, 0), (LIMIT, (0, 0)));
        observe(&mut snapshots, 9 * GIB, 5 * GIB);
        assert!(snapshots.is_due(5 * GIB, false), "another program has filled the disk");
        assert!(snapshots.lets_grow(5 * GIB) && !snapshots.lets_grow(5 * GIB + LIMIT));
        snapshots.has_failed = true;
        observe(&mut snapshots, 8 * GIB, 6 * GIB);
        assert!(snapshots.is_stuck(6 * GIB));
    }

    #[test]
    fn failed_snapshot_releases_the_retained_log_until_one_succeeds() {
        let (mut snapshots, path) = (snapshots(), Path::new("/nowhere"));
        snapshots.last_bytes = 100;
        assert_eq!(snapshots.retention_bytes(), (LIMIT / 2 * 5, 100));
        snapshots.note(&Err(Error::io("write", path)(std::io::ErrorKind::StorageFull.into())));
        assert_eq!(snapshots.retention_bytes(), (0, 0));
        snapshots.note_installed(&Place::from(path));
        assert_eq!(snapshots.retention_bytes().0, LIMIT / 2 * 5);
    }

    #[test]
    fn snapshot_size_is_estimated_from_the_key_count() {
        let mut snapshots = snapshots();
        (snapshots.log_bytes, snapshots.last_bytes) = (100, 1_000);
        assert_eq!(snapshots.expected_bytes(), 2_000, "estimated from the log alone");
        (snapshots.last.keys, snapshots.next.keys) = (10, 12);
        assert_eq!(snapshots.expected_bytes(), 1_200);
        snapshots.next.keys = 100;
        assert_eq!(snapshots.expected_bytes(), 2_000, "capped by log growth");
    }
}
