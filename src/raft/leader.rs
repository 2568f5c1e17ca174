//! Leader state: Figure 2's volatile state on leaders, plus reads, lease and leadership transfer.

use std::collections::BTreeSet;

use super::eager::EagerFollowers;
use super::follower_read::ReadIndexRequests;
use super::lease::Lease;
use super::preferred_quorum::PreferredQuorum;
use super::read::Reads;
use super::transfer::Transfer;
use super::{Index, NodeId, Options, Progress};
use crate::small_map::SmallMap;

/// Volatile state on a leader. Reinitialized after each election.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) peers: SmallMap<NodeId, Progress>,
    /// See [`Raft::take_lost_peer`](super::Raft::take_lost_peer).
    pub(super) lost_peers: BTreeSet<NodeId>,
    pub(super) preferred: PreferredQuorum,
    pub(super) eager: EagerFollowers,
    pub(super) heartbeat_elapsed: u32,
    pub(super) heartbeat_due: bool,
    pub(super) is_quiet: bool,
    pub(super) reads: Reads,
    pub(super) read_requests: ReadIndexRequests,
    pub(super) lease: Lease,
    pub(super) transfer: Option<Transfer>,
}

impl Leader {
    pub(super) fn new(peers: BTreeSet<NodeId>, last: Index) -> Self {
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
    pub(super) fn heartbeat_ticks(&self, options: &Options) -> u32 {
        let quiet = if self.is_quiet { options.election_ticks.start / 4 } else { 0 };
        options.heartbeat_ticks.max(quiet)
    }

    /// Starts tracking new members and forgets removed ones. The log ends at `last`.
    pub(super) fn set_peers(&mut self, peers: &BTreeSet<NodeId>, last: Index) {
        self.peers.retain(|id, _| peers.contains(id));
        for id in peers {
            self.peers.get_or_insert_with(*id, || Progress::new(last));
        }
        // The preferred followers may no longer form a quorum.
        self.preferred = PreferredQuorum::default();
        self.heartbeat_due = true;
    }
}
