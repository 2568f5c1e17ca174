//! Audit events: matches the destructive commands of applied entries to the users who sent them.
//!
//! The log does not hold users, so only the node that proposed an entry knows its user. Entries
//! that a node replays at start-up, or fetches into an empty directory, cause no events.

use std::collections::VecDeque;

use raftkv_raft::Raft;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{AuditTrail, Audited, Flushed};
use raftkv_storage::types::{EntryId, Index};

/// Bounds the events of a caller that never takes them. An iteration applies far fewer entries.
const EVENTS_MAX: usize = 1 << 16;

/// A destructive or administrative command that was applied.
#[derive(Debug)]
pub struct AuditEvent {
    pub record: Audited,
    pub index: Index,
    pub requester: Requester,
}

/// A flush that was applied.
#[derive(Debug)]
pub struct FlushEvent {
    pub flushed: Flushed,
    pub entry: EntryId,
    pub requester: Requester,
}

/// The sender of an entry's commands, as printable ASCII. Only the entry's proposer knows it.
#[derive(Clone, Debug, Default)]
pub struct Requester {
    pub user: Option<String>,
    /// The client's address.
    pub client: Option<String>,
}

/// Returns who has sent a batch, if its commands are audited.
pub(crate) fn audited_requester(batch: &Batch) -> Option<Box<Requester>> {
    if !batch.is_audited() {
        return None;
    }
    let user = batch.caller().map(|caller| caller.name().escape_ascii().to_string());
    let address =
        batch.client().and_then(|it| it.split(' ').find_map(|it| it.strip_prefix("addr=")));
    let client = address.map(|address| address.as_bytes().escape_ascii().to_string());
    Some(Box::new(Requester { user, client }))
}

#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// The requesters of unapplied proposals, in log order. They outlast the leadership, because
    /// the next leader may commit the entries.
    requesters: VecDeque<(EntryId, Box<Requester>)>,
    /// The last entry that is a replay.
    replayed: EntryId,
    was_recovering: bool,
    pub(crate) events: Vec<AuditEvent>,
    pub(crate) flushes: Vec<FlushEvent>,
    pub(crate) has_stopped_import: bool,
}

impl Audit {
    pub(super) fn new(raft: &Raft) -> Self {
        Self { replayed: raft.last(), was_recovering: raft.is_recovering(), ..Self::default() }
    }

    /// Records the requester of the entry that was just appended.
    pub(crate) fn note_proposal(&mut self, entry: EntryId, requester: Option<Box<Requester>>) {
        if let Some(requester) = requester {
            while self.requesters.pop_back_if(|(old, _)| old.index >= entry.index).is_some() {}
            self.requesters.push_back((entry, requester));
        }
    }

    /// Counts the entries that have arrived during a recovery as replayed. Call it in every
    /// iteration.
    pub(super) fn follow_recovery(&mut self, raft: &Raft) {
        if std::mem::replace(&mut self.was_recovering, raft.is_recovering()) {
            self.replayed = raft.last();
        }
    }

    /// Returns the trail if it causes no events. It may hold many keys.
    pub(super) fn note_applied(
        &mut self,
        entry: EntryId,
        trail: Option<Box<AuditTrail>>,
    ) -> Option<Box<AuditTrail>> {
        let mut requester = None;
        while let Some((id, it)) = self.requesters.pop_front_if(|(id, _)| id.index <= entry.index) {
            requester = (id == entry).then_some(it);
        }
        let trail = trail?;
        if requester.is_none() && entry <= self.replayed || self.events.len() >= EVENTS_MAX {
            return Some(trail);
        }
        let AuditTrail { records, flushes, has_stopped_import } = *trail;
        let (requester, index) = (*requester.unwrap_or_default(), entry.index);
        let event = |record| AuditEvent { record, index, requester: requester.clone() };
        self.events.extend(records.into_iter().map(event));
        let event = |flushed| FlushEvent { flushed, entry, requester: requester.clone() };
        self.flushes.extend(flushes.into_iter().map(event));
        self.has_stopped_import |= has_stopped_import;
        None
    }
}
