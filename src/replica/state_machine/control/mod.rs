//! Control: the cluster's management, beside the clients' requests.
//!
//! | Module | Job |
//! |---|---|
//! | `monitor` | peer reports, divergence detection, leader priority and fitness, readiness |
//! | `admin` | operator requests, and the replicated feature level, clock offset and memory limit |
//! | `halts` | the decision to skip a command that panics, and snapshots for halted followers |
//! | `membership` | the roster, membership requests and learners that are catching up |
//! | `incarnation` | removed nodes whose id has joined again |
//! | `founding` | whether a node without data founds a cluster, or joins one |
//! | `founder_wait` | whether a new cluster still waits for its founders to vote |
//! | `timeline` | whether this cluster may serve, or another has replaced it |
//! | `archive` | the uploader's duty, the archive's lag, and the log that is kept for it |
//! | `standby` | the lag of a standby site |
//! | `backlog` | the age of the entries that the archive or a standby lacks |

mod admin;
mod archive;
mod backlog;
mod founder_wait;
mod founding;
mod halts;
mod incarnation;
mod membership;
mod monitor;
mod standby;
mod timeline;

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_raft::{Envelope, Message, Raft, Refusal, Role, Write};
use raftkv_storage::health::{AdminAction, Health};
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::{ClusterSettings, Keyspace, View};
use raftkv_storage::members::{ClusterStatus, Incarnation, MemberRequest, Roster, Seconds};
use raftkv_storage::reshard::Phase;
use raftkv_storage::timeline::Phase as TimelinePhase;
use raftkv_storage::types::{Entry, Index, NodeId, Payload};

use super::applier::Applier;
use super::classify::ServingState;
use super::context::Common;
use super::outbox::RequestId;
use super::peers::report::{HealthReport, Polled, Report};
use super::writes::Writes;
use crate::timeline::startup::Outlook;
use crate::timeline::{
    Event, Guard, Peer, Start, State, Stored, VersionFloor, View as TimelineView, correct_join,
    shards, switch,
};

use admin::Admin;
use archive::Archiving;
use founder_wait::FounderWait;
use founding::FoundingGuard;
use halts::Halts;
use incarnation::OwnIncarnation;
use membership::Membership;
use monitor::Monitor;
use standby::StandbyLag;

pub(super) use admin::note_offloaded;
pub use archive::{ArchiveDuty, ArchiveEnd, ArchiveTask};
pub use incarnation::admits;
pub use monitor::readiness::LocalFacts;
pub use timeline::TimelineControl;

/// This node's knowledge of the cluster, and the pending requests to change it.
#[derive(Debug)]
pub(crate) struct Control {
    pub(crate) monitor: Monitor,
    pub(super) timeline: TimelineControl,
    /// `None` if this node has no archive configured.
    pub(super) archiving: Option<Archiving>,
    founding: Option<FoundingGuard>,
    /// `None` once the wait is over.
    founder_wait: Option<FounderWait>,
    pub(super) incarnation: OwnIncarnation,
    admin: Admin,
    pub(super) halts: Halts,
    membership: Membership,
    standby: StandbyLag,
    /// The view that the last tick found due for hashing.
    digest_job: Option<View>,
    /// Whether the voters' limits may have changed since they were last compared.
    must_compare_limits: bool,
}

impl Control {
    pub(super) fn new(common: &mut Common, keyspace: &Keyspace) -> Self {
        let mut monitor = Monitor::default();
        monitor.follow_members(&mut common.raft, &mut common.clock);
        let membership = Membership::new(&common.raft, keyspace);
        let (timeline, admin) = (TimelineControl::default(), Admin::new(&common.raft));
        let (founding, incarnation) = (None, OwnIncarnation::new(0));
        Self {
            monitor,
            timeline,
            archiving: None,
            founding,
            founder_wait: None,
            incarnation,
            admin,
            halts: Halts::default(),
            membership,
            standby: StandbyLag::default(),
            digest_job: None,
            must_compare_limits: true,
        }
    }

    pub(super) fn guard_founding(&mut self, raft: &mut Raft) {
        self.founding = Some(FoundingGuard::new(raft));
    }

    pub(super) fn may_await_nodes(&self, raft: &Raft) -> bool {
        raft.is_blank() || self.monitor.has_copied_log() || self.timeline.guard.is_taking_over()
    }

    pub(super) fn await_founders(&mut self, founders: BTreeSet<NodeId>, raft: &Raft) {
        self.founder_wait = FounderWait::new(founders, raft);
    }

    /// Returns whether this node leads a new cluster, and must still hold its clients' requests.
    #[inline]
    pub(super) fn awaits_founders(&self, raft: &Raft) -> bool {
        self.founder_wait.is_some() && raft.role() == Role::Leader
    }

