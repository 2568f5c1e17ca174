//! Safety checker: the properties of Figure 3 and the absence of stale reads, checked on every
//! event that could violate them. Each node checks Leader Append-Only itself.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use raftkv_raft::{ReadId, Role};
use raftkv_types::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term};

use crate::explore::fingerprint;
use crate::node::{Event, Node};
use crate::notation;
use crate::rules::witnesses::Witnesses;

/// The name of a property, and the event that has violated it.
pub type Violation = (&'static str, String);

/// The leaders and the committed entries so far.
#[derive(Clone, Default)]
pub(crate) struct History {
    leaders: Vec<(Term, NodeId)>,
    /// Every entry that some server has applied, with the term of the first such server.
    committed: BTreeMap<Index, (Rc<Entry>, Term)>,
    /// A hash of `leaders` and `committed`, which is updated with them.
    digest: u64,
}

impl Hash for History {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.digest.hash(hasher);
    }
}

impl History {
    pub(crate) fn leader(&self, term: Term) -> Option<NodeId> {
        self.leaders.iter().rfind(|it| it.0 == term).map(|it| it.1)
    }

    pub(crate) fn last_term(&self) -> Term {
        self.leaders.iter().map(|it| it.0).max().unwrap_or(0)
    }

    pub(crate) fn is_committed(&self, id: EntryId) -> bool {
        self.committed.get(&id.index).is_some_and(|(entry, _)| entry.id == id)
    }

    /// Returns the last committed configuration.
    pub(crate) fn members(&self) -> Option<&Configuration> {
        self.members_at(Index::MAX)
    }

    fn members_at(&self, index: Index) -> Option<&Configuration> {
        self.committed.range(..=index).rev().find_map(|(_, (entry, _))| match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration),
            _ => None,
        })
    }
}

/// The history of a cluster, against which each new event is checked.
#[derive(Clone, Default, Hash)]
pub struct Safety {
    /// Shared between clones until one of them changes it.
    history: Rc<History>,
    /// Each unanswered read, with the highest committed index and its server's term when it began.
    reads: Vec<(ReadId, Index, Term)>,
    /// Set if the causal rules are checked too.
    witnesses: Option<Witnesses>,
    /// If this is set, a violation is recorded here, and does not fail the test.
    pub violations: Option<Vec<Violation>>,
}

impl Safety {
    /// Also checks the causal rules from now on. They do not hold for forged messages or logs.
    pub fn check_rules(&mut self) {
        self.witnesses = Some(Witnesses::default());
    }

    /// Reports a violation.
    pub fn violate(&mut self, property: &'static str, how: String) {
        match &mut self.violations {
            Some(violations) => violations.push((property, how)),
            None => panic!("{property}: {how}"),
        }
    }

    /// Checks the events of the node at position `at`. `nodes` has the state after them, and
    /// `sent_count` distinct messages were sent before them.
    pub fn check(&mut self, at: usize, events: &[Event], nodes: &[&Node], sent_count: usize) {
        let node = nodes[at];
        for event in events {
            match event {
                Event::Became(Role::Leader, term) => self.check_election(node, *term),
                Event::Wrote => self.check_log_matching(at, nodes),
                Event::Applied { entry, previous, term } => {
                    if *term < self.history.last_term() {
                        self.check_later_leaders(entry.id, *term, nodes);
                    }
                    self.check_apply(node.id, entry, *previous, *term);
                }
                Event::Installed(meta) | Event::TookSnapshot(meta) => {
                    self.check_snapshot(node.id, meta);
                }
                Event::Served { read, applied, .. } => self.check_read(node.id, *read, *applied),
                Event::Refused { read, .. } => self.reads.retain(|it| it.0 != *read),
                Event::Violated((property, how)) => self.violate(property, how.clone()),
                _ => {}
            }
        }
        if let Some(witnesses) = &mut self.witnesses
            && let Err((rule, how)) =
                witnesses.check((at, events), nodes, &self.history, sent_count)
        {
            self.violate(rule, how);
        }
    }

    /// Election Safety, and Leader Completeness. Delayed votes can elect the leader of a past term,
    /// which need not have the entries that later terms have committed.
    fn check_election(&mut self, &Node { id, ref image, .. }: &Node, term: Term) {
        match self.history.leader(term) {
            Some(leader) if leader != id => {
                self.violate("Election Safety", format!("{leader} and {id} both lead term {term}"));
            }
            Some(_) => self.violate("Election Safety", format!("{id} leads term {term} again")),
            None => self.extend_history(fingerprint(&(term, id))).leaders.push((term, id)),
        }
        let mut earlier = self.history.committed.values().filter(|it| it.1 <= term);
        if let Some((lost, _)) = earlier.rfind(|it| !image.may_have(it.0.id)) {
            let how = format!("{id} leads term {term} without the committed entry {}", lost.id);
            self.violate("Leader Completeness", how);
        }
    }

    /// Leader Completeness, for an entry that commits in `term` after a later term has its leader.
    fn check_later_leaders(&mut self, entry: EntryId, term: Term, nodes: &[&Node]) {
        for Node { id, raft, image, .. } in nodes {
            let is_later =
                raft.as_ref().is_some_and(|it| it.role() == Role::Leader && it.term() > term);
            if is_later && !image.may_have(entry) {
                let how =
                    format!("{entry} commits in term {term}, but the later leader {id} lacks it");
                self.violate("Leader Completeness", how);
            }
        }
    }

