//! Causal rules: what a server must have received or stored before it may act.
//!
//! A lost write or a second leader appears many steps after the mistake that causes it. These rules
//! fail at the mistake itself, so a short search finds it. They use their own record of the
//! server's messages and writes, and their own quorum arithmetic.
//!
//! Each rule here concerns one turn of one server, with at most one message from a peer. The rules
//! that span several servers are in `witnesses.rs`.
//!
//! The lab judges learners' code by these rules, so they also allow the safe choices that raftkv
//! does not make.

mod lease;
pub(crate) mod witnesses;

use std::collections::BTreeSet;
use std::rc::Rc;

use raftkv_raft::{Envelope, Message, Raft, Ready, Role};
use raftkv_types::small_map::SmallMap;
use raftkv_types::{Configuration, EntryId, HardState, Index, NodeId, Payload, Term};

use crate::disk::Image;
use crate::safety::Violation;
use lease::Leases;

/// Returns a violation of the named rule unless the condition holds.
macro_rules! require {
    ($condition:expr, $rule:literal, $($how:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(($rule, format!($($how)+)));
        }
    };
}
pub(crate) use require;

pub(crate) type Checked = Result<(), Violation>;

/// Returns whether the included servers are a majority of the voters, and of any outgoing voters.
pub(crate) fn is_quorum(members: &Configuration, is_included: impl Fn(NodeId) -> bool) -> bool {
    let is_majority =
        |of: &BTreeSet<NodeId>| 2 * of.iter().filter(|id| is_included(**id)).count() > of.len();
    is_majority(&members.voters) && (members.outgoing.is_empty() || is_majority(&members.outgoing))
}

/// One finished turn of a server.
pub(crate) struct Turn<'a> {
    pub(crate) raft: &'a Raft,
    pub(crate) ready: &'a Ready,
    /// The disk with all earlier writes, with this turn's write too, and with only synced writes.
    pub(crate) before: &'a Image,
    pub(crate) after: &'a Image,
    pub(crate) durable: &'a Image,
    /// The applied index before the turn.
    pub(crate) applied: Index,
    pub(crate) now_us: u64,
}

impl Turn<'_> {
    /// Returns each message with the state that is durable when the message is sent.
    fn sent(&self) -> impl Iterator<Item = (&Envelope, &Image)> {
        let at_once = self.ready.messages.iter().map(|it| (it, self.durable));
        at_once.chain(self.ready.promises.iter().map(|it| (it, self.after)))
    }

    /// Returns whether the last committed entry is of the server's current term.
    fn has_committed_in_term(&self) -> bool {
        self.after.id_at(self.raft.committed()).is_some_and(|id| id.term == self.raft.term())
    }

    /// Returns the candidate for which the server has voted in this turn.
    fn new_vote(&self) -> Option<NodeId> {
        let new = self.after.recovered.hard_state;
        new.vote.filter(|_| new != self.before.recovered.hard_state)
    }
}

/// The checker's record of what one server has received.
#[derive(Clone, Hash)]
pub struct Rules {
    founders: Rc<Configuration>,
    /// The message of the current turn.
    received: Option<Envelope>,
    /// The term and the role at the end of the previous turn.
    term: Term,
    is_leader: bool,
    /// The votes for this candidate in its term.
    votes: SmallMap<NodeId, ()>,
    /// The highest index that each peer has acknowledged to this leader in its term.
    acknowledged: SmallMap<NodeId, Index>,
    leases: Leases,
}

impl Rules {
    pub fn new(founders: Configuration) -> Self {
        let (received, term, is_leader, votes, acknowledged, leases) = Default::default();
        Self { founders: Rc::new(founders), received, term, is_leader, votes, acknowledged, leases }
    }

    pub(crate) fn restart(&mut self) {
        self.is_leader = false;
    }

    pub(crate) fn tick(&mut self) {
        self.leases.tick();
    }

    /// Records a message that the server is about to handle.
    pub(crate) fn receive(&mut self, raft: &Raft, envelope: &Envelope) {
        let from = envelope.from;
        match envelope.message {
            _ if envelope.term != raft.term() => {}
            Message::RequestVoteResponse { pre: false, granted: true } => {
                self.votes.insert(from, ());
            }
            Message::AppendEntriesResponse { matched }
            | Message::InstallSnapshotResponse { matched } => {
                let known = self.acknowledged.get_or_insert_with(from, || 0);
                *known = matched.max(*known);
            }
            Message::HeartbeatResponse { round, pledge_us, .. } => {
                self.leases.receive_grant(from, round, pledge_us);
            }
            _ => {}
        }
        self.received = Some(envelope.clone());
    }

