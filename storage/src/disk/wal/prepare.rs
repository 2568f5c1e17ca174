//! Segment preallocation and recycling, on a background thread.
//!
//! A compacted segment is recycled, which needs no zero-filling and no block allocation. That gives
//! about a fifth more write throughput with values of 4 KiB or more. A new salt invalidates its old
//! contents.
//!
//! Without a spare file, a new one is allocated, zero-filled and synced, along with its name. This
//! is throttled to the log's growth: all nodes fill their segments at the same moment, and
//! preallocating at full speed raises request latency. A full disk surfaces here as an error,
//! before any log data depends on the file. Each attempt starts afresh, so writes resume once there
//! is space.
//!
//! ```text
//!   prepared.tmp ──► prepared-7.wal.tmp ──► a segment ──► its name plus .tmp
//!   being filled     ready or spare         in the log    spare or removed
//! ```
//!
//! Spare files are kept only while the log grows fast enough to need them. A restart keeps up to
//! [`SPARE_BYTES_MAX`] of them. A partly filled file is refilled in place, because deleting it
//! would cost the disk as much as filling it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::Thread;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::disk::background::{Schedule, Throttle};
use crate::disk::error::Error;
use crate::disk::fs::{self, File, Place};

/// Preallocation of the next segment starts when this percentage of the active one is written.
const BEGIN: usize = 12;
/// It must be finished by this percentage, so that a record of up to half a segment never waits.
const READY: usize = 50;

/// The limit on the total size of spare files, which take space from snapshots. A single larger
/// file is allowed.
const SPARE_BYTES_MAX: usize = 256 << 20;
/// On a disk with much free space, the limit is instead one part in this many of that space. Each
/// file that is deleted for lack of a spare costs a second write of its size, for the zeros.
const FREE_SPACE_PARTS: u64 = 8;
/// The suffix of spare files, which are fully allocated and unused.
const SPARE: &str = ".wal.tmp";
/// The name of the file that is being preallocated.
const NEW: &str = "prepared.tmp";
/// The prefix of its name once it is ready.
const READY_NAME: &str = "prepared-";

/// The longest wait for a preallocated segment at start-up; 64 MiB take 0.1 to 0.3 seconds. The log
/// works without one until its active segment is full.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first segment of a log is filled in small steps. No write waits for it, but other
/// nodes may share the disk. After that the disk counts as slow, and large steps shorten the start.
const SMALL_STEPS_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a thread that waits for a segment passes on the progress of its preallocation.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether the next segment should be ready at this position in the active one.
pub(super) fn is_due(position: usize, length: usize) -> bool {
    position >= length / 100 * READY
}

/// Returns whether a name is that of a prepared or retired segment.
pub(super) fn is_temporary(name: &str) -> bool {
    let Some(stem) = name.strip_suffix(fs::TEMPORARY) else { return false };
    name == NEW
        || fs::is_numbered(name.strip_suffix(SPARE).unwrap_or(stem), READY_NAME)
        || matches!(super::header::parse_name(stem), Some(Ok(_)))
}

/// A fully allocated file, under its temporary name.
pub(super) struct Prepared {
    pub(super) file: Box<dyn File>,
    pub(super) place: Place,
    pub(super) bytes: usize,
}

/// A preallocation in progress.
struct Running {
    thread: Thread,
    made: Receiver<Result<Prepared, Error>>,
    /// Set by each sync of that thread.
    has_synced: Arc<AtomicBool>,
    is_awaited: Arc<AtomicBool>,
}

impl Running {
    /// Waits for the file. Its syncs count as this thread's, so a slow disk does not look hung.
    fn join(self) -> Result<Prepared, Error> {
        self.is_awaited.store(true, Ordering::Relaxed);
        self.thread.unpark();
        loop {
            match self.made.recv_timeout(PROGRESS_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                made => return made.expect("preparing a segment does not panic"),
            }
            if self.has_synced.swap(false, Ordering::Relaxed) {
                fs::report_sync(());
            }
        }
    }
}

/// Preallocates files, one at a time. The log owns it.
pub(super) struct Preparer {
    dir: Place,
    bytes: usize,
    /// Only makes the names of ready files unique. A segment's sequence number is in its header.
    next: u64,
    /// Files to recycle.
    spare: VecDeque<Place>,
    /// The free space on the disk, or zero if it is unknown.
    free_bytes: u64,
    ready: VecDeque<Prepared>,
    running: Option<Running>,
    /// The schedule of the running preallocation.
    due: Schedule,
    stop: Arc<AtomicBool>,
}

impl Preparer {
    pub(super) fn new(dir: &Place, bytes: usize) -> Self {
        Self {
            dir: dir.clone(),
            bytes,
            next: 1,
            spare: VecDeque::new(),
            free_bytes: 0,
            ready: VecDeque::new(),
            running: None,
            due: Schedule::default(),
            stop: Arc::default(),
        }
    }

