//! The large replies that a leader has offered, until their followers fetch or discard them.
//!
//! Most share their strings with the keyspace. The rest have a separate budget, to avoid deadlock:
//! a forwarded request could wait for the leader's working memory while it holds the follower's.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use raftkv_replica::router::{Frame, ToFollower};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::types::NodeId;
use raftkv_support::task;

use super::events::{Downstream, Offer};
use crate::connection::responses::lock;

/// Replies up to this size, plus `SENT_BYTES_PER_COMMAND` for each command, are sent without an
/// offer. They are too small to need a reservation of working memory.
const SENT_BYTES_MAX: usize = 32 << 10;
const SENT_BYTES_PER_COMMAND: usize = 160;

/// The follower, and the link and sequence number of the frame with the offer.
pub(super) type Key = (NodeId, u64, u64);

#[derive(Debug)]
struct Kept {
    replies: Vec<Reply>,
    bytes: usize,
    /// The replies' share of [`Offered::budget`].
    share: Reservation,
    /// An empty reservation of the node's working memory, for the transfer.
    transfer: Reservation,
}

#[derive(Debug)]
pub(super) struct Offered {
    kept: Mutex<BTreeMap<Key, Kept>>,
    budget: Arc<WorkingMemory>,
}

impl Offered {
    pub(super) fn new() -> Self {
        Self { kept: Mutex::default(), budget: WorkingMemory::new(usize::MAX).into() }
    }

    /// Replaces a response with large replies by an offer. If the offered replies then own more
    /// than `bytes_max`, drops the largest.
    pub(super) fn replace_if_large(
        &self,
        to: NodeId,
        frame: &mut Frame<Downstream>,
        bytes_max: usize,
        working_memory: &Arc<WorkingMemory>,
    ) {
        let Downstream::Message(ToFollower::Response { tag, applied, outcome: Ok(replies) }) =
            &mut frame.message
        else {
            return;
        };
        let bytes = replies.iter().map(Reply::bytes).sum();
        if bytes <= SENT_BYTES_MAX + SENT_BYTES_PER_COMMAND * replies.len() {
            return;
        }
        let (replies, offer) =
            (std::mem::take(replies), Offer { tag: *tag, applied: *applied, bytes });
        frame.message = Downstream::Offer(offer);
        let (share, transfer) = (Reservation::new(&self.budget), Reservation::new(working_memory));
        share.hold(&replies);
        let mut kept = lock(&self.kept);
        kept.insert((to, frame.link, frame.sequence), Kept { replies, bytes, share, transfer });
        while self.budget.used() > bytes_max
            && let owners = kept.iter().filter(|(_, it)| !it.share.is_empty())
            && let Some((_, largest)) = owners.map(|(key, it)| (it.bytes, *key)).max()
        {
            free(kept.remove(&largest).map(|it| it.replies));
        }
    }

    /// Takes replies, which then count as working memory. Returns `None` if they were dropped.
    pub(super) fn take(&self, key: Key) -> Option<(Vec<Reply>, Reservation)> {
        let Kept { replies, transfer, .. } = lock(&self.kept).remove(&key)?;
        transfer.hold(&replies);
        Some((replies, transfer))
    }

    pub(super) fn clear(&self, to: NodeId) {
        let mut kept = lock(&self.kept);
        let dropped = kept.extract_if(.., |key, _| key.0 == to).map(|(_, it)| it.replies);
        dropped.for_each(free);
    }
}

/// Drops replies on a worker thread, because millions of elements would stall the event loop.
pub(super) fn free(large: impl Send + 'static) {
    drop(task::spawn_blocking(move || drop(large)));
}
