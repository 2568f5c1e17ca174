//! The disk thread: writes and syncs all queued jobs as one batch, then reports to the event loop.
//!
//! Only this thread touches the memory-mapped log, because a page fault can block on the disk.

pub(crate) mod markers;
pub(crate) mod snapshots;
pub(crate) mod stamp;

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use raftkv_frontends::metrics::Metrics;
use raftkv_raft::{Envelope, Write};
use raftkv_replica::persist::{Job, Progress, Queue, Writer, Written};
use raftkv_storage::Error;
use raftkv_storage::fs::{Check, observe_syncs};
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::{ClusterId, Index};
use raftkv_support::vital::in_scope;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;
use tracing::{error, info};

/// The retry interval while the disk is full.
const NO_SPACE_RETRY: Duration = Duration::from_millis(200);
/// A file system with less free space than this may have none that it can use.
const NO_SPACE_BYTES: u64 = 1 << 20;
/// The thread marks the end of the log when nothing came for so long: for longer than from one
/// heartbeat to the next, with which some followers are sent all that was written since.
const QUIET: Duration = Duration::from_millis(100);
/// How often all files are checked for outside changes, also on an idle node.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often spare log segments are checked for being needed.
const TRIM_INTERVAL: Duration = Duration::from_secs(3);
/// The most log segments that are removed per batch of writes.
const COMPACTION_STEP: NonZeroUsize = NonZeroUsize::new(4).expect("it is not zero");

/// A disk with pending writes is considered hung if it completes no sync for this long. One write
/// can take several syncs.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// What a disk that is well writes in a second, at least: with much to do it may be silent for
/// longer.
const BYTES_PER_SECOND: usize = 32 << 20;

/// The disk thread's report to the driver: writes, and the time at which they became durable. After
/// an error, only the writes reported earlier are durable, and the node must stop.
pub(crate) type Done = Result<(Written, Instant), Error>;

/// The driver's end of the disk thread.
#[derive(Debug)]
pub(crate) struct Disk {
    jobs: Option<Sender<Job>>,
    queue: Queue,
    /// Since when the disk has had something to do, or when it last reported meanwhile.
    busy_since: Option<Instant>,
    /// The most bytes of entries that wait for the disk before other writes wait for them.
    pending_bytes_max: usize,
    /// The size of one pending entry that takes most of that by itself. It is allowed in addition,
    /// or a slow disk would count as overloaded while it writes a single value.
    oversized_bytes: usize,
    full: Arc<AtomicBool>,
    free_bytes: Arc<AtomicU64>,
    metrics: Arc<Metrics>,
    /// When the thread last finished a sync.
    synced_at: Arc<Mutex<Instant>>,
    /// Ends with whether everything handed over was made durable.
    thread: Option<JoinHandle<bool>>,
}

impl Disk {
    /// Starts the thread. It reports to `done`, and ends after a failure, or when this handle is
    /// closed; with it ends the lock on the directory.
    pub(crate) fn start(
        writer: Writer,
        pending_bytes_max: usize,
        done: UnboundedSender<Done>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let (jobs, receiver) = channel();
        let full = Arc::new(AtomicBool::new(false));
        let free_bytes = Arc::new(AtomicU64::new(u64::MAX));
        let thread = DiskThread {
            writer: writer.with_compaction_step(COMPACTION_STEP),
            jobs: receiver,
            done,
            full: Arc::clone(&full),
            free_bytes: Arc::clone(&free_bytes),
            checked: Instant::now(),
            trim_at: Instant::now() + TRIM_INTERVAL,
            metrics: Arc::clone(&metrics),
        };
        let synced_at = Arc::new(Mutex::new(Instant::now()));
        let observed = Arc::clone(&synced_at);
        let thread =
            std::thread::Builder::new().name("disk".into()).spawn(in_scope(move || {
                observe_syncs(move || {
                    *observed.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
                });
                thread.run()
            }))?;
        Ok(Self {
            jobs: Some(jobs),
            queue: Queue::default(),
            busy_since: None,
            pending_bytes_max,
            oversized_bytes: 0,
            full,
            free_bytes,
            metrics,
            synced_at,
            thread: Some(thread),
        })
    }

