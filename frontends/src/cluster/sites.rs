//! The sites (data centres) of a group's members, which decide the members advertised to clients.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::members::Site;
use raftkv_storage::types::NodeId;

use crate::cluster::Cluster;

/// The sites of one Raft group. Empty if no member has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sites {
    pub labels: BTreeMap<NodeId, Site>,
    /// The members whose site has no voter.
    pub standby: BTreeSet<NodeId>,
}

impl Sites {
    #[must_use]
    pub fn of(&self, id: NodeId) -> Option<Site> {
        self.labels.get(&id).copied()
    }

    /// Returns whether a node in the site `viewer` advertises the member `id` to its clients.
    #[must_use]
    pub fn offers(&self, id: NodeId, viewer: Option<Site>) -> bool {
        !self.standby.contains(&id) || self.of(id) == viewer
    }

    /// Returns the cluster without the standby members outside the site `viewer`. The master stays,
    /// because a site switch makes it a standby just before its successor is known.
    pub(crate) fn offered_in(&self, viewer: Option<Site>, cluster: &Cluster) -> Cluster {
        let (mut offered, master) = (cluster.clone(), cluster.leader.or(cluster.last_leader));
        offered.members.retain(|it| Some(it.id) == master || self.offers(it.id, viewer));
        offered
    }
}