    /// Checks a turn, and forgets the records that the server's new role cannot use.
    pub(crate) fn check(&mut self, turn: &Turn<'_>) -> Checked {
        let (raft, received) = (turn.raft, self.received.take());
        let current = received.as_ref().filter(|it| it.term == raft.term());
        let message = current.map(|it| &it.message);
        let is_leader = raft.role() == Role::Leader;
        let has_led = is_leader || self.is_leader && self.term == raft.term();
        // TimeoutNow raises the term of its receiver within the turn.
        let is_transfer = received.as_ref().is_some_and(|it| match it.message {
            Message::TimeoutNow => it.term + 1 == raft.term(),
            Message::RequestVote { transfer, .. } => transfer && it.term == raft.term(),
            _ => false,
        });
        let result = check_term(turn, received.as_ref())
            .and_then(|()| check_vote(turn, current))
            .and_then(|()| self.check_log(turn))
            .and_then(|()| if has_led { self.check_leader(turn) } else { Ok(()) })
            .and_then(|()| if has_led { Ok(()) } else { check_follower(turn, message) })
            .and_then(|()| check_messages(turn, message))
            .and_then(|()| self.leases.check(turn, is_transfer));
        if raft.role() != Role::Candidate || self.term != raft.term() {
            self.votes.clear();
        }
        if !is_leader {
            self.acknowledged.clear();
        }
        (self.term, self.is_leader) = (raft.term(), is_leader);
        result.map_err(|(rule, how)| (rule, format!("{}@{} {how}", raft.id(), raft.term())))
    }

    /// Returns the last configuration of a log, with its index.
    fn members<'a>(&'a self, image: &'a Image) -> (Index, &'a Configuration) {
        image.configuration().unwrap_or((0, &self.founders))
    }

    /// Checks that the server's view of its log, of its disk and of its configuration is accurate.
    fn check_log(&self, &Turn { raft, after, durable, .. }: &Turn<'_>) -> Checked {
        let (last, written) = (raft.last(), after.last());
        require!(
            last == written,
            "Log Rule",
            "ends its log at {last} in memory, but at {written} on disk"
        );
        let stored = after.recovered.snapshot.as_ref().map(|meta| meta.last).unwrap_or_default();
        require!(raft.snapshot() == stored, "Log Rule", "has not recorded its snapshot {stored}");
        if let Some(id) = after.id_at(raft.persisted_index()) {
            let is_durable = id.index <= raft.committed() || durable.covers(id);
            require!(is_durable, "Durability Rule", "counts {id} as durable before its sync");
        }
        let is_latest = raft.configuration() == self.members(after).1;
        require!(is_latest, "Membership Rule", "does not use its latest configuration");
        Ok(())
    }

    /// A leader has a quorum for its election and for each commit (§5.2, §5.4.2), and confirms no
    /// read before it knows the commit index (§8).
    fn check_leader(&self, turn: &Turn<'_>) -> Checked {
        let (raft, members) = (turn.raft, self.members(turn.before).1);
        if !self.is_leader || self.term != raft.term() {
            self.check_election(turn, members)?;
        }
        let acknowledged = |id| self.acknowledged.get(&id).copied().unwrap_or(0);
        for &id in members.voters.iter().chain(&members.outgoing).chain(&members.learners) {
            let index = raft.peer(id).map_or(0, |peer| peer.match_index);
            let is_known = index <= acknowledged(id);
            require!(
                is_known,
                "Commit Rule",
                "has matchIndex {index} for {id}, which has not acknowledged that index"
            );
        }
        if let Some(last) = turn.ready.committed.last().map(|entry| entry.id) {
            let has_stored =
                |id| acknowledged(id) >= last.index || id == raft.id() && turn.durable.covers(last);
            // No leader can overwrite an entry that every voter has stored (§5.4.2).
            let is_final = last.term == raft.term()
                || members.voters.iter().chain(&members.outgoing).all(|id| has_stored(*id));
            require!(is_final, "Commit Rule", "commits {last}, of an earlier term");
            let is_stored = is_quorum(members, has_stored);
            require!(is_stored, "Commit Rule", "commits {last} before a quorum has stored it");
        }
        let is_read_index =
            |it: &Envelope| matches!(it.message, Message::RequestReadIndexResponse { .. });
        let confirms =
            !turn.ready.reads.is_empty() || turn.ready.messages.iter().any(is_read_index);
        let is_current = !confirms || turn.has_committed_in_term();
        require!(is_current, "Read Rule", "confirms a read before the first commit of its term");
        self.check_membership_change(turn)
    }

    /// A new leader has a quorum of votes, which includes its own only once that is durable.
    fn check_election(&self, turn: &Turn<'_>, members: &Configuration) -> Checked {
        let (own, has_voted) = (turn.raft.id(), |id| self.votes.contains_key(&id));
        let is_elected = is_quorum(members, |id| id == own || has_voted(id));
        require!(is_elected, "Election Rule", "leads without a quorum of this term's votes");
        let own_vote = HardState { term: turn.raft.term(), vote: Some(own) };
        // No server can notice if a cluster's only member forgets its vote.
        let is_safe = is_quorum(members, has_voted)
            || turn.durable.recovered.hard_state == own_vote
            || members.members().len() == 1;
        require!(is_safe, "Durability Rule", "counts its own vote before that vote is durable");
        Ok(())
    }

    /// Voters change only through a joint configuration, one committed step at a time (§6).
    fn check_membership_change(&self, turn: &Turn<'_>) -> Checked {
        let (mut index, mut old) = self.members(turn.before);
        // The first entry of a cluster only repeats its founders.
        for entry in turn.ready.write.entries.iter().filter(|entry| entry.id.index > 1) {
            let Payload::Configuration(new) = &entry.payload else { continue };
            let is_due = index <= turn.raft.committed() && turn.has_committed_in_term();
            require!(is_due, "Membership Rule", "appends configuration {} too early", entry.id);
            let overlaps = new.outgoing.is_empty() && new.voters == old.voters
                || old.outgoing.is_empty() && new.outgoing == old.voters;
            require!(overlaps, "Membership Rule", "skips the joint configuration at {}", entry.id);
            (index, old) = (entry.id.index, new);
        }
        Ok(())
    }
}

