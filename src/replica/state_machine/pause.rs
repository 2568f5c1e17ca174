//! The pause of an online resharding: a leader holds its clients' requests until the decision.
//!
//! The pause begins when a step is appended, so no client's write follows that entry. A read that
//! arrived earlier may still run, because it began while this group owned the keys. A follower
//! cannot know that, and checks the record when it runs a read.

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::reshard::Phase;

use super::context::ReplicaContext;
use super::outbox::RequestId;
use super::writes::Writes;

/// After so long, requests are refused as not executed. Their own timeout would say "unknown".
const HOLD_MS: u64 = 7_000;

#[derive(Debug, Default)]
pub(super) struct Pause {
    since_ms: Option<u64>,
    held: Vec<(RequestId, Batch)>,
}

impl Pause {
    /// Returns whether the pause has begun, and its requests have not been released yet.
    pub(super) fn is_active(&self) -> bool {
        self.since_ms.is_some() || !self.held.is_empty()
    }

    pub(super) fn hold(&mut self, request: RequestId, batch: Batch) {
        self.held.push((request, batch));
    }

    /// Refuses the requests if waiting is useless. Returns them once the pause has ended.
    #[cold]
    pub(super) fn advance(
        &mut self,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) -> Vec<(RequestId, Batch)> {
        if !cx.is_paused() {
            return std::mem::take(self).held;
        }
        let (now_ms, record) = (cx.clock.monotonic_ms(), &cx.applier.keyspace().cluster().reshard);
        let has_no_data = record.iter().any(|it| matches!(it.phase, Phase::Moved | Phase::Loading));
        self.since_ms = self.since_ms.or(Some(now_ms)).filter(|_| !has_no_data);
        if self.since_ms.is_none_or(|since_ms| now_ms >= since_ms + HOLD_MS) {
            writes.redirect_waiting(None, cx.outbox);
            for (request, _) in self.held.drain(..) {
                cx.outbox.respond(request, Err(Error::Unavailable(Unavailable::Busy)));
            }
        }
        Vec::new()
    }
}
