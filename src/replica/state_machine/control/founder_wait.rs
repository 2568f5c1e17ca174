//! Founder wait: the leader of a new cluster holds its clients' requests until all founders vote.
//!
//! A founder that is a moment late finds a leader, and cannot know that it has not lost its disk.
//! It recovers, and does not vote meanwhile (`raft/recovery`). The founders in `--join` even begin
//! as learners. If the leader failed in that time, the others could not elect a successor.
//!
//! The wait concerns only availability, so it is bounded, and it runs once in a cluster's life.

use std::collections::BTreeSet;

use raftkv_raft::Raft;
use raftkv_storage::types::NodeId;

use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::Report;

/// The longest wait, from this node's first log entry. A founder in `--join` needs about 1.6 s to
/// become a voter with the default election timeout, and many clients time out after 5 s.
const WAIT_MS: u64 = 3_000;
/// The longest wait for a voter that does not answer polls.
const SILENT_WAIT_MS: u64 = 500;

#[derive(Debug)]
pub(super) struct FounderWait {
    /// The founders other than this node.
    others: BTreeSet<NodeId>,
    /// The monotonic time at which this node first had a log.
    founded_ms: Option<u64>,
}

impl FounderWait {
    /// Returns `None` unless this node may found a cluster together with others.
    pub(super) fn new(mut founders: BTreeSet<NodeId>, raft: &Raft) -> Option<Self> {
        founders.remove(&raft.id());
        (raft.is_blank() && !founders.is_empty())
            .then_some(Self { others: founders, founded_ms: None })
    }

    /// Returns whether the wait is over.
    pub(super) fn tick(&mut self, raft: &Raft, peers: &Peers, now_ms: u64) -> bool {
        // A recovering node has found a cluster that others have founded.
        if raft.is_recovering() {
            return true;
        }
        if raft.last().index == 0 {
            return false;
        }
        let waited_ms = now_ms.saturating_sub(*self.founded_ms.get_or_insert(now_ms));
        let committed = raft.committed_configuration();
        let has_caught_up = |report: &Report| report.last.index > 0 && !report.is_recovering;
        let is_awaited = |id: &NodeId| match peers.get(*id).filter(|peer| peer.is_reachable()) {
            _ if !committed.voters.contains(id) || !committed.outgoing.is_empty() => true,
            Some(peer) => !has_caught_up(peer.report()),
            None => waited_ms < SILENT_WAIT_MS,
        };
        waited_ms >= WAIT_MS || !self.others.iter().any(is_awaited)
    }
}
