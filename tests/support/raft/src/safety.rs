//! Safety checker: the five properties of Figure 3 and the absence of stale reads, checked on every
//! event that could violate them.

use std::collections::BTreeMap;

use raftkv_raft::{ReadId, Role, Write};
use raftkv_types::{Entry, EntryId, Index, NodeId, Payload, Term};

use super::disk::Image;
use super::{Node, notation};

/// The name of a property, and the event that has violated it.
pub type Violation = (&'static str, String);

/// The history of a cluster, against which each new event is checked.
#[derive(Default)]
pub struct Safety {
    leaders: BTreeMap<Term, NodeId>,
    /// Every entry that some server has applied.
    committed: BTreeMap<Index, Entry>,
    /// The highest committed index at the time when each read began.
    reads: BTreeMap<ReadId, Index>,
    /// If this is set, a violation is recorded here, and does not fail the test.
    pub violations: Option<Vec<Violation>>,
}

impl Safety {
    /// Reports a violation.
    pub fn violate(&mut self, property: &'static str, how: String) {
        match &mut self.violations {
            Some(violations) => violations.push((property, how)),
            None => panic!("{property}: {how}"),
        }
    }

    /// Election Safety, and Leader Completeness.
    pub fn elected(&mut self, id: NodeId, term: Term, image: &Image) {
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            self.violate("Election Safety", format!("{leader} and {id} both lead term {term}"));
        }
        if let Some(lost) = self.committed.values().rfind(|entry| !image.may_have(entry.id)) {
            let how = format!("{id} leads term {term} without the committed entry {}", lost.id);
            self.violate("Leader Completeness", how);
        }
    }

    /// Leader Append-Only.
    pub fn writes(&mut self, id: NodeId, role: Role, write: &Write, image: &Image) {
        let Some(first) = write.entries.first() else { return };
        let leads = role == Role::Leader && write.snapshot.is_none() && write.hard_state.is_none();
        if leads && first.id.index != image.last().index + 1 {
            self.violate("Leader Append-Only", format!("{id} overwrites {}", first.id));
        }
    }

    /// Log Matching, for each pair of servers: below the last entry on which they agree, they agree
    /// on all.
    pub fn log_matching(&mut self, nodes: &BTreeMap<NodeId, Node>) {
        for (a, one) in nodes {
            for (b, other) in nodes.range(*a..).skip(1) {
                let (one, other) = (&one.image.recovered, &other.image.recovered);
                let start = one.base.index.max(other.base.index);
                let skip = |entries: &[Entry]| entries.partition_point(|e| e.id.index <= start);
                let ours = one.entries[skip(&one.entries)..].iter();
                let theirs = other.entries[skip(&other.entries)..].iter();
                let pairs: Vec<_> = ours.zip(theirs).collect();
                let agree = pairs.iter().rposition(|(x, y)| x.id == y.id).map_or(0, |at| at + 1);
                if let Some((entry, _)) = pairs[..agree].iter().find(|(x, y)| x != y) {
                    let (id, at) = (pairs[agree - 1].0.id, entry.id.index);
                    let how = format!("{a} and {b} both have entry {id}, but differ at index {at}");
                    self.violate("Log Matching", how);
                }
            }
        }
    }

    /// State Machine Safety: all servers apply the same entries, each once and in order.
    pub fn applied(&mut self, id: NodeId, entry: &Entry, previous: Index) {
        let first = self.committed.entry(entry.id.index).or_insert_with(|| entry.clone());
        let how = if first != entry {
            format!("where {} was applied before", notation::short_entry(first))
        } else if entry.id.index != previous + 1 {
            format!("to a state that has the entries up to index {previous}")
        } else {
            return;
        };
        let entry = notation::short_entry(entry);
        self.violate("State Machine Safety", format!("{id} applies {entry} {how}"));
    }

    /// Returns the state that a snapshot contains.
    pub fn state_at(&self, last: EntryId) -> Vec<String> {
        let applied = self.committed.range(..=last.index).map(|(_, entry)| entry);
        if let Some(entry) = applied.clone().last().filter(|entry| entry.id.index == last.index) {
            assert_eq!(entry.id, last, "State Machine Safety: snapshot contents differ");
        }
        let commands = applied.filter_map(|entry| match &entry.payload {
            Payload::Command(command) => Some(String::from_utf8_lossy(command).into_owned()),
            _ => None,
        });
        commands.collect()
    }

    /// Returns the last index that was ever applied.
    pub fn last_committed(&self) -> Index {
        self.committed.keys().next_back().copied().unwrap_or(0)
    }

    pub fn asked(&mut self, read: ReadId) {
        self.reads.insert(read, self.last_committed());
    }

    /// A read sees everything that was committed before it was asked for.
    pub fn read(&mut self, id: NodeId, read: ReadId, applied: Index) {
        let least = self.reads.get(&read).copied().unwrap_or(0);
        if applied < least {
            let how = format!("{id} reads at index {applied}, after entry {least} was committed");
            self.violate("Linearizability", how);
        }
    }
}
