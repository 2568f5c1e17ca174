//! Cluster monitor: exchanges node reports, and decides from them whether this node may lead.
//!
//! Each node polls all others, outside of Raft and whatever its role. A candidate counts a vote
//! only once it has the voter's report, so a leader always knows a majority's clocks and feature
//! levels before it proposes its first entry. The reports also drive divergence detection
//! (`digests`), leader priority (`priority`), fitness (`fitness`) and speed (`slowness`), the
//! choice of the next leader (`successors`), readiness (`readiness`) and alarms (`health`).

mod comparison;
mod copied_log;
mod digests;
mod fitness;
mod health;
mod priority;
pub(super) mod readiness;
mod slowness;
mod successors;
mod topology;

use raftkv_raft::{Envelope, Message, Raft, Refusal, Role};
use raftkv_storage::health::Health;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel, Keyspace, View};
use raftkv_storage::members::{Addresses, Roster};
use raftkv_storage::types::{Index, NodeId};
use raftkv_types::small_map::SmallMap;

use crate::limits::Limits;
use crate::state_machine::applier::Applier;
use crate::state_machine::clock::Clock;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::latencies::Sample;
use crate::state_machine::peers::report::{
    ApplyReport, Checkpoint, DiskState, Polled, Report, Settings,
};

use copied_log::CopiedLog;
use digests::Digests;
use fitness::Fitness;
use health::HealthCheck;
use priority::Priority;
use readiness::{LocalFacts, Readiness};
use slowness::Slowness;
use topology::Topology;

/// This node's knowledge of the cluster beyond Raft.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    peers: Peers,
    digests: Digests,
    priority: Priority,
    fitness: Fitness,
    slowness: Slowness,
    /// The state of the disk, as last set.
    disk: DiskState,
    /// Whether the last tick found the disk hung.
    disk_hangs: bool,
    /// The leader, if this node's forwarding stream to it has failed.
    undialable_leader: Option<NodeId>,
    readiness: Readiness,
    copied_log: CopiedLog,
    /// The latest vote of each peer whose report is still missing.
    held_votes: SmallMap<NodeId, Envelope>,
    /// Whether a peer has reported that this node was removed.
    is_removed: bool,
    /// Whether the timeline refuses clients.
    is_suspended: bool,
    /// The explanation of a halt that keeps this node from serving.
    halt: Option<String>,
}

