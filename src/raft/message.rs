//! Raft RPC messages.
//!
//! Delivery is one-way, and the network may drop, delay, duplicate and reorder. A sender never
//! waits: a response is a message like any other. Every message carries a term, to which the rules
//! of §5.1 are applied first.

use raftkv_storage::types::{Entry, EntryId, Index, NodeId, SnapshotMeta, Term};

/// A message with its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The addressee.
    pub to: NodeId,
    /// The sender's term when it sent this. In a pre-vote, the term the sender would campaign in.
    pub term: Term,
    /// What is said.
    pub message: Message,
}

impl Envelope {
    /// Returns whether this message is the recovery mark: a `RequestRecovery` to the sender itself.
    /// [`Recovered::is_recovering`](super::Recovered::is_recovering) must be stored before the
    /// write of the same turn; the message is then stepped back into the core.
    #[must_use]
    pub fn is_recovery_mark(&self) -> bool {
        matches!(self.message, Message::RequestRecovery { .. }) && self.from == self.to
    }
}

/// Counts the rounds in which a leader proves that it still leads. Starts at zero in each term and
/// never repeats within one, so that a late answer confirms nothing newer than what it answers.
pub type Round = u64;

/// Everything one server can say to another.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// The leader replicates entries (§5.3). Never empty of meaning: without entries it probes
    /// whether `prev` matches.
    AppendEntries {
        /// The entry that stands right before `entries`.
        prev: EntryId,
        /// Entries with consecutive indexes from `prev.index + 1` on.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The log agrees with the leader's up to `matched`, and is durable up to there.
    AppendEntriesResponse {
        /// The last index that is known to agree.
        matched: Index,
    },
    /// The log has no entry `prev`. The hint lets the leader skip a whole term at a time (§5.3,
    /// end).
    AppendEntriesRejected {
        /// The `prev.index` that was refused; identifies the request that this answers.
        rejected: Index,
        /// The highest entry of the follower at or before `rejected` that might agree with the
        /// leader's log.
        hint: EntryId,
    },
    /// The leader is alive, and asks whether it still leads (thesis §6.4). Says nothing of the log
    /// but what is committed, so the answer never waits for a disk.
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
        /// As in the request.
        round: Round,
        /// The last index of the follower's log; the leader sees from it that messages were lost.
        last: Index,
        /// The lease grant (thesis §6.4.1): for this many microseconds the sender votes only in a
        /// leadership transfer. Zero if it grants no lease.
        pledge_us: u64,
    },
    /// Leadership transfer: the receiver must start an election at once (thesis §3.10).
    TimeoutNow,
    /// A follower has lost what it acknowledged, and does not vote until it knows that it has all
    /// of it back.
    RequestRecovery {
        /// Names this life of the follower.
        nonce: u64,
        /// The last index of its log now.
        last: Index,
    },
    /// The answer to `RequestRecovery`: whatever the follower can have acknowledged stands at or
    /// below `last`, if it is committed or ever will be.
    RequestRecoveryResponse {
        /// As in the request.
        nonce: u64,
        /// The last index of the leader's log, at a moment after the follower started.
        last: Index,
    },
    /// A follower has reads: how far must its log be committed for them (thesis §6.4)?
    RequestReadIndex {
        /// Identifies the request.
        nonce: u64,
    },
    /// The answer to `RequestReadIndex`.
    RequestReadIndexResponse {
        /// As in the request.
        nonce: u64,
        /// The follower has everything that was committed when it asked, and knows now that its log
        /// is committed up to here. Zero: it will not be as far soon, and clients had better ask
        /// the leader.
        index: Index,
    },
    /// The leader's log no longer reaches back far enough; the follower takes the leader's snapshot
    /// instead (§7). The core says and hears only that; the bytes travel outside of it, and this is
    /// stepped at the receiver when they have arrived whole and verified.
    InstallSnapshot {
        /// What the snapshot contains.
        meta: SnapshotMeta,
    },
    /// The snapshot is in place and durable, or the log already had what it contains.
    InstallSnapshotResponse {
        /// The last index known to agree with the leader.
        matched: Index,
    },
}
