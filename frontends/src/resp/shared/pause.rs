//! CLIENT PAUSE state: delays all data commands, or only writes, until a deadline.
//!
//! It affects only this node's RESP clients. Session commands still run, so PING keeps working as a
//! health check.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The longest pause. A longer one lasts until CLIENT UNPAUSE.
const CENTURY_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1000;

#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    only_writes: bool,
}

/// Holds batches back while a pause is active.
#[derive(Debug, Default)]
pub(crate) struct PauseGate(watch::Sender<Option<Pause>>);

impl PauseGate {
    /// Returns the number of clients that are held back.
    pub(crate) fn waiting(&self) -> usize {
        self.0.receiver_count()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.0.borrow().is_some_and(|pause| pause.until > Instant::now())
    }

    /// Waits until a batch may run. `writes` is called only during a pause.
    pub(crate) async fn wait(&self, writes: impl Fn() -> bool) {
        let is_held = |pause: &Option<Pause>| {
            pause.filter(|pause| !pause.only_writes || writes()).map(|pause| pause.until)
        };
        if is_held(&self.0.borrow()).is_none() {
            return;
        }
        let mut changes = self.0.subscribe();
        loop {
            let Some(until) = is_held(&changes.borrow_and_update()) else { return };
            tokio::select! {
                () = sleep_until(until) => return,
                _ = changes.changed() => {}
            }
        }
    }

    /// Starts a pause. A pause in progress only becomes longer or stricter.
    pub(crate) fn begin(&self, milliseconds: u64, only_writes: bool) {
        let until = Instant::now() + Duration::from_millis(milliseconds.min(CENTURY_MS));
        self.0.send_modify(|pause| {
            let now = Instant::now();
            let earlier = pause.filter(|pause| pause.until > now);
            *pause = Some(Pause {
                until: earlier.map_or(until, |earlier| earlier.until.max(until)),
                only_writes: only_writes && earlier.is_none_or(|earlier| earlier.only_writes),
            });
        });
    }

    /// CLIENT UNPAUSE.
    pub(crate) fn end(&self) {
        self.0.send_replace(None);
    }
}
