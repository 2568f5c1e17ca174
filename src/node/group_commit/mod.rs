//! Group commit: decides how long to wait for more requests before submitting a batch.
//!
//! A write batch costs a message and an fsync on every node, whatever its size, and a read batch
//! costs a ReadIndex round. A short wait shares that cost among more requests. The policy depends
//! on the kind of client, which [`ClientTracker`] detects.
//!
//! # Closed-loop clients
//!
//! These send their next request as soon as they get a reply. Of fifty that are answered together,
//! the first to return would start a batch that the others miss. Their requests are therefore held
//! until all have returned, the batch is full, or they stop arriving. Readers wait only for
//! readers, and writers only for writers. The gain is largest with a slow disk and few clients.
//!
//! A write that arrives while another is in flight waits for it to finish, and then for the clients
//! that it answers. The disk could not sync it sooner. Submitted at once, it would be synced alone
//! while the others queue behind it, and every write would take two fsyncs.
//!
//! # Open-loop clients
//!
//! Their arrivals cannot be predicted. Starting each batch as early as possible would saturate the
//! CPU at a third of the achievable rate. Under a CPU quota, as in most containers and virtual
//! machines, the process is then suspended for part of every 100 ms period. So the higher the write
//! rate, the further apart batches start, up to [`SPACING_MAX`], provided that some client is idle
//! and could join. This trades a slightly higher median for less CPU and a lower tail latency.
//!
//! When most writes are open-loop, they wait only briefly for a write in flight, because either of
//! two nodes' disks may be the slow one at any moment.
//!
//! # Bounds
//!
//! Every wait is bounded by the constants below. Open-loop reads, blocking commands and control
//! requests are never held, and the event loop keeps serving requests in flight meanwhile.

mod clients;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::Instant;

use super::request::Request;
pub(super) use clients::Client;
use clients::ClientTracker;

/// How long a batch waits for the next expected client, which may never return. The timer rounds up
/// to a whole millisecond.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(1);
/// A batch waits for expected writers for at most one write latency, clamped between
/// [`ARRIVAL_TIMEOUT`] and this.
const BATCH_TIMEOUT_MAX: Duration = Duration::from_millis(5);
/// A write waits for the one in flight for at most 2.5 fsync times, clamped between
/// [`BATCH_TIMEOUT_MAX`] and this. If writes take longer than that, the network is the bottleneck,
/// and they are pipelined instead.
const SYNC_TIMEOUT_MAX: Duration = Duration::from_millis(50);
/// A batch of this many writes is submitted without further waiting.
const FULL_BATCH_WRITES: usize = 100;
/// The same for reads. With larger batches, clients and followers would alternate in being idle.
const FULL_BATCH_READS: usize = 25;
/// The approximate window of the moving averages, in writes.
const RECENT_WRITES: f32 = 1_000.0;
/// The maximum interval between open-loop write batches. Twice as much added latency and saved
/// little more CPU.
const SPACING_MAX: Duration = Duration::from_micros(1_500);
/// The full spacing applies when writes arrive at most this far apart. It shrinks in proportion at
/// lower rates.
const BUSY_GAP: Duration = Duration::from_micros(100);
/// Caps each sample of the time between writes.
const GAP_MAX: Duration = Duration::from_millis(10);

/// The requests that wait to be submitted as a batch.
#[derive(Debug)]
pub(super) struct GroupCommit {
    clients: ClientTracker,
    /// Requests to submit in this iteration.
    due: Vec<(Request, Client)>,
    /// Whether all held requests join the batch that is due.
    release_all: bool,
    reads: Held,
    writes: Held,
    recent: WriteStats,
    /// When the last write batch was released.
    released_at: Instant,
    /// How long the disk took for its last sync.
    sync_time: Duration,
}

/// Exponential moving averages over recent writes.
#[derive(Debug)]
struct WriteStats {
    /// The fraction that came from open-loop clients.
    open_loop_share: f32,
    /// The time between writes, in seconds.
    gap: f32,
    latest: Instant,
}

impl WriteStats {
    fn new(now: Instant) -> Self {
        Self { open_loop_share: 0.0, gap: GAP_MAX.as_secs_f32(), latest: now }
    }

    fn record(&mut self, is_open_loop: bool, now: Instant) {
        let gap = now.saturating_duration_since(self.latest).min(GAP_MAX);
        self.open_loop_share += (f32::from(is_open_loop) - self.open_loop_share) / RECENT_WRITES;
        self.gap += (gap.as_secs_f32() - self.gap) / RECENT_WRITES;
        self.latest = now;
    }

    fn is_mostly_open_loop(&self) -> bool {
        self.open_loop_share > 0.5
    }

    /// Returns the interval between open-loop write batches.
    fn spacing(&self) -> Duration {
        SPACING_MAX.mul_f32((BUSY_GAP.as_secs_f32() / self.gap).min(1.0))
    }
}

/// Held requests of one kind: reads or writes.
#[derive(Debug)]
struct Held {
    requests: Vec<(Request, Client)>,
    /// The arrival times of the first and the latest request.
    since: Instant,
    latest: Instant,
    /// Whether any is from an open-loop client.
    has_open_loop: bool,
}

impl Held {
    fn new(now: Instant) -> Self {
        Self { requests: Vec::new(), since: now, latest: now, has_open_loop: false }
    }

    fn push(&mut self, request: Request, client: Client, now: Instant) {
        if self.requests.is_empty() {
            (self.since, self.has_open_loop) = (now, false);
        }
        self.latest = now;
        self.has_open_loop |= !client.is_closed_loop();
        self.requests.push((request, client));
    }

