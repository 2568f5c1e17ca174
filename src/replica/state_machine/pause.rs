//! The pause of an online resharding: a leader holds its clients' requests until the decision.
//!
//! The pause begins when a step is appended, so no client's write follows that entry. A read that
//! arrived earlier may still run, because it began while this group owned the keys. A follower
//! cannot know that, and checks the record when it runs a read.
//!
//! The leader of a new cluster holds requests here too, while it waits for the other founders. So
//! does a leader whose next entry has panicked, until it has applied the skip entry, and a leader
//! that has yet to apply the entry with which it raises an old feature level.

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::reshard::Phase;

use super::context::ReplicaContext;
use super::outbox::{Outbox, RequestId};
use super::writes::Writes;

/// A request that has waited so long is refused as not executed. Many clients time out after two
/// to five seconds and then resend, so that a write which was still held would run twice.
const HOLD_MS: u64 = 1_800;

/// A request, with the monotonic time of its arrival.
type Held = (RequestId, Batch, u64);

#[derive(Debug, Default)]
pub(super) struct Pause {
    since_ms: Option<u64>,
    held: Vec<Held>,
}

impl Pause {
    /// Returns whether the pause has begun, and its requests have not been released yet.
    pub(super) fn is_active(&self) -> bool {
        self.since_ms.is_some() || !self.held.is_empty()
    }

    pub(super) fn hold(&mut self, request: Held) {
        self.held.push(request);
    }

    pub(super) fn held(&mut self, request: RequestId) -> Option<&mut Batch> {
        self.held.iter_mut().find(|held| held.0 == request).map(|held| &mut held.1)
    }

    /// Refuses a request whose client has left, if it is held here.
    pub(super) fn withdraw(&mut self, request: RequestId, outbox: &mut Outbox) {
        if self.held.extract_if(.., |held| held.0 == request).next().is_some() {
            outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        }
    }

    /// Refuses the requests if waiting is useless. Returns them once the pause has ended.
    #[cold]
    pub(super) fn advance(
        &mut self,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) -> Vec<Held> {
        if !cx.is_paused() {
            return std::mem::take(self).held;
        }
        let (now_ms, record) = (cx.clock.monotonic_ms(), &cx.applier.keyspace().cluster().reshard);
        let has_no_data = record.iter().any(|it| matches!(it.phase, Phase::Moved | Phase::Loading));
        let is_over = |since_ms| has_no_data || now_ms >= since_ms + HOLD_MS;
        if is_over(*self.since_ms.get_or_insert(now_ms)) {
            writes.redirect_waiting(None, cx.outbox);
        }
        self.since_ms.take_if(|_| has_no_data);
        for (request, ..) in self.held.drain(..self.held.partition_point(|it| is_over(it.2))) {
            cx.outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
        }
        Vec::new()
    }
}
