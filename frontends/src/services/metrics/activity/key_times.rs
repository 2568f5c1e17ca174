//! The state of HOTKEYS: the time of commands by key, from START to STOP.

use std::time::{Duration, Instant, UNIX_EPOCH};

use super::top::Top;
use super::window::KEY_BYTES_MAX;

#[derive(Debug)]
pub(crate) struct KeyTimes {
    /// The number of keys that a reply lists.
    pub(crate) count: usize,
    pub(crate) start_unix: Duration,
    /// The time of all commands, also of those without keys.
    pub(crate) total: Duration,
    start: Instant,
    end: Option<Instant>,
    /// The weights are nanoseconds.
    keys: Top<Vec<u8>>,
}

impl KeyTimes {
    pub(crate) fn new(count: usize, length: Option<Duration>) -> Self {
        let (start, start_unix) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default());
        let end = length.map(|length| start + length);
        Self { count, start_unix, total: Duration::ZERO, start, end, keys: Top::default() }
    }

    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.end.is_none_or(|end| now < end)
    }

    pub(crate) fn stop(&mut self, now: Instant) {
        self.end = Some(now);
    }

    /// Returns how long it has recorded.
    pub(crate) fn length(&self, now: Instant) -> Duration {
        self.end.map_or(now, |end| end.min(now)).duration_since(self.start)
    }

    /// Returns the keys with the most time.
    pub(crate) fn heaviest(&self) -> impl Iterator<Item = (&[u8], Duration)> {
        self.keys.heaviest(usize::MAX).map(|(key, ns)| (&key[..], Duration::from_nanos(ns)))
    }

    pub(super) fn add_key(&mut self, key: &[u8], time: Duration) {
        self.keys.add(key, time.as_nanos() as u64, || key[..key.len().min(KEY_BYTES_MAX)].to_vec());
    }
}
