//! Client history of one round, and statistics of the whole run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raftkv_test_support::linearizability::{Clock, Failure, History, Op, OpId, Reply};

use super::watch::Writes;

/// The tolerance for expiry, in microseconds. Clocks jump ahead here, so a value may expire at any
/// time. It may outlive its deadline only by the longest outage of a round.
const CLOCK: Clock = Clock { early: 1 << 60, late: Some(30_000_000) };

/// A client protocol. Writes must recover in each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Resp,
    Http,
}

/// How operations ended, over the whole run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    pub(crate) ok: u64,
    pub(crate) failed: u64,
    pub(crate) unknown: u64,
    /// The successful operations that used HTTP. The others used RESP.
    pub(crate) by_http: u64,
    /// The longest time in which no client succeeded.
    pub(crate) gap: Duration,
    /// The longest time from the end of all faults until writes worked in both protocols.
    pub(crate) recovery: Duration,
    /// Keys whose histories are linearizable.
    pub(crate) keys: u64,
    /// Keys whose linearizability search reached its step limit.
    pub(crate) undecided: u64,
}

impl Figures {
    /// Combines the figures of two shards.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            ok: self.ok + other.ok,
            failed: self.failed + other.failed,
            unknown: self.unknown + other.unknown,
            by_http: self.by_http + other.by_http,
            gap: self.gap.max(other.gap),
            recovery: self.recovery.max(other.recovery),
            keys: self.keys + other.keys,
            undecided: self.undecided + other.undecided,
        }
    }
}

/// The record of a round, which every client writes.
#[derive(Debug)]
pub(crate) struct Record {
    history: History,
    pub(crate) writes: Writes,
    start: Instant,
    /// The increments of each counter: acknowledged ones, and those with an unknown outcome.
    counters: BTreeMap<u32, (i64, i64)>,
    keys: BTreeMap<u32, ()>,
    last_success: Instant,
    /// When a write was last done, by RESP and by HTTP.
    written: [Option<Instant>; 2],
    /// The first invalid behaviour that a client has observed.
    wrong: Option<String>,
    figures: Figures,
}

/// A record, shared by all clients.
#[derive(Clone, Debug)]
pub(crate) struct Shared(Arc<Mutex<Record>>);

impl Shared {
    /// Returns an empty record.
    pub(crate) fn new(start: Instant) -> Self {
        Self(Arc::new(Mutex::new(Record {
            history: History::new(CLOCK),
            writes: Writes::default(),
            start,
            counters: BTreeMap::new(),
            keys: BTreeMap::new(),
            last_success: Instant::now(),
            written: [None; 2],
            wrong: None,
            figures: Figures::default(),
        })))
    }

    /// Locks the record.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a client on a thread. Its error is recorded at once, which ends the round.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        client: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> JoinHandle<Result<T, String>> {
        let record = self.clone();
        std::thread::spawn(move || {
            client().inspect_err(|error| record.lock().is_wrong(error.clone()))
        })
    }
}

impl Record {
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).expect("run time overflows")
    }

    /// Begins a round, and discards the previous one's history, which has been checked.
    pub(crate) fn begin_round(&mut self) {
        self.history = History::new(CLOCK);
        self.writes = Writes::default();
        self.counters.clear();
        self.keys.clear();
        self.written = [None; 2];
        // The pause between rounds has no requests, so it does not count as an outage.
        self.last_success = Instant::now();
    }

    /// Records that a client sends a request.
    pub(crate) fn call(&mut self, client: u32, key: u32, op: &Op) -> OpId {
        let now = self.now();
        self.keys.insert(key, ());
        if let Op::Increment(_) = op {
            // Track a counter even if all its increments are refused: it must then stay at zero.
            self.counters.entry(key).or_default();
        }
        self.history.call(client, now, key, op.clone())
    }

    /// Records that an operation succeeded.
    pub(crate) fn ok(&mut self, id: OpId, key: u32, op: &Op, reply: Reply, by: Protocol) {
        let (now, instant) = (self.now(), Instant::now());
        if let Reply::Number(_) = reply {
            self.counters.entry(key).or_default().0 += 1;
        }
        if !matches!(op, Op::Get) {
            self.written[by as usize] = Some(instant);
        }
        self.history.ok(id, now, reply);
        self.figures.ok += 1;
        self.figures.by_http += u64::from(by == Protocol::Http);
        self.figures.gap = self.figures.gap.max(instant - self.last_success);
        self.last_success = instant;
    }

    /// Records that an operation certainly had no effect.
    pub(crate) fn fail(&mut self, id: OpId) {
        self.history.fail(id);
        self.figures.failed += 1;
    }

    /// Records that an operation's outcome is unknown.
    pub(crate) fn unknown(&mut self, id: OpId, key: u32, op: &Op) {
        if let Op::Increment(_) = op {
            self.counters.entry(key).or_default().1 += 1;
        }
        self.history.unknown(id);
        self.figures.unknown += 1;
    }

    /// Records invalid behaviour that a client has observed. Only the first report is kept.
    pub(crate) fn is_wrong(&mut self, what: String) {
        self.wrong.get_or_insert(what);
    }

    /// Returns the first report of invalid behaviour, if any.
    pub(crate) fn wrong(&self) -> Option<String> {
        self.wrong.clone()
    }

    /// Returns whether a write has succeeded in a protocol after `since`.
    pub(crate) fn works_since(&self, since: Instant, by: Protocol) -> bool {
        self.written[by as usize].is_some_and(|at| at > since)
    }

    /// Records how long the cluster took to accept writes again.
    pub(crate) fn recovered(&mut self, after: Duration) {
        self.figures.recovery = self.figures.recovery.max(after);
    }

    /// Returns the keys of this round.
    pub(crate) fn keys(&self) -> Vec<u32> {
        self.keys.keys().copied().collect()
    }

    /// Returns the statistics so far.
    pub(crate) fn figures(&self) -> Figures {
        self.figures.clone()
    }

    /// Checks the round's history and counters. `read` has the final value of every key.
    pub(crate) fn check(&mut self, read: &BTreeMap<u32, Option<Vec<u8>>>) -> Result<(), String> {
        match self.history.check() {
            Ok(checked) => self.figures.keys += checked.keys as u64,
            // The search can reach its step limit when a key has many unknown outcomes.
            Err(Failure::Undecided { keys, decided, .. }) => {
                self.figures.undecided += keys as u64;
                self.figures.keys += decided as u64;
            }
            Err(failure) => return Err(failure.to_string()),
        }
        for (key, (done, unknown)) in &self.counters {
            let text = read.get(key).cloned().flatten().unwrap_or(b"0".to_vec());
            let number = String::from_utf8_lossy(&text).parse::<i64>();
            if !number.as_ref().is_ok_and(|number| (*done..=done + unknown).contains(number)) {
                return Err(format!(
                    "counter {key} is {number:?} after {done} increments that were done and \
                     {unknown} of which nobody knows"
                ));
            }
        }
        Ok(())
    }
}
