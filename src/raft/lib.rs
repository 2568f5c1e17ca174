//! Raft consensus, in the order of the paper.
//!
//! Several servers hold the same log of commands, and each applies it in order to a state machine,
//! so all pass through the same states. Raft is the agreement on that log. It is described by
//! Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm (extended version)*,
//! 2014, "the paper" here, and in Ongaro's thesis, *Consensus: Bridging Theory and Practice*, 2014.
//! `docs/internals/learning-raft.md` is a guided tour of this module.
//!
//! # The idea
//!
//! One server at a time is the **leader**. It appends commands to its log, and the followers copy
//! that log. Once an entry of the leader's term is on a majority it is **committed**, with all
//! entries before it: it will be in the log of every future leader, and may be applied.
//!
//! Time is divided into numbered **terms**. Each begins with an election and has at most one
//! leader. Every message carries a term, and a server that sees a higher one becomes a follower
//! (§5.1). Terms are the logical clock that exposes stale messages, leaders and votes.
//!
//! Safety rests on two rules. *Any two majorities share a server*, so for each committed entry, one
//! of a leader's voters holds it. And *a server votes only for a log at least as up-to-date as its
//! own* (§5.4.1), so the leader holds it too.
//!
//! # Files
//!
//! | Module | Section | Subject |
//! |---|---|---|
//! | [`message`] | Figure 2 | RPC messages, and their text form |
//! | `election` | §5.2, §5.4.1 | leader election, pre-vote, check-quorum, leadership transfer |
//! | `replication` | §5.3, §5.4.2, §7 | log replication, the commit rule, InstallSnapshot |
//! | `leader` | Figure 2 | the state that only a leader has |
//! | `log` | §5.3 | the in-memory log |
//! | `membership` | §6, thesis chapter 4 | configurations, quorums and membership changes |
//! | `read` | §8, thesis §6.4 | ReadIndex on the leader and on followers, and leader leases |
//! | `recovery` | | corrupt, lost or rolled-back disks; whether an empty server founds a cluster |
//! | [`ready`], `status` | | output: effects, introspection and election events |
//! | `options` | | input: timeouts and limits |
//!
//! A folder's `mod.rs` has the rules of the paper, and the files beside it have the extensions.
//! Each protocol file follows one exchange in order: request, handler, response. `tests/scenarios`
//! in this crate shows the exchanges message by message; start with `election.txt`.
//!
//! # Differences from Figure 2
//!
//! A heartbeat is a separate message rather than an empty AppendEntries, so its response need not
//! wait for the disk. Success and failure of AppendEntries are two messages. A leader sends entries
//! while it writes them (thesis §10.2.1). *Applied* here means handed to the state machine, which
//! may not have finished yet.
//!
//! # Events in, effects out
//!
//! [`Raft`] is a passive value. It has no clock, disk, network or thread, and its only randomness
//! comes from a seed. The caller feeds it all events that have arrived ([`tick`](Raft::tick),
//! [`step`](Raft::step), [`propose`](Raft::propose), [`read`](Raft::read),
//! [`persisted`](Raft::persisted), …), then takes their combined effects with
//! [`ready`](Raft::ready). One such event-loop iteration is called a **turn**. A turn is a batch:
//! its entries share one disk write, and its reads share one ReadIndex round. A busy server
//! therefore batches more, and an idle one responds at once.
//!
//! ```text
//!   events ──►  Raft  ──►  Ready  ─┬─ messages ──────────────────────────► network
//!                                  ├─ write ──► disk, synced ─┬──────────► persisted
//!                                  │                          └ promises ► network (or step,
//!                                  │                              if it is our own vote)
//!                                  ├─ committed ──► state machine
//!                                  └─ reads ──► their clients
//! ```
//!
//! [`Ready::promises`] holds the **messages sent after fsync**: votes, vote requests and
//! acknowledgements, which are valid only if their state survives a crash. Other messages do not
//! wait for the disk.
//!
//! # Invariants
//!
//! The five properties of Figure 3: Election Safety, Leader Append-Only, Log Matching, Leader
//! Completeness and State Machine Safety. And on each server, at all times:
//!
//! ```text
//!   base, snapshot ≤ applied ≤ commit ≤ last        persisted ≤ last        written ≤ last
//! ```
//!
//! Received messages are validated, and silently dropped if no correct server could have sent them.
//! Locally computed values are asserted.
//!
//! # Caveats
//!
//! Raft tolerates crashes, and messages that are lost, duplicated, delayed or reordered. It does
//! not tolerate Byzantine faults: the checks here keep a broken peer from crashing this server, not
//! from misleading it. `docs/internals/disk-loss.md` lists the disk losses that cannot be detected.

