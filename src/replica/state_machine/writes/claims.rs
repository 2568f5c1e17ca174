//! Clients blocked in `XREADGROUP CLAIM`, which also wait for a pending entry to become idle.
//!
//! Time passes without a log entry, and a change of a group's pending entries marks no key as
//! changed. So the leader polls their groups, and repeats the first attempt of a client that has
//! something to claim.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::waits::{BlockedCall, WaitQueue};

use crate::state_machine::outbox::RequestId;

/// The interval between two polls.
const POLL_MS: u64 = 10;

/// The queued clients with a `CLAIM` option.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The minimum idle time of each client, in milliseconds.
    queues: BTreeMap<WaitQueue, BTreeMap<RequestId, u64>>,
    polled_ms: u64,
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Adds a client, if its call claims entries.
    pub(super) fn insert(&mut self, request: RequestId, blocked: &BlockedCall) {
        let Some(min_idle_ms) = blocked.call.min_idle_ms() else { return };
        for queue in blocked.queues() {
            self.queues.entry(queue).or_default().insert(request, min_idle_ms);
        }
    }

    pub(super) fn remove(&mut self, request: RequestId, queue: &WaitQueue) {
        let Some(clients) = self.queues.get_mut(queue) else { return };
        clients.remove(&request);
        if clients.is_empty() {
            self.queues.remove(queue);
        }
    }

    /// Returns the clients to retry: the longest-waiting ones, at most one per idle entry.
    pub(super) fn poll(&mut self, keyspace: &Keyspace, now_ms: u64) -> BTreeSet<RequestId> {
        let mut due = BTreeSet::new();
        if self.is_empty() || now_ms.abs_diff(self.polled_ms) < POLL_MS {
            return due;
        }
        self.polled_ms = now_ms;
        for (queue, clients) in &self.queues {
            let mut idle = keyspace.idle_times(queue, now_ms, clients.len()).into_iter().peekable();
            for (request, min_idle_ms) in clients {
                if idle.next_if(|idle_ms| idle_ms >= min_idle_ms).is_some() {
                    due.insert(*request);
                }
            }
        }
        due
    }
}
