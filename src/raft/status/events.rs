//! Election events: why a campaign began, a vote was refused, or a leader stepped down.
//!
//! The core cannot log, so it queues these for its caller. They never affect a decision.

use std::fmt;
use std::hash::{Hash, Hasher};

use crate::{EntryId, NodeId, Raft, RoleState, Term};

/// The most events that wait for the caller. Further ones are dropped.
const EVENTS_MAX: usize = 64;

/// A step of an election that an operator may want explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionEvent {
    /// This server has begun a pre-vote.
    PreVote(Cause),
    /// This server has become a candidate in this term.
    Campaign(Term, Cause),
    /// This server has refused or ignored a request for its vote.
    Refused {
        /// The sender of the request.
        candidate: NodeId,
        /// Whether the request was a pre-vote.
        is_pre_vote: bool,
        /// The first rule that the request has failed.
        reason: Refusal,
    },
    /// This server has stepped down, because no majority has answered it (check-quorum).
    QuorumLost,
    /// This leader gives up leadership because of a fault.
    Unfit {
        /// The fault.
        reason: Unfitness,
        /// The target of the leadership transfer; `None` if the server has stepped down instead.
        successor: Option<NodeId>,
    },
}

/// Why a leader that passes check-quorum gives up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unfitness {
    /// Its disk has no space for the log.
    DiskFull,
    /// Its disk completes no sync.
    DiskHung,
    /// Its log cannot grow, because snapshots fail or its disk does not keep up.
    DiskOverloaded,
    /// Too few of the followers that it reaches can sync.
    NoDurableQuorum,
    /// This follower cannot connect to it.
    UnreachableFrom(NodeId),
    /// Its syncs take much longer than another voter needs for a commit.
    SlowDisk,
    /// Its process waits for a CPU much longer than another voter's.
    SlowCpu,
    /// Its round trips to a majority take much longer than another voter's.
    SlowNetwork,
}

/// Why a server campaigns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// It has heard from no leader since it started.
    #[default]
    NoLeader,
    /// This leader has been silent for the given number of milliseconds.
    Timeout(NodeId, u64),
    /// The connection from this leader has closed.
    Disconnected(NodeId),
    /// This leader has transferred its leadership.
    Transfer(NodeId),
    /// It was the leader, and has heard from no successor.
    SteppedDown,
    /// Its election in this term has timed out with no known winner.
    NoWinner(Term),
}

/// Why a server does not vote for a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The request is for this term, which is over (§5.1).
    StaleTerm(Term),
    /// This leader, which may be the server itself, is alive (thesis §4.2.3).
    LiveLeader(NodeId),
    /// The candidate's log is less up-to-date (§5.4.1).
    LogBehind {
        /// The candidate's last entry.
        theirs: EntryId,
        /// This server's last entry.
        ours: EntryId,
    },
    /// This server has already voted for the given candidate in this term (§5.2).
    AlreadyVoted(NodeId),
    /// This server's lease grant has not expired (thesis §6.4.1).
    LeaseGranted,
    /// This server has lost entries, and has not caught up yet.
    Recovering,
    /// This server is empty, and does not know yet whether the cluster exists.
    Bootstrapping,
    /// The candidate was removed from the cluster.
    Removed,
    /// This server has just started, and waits for a peer with a more recent log to campaign.
    BetterCandidate,
    /// This server is still syncing a term or vote, so an election is in progress.
    Syncing,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("no leader has been heard from since this node started"),
            Self::Timeout(leader, ms) => {
                write!(f, "election timeout: no message from leader {leader} for {ms} ms")
            }
            Self::Disconnected(leader) => {
                write!(f, "the connection from leader {leader} has closed")
            }
            Self::Transfer(leader) => {
                write!(f, "leader {leader} has requested a leadership transfer")
            }
            Self::SteppedDown => {
                f.write_str("this node has stepped down, and has heard from no successor")
            }
            Self::NoWinner(term) => write!(f, "the election for term {term} has timed out"),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaleTerm(term) => write!(f, "the request is for term {term}, which is stale"),
            Self::LiveLeader(leader) => write!(f, "leader {leader} is still alive"),
            Self::LogBehind { theirs, ours } => write!(
                f,
                "the candidate's log is behind: it ends at index {} of term {}, and this node's at \
             index {} of term {}",
                theirs.index, theirs.term, ours.index, ours.term
            ),
            Self::AlreadyVoted(other) => write!(f, "already voted for {other} in this term"),
            Self::LeaseGranted => {
                f.write_str("the lease granted to the last leader has not expired")
            }
            Self::Recovering => f.write_str("this node is recovering lost entries"),
            Self::Bootstrapping => {
                f.write_str("this node is empty, and has not heard from all peers")
            }
            Self::Removed => f.write_str("the candidate was removed from the cluster"),
            Self::BetterCandidate => {
                f.write_str("waiting for a peer with a more recent log to campaign")
            }
            Self::Syncing => f.write_str("this node is still syncing its term or vote"),
        }
    }
}