    /// Queues `write`, and holds `after_sync` until it and all earlier writes are durable. Returns
    /// the messages that can be sent at once because no write is pending.
    pub(crate) fn write(
        &mut self,
        write: Write,
        received: Option<Received>,
        after_sync: Vec<Envelope>,
    ) -> Vec<Envelope> {
        let sizes = write.entries.iter().map(|entry| entry.payload.size());
        let oversized = sizes.filter(|bytes| *bytes > self.pending_bytes_max / 2);
        self.oversized_bytes = oversized.fold(self.oversized_bytes, usize::max);
        let (job, sendable) = self.queue.write(write, received, after_sync);
        if let Some(job) = job {
            self.busy_since.get_or_insert_with(Instant::now);
            self.send(job);
        }
        sendable
    }

    /// Records that writes became durable at `at`. Returns how long the disk took for them.
    pub(crate) fn written(&mut self, written: &Written, at: Instant) -> Duration {
        self.queue.written(written);
        self.oversized_bytes = self.oversized_bytes.min(self.queue.pending_bytes());
        let since = std::mem::replace(&mut self.busy_since, self.queue.is_waiting().then_some(at));
        since.map_or(Duration::ZERO, |since| at - since)
    }

    /// Returns the size of the entries that are not durable yet.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.queue.pending_bytes()
    }

    pub(crate) fn set_committed(&mut self, committed: Index) {
        self.queue.set_committed(committed);
    }

    pub(crate) fn set_snapshot(&mut self, last: Index) {
        self.queue.set_snapshot(last);
    }

    pub(crate) fn compact(&mut self, floor: Index) {
        if let Some(job) = self.queue.compact(floor) {
            self.send(job);
        }
    }

    /// Returns the free or reclaimable space as last sampled, or `u64::MAX` if it is unknown.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Records to which cluster the data belongs.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        self.send(Job::SetCluster(cluster));
    }

    /// Returns whether more is waiting for the disk than may be held in memory. A leader whose own
    /// disk hangs can still commit through its followers, so nothing else would slow it down.
    pub(crate) fn is_behind(&self) -> bool {
        self.queue.pending_bytes() > self.pending_bytes_max + self.oversized_bytes
    }

    /// Returns whether the disk has stalled, for another reason than lack of space.
    pub(crate) fn is_hung(&self) -> bool {
        self.is_stalled() && !self.is_full()
    }

    fn is_stalled(&self) -> bool {
        let seconds = self.queue.pending_bytes() / BYTES_PER_SECOND;
        let timeout = HANG_TIMEOUT + Duration::from_secs(seconds as u64);
        self.busy_since.is_some_and(|since| since.elapsed() >= timeout)
            && self.synced_at.lock().unwrap_or_else(PoisonError::into_inner).elapsed() >= timeout
    }

    /// Returns whether the disk has no room for the next segment of the log. A copy-on-write file
    /// system without free space may stall instead of failing, and then counts as full too.
    pub(crate) fn is_full(&self) -> bool {
        // The disk thread's own sample of the free space is out of date while that thread stalls.
        let free_bytes = self.metrics.disk_available_bytes.get();
        self.full.load(Ordering::Acquire)
            || free_bytes.is_some_and(|bytes| bytes < NO_SPACE_BYTES) && self.is_stalled()
    }

    /// Finishes what was handed over, ends the thread, and returns whether all of it is durable.
    pub(crate) fn close(&mut self) -> bool {
        self.jobs = None;
        // Why it failed, or the panic, was said by the thread.
        self.thread.take().is_none_or(|thread| thread.join().unwrap_or(false))
    }

    fn send(&self, job: Job) {
        // A thread that ended has reported why; the driver is about to hear it.
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(job);
        }
    }
}

struct DiskThread {
    writer: Writer,
    jobs: Receiver<Job>,
    done: UnboundedSender<Done>,
    full: Arc<AtomicBool>,
    free_bytes: Arc<AtomicU64>,
    /// When all files were last checked.
    checked: Instant,
    /// When spare segments are trimmed next.
    trim_at: Instant,
    metrics: Arc<Metrics>,
}

impl DiskThread {
    fn run(mut self) -> bool {
        let Err(error) = self.write_until_closed() else { return true };
        // A removed directory is the cause of any I/O error that follows it.
        let removed = self.writer.data_dir().check_files(Check::Periodic).err();
        let error = removed.unwrap_or(error);
        error!(%error, "the disk failed");
        let _ = self.done.send(Err(error));
        false
    }

