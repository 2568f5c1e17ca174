//! Requests that wait for their outcome, and how they hear of it.

use std::sync::Arc;

use raftkv_frontends::Error;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Duration, Instant};

use super::regulars::Client;
use super::{Driver, REQUEST_DEADLINE};
use crate::replica::{HeavyReads, Outcome, RequestId};

/// A request that is under way.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) reply: oneshot::Sender<Outcome>,
    /// What is answered when the outcome takes longer than [`Waiting::timeout`].
    pub(super) late: Error,
    pub(super) since: Instant,
    /// Who asked.
    pub(super) client: Client,
    pub(super) share: OwnedSemaphorePermit,
}

impl Waiting {
    /// Allows two more seconds per MiB of the request: a million members take seconds to apply.
    fn timeout(&self) -> Duration {
        REQUEST_DEADLINE + Duration::from_secs(2 * (self.share.num_permits() >> 20) as u64)
    }
}

impl Driver {
    pub(super) fn answer(&mut self, request: RequestId, outcome: Outcome) {
        let waiting =
            self.waiting.remove(&request).map(|Waiting { reply, client, since, .. }| {
                self.gathering.regulars.note_answer(client, since, self.now);
                reply
            });
        let waiting = waiting.or_else(|| self.blocked.remove(request));
        if let Some(reply) = waiting.or_else(|| self.administering.remove(&request)) {
            // A client that has gone does not hear of it.
            let _ = reply.send(outcome);
        }
    }

    /// Answers the requests that have waited too long. Their entries may still be committed.
    pub(super) fn answer_late(&mut self) {
        let now = self.now;
        let late = self.waiting.extract_if(|_, one| now - one.since > one.timeout());
        for (_, waiting) in late {
            let _ = waiting.reply.send(Err(waiting.late));
        }
    }

    pub(super) fn run_heavy(&mut self, heavy: HeavyReads) {
        let waiting = self.waiting.remove(&heavy.request).map(|one| (one.reply, Some(one.share)));
        let blocked = || self.blocked.remove(heavy.request).map(|reply| (reply, None));
        let Some((reply, share)) = waiting.or_else(blocked) else { return };
        self.answer_away(reply, move || {
            let _share = share;
            Ok(heavy.view.read(&heavy.reads, heavy.clock_ms))
        });
    }

    /// Answers with what takes long to find out, on another thread. Only so many are found out at
    /// once, and none that nobody waits for any more.
    pub(super) fn answer_away<T: Send + 'static>(
        &self,
        mut reply: oneshot::Sender<T>,
        answer: impl FnOnce() -> T + Send + 'static,
    ) {
        let slots = Arc::clone(&self.heavy_slots);
        tokio::spawn(async move {
            let _slot = tokio::select! {
                slot = slots.acquire_owned() => slot,
                () = reply.closed() => return,
            };
            let _ = tokio::task::spawn_blocking(move || reply.send(answer())).await;
        });
    }
}
