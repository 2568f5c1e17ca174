//! The changes of local counts that one peer has not been sent yet.

use raftkv_storage::types::NodeId;

use super::counts::{Count, Counts, ENTRY_BYTES, Topic};

/// Subscribers to a longer name are counted only on their own node.
pub const SHARED_NAME_BYTES_MAX: usize = 64 << 10;
/// A larger backlog is dropped, and the peer is sent the whole table instead.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// A batch of counts for a peer, to be applied in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Update {
    /// Whether the peer must first forget the sender's earlier counts.
    pub is_reset: bool,
    /// The new values.
    pub counts: Vec<Count>,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) peer: Option<NodeId>,
    /// `None` if the peer needs the whole table.
    backlog: Option<Vec<Count>>,
    backlog_bytes: usize,
    /// The version of the local table that the peer has acknowledged.
    pub(super) acknowledged: u64,
    /// Whether the peer has missed a deadline. Subscribers do not wait for such a peer.
    pub(super) is_lagging: bool,
}

impl Outbox {
    pub(super) fn new(peer: Option<NodeId>) -> Self {
        Self { peer, ..Self::default() }
    }

    pub(super) fn push(&mut self, count: &Count) {
        let Some(backlog) = &mut self.backlog else { return };
        backlog.push(count.clone());
        self.backlog_bytes += ENTRY_BYTES + count.name.len();
        if self.backlog_bytes > BACKLOG_BYTES_MAX {
            self.backlog = None;
        }
    }

    /// Takes the next update. A lagging peer gets one even without changes, as a probe.
    pub(super) fn take(&mut self, local: &Counts) -> Option<Update> {
        let backlog = self.backlog.replace(Vec::new());
        self.backlog_bytes = 0;
        let is_reset = backlog.is_none();
        let mut counts = match backlog {
            Some(counts) if counts.is_empty() && !self.is_lagging => return None,
            Some(counts) => counts,
            None => Topic::ALL.into_iter().flat_map(|topic| local.iter(topic)).collect(),
        };
        counts.retain(|count| count.name.len() <= SHARED_NAME_BYTES_MAX);
        Some(Update { is_reset, counts })
    }
}
