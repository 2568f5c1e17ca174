//! Server statistics for INFO: traffic, errors by prefix and calls by command. CONFIG RESETSTAT
//! zeroes them.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{self as table, Spec};
use raftkv_storage::outcome::Error;

use crate::script_monitor::ScriptMonitor;

/// The most error prefixes counted separately. Further ones count only in the total.
const PREFIXES_MAX: usize = 128;
/// The longest error prefix, as in Redis.
const PREFIX_BYTES_MAX: usize = 30;
/// The least time over which a rate is taken: two who ask at once are told the same.
const RATE_PERIOD_MIN: Duration = Duration::from_secs(1);

/// A number that only grows, until CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// The result of a call, as `INFO commandstats` classifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallStatus {
    Done,
    /// It ran and returned an error.
    Failed,
    /// It did not run.
    Rejected,
}

impl CallStatus {
    /// Classifies an executed call by its reply.
    pub(crate) fn of(reply: &Reply) -> Self {
        if matches!(reply, Reply::Error(_)) { Self::Failed } else { Self::Done }
    }

    /// Classifies a call whose batch failed.
    pub(crate) fn of_error(error: &Error) -> Self {
        if *error == Error::Unknown { Self::Failed } else { Self::Rejected }
    }
}

/// The calls of one command.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// Those that were carried out.
    pub(crate) done: Counter,
    /// Those of them that answered an error.
    pub(crate) failed: Counter,
    pub(crate) rejected: Counter,
}

impl Calls {
    fn add(&self, status: CallStatus) {
        match status {
            CallStatus::Done => self.done.add(1),
            CallStatus::Failed => {
                self.done.add(1);
                self.failed.add(1);
            }
            CallStatus::Rejected => self.rejected.add(1),
        }
    }

    fn all(&self) -> [&Counter; 3] {
        [&self.done, &self.failed, &self.rejected]
    }
}

/// How many commands a second there were, from one time that somebody asked to the next.
#[derive(Debug)]
struct Rate {
    since: Instant,
    /// The commands processed until then.
    processed: u64,
    per_second: u64,
}

/// All that is counted.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) connections_received: Counter,
    pub(crate) connections_rejected: Counter,
    pub(crate) commands_processed: Counter,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    pub(crate) error_replies: Counter,
    pub(crate) batches: Counter,
    rate: Mutex<Rate>,
    /// Errors by their first word.
    errors: Mutex<BTreeMap<Box<[u8]>, u64>>,
    /// By the name of a command or subcommand: every one that there is.
    commands: HashMap<&'static str, Calls>,
}

impl Default for Stats {
    fn default() -> Self {
        let specs =
            table::all().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        Self {
            connections_received: Counter::default(),
            connections_rejected: Counter::default(),
            commands_processed: Counter::default(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            error_replies: Counter::default(),
            batches: Counter::default(),
            rate: Mutex::new(Rate { since: Instant::now(), processed: 0, per_second: 0 }),
            errors: Mutex::default(),
            commands: specs.map(|spec| (spec.name, Calls::default())).collect(),
        }
    }
}

impl Stats {
    pub(crate) fn reset(&self) {
        let all = [
            &self.connections_received,
            &self.connections_rejected,
            &self.commands_processed,
            &self.input_bytes,
            &self.output_bytes,
            &self.error_replies,
            &self.batches,
        ];
        let calls = self.commands.values().flat_map(Calls::all);
        all.into_iter().chain(calls).for_each(Counter::reset);
        self.lock_errors().clear();
    }

    /// Returns how many commands a second there have been since somebody asked, a second ago or
    /// more.
    pub(crate) fn commands_per_second(&self, now: Instant) -> u64 {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = now.saturating_duration_since(rate.since);
        if elapsed >= RATE_PERIOD_MIN {
            let processed = self.commands_processed.value();
            // Fewer than before: they count anew since CONFIG RESETSTAT.
            let commands = processed.checked_sub(rate.processed).unwrap_or(processed);
            let per_second = (commands as f64 / elapsed.as_secs_f64()).round() as u64;
            *rate = Rate { since: now, processed, per_second };
        }
        rate.per_second
    }

    /// Adds the calls that scripts have made since the last time.
    pub(crate) fn collect_script_calls(&self, scripts: &ScriptMonitor) {
        for (name, counts) in scripts.take_calls() {
            let Some(calls) = self.commands.get(name) else { continue };
            calls.done.add(counts.done);
            calls.failed.add(counts.failed);
            calls.rejected.add(counts.rejected);
            self.commands_processed.add(counts.done);
        }
    }

