//! Time and memory metering of one Lua state.
//!
//! The clock is polled every so many instructions or calls, and after each megabyte allocated. One
//! instruction can traverse a whole string or table, so polls get more frequent as the largest
//! object grows. An abort is sticky: it holds until the next script begins.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_frontends::script_monitor::{ScriptKind, ScriptMonitor, TimeLimit};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::script::{Aborted, TIME_LIMIT_MS_MAX};

use crate::budget::Budget;

/// The most instructions, or calls, between two polls.
const POLL_STEPS_MAX: usize = 1000;
/// About the most bytes that instructions can traverse between two polls.
const POLL_TRAVERSED_BYTES: usize = 64 << 20;
const POLL_ALLOCATED_BYTES: usize = 1 << 20;
/// Smaller blocks do not shorten the poll interval.
const LARGE_BLOCK_BYTES: usize = POLL_TRAVERSED_BYTES / POLL_STEPS_MAX;
/// So much garbage is always left to the incremental collector.
const GARBAGE_BYTES: usize = 16 << 20;
/// An error advises twice the limit that was reached, and at least these values.
const ADVISED_TIME_MS_MIN: u64 = 60_000;
const ADVISED_MEMORY_BYTES_MIN: u64 = 64 << 20;

/// A time limit and its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) since: Instant,
    pub(crate) limit: TimeLimit,
    pub(crate) scope: Scope,
}

/// The work that a time limit applies to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    Script,
    Request,
    LibraryLoad,
}

impl Deadline {
    pub(crate) fn after(limit: TimeLimit, scope: Scope) -> Self {
        Self { since: Instant::now(), limit, scope }
    }

    pub(crate) fn or_earlier(self, other: Self, last_progress: Option<Instant>) -> Self {
        std::cmp::min_by_key(self, other, |deadline| deadline.at(last_progress))
    }

    fn at(self, last_progress: Option<Instant>) -> Instant {
        self.limit.deadline(self.since, last_progress)
    }

    #[cold]
    fn error(self) -> Aborted {
        let TimeLimit { stalled_ms, total_ms } = self.limit;
        let is_stalled = self.since.elapsed() < Duration::from_millis(total_ms);
        let ms = if is_stalled { stalled_ms } else { total_ms };
        let reason = match self.scope {
            Scope::Script => {
                format!("script exceeded the time limit of {ms} ms (--script-time-limit-ms)")
            }
            Scope::Request => format!(
                "script exceeded the time limit of {ms} ms for one transaction or pipeline batch"
            ),
            Scope::LibraryLoad => {
                let text = format!("ERR FUNCTION LOAD timeout: a library must load within {ms} ms");
                return Aborted(Reply::error(text));
            }
        };
        if total_ms >= TIME_LIMIT_MS_MAX {
            return aborted(&reason);
        }
        let higher_ms = (2 * total_ms).clamp(ADVISED_TIME_MS_MIN, TIME_LIMIT_MS_MAX);
        aborted_at_limit(&reason, "script-time-limit", higher_ms)
    }
}

/// Returns an error that names the command which raises a limit to the value `higher`.
fn aborted_at_limit(reason: &str, parameter: &str, higher: u64) -> Aborted {
    Aborted(Reply::error(format!(
        "ERR {reason}; none of its writes were applied; to raise the limit, run \
         'CONFIG SET {parameter} {higher}'"
    )))
}

fn aborted(reason: &str) -> Aborted {
    Aborted(Reply::error(format!("ERR {reason}; none of its writes were applied")))
}

#[cold]
pub(crate) fn killed(kind: ScriptKind) -> Aborted {
    aborted(&format!("Script killed by user with {}", kind.kill_command()))
}

#[derive(Clone, Copy)]
struct Run {
    own: Deadline,
    outer: Deadline,
    /// The run time before which neither deadline passes. Progress may postpone them.
    duration_min: Duration,
    heap_bytes_max: usize,
}

/// The limits of the current run, and the accounting of the heap. There are no limits between runs.
pub(crate) struct Meter {
    monitor: Arc<ScriptMonitor>,
    kind: ScriptKind,
    /// Applies the same limits inside library functions.
    budget: Budget,
    run: Cell<Option<Run>>,
    abort: RefCell<Option<Aborted>>,
    steps_since_poll: Cell<usize>,
    allocated_since_poll: Cell<usize>,
    poll_interval: Cell<usize>,
    heap_bytes: Cell<usize>,
    /// The heap size after the last full collection.
    live_bytes: Cell<usize>,
    /// The total size of the large blocks, and an upper bound of the largest.
    large_bytes: Cell<usize>,
    largest_block: Cell<usize>,
}

