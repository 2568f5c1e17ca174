//! The users that a replaced cluster had after the data that is restored, in the file
//! `LATER_USERS`.
//!
//! A restore must not revive a deleted user or a revoked password. But all restores of one backup
//! must have equal snapshots, and each server knows other later users. So the command stores them
//! beside the snapshot, and the node proposes them before it accepts logins. The newest ones win.
//!
//! ```text
//! file = log index u64 | user table, whose source is the old cluster and the table's revision
//! ```

use raftkv_storage::Error;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::ClusterState;
use raftkv_storage::keyspace::acl::{Change, Users, Version};
use raftkv_storage::types::{ClusterId, Index, NodeId, SnapshotMeta};

use super::old_members::read_log;
use crate::timeline::root_of;

/// The name of the file in a data directory.
pub const FILE: &str = "LATER_USERS";

/// The users of a cluster at one log index.
#[derive(Clone, Debug)]
pub struct LaterUsers {
    /// The log index.
    pub index: Index,
    /// The users.
    pub users: Users,
    version: Version,
}

impl LaterUsers {
    /// Returns the users in a state, if that belongs to `deployment`.
    #[must_use]
    pub fn of(meta: &SnapshotMeta, state: &ClusterState, deployment: ClusterId) -> Option<Self> {
        let group = meta.configuration.cluster;
        let group = group.filter(|id| root_of(*id, &state.roster) == deployment)?;
        let version = Version { group, revision: state.users.revision() };
        Some(Self { index: meta.last.index, users: Users::clone(&state.users), version })
    }

    /// Returns the users at the end of a stopped node's log.
    pub fn in_directory(
        dir: &Place,
        node: NodeId,
        deployment: ClusterId,
    ) -> Result<Option<Self>, Error> {
        let Some((mut meta, state)) = read_log(dir, node)? else { return Ok(None) };
        // The log of an earlier attempt starts at a high index, but has no later users.
        if let Some(lineage) = state.roster.lineage.filter(|_| is_unserved(dir)) {
            meta.last.index = lineage.parent_index;
        }
        Ok(Self::of(&meta, &state, deployment))
    }

    /// Returns the content of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [&self.index.to_le_bytes()[..], &self.users.to_wire(Some(self.version))].concat()
    }

    /// Decodes the file. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (index, table) = bytes.split_first_chunk()?;
        let users = Users::decode(table)?;
        Some(Self { index: Index::from_le_bytes(*index), version: users.source()?, users })
    }

    /// Returns the change that gives a restored cluster these users, unless its data is newer, or
    /// it has taken these or later users from another node.
    #[must_use]
    pub fn change_for(&self, state: &ClusterState) -> Option<Change> {
        let Version { group, revision } = self.version;
        let is_later = state.roster.lineage.is_some_and(|it| it.parent_index < self.index);
        let has_them =
            state.users.source().is_some_and(|it| it.group == group && it.revision >= revision);
        let table = || self.users.to_wire(Some(self.version));
        (is_later && !has_them).then(|| state.users.replacement(table()))
    }
}

/// Returns whether a directory is that of a replacement which has not served yet.
pub fn is_unserved(dir: &Place) -> bool {
    [Marker::Peers, Marker::Replace].iter().any(|it| !matches!(it.read(dir), Ok(None)))
}
