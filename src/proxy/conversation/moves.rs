//! The time of a planned move: one from a node that still answers to a better one.

use crate::nodes::Rank;

/// A planned move waits this long for the request in flight, and then settles it on the new node.
/// A subscriber waits as long, because a node looks unfit between its probes around an election.
const GRACE_MS: u64 = 250;
/// After a client has been behind with its reading, its node may have further output for so long.
const CATCH_UP_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct MovePlan {
    /// Since when the node has not been the best one, and since when it has been unfit.
    outranked_ms: Option<u64>,
    unfit_ms: Option<u64>,
    /// When the client last had too many unread replies.
    congested_ms: Option<u64>,
}

impl MovePlan {
    pub(super) fn set_rank(&mut self, rank: Rank, now_ms: u64) {
        self.outranked_ms = (rank != Rank::Best).then(|| self.outranked_ms.unwrap_or(now_ms));
        self.unfit_ms = (rank == Rank::Unfit).then(|| self.unfit_ms.unwrap_or(now_ms));
    }

    pub(super) fn note_congestion(&mut self, now_ms: u64) {
        self.congested_ms = Some(now_ms);
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.outranked_ms.is_some()
    }

    /// Returns when a client should move, if at all. `is_busy` means that it awaits replies.
    pub(super) fn due_at_ms(&self, is_subscriber: bool, is_busy: bool) -> Option<u64> {
        // Every node delivers messages. While a subscriber moves, PUBLISH would miscount it.
        let since_ms = if is_subscriber { self.unfit_ms? } else { self.outranked_ms? };
        if !is_subscriber && !is_busy {
            return Some(since_ms);
        }
        // The next node may lack the messages or the replies that this one has not yet sent.
        let caught_up_ms = self.congested_ms.map_or(0, |at_ms| at_ms + CATCH_UP_MS);
        Some(caught_up_ms.max(since_ms + GRACE_MS))
    }
}
