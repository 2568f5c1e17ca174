//! The tentative phase of a promoted site.
//!
//! A promoted site starts with one voter. The operator may have abandoned it after a crash, so it
//! neither serves nor fences until its leader logs a confirmation. That has two conditions:
//!
//! - Most nodes of the site vote. A node belongs to one cluster, so of two promotions of a site
//!   only one is confirmed.
//! - The leader has polled all old members, and none of them serves a rival cluster.

use std::collections::BTreeSet;

use raftkv_raft::{Raft, Role};
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};

use super::standing::Sighting;

#[derive(Debug)]
pub(super) struct Promotion {
    /// The cluster to replace, and the end of its log.
    pub(super) old: (ClusterId, EntryId),
    /// The old cluster's members in the promoted site, and in other sites.
    site: BTreeSet<NodeId>,
    pub(super) others: BTreeSet<NodeId>,
    unpolled: BTreeSet<NodeId>,
    rivals: BTreeSet<NodeId>,
}

impl Promotion {
    /// Returns `None` unless the roster is that of a tentative promotion.
    pub(super) fn of(raft: &Raft, roster: &Roster) -> Option<Self> {
        let predecessor = roster.predecessor.as_ref().filter(|it| it.is_tentative)?;
        let (cluster, ..) = *roster.fenced.first()?;
        let site_of = |id: &NodeId| predecessor.members.get(id)?.site;
        let own = raft.configuration().voters.iter().find_map(site_of);
        let members = roster.fenced.iter().filter(|it| it.0 == cluster).map(|it| it.1);
        let members = members.filter(|id| predecessor.members.contains_key(id));
        let (site, mut others): (BTreeSet<_>, _) = members.partition(|id| site_of(id) == own);
        // A node of the old site passes through this state when it copies the log.
        others.remove(&raft.id());
        let (unpolled, rivals) = (others.clone(), BTreeSet::new());
        Some(Self { old: (cluster, predecessor.last), site, others, unpolled, rivals })
    }

    pub(super) fn observe(&mut self, id: NodeId, peer: Option<&Sighting>, ours: Option<ClusterId>) {
        // Wiped nodes of the lost site may have founded an empty cluster, which is no rival. A node
        // without a log lists only itself.
        let is_rival = |peer: &Sighting| {
            (peer.cluster == Some(self.old.0) || self.site.contains(&id) && peer.cluster != ours)
                && peer.members.len() > 1
                && peer.standing.as_ref().is_some_and(|it| it.is_serving)
        };
        if peer.is_some_and(is_rival) {
            self.rivals.insert(id);
        } else {
            self.rivals.remove(&id);
        }
        self.unpolled.remove(&id);
    }

    /// Returns the site's nodes that are not voters yet, or `None` once most of its nodes are.
    fn missing(&self, raft: &Raft) -> Option<BTreeSet<NodeId>> {
        let missing = &self.site - &raft.committed_configuration().voters;
        (missing.len() * 2 >= self.site.len()).then_some(missing)
    }

    pub(super) fn may_confirm(&self, raft: &Raft) -> bool {
        self.missing(raft).is_none() && self.unpolled.is_empty() && self.rivals.is_empty()
    }

    /// Returns whether to abandon the promotion because a rival serves. Only a leader that is in
    /// every quorum can do so, because it knows that no other node has logged a confirmation.
    pub(super) fn must_give_up(&self, raft: &Raft) -> bool {
        !self.rivals.is_empty()
            && raft.role() == Role::Leader
            && raft.configuration().voters.len() <= 2
    }

    pub(super) fn describe_wait(&self, raft: &Raft) -> String {
        match (self.rivals.first(), self.missing(raft)) {
            (Some(rival), _) => format!(
                "this promoted site does not serve, because node {rival} serves another cluster; \
                 to keep that one, start this site's nodes with empty data directories; to replace \
                 it, stop it"
            ),
            (None, Some(missing)) => format!(
                "this promoted site does not serve until a majority of its nodes has copied the \
                 data (missing: {}); start them, or if they are gone for good, use 'raftkv recover'",
                Vec::from_iter(missing.iter().map(NodeId::as_str)).join(", ")
            ),
            (None, None) => "this promoted site is checking that the old one is down".to_owned(),
        }
    }
}