    /// Returns when the requests are due, if there are any. They are due at once if there are
    /// `enough` of them or `until` is `None`.
    fn until(&self, enough: usize, until: Option<Instant>) -> Option<Instant> {
        let until = until.filter(|_| self.requests.len() < enough);
        (!self.requests.is_empty()).then(|| until.unwrap_or(self.since))
    }
}

impl GroupCommit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            clients: ClientTracker::default(),
            due: Vec::new(),
            release_all: false,
            reads: Held::new(now),
            writes: Held::new(now),
            recent: WriteStats::new(now),
            released_at: now,
            sync_time: Duration::ZERO,
        }
    }

    /// Adds a request, either holding it or making it due.
    pub(super) fn push(&mut self, request: Request, now: Instant) {
        let (client_id, is_write) = match &request {
            // Pipelined scripts take longer than a sync, so they run during the write in flight.
            Request::Execute { batch, client_id, .. } if batch.has_scripts() && batch.len() > 1 => {
                let client = self.clients.record_request(*client_id, now);
                return self.push_due(request, client, true);
            }
            Request::Execute { batch, client_id, .. } => (*client_id, batch.has_writes()),
            // Blocking commands are rare and usually write, so they release the whole batch.
            Request::Block(blocking) => {
                let client = self.clients.record_request(blocking.client_id, now);
                return self.push_due(request, client, true);
            }
            _ => return self.push_due(request, Client::default(), true),
        };
        let client = self.clients.record_request(client_id, now);
        if is_write {
            self.recent.record(!client.is_closed_loop(), now);
            self.writes.push(request, client, now);
        } else if client.is_closed_loop() {
            self.reads.push(request, client, now);
        } else {
            self.push_due(request, client, false);
        }
    }

    /// Moves the requests that are due into `batch`, which must be empty. The two buffers are
    /// swapped, so that their allocations are reused.
    pub(super) fn take_due(&mut self, batch: &mut Vec<(Request, Client)>) {
        std::mem::swap(&mut self.due, batch);
        self.release_all = false;
    }

    /// Records the reply to a request that was submitted at `since`.
    pub(super) fn record_reply(&mut self, client: Client, since: Instant, now: Instant) {
        self.clients.record_reply(client, since, now);
    }

    /// Records the duration of the latest fsync.
    pub(super) fn record_sync(&mut self, duration: Duration) {
        self.sync_time = duration;
    }

    /// Stops expecting the clients that have been idle for too long.
    pub(super) fn tick(&mut self, now: Instant) {
        self.clients.expire(now);
    }

    fn push_due(&mut self, request: Request, client: Client, release_all: bool) {
        self.due.push((request, client));
        self.release_all |= release_all;
    }

    /// Returns when the next held request is due. `is_writing` means that a write is in flight.
    pub(super) fn wait_until(&self, is_writing: bool) -> Option<Instant> {
        self.reads_until().into_iter().chain(self.writes_until(is_writing)).min()
    }

    fn reads_until(&self) -> Option<Instant> {
        let expects_readers = self.clients.are_expected(false);
        self.reads
            .until(FULL_BATCH_READS, expects_readers.then(|| self.reads.since + ARRIVAL_TIMEOUT))
    }

    fn writes_until(&self, is_writing: bool) -> Option<Instant> {
        let Held { since, latest, has_open_loop, .. } = self.writes;
        let batch_timeout = self.clients.write_latency().clamp(ARRIVAL_TIMEOUT, BATCH_TIMEOUT_MAX);
        let sync_timeout = (self.sync_time * 5 / 2).clamp(BATCH_TIMEOUT_MAX, SYNC_TIMEOUT_MAX);
        let spaced = self.released_at + self.recent.spacing();
        let until = if self.recent.is_mostly_open_loop() {
            if is_writing {
                Some(spaced.max(since + batch_timeout))
            } else {
                self.clients.has_idle().then_some(spaced)
            }
        } else if is_writing && self.clients.write_latency() <= sync_timeout {
            Some(since + sync_timeout)
        } else if self.clients.are_expected(true) {
            // Count from the last reply, since no client could have returned before it.
            let answered = self.clients.write_answered();
            let from = |come: Instant| answered.map_or(come, |answered| answered.max(come));
            let all_back = (from(since) + batch_timeout).min(from(latest) + ARRIVAL_TIMEOUT);
            Some(if has_open_loop { all_back.min(spaced) } else { all_back })
        } else {
            None
        };
        self.writes.until(FULL_BATCH_WRITES, until)
    }

    /// Releases the requests whose wait is over, and those that can join at no extra cost: reads
    /// join any batch, and writes join a write batch. Returns whether any request is due.
    pub(super) fn is_due(&mut self, now: Instant, is_writing: bool) -> bool {
        let (reads, writes) = (self.reads_until(), self.writes_until(is_writing));
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        if is_over(reads) && reads > Some(self.reads.since) {
            self.clients.forget_timed_out(false, ARRIVAL_TIMEOUT, now);
        }
        let is_closed_loop =
            !is_writing && !self.writes.has_open_loop && !self.recent.is_mostly_open_loop();
        if is_over(writes) && writes > Some(self.writes.since) && is_closed_loop {
            self.clients.forget_timed_out(true, ARRIVAL_TIMEOUT, now);
        }
        self.release_all |= is_over(writes);
        if self.release_all && !self.writes.requests.is_empty() {
            self.released_at = now;
            self.due.append(&mut self.writes.requests);
        }
        if is_over(reads) || !self.due.is_empty() {
            self.due.append(&mut self.reads.requests);
        }
        !self.due.is_empty()
    }
}
