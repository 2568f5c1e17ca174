//! CLIENT PAUSE state: delays all data commands, or only writes, until a deadline.
//!
//! It holds this node's RESP and HTTP clients. Session commands still run, so PING keeps working as
//! a health check.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The longest pause. A longer one lasts until CLIENT UNPAUSE.
const CENTURY_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1000;

#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    only_writes: bool,
    /// Whether all members have it, so that a member that starts must take it over.
    is_cluster_wide: bool,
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
                is_cluster_wide: earlier.is_some_and(|earlier| earlier.is_cluster_wide),
            });
        });
    }

    /// Records that all members have the current pause.
    pub(crate) fn set_cluster_wide(&self) {
        self.0.send_modify(|pause| pause.iter_mut().for_each(|it| it.is_cluster_wide = true));
    }

    /// Returns the remaining milliseconds of a pause of all members, and whether reads go on.
    pub(crate) fn rest_of_cluster_pause(&self) -> Option<(u128, bool)> {
        let pause = self.0.borrow().filter(|pause| pause.is_cluster_wide)?;
        Some((pause.until.checked_duration_since(Instant::now())?.as_millis(), pause.only_writes))
    }

    /// CLIENT UNPAUSE.
    pub(crate) fn end(&self) {
        self.0.send_replace(None);
    }
}