mod election;
mod leader;
mod log;
mod membership;
pub mod message;
mod options;
mod read;
pub mod ready;
mod recovery;
mod replication;
mod status;

use std::collections::BTreeSet;

use bytes::Bytes;
use raftkv_types::{
    ClusterId, Configuration, Entry, EntryId, HardState, INDEX_LIMIT, Index, NodeId, Payload,
    SnapshotMeta, Term,
};

use election::random::Random;
use leader::Leader;
use log::Log;
use membership::configuration::Configurations;
use read::follower_read::FollowerReads;
use recovery::Recovering;
use replication::progress::Progress;
use status::events::Events;

pub use membership::{Change, ChangeError};
pub use message::{Envelope, Message, Round, notation};
pub use options::Options;
pub use ready::{ReadId, Ready, Write};
pub use recovery::Recovered;
pub use recovery::bootstrap::Founding;
pub use replication::progress::ProgressState;
pub use replication::stored::{LogRead, Replayed};
pub use status::events::{Cause, ElectionEvent, Refusal, Unfitness};
pub use status::{PeerStatus, Role, Status};

/// The request had no effect, because this server is not the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the leader")]
pub struct NotLeader {
    /// The current leader, if known.
    pub leader: Option<NodeId>,
}

/// One Raft server: the state of Figure 2, and the effects queued for the next [`Ready`].
///
/// It can be cloned and hashed, so that a model checker can explore its states. Never let two
/// clones send messages to one cluster: they could vote twice in a term.
#[derive(Clone, Debug, Hash)]
pub struct Raft {
    id: NodeId,
    options: Options,
    random: Random,

    /// Persistent: `currentTerm` and `votedFor`.
    hard_state: HardState,
    /// Persistent: the log above the last snapshot, of which the newest part is in memory.
    log: Log,
    /// The configurations in the log.
    configurations: Configurations,
    /// The last entry of the newest snapshot.
    snapshot: EntryId,

    /// Volatile, on all servers: the last index known to be committed.
    commit_index: Index,
    /// See [`Raft::announce_commits_through`].
    announced_max: Index,
    /// The last index handed out to be applied.
    applied_index: Index,
    /// The bytes of the entries handed out since the newest snapshot.
    applied_bytes: usize,
    /// See [`Raft::set_log_retention`].
    retention_bytes: (usize, usize),
    /// See [`Raft::take_log_reads`].
    log_reads: Vec<LogRead>,

    /// Role-specific state: Figure 2's state on leaders, and a candidate's votes.
    role: RoleState,
    /// Set while this server must not vote, because it may have lost acknowledged entries.
    recovering: Option<Recovering>,
    /// See [`Raft::with_disk_loss_detection`].
    detects_disk_loss: bool,
    /// See [`Raft::set_reconfigured`].
    is_reconfigured: bool,
    bootstrap: Option<recovery::bootstrap::Bootstrap>,
    founding: Founding,
    fence: Option<recovery::disk_loss::Fence>,
    /// See [`Raft::set_may_campaign`].
    may_campaign: bool,
    /// See [`Raft::rank_successors`].
    successor_ranks: Vec<(NodeId, usize)>,
    /// Ticks since the leader was heard from, a vote was given, or a campaign began.
    election_elapsed: u32,
    /// The randomized election timeout, in ticks. Redrawn whenever the timer is reset.
    election_timeout: u32,
    /// Writes of the current term or vote that are not durable yet, while there is no leader.
    receipts_due: usize,
    /// Counts up while this server syncs a vote, and down while it then waits for the winner.
    vote_wait_ticks: u32,
    /// Ticks until the lease that this server has granted expires (thesis §6.4.1).
    lease_grant_ticks: u32,
    /// The latest time passed to [`Raft::set_now`].
    now_us: Option<u64>,

