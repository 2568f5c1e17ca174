//! Runs the timeline's [`Guard`] in a replica: gives it the time, and keeps its decisions.

use raftkv_raft::{Envelope, Message, Raft, Ready};
use raftkv_storage::health::{Health, Problem};
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::members::Roster;
use raftkv_storage::types::Index;

use super::monitor::Monitor;
use crate::timeline::{Advice, Effects, Event, Guard, Move, VersionFloor, View};

pub(super) fn view<'a>(
    raft: &'a Raft,
    roster: &'a Roster,
    keyspace: &'a Keyspace,
    monitor: &Monitor,
) -> View<'a> {
    View {
        id: raft.id(),
        leader: raft.leader(),
        last: raft.last(),
        snapshot: raft.snapshot(),
        configuration: raft.configuration(),
        committed: raft.committed_configuration(),
        roster,
        claim: keyspace.cluster().shard,
        reshard: keyspace.cluster().reshard.as_deref(),
        can_vote: !raft.is_recovering(),
        is_diverged: monitor.diverged_at().is_some(),
    }
}

#[derive(Debug, Default)]
pub struct TimelineControl {
    pub guard: Guard,
    /// The change of cluster for which the node must restart.
    pub moves: Option<Move>,
    /// Whether clients must be refused.
    pub is_suspended: bool,
    pub version_floor: VersionFloor,
    /// The revision above which a leader must raise the key versions.
    pub(super) unmet_floor: Option<Index>,
    /// The monotonic time of the last event; zero until the replica has read its clock.
    last_ms: u64,
}

impl TimelineControl {
    pub(super) fn new(guard: Guard, view: &View<'_>) -> Self {
        Self { is_suspended: guard.is_suspended(view), guard, ..Self::default() }
    }

    pub(super) fn step(&mut self, view: &View<'_>, now_ms: u64, event: Event) -> Effects {
        let elapsed_ms = match std::mem::replace(&mut self.last_ms, now_ms) {
            0 => 0,
            last_ms => now_ms.saturating_sub(last_ms),
        };
        let effects = self.guard.step(view, elapsed_ms, event);
        self.moves = self.moves.or(effects.moves);
        self.is_suspended = self.moves.is_some() || self.guard.is_suspended(view);
        if self.moves.is_some() { Effects::default() } else { effects }
    }

    /// Adds the guard's alarms to this node's health, with the detail that a verdict needs.
    pub(super) fn check(&self, view: &View<'_>, health: &mut Health) {
        let first = health.alarms.len();
        self.guard.check(view, health);
        // The guard adds the alarm for its most urgent advice first.
        if let Some(Advice::GiveUp(_) | Advice::Leave(_)) = self.guard.advice(view)
            && let Some(alarm) = health.alarms.get_mut(first)
        {
            alarm.detail = Problem::OTHER_SERVES;
        }
    }

    /// Compares the version floor with the applied revision.
    pub(super) fn compare_versions(&mut self, view: &View<'_>, keyspace: &Keyspace) {
        let revision = keyspace.applied() + keyspace.cluster().version_offset;
        self.unmet_floor = self.version_floor.step(revision, &self.guard, view);
    }

    /// Drops the messages of a node that is replaced or is leaving, so that it helps neither to
    /// commit nor to recruit wiped nodes. Its vote rejections keep empty nodes from founding.
    pub(crate) fn filter(&self, ready: &mut Ready) {
        if self.guard.state().is_replaced() || self.moves.is_some() {
            let is_kept = |it: &Envelope| {
                it.to == it.from
                    || matches!(it.message, Message::RequestVoteResponse { granted: false, .. })
            };
            ready.messages.retain(is_kept);
            ready.promises.retain(is_kept);
        }
    }
}