    fn write_until_closed(&mut self) -> Result<(), Error> {
        // What was recovered may have been written right before a crash.
        let mut marked = false;
        loop {
            if self.writer.is_idle() {
                if self.checked >= self.trim_at {
                    self.trim_at = self.checked + TRIM_INTERVAL;
                    self.writer.trim_spares();
                }
                let quiet = if marked { CHECK_INTERVAL } else { QUIET };
                match self.jobs.recv_timeout(quiet) {
                    Ok(job) => self.writer.push(job),
                    Err(RecvTimeoutError::Timeout) => {
                        self.check_files(Instant::now())?;
                        if std::mem::replace(&mut marked, true) {
                            self.writer.set_idle();
                        } else {
                            self.writer.mark()?;
                        }
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) if marked => return Ok(()),
                    Err(RecvTimeoutError::Disconnected) => return self.writer.mark(),
                }
            }
            for job in self.jobs.try_iter() {
                self.writer.push(job);
            }
            let started = Instant::now();
            let progress = self.writer.run()?;
            let finished = Instant::now();
            self.check_files(finished)?;
            match progress {
                Progress::Written(written) => {
                    if self.full.swap(false, Ordering::AcqRel) {
                        info!("there is space for the log again");
                    }
                    if written.has_writes() {
                        marked = false;
                        self.metrics.record_fsync(finished - started);
                    }
                    let _ = self.done.send(Ok((written, finished)));
                }
                Progress::Full(error) => self.wait_for_space(error)?,
            }
        }
    }

    /// Fails if a restart would not find the files that were written. Also samples the free space.
    fn check_files(&mut self, now: Instant) -> Result<(), Error> {
        let mut check = Check::EverySync;
        if now - self.checked >= CHECK_INTERVAL {
            (self.checked, check) = (now, Check::Periodic);
            let dir = self.writer.data_dir().wal_dir();
            let system = rustix::fs::statvfs(&*dir);
            let free = system.ok().map(|it| it.f_bavail.saturating_mul(it.f_frsize));
            let usable = free.unwrap_or(u64::MAX).saturating_add(dir.reclaimable_bytes());
            self.free_bytes.store(usable, Ordering::Relaxed);
            self.writer.set_free_bytes(free.unwrap_or(0));
        }
        self.writer.data_dir().check_files(check)
    }

