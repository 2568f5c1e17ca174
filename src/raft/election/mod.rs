//! Leader election (§5.2, §5.4.1), with pre-vote (thesis §9.6) and check-quorum (thesis §6.2).
//!
//! 1. A follower that hears no leader for an election timeout sends a *pre-vote*: would the others
//!    vote for it in the next term? This changes no term or vote, so a server that returns from a
//!    partition cannot disrupt the leader.
//! 2. With a majority of pre-votes it becomes a candidate: it increments its term, votes for itself
//!    and sends RequestVote.
//! 3. A server votes at most once per term, and only for a log at least as up-to-date as its own.
//!    While it hears from a leader, it ignores RequestVote (leader stickiness).
//! 4. With a majority of votes the candidate becomes leader and appends a no-op entry.
//! 5. A leader that hears from no majority for an election timeout steps down (*check-quorum*), so
//!    that its clients retry elsewhere and its followers can vote again.
//!
//! No vote counts before it is durable, including the candidate's own. The candidate addresses a
//! `RequestVoteResponse` to itself, which the caller steps back in after fsync. `slow_disk.rs`
//! keeps an election alive while these syncs take longer than its timeout.

pub(crate) mod random;
mod slow_disk;
pub(crate) mod transfer;

use std::collections::BTreeSet;

use crate::membership::quorum::quorum_reached;
use crate::message::{Envelope, Message};
use crate::recovery::bootstrap::is_probe;
use crate::status::events::{Cause, ElectionEvent};
use crate::{EntryId, Leader, NodeId, Payload, Raft, RoleState, Term};

impl Raft {
    /// Advances a non-leader's election timer, and starts a pre-vote when it expires.
    pub(crate) fn tick_election(&mut self) {
        self.events.tick(self.options.tick_us);
        if self.is_syncing_vote() {
            return self.tick_vote_wait();
        }
        self.election_elapsed = self.election_elapsed.saturating_add(1);
        if self.election_elapsed >= self.election_timeout && !self.has_granted_lease() {
            self.campaign();
        }
    }

    /// Restarts the election timer with a new random timeout, which makes split votes rare (§5.2).
    pub(crate) fn reset_election_timer(&mut self) {
        self.election_elapsed = 0;
        self.election_timeout = self.random.within(&self.options.election_ticks);
    }

    /// Starts a pre-vote.
    fn campaign(&mut self) {
        self.reset_election_timer();
        if !self.may_lead() {
            // Forget the silent leader. Otherwise this server would still redirect clients to it,
            // and refuse to vote for others.
            self.role = RoleState::Follower { leader: None };
        }
        if !self.may_lead() || self.awaits_bootstrap() {
            return;
        }
        self.events.push(ElectionEvent::PreVote(self.events.cause));
        let next_term = self.term() + 1;
        let own = BTreeSet::from([self.id]);
        match &mut self.role {
            RoleState::Candidate { pre_votes, .. } => *pre_votes = own,
            role => *role = RoleState::PreCandidate { granted: own },
        }
        self.repeat_vote_requests();
        let last = self.log.last();
        for to in self.other_voters() {
            let message = Message::RequestVote { pre: true, last, transfer: false };
            self.effects.messages.push(Envelope { from: self.id, to, term: next_term, message });
        }
        self.count_votes();
    }

    /// Returns whether this server may become a candidate: it is a voter, is allowed to campaign,
    /// is not recovering, and can still increment its term.
    pub(crate) fn may_lead(&self) -> bool {
        let is_voter = self.configuration().is_voter(self.id);
        is_voter && self.may_campaign && !self.is_recovering() && self.term() < Term::MAX
    }

    /// Allows or forbids leading, for a reason that the core cannot see, such as a diverged state
    /// machine. A server that may not lead steps down, but still votes and replicates.
    pub fn set_may_campaign(&mut self, may_campaign: bool) {
        self.may_campaign = may_campaign;
        if !may_campaign && !matches!(self.role, RoleState::Follower { .. }) {
            self.become_follower(self.term());
        }
    }

