//! The causal rules that span several servers: those of reads, and of recovery from a lost disk.
//!
//! Both need proof that no newer leader existed at some moment: when the read arrived, or when the
//! disk was lost. A server is a *witness* for another once that other receives a fresh message
//! from it, or from a server for which it is a witness by then. A message is *fresh* if it was
//! first sent after that moment. One that equals an older message is not fresh, because its
//! receiver cannot tell it from a delayed copy.
//!
//! Servers are identified by their position in the cluster, and distinct messages are numbered in
//! the order in which they were first sent.

use raftkv_raft::{Envelope, Message, ReadId, Role};
use raftkv_types::{Configuration, EntryId, NodeId, Term};

use super::{Checked, is_quorum, require};
use crate::node::{Event, Node};
use crate::safety::History;

const NODES_MAX: usize = 7;
/// An extra bit in a set of witnesses. The leader sets it once its witnesses are a quorum, and its
/// messages pass the bit on to followers.
const CONFIRMED: u8 = 1 << NODES_MAX;

/// The witnesses that each server has had since one moment.
#[derive(Clone, Copy, Hash)]
struct Heard {
    /// The number of the first fresh message.
    since: usize,
    /// One bit for each witness, for each server.
    by: [u8; NODES_MAX],
}

impl Heard {
    fn since(since: usize) -> Self {
        Self { since, by: [0; NODES_MAX] }
    }

    fn includes(&self, nodes: &[&Node], at: usize, witness: NodeId) -> bool {
        nodes.iter().position(|it| it.id == witness).is_some_and(|it| self.by[at] & (1 << it) != 0)
    }
}

/// A server that has not durably recovered from a loss yet.
#[derive(Clone, Hash)]
struct Loss {
    at: usize,
    entries: Vec<EntryId>,
    /// The highest term that had a leader when the server lost its own term.
    term: Term,
    /// Set until the server has heard from a member of every quorum.
    fence: Option<Heard>,
}

/// The pending reads and recoveries of a cluster.
#[derive(Clone, Default, Hash)]
pub(crate) struct Witnesses {
    reads: Vec<(ReadId, Term, Heard)>,
    losses: Vec<Loss>,
}

impl Witnesses {
    pub(crate) fn begin_read(&mut self, read: ReadId, term: Term, sent_count: usize) {
        self.reads.push((read, term, Heard::since(sent_count)));
    }

    /// Returns for how many reads and recoveries a message is fresh.
    pub(crate) fn freshness(&self, number: usize) -> usize {
        let fences = self.losses.iter().filter_map(|loss| loss.fence);
        self.reads.iter().map(|read| read.2).chain(fences).filter(|it| number >= it.since).count()
    }

    pub(crate) fn is_recovering(&self, at: usize) -> bool {
        self.losses.iter().any(|loss| loss.at == at)
    }

    pub(crate) fn deliver(&mut self, from: usize, to: usize, term: Term, number: usize) {
        // A server that has forgotten its term passes on its witnesses, but is not a witness
        // itself.
        let is_fenced = self.losses.iter().any(|loss| loss.at == from && loss.fence.is_some());
        let sender = u8::from(!is_fenced) << from;
        let reads = self.reads.iter_mut().filter(|read| read.1 == term).map(|read| &mut read.2);
        let fences = self.losses.iter_mut().filter_map(|loss| loss.fence.as_mut());
        for heard in reads.chain(fences).filter(|heard| number >= heard.since) {
            heard.by[to] |= heard.by[from] | sender;
        }
    }

    /// Checks the events of one server. `nodes` has the state after them.
    pub(crate) fn check(
        &mut self,
        (at, events): (usize, &[Event]),
        nodes: &[&Node],
        history: &History,
        sent_count: usize,
    ) -> Checked {
        if let Some(Event::Lost { entries, is_wiped }) = events.first() {
            let term = if *is_wiped { history.last_term() } else { 0 };
            let fence = is_wiped.then(|| Heard::since(sent_count));
            self.losses.push(Loss { at, entries: entries.clone(), term, fence });
        }
        let node = nodes[at];
        if node.raft.is_none() || self.reads.is_empty() && self.losses.is_empty() {
            return Ok(());
        }
        for loss in self.losses.iter_mut().filter(|loss| loss.at == at) {
            loss.check_fence(events, nodes, history)?;
            loss.check_log(nodes, history)?;
        }
        let stored = &node.disk.durable.recovered;
        self.losses.retain(|it| it.at != at || stored.is_recovering || stored.hard_state.term == 0);
        self.check_reads((at, events), nodes, history)
    }

    /// A read is served only after its term's leader has had a quorum of witnesses in that term.
    fn check_reads(
        &mut self,
        (at, events): (usize, &[Event]),
        nodes: &[&Node],
        history: &History,
    ) -> Checked {
        let (id, members) = (nodes[at].id, nodes[at].raft().configuration());
        for (_, term, heard) in &mut self.reads {
            if history.leader(*term) == Some(id)
                && is_quorum(members, |it| it == id || heard.includes(nodes, at, it))
            {
                heard.by[at] |= CONFIRMED;
            }
        }
        for event in events {
            let (Event::Served { read, .. } | Event::Refused { read, .. }) = event else {
                continue;
            };
            let needs_quorum = matches!(event, Event::Served { is_leased: false, .. });
            for (_, term, heard) in self.reads.extract_if(.., |it| it.0 == *read) {
                require!(
                    !needs_quorum || heard.by[at] & CONFIRMED != 0,
                    "Read Rule",
                    "{id} serves read #{} although no quorum has confirmed term {term} since the \
                     read arrived (a message that could be a copy of an older one does not count)",
                    read.0
                );
            }
        }
        Ok(())
    }
}

impl Loss {
    /// A server that has lost its term acknowledges nothing until it has learnt the current one.
    fn check_fence(&mut self, events: &[Event], nodes: &[&Node], history: &History) -> Checked {
        let node = nodes[self.at];
        let members: &Configuration = history.members().unwrap_or(node.raft().configuration());
        self.fence.take_if(|heard| {
            !is_quorum(members, |id| id == node.id || !heard.includes(nodes, self.at, id))
        });
        for event in events {
            let Event::Sent(Envelope { from, term, message, .. }) = event else { continue };
            if let Message::AppendEntriesResponse { matched: 1.. }
            | Message::InstallSnapshotResponse { matched: 1.. }
            | Message::HeartbeatResponse { round: 1.., .. }
            | Message::RequestVoteResponse { pre: false, granted: true } = message
            {
                let knows_term = self.fence.is_none() && *term >= self.term;
                require!(knows_term, "Fence Rule", "{from} sends {message} in an unconfirmed term");
            }
        }
        Ok(())
    }

    /// Recovery may end only when the server again has every lost entry that is committed, or may
    /// still commit.
    fn check_log(&self, nodes: &[&Node], history: &History) -> Checked {
        let (node, raft) = (nodes[self.at], nodes[self.at].raft());
        if raft.is_recovering() || raft.term() == 0 {
            return Ok(());
        }
        let mut running = nodes.iter().filter(|it| it.raft.is_some());
        let leader =
            running.find(|it| it.raft().role() == Role::Leader && it.raft().term() == raft.term());
        for &lost in self.entries.iter().filter(|id| !node.image.covers(**id)) {
            let is_needed = history.is_committed(lost)
                || leader.is_some_and(|it| it.image.id_at(lost.index) == Some(lost));
            require!(!is_needed, "Recovery Rule", "{} may vote without the lost {lost}", node.id);
        }
        Ok(())
    }
}
