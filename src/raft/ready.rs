//! `Ready`: the effects of one event-loop iteration, which the caller must carry out.
//!
//! | Field | Action |
//! |---|---|
//! | `messages` | send at once; they do not depend on our disk |
//! | `write` | append, then fsync once |
//! | `promises` | send in order, once `write` and all earlier writes are durable |
//! | `committed` | apply in order |
//! | `reads` | serve after `committed`, which ensures applied ≥ read index |
//! | `refused` | redirect these follower reads to the leader |
//! | `leased` | serve like `reads`, but only if the lease still holds |

use raftkv_types::{Entry, HardState, SnapshotMeta};

use crate::message::Envelope;

/// Identifies a pending read. The caller chooses it, and the core returns it unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The effects of one turn (event-loop iteration) of the core.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ready {
    /// To be sent at once, in order.
    pub messages: Vec<Envelope>,
    /// To be made durable.
    pub write: Write,
    /// Messages sent after fsync: votes, vote requests and acknowledgements. Send them in order
    /// once `write` and all earlier writes are durable. One addressed to this server (a candidate's
    /// own vote, or the receipt for a term or vote) is stepped back into the core instead.
    pub promises: Vec<Envelope>,
    /// To be applied, in order. An installed snapshot (`write.snapshot`) comes before them.
    pub committed: Vec<Entry>,
    /// Reads that may be answered once `committed` has been applied.
    pub reads: Vec<ReadId>,
    /// Follower reads that must be retried at the leader ([`Raft::read_anywhere`]).
    ///
    /// [`Raft::read_anywhere`]: super::Raft::read_anywhere
    pub refused: Vec<ReadId>,
    /// Lease reads. Update the time, and serve them like `reads` only if [`Raft::has_lease`] still
    /// holds. Otherwise submit them again.
    ///
    /// [`Raft::has_lease`]: super::Raft::has_lease
    pub leased: Vec<ReadId>,
}

/// State that must be durable before the turn's [`Ready::promises`] are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Write {
    /// A snapshot that replaces the log and the state machine's state; store it before `entries`. A
    /// snapshot received in this turn but not named here is unused, and its file may be deleted.
    pub snapshot: Option<SnapshotMeta>,
    /// The new term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. The first one's index may be at or below the log's last: it replaces the
    /// tail from there.
    pub entries: Vec<Entry>,
    /// Whether this write completes recovery from log loss. Once it is durable, a restart need not
    /// set [`Recovered::is_recovering`](crate::Recovered::is_recovering).
    pub recovered: bool,
}

impl Write {
    /// Returns whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none()
            && self.hard_state.is_none()
            && self.entries.is_empty()
            && !self.recovered
    }
}
