//! Raft RPC messages.
//!
//! Delivery is one-way, and the network may drop, delay, duplicate and reorder. A sender never
//! waits: a response is a message like any other. Every message carries a term, to which the rules
//! of §5.1 are applied first.

pub mod notation;

use raftkv_types::{Entry, EntryId, Index, NodeId, SnapshotMeta, Term};

/// A message with its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term when it sent this. In a pre-vote, the term the sender would campaign in.
    pub term: Term,
    /// The request or response.
    pub message: Message,
}

impl Envelope {
    /// Returns whether this message is the recovery mark: a `RequestRecovery` to the sender itself.
    /// [`Recovered::is_recovering`](crate::Recovered::is_recovering) must be stored before the
    /// write of the same turn; the message is then stepped back into the core.
    #[must_use]
    pub fn is_recovery_mark(&self) -> bool {
        matches!(self.message, Message::RequestRecovery { .. }) && self.from == self.to
    }
}

/// The number of a ReadIndex round, in which a leader confirms its leadership. A leader counts its
/// rounds from zero. In a message, the count is added to a multiple of the leader's term, so that
/// the rounds of different terms have different numbers. Followers only echo the number.
pub type Round = u64;

/// How many round numbers each term has.
pub(crate) const ROUNDS_PER_TERM: u64 = 1 << 40;

/// Returns the number that a term's round zero has in messages. Numbers repeat after 2^24 terms.
pub(crate) fn first_round(term: Term) -> Round {
    term.wrapping_mul(ROUNDS_PER_TERM)
}

/// A request or response between two servers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A candidate asks for a vote (§5.2); with `pre`, a server asks whether it would get one
    /// (thesis §9.6). A pre-vote changes nothing at either end.
    RequestVote {
        /// Whether this is a pre-vote.
        pre: bool,
        /// The candidate's last entry: the up-to-date check of §5.4.1.
        last: EntryId,
        /// Whether the leader itself asked for this election (thesis §3.10).
        transfer: bool,
    },
    /// The answer to `RequestVote`.
    RequestVoteResponse {
        /// As in the request.
        pre: bool,
        /// Whether the vote was given.
        granted: bool,
    },
    /// The leader replicates entries (§5.3). Without entries, it is a probe of whether `prev`
    /// matches.
    AppendEntries {
        /// The entry that precedes `entries`: Figure 2's `prevLogIndex` and `prevLogTerm`.
        prev: EntryId,
        /// Entries with consecutive indexes from `prev.index + 1` on.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// AppendEntries succeeded: the follower's log durably matches the leader's up to `matched`.
    AppendEntriesResponse {
        /// The last index known to match the leader's log.
        matched: Index,
    },
    /// AppendEntries failed the consistency check: the follower's log lacks `prev`. The hint lets
    /// the leader skip a whole term at a time (end of §5.3).
    AppendEntriesRejected {
        /// The `prev.index` that was refused; identifies the request that this answers. Zero if the
        /// request had a stale term.
        rejected: Index,
        /// The highest entry of the follower at or before `rejected` that might agree with the
        /// leader's log.
        hint: EntryId,
    },
    /// Resets the follower's election timer, and asks it to confirm the leader's term
    /// (thesis §6.4). Carries no entries, so the response need not wait for a log write.
    Heartbeat {
        /// The last committed entry that this follower is known to hold; zero if there is none.
        /// Its term is zero if the leader has compacted the entry.
        commit: EntryId,
        /// The newest read round that this heartbeat can confirm.
        round: Round,
    },
    /// The answer to `Heartbeat`: at the moment of sending, the leader's term was still the newest
    /// this server knew.
    HeartbeatResponse {
        /// As in the request, or zero if the request had a stale term.
        round: Round,
        /// The last index of the follower's log; the leader sees from it that messages were lost.
        last: Index,
        /// The lease grant (thesis §6.4.1): for this many microseconds the sender votes only in a
        /// leadership transfer. Zero if it grants no lease.
        pledge_us: u64,
    },
    /// Leadership transfer: the receiver must start an election at once (thesis §3.10).
    TimeoutNow,
    /// A follower reports that it may have lost acknowledged entries, and asks how far it must
    /// catch up before it votes again.
    RequestRecovery {
        /// Identifies this recovery attempt, so that a response to an earlier one is ignored.
        nonce: u64,
        /// The last index of its log now.
        last: Index,
    },
    /// The answer to `RequestRecovery`. Any entry that the follower acknowledged before the loss,
    /// and that is or will be committed, is at or below `last`.
    RequestRecoveryResponse {
        /// As in the request.
        nonce: u64,
        /// The leader's last log index when it handled the request.
        last: Index,
    },
    /// A follower asks for the read index of its pending reads (thesis §6.4).
    RequestReadIndex {
        /// Identifies the request. A consecutive nonce also confirms the leader's term.
        nonce: u64,
    },
    /// The answer to `RequestReadIndex`.
    RequestReadIndexResponse {
        /// As in the request.
        nonce: u64,
        /// The read index: it covers all entries committed before the request, and the follower has
        /// them or was sent them. Zero is a refusal: retry the reads at the leader.
        index: Index,
    },
    /// The leader sends its snapshot, because it has compacted entries that the follower needs
    /// (§7). The core handles only the metadata. The caller transfers the data, and steps this
    /// message at the receiver once the data is complete and verified.
    InstallSnapshot {
        /// The snapshot's last included entry and configuration.
        meta: SnapshotMeta,
    },
    /// The snapshot is installed and durable, or the follower already had the entries it covers.
    InstallSnapshotResponse {
        /// The last index known to agree with the leader.
        matched: Index,
    },
}