    /// Returns the history, for the addition of an item with this hash.
    fn extend_history(&mut self, hash: u64) -> &mut History {
        let history = Rc::make_mut(&mut self.history);
        history.digest ^= hash;
        history
    }

    /// Log Matching: below the last entry on which two servers agree, they agree on all.
    fn check_log_matching(&mut self, at: usize, nodes: &[&Node]) {
        for other in (0..nodes.len()).filter(|other| *other != at) {
            let (a, b) = (nodes[at.min(other)], nodes[at.max(other)]);
            let start = a.image.recovered.base.index.max(b.image.recovered.base.index);
            let pairs = a.image.entries_above(start).iter().zip(b.image.entries_above(start));
            let Some(last) = pairs.clone().rposition(|(x, y)| x.id == y.id) else { continue };
            if let Some((entry, _)) = pairs.take(last + 1).find(|(x, y)| x != y) {
                let (id, at) = (a.image.entries_above(start)[last].id, entry.id.index);
                let (a, b) = (a.id, b.id);
                let how = format!("{a} and {b} both have entry {id}, but differ at index {at}");
                self.violate("Log Matching", how);
            }
        }
    }

    /// State Machine Safety: all servers apply the same entries, each once and in order.
    fn check_apply(&mut self, id: NodeId, entry: &Entry, previous: Index, term: Term) {
        let index = entry.id.index;
        let how = match self.history.committed.get(&index) {
            Some((first, _)) if **first != *entry => {
                format!("where {} was applied before", notation::short_entry(first))
            }
            _ if index != previous + 1 => {
                format!("to a state that has the entries up to index {previous}")
            }
            Some(_) => return,
            None if self.witnesses.is_some() && self.history.leader(term) != Some(id) => {
                "before any leader has committed it".to_owned()
            }
            None => {
                let record = (Rc::new(entry.clone()), term);
                self.extend_history(fingerprint(&record)).committed.insert(index, record);
                return;
            }
        };
        let entry = notation::short_entry(entry);
        self.violate("State Machine Safety", format!("{id} applies {entry} {how}"));
    }

    /// A snapshot ends with a committed entry, and has the configuration in force at that entry.
    fn check_snapshot(&mut self, id: NodeId, SnapshotMeta { last, configuration }: &SnapshotMeta) {
        let is_true = self.history.is_committed(*last)
            && self.history.members_at(last.index).is_none_or(|members| members == configuration);
        if self.witnesses.is_some() && last.index > 0 && !is_true {
            let how = format!("{id} has a snapshot {last} that differs from the committed log");
            self.violate("State Machine Safety", how);
        }
    }

    /// Returns the state that a snapshot contains.
    pub fn state_at(&self, last: EntryId) -> Vec<String> {
        let applied = self.history.committed.range(..=last.index).map(|(_, (entry, _))| entry);
        if let Some(entry) = applied.clone().next_back().filter(|it| it.id.index == last.index) {
            assert_eq!(entry.id, last, "State Machine Safety: snapshot contents differ");
        }
        applied.filter_map(|entry| notation::command(entry)).collect()
    }

    /// Returns the last entry that was ever applied.
    pub fn last_committed(&self) -> EntryId {
        self.history.committed.values().next_back().map(|it| it.0.id).unwrap_or_default()
    }

    /// Returns an ID that no unanswered read has.
    pub fn unused_read(&self) -> ReadId {
        ReadId(self.reads.iter().map(|(read, ..)| read.0).max().unwrap_or(0) + 1)
    }

    /// Returns the oldest unanswered read that has arrived at a server in `term`.
    pub fn unanswered_read(&self, term: Term) -> Option<ReadId> {
        self.reads.iter().find(|it| it.2 == term).map(|it| it.0)
    }

    /// Records that a read arrives at a server in `term`, after `sent_count` distinct messages.
    pub fn begin_read(&mut self, read: ReadId, term: Term, sent_count: usize) {
        self.reads.push((read, self.last_committed().index, term));
        if let Some(witnesses) = &mut self.witnesses {
            witnesses.begin_read(read, term, sent_count);
        }
    }

    /// Records that the distinct message with this number is delivered, between these positions.
    pub fn deliver(&mut self, from: usize, to: usize, term: Term, number: usize) {
        if let Some(witnesses) = &mut self.witnesses {
            witnesses.deliver(from, to, term, number);
        }
    }

    /// Returns how many of the pending reads and recoveries began before a message was first sent.
    pub fn freshness(&self, number: usize) -> usize {
        self.witnesses.as_ref().map_or(0, |witnesses| witnesses.freshness(number))
    }

    /// Returns whether the node at this position has lost its log, and not durably recovered.
    pub fn is_recovering(&self, at: usize) -> bool {
        self.witnesses.as_ref().is_some_and(|witnesses| witnesses.is_recovering(at))
    }

    /// A read sees every entry that was committed before the read began.
    fn check_read(&mut self, id: NodeId, read: ReadId, applied: Index) {
        let began = self.reads.extract_if(.., |it| it.0 == read).last();
        if began.is_none() && self.witnesses.is_some() {
            self.violate("Read Rule", format!("{id} serves read #{}, which has ended", read.0));
        }
        if let Some((_, least, _)) = began.filter(|(_, least, _)| applied < *least) {
            let how = format!("{id} reads at index {applied}, after entry {least} was committed");
            self.violate("Linearizability", how);
        }
    }
}