    pub(super) fn outlook(&self, raft: &Raft) -> Option<Outlook> {
        self.founding.as_ref()?.outlook(raft, self.monitor.peers(), &self.timeline.guard.heard)
    }

    pub(super) fn set_local_facts(&mut self, facts: LocalFacts) {
        if let Some(founding) = &mut self.founding {
            founding.set_local_facts(&facts);
        }
        self.timeline.guard.set_forced(facts.is_forced);
        self.monitor.set_local_facts(facts);
    }

    pub(super) fn set_incarnation(&mut self, incarnation: Incarnation, raft: &mut Raft) {
        self.incarnation = OwnIncarnation::new(incarnation);
        self.membership.allow_returns();
        self.check_incarnation(raft);
    }

    pub(super) fn learn_incarnation(&mut self, from: NodeId, given: Incarnation, raft: &mut Raft) {
        if self.incarnation.learn(from, given, raft) {
            self.monitor.set_removed(raft);
        }
    }

    fn check_incarnation(&mut self, raft: &mut Raft) {
        if self.membership.allows_returns() && self.incarnation.is_superseded(raft, self.roster()) {
            self.monitor.set_removed(raft);
        }
    }

    pub(super) fn guard_timeline(
        &mut self,
        start: Start,
        stored: Stored,
        raft: &Raft,
        keyspace: &Keyspace,
    ) {
        self.membership.named.clone_from(&start.named);
        let view = self.view(raft, keyspace);
        self.timeline = TimelineControl::new(Guard::new(start, stored, &view), &view);
    }

