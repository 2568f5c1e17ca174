//! Queries: the state of a replica, as its caller may read it between inputs.

use std::sync::Arc;

use raftkv_raft::{Envelope, Raft, Status};
use raftkv_storage::health::Health;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, View, command};
use raftkv_storage::members::{ClusterStatus, Incarnation, Roster};
use raftkv_storage::types::{Index, NodeId, Payload};

use super::Replica;
use super::context::Common;
use super::control::{ArchiveTask, TimelineControl, admits};
use super::outbox::RequestId;
use super::peers::report::Report;
use super::reads::LeaseReads;
use super::script_delay::ScriptDelay;
use crate::timeline::{self, startup::Outlook};

/// The log, the keyspace and the requests.
impl Replica {
    /// Returns the Raft status, with the applied index of the keyspace.
    #[must_use]
    pub fn status(&self) -> Status {
        Status { applied: self.applied(), ..self.common.raft.status() }
    }

    /// Returns the Raft core.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.common.raft
    }

    /// Returns the keyspace as applied. Reading it directly is not linearizable.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        self.applier.keyspace()
    }

    /// Returns a view of the keyspace as applied.
    #[must_use]
    pub fn view(&self) -> View {
        self.applier.keyspace().view()
    }

    /// Returns the last index applied to the keyspace. [`Raft::applied`] may be higher: it includes
    /// entries that are queued or being applied on a worker thread.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applier.applied(&self.common.raft)
    }

    /// Returns the users after all entries of the log, if the unapplied ones change them. Those may
    /// never commit.
    #[must_use]
    pub fn logged_users(&self) -> Option<Users> {
        self.applier.logged_users(&self.common.raft)
    }

    /// Returns the log time after all entries of the log, applied or not.
    pub fn logged_time_ms(&self) -> u64 {
        let offset_ms = self.keyspace().cluster().clock_offset_ms;
        let times = self.applier.unapplied(self.raft()).filter_map(|entry| {
            let Payload::Command(payload) = &entry.payload else { return None };
            Some(command::decode(payload).ok()?.0.time_ms.saturating_add_signed(offset_ms))
        });
        times.fold(self.keyspace().time_ms(), u64::max)
    }

    /// Returns the lease read counters.
    #[must_use]
    pub fn lease_reads(&self) -> LeaseReads {
        self.reads.lease_reads()
    }

    /// Returns whether a peer runs a release that is too old to run beside this one.
    pub(crate) fn refuses(&self, peer: NodeId) -> bool {
        self.control.monitor.peers().refusal(peer).is_some()
    }

    /// Returns the feature level at which an entry that is proposed now will be applied.
    pub(crate) fn proposal_level(&self) -> FeatureLevel {
        self.applier.proposal_level()
    }

    /// Returns the call of a blocked client, with XREAD's `$` resolved, for a retry elsewhere.
    #[must_use]
    pub fn blocked_call(&self, request: RequestId) -> Option<&BlockedCall> {
        self.writes.blocked.call(request)
    }

    /// Returns whether any state about blocked clients remains.
    #[must_use]
    pub fn has_blocked_clients(&self) -> bool {
        self.writes.blocked.holds_state()
    }

    /// Returns whether a job is on the script thread. Writes are held until it ends.
    #[must_use]
    pub fn is_running_scripts(&self) -> bool {
        !self.writes.can_propose()
    }

    /// Returns how much longer than usual requests should wait, because of a long script on this
    /// node or on its leader.
    pub fn script_delay_ms(&self) -> u64 {
        let now_ms = self.common.clock.monotonic_ms();
        let reported_ms = ScriptDelay::reported_ms(self.control.monitor.peers(), now_ms);
        self.writes.script_delay_ms(now_ms).max(reported_ms)
    }

    /// Estimates the bytes of log that a snapshot taken now would cover. Entries that are not
    /// applied yet, most of the log after a restart, are assumed to be of average size.
    #[must_use]
    pub fn bytes_since_snapshot(&self) -> usize {
        let raft = self.raft();
        let since = |index: Index| index.saturating_sub(raft.snapshot().index) as f64;
        let applied = since(self.applied()) / since(raft.applied()).max(1.0);
        (raft.bytes_since_snapshot() as f64 * applied) as usize
    }

    /// Returns false while the keys are loaded again, after an entry has panicked. The keyspace and
    /// its views are empty meanwhile.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.applier.has_data()
    }

    /// Returns whether [`Replica::snapshot`] may be called. It may not while the keys are loaded
    /// again after a panic, or between the entry that has panicked and its skip entry.
    #[must_use]
    pub fn can_snapshot(&self) -> bool {
        self.applier.has_data() && self.applier.settled(self.raft()) == self.applied()
    }

    /// Returns whether a follower waits for a newer snapshot than there is, or this node's disk
    /// lacks a state that it could not reach by applying its log.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let wanted = self.control.halts.wanted_snapshot.max(self.applier.containment.adopted);
        self.raft().wants_snapshot() || wanted > self.raft().snapshot().index
    }

    /// Returns the index of the committed entry that this replica cannot apply at present.
    #[must_use]
    pub fn halted_at(&self) -> Option<Index> {
        self.applier.containment.halt.as_ref().map(|halt| halt.index)
    }

    /// Returns what to upload; `None` without an archive.
    #[must_use]
    pub fn archive_task(&self) -> Option<ArchiveTask> {
        self.control.archive_task(&self.common, &self.applier)
    }

    /// Returns whether unapplied entries have filled the log's memory, so that it must not grow.
    pub fn is_log_memory_full(&self) -> bool {
        let Common { raft, limits, .. } = &self.common;
        raft.log_bytes_in_memory() > limits.log_bytes() * 2 + limits.cached_log_bytes()
    }
}

