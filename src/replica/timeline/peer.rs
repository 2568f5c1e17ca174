//! The facts about timelines that nodes exchange in their polls and answers.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Addresses, Roster, Site};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};

use super::record::{Timeline, View, overlap};

/// The most rivals that a replaced node names in one answer.
pub const REPLACEMENTS_MAX: usize = 4;
/// The most that it remembers. Each new shard of a resharding is one.
const KNOWN_REPLACEMENTS_MAX: usize = 256;

/// The state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum State {
    /// It has no log.
    #[default]
    Empty,
    /// Its timeline is new, and lacks a majority of its nodes. It neither serves, supersedes nor
    /// archives. The process that has received `promote-site` *holds the request*.
    Candidate { holds_request: bool },
    /// It serves whenever its cluster has a quorum.
    Serving,
    /// It keeps its data, and takes no part in Raft. A *witness* has heard from the serving
    /// replacement within the last seconds.
    Replaced { is_witness: bool },
    /// Only for a peer: its release is too old to report a state. It may have data, and may be
    /// serving. It supersedes no cluster, and no node joins it.
    Unknown,
}

impl State {
    pub fn is_candidate(self) -> bool {
        matches!(self, Self::Candidate { .. })
    }

    pub fn is_replaced(self) -> bool {
        matches!(self, Self::Replaced { .. })
    }
}

/// The first snapshot of a restored or recovered cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    pub cluster: ClusterId,
    /// The only voter in that snapshot.
    pub voter: NodeId,
    /// The snapshot's last entry.
    pub last: EntryId,
    /// A hash of the snapshot's payload. All restores of one backup have the same.
    pub payload_hash: u128,
}

/// A node ID and address that belong to a deployment, so that no other may be founded there.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seat {
    pub id: NodeId,
    pub grpc: String,
    /// `None` matches any site.
    pub site: Option<Site>,
}

/// Returns the seats of a cluster's present and past voters, and of its ancestors' members.
pub(super) fn seats(view: &View<'_>) -> Vec<Seat> {
    let Roster { members, fenced, lineage, .. } = view.roster;
    let voters =
        members.iter().filter(|(id, it)| it.has_voted || view.configuration.is_voter(**id));
    let voters = voters.map(|(id, it)| (*id, &it.addresses.grpc, it.site));
    // After a restore by version 0.1.1, the old machines were free for another deployment.
    let is_replacement = lineage.is_some_and(|it| it.purpose == Purpose::Replacement);
    let old = fenced.iter().filter(|(_, id, _)| {
        view.roster.former(*id).is_some() || is_replacement && view.roster.incarnation(*id) == 0
    });
    let old = old.map(|(_, id, grpc)| (*id, grpc, view.roster.former(*id).and_then(|it| it.site)));
    // Without this node's own seat, another deployment with the same host names matches no list.
    let own = members.get(&view.id).map(|it| &it.addresses.grpc);
    let all = voters.chain(old).filter(|(_, grpc, _)| !grpc.is_empty() && Some(*grpc) != own);
    all.map(|(id, grpc, site)| Seat { id, grpc: grpc.clone(), site }).collect()
}

/// A node's description of its timeline and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Standing {
    pub state: State,
    /// Whether its cluster has a quorum, and accepts clients, at this moment.
    pub is_serving: bool,
    pub timeline: Option<Timeline>,
    /// For a promotion's candidate: the parent, and the end of the log that it has taken over.
    pub invitation: Option<(ClusterId, EntryId)>,
    /// In a poll, those of the caller's deployment. A replaced node answers with one node of each
    /// later replacement that has called it, so that rivals meet (rule 6).
    pub seats: Vec<Seat>,
    /// The nodes in its `--grpc-peers` that its restored cluster would admit.
    pub awaited: BTreeSet<NodeId>,
    pub origin: Option<Origin>,
    /// The restored cluster that an empty node has chosen.
    pub chosen: Option<ClusterId>,
}

impl Standing {
    /// Returns the standing of a peer that reports none.
    pub fn unknown() -> Self {
        Self { state: State::Unknown, ..Self::default() }
    }

    /// Returns the seats that a node with these flags could have.
    pub fn seats_of(
        &self,
        id: NodeId,
        site: Option<Site>,
        shard: Option<Shard>,
    ) -> impl Iterator<Item = &Seat> {
        let overlaps = self.timeline.as_ref().is_some_and(|it| overlap(it.shard, shard));
        self.seats.iter().filter(move |it| overlaps && it.id == id && it.site.or(site) == site)
    }
}

/// Another node of any cluster, as its poll or its answer describes it.
#[derive(Clone, Debug, Hash)]
pub struct Peer {
    pub id: NodeId,
    pub cluster: Option<ClusterId>,
    pub standing: Standing,
    pub addresses: Addresses,
    /// Only answers have the remaining fields.
    pub members: BTreeSet<NodeId>,
    pub can_vote: bool,
}

impl Peer {
    pub fn new(id: NodeId, cluster: Option<ClusterId>, standing: Standing) -> Self {
        let (members, addresses) = Default::default();
        Self { id, cluster, standing, members, addresses, can_vote: false }
    }

    /// Returns whether its release is too old to say whether it serves.
    pub fn is_unknown(&self) -> bool {
        self.standing.state == State::Unknown
    }

    /// Returns its timeline, if that serves now.
    pub(super) fn serving(&self) -> Option<&Timeline> {
        self.standing.timeline.as_ref().filter(|_| self.standing.is_serving)
    }
}

/// One node of each serving replacement of this cluster, by the time of its request (rule 6).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Replacements(BTreeMap<(u64, ClusterId), (Timeline, Seat)>);

impl Replacements {
    pub(super) fn note(&mut self, peer: &Peer) {
        if let Some(theirs) = peer.serving().filter(|_| !peer.addresses.grpc.is_empty()) {
            let seat = Seat { id: peer.id, grpc: peer.addresses.grpc.clone(), site: None };
            self.0.insert(theirs.order(), (theirs.clone(), seat));
        }
        if self.0.len() > KNOWN_REPLACEMENTS_MAX {
            self.0.pop_first();
        }
    }

    pub(super) fn later_than(&self, peer: &Peer) -> Vec<Seat> {
        let Some(theirs) = &peer.standing.timeline else { return Vec::new() };
        let later = self.0.values().rev().filter(|it| it.0.outranks(theirs));
        later.map(|it| it.1.clone()).take(REPLACEMENTS_MAX).collect()
    }
}
