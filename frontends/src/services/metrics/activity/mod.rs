//! The activity recorder: counts this node's commands by client, name and key, for
//! `GET /cluster/activity` and HOTKEYS.
//!
//! A command is recorded once, when it has run, on the node that its client is connected to. While
//! nobody looks, that costs one atomic load. A window ends by itself, even if its viewer is gone.

mod key_times;
mod top;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftkv_storage::keyspace::DbIndex;

use super::slowlog::Entry;
use crate::cluster::activity::{Activity, NodeActivity};
pub(crate) use key_times::KeyTimes;
use window::Window;
pub(crate) use window::{KEY_BYTES_MAX, KeyUse, Source};

/// The most windows at once. Each has its own tallies, which every command updates.
const WINDOWS_MAX: usize = 8;
/// How long a window that has ended waits to be collected, if its place is needed.
const GRACE: Duration = Duration::from_secs(3);
/// The most keys of one command that are recorded, because all threads share the lock.
pub(crate) const KEYS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct ActivityRecorder {
    is_on: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By the ticket that the viewer has chosen.
    windows: BTreeMap<u64, Window>,
    hot_keys: Option<KeyTimes>,
}

impl State {
    fn open_windows(&mut self, now: Instant) -> impl Iterator<Item = &mut Window> {
        self.windows.values_mut().filter(move |window| now < window.end)
    }

    fn active_hot_keys(&mut self, now: Instant) -> Option<&mut KeyTimes> {
        self.hot_keys.as_mut().filter(|times| times.is_active(now))
    }
}

impl ActivityRecorder {
    /// Returns whether commands are to be recorded.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Records a command, but not its keys.
    pub(crate) fn record_command(&self, source: Source<'_>, name: &'static str, time: Duration) {
        self.update(|state, now| {
            state.open_windows(now).for_each(|window| window.add_command(source, name, time));
            if let Some(times) = state.active_hot_keys(now) {
                times.total += time;
            }
        });
    }

    /// Records the keys of a command. As in Redis, they have equal shares of its time.
    #[cold]
    pub(crate) fn record_keys<'a>(
        &self,
        db: DbIndex,
        keys: impl IntoIterator<Item = KeyUse<'a>>,
        time: Duration,
    ) {
        let keys = Vec::from_iter(keys.into_iter().take(KEYS_MAX));
        let Some(share) = time.checked_div(keys.len() as u32) else { return };
        self.update(|state, now| {
            for key in keys {
                state.open_windows(now).for_each(|window| window.add_key(db, key));
                if let Some(times) = state.active_hot_keys(now) {
                    times.add_key(key.name, share);
                }
            }
        });
    }

    /// Opens a window. Returns false if there are too many.
    pub(crate) fn start(&self, ticket: u64, length: Duration) -> bool {
        self.update(|State { windows, .. }, now| {
            windows.retain(|other, window| *other != ticket && now < window.end + GRACE);
            let has_capacity = windows.len() < WINDOWS_MAX;
            if has_capacity {
                windows.insert(ticket, Window::new(now, length));
            }
            has_capacity
        })
    }

    /// Closes a window, and returns its report as that of `node`, with the entries of `slow_log`.
    pub(crate) fn finish(
        &self,
        ticket: u64,
        node: NodeActivity,
        slow_log: Vec<Arc<Entry>>,
    ) -> Option<Activity> {
        let window = self.update(|state, _| state.windows.remove(&ticket))?;
        Some(window.report(Instant::now(), node, slow_log))
    }

    /// Reads or changes the state of HOTKEYS. `access` also gets the current time.
    pub(crate) fn hot_keys<T>(
        &self,
        access: impl FnOnce(&mut Option<KeyTimes>, Instant) -> T,
    ) -> T {
        self.update(|state, now| access(&mut state.hot_keys, now))
    }

    fn update<T>(&self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        let result = change(state, now);
        let has_window = state.open_windows(now).next().is_some();
        self.is_on.store(has_window || state.active_hot_keys(now).is_some(), Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_ends_without_the_viewer() {
        let recorder = ActivityRecorder::default();
        assert!(recorder.start(1, Duration::from_millis(1)) && recorder.is_on());
        std::thread::sleep(Duration::from_millis(1));
        recorder.record_command(Source::default(), "get", Duration::ZERO);
        assert!(!recorder.is_on());
        assert_eq!(recorder.finish(1, NodeActivity::default(), Vec::new()).unwrap().commands, []);
    }
}
