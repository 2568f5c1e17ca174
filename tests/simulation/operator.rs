//! Operator actions (priorities, rolling upgrade, clock reset, memory limit), and the checks on the
//! feature level and on log time.

use raftkv_replica::{Replica, RequestId, Settings};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{FeatureLevel, command};
use raftkv_storage::types::{Entry, NodeId, Payload};
use raftkv_test_replicas::Shorthands;
use raftkv_test_support::disk::Survival;
use raftkv_test_support::random::Random;

use crate::check::members::is_quorum;
use crate::check::violation;
use crate::focus::Focus;
use crate::plan::{Fault, MS, Plan};
use crate::server::{EPOCH_MS, Server};
use crate::workers::{Work, cache};
use crate::world::World;

/// How far log time may be ahead of true time. A wrong clock is accepted if it is at most a second
/// ahead, and the other 50 ms allow for rounding.
const AHEAD_MS_MAX: u64 = 1_050;

/// Returns the settings with which a server first starts.
pub(crate) fn settings(plan: &Plan, at: usize) -> Settings {
    let mut settings = Settings::default();
    if plan.faults.contains(&Fault::RollingUpgrade) {
        settings.supported_level = plan.first_level();
    }
    if plan.faults.contains(&Fault::Priorities) {
        settings.priority = Random::for_part(plan.seed, &format!("priority {at}")).pick(&[0, 1, 2]);
    }
    if plan.focus == Some(Focus::SlowNodes) {
        settings.priority = plan.priority_among_slow_nodes(at);
    }
    if limits_memory(plan) {
        let mut random = Random::for_part(plan.seed, &format!("maxmemory {at}"));
        settings.maxmemory = random.pick(&[0, 5_000, 50_000]);
    }
    if plan.workers.contains(&Work::Cacher) {
        settings.maxmemory = cache::MAXMEMORY;
    }
    if plan.has_sites() {
        // Every node offers to be a spare, which a standby must never become.
        (settings.site, settings.replace_after_ms) = (Some(plan.site(at)), plan.election() / MS);
    }
    settings
}

/// Returns whether this run sets `maxmemory`. Runs with scripts or with most kinds of workers do
/// not, because those have no model of a refused write.
fn limits_memory(plan: &Plan) -> bool {
    plan.faults.contains(&Fault::FullMemory)
        && plan.applications.is_none_or(|drawn| drawn.scripts_per_mille == 0)
        && plan.workers.iter().all(|work| matches!(work, Work::Types | Work::Importer))
}

impl Server {
    /// Makes the next process of this server run the current release.
    pub(crate) fn install_current_release(&mut self) {
        self.runs_previous_release = false;
        self.settings.supported_level = FeatureLevel::LATEST;
    }
}

impl World {
    /// Restarts one old server on the new release, and requests a feature level upgrade. Most of
    /// these requests come before all servers support it.
    pub(crate) fn continue_upgrade(&mut self) {
        // Founders choose the level without waiting for all members.
        if self.checks.logs.committed() == 0 {
            return;
        }
        if let Some(at) = self.servers.iter().position(|server| server.runs_previous_release) {
            self.crash_and_restart(at, Survival::KeepAll);
            self.servers[at].install_current_release();
        }
        self.ask_leader(|replica, request| {
            // The leader must raise an old level without an operator's help.
            if replica.keyspace().cluster().level >= FeatureLevel::PREVIOUS {
                replica.administer(request, AdminAction::Upgrade);
            }
        });
    }

    /// Asks for a clock reset. Returns whether there was a leader to ask.
    pub(crate) fn reset_clock(&mut self) -> bool {
        self.ask_leader(|replica, request| replica.administer(request, AdminAction::ResetClock))
    }

    /// Sets a small memory limit, or returns to the default.
    pub(crate) fn change_maxmemory(&mut self) {
        if limits_memory(&self.plan) {
            let bytes = self.fault_random.pick(&[None, Some(500), Some(3_000), Some(20_000)]);
            self.ask_leader(|replica, request| {
                replica.submit(request, AdminEntry::SetMaxmemory(bytes).batch());
            });
        }
    }

    /// Hands a leader a request whose outcome nobody waits for.
    pub(crate) fn ask_leader(&mut self, ask: impl FnOnce(&mut Replica, RequestId)) -> bool {
        let mut awake = self.servers.iter_mut().filter(|server| server.paused_until <= self.now);
        let leader = awake.find(|server| server.leads()).and_then(|server| server.process.as_mut());
        let Some(process) = leader else { return false };
        let request = process.next_request();
        ask(&mut process.replica, request);
        true
    }

    /// Returns whether the correct clocks were a quorum of every configuration so far.
    fn has_kept_clock_majority(&self) -> bool {
        let is_correct = |id| self.position(id) >= self.plan.wrong_clocks_max();
        let mut all = self.checks.members.all();
        !self.plan.has_wrong_clocks() || all.all(|logged| is_quorum(logged, is_correct))
    }

    /// Checks that the level of an upgrade entry is supported by every member of the configuration
    /// that precedes the entry in a server's log. A removed server may stay on its old release.
    pub(crate) fn check_upgrade(&self, name: NodeId, entry: &Entry) {
        let Payload::Command(payload) = &entry.payload else { return };
        let Some(AdminEntry::Upgrade(level)) = AdminEntry::decode(payload) else { return };
        let members = self.checks.members.before(name, entry.id.index, &self.checks.logs).members();
        let is_old =
            |id: &NodeId| self.servers[self.position(*id)].settings.supported_level < level;
        if let Some(old) = members.into_iter().find(is_old) {
            violation!("feature level", "{name} logs {level}, beyond its member {old}");
        }
    }

    /// Counts a new upgrade entry, and checks that the timestamp of a new entry is not ahead of the
    /// correct clocks if those are a majority.
    pub(crate) fn check_proposal(&mut self, name: NodeId, entry: &Entry) {
        let Payload::Command(payload) = &entry.payload else { return };
        if let Some(AdminEntry::Upgrade(_)) = AdminEntry::decode(payload)
            && self.plan.faults.contains(&Fault::RollingUpgrade)
        {
            self.count_fault(Fault::RollingUpgrade);
        }
        let (stamp, _) = command::decode(payload).expect("a leader proposes valid entries");
        let ahead_ms = stamp.time_ms.saturating_sub(EPOCH_MS + self.now / MS);
        if ahead_ms > AHEAD_MS_MAX && self.has_kept_clock_majority() {
            violation!("log time", "{name} is {ahead_ms} ms ahead of the correct clocks");
        }
    }
}