    /// Reads for which this follower needs a read index from the leader.
    follower_reads: FollowerReads,

    /// The hard state as it was last handed out to be written.
    written_hard_state: HardState,
    /// The last index handed out to be written. Truncating the log lowers it.
    written_index: Index,
    /// The last index known to be durable. Truncating the log lowers it.
    persisted_index: Index,
    /// The effects since the last [`Raft::ready`], which adds the hard state and the entries to
    /// write and to apply.
    effects: Ready,
    events: Events,
}

#[derive(Clone, Debug, Hash)]
enum RoleState {
    Follower {
        leader: Option<NodeId>,
    },
    PreCandidate {
        granted: BTreeSet<NodeId>,
    },
    /// `pre_votes` are for the next term, after this one's election has timed out.
    Candidate {
        granted: BTreeSet<NodeId>,
        pre_votes: BTreeSet<NodeId>,
    },
    Leader(Box<Leader>),
}

impl Raft {
    /// Starts a server as a follower, from its persistent state. `bootstrap` is the initial
    /// configuration of a new cluster; a configuration in the log or snapshot overrides it.
    /// Different servers need different seeds.
    #[must_use]
    pub fn new(
        id: NodeId,
        options: Options,
        bootstrap: Configuration,
        recovered: Recovered,
        seed: u64,
    ) -> Self {
        assert!(!options.election_ticks.is_empty(), "election timeout range must not be empty");
        assert!(options.heartbeat_ticks > 0, "heartbeat interval must be at least one tick");
        assert!(options.tick_us > 0, "tick length must be at least one microsecond");
        assert!(options.inflight_messages_max > 0, "inflight_messages_max must be at least one");
        let (snapshot, configuration) = match recovered.snapshot {
            Some(meta) => (meta.last, meta.configuration),
            None => (EntryId::default(), bootstrap),
        };
        let mut log = Log::recover(recovered.base, recovered.entries, snapshot);
        let mut configurations = Configurations::new(snapshot.index, configuration);
        configurations.recover(&log, snapshot.index);
        // The disk drops only whole segments, so it may hold many entries that the snapshot covers.
        log.compact(snapshot.index, std::iter::empty(), &options);
        let last = log.last();
        // An installed snapshot may have a higher term than the stored one. This server has sent no
        // vote in that term, because a vote is stored before it is sent.
        let mut hard_state = recovered.hard_state;
        if hard_state.term < last.term {
            hard_state = HardState { term: last.term, vote: None };
        }
        let mut raft = Self {
            id,
            options,
            random: Random::new(seed),
            hard_state,
            log,
            configurations,
            snapshot,
            commit_index: snapshot.index,
            announced_max: Index::MAX,
            applied_index: snapshot.index,
            applied_bytes: 0,
            retention_bytes: (0, 0),
            log_reads: Vec::new(),
            role: RoleState::Follower { leader: None },
            recovering: None,
            detects_disk_loss: false,
            is_reconfigured: false,
            bootstrap: None,
            founding: Founding::default(),
            fence: None,
            may_campaign: true,
            election_elapsed: 0,
            election_timeout: 0,
            receipts_due: 0,
            vote_wait_ticks: 0,
            lease_grant_ticks: 0,
            successor_ranks: Vec::new(),
            now_us: None,
            follower_reads: FollowerReads::default(),
            written_hard_state: recovered.hard_state,
            written_index: last.index,
            persisted_index: last.index,
            effects: Ready::default(),
            events: Events::default(),
        };
        raft.reset_election_timer();
        raft.restore_lease_grant(recovered.pledged_us);
        if recovered.is_recovering {
            let nonce = raft.random.next();
            raft.recovering = Some(Recovering::new(nonce));
        }
        // A sole voter has no leader to wait for.
        if raft.other_voters().is_empty() {
            raft.election_timeout = 1;
        }
        raft
    }