impl fmt::Display for Unfitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull => f.write_str("the disk is full"),
            Self::DiskHung => f.write_str("the disk hangs"),
            Self::DiskOverloaded => f.write_str("snapshots fail, or the disk does not keep up"),
            Self::NoDurableQuorum => f.write_str("too few of the reachable followers can sync"),
            Self::UnreachableFrom(peer) => {
                write!(f, "node {peer} cannot connect to this node's gRPC port")
            }
            Self::SlowDisk => f.write_str("this node's disk is slow"),
            Self::SlowCpu => f.write_str("this node is slow, because it has to wait for a CPU"),
            Self::SlowNetwork => f.write_str("this node's network is slow"),
        }
    }
}

/// The queued events, and what is needed to explain the next campaign.
#[derive(Clone, Debug, Default)]
pub(crate) struct Events {
    queue: Vec<ElectionEvent>,
    pub(crate) cause: Cause,
}

/// Events affect no decision, so servers that differ only in them have the same hash.
impl Hash for Events {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Events {
    pub(crate) fn push(&mut self, event: ElectionEvent) {
        if self.queue.len() < EVENTS_MAX {
            self.queue.push(event);
        }
    }

    /// Adds a tick to the time since the leader was last heard from.
    pub(crate) fn tick(&mut self, tick_us: u64) {
        if let Cause::Timeout(_, silent_ms) = &mut self.cause {
            *silent_ms = silent_ms.saturating_add(tick_us / 1_000);
        }
    }
}

impl Raft {
    /// Takes the election events since the last call, oldest first. At most 64 are kept.
    pub fn take_election_events(&mut self) -> Vec<ElectionEvent> {
        std::mem::take(&mut self.events.queue)
    }

    /// Records that a request for a vote was refused or ignored.
    pub fn note_refusal(&mut self, candidate: NodeId, is_pre_vote: bool, reason: Refusal) {
        self.events.push(ElectionEvent::Refused { candidate, is_pre_vote, reason });
    }

    /// Records that this leader gives up leadership because of a fault.
    pub fn note_unfit(&mut self, reason: Unfitness, successor: Option<NodeId>) {
        self.events.push(ElectionEvent::Unfit { reason, successor });
    }

    /// Returns why a request for a vote in `term`, by a log that ends with `last`, was refused.
    pub(crate) fn explain_refusal(&self, is_pre_vote: bool, term: Term, last: EntryId) -> Refusal {
        let ours = self.log.last();
        let leader = match self.role {
            RoleState::Follower { leader } => leader,
            _ => Some(self.id),
        };
        if let Some(leader) = leader.filter(|_| self.has_live_leader()) {
            Refusal::LiveLeader(leader)
        } else if term < self.term() || is_pre_vote && term == self.term() {
            Refusal::StaleTerm(term)
        } else if self.is_recovering() {
            Refusal::Recovering
        } else if last < ours {
            Refusal::LogBehind { theirs: last, ours }
        } else if let Some(vote) = self.hard_state.vote.filter(|_| term == self.term()) {
            Refusal::AlreadyVoted(vote)
        } else if is_pre_vote && self.is_syncing_vote() {
            Refusal::Syncing
        } else {
            Refusal::LeaseGranted
        }
    }
}
