//! The users against which a leader checks writes.
//!
//! A new leader may not have applied a revocation that its predecessor has acknowledged. Until it
//! has, it uses the users that result from its whole log, because that precedes all its writes.

use raftkv_storage::keyspace::acl::{Users, users_after};
use raftkv_storage::types::{Index, Payload};

use super::state_machine::StateMachine;
use crate::raft::Raft;

/// The users at the end of an inherited log, and the last index of that log.
#[derive(Debug, Default)]
pub(super) struct InheritedUsers(Option<(Index, Users)>);

impl InheritedUsers {
    /// Inspects the log of a node that has just become leader.
    pub(super) fn of(raft: &Raft, machine: &StateMachine) -> Self {
        Self(logged(raft, machine).map(|users| (raft.last().index, users)))
    }

    /// Returns users that include every acknowledged change.
    pub(super) fn current<'a>(&'a self, raft: &Raft, machine: &'a StateMachine) -> &'a Users {
        match &self.0 {
            Some((last, users)) if machine.applied(raft) < *last => users,
            _ => &machine.keyspace().cluster().users,
        }
    }
}

/// Returns the users after all entries of the log, if the unapplied ones change them.
pub(super) fn logged(raft: &Raft, machine: &StateMachine) -> Option<Users> {
    let entries = machine.backlog().chain(raft.unapplied());
    let payloads = entries.filter_map(|entry| match &entry.payload {
        Payload::Command(payload) => Some(&payload[..]),
        Payload::Noop | Payload::Configuration(_) => None,
    });
    users_after(&machine.keyspace().cluster().users, payloads)
}
