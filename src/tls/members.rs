//! The node ids that this node knows to be members of its cluster.
//!
//! A certificate that does not declare a node may be an application's, with a name that only looks
//! like a node id. It counts as a peer's only if the id is known here: from the flags, the log, the
//! `--join` nodes or another peer's report.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use raftkv_storage::members::Roster;
use raftkv_storage::types::NodeId;

/// Ids are never forgotten: a removed node must be able to connect to learn of its removal.
#[derive(Debug, Default)]
pub struct KnownMembers(RwLock<MemberIds>);

#[derive(Debug, Default)]
struct MemberIds {
    ids: BTreeSet<NodeId>,
    /// The roster at start-up, for the nodes that were removed before.
    roster: Arc<Roster>,
    is_discovering: bool,
}

impl KnownMembers {
    pub fn add(&self, ids: impl IntoIterator<Item = NodeId>) {
        self.write().ids.extend(ids);
    }

    pub fn set_roster(&self, roster: Arc<Roster>) {
        self.write().roster = roster;
    }

    /// Counts every id as known, while a node without a log waits for a call from its cluster.
    pub fn set_discovering(&self, is_discovering: bool) {
        self.write().is_discovering = is_discovering;
    }

    pub fn contains(&self, id: NodeId) -> bool {
        let state = self.read();
        state.ids.contains(&id) || state.roster.is_removed(id) || state.is_discovering
    }

    fn read(&self) -> RwLockReadGuard<'_, MemberIds> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, MemberIds> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
