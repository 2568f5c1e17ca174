//! Leader state: Figure 2's volatile state on leaders, plus reads, lease and leadership transfer.

use std::collections::BTreeSet;

use raftkv_types::small_map::SmallMap;

use crate::election::transfer::Transfer;
use crate::read::Reads;
use crate::read::follower_read::ReadIndexRequests;
use crate::read::lease::Lease;
use crate::replication::eager::EagerFollowers;
use crate::replication::preferred_quorum::PreferredQuorum;
use crate::{Index, NodeId, Options, Progress};

/// Volatile state on a leader. Reinitialized after each election.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Leader {
    pub(crate) peers: SmallMap<NodeId, Progress>,
    /// See [`Raft::take_lost_peer`](crate::Raft::take_lost_peer).
    pub(crate) lost_peers: BTreeSet<NodeId>,
    pub(crate) preferred: PreferredQuorum,
    pub(crate) eager: EagerFollowers,
    pub(crate) heartbeat_elapsed: u32,
    pub(crate) heartbeat_due: bool,
    pub(crate) is_quiet: bool,
    pub(crate) reads: Reads,
    pub(crate) read_requests: ReadIndexRequests,
    pub(crate) lease: Lease,
    pub(crate) transfer: Option<Transfer>,
}

impl Leader {
    pub(crate) fn new(peers: BTreeSet<NodeId>, last: Index) -> Self {
        let peers = peers.into_iter().map(|id| (id, Progress::new(last))).collect();
        Self {
            peers,
            lost_peers: BTreeSet::new(),
            preferred: PreferredQuorum::default(),
            eager: EagerFollowers::default(),
            heartbeat_elapsed: 0,
            heartbeat_due: false,
            is_quiet: false,
            reads: Reads::default(),
            read_requests: ReadIndexRequests::default(),
            lease: Lease::default(),
            transfer: None,
        }
    }

    /// Returns the interval between heartbeats.
    pub(crate) fn heartbeat_ticks(&self, options: &Options) -> u32 {
        let quiet = if self.is_quiet { options.election_ticks.start / 4 } else { 0 };
        options.heartbeat_ticks.max(quiet)
    }

    /// Starts tracking new members and forgets removed ones. The log ends at `last`.
    pub(crate) fn set_peers(&mut self, peers: &BTreeSet<NodeId>, last: Index) {
        self.peers.retain(|id, _| peers.contains(id));
        for id in peers {
            self.peers.get_or_insert_with(*id, || Progress::new(last));
        }
        // The preferred followers may no longer form a quorum.
        self.preferred = PreferredQuorum::default();
        self.heartbeat_due = true;
    }
}