    /// Advances time by one tick. Over any interval, the caller must deliver at most two ticks more
    /// than have elapsed, or a lease grant expires too early.
    pub fn tick(&mut self) {
        self.lease_grant_ticks = self.lease_grant_ticks.saturating_sub(1);
        match self.role {
            RoleState::Leader(_) => self.tick_leader(),
            _ => {
                self.tick_election();
                self.tick_follower_reads();
                self.tick_bootstrap();
                self.tick_fence();
            }
        }
    }

    /// Handles a received message. The caller is responsible for authenticating its sender.
    pub fn step(&mut self, envelope: Envelope) {
        self.note_receipt(&envelope);
        if self.step_disk_loss(&envelope) {
            return;
        }
        let Envelope { from, to, term, message } = envelope;
        let own_vote = matches!(message, Message::RequestVoteResponse { pre: false, .. });
        if to != self.id || (from == self.id && !own_vote) || term == 0 {
            return; // Misaddressed, or of term zero, in which no server leads or campaigns.
        }
        // A pre-vote and its grant carry a proposed term, which must not raise the current term.
        match message {
            Message::RequestVote { pre: true, last, .. } => {
                return self.handle_pre_vote(from, term, last);
            }
            Message::RequestVoteResponse { pre: true, granted: true } => {
                return self.handle_pre_vote_granted(from, term);
            }
            _ => {}
        }
        // The rule for all servers (§5.1, Figure 2): on a higher term, become a follower. A
        // RequestVote is ignored instead while the leader is alive or holds our lease grant, unless
        // it belongs to a leadership transfer.
        if term > self.term() {
            let disturbs = matches!(message, Message::RequestVote { transfer: false, .. });
            if disturbs && (self.has_live_leader() || self.has_granted_lease()) {
                let reason = self.explain_refusal(false, term, self.log.last());
                return self.note_refusal(from, false, reason);
            }
            self.become_follower(term);
        }
        if term < self.term() {
            return self.refuse(from, term, message);
        }
        self.handle(from, message);
    }

    /// Handles a message of our own term.
    fn handle(&mut self, from: NodeId, message: Message) {
        match message {
            _ if self.handle_fenced(from, &message) => {}
            Message::RequestVote { pre: false, last, transfer } => {
                self.handle_request_vote(from, last, transfer);
            }
            Message::RequestVoteResponse { pre: false, granted: true } => {
                self.handle_vote_granted(from);
            }
            Message::RequestVote { pre: true, .. } | Message::RequestVoteResponse { .. } => {}
            Message::AppendEntries { prev, entries, commit } => {
                self.handle_append_entries(from, prev, entries, commit);
            }
            Message::AppendEntriesResponse { matched } => {
                self.handle_append_entries_response(from, matched);
            }
            Message::AppendEntriesRejected { rejected, hint } => {
                self.handle_append_entries_rejected(from, rejected, hint);
            }
            Message::Heartbeat { commit, round } => self.handle_heartbeat(from, commit, round),
            Message::TimeoutNow => self.handle_timeout_now(from),
            Message::HeartbeatResponse { round, last, pledge_us } => {
                self.handle_heartbeat_response(from, round, last, pledge_us);
            }
            Message::RequestRecovery { nonce, last } => {
                self.handle_request_recovery(from, nonce, last);
            }
            Message::RequestRecoveryResponse { nonce, last } => {
                self.handle_request_recovery_response(from, nonce, last);
            }
            Message::RequestReadIndex { nonce } => self.handle_request_read_index(from, nonce),
            Message::RequestReadIndexResponse { nonce, index } => {
                self.handle_request_read_index_response(from, nonce, index);
            }
            Message::InstallSnapshot { meta } => self.handle_install_snapshot(from, meta),
            Message::InstallSnapshotResponse { matched } => {
                self.handle_install_snapshot_response(from, matched);
            }
        }
    }