impl Meter {
    pub(crate) fn new(monitor: Arc<ScriptMonitor>, kind: ScriptKind) -> Rc<Self> {
        let budget = |meter: Weak<Self>| {
            Budget::new(move || meter.upgrade().is_some_and(|meter| meter.poll()))
        };
        Rc::new_cyclic(|meter| Self {
            monitor,
            kind,
            budget: budget(meter.clone()),
            run: Cell::default(),
            abort: RefCell::default(),
            steps_since_poll: Cell::default(),
            allocated_since_poll: Cell::default(),
            poll_interval: Cell::new(POLL_STEPS_MAX),
            heap_bytes: Cell::default(),
            live_bytes: Cell::default(),
            large_bytes: Cell::default(),
            largest_block: Cell::default(),
        })
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Starts a run at `own.since`. The earlier of the two deadlines applies.
    pub(crate) fn begin(&self, own: Deadline, outer: Deadline) {
        let left =
            Duration::from_millis(outer.limit.stalled_ms).saturating_sub(own.since - outer.since);
        let duration_min = Duration::from_millis(own.limit.stalled_ms).min(left);
        let heap_bytes_max = self.monitor.memory_limit_bytes();
        self.run.set(Some(Run { own, outer, duration_min, heap_bytes_max }));
        self.budget.reset();
        self.budget.set_max_output_bytes(heap_bytes_max);
        self.check(Duration::ZERO);
    }

    pub(crate) fn end(&self) -> Result<(), Aborted> {
        if self.budget.is_memory_exceeded() {
            self.abort_for_memory();
        }
        self.run.set(None);
        self.abort.take().map_or(Ok(()), Err)
    }

    /// Aborts the run. The first reason is kept.
    #[cold]
    pub(crate) fn abort(&self, reason: Aborted) {
        self.abort.borrow_mut().get_or_insert(reason);
    }

    #[cold]
    pub(crate) fn abort_for_memory(&self) {
        if !self.is_aborted() {
            let bytes = self.heap_bytes_max();
            let reason = format!(
                "script exceeded the memory limit of {bytes} bytes (--script-memory-limit)"
            );
            let higher = (bytes as u64).saturating_mul(2).max(ADVISED_MEMORY_BYTES_MIN);
            self.abort(aborted_at_limit(&reason, "script-memory-limit", higher));
        }
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.abort.borrow().is_some()
    }

    /// Checks the clock and the kill flag. Returns whether the run is aborted.
    #[inline(never)]
    pub(crate) fn poll(&self) -> bool {
        self.steps_since_poll.set(0);
        self.allocated_since_poll.set(0);
        if let Some(run) = self.run.get().filter(|_| !self.is_aborted()) {
            self.check(run.own.since.elapsed());
        }
        self.is_aborted()
    }

    fn check(&self, elapsed: Duration) {
        let Some(run) = self.run.get() else { return };
        // By default, other clients get no BUSY from a script that progress keeps running.
        let busy_ms = self.monitor.busy_threshold_ms();
        let may_be_busy = (1..run.own.limit.stalled_ms).contains(&busy_ms);
        if self.monitor.is_killed() {
            self.abort(killed(self.kind));
        } else if self.budget.is_memory_exceeded() {
            self.abort_for_memory();
        } else if elapsed >= run.duration_min
            && let Some(deadline) = self.passed_deadline(elapsed)
        {
            self.abort(deadline.error());
        } else if may_be_busy && elapsed >= Duration::from_millis(busy_ms) {
            self.monitor.set_busy();
        }
    }

    /// Returns the deadline that has passed in spite of the progress so far, if there is one.
    #[cold]
    fn passed_deadline(&self, elapsed: Duration) -> Option<Deadline> {
        let (run, last_progress) = (self.run.get()?, self.monitor.last_progress());
        let deadline = run.own.or_earlier(run.outer, last_progress);
        let duration_min = deadline.at(last_progress).duration_since(run.own.since);
        self.run.set(Some(Run { duration_min, ..run }));
        (elapsed >= duration_min).then_some(deadline)
    }

    /// Counts the work of so many instructions. Returns whether the run is aborted.
    pub(crate) fn spend(&self, steps: usize) -> bool {
        self.steps_since_poll.update(|spent| spent + steps);
        let is_due = self.steps_since_poll.get() >= self.poll_interval.get();
        if is_due { self.poll() } else { self.is_aborted() }
    }

    pub(super) fn poll_interval(&self) -> usize {
        self.poll_interval.get()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes.get()
    }

    pub(crate) fn heap_bytes_max(&self) -> usize {
        self.run.get().map_or(usize::MAX, |run| run.heap_bytes_max)
    }

    /// Checks the limits before the heap grows. Returns whether the hook should run soon.
    pub(super) fn before_growth(&self, bytes: usize) -> bool {
        if self.heap_bytes().saturating_add(bytes) > self.heap_bytes_max() {
            self.abort_for_memory();
        }
        self.allocated_since_poll.update(|allocated| allocated.saturating_add(bytes));
        let is_due = self.allocated_since_poll.get() >= POLL_ALLOCATED_BYTES;
        if is_due {
            self.poll();
        }
        is_due || self.is_aborted()
    }

    /// Records that a block changed its size. A size of zero means no block.
    pub(super) fn resized(&self, old: usize, new: usize) {
        self.heap_bytes.update(|bytes| (bytes + new).saturating_sub(old));
        if old.max(new) >= LARGE_BLOCK_BYTES {
            let large = |size| if size >= LARGE_BLOCK_BYTES { size } else { 0 };
            self.large_bytes.update(|bytes| (bytes + large(new)).saturating_sub(large(old)));
            self.largest_block.update(|largest| largest.max(new).min(self.large_bytes.get()));
            let steps = POLL_TRAVERSED_BYTES / self.largest_block.get().max(1);
            self.poll_interval.set(steps.clamp(1, POLL_STEPS_MAX));
        }
    }

    /// Returns whether a full collection is due. Lua 5.1 does not collect when an allocation fails,
    /// and its incremental collector falls behind on large strings.
    pub(crate) fn needs_collection(&self) -> bool {
        let (live, limit) = (self.live_bytes.get(), self.monitor.memory_limit_bytes());
        let headroom = (limit.saturating_sub(live) / 2).max(limit / 16);
        self.heap_bytes() > live + headroom.min(2 * live + GARBAGE_BYTES)
    }

    pub(super) fn collected(&self, heap_bytes: usize) {
        self.heap_bytes.set(heap_bytes);
        self.live_bytes.set(heap_bytes);
    }
}
