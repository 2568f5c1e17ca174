//! Script settings, statistics and the running script, shared with the script thread.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::Reply;
pub use raftkv_storage::keyspace::script::{DEFAULT_MEMORY_LIMIT_BYTES, DEFAULT_TIME_LIMIT_MS};

use super::metrics::Metrics;

/// The run time of all scripts of one request together. Requests time out after ten seconds.
pub const REQUEST_TIME_LIMIT_MS: u64 = 8_000;
/// The default of `busy-reply-threshold`, as in Redis.
const DEFAULT_BUSY_THRESHOLD_MS: u64 = 5_000;

/// The limits on the run time of a script. It is aborted when it reaches either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeLimit {
    /// The time without progress, that is, without a new change to the data.
    pub stalled_ms: u64,
    /// The whole run time.
    pub total_ms: u64,
}

impl TimeLimit {
    /// An aborted clean-up would meet the same backlog at each retry, so it gets time to finish.
    const DEFAULT: Self = Self { stalled_ms: DEFAULT_TIME_LIMIT_MS, total_ms: 60_000 };

    /// Returns a limit that progress does not extend.
    pub fn fixed(ms: u64) -> Self {
        Self { stalled_ms: ms, total_ms: ms }
    }

    /// Returns when work that began at `started` is aborted, unless it makes further progress.
    pub fn deadline(self, started: Instant, last_progress: Option<Instant>) -> Instant {
        let progressed = last_progress.map_or(Duration::ZERO, |at| at.duration_since(started));
        // The cap keeps the result representable.
        let total = Duration::from_millis(self.total_ms.min(u32::MAX.into()));
        started + total.min(progressed + Duration::from_millis(self.stalled_ms))
    }
}

/// The two kinds of Lua code. Each has its own interpreter state and its own KILL command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// A script of EVAL or EVALSHA.
    Eval,
    /// A function of FCALL.
    Function,
}

impl ScriptKind {
    /// Returns the command that stops code of this kind.
    #[must_use]
    pub fn kill_command(self) -> &'static str {
        match self {
            Self::Eval => "SCRIPT KILL",
            Self::Function => "FUNCTION KILL",
        }
    }

    /// Returns the error for a command that cannot run beside code of this kind.
    #[must_use]
    pub fn busy_error(self) -> Reply {
        let kill = self.kill_command();
        Reply::error(format!("BUSY Redis is busy running a script. You can only call {kill}."))
    }
}

/// The script that is running.
#[derive(Clone, Debug)]
pub struct RunningScript {
    /// Its kind.
    pub kind: ScriptKind,
    /// Its start time.
    pub started: Instant,
    /// The words of the FCALL command, for FUNCTION STATS. Empty for EVAL.
    pub command: Vec<Reply>,
}

/// The name and the client of a script, for operators.
#[derive(Clone, Debug, Default)]
pub struct ScriptIdentity {
    /// The SHA-1 digest, or the start of the function's name.
    pub name: Vec<u8>,
    /// The description of the client, if it is known.
    pub client: Option<Arc<str>>,
}

/// Statistics for INFO, as of the last scripting command that this node ran as leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStats {
    /// `used_memory_lua` and `used_memory_vm_eval`.
    pub eval_heap_bytes: usize,
    /// `used_memory_vm_functions`.
    pub function_heap_bytes: usize,
    /// `number_of_cached_scripts`.
    pub scripts: usize,
    /// `number_of_libraries`.
    pub libraries: usize,
    /// `number_of_functions`.
    pub functions: usize,
}

/// How often scripts called one command, for `INFO commandstats`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Calls that ran.
    pub done: u64,
    /// Calls that ran and returned an error.
    pub failed: u64,
    /// Calls that did not run.
    pub rejected: u64,
}

/// One node's script settings and statistics. Setters take effect with the next script.
#[derive(Debug)]
pub struct ScriptMonitor {
    busy_threshold_ms: AtomicU64,
    time_limit: Mutex<TimeLimit>,
    last_progress: Mutex<Option<Instant>>,
    memory_limit_bytes: AtomicUsize,
    is_busy: AtomicBool,
    /// Changes only while `running` is locked, so that a kill cannot hit the next script.
    is_killed: AtomicBool,
    running: Mutex<Option<RunningScript>>,
    identity: Mutex<ScriptIdentity>,
    stats: Mutex<ScriptStats>,
    calls: Mutex<BTreeMap<&'static str, CallCounts>>,
}

impl Default for ScriptMonitor {
    fn default() -> Self {
        Self {
            busy_threshold_ms: DEFAULT_BUSY_THRESHOLD_MS.into(),
            time_limit: TimeLimit::DEFAULT.into(),
            last_progress: Mutex::default(),
            memory_limit_bytes: DEFAULT_MEMORY_LIMIT_BYTES.into(),
            is_busy: false.into(),
            is_killed: false.into(),
            running: Mutex::default(),
            identity: Mutex::default(),
            stats: Mutex::default(),
            calls: Mutex::default(),
        }
    }
}

