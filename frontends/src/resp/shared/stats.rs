//! Server statistics for INFO: traffic, and errors by prefix. CONFIG RESETSTAT zeroes them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::Reply;

use crate::services::metrics::Counter;

/// The most error prefixes counted separately. Further ones count only in the total.
const PREFIXES_MAX: usize = 128;
/// The longest error prefix, as in Redis.
const PREFIX_BYTES_MAX: usize = 30;
/// The shortest sampling period. Queries within it get the same rate.
const RATE_PERIOD_MIN: Duration = Duration::from_secs(1);

/// The rate of commands between two queries.
#[derive(Debug)]
struct Rate {
    since: Instant,
    /// The commands processed until then.
    processed: u64,
    per_second: u64,
}

/// The least time that a size stays in a [`Peak`], as in Redis.
const PEAK_PERIOD: Duration = Duration::from_secs(8);

/// The largest recent size of some buffer. Queries start its periods, so recording reads no clock.
#[derive(Debug, Default)]
pub(crate) struct Peak {
    current: AtomicU64,
    /// When the current period began, and the peak of the one before.
    previous: Mutex<Option<(Instant, u64)>>,
}

impl Peak {
    pub(crate) fn record(&self, bytes: usize) {
        if bytes as u64 > self.current.load(Relaxed) {
            self.current.fetch_max(bytes as u64, Relaxed);
        }
    }

    /// Returns the peak of the current period and the one before.
    pub(crate) fn recent(&self, now: Instant) -> u64 {
        let mut previous = self.previous.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, peak) = previous.get_or_insert((now, 0));
        if now.saturating_duration_since(*since) >= PEAK_PERIOD {
            (*since, *peak) = (now, self.current.swap(0, Relaxed));
        }
        self.current.load(Relaxed).max(*peak)
    }
}

/// The counters of one server.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) connections_received: Counter,
    pub(crate) connections_rejected: Counter,
    pub(crate) commands_processed: Counter,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    pub(crate) error_replies: Counter,
    pub(crate) batches: Counter,
    /// The socket reads, and the buffers that were written to sockets.
    pub(crate) reads: Counter,
    pub(crate) writes: Counter,
    pub(crate) input_peak: Peak,
    pub(crate) output_peak: Peak,
    rate: Mutex<Rate>,
    /// Errors by their first word.
    errors: Mutex<BTreeMap<Box<[u8]>, u64>>,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            connections_received: Counter::default(),
            connections_rejected: Counter::default(),
            commands_processed: Counter::default(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            error_replies: Counter::default(),
            batches: Counter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            input_peak: Peak::default(),
            output_peak: Peak::default(),
            rate: Mutex::new(Rate { since: Instant::now(), processed: 0, per_second: 0 }),
            errors: Mutex::default(),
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
            &self.reads,
            &self.writes,
        ];
        all.into_iter().for_each(Counter::reset);
        self.lock_errors().clear();
    }

    /// Returns the rate of `processed` since the previous query that is at least a second old.
    pub(crate) fn commands_per_second(&self, processed: u64, now: Instant) -> u64 {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = now.saturating_duration_since(rate.since);
        if elapsed >= RATE_PERIOD_MIN {
            // CONFIG RESETSTAT has zeroed the counter since the last query.
            let commands = processed.checked_sub(rate.processed).unwrap_or(processed);
            let per_second = (commands as f64 / elapsed.as_secs_f64()).round() as u64;
            *rate = Rate { since: now, processed, per_second };
        }
        rate.per_second
    }

    /// Counts a reply that is an error.
    #[inline]
    pub(crate) fn note_reply(&self, reply: &Reply) {
        if let Reply::Error(text) = reply {
            self.note_error(text);
        }
    }

    #[cold]
    fn note_error(&self, text: &[u8]) {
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

    fn lock_errors(&self) -> MutexGuard<'_, BTreeMap<Box<[u8]>, u64>> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns an error's prefix, or `ERR` if it has none.
fn prefix_of(text: &[u8]) -> &[u8] {
    let blank = text.iter().take(PREFIX_BYTES_MAX + 1).position(|byte| *byte == b' ');
    blank.map_or(&b"ERR"[..], |end| &text[..end])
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
            let now = start + Duration::from_millis(milliseconds);
            stats.commands_per_second(stats.commands_processed.value(), now)
        };
        assert_eq!(rate(50, 999), 0);
        assert_eq!(rate(50, 2_000), 50);
        assert_eq!(rate(900, 2_500), 50);
        assert_eq!(rate(100, 4_000), 500);
        stats.reset();
        assert_eq!(rate(30, 5_000), 30);
    }

    #[test]
    fn peak_lasts_for_two_periods() {
        let (peak, start) = (Peak::default(), Instant::now());
        peak.record(900);
        assert_eq!(peak.recent(start), 900);
        assert_eq!(peak.recent(start + PEAK_PERIOD), 900);
        peak.record(5);
        assert_eq!(peak.recent(start + 2 * PEAK_PERIOD), 5);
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
