//! Publishes which members can serve clients, from this node's readiness and its peers' reports.

use std::time::Duration;

use raftkv_frontends::availability::Hold;
use raftkv_raft::Role;
use raftkv_replica::Replica;
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::time::Instant;

use crate::shared::NodeShared;

/// How long a member must be unable to serve reads before it counts as unfit. Followers are behind
/// for a moment after an election, which is just when clients fetch the list of replicas.
const UNFIT_DELAY: Duration = Duration::from_secs(2);

/// The members that cannot serve reads, and from when each of them counts as unfit.
#[derive(Debug, Default)]
pub(super) struct UnfitMembers(SmallMap<NodeId, Instant>);

impl UnfitMembers {
    /// Publishes the unfit members. `own` is this node's not-ready code, if it is not ready.
    pub(super) fn publish(
        &mut self,
        replica: &Replica,
        own: Option<&str>,
        shared: &NodeShared,
        now: Instant,
    ) {
        let codes = replica.unready_peers().chain(own.map(|code| (replica.raft().id(), code)));
        let before = std::mem::take(&mut self.0);
        self.0.extend(codes.filter_map(|(id, code)| {
            let from = now + delay_until_unfit(code)?;
            Some((id, before.get(&id).map_or(from, |known| from.min(*known))))
        }));
        let unfit = self.0.iter().filter(|(_, from)| **from <= now).map(|(id, _)| *id).collect();
        let is_broken = replica.raft().role() != Role::Leader && own.is_some_and(strands_clients);
        shared.availability.send_if_modified(|known| {
            let is_changed = known.unfit != unfit || known.is_broken != is_broken;
            (known.unfit, known.is_broken) = (unfit, is_broken);
            is_changed
        });
    }
}

/// Publishes whether the timeline refuses clients, temporarily or permanently.
pub(super) fn publish_hold(replica: &Replica, shared: &NodeShared) {
    let timeline = replica.timeline();
    let hold = if timeline.guard.state().is_replaced() { Hold::Fenced } else { Hold::Suspended };
    let hold = timeline.is_suspended.then_some(hold);
    shared.availability.send_if_modified(|known| std::mem::replace(&mut known.hold, hold) != hold);
}

/// Returns how long a member may have this not-ready code before it is unfit; `None` for no limit.
fn delay_until_unfit(code: &str) -> Option<Duration> {
    match code {
        "removed" | "stopping" | "superseded" | "diverged" | "learner_too_small" => {
            Some(Duration::ZERO)
        }
        "recovering" | "catching_up" | "loading" | "awaiting_peers" | "shard_conflict"
        | "disk_hung" | "disk_full" | "disk_overloaded" => Some(UNFIT_DELAY),
        _ => None,
    }
}

/// Returns whether a follower with this readiness code fails clients that another node would serve.
fn strands_clients(code: &str) -> bool {
    matches!(code, "diverged" | "learner_too_small" | "disk_hung" | "leader_unreachable")
}