    /// Starts or advances the preallocation of the next file, given the position in the active
    /// segment. Never blocks.
    pub(super) fn start(&mut self, position: usize, length: usize) -> Result<(), Error> {
        let begin = length / 100 * BEGIN;
        if !self.ready.is_empty() || position <= begin {
            return Ok(());
        }
        self.due.set(position - begin, length / 100 * (READY - BEGIN));
        if self.running.is_some() {
            return Ok(());
        }
        let is_awaited = Arc::<AtomicBool>::default();
        let work = Work { is_awaited: Arc::clone(&is_awaited), ..self.work() };
        let (sender, made) = channel();
        let thread = std::thread::Builder::new().name("wal-prepare".into());
        let has_synced = Arc::<AtomicBool>::default();
        let observed = Arc::clone(&has_synced);
        let thread = thread.spawn(move || {
            fs::observe_syncs(move || observed.store(true, Ordering::Relaxed));
            sender.send(work.run())
        });
        let thread = thread.map_err(Error::io("start a thread in", &self.dir))?.thread().clone();
        self.running = Some(Running { thread, made, has_synced, is_awaited });
        self.spare.pop_front();
        Ok(())
    }

    /// Waits for the running preallocation, with a timeout.
    pub(super) fn wait(&mut self) {
        if let Some(running) = &self.running
            && let Ok(made) = running.made.recv_timeout(STARTUP_TIMEOUT)
        {
            self.running = None;
            self.handle_prepared(made);
        }
    }

    /// Makes the file for the first segment of a new log ready.
    pub(super) fn ensure_first(&mut self) -> Result<(), Error> {
        self.due.set_all_due();
        let work = Work { urgent_after: SMALL_STEPS_TIMEOUT, ..self.work() };
        self.spare.pop_front();
        work.run().map(|prepared| self.put(prepared))
    }

    /// Waits until this many files are ready. An error leaves the log unchanged.
    pub(super) fn ensure(&mut self, count: usize) -> Result<(), Error> {
        while self.ready.len() < count {
            self.due.set_all_due();
            if let Some(running) = self.running.take() {
                self.handle_prepared(running.join());
                continue;
            }
            let work = self.work();
            self.spare.pop_front();
            self.put(work.run()?);
        }
        Ok(())
    }

    /// Makes one file of each length, for records that exceed a regular segment. After an error
    /// none of them is left.
    pub(super) fn make_oversized(&mut self, lengths: &[usize]) -> Result<Vec<Prepared>, Error> {
        let mut files = Vec::new();
        for &bytes in lengths {
            self.due.set_all_due();
            // Both would use the same temporary name.
            if let Some(running) = self.running.take() {
                self.handle_prepared(running.join());
            }
            let throttle = Throttle::new(self.due.clone(), bytes as u64);
            match (Work { spare: None, bytes, throttle, ..self.work() }).run() {
                Ok(file) => files.push(file),
                Err(error) => {
                    files.iter().for_each(|file| file.place.discard());
                    return Err(error);
                }
            }
            self.next += 1;
        }
        Ok(files)
    }

    fn handle_prepared(&mut self, made: Result<Prepared, Error>) {
        match made {
            Ok(prepared) => self.put(prepared),
            // An old attempt may have failed for lack of space that is free by now.
            Err(error) => {
                warn!(%error, "failed to preallocate the next log segment; will retry");
            }
        }
    }

    /// Takes a file that `ensure` has made ready.
    pub(super) fn take(&mut self) -> Prepared {
        self.ready.pop_front().expect("a segment must be preallocated before it is taken")
    }

    /// Reuses or removes the temporary files that an earlier process left.
    pub(super) fn take_over(&mut self) -> Result<(), Error> {
        let dir = self.dir.clone();
        dir.disable_copy_on_write()?;
        dir.take_over(|name| is_temporary(name) && !self.adopt(name))
    }

    /// Takes over a temporary file of an earlier process. Returns whether it can be reused.
    fn adopt(&mut self, name: &str) -> bool {
        let Some(stem) = name.strip_suffix(SPARE) else {
            // Spare files sort first and are used first, so a partly filled file might never be
            // used.
            return name == NEW && self.spare.is_empty();
        };
        let number = stem.strip_prefix(READY_NAME).and_then(|number| number.parse::<u32>().ok());
        self.next = self.next.max(number.map_or(0, u64::from) + 1);
        let place = self.dir.join(name);
        let is_spare = self.can_recycle(&place);
        if is_spare {
            self.spare.push_back(place);
        }
        is_spare
    }