impl Monitor {
    pub(crate) fn enable_reports(&mut self, settings: Settings) {
        self.peers.set_own(settings);
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn advertise(&mut self, addresses: Addresses) {
        self.peers.advertise(addresses);
    }

    pub(crate) fn note_copied_log(&mut self) {
        self.copied_log = CopiedLog::Unchecked(0);
    }

    /// Returns whether this node runs on a copy of its directory, and has not caught up.
    pub(super) fn has_copied_log(&self) -> bool {
        !matches!(self.copied_log, CopiedLog::Current)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed
    }

    pub(super) fn set_removed(&mut self, raft: &mut Raft) {
        self.is_removed = true;
        self.update_candidacy(raft);
    }

    /// Adapts the peer table, the clock quorum and the disk loss fence to the current members.
    pub(super) fn follow_members(&mut self, raft: &mut Raft, clock: &mut Clock) {
        let members = raft.configuration();
        let is_member = |id: &NodeId| members.is_voter(*id) || members.learners.contains(id);
        self.peers.retain(is_member);
        self.held_votes.retain(|id, _| is_member(id));
        clock.set_members(raft.configuration(), majority(raft));
        raft.set_reconfigured(!self.peers.confirm_founders(raft));
    }

    pub(super) fn disk(&self) -> DiskState {
        if self.disk_hangs { DiskState::Hung } else { self.disk }
    }

    pub(crate) fn set_disk(&mut self, disk: DiskState) {
        self.disk = disk;
    }

    pub(super) fn set_disk_hangs(&mut self, disk_hangs: bool) {
        self.disk_hangs = disk_hangs;
    }

    pub(crate) fn set_undialable_leader(&mut self, leader: Option<NodeId>) {
        self.undialable_leader = leader;
    }

    /// Returns the members that this node can connect to.
    fn reachable(&self) -> impl Iterator<Item = NodeId> {
        let polled = self.peers.iter().filter(|(_, peer)| peer.is_reachable());
        // A firewall may keep the polls' connection open, and refuse new ones.
        polled.map(|(id, _)| id).filter(|id| Some(*id) != self.undialable_leader)
    }

    pub(crate) fn should_yield(&self, raft: &Raft) -> bool {
        Topology { raft, peers: &self.peers, disk: self.disk() }.should_yield()
    }

    /// Returns whether this node is healthy, and no timer toward a change of leader is running.
    pub(super) fn is_calm(&self) -> bool {
        self.disk() == DiskState::Healthy
            && !self.is_removed
            && self.diverged_at().is_none()
            && self.undialable_leader.is_none()
            && !self.fitness.abstains()
            && !self.slowness.is_confirming()
            && !self.priority.has_candidates()
    }

    pub(super) fn tick(&mut self, raft: &mut Raft, applier: &Applier, clock: &Clock) {
        if raft.is_about_to_time_out() {
            // A held vote expires like a counted one. The candidate asks again.
            let is_pre_vote =
                |it: &Message| matches!(it, Message::RequestVoteResponse { pre: true, .. });
            self.held_votes.retain(|_, vote| is_pre_vote(&vote.message));
        }
        let disk = self.disk();
        // Without reports, a successor's health is unknown, and a hung disk is reason enough.
        if self.peers.own().is_some() {
            self.slowness.tick(Topology { raft, peers: &self.peers, disk }, clock.monotonic_ms());
            self.fitness.tick(raft, &self.peers, disk, self.slowness.reason_to_yield());
        } else if disk == DiskState::Hung && raft.configuration().voters.len() > 1 {
            raft.step_down();
        }
        self.priority.tick(Topology { raft, peers: &self.peers, disk });
        self.copied_log.tick(raft, &self.peers, self.readiness.is_forced());
        self.update_candidacy(raft);
        let mut readiness = std::mem::take(&mut self.readiness);
        readiness.tick(self.readiness_inputs(raft, clock), applier.applied(raft));
        self.readiness = readiness;
        if self.peers.has_reports()
            && raft.leader().is_some()
            && !applier.is_offloaded()
            && applier.has_data()
        {
            self.digests.tick(applier.keyspace(), clock.monotonic_ms());
        }
    }

    pub(super) fn report(
        &self,
        raft: &Raft,
        applier: &Applier,
        roster: &Roster,
        clock: &Clock,
        limits: Limits,
    ) -> Report {
        let is_replaying = applier.backlog_len() > limits.entries_on_loop();
        let mut settings = self.peers.own().unwrap_or_default();
        if self.slowness.waives_priority() && !settings.keeps_slow_leader {
            settings.priority = 0;
        }
        // The previous release serves at a level that is too low for this one, and does not raise
        // it by itself. It does follow priorities. Both releases may support the same level.
        let leader = raft.leader().and_then(|id| self.peers.get(id));
        if applier.has_old_level()
            && applier.applied(raft) > 0
            && leader.is_some_and(|it| it.report().version != env!("CARGO_PKG_VERSION"))
        {
            settings.priority = u32::MAX;
        }
        Report {
            settings,
            latencies: Box::new(self.slowness.report(clock.monotonic_ms())),
            members: raft.configuration().members(),
            value_bytes_max: limits.base().value_bytes(),
            entry_bytes_max: limits.entry_bytes(),
            wall_ms: clock.wall_ms(),
            verified_ms: clock.reported_ms(),
            last: raft.last(),
            can_lead: self.diverged_at().is_none()
                && !raft.is_recovering()
                && !is_replaying
                && self.disk() == DiskState::Healthy,
            checkpoints: self.digests.checkpoints().collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            addresses: self.peers.addresses_of(raft.id(), raft).cloned().unwrap_or_default(),
            is_recovering: raft.is_recovering(),
            is_reconfigured: roster.is_reconfigured,
            is_recipient_removed: false,
            disk: self.disk(),
            reachable: self.reachable().collect(),
            health: None,
            archived: None,
            lags_ms: Vec::new(),
            script_delay_ms: 0,
            apply: ApplyReport::default(),
            apply_lag_ms: applier.backlog_ms(),
            cache_flags: self.peers.cache_flags.fingerprint(),
            required_maxmemory: self
                .peers
                .required_maxmemory(raft, applier.keyspace().used_memory()),
        }
    }

    pub(super) fn health(
        &self,
        raft: &Raft,
        keyspace: &Keyspace,
        roster: &Roster,
        clock: &Clock,
        limits: Limits,
    ) -> Health {
        let level = keyspace.cluster().level;
        let (peers, digests, is_reconfigured) =
            (&self.peers, &self.digests, roster.is_reconfigured);
        let mut health =
            HealthCheck { raft, peers, digests, clock, level, is_reconfigured, limits }.run();
        self.readiness.check(self.readiness_inputs(raft, clock), roster, &mut health);
        let topology = Topology { raft, peers, disk: self.disk() };
        health.alarms.extend(self.slowness.alarm(topology, clock.monotonic_ms()));
        health
    }

    pub(crate) fn set_cache_flags(&mut self, flags: ClusterSettings) {
        self.peers.cache_flags = flags;
    }

    /// Keeps a ready node ready while it applies the effects of a long script. All nodes do that at
    /// the same time, so a load balancer would otherwise drop them all.
    pub(crate) fn restart_lag_timer(&mut self, clock: &Clock) {
        self.readiness.restart_lag_timer(clock.monotonic_ms());
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    pub(super) fn set_halt(&mut self, halt: Option<String>) {
        self.halt = halt;
    }

    pub(super) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    pub(super) fn set_local_facts(&mut self, facts: LocalFacts) {
        self.slowness.set_bulk_work(facts.has_bulk_work);
        self.readiness.set_facts(facts);
    }

    pub(crate) fn measure(&mut self, sample: Sample, clock: &Clock) {
        self.slowness.measure(sample, clock.monotonic_ms());
    }

    fn readiness_inputs<'a>(&'a self, raft: &'a Raft, clock: &Clock) -> readiness::Inputs<'a> {
        readiness::Inputs {
            raft,
            peers: &self.peers,
            now_ms: clock.monotonic_ms(),
            disk: self.disk(),
            is_diverged: self.diverged_at().is_some(),
            is_removed: self.is_removed,
            is_suspended: self.is_suspended,
            has_copied_log: self.has_copied_log(),
            halt: self.halt.as_deref(),
        }
    }

    /// Takes the result of a poll that began at monotonic time `polled_ms`.
    pub(crate) fn handle_polled(
        &mut self,
        from: NodeId,
        polled_ms: u64,
        polled: Polled,
        raft: &mut Raft,
        clock: &mut Clock,
    ) {
        self.is_removed |= matches!(&polled, Polled::Report(report) if report.is_recipient_removed);
        if let Polled::Report(report) = &polled
            && raft.leader() == Some(from)
        {
            self.peers.set_required_by_leader(report.required_maxmemory);
        }
        let is_member = raft.configuration().members().contains(&from);
        if !is_member || self.peers.has_answered_since(from, polled_ms) {
            return;
        }
        let report = match polled {
            Polled::Report(report) if report.settings.supported_level < FeatureLevel::PREVIOUS => {
                return self.refuse(from, Some(&report), raft, clock);
            }
            Polled::NoReport => return self.refuse(from, None, raft, clock),
            Polled::Report(report) => report,
            Polled::Unreachable => {
                clock.expire_sample(from);
                self.peers.mark_unreachable(from);
                return self.rank_successors(raft);
            }
        };
        clock.record_sample(from, report.wall_ms, polled_ms);
        clock.inherit(from, report.verified_ms, raft.leader());
        self.peers.record(from, report, polled_ms, raft.committed());
        self.follow_members(raft, clock);
        self.compare_digests(raft);
        self.rank_successors(raft);
        if let Some(vote) = self.held_votes.remove(&from) {
            self.step_or_hold(vote, raft, clock);
        }
    }

    fn refuse(&mut self, id: NodeId, report: Option<&Report>, raft: &mut Raft, clock: &mut Clock) {
        clock.forget(id);
        self.held_votes.remove(&id);
        self.peers.refuse(id, report);
        self.rank_successors(raft);
    }

    /// Gives Raft the current ranking, because a membership change begins a transfer by itself.
    fn rank_successors(&self, raft: &mut Raft) {
        let topology = Topology { raft, peers: &self.peers, disk: self.disk() };
        let leads = raft.role() == Role::Leader;
        let ranks = leads.then(|| successors::rank(topology, self.slowness.meter()));
        raft.rank_successors(ranks.unwrap_or_default());
    }

    /// Passes a message to Raft, unless its sender is refused, or it is a vote that has to wait for
    /// its sender's report. So a node is never elected by a release that is too old.
    pub(super) fn step_or_hold(&mut self, envelope: Envelope, raft: &mut Raft, clock: &Clock) {
        let Envelope { from, to, ref message, .. } = envelope;
        if self.peers.refusal(from).is_some() {
            return;
        }
        let is_vote = matches!(message, Message::RequestVoteResponse { granted: true, .. });
        if is_vote && from != to && !self.counts_vote_of(from, raft, clock) {
            self.held_votes.insert(from, envelope);
        } else if self.copied_log.withholds_vote(message, raft) {
            let is_pre_vote = matches!(message, Message::RequestVote { pre: true, .. });
            raft.note_refusal(from, is_pre_vote, Refusal::BetterCandidate);
        } else if self.priority.defers_pre_vote(message, raft, &self.peers) {
            raft.note_refusal(from, true, Refusal::BetterCandidate);
        } else {
            raft.step(envelope);
        }
    }

    fn counts_vote_of(&self, voter: NodeId, raft: &Raft, clock: &Clock) -> bool {
        let Some(peer) = self.peers.get(voter) else { return self.peers.own().is_none() };
        let knows_time = clock.was_compared() || clock.skew_ms(voter).is_some();
        // Founders that were given different members could form disjoint majorities.
        let configuration = raft.configuration();
        knows_time
            && (configuration.cluster.is_some() || peer.report().members == configuration.members())
    }

    /// Starts a digest if one is due after the entry that was just applied.
    pub(crate) fn note_applied(&mut self, keyspace: &Keyspace, clock: &Clock) {
        if self.peers.has_reports() {
            self.digests.note_entry(keyspace, clock.now_ms());
        }
    }

    pub(crate) fn take_digest_work(&mut self) -> Option<View> {
        self.digests.take_due()
    }

    pub(crate) fn finish_digest(&mut self, checkpoint: Checkpoint, raft: &mut Raft) {
        self.digests.finish(checkpoint);
        self.compare_digests(raft);
    }

    fn compare_digests(&mut self, raft: &mut Raft) {
        let reports = self.peers.voters(raft).map(|(_, peer)| peer.report());
        self.digests.compare(reports, majority(raft));
        self.update_candidacy(raft);
    }

    pub(crate) fn diverged_at(&self) -> Option<Index> {
        self.digests.diverged_at()
    }

    /// Returns whether this replica has diverged from the majority, or differs from any voter.
    pub(crate) fn may_have_diverged(&self, raft: &Raft) -> bool {
        let mut reports = self.peers.voters(raft).map(|(_, peer)| peer.report());
        self.diverged_at().is_some() || reports.any(|it| self.digests.mismatch_with(it).is_some())
    }

    pub(crate) fn set_diverged_at(&mut self, index: Option<Index>, raft: &mut Raft) {
        self.digests.set_diverged_at(index);
        self.update_candidacy(raft);
    }

    /// Tells Raft whether it may campaign.
    fn update_candidacy(&self, raft: &mut Raft) {
        let defers = self.priority.defers_campaign(raft, &self.peers)
            || self.copied_log.rules_out(raft.last());
        // A reconfigured peer ignores strangers, so they would found a second cluster beside it.
        let would_split =
            raft.last().index == 0 && self.peers.reports().any(|report| report.is_reconfigured);
        let is_fit = self.diverged_at().is_none() && !self.is_removed;
        // A node that cannot store its own vote would only delay the election of another.
        let cannot_vote = matches!(self.disk(), DiskState::Full | DiskState::Hung);
        let abstains = matches!(raft.role(), Role::Follower | Role::PreCandidate)
            && (cannot_vote || self.fitness.abstains());
        raft.set_may_campaign(is_fit && !defers && !would_split && !abstains);
    }

    /// Transfers leadership to a stable peer of higher priority, if there is one.
    pub(crate) fn transfer_to_preferred(&mut self, raft: &mut Raft) -> Option<NodeId> {
        let successors = self.priority.take_successors(raft)?;
        raft.transfer_leadership_among(|id| successors.contains(&id))
    }

    /// Transfers leadership, if possible to a peer that reports itself fit to lead.
    pub(crate) fn transfer_leadership(&self, raft: &mut Raft) -> Option<NodeId> {
        let is_fit = |id| self.peers.get(id).is_none_or(|peer| peer.report().can_lead);
        // A node that has just been elected has no ranking yet.
        self.rank_successors(raft);
        // A report may be out of date, and any successor is better than an election timeout.
        raft.transfer_leadership_among(is_fit).or_else(|| raft.transfer_leadership())
    }
}

/// Returns how many clocks or digests must agree: a majority of the voters and this node.
fn majority(raft: &Raft) -> usize {
    let others = raft.configuration().voters.iter().filter(|id| **id != raft.id()).count();
    // A joining node knows no other member yet, but it is not alone.
    let nodes = others.max(raft.is_recovering().into()) + 1;
    nodes / 2 + 1
}
