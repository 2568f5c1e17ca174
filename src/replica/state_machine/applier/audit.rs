//! Audit events: matches the destructive commands of applied entries to the users who sent them.
//!
//! The log does not hold users, so only the node that proposed an entry knows its user. Entries
//! that a node replays at start-up, or fetches into an empty directory, cause no events.

use std::collections::VecDeque;

use raftkv_raft::Raft;
use raftkv_storage::keyspace::Audited;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::types::{EntryId, Index};

/// Bounds the events of a caller that never takes them. An iteration applies far fewer entries.
const EVENTS_MAX: usize = 1 << 16;

/// A destructive or administrative command that was applied.
#[derive(Debug)]
pub struct AuditEvent {
    pub record: Audited,
    pub index: Index,
    /// The user's name as printable ASCII, if this node proposed the entry.
    pub user: Option<String>,
}

/// Returns the user who sent a batch, if its commands are audited.
pub(crate) fn audited_user(batch: &Batch) -> Option<String> {
    let caller = batch.caller().filter(|_| batch.is_audited())?;
    Some(caller.name().escape_ascii().to_string())
}

#[derive(Debug)]
pub(super) struct Audit {
    /// The users of unapplied proposals, in log order. They outlast the leadership, because the
    /// next leader may commit the entries.
    users: VecDeque<(EntryId, String)>,
    /// The last entry that is a replay.
    replayed: EntryId,
    was_recovering: bool,
    events: Vec<AuditEvent>,
}

impl Audit {
    pub(super) fn new(raft: &Raft) -> Self {
        let (replayed, was_recovering) = (raft.last(), raft.is_recovering());
        Self { users: VecDeque::new(), replayed, was_recovering, events: Vec::new() }
    }

    /// Records the user of the entry that was just appended.
    pub(super) fn note_proposal(&mut self, entry: EntryId, user: Option<String>) {
        if let Some(user) = user {
            while self.users.pop_back_if(|(old, _)| old.index >= entry.index).is_some() {}
            self.users.push_back((entry, user));
        }
    }

    /// Counts the entries that have arrived during a recovery as replayed. Call it in every
    /// iteration.
    pub(super) fn follow_recovery(&mut self, raft: &Raft) {
        if std::mem::replace(&mut self.was_recovering, raft.is_recovering()) {
            self.replayed = raft.last();
        }
    }

    pub(super) fn note_applied(&mut self, entry: EntryId, records: Vec<Audited>) {
        let mut user = None;
        while let Some((id, name)) = self.users.pop_front_if(|(id, _)| id.index <= entry.index) {
            user = (id == entry).then_some(name);
        }
        if records.is_empty() || user.is_none() && entry <= self.replayed {
            return;
        }
        let event = |record| AuditEvent { record, index: entry.index, user: user.clone() };
        let capacity = EVENTS_MAX - self.events.len();
        self.events.extend(records.into_iter().take(capacity).map(event));
    }

    pub(super) fn take(&mut self) -> Vec<AuditEvent> {
        std::mem::take(&mut self.events)
    }
}