/// The stored term never falls, and a server adopts every higher term that it sees (§5.1).
fn check_term(turn: &Turn<'_>, received: Option<&Envelope>) -> Checked {
    let (old, new) = (turn.before.recovered.hard_state, turn.after.recovered.hard_state);
    require!(new.term >= old.term, "Term Rule", "goes back from term {}", old.term);
    require!(new.term == turn.raft.term(), "Term Rule", "does not store its term");
    let keeps_vote = new.term > old.term || old.vote.is_none() || new.vote == old.vote;
    require!(keeps_vote, "Vote Rule", "changes its vote within a term");
    let Some(Envelope { term, message, .. }) = received else { return Ok(()) };
    // Pre-votes and leader stickiness are exceptions to the rule.
    let is_exempt =
        matches!(message, Message::RequestVote { .. } | Message::RequestVoteResponse { .. });
    require!(is_exempt || *term <= new.term, "Term Rule", "ignores the higher term {term}");
    Ok(())
}

/// A vote needs an intact log, and a request from a log that is at least as up-to-date (§5.4.1).
fn check_vote(turn: &Turn<'_>, received: Option<&Envelope>) -> Checked {
    let abstains = turn.new_vote().is_none() && turn.raft.role() == Role::Follower;
    require!(abstains || !turn.raft.is_recovering(), "Vote Rule", "votes while it recovers");
    let Some(candidate) = turn.new_vote().filter(|id| *id != turn.raft.id()) else { return Ok(()) };
    let request = received.filter(|it| it.from == candidate).map(|it| &it.message);
    let Some(&Message::RequestVote { pre: false, last, .. }) = request else {
        return Err((
            "Vote Rule",
            format!("has a vote for {candidate} without a request of this term"),
        ));
    };
    let own = turn.before.last();
    require!(
        last >= own,
        "Vote Rule",
        "votes for {candidate}, whose last entry {last} is less up-to-date than its own, {own}"
    );
    Ok(())
}

