//! Offers: large replies that the leader keeps until this follower has memory to fetch them.
//!
//! Their requests have run, so they get memory before requests that have not. A reply is fetched
//! only when its client has taken all earlier ones. The connection then holds the memory, and is
//! closed if it reads nothing while others wait.

use std::collections::VecDeque;
use std::time::Duration;

use raftkv_replica::router::Frame;
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::types::NodeId;
use raftkv_transport::forward::Offer;
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) leader: NodeId,
    pub(super) offer: Frame<Offer>,
    pub(super) reservation: Reservation,
    /// When the first attempt to reserve memory for this offer failed.
    pub(super) since: Option<Instant>,
}

/// Whether an offer's memory was reserved, must be waited for, or will not be granted.
pub(super) enum Grant {
    Now,
    Later,
    Never,
}

#[derive(Debug, Default)]
pub(super) struct Offers {
    queue: VecDeque<Waiting>,
    /// Whether an offer waits for memory, and not only for its client.
    pub(super) lacks_memory: bool,
    /// When an offer last got memory after a wait.
    advanced_at: Option<Instant>,
}

impl Offers {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.queue.push_back(waiting);
    }

    /// Takes all offers, oldest first, so that they can try again.
    pub(super) fn take_all(&mut self) -> VecDeque<Waiting> {
        self.lacks_memory = false;
        std::mem::take(&mut self.queue)
    }

    /// Reserves memory for an offer. Gives up if no offer has been granted memory for `timeout`.
    pub(super) fn reserve(
        &mut self,
        waiting: &mut Waiting,
        budget: &WorkingMemory,
        timeout: Duration,
    ) -> Grant {
        let (bytes, now) = (waiting.offer.message.bytes, Instant::now());
        // A small offer may overtake waiting ones: no reservation takes over 7/8 of the limit.
        let may_start = !self.lacks_memory || bytes <= budget.limit() / 8;
        if may_start && waiting.reservation.try_reserve(bytes, self.lacks_memory) {
            if waiting.since.is_some() {
                self.advanced_at = Some(now);
            }
            return Grant::Now;
        }
        let since = *waiting.since.get_or_insert(now);
        if now - self.advanced_at.map_or(since, |at| at.max(since)) >= timeout {
            return Grant::Never;
        }
        self.lacks_memory = true;
        Grant::Later
    }
}