    /// Counts a reply that is an error.
    pub(crate) fn note_reply(&self, reply: &Reply) {
        let Reply::Error(text) = reply else { return };
        self.error_replies.add(1);
        let prefix = prefix_of(text);
        let mut errors = self.lock_errors();
        if let Some(count) = errors.get_mut(prefix) {
            *count += 1;
        } else if errors.len() < PREFIXES_MAX {
            errors.insert(prefix.into(), 1);
        }
    }

    /// Returns how many errors began with each word.
    pub(crate) fn errors(&self) -> Vec<(Box<[u8]>, u64)> {
        self.lock_errors().iter().map(|(prefix, count)| (prefix.clone(), *count)).collect()
    }

    /// Returns the commands that were called, by name.
    pub(crate) fn commands(&self) -> Vec<(&'static str, &Calls)> {
        let was_called = |(_, calls): &(&str, &Calls)| calls.all().iter().any(|n| n.value() > 0);
        let all = self.commands.iter().map(|(name, calls)| (*name, calls));
        let mut called: Vec<_> = all.filter(was_called).collect();
        called.sort_unstable_by_key(|(name, _)| *name);
        called
    }

    fn lock_errors(&self) -> MutexGuard<'_, BTreeMap<Box<[u8]>, u64>> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns an error's prefix, or `ERR` if it has none.
fn prefix_of(text: &[u8]) -> &[u8] {
    let blank = text.iter().take(PREFIX_BYTES_MAX + 1).position(|byte| *byte == b' ');
    blank.map_or(&b"ERR"[..], |end| &text[..end])
}

/// Counts one connection's calls. Caches the last look-up, since commands tend to repeat.
#[derive(Debug)]
pub(crate) struct CallCounter<'a> {
    stats: &'a Stats,
    last: Option<(&'static str, &'a Calls)>,
}

impl<'a> CallCounter<'a> {
    pub(crate) fn of(stats: &'a Stats) -> Self {
        Self { stats, last: None }
    }

    /// Counts a call of a command, or of a subcommand.
    pub(crate) fn note(&mut self, spec: &'static Spec, status: CallStatus) {
        if self.last.is_none_or(|(name, _)| !std::ptr::eq(name, spec.name)) {
            self.last = self.stats.commands.get(spec.name).map(|calls| (spec.name, calls));
        }
        if let Some((_, calls)) = self.last {
            calls.add(status);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_error_prefixes_is_bounded() {
        let stats = Stats::default();
        for number in 0..200 {
            stats.note_reply(&Reply::error(format!("E{number} text")));
            stats.note_reply(&Reply::error("E0 again"));
        }
        stats.note_reply(&Reply::Ok);
        let errors = stats.errors();
        assert_eq!(errors.len(), PREFIXES_MAX);
        assert_eq!(errors[0], (b"E0"[..].into(), 201));
        assert_eq!(stats.error_replies.value(), 400);
        stats.reset();
        assert_eq!((stats.errors().len(), stats.error_replies.value()), (0, 0));
    }

    #[test]
    fn rate_covers_the_time_since_the_previous_query() {
        let stats = Stats::default();
        let start = stats.rate.lock().unwrap().since;
        let rate = |commands, milliseconds| {
            stats.commands_processed.add(commands);
            stats.commands_per_second(start + Duration::from_millis(milliseconds))
        };
        assert_eq!(rate(50, 999), 0);
        assert_eq!(rate(50, 2_000), 50);
        assert_eq!(rate(900, 2_500), 50);
        assert_eq!(rate(100, 4_000), 500);
        stats.reset();
        assert_eq!(rate(30, 5_000), 30);
    }

    #[test]
    fn error_prefix_is_parsed_as_in_redis() {
        assert_eq!(prefix_of(b"WRONGTYPE Operation"), b"WRONGTYPE");
        assert_eq!(prefix_of(b"nonsense"), b"ERR");
        let longest = "W".repeat(PREFIX_BYTES_MAX);
        assert_eq!(prefix_of(format!("{longest} x").as_bytes()), longest.as_bytes());
        assert_eq!(prefix_of(format!("W{longest} x").as_bytes()), b"ERR");
    }
}
