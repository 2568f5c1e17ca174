//! The state that all parts of the replica share, and the [`ReplicaContext`] that borrows it.

use raftkv_raft::Raft;
use raftkv_storage::keyspace::command::{EntryHeader, Reads};
use raftkv_storage::types::{Index, Term};

use super::applier::{Applier, Situation};
use super::clock::Clock;
use super::leadership::Leadership;
use super::outbox::{OffloadedReads, Outbox, RequestId};
use super::peers::Peers;
use crate::limits::Limits;

/// The state that all parts use.
#[derive(Debug)]
pub(crate) struct Common {
    pub(super) raft: Raft,
    pub(super) clock: Clock,
    pub(super) limits: Limits,
    pub(super) outbox: Outbox,
    /// It follows Raft's role with a delay of at most one iteration.
    pub(super) leadership: Option<Leadership>,
}

impl Common {
    pub(super) fn leader_term(&self) -> Option<Term> {
        self.leadership.as_ref().map(|leadership| leadership.term)
    }

    #[inline]
    pub(super) fn situation(&mut self) -> Situation<'_> {
        let (now_ms, leader_term) = (self.clock.monotonic_ms(), self.leader_term());
        Situation { raft: &self.raft, outbox: &mut self.outbox, now_ms, leader_term }
    }

    pub(super) fn context<'a>(
        &'a mut self,
        applier: &'a mut Applier,
        peers: &'a Peers,
    ) -> ReplicaContext<'a> {
        let Self { raft, clock, limits, outbox, leadership } = self;
        ReplicaContext { raft, clock, limits, outbox, leadership, applier, peers }
    }
}

/// [`Common`], the keyspace and the peers' reports, borrowed for one call to a part.
pub(crate) struct ReplicaContext<'a> {
    pub(crate) raft: &'a mut Raft,
    pub(super) clock: &'a mut Clock,
    pub(super) limits: &'a mut Limits,
    pub(super) outbox: &'a mut Outbox,
    pub(super) leadership: &'a mut Option<Leadership>,
    pub(crate) applier: &'a mut Applier,
    pub(super) peers: &'a Peers,
}

impl ReplicaContext<'_> {
    /// Returns the last index that the keyspace reflects.
    pub(super) fn applied(&self) -> Index {
        self.applier.applied(self.raft)
    }

    /// Returns whether this node leads, and must hold its clients' requests.
    pub(super) fn is_paused(&self) -> bool {
        let is_paused = |it: &Leadership| it.is_paused(self.raft, self.applier);
        self.leadership.as_ref().is_some_and(|it| is_paused(it) || self.applier.has_old_level())
    }

    /// Returns the header for the next batch. Each call draws a random seed.
    pub(super) fn stamp(&mut self) -> EntryHeader {
        self.clock.stamp(*self.limits)
    }

    /// Returns the size of the largest entry that every voter accepts.
    pub(super) fn entry_bytes_max(&self) -> usize {
        self.peers.entry_bytes_max(self.raft, *self.limits)
    }

    /// Queues confirmed reads for a worker thread, with a view of the keyspace.
    pub(super) fn offload_reads(&mut self, request: RequestId, reads: Reads) {
        let (view, clock_ms) = (self.applier.keyspace().view(), self.clock.now_ms());
        self.outbox.offload(OffloadedReads { request, reads, view, clock_ms });
    }
}
