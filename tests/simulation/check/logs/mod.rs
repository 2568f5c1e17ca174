//! Log checkers. Each server's log is mirrored from the writes that it issues, and checked for
//! durability and for the log properties of Figure 3.

mod acknowledged;
mod append_only;
mod commitment;
mod completeness;
mod matching;
pub(crate) mod reads;
mod recovery;
mod safety;

use std::collections::BTreeMap;

use raftkv_raft::Write;
use raftkv_storage::types::{EntryId, Index, NodeId, Term};

use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Logs {
    servers: BTreeMap<NodeId, Log>,
    /// For every entry ever written, the digest of its payload and the term of its predecessor.
    entries: BTreeMap<EntryId, (u64, Term)>,
    /// The term of each committed entry, by index.
    committed: BTreeMap<Index, Term>,
    /// The highest applied index at which a write was acknowledged to a client.
    acknowledged: Index,
}

/// One server's log: the terms of the entries after `base`.
#[derive(Clone, Debug, Default)]
struct Log {
    base: EntryId,
    terms: Vec<Term>,
    commit: Index,
    leads: Option<Term>,
}

impl Log {
    fn last(&self) -> EntryId {
        let index = self.base.index + self.terms.len() as u64;
        EntryId { term: self.terms.last().copied().unwrap_or(self.base.term), index }
    }

    fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let at = index.checked_sub(self.base.index + 1)?;
        self.terms.get(usize::try_from(at).ok()?).copied()
    }

    /// Drops the committed prefix of a long log. Its entries were checked when they were committed.
    fn shorten(&mut self) {
        let covered = usize::try_from(self.commit.saturating_sub(self.base.index)).unwrap_or(0);
        if covered > 512 && covered < self.terms.len() {
            let index = self.base.index + covered as u64;
            self.base = EntryId { term: self.terms[covered - 1], index };
            self.terms.drain(..covered);
        }
    }
}

impl Logs {
    /// Notes that all logs begin after a snapshot that ends at `last`.
    pub(crate) fn start_at(&mut self, last: EntryId) {
        self.committed.insert(last.index, last.term);
    }

    /// Mirrors and checks a write that a server issues. `leads` is its term, if it is the leader.
    pub(crate) fn writes(&mut self, node: NodeId, write: &Write, leads: Option<Term>) {
        let log = self.servers.entry(node).or_default();
        if let Some(meta) = &write.snapshot {
            *log = Log { base: meta.last, commit: meta.last.index, ..Log::default() };
        }
        for entry in &write.entries {
            let last = log.last();
            if entry.id.index <= last.index {
                log.appends_only(node, leads);
                log.replaces(node, entry.id.index);
            } else if entry.id.index != last.index + 1 {
                violation!("log", "{node} writes {} behind {last}", entry.id);
            }
            let before = log.last().term;
            log.terms.push(entry.id.term);
            matching::matches(&mut self.entries, node, entry, before);
        }
    }

    /// Records the term in which a server leads, if any, and checks a new leader's log.
    pub(crate) fn leads(&mut self, node: NodeId, term: Option<Term>) {
        let log = self.servers.entry(node).or_default();
        if let Some(won) = term.filter(|_| log.leads != term) {
            log.is_complete(node, won, &self.committed);
        }
        log.leads = term;
    }

    /// Checks and records a server's commit index.
    pub(crate) fn commits(&mut self, node: NodeId, commit: Index, leads: Option<Term>) {
        let Some(log) = self.servers.get_mut(&node) else { return };
        log.commits_of_own_term(node, commit, leads);
        log.agrees(node, commit, &mut self.committed);
        log.commit = log.commit.max(commit);
        log.shorten();
    }

    /// Returns the highest commit index that a server has reported.
    pub(crate) fn commit(&self, node: NodeId) -> Index {
        self.servers.get(&node).map_or(0, |log| log.commit)
    }

    /// Returns whether a server's log or snapshot contains an entry.
    pub(crate) fn holds(&self, node: NodeId, id: EntryId) -> bool {
        self.servers.get(&node).is_some_and(|log| match id.index < log.base.index {
            true => self.is_committed(id),
            false => log.term(id.index) == Some(id.term),
        })
    }

    pub(crate) fn is_committed(&self, id: EntryId) -> bool {
        self.committed.get(&id.index) == Some(&id.term)
    }

    /// Returns whether an entry can follow the last committed one.
    pub(crate) fn may_commit(&self, id: EntryId) -> bool {
        let last = self.committed.last_key_value();
        last.is_none_or(|(index, term)| id.index > *index && id.term >= *term)
    }

    /// Returns the highest commit index that any server has reported.
    pub(crate) fn committed(&self) -> Index {
        self.committed.last_key_value().map_or(0, |(index, _)| *index)
    }
}