    /// Waits for the retry interval, or for a job that may free space. Client writes are rejected
    /// meanwhile.
    fn wait_for_space(&mut self, error: Error) -> Result<(), Error> {
        if !self.full.swap(true, Ordering::AcqRel) {
            error!(%error, "no space for the log: the node is read-only");
        }
        match self.jobs.recv_timeout(NO_SPACE_RETRY) {
            Ok(job) => self.writer.push(job),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err(error),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::data_dir::DataDir;
    use raftkv_storage::types::{Entry, EntryId, HardState, NodeId, Payload};
    use raftkv_storage::wal::{Wal, WalOptions};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;
    use raftkv_raft::Message;

    struct Fixture {
        disk: Disk,
        done: UnboundedReceiver<Done>,
        dir: tempfile::TempDir,
    }

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn options() -> WalOptions {
        WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(node("A")) }
    }

    fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path(), node("A")).unwrap();
        let (wal, _) = Wal::open(data_dir.wal_dir(), options()).unwrap();
        let (sender, done) = unbounded_channel();
        Fixture {
            disk: Disk::start(Writer::new(data_dir, wal), 64 << 20, sender, Arc::default())
                .unwrap(),
            done,
            dir,
        }
    }

    fn ack(matched: Index) -> Envelope {
        let message = Message::AppendEntriesResponse { matched };
        Envelope { from: node("A"), to: node("B"), term: 1, message }
    }

    fn entries(range: std::ops::RangeInclusive<Index>) -> Write {
        let entry = |index| Entry { id: EntryId { term: 1, index }, payload: Payload::Noop };
        Write { entries: range.map(entry).collect(), ..Write::default() }
    }

    fn written(done: &mut UnboundedReceiver<Done>) -> Written {
        match done.blocking_recv() {
            Some(Ok((written, _))) => written,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn message_is_sendable_when_no_write_is_pending() {
        let mut fixture = start();
        let sendable = fixture.disk.write(Write::default(), None, vec![ack(1)]);
        assert_eq!(sendable, [ack(1)]);
    }

    /// An acknowledgement must not overtake its own write or an earlier acknowledgement.
    #[test]
    fn messages_wait_for_all_earlier_writes() {
        let mut fixture = start();
        let disk = &mut fixture.disk;
        assert_eq!(disk.write(entries(1..=2), None, vec![ack(2)]), []);
        // No write of its own, but one before it.
        assert_eq!(disk.write(Write::default(), None, vec![ack(3)]), []);
        assert_eq!(disk.write(entries(3..=3), None, vec![ack(4)]), []);
        let mut released = Vec::new();
        let mut persisted = None;
        while released.len() < 3 {
            // Nothing is sendable until the driver has processed the report.
            assert_eq!(disk.write(Write::default(), None, Vec::new()), []);
            let report = written(&mut fixture.done);
            disk.written(&report, Instant::now());
            released.extend(report.promises);
            persisted = report.persisted.or(persisted);
        }
        assert_eq!(released, [ack(2), ack(3), ack(4)]);
        assert_eq!(persisted, Some(EntryId { term: 1, index: 3 }));
        assert_eq!(disk.write(Write::default(), None, vec![ack(5)]), [ack(5)]);
    }

    #[test]
    fn stalled_disk_without_free_space_is_full_instead_of_hung() {
        let mut fixture = start();
        let disk = &mut fixture.disk;
        // The thread has ended, so it reports no further sync.
        assert!(disk.close());
        let state = |disk: &Disk, free_bytes| {
            disk.metrics.disk_available_bytes.set(free_bytes);
            (disk.is_hung(), disk.is_full())
        };
        assert_eq!(state(disk, 0), (false, false));
        let long_ago = Instant::now() - HANG_TIMEOUT;
        (disk.busy_since, *disk.synced_at.lock().unwrap()) = (Some(long_ago), long_ago);
        assert_eq!([state(disk, 1 << 30), state(disk, 4096)], [(true, false), (false, true)]);
    }

    #[test]
    fn synced_writes_survive_a_restart() {
        let mut fixture = start();
        let hard_state = HardState { term: 1, vote: Some(node("B")) };
        let write = Write { hard_state: Some(hard_state), ..entries(1..=3) };
        fixture.disk.write(write, None, vec![ack(3)]);
        // A later write replaces the tail.
        fixture.disk.write(entries(2..=2), None, vec![ack(2)]);
        fixture.disk.set_cluster(ClusterId(7));
        assert!(fixture.disk.close());
        let data_dir = DataDir::open(fixture.dir.path(), node("A")).unwrap();
        assert_eq!(data_dir.cluster(), Some(ClusterId(7)));
        let (_, recovered) = Wal::open(data_dir.wal_dir(), options()).unwrap();
        assert_eq!(recovered.hard_state, hard_state);
        assert_eq!(recovered.entries, entries(1..=2).entries);
    }

    /// Damage to the last batch must not read as a sync that never returned: the node would come
    /// back without what it acknowledged.
    #[test]
    fn idle_log_is_marked_so_that_tail_corruption_is_detected() {
        let mut fixture = start();
        let secret = Payload::Command(b"precious".repeat(4).into());
        let entry = Entry { id: EntryId { term: 1, index: 1 }, payload: secret };
        let write = Write { entries: vec![entry], ..Write::default() };
        fixture.disk.write(write, None, vec![ack(1)]);
        assert_eq!(written(&mut fixture.done).promises, [ack(1)]);
        assert!(fixture.disk.close());
        let wal_dir = fixture.dir.path().join("wal");
        let files = std::fs::read_dir(&wal_dir).unwrap().map(|file| file.unwrap().path());
        let segment = files.into_iter().find(|file| file.extension().is_some_and(|e| e == "wal"));
        let segment = segment.unwrap();
        let mut bytes = std::fs::read(&segment).unwrap();
        let at = bytes.windows(8).position(|window| window == b"precious").unwrap();
        bytes[at] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
        let opened = Wal::open(&wal_dir, options()).map(|_| ());
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "{opened:?}");
    }

    #[test]
    fn nothing_is_acknowledged_after_a_disk_failure() {
        let mut fixture = start();
        let too_large = Payload::Command(vec![0; 1 << 20].into());
        let id = EntryId { term: 1, index: 1 };
        let entries = vec![Entry { id, payload: too_large }];
        fixture.disk.write(Write { entries, ..Write::default() }, None, vec![ack(1)]);
        assert!(matches!(fixture.done.blocking_recv(), Some(Err(_))));
        assert_eq!(fixture.disk.write(Write::default(), None, vec![ack(2)]), []);
        assert!(fixture.done.blocking_recv().is_none(), "the thread has ended");
        assert!(!fixture.disk.close(), "the queued write is not durable");
    }
}