    /// Durably removes a compacted segment from the log. It becomes a spare file, or is deleted if
    /// there are enough.
    pub(super) fn retire(&mut self, old: &Place) -> Result<(), Error> {
        let mut name = old.file_name().unwrap_or_default().to_owned();
        name.push(fs::TEMPORARY);
        let place = self.dir.join(name);
        // A directory that was copied over another may have both names, and the spare one may be in
        // use.
        if !self.can_recycle(old) || place.is_present().unwrap_or(true) {
            return old.remove();
        }
        match old.rename(&place) {
            // A rename may need disk space, and compaction is meant to free some.
            Err(error) if error.is_no_space() => old.remove(),
            renamed => renamed.map(|()| self.spare.push_back(place)),
        }
    }

    /// Removes the spare files beyond `count`.
    pub(super) fn trim(&mut self, count: usize) {
        self.spare.drain(count.min(self.spare.len())..).for_each(|place| place.discard());
    }

    /// Takes the free space on the disk, and removes the spare files that no longer fit.
    pub(super) fn set_free_bytes(&mut self, bytes: u64) {
        self.free_bytes = bytes;
        self.trim(self.spares_max());
    }

    fn spares_max(&self) -> usize {
        let share = usize::try_from(self.free_bytes / FREE_SPACE_PARTS).unwrap_or(usize::MAX);
        (share.max(SPARE_BYTES_MAX) / self.bytes).max(1)
    }

    /// Returns whether a file can be recycled as a segment, within the limit on spare files.
    fn can_recycle(&self, file: &Place) -> bool {
        let length = file.open().ok().and_then(|file| file.len().ok());
        self.spare.len() < self.spares_max() && length == Some(self.bytes as u64)
    }

    fn put(&mut self, prepared: Prepared) {
        self.ready.push_back(prepared);
        self.next += 1;
    }

    /// Returns the job for the next file, which recycles the first spare one if there is any.
    fn work(&self) -> Work {
        Work {
            spare: self.spare.front().cloned(),
            new: self.dir.join(NEW),
            ready: self.dir.join(format!("{READY_NAME}{}{SPARE}", self.next)),
            bytes: self.bytes,
            is_awaited: Arc::new(true.into()),
            urgent_after: Duration::ZERO,
            throttle: Throttle::new(self.due.clone(), self.bytes as u64),
            stop: Arc::clone(&self.stop),
        }
    }
}

impl Drop for Preparer {
    /// A partly filled file is left for the next process.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(running) = self.running.take() {
            let _ = running.join();
        }
    }
}

/// The job of preparing one file.
struct Work {
    spare: Option<Place>,
    new: Place,
    /// Its name when it is finished.
    ready: Place,
    bytes: usize,
    is_awaited: Arc<AtomicBool>,
    /// How long the work may take before it is urgent, even if it is awaited.
    urgent_after: Duration,
    throttle: Throttle,
    stop: Arc<AtomicBool>,
}

impl Work {
    fn run(mut self) -> Result<Prepared, Error> {
        let spare = self.spare.take();
        spare.and_then(|place| self.reuse(place)).map_or_else(|| self.make(), Ok)
    }

    /// Returns the file if it can be recycled. Otherwise removes it, and a new one is allocated.
    fn reuse(&self, place: Place) -> Option<Prepared> {
        let bytes = self.bytes;
        let file = open_free(&place, |length| length == bytes as u64);
        if file.is_none() {
            place.discard();
        }
        file.map(|file| Prepared { file, place, bytes })
    }

    fn make(mut self) -> Result<Prepared, Error> {
        let Self { new: place, ready, bytes, stop, is_awaited, urgent_after, .. } = self;
        let started = Instant::now();
        let is_urgent = || is_awaited.load(Ordering::Relaxed) && started.elapsed() >= urgent_after;
        let begun = open_free(&place, |length| length <= bytes as u64);
        let file = begun.map_or_else(|| place.create(), Ok)?;
        let made = fs::fill(&*file, bytes, is_urgent, &mut self.throttle, &stop)
            .map_err(Error::io("allocate", &place))
            .and_then(|()| file.sync_all().map_err(Error::io("sync", &place)))
            .and_then(|()| place.rename(&ready));
        if let Err(error) = made {
            // Remove the partial file, because the disk may be full.
            if !stop.load(Ordering::Relaxed) {
                place.discard();
                ready.discard();
            }
            return Err(error);
        }
        Ok(Prepared { file, place: ready, bytes })
    }
}