    /// Rejects a request with a stale term, so that its sender learns the current term (§5.1).
    /// Stale responses, TimeoutNow, and recovery and ReadIndex requests are dropped.
    ///
    /// The rejection echoes no number of the request. It has the current term, which the sender may
    /// lead by now, so an echo would look like the response to a request of this term.
    fn refuse(&mut self, from: NodeId, term: Term, message: Message) {
        let last = self.log.last();
        let refusal = match message {
            Message::RequestVote { pre, .. } => {
                self.note_refusal(from, pre, Refusal::StaleTerm(term));
                Message::RequestVoteResponse { pre, granted: false }
            }
            Message::AppendEntries { .. } => {
                Message::AppendEntriesRejected { rejected: 0, hint: last }
            }
            Message::Heartbeat { .. } => {
                Message::HeartbeatResponse { round: 0, last: last.index, pledge_us: 0 }
            }
            Message::InstallSnapshot { .. } => Message::InstallSnapshotResponse { matched: 0 },
            Message::RequestVoteResponse { .. }
            | Message::AppendEntriesResponse { .. }
            | Message::AppendEntriesRejected { .. }
            | Message::HeartbeatResponse { .. }
            | Message::TimeoutNow
            | Message::RequestRecovery { .. }
            | Message::RequestRecoveryResponse { .. }
            | Message::RequestReadIndex { .. }
            | Message::RequestReadIndexResponse { .. }
            | Message::InstallSnapshotResponse { .. } => return,
        };
        self.send_response(from, refusal);
    }

    /// Ends the turn: takes all effects since the last call.
    pub fn ready(&mut self) -> Ready {
        self.leave_joint_configuration();
        self.release_on_lease();
        self.begin_read_round();
        self.request_read_index();
        self.send_to_followers();
        self.answer_read_index_requests();
        self.advance_transfer();
        self.withhold_commits();
        self.check();
        if self.hard_state != self.written_hard_state {
            self.request_receipt();
            self.effects.write.hard_state = Some(self.hard_state);
            self.written_hard_state = self.hard_state;
        }
        let ready = &mut self.effects;
        let last = self.log.last().index;
        if self.written_index < last {
            ready.write.entries = self.log.entries_between(self.written_index, last);
            self.written_index = last;
        }
        if self.applied_index < self.commit_index {
            ready.committed = self.log.entries_between(self.applied_index, self.commit_index);
            self.applied_index = self.commit_index;
            self.applied_bytes += log::size_of_entries(&ready.committed);
        }
        std::mem::take(ready)
    }

    /// Asserts the index invariants listed in the module documentation.
    fn check(&self) {
        let last = self.log.last().index;
        assert!(self.log.base().index <= self.applied_index, "base ≤ applied");
        assert!(self.snapshot.index <= self.applied_index, "snapshot ≤ applied");
        assert!(self.applied_index <= self.commit_index, "applied ≤ commit");
        assert!(self.commit_index <= last, "commit ≤ last");
        assert!(self.persisted_index <= last, "persisted ≤ last");
        assert!(self.written_index <= last, "written ≤ last");
    }

    /// Returns this server's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the latest term this server has seen.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the term of the entry at `index`, unless it is compacted or does not exist yet.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the configuration in force: the last one in the log, committed or not (§6).
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.configurations.in_force()
    }

    /// Returns the last configuration that is committed. Only its cluster id counts as the
    /// cluster's identity.
    #[must_use]
    pub fn committed_configuration(&self) -> &Configuration {
        self.configurations.at(self.commit_index)
    }

    /// Sends a message without waiting for the disk.
    fn send(&mut self, to: NodeId, message: Message) {
        let envelope = Envelope { from: self.id, to, term: self.term(), message };
        self.effects.messages.push(envelope);
    }

    /// Sends a message once this turn's write and all earlier ones are durable.
    fn send_after_sync(&mut self, to: NodeId, message: Message) {
        let envelope = Envelope { from: self.id, to, term: self.term(), message };
        self.effects.promises.push(envelope);
    }

    /// Sends a response that depends on no persistent state except our term.
    ///
    /// The term need not be durable. If a crash lost it, we might answer an older leader, but that
    /// leader is stopped by the majority that elected the newer one, whose votes are on disk. Only
    /// in the turn that raised the term does the response wait for fsync.
    fn send_response(&mut self, to: NodeId, message: Message) {
        if self.hard_state.term == self.written_hard_state.term {
            self.send(to, message);
        } else {
            self.send_after_sync(to, message);
        }
    }
}