/// A follower changes its log only as the leader of its term asks, and only where the logs differ.
fn check_follower(turn: &Turn<'_>, received: Option<&Message>) -> Checked {
    let (write, before) = (&turn.ready.write, turn.before);
    if let Some(first) = write.entries.first().map(|entry| entry.id) {
        let is_asked = matches!(received, Some(Message::AppendEntries { prev, entries, .. })
            if entries.ends_with(&write.entries) && before.covers(*prev));
        require!(
            is_asked,
            "Log Rule",
            "appends {first} without a request of this term that passes the consistency check"
        );
        require!(!before.covers(first), "Log Rule", "truncates at {first} without a conflict");
    }
    if let Some(last) = write.snapshot.as_ref().map(|meta| meta.last) {
        let is_asked = matches!(received, Some(Message::InstallSnapshot { .. }));
        let loses_nothing =
            last.index > turn.applied && (!before.covers(last) || before.last() == last);
        require!(
            is_asked && loses_nothing,
            "Log Rule",
            "discards its log for snapshot {last}, which it does not need"
        );
    }
    if let Some(last) = turn.ready.committed.last().map(|entry| entry.id) {
        check_no_conflict(turn, received, last.index)?;
        let is_proven = last.term == turn.raft.term() || last.index <= compared(turn, received);
        require!(
            is_proven,
            "Commit Rule",
            "commits {last}, although no message has shown that the leader has that entry"
        );
    }
    Ok(())
}

/// Returns the index up to which a leader's message proves that the server has the leader's log.
fn compared(turn: &Turn<'_>, received: Option<&Message>) -> Index {
    let last = match received {
        Some(Message::AppendEntries { prev, entries, .. }) => {
            entries.last().map_or(*prev, |entry| entry.id)
        }
        Some(Message::Heartbeat { commit, .. }) => *commit,
        Some(Message::InstallSnapshot { meta }) => meta.last,
        _ => EntryId::default(),
    };
    if turn.after.covers(last) { last.index } else { 0 }
}

/// Fails if the log differs from an entry that the leader's message names, at or below `matched`.
fn check_no_conflict(turn: &Turn<'_>, received: Option<&Message>, matched: Index) -> Checked {
    let (first, entries) = match received {
        Some(Message::AppendEntries { prev, entries, .. }) => (*prev, &entries[..]),
        Some(Message::InstallSnapshot { meta }) => (meta.last, &[][..]),
        _ => return Ok(()),
    };
    let named = std::iter::once(first).chain(entries.iter().map(|entry| entry.id));
    for theirs in named.filter(|id| id.index <= matched) {
        let own = turn.after.id_at(theirs.index).unwrap_or(theirs);
        require!(
            own == theirs,
            "Log Rule",
            "keeps {own}, which conflicts with the leader's {theirs}"
        );
    }
    Ok(())
}

/// Returns whether `stored` has the vote for a candidate. Fails if no write has that vote at all.
fn is_vote_durable(
    turn: &Turn<'_>,
    stored: &Image,
    term: Term,
    candidate: NodeId,
) -> Result<bool, Violation> {
    let has_vote =
        |image: &Image| image.recovered.hard_state == HardState { term, vote: Some(candidate) };
    require!(
        has_vote(stored) || has_vote(turn.after),
        "Vote Rule",
        "votes for {candidate}, but has not recorded that vote in votedFor"
    );
    Ok(has_vote(stored))
}

/// Checks that votes and acknowledgements are accurate, and durable before they are sent (Figure
/// 2).
fn check_messages(turn: &Turn<'_>, received: Option<&Message>) -> Checked {
    for (&Envelope { from, to, term, ref message }, stored) in turn.sent() {
        let is_durable = match *message {
            Message::RequestVote { pre: false, last, .. } => {
                require!(last <= turn.after.last(), "Vote Rule", "claims a log up to {last}");
                is_vote_durable(turn, stored, term, from)?
            }
            Message::RequestVoteResponse { pre: false, granted: true } => {
                is_vote_durable(turn, stored, term, to)?
            }
            Message::AppendEntriesResponse { matched }
            | Message::InstallSnapshotResponse { matched } => {
                check_no_conflict(turn, received, matched)?;
                // An entry of this term can only have come from this leader.
                let is_proven = matched <= compared(turn, received).max(turn.applied)
                    || turn.after.id_at(matched).is_some_and(|id| id.term == term);
                require!(
                    is_proven,
                    "Log Rule",
                    "acknowledges index {matched}, although no message has shown that the leader has the same entry there"
                );
                turn.after.id_at(matched).is_none_or(|id| stored.covers(id))
            }
            Message::AppendEntries { commit, .. }
            | Message::Heartbeat { commit: EntryId { index: commit, .. }, .. } => {
                let is_true = commit <= turn.raft.committed();
                require!(is_true, "Commit Rule", "announces index {commit} before its commit");
                true
            }
            _ => true,
        };
        require!(is_durable, "Durability Rule", "sends {message} before its state is durable");
    }
    Ok(())
}