impl ScriptMonitor {
    /// Returns the run time after which other clients get BUSY. Zero means never.
    pub fn busy_threshold_ms(&self) -> u64 {
        self.busy_threshold_ms.load(Relaxed)
    }

    /// Sets `busy-reply-threshold`.
    pub fn set_busy_threshold_ms(&self, ms: u64) {
        self.busy_threshold_ms.store(ms, Relaxed);
    }

    /// Returns the run time after which a script is aborted. Until a limit is set, a script that
    /// keeps changing data may run for longer.
    pub fn time_limit_ms(&self) -> u64 {
        self.time_limit().stalled_ms
    }

    /// Sets the time limit. [`REQUEST_TIME_LIMIT_MS`] applies as well.
    pub fn set_time_limit_ms(&self, ms: u64) {
        self.set_time_limit(TimeLimit::fixed(ms));
    }

    pub fn time_limit(&self) -> TimeLimit {
        *lock(&self.time_limit)
    }

    pub fn set_time_limit(&self, limit: TimeLimit) {
        *lock(&self.time_limit) = limit;
    }

    /// Records that the running script has made progress.
    pub fn note_progress(&self) {
        *lock(&self.last_progress) = Some(Instant::now());
    }

    /// Returns when this script or an earlier one last made progress.
    pub fn last_progress(&self) -> Option<Instant> {
        *lock(&self.last_progress)
    }

    /// Returns the heap size at which a script is aborted.
    pub fn memory_limit_bytes(&self) -> usize {
        self.memory_limit_bytes.load(Relaxed)
    }

    /// Sets the memory limit.
    pub fn set_memory_limit_bytes(&self, bytes: usize) {
        self.memory_limit_bytes.store(bytes, Relaxed);
    }

    /// Returns BUSY while a script is past the busy threshold. Otherwise it costs one atomic load.
    #[inline]
    pub fn busy_error(&self) -> Option<Reply> {
        if !self.is_busy.load(Relaxed) {
            return None;
        }
        lock(&self.running).as_ref().map(|script| script.kind.busy_error())
    }

    /// Records the start of a script.
    pub fn begin(&self, script: RunningScript) {
        *lock(&self.running) = Some(script);
    }

    /// Records the name and the client of the script that is about to start.
    pub fn set_identity(&self, name: &[u8], client: Option<&Arc<str>>) {
        const NAME_BYTES_MAX: usize = 128;
        let mut identity = lock(&self.identity);
        name[..name.len().min(NAME_BYTES_MAX)].clone_into(&mut identity.name);
        identity.client = client.cloned();
    }

    /// Returns the name and the client of the running script, or else of the last one.
    pub fn identity(&self) -> ScriptIdentity {
        lock(&self.identity).clone()
    }

    /// Records that the running script has passed the busy threshold.
    pub fn set_busy(&self) {
        self.is_busy.store(true, Relaxed);
    }

    /// Records the end of the running script. Returns whether it was killed.
    pub fn end(&self) -> bool {
        let mut running = lock(&self.running);
        *running = None;
        self.is_busy.store(false, Relaxed);
        self.is_killed.swap(false, Relaxed)
    }

    /// Returns the running script.
    pub fn running(&self) -> Option<RunningScript> {
        lock(&self.running).clone()
    }

    /// SCRIPT KILL and FUNCTION KILL: aborts the running script if it is of this kind.
    pub fn kill(&self, kind: ScriptKind) -> Reply {
        match &*lock(&self.running) {
            None => Reply::error("NOTBUSY No scripts in execution right now."),
            Some(script) if script.kind != kind => script.kind.busy_error(),
            Some(_) => {
                self.is_killed.store(true, Relaxed);
                self.is_busy.store(false, Relaxed);
                Reply::Ok
            }
        }
    }

    /// Returns whether the running script was killed.
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }

    /// Returns the statistics for INFO.
    pub fn stats(&self) -> ScriptStats {
        *lock(&self.stats)
    }

    /// Publishes the statistics for INFO.
    pub fn set_stats(&self, stats: ScriptStats) {
        *lock(&self.stats) = stats;
    }

    /// Counts a call from a script. A rejected call has no reply.
    pub fn count_call(&self, command: &'static str, reply: Option<&Reply>) {
        let mut calls = lock(&self.calls);
        let counts = calls.entry(command).or_default();
        counts.done += u64::from(reply.is_some());
        counts.failed += u64::from(matches!(reply, Some(Reply::Error(_))));
        counts.rejected += u64::from(reply.is_none());
    }

    /// Moves the calls that were counted since the last time to `metrics`.
    pub(crate) fn collect_calls(&self, metrics: &Metrics) {
        for (name, counts) in self.take_calls() {
            let Some(calls) = metrics.commands.get(name) else { continue };
            calls.done.add(counts.done);
            calls.failed.add(counts.failed);
            calls.rejected.add(counts.rejected);
            metrics.script_calls.add(counts.done);
        }
    }

    /// Takes the calls that were counted since the last time, by command or subcommand name.
    pub fn take_calls(&self) -> BTreeMap<&'static str, CallCounts> {
        std::mem::take(&mut lock(&self.calls))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