    pub(super) fn view<'a>(&'a self, raft: &'a Raft, keyspace: &'a Keyspace) -> TimelineView<'a> {
        timeline::view(raft, self.roster(), keyspace, &self.monitor)
    }

    pub(super) fn step_timeline(
        &mut self,
        event: Event,
        common: &Common,
        keyspace: &Keyspace,
    ) -> Option<shards::Decision> {
        let view = timeline::view(&common.raft, self.membership.roster(), keyspace, &self.monitor);
        let effects = self.timeline.step(&view, common.clock.monotonic_ms(), event);
        self.timeline.guard.date_stop(common.clock.wall_ms());
        self.timeline.compare_versions(&view, keyspace);
        self.membership.admit(effects.admits);
        self.membership.confirms_promotion = effects.confirms;
        self.monitor.set_suspended(self.timeline.is_suspended);
        effects.slots
    }

    pub(super) fn note_version_floor(
        &mut self,
        floor: VersionFloor,
        from: Option<&Peer>,
        raft: &Raft,
        keyspace: &Keyspace,
    ) {
        let view = timeline::view(raft, self.membership.roster(), keyspace, &self.monitor);
        let TimelineControl { version_floor, guard, .. } = &mut self.timeline;
        match from {
            Some(peer) => version_floor.hear(floor, peer, guard),
            None => version_floor.merge(floor),
        }
        self.timeline.compare_versions(&view, keyspace);
    }

    pub(super) fn roster(&self) -> &Arc<Roster> {
        self.membership.roster()
    }

    pub(super) fn service(&self, raft: &Raft, applier: &Applier) -> ServingState {
        if self.monitor.diverged_at().is_some()
            || self.monitor.peers().own_shortage(raft).is_some()
            || applier.containment.halt.is_some() && raft.role() != Role::Leader
        {
            ServingState::Unfit
        } else if self.timeline.is_suspended {
            ServingState::Suspended
        } else {
            ServingState::Available
        }
    }

    /// Runs the periodic checks. They may begin a leadership transfer.
    pub(super) fn tick(&mut self, disk_hangs: bool, common: &mut Common, applier: &mut Applier) {
        self.halts.tick(&mut common.context(applier, self.monitor.peers()));
        let Common { raft, clock, .. } = common;
        self.monitor.follow_members(raft, clock);
        self.check_incarnation(raft);
        if let Some(founding) = &mut self.founding {
            founding.tick(raft, self.monitor.peers(), &self.timeline.guard.heard);
        }
        self.founder_wait.take_if(|it| it.tick(raft, self.monitor.peers(), clock.monotonic_ms()));
        self.membership.tick(raft, self.monitor.peers());
        let roster = self.membership.roster();
        self.standby.tick(raft, roster, self.monitor.peers(), clock.monotonic_ms());
        self.step_timeline(Event::Tick, common, applier.keyspace());
        let Common { raft, clock, .. } = common;
        self.monitor.set_disk_hangs(disk_hangs);
        self.monitor.set_halt(halts::explain(raft, applier, clock.monotonic_ms()));
        self.monitor.tick(raft, applier, clock);
        if let Some(archiving) = &mut self.archiving {
            archiving.tick(raft, self.monitor.peers(), clock.monotonic_ms());
        }
        self.must_compare_limits = true;
    }

    pub(super) fn is_calm(&self, Common { raft, clock, .. }: &Common) -> bool {
        raft.is_settled()
            && clock.agreed_ms() == Some(clock.wall_ms())
            && self.monitor.is_calm()
            && self.founder_wait.is_none()
            && !self.admin.has_requests()
            && !self.membership.has_requests()
            && self.timeline.guard.awaited().is_empty()
    }

    pub(super) fn handle_polled(
        &mut self,
        from: NodeId,
        sent_us: u64,
        polled: Polled,
        common: &mut Common,
    ) {
        let Common { raft, clock, .. } = common;
        if let Polled::Report(report) = &polled {
            self.standby.handle_report(&report.lags_ms, sent_us / 1_000);
        }
        self.monitor.handle_polled(from, sent_us / 1_000, polled, raft, clock);
        self.must_compare_limits = true;
    }

    pub(super) fn start_digest(&mut self) {
        if let Some(view) = self.monitor.take_digest_work() {
            self.digest_job = Some(view);
        }
    }

    pub(super) fn archive_task(&self, common: &Common, applier: &Applier) -> Option<ArchiveTask> {
        let Common { raft, clock, .. } = common;
        let (archiving, clocks_ms) =
            (self.archiving.as_ref()?, (clock.monotonic_ms(), clock.now_ms()));
        let settled = |index: Index| applier.containment.skips.outside_ranges(index);
        let through = settled(applier.applied(raft).min(raft.persisted_index()));
        let mut task = archiving.task(through, raft, self.monitor.peers(), clocks_ms);
        if !matches!(self.timeline.guard.state(), State::Empty | State::Serving) {
            task.duty = ArchiveDuty::Standby;
        }
        Some(task)
    }

    pub(crate) fn take_digest_job(&mut self) -> Option<View> {
        self.digest_job.take()
    }

    /// Passes a message to Raft, except for the votes and vote requests that must not count yet.
    pub(super) fn step(&mut self, envelope: Envelope, common: &mut Common) {
        // A candidate with a later log may have joined again, in entries that this log lacks.
        let campaigns = matches!(
            envelope.message,
            Message::RequestVote { pre: false, last, .. } if last <= common.raft.last()
        );
        if campaigns && self.roster().is_removed(envelope.from) {
            common.raft.note_refusal(envelope.from, false, Refusal::Removed);
        } else {
            self.monitor.step_or_hold(envelope, &mut common.raft, &common.clock);
        }
    }

    pub(super) fn administer(&mut self, id: RequestId, action: AdminAction, common: &mut Common) {
        self.admin.submit(id, action, &common.clock, &mut common.outbox);
    }

    pub(super) fn change_members(
        &mut self,
        id: RequestId,
        change: MemberRequest,
        common: &mut Common,
        keyspace: &Keyspace,
    ) {
        self.must_compare_limits = true;
        let change = correct_join(change, &self.view(&common.raft, keyspace));
        match self.timeline.guard.refusal(&change) {
            Some(refusal) => common.outbox.respond(id, Ok(vec![refusal])),
            None => self.membership.submit(id, change, &common.clock, &mut common.outbox),
        }
    }

    /// Proposes the first entries of a term.
    pub(super) fn become_leader(
        &mut self,
        writes: &Writes,
        common: &mut Common,
        applier: &mut Applier,
    ) {
        self.must_compare_limits = true;
        let cx = &mut common.context(applier, self.monitor.peers());
        self.halts.become_leader(cx.raft.term(), cx.clock.monotonic_ms());
        let is_founder = self.admin.is_founding(cx.raft);
        admin::become_leader(is_founder, writes, cx);
        if is_founder {
            self.membership.found_cluster(writes, cx);
        }
        self.raise_versions(writes, common, applier);
    }

    /// Raises the key versions if the timeline asks for it. Call this after every step of the
    /// timeline, which may end a suspension: the entry must precede the clients' next writes.
    #[inline]
    pub(super) fn raise_versions(
        &self,
        writes: &Writes,
        common: &mut Common,
        applier: &mut Applier,
    ) {
        if let Some(floor) = self.timeline.unmet_floor {
            admin::raise_versions(
                floor,
                writes,
                &mut common.context(applier, self.monitor.peers()),
            );
        }
    }

    /// Advances the pending requests, and proposes the settings that have changed.
    pub(super) fn advance(
        &mut self,
        writes: &mut Writes,
        common: &mut Common,
        applier: &mut Applier,
    ) {
        if writes.can_propose() {
            let cx = &mut common.context(applier, self.monitor.peers());
            // A skip that an operator's request appends is unknown until the iteration has begun.
            let last = cx.raft.last();
            if self.admin.has_requests() {
                self.admin.decide_requests(writes, cx);
            }
            if cx.applier.containment.halt.is_some() && cx.raft.last() == last {
                self.halts.propose_skip(writes, cx);
            }
            self.membership.advance(writes, cx);
            if std::mem::take(&mut self.must_compare_limits) {
                admin::replicate_maxmemory(writes, cx);
                admin::replicate_cache_flags(writes, cx);
                if cx.limits.is_automatic() {
                    cx.limits.agree_on(cx.entry_bytes_max());
                }
            }
            admin::follow_wall_clocks(writes, cx);
            self.raise_versions(writes, common, applier);
        }
    }

    /// Follows an iteration's changes to the log. Its snapshot, if any, must be in `keyspace`.
    pub(super) fn observe(&mut self, write: &Write, raft: &Raft, keyspace: &Keyspace) {
        let changes_members = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
        self.must_compare_limits |= write.entries.iter().any(changes_members);
        self.membership.observe(write, raft, keyspace);
    }

    pub(super) fn report(&self, writes: &Writes, common: &Common, applier: &Applier) -> Report {
        let Common { raft, clock, limits, .. } = common;
        let health = self.diagnose(writes, common, applier.keyspace());
        let health = HealthReport::new(health, raft).map(Box::new);
        let archived = self.archiving.as_ref().map(Archiving::archived);
        let report = self.monitor.report(raft, applier, self.roster(), clock, *limits);
        let can_lead = report.can_lead
            && !self.timeline.guard.is_polling_standby()
            && applier.containment.halt.is_none();
        Report {
            apply: self.halts.report(raft, applier, clock.monotonic_ms()),
            can_lead,
            health,
            archived,
            lags_ms: self.standby.report(clock.monotonic_ms()),
            script_delay_ms: writes.script_delay_ms(clock.monotonic_ms()),
            ..report
        }
    }

    pub(super) fn health(&self, writes: &Writes, common: &Common, keyspace: &Keyspace) -> Health {
        let (view, mut health) = (keyspace.view(), self.diagnose(writes, common, keyspace));
        health.databases = view.databases().collect();
        health.expiring_hashes = view.expiring_hashes().collect();
        health.notify_keyspace_events = keyspace.cluster().event_setting().to_string();
        let settings = keyspace.cluster().settings();
        health.cache_prefixes = settings.get(CacheScope::PREFIXES);
        health.cache_databases = settings.get(CacheScope::DATABASES);
        health.maxmemory_policy = settings.get(ClusterSettings::POLICY);
        health.search_default_language = settings.get(ClusterSettings::LANGUAGE);
        [health.script_bytes, health.library_bytes] = keyspace.cluster().scripts.source_bytes();
        health
    }

    /// Returns the health without the statistics of the keyspace.
    fn diagnose(&self, writes: &Writes, common: &Common, keyspace: &Keyspace) -> Health {
        let Common { raft, clock, limits, .. } = common;
        let mut health = self.monitor.health(raft, keyspace, self.roster(), clock, *limits);
        writes.check(raft, keyspace, self.monitor.peers(), &mut health);
        self.standby.check(raft, self.roster(), clock.monotonic_ms(), &mut health);
        health.alarms.extend(keyspace.cluster().reshard.as_deref().and_then(switch::alarm));
        self.timeline.check(&self.view(raft, keyspace), &mut health);
        if let Some(archiving) = &self.archiving {
            archiving.check(clock.monotonic_ms(), &mut health);
        }
        health
    }

    /// Returns the members as this node sees them. `own` is its report.
    pub(super) fn status(&self, own: &Report, common: &Common, applier: &Applier) -> ClusterStatus {
        let (raft, level) = (&common.raft, applier.keyspace().cluster().level);
        let mut status =
            membership::cluster_status(raft, self.roster(), self.monitor.peers(), own, level);
        let lag_ms = |id| self.standby.lag_ms(id, common.clock.monotonic_ms());
        for member in status.members.iter_mut().filter(|member| member.standby) {
            member.lag_seconds = member.id.parse().ok().and_then(lag_ms).map(|ms| Seconds { ms });
        }
        let users = common.leadership.as_ref().map(|leadership| leadership.users(raft, applier));
        let removals = self.roster().incarnations().into_iter();
        status.removals = removals.map(|(id, count)| (id.to_string(), count)).collect();
        status.timeline = self.timeline.guard.status(&self.view(raft, applier.keyspace()));
        if applier.keyspace().cluster().reshard.iter().any(|it| it.phase == Phase::Moved) {
            status.timeline.iter_mut().for_each(|it| it.state = TimelinePhase::Replaced);
        }
        let reports = self.monitor.peers().reports().chain([own]);
        status.archived_index = reports.filter_map(|report| report.archived).max();
        status.users_revision = users.map(|users| users.revision());
        status
    }
}