/// Opens an existing file, if its length is acceptable and it is not in use elsewhere.
fn open_free(place: &Place, is_right: impl FnOnce(u64) -> bool) -> Option<Box<dyn File>> {
    let file = place.open_to_write().ok()?;
    let is_free = file.len().is_ok_and(is_right) && file.is_free().unwrap_or(false);
    is_free.then_some(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::disk::wal::{Record, Wal, WalOptions};
    use crate::types::{Entry, EntryId, NodeId, Payload};

    #[test]
    fn spare_files_are_bounded_and_recyclable() {
        let dir = tempfile::tempdir().expect("a directory");
        let place = Place::from(dir.path());
        let retire = |preparer: &mut Preparer, number: usize, bytes: usize| {
            let old = place.join(format!("{number}.wal"));
            let file = std::fs::File::create_new(&*old).expect("a file");
            file.set_len(bytes as u64).expect("a length");
            preparer.retire(&old).expect("it is renamed or removed");
        };
        for (bytes, kept) in [(SPARE_BYTES_MAX / 4, 4), (SPARE_BYTES_MAX * 2, 1)] {
            let mut preparer = Preparer::new(&place, bytes);
            retire(&mut preparer, 0, bytes / 2);
            assert!(preparer.spare.is_empty(), "it has another length");
            (1..6).for_each(|number| retire(&mut preparer, number, bytes));
            let left = place.list().expect("the files");
            let left: Vec<_> = left.iter().filter(|(name, _)| name.ends_with(SPARE)).collect();
            assert_eq!((preparer.spare.len(), left.len()), (kept, kept));
            left.iter().for_each(|(_, file)| file.discard());
        }
        let (bytes, mut preparer) =
            (SPARE_BYTES_MAX / 4, Preparer::new(&place, SPARE_BYTES_MAX / 4));
        preparer.set_free_bytes(7 * bytes as u64 * FREE_SPACE_PARTS);
        (10..20).for_each(|number| retire(&mut preparer, number, bytes));
        assert_eq!(preparer.spare.len(), 7);
        preparer.set_free_bytes(bytes as u64);
        assert_eq!(preparer.spare.len(), 4, "the disk has filled up");
    }

    #[test]
    fn awaited_segment_takes_few_syncs() {
        let dir = tempfile::tempdir().expect("a directory");
        let (sender, syncs) = channel();
        fs::observe_syncs(move || sender.send(()).expect("the test is running"));
        Preparer::new(&Place::from(dir.path()), 8 << 20).ensure(1).expect("there is free space");
        assert!((1..8).contains(&syncs.try_iter().count()));
    }

    #[test]
    fn first_segment_is_filled_in_small_steps_until_the_disk_proves_slow() {
        let dir = tempfile::tempdir().expect("a directory");
        let (sender, syncs) = channel();
        let delay = std::cell::Cell::new(Some(SMALL_STEPS_TIMEOUT));
        fs::observe_syncs(move || {
            delay.take().into_iter().for_each(std::thread::sleep);
            sender.send(()).expect("the test is running");
        });
        let mut preparer = Preparer::new(&Place::from(dir.path()), 8 << 20);
        preparer.ensure_first().expect("there is free space");
        assert!((1..9).contains(&syncs.try_iter().count()), "the first sync was slow");
        let never_urgent = Work { urgent_after: Duration::MAX, ..preparer.work() };
        never_urgent.run().expect("there is free space");
        assert!(syncs.try_iter().count() >= 32);
    }

    /// Otherwise a node in a restart loop would keep the disk busy creating and removing files.
    #[test]
    fn partly_filled_file_is_refilled_in_place() {
        let dir = tempfile::tempdir().expect("a directory");
        let begun = dir.path().join(NEW);
        std::fs::write(&begun, [7; 5_000]).expect("a file");
        let inode = |path: &std::path::Path| path.metadata().expect("a file").ino();
        let before = inode(&begun);
        let mut preparer = Preparer::new(&Place::from(dir.path()), 64 << 10);
        assert!(preparer.adopt(NEW));
        preparer.ensure(1).expect("the disk has free space");
        let made = preparer.take();
        assert_eq!(inode(&made.place), before);
        assert!(std::fs::read(&*made.place).expect("its bytes") == [0; 64 << 10]);
        preparer.spare.push_back(made.place);
        assert!(!preparer.adopt(NEW), "there is no use for it");
    }

    /// Otherwise the first write after a restart waits 0.3 s, as do all clients during a leadership
    /// transfer.
    #[test]
    fn start_up_waits_for_the_next_segment() {
        let dir = tempfile::tempdir().expect("a directory");
        let node: NodeId = "A".parse().expect("a name");
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(node) };
        let open = || Wal::open(dir.path(), options.clone()).expect("the log opens").0;
        let mut wal = open();
        let payload = Payload::Command(vec![0; wal.max_record_bytes()].into());
        let entry = Entry { id: EntryId { term: 1, index: 1 }, payload };
        wal.append(&[Record::Entry(&entry)]).expect("the disk has free space");
        wal.sync().expect("the disk works");
        drop(wal);
        let mut wal = open();
        wal.wait_for_next_segment();
        assert_eq!(wal.preparer.ready.len(), 1);
    }
}
