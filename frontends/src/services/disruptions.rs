//! Disruptions: the times at which a node cannot start writes. The store reports them, so that a
//! connection can tell a client that has given up from one that has only half-closed its socket.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// On a node that is not disrupted, no client is taken to have left before it has waited so long.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest interval between two retransmissions of TCP on Linux.
const RETRANSMISSION_MAX: Duration = Duration::from_secs(120);

/// The store's reports of its disruptions.
#[derive(Debug, Default)]
pub struct Disruptions {
    is_active: AtomicBool,
    /// When `is_active` last changed.
    changed_at: Mutex<Option<Instant>>,
    pauses: AtomicU64,
    /// Until when requests may arrive that were sent during a pause.
    retransmits_until: Mutex<Option<Instant>>,
}

impl Disruptions {
    /// Sets whether writes wait now, for a leader or after a pause.
    #[inline]
    pub fn set_active(&self, is_active: bool) {
        if self.is_active() != is_active {
            *self.changed_at.lock() = Some(Instant::now());
            self.is_active.store(is_active, Relaxed);
        }
    }

    /// Reports that the process has just been paused for so long that clients may have given up.
    pub fn note_pause(&self, length: Duration) {
        // A paused machine acknowledges no packet. The interval of a client's retransmissions
        // doubles, so the next one comes within the length of the pause.
        let mut until = self.retransmits_until.lock();
        *until = (*until).max(Some(Instant::now() + length.min(RETRANSMISSION_MAX)));
        self.pauses.fetch_add(1, Relaxed);
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Completes once a client whose input has ended is taken to have left: when the node is
    /// disrupted, or its request has waited for [`GRACE_PERIOD`]. It has `waited` so far.
    pub(crate) async fn until_left(&self, waited: Duration) {
        let deadline = tokio::time::Instant::now() + GRACE_PERIOD.saturating_sub(waited);
        while !self.is_active() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether there has been a disruption within the last `time`.
    pub(crate) fn was_active_within(&self, time: Duration) -> bool {
        self.is_active() || self.changed_at.lock().is_some_and(|at| at.elapsed() < time)
    }

    /// Returns the number of pauses so far.
    #[inline]
    pub(crate) fn pauses(&self) -> u64 {
        self.pauses.load(Relaxed)
    }

    /// Returns whether a request that arrives now may have been sent during a pause.
    pub(crate) fn expects_retransmissions(&self) -> bool {
        self.retransmits_until.lock().is_some_and(|until| Instant::now() < until)
    }
}