/// The cluster.
impl Replica {
    /// Returns this node's report.
    #[must_use]
    pub fn report(&self) -> Report {
        self.control.report(&self.writes, &self.common, &self.applier)
    }

    /// Returns this node's report for a peer with this [`Replica::claimed_incarnation`]. The peer
    /// learns from it whether it was removed.
    #[must_use]
    pub fn report_for(&self, peer: NodeId, claimed: Option<Incarnation>) -> Report {
        let is_removed = claimed.is_some_and(|claimed| claimed < self.roster().incarnation(peer));
        Report { is_recipient_removed: is_removed, ..self.report() }
    }

    /// Returns the health of this replica, and its view of the others.
    #[must_use]
    pub fn health(&self) -> Health {
        self.control.health(&self.writes, &self.common, self.applier.keyspace())
    }

    /// Returns the index at which this replica was found to differ from a majority.
    #[must_use]
    pub fn diverged_at(&self) -> Option<Index> {
        self.control.monitor.diverged_at()
    }

    /// Returns whether the digest of the majority, or of any voter, differs from this replica's.
    pub(crate) fn may_have_diverged(&self) -> bool {
        self.control.monitor.may_have_diverged(self.raft())
    }

    /// Returns whether this leader holds writes until evictions have freed memory.
    pub fn awaits_evictions(&self) -> bool {
        self.writes.awaits_evictions()
    }

    /// Returns whether this leader withholds the jobs of a queue at `maxmemory`.
    pub fn withholds_jobs(&self) -> bool {
        self.writes.withholds_jobs()
    }

    /// Returns whether this node is an unfit leader that is about to transfer leadership.
    pub fn should_yield(&self) -> bool {
        self.control.monitor.should_yield(&self.common.raft)
    }

    /// Returns the last roster in the log, committed or not.
    #[must_use]
    pub fn roster(&self) -> &Arc<Roster> {
        self.control.roster()
    }

    /// Returns whether this node is in a stage of its start in which it waits for missing nodes.
    pub fn may_await_nodes(&self) -> bool {
        self.control.may_await_nodes(&self.common.raft)
    }

    /// Returns what this node knows of the other founders, unless it has a log.
    pub fn outlook(&self) -> Option<Outlook> {
        self.control.outlook(&self.common.raft)
    }

    pub fn timeline(&self) -> &TimelineControl {
        &self.control.timeline
    }

    pub fn timeline_view(&self) -> timeline::View<'_> {
        self.control.view(self.raft(), self.keyspace())
    }

    /// Returns whether this node's removal is known to be committed. It should then exit.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.control.monitor.is_removed()
    }

    /// Returns the members as this node sees them. The leader's view is the most exact.
    #[must_use]
    pub fn cluster_status(&self) -> ClusterStatus {
        self.control.status(&self.report(), &self.common, &self.applier)
    }

    /// Returns this node's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.control.incarnation.number
    }

    /// Returns the incarnation to send in polls; `None` while this node may still adopt any.
    #[must_use]
    pub fn claimed_incarnation(&self) -> Option<Incarnation> {
        self.control.incarnation.claimed(&self.common.raft)
    }

    /// Returns whether a message from this incarnation of its sender may be stepped.
    #[must_use]
    pub fn admits(&self, envelope: &Envelope, sender: Incarnation) -> bool {
        admits(&envelope.message, sender, self.roster().incarnation(envelope.from))
    }

    /// Returns whether the periodic checks may run less often: no election, fault, operator request
    /// or index build is in progress.
    pub fn is_calm(&self) -> bool {
        self.control.is_calm(&self.common)
            && self.halted_at().is_none()
            && !(self.common.leadership.is_some() && self.keyspace().is_building_index())
    }

    /// Returns whether a peer has answered this node's latest poll.
    pub fn reaches(&self, peer: NodeId) -> bool {
        self.control.monitor.peers().get(peer).is_some_and(|peer| peer.is_reachable())
    }

    /// Returns the reachable peers that are not ready, each with the code of its reason.
    pub fn unready_peers(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let peers = self.control.monitor.peers();
        peers.iter().filter_map(move |(id, _)| Some((id, peers.health_of(id)?.code()?)))
    }

    /// Returns whether all other voters report that they are ready, and reach each other.
    pub fn has_healthy_peers(&self) -> bool {
        self.control.monitor.peers().are_healthy(self.raft())
    }
}