    /// Starts an election (§5.2): increments the term, votes for itself and sends RequestVote.
    /// `transfer` marks an election that the leader has requested with TimeoutNow.
    pub(crate) fn become_candidate(&mut self, transfer: bool) {
        self.become_founder();
        self.reset_election_timer();
        self.vote_wait_ticks = 0;
        self.hard_state.term += 1;
        self.hard_state.vote = Some(self.id);
        self.events.push(ElectionEvent::Campaign(self.term(), self.events.cause));
        self.events.cause = Cause::NoWinner(self.term());
        self.role = RoleState::Candidate { granted: BTreeSet::new(), pre_votes: BTreeSet::new() };
        // The requests also wait for fsync, because they reveal that this server has voted.
        self.send_after_sync(self.id, Message::RequestVoteResponse { pre: false, granted: true });
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_after_sync(to, Message::RequestVote { pre: false, last, transfer });
        }
    }

    /// Returns whether this server is the leader, or has heard from it within the minimum election
    /// timeout. If so, it grants no pre-vote, and no vote outside a leadership transfer
    /// (thesis §9.6, §4.2.3).
    pub(crate) fn has_live_leader(&self) -> bool {
        match self.role {
            RoleState::Leader(_) => true,
            RoleState::Follower { leader: Some(_) } => {
                self.election_elapsed < self.options.election_ticks.start
            }
            _ => false,
        }
    }

    /// Returns whether a candidate whose log ends at `last` qualifies for a vote, ignoring
    /// `votedFor`: its log is at least as up-to-date as ours (§5.4.1), and this server has no live
    /// leader and is not recovering.
    fn would_vote_for(&self, last: EntryId) -> bool {
        !self.has_live_leader() && last >= self.log.last() && !self.is_recovering()
    }

    /// Answers a pre-vote. A refusal carries our term, so that a sender with a stale term can catch
    /// up and win the next one.
    ///
    /// The sender need not be in our configuration, which may be outdated (thesis §4.1). The
    /// candidate decides which votes count.
    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let granted = term > self.term() && self.would_vote_for(last) && !self.has_granted_lease();
        let granted = granted && !self.is_syncing_vote();
        let message = Message::RequestVoteResponse { pre: true, granted };
        if granted {
            // A grant carries the proposed term, not our current term.
            self.effects.messages.push(Envelope { from: self.id, to: from, term, message });
        } else {
            if !is_probe(term, last) {
                self.note_refusal(from, true, self.explain_refusal(true, term, last));
            }
            self.send_response(from, message);
        }
    }

    /// Grants at most one vote per term, and none to a log less up-to-date than ours (§5.4.1). The
    /// vote is sent after fsync. A leadership transfer overrides a lease grant.
    pub(crate) fn handle_request_vote(&mut self, from: NodeId, last: EntryId, transfer: bool) {
        let free = self.hard_state.vote.is_none_or(|vote| vote == from);
        let free = free && (transfer || !self.has_granted_lease());
        let granted = free && self.would_vote_for(last);
        let message = Message::RequestVoteResponse { pre: false, granted };
        if granted {
            // A repeated request must not keep this server from campaigning.
            if self.hard_state.vote.replace(from).is_none() {
                self.reset_election_timer();
                self.role = RoleState::Follower { leader: None };
            }
            self.send_after_sync(from, message);
        } else {
            self.note_refusal(from, false, self.explain_refusal(false, self.term(), last));
            self.send_response(from, message);
        }
    }

    /// Counts a pre-vote, given for the term after ours.
    pub(crate) fn handle_pre_vote_granted(&mut self, from: NodeId, term: Term) {
        let is_voter = self.configuration().is_voter(from);
        let current = self.term().checked_add(1) == Some(term);
        if let RoleState::PreCandidate { granted: pre_votes }
        | RoleState::Candidate { pre_votes, .. } = &mut self.role
            && is_voter
            && current
        {
            pre_votes.insert(from);
            self.count_votes();
        }
    }

    /// Counts a vote of the current term. Refusals are not counted: a lost election times out.
    pub(crate) fn handle_vote_granted(&mut self, from: NodeId) {
        let is_voter = self.configuration().is_voter(from);
        if let RoleState::Candidate { granted, .. } = &mut self.role
            && is_voter
        {
            granted.insert(from);
            self.count_votes();
        }
    }

    /// Becomes a candidate on a quorum of pre-votes, or the leader on a quorum of votes.
    fn count_votes(&mut self) {
        let configuration = self.configurations.in_force();
        let won = |granted: &BTreeSet<NodeId>| {
            quorum_reached(configuration, |voter| granted.contains(&voter))
        };
        match &self.role {
            RoleState::PreCandidate { granted } if won(granted) => self.become_candidate(false),
            RoleState::Candidate { granted, .. } if won(granted) => self.become_leader(),
            RoleState::Candidate { pre_votes, .. } if won(pre_votes) => {
                self.become_candidate(false)
            }
            _ => {}
        }
    }

    /// Becomes the leader and appends a no-op entry. Committing it commits all entries of earlier
    /// terms (§8).
    ///
    /// The first leader of a new cluster first appends a configuration with a random cluster id. If
    /// it fails before that commits, a successor with an empty log draws another id, so only a
    /// committed id identifies the cluster.
    fn become_leader(&mut self) {
        let last = self.log.last().index;
        let mut peers = self.configuration().members();
        peers.remove(&self.id);
        self.role = RoleState::Leader(Box::new(Leader::new(peers, last)));
        self.receipts_due = 0;
        if last == 0 && self.configuration().cluster.is_none() {
            let mut named = self.configuration().clone();
            named.cluster = Some(crate::ClusterId(self.random.next_u128()));
            self.append(Payload::Configuration(named));
        }
        self.append(Payload::Noop);
    }

    /// Advances the leader's timers: replication, heartbeat, leadership transfer and check-quorum.
    pub(crate) fn tick_leader(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.peers.values_mut().for_each(crate::Progress::tick);
        leader.heartbeat_elapsed += 1;
        if leader.heartbeat_elapsed >= leader.heartbeat_ticks(&self.options) {
            leader.heartbeat_elapsed = 0;
            leader.heartbeat_due = true;
            leader.preferred.request_broadcast();
        }
        leader.preferred.tick(self.commit_index, self.log.last().index);
        // Repeat an unanswered ReadIndex round to all followers.
        if leader.reads.tick() {
            leader.heartbeat_due |= leader.preferred.request_broadcast();
        }
        self.tick_transfer();
        self.check_quorum();
        self.check_rounds_left();
    }

    /// Check-quorum (thesis §6.2): steps down, in the same term, unless a quorum has responded
    /// within the minimum election timeout.
    fn check_quorum(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let followed = quorum_reached(self.configurations.in_force(), |id| {
            id == self.id
                || leader.peers.get(&id).is_some_and(|peer| peer.is_recently_active(&self.options))
        });
        if !followed {
            self.events.push(ElectionEvent::QuorumLost);
            self.become_follower(self.term());
        }
    }

    /// Steps down within this term, for a reason that the core cannot see, such as a hung disk.
    pub fn step_down(&mut self) {
        if matches!(self.role, RoleState::Leader(_)) {
            self.become_follower(self.term());
        }
    }

    /// Becomes a follower in `term`, with no known leader. A higher term clears `votedFor`.
    pub(crate) fn become_follower(&mut self, term: Term) {
        assert!(term >= self.term(), "the current term must not decrease");
        if term > self.term() {
            self.hard_state.term = term;
            self.hard_state.vote = None;
        }
        // Only a leader restarts its election timer, which was not running. If every higher term
        // reset the timer, a candidate that cannot win could keep all others from campaigning.
        if matches!(self.role, RoleState::Leader(_)) {
            self.reset_election_timer();
            self.events.cause = Cause::SteppedDown;
        }
        self.role = RoleState::Follower { leader: None };
    }

    /// Accepts `from` as the leader of the current term, and resets the election timer. Returns
    /// `false` if the term has a different leader: there is at most one (Election Safety, §5.2), so
    /// the caller must drop the message.
    pub(crate) fn follow(&mut self, from: NodeId) -> bool {
        match self.role {
            RoleState::Leader(_) => return false,
            RoleState::Follower { leader: Some(leader) } if leader != from => return false,
            _ => {}
        }
        self.role = RoleState::Follower { leader: Some(from) };
        self.events.cause = Cause::Timeout(from, 0);
        (self.receipts_due, self.vote_wait_ticks) = (0, 0);
        self.reset_election_timer();
        true
    }

    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let configuration = self.configuration();
        let voters: BTreeSet<_> = configuration.voters.union(&configuration.outgoing).collect();
        voters.into_iter().copied().filter(|voter| *voter != self.id).collect()
    }
}
