//! Publishes which members can serve clients, from this node's readiness and its peers' reports.
//!
//! A member is *unfit*, and not offered to clients as a replica, until it reports that it is ready.
//! It has to report that again after any loss of contact, because it may have restarted.
//!
//! There is one exception. Some clients forget every node that the latest slot map omits, and would
//! never find the next leader from a map with only one voter. So a second voter is offered early.

use std::collections::BTreeSet;
use std::time::Duration;

use raftkv_frontends::availability::Hold;
use raftkv_frontends::{Cluster, Member};
use raftkv_raft::Role;
use raftkv_replica::Replica;
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::time::Instant;

use crate::shared::NodeShared;

/// How long a fit member may be impaired before it counts as unfit. Followers are behind for a
/// moment after an election, which is just when clients fetch the list of replicas.
const UNFIT_DELAY: Duration = Duration::from_secs(2);

/// A member's ability to serve reads, according to its latest report. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Ready,
    Leaderless,
    /// It waits for other nodes, and its report does not say whether it has loaded the data.
    Waiting,
    /// It cannot serve reads now, but that often ends within [`UNFIT_DELAY`].
    Impaired,
    /// It answers the leader, but it is loading, or this node has no current report of it.
    Starting,
    /// It does not answer the leader. Even if it is fit, clients see it only once it answers.
    Silent,
    /// It refuses reads or lacks the data.
    Unable,
}

impl Condition {
    /// Classifies a not-ready code.
    fn of_code(code: &str) -> Self {
        match code {
            "removed" | "stopping" | "superseded" | "diverged" | "learner_too_small"
            | "recovering" | "awaiting_shards" => Self::Unable,
            "loading" => Self::Starting,
            "catching_up" | "awaiting_peers" | "shard_conflict" | "disk_hung" | "disk_full"
            | "disk_overloaded" | "apply_halted" => Self::Impaired,
            "no_leader" => Self::Leaderless,
            _ => Self::Waiting,
        }
    }
}

/// Decides which members are unfit.
#[derive(Debug, Default)]
pub(super) struct UnfitMembers {
    /// The fit members, each with the last time at which it was not impaired.
    fit: SmallMap<NodeId, Instant>,
    /// The peers whose latest report may come from an earlier process.
    reconnecting: BTreeSet<NodeId>,
}

impl UnfitMembers {
    pub(super) fn note_reconnecting(&mut self, peer: NodeId) {
        self.fit.remove(&peer);
        self.reconnecting.insert(peer);
    }

    pub(super) fn note_polled(&mut self, peer: NodeId) {
        self.reconnecting.remove(&peer);
    }

    /// Publishes the unfit members. `own` is this node's not-ready code, if it is not ready.
    pub(super) fn publish(
        &mut self,
        replica: &Replica,
        cluster: &Cluster,
        own: Option<&str>,
        shared: &NodeShared,
        now: Instant,
    ) {
        self.reconnecting.retain(|id| cluster.member(*id).is_some());
        let condition = |&Member { id, live, .. }: &Member| {
            let code = if id == cluster.node {
                own
            } else if live && replica.reaches(id) && !self.reconnecting.contains(&id) {
                replica.unready_peers().find_map(|(peer, code)| (peer == id).then_some(code))
            } else {
                // Clients see the last leader as the master until another one is elected.
                let condition = if live { Condition::Starting } else { Condition::Silent };
                return (Some(id) != cluster.last_leader).then_some((id, condition));
            };
            Some((id, code.map_or(Condition::Ready, Condition::of_code)))
        };
        let mut members = Vec::from_iter(cluster.members.iter().filter_map(condition));
        let mut unfit = self.update(&members, cluster.leader.is_some(), now);
        let configuration = replica.raft().configuration();
        // The map must name two voters. A current leader is one of them. A former leader does not
        // count, because it has probably failed.
        let needed = if cluster.leader.is_some() { 1 } else { 2 };
        members.retain(|(id, _)| configuration.is_voter(*id) && Some(*id) != cluster.last_leader);
        // One other voter could not elect a leader by itself, so clients need not know it.
        if members.len() > 1 {
            offer_at_least(needed, members, &mut unfit);
        }
        let is_broken = replica.raft().role() != Role::Leader && own.is_some_and(strands_clients);
        shared.availability.send_if_modified(|known| {
            let is_changed = known.unfit != unfit || known.is_broken != is_broken;
            (known.unfit, known.is_broken) = (unfit, is_broken);
            is_changed
        });
    }

    /// Takes the members' conditions, and returns the unfit members.
    fn update(
        &mut self,
        members: &[(NodeId, Condition)],
        has_leader: bool,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        let count = |wanted| members.iter().filter(|(_, condition)| *condition == wanted).count();
        // Nodes that elect a leader together count as fit, so that the first clients learn of all.
        let is_electing =
            !has_leader && count(Condition::Ready) == 0 && count(Condition::Leaderless) > 1;
        let (before, mut unfit) = (std::mem::take(&mut self.fit), BTreeSet::new());
        for &(id, condition) in members {
            let was_fit = before.get(&id).copied();
            let fit_at = match condition {
                Condition::Ready => Some(now),
                Condition::Leaderless if is_electing => Some(now),
                Condition::Leaderless | Condition::Waiting => was_fit.map(|_| now),
                Condition::Impaired => was_fit.filter(|at| now < *at + UNFIT_DELAY),
                Condition::Starting | Condition::Silent | Condition::Unable => None,
            };
            match fit_at {
                Some(at) => _ = self.fit.insert(id, at),
                // Without a leader, clients need a running node that they can ask for the next map.
                None if !has_leader && condition == Condition::Leaderless => {}
                None => _ = unfit.insert(id),
            }
        }
        unfit
    }
}

/// Removes the best of `voters` from `unfit`, until `count` of them are offered or the others are
/// unable to serve. Voters in the same condition are all offered, because some may be down.
fn offer_at_least(
    count: usize,
    mut voters: Vec<(NodeId, Condition)>,
    unfit: &mut BTreeSet<NodeId>,
) {
    voters.retain(|(_, condition)| *condition != Condition::Unable);
    let rank = |(id, condition): &(NodeId, Condition)| (unfit.contains(id), *condition);
    voters.sort_by_key(rank);
    if let Some(worst) = voters.get(count - 1).map(rank) {
        voters.retain(|voter| rank(voter) <= worst);
    }
    voters.iter().for_each(|(id, _)| _ = unfit.remove(id));
}

/// Marks as unfit the `members` that clients have not seen in `published`. Call this before
/// publishing the members, or the new ones would be offered until the next periodic check.
pub(super) fn withhold_new_members(published: &Cluster, members: &[Member], shared: &NodeShared) {
    let is_new = |id: &NodeId| published.loading || published.member(*id).is_none();
    shared.availability.send_if_modified(|known| {
        let count = known.unfit.len();
        known.unfit.extend(members.iter().map(|member| member.id).filter(is_new));
        known.unfit.len() > count
    });
}

/// Publishes whether the timeline refuses clients, temporarily or permanently.
pub(super) fn publish_hold(replica: &Replica, shared: &NodeShared) {
    let timeline = replica.timeline();
    let hold = if timeline.guard.state().is_replaced() { Hold::Fenced } else { Hold::Suspended };
    let hold = timeline.is_suspended.then_some(hold);
    shared.availability.send_if_modified(|known| std::mem::replace(&mut known.hold, hold) != hold);
}

/// Returns whether a follower with this readiness code fails clients that another node would serve.
fn strands_clients(code: &str) -> bool {
    matches!(code, "diverged" | "learner_too_small" | "disk_hung" | "leader_unreachable")
}

#[cfg(test)]
mod tests {
    use super::Condition::{Impaired, Leaderless, Ready, Silent, Starting, Unable, Waiting};
    use super::*;

    /// Plays one step per second. A step has the conditions of this node and of a peer, and whether
    /// the peer must then be offered.
    #[track_caller]
    fn check(steps: &[(Condition, Condition, bool)]) {
        let (mut members, mut now) = (UnfitMembers::default(), Instant::now());
        let [node, peer] = ["A", "B"].map(|id| id.parse().unwrap());
        for (step, &(own, theirs, is_offered)) in steps.iter().enumerate() {
            let unfit = members.update(&[(node, own), (peer, theirs)], own != Leaderless, now);
            assert_eq!(!unfit.contains(&peer), is_offered, "step {step} of {steps:?}");
            now += Duration::from_secs(1);
        }
    }

    #[test]
    fn new_or_returning_member_is_unfit_until_it_is_ready() {
        for starting in [Leaderless, Waiting, Impaired, Starting, Silent, Unable] {
            let run = [(Ready, starting, false), (Ready, Ready, true), (Ready, Unable, false)];
            check(&run.repeat(2));
        }
    }

    #[test]
    fn best_unfit_voter_is_offered_only_if_too_few_are_fit() {
        let ids = ["A", "B"].map(|id| id.parse::<NodeId>().unwrap());
        for (count, conditions, expected) in [
            (1, [Starting, Ready], [false, true]),
            (1, [Starting, Impaired], [false, true]),
            (1, [Silent, Starting], [false, true]),
            (1, [Unable, Silent], [false, true]),
            (1, [Starting, Starting], [true, true]),
            (2, [Starting, Ready], [true, true]),
            (2, [Unable, Ready], [false, true]),
        ] {
            let voters = Vec::from_iter(ids.into_iter().zip(conditions));
            let mut unfit = UnfitMembers::default().update(&voters, true, Instant::now());
            offer_at_least(count, voters, &mut unfit);
            assert_eq!(ids.map(|id| !unfit.contains(&id)), expected, "{count} of {conditions:?}");
        }
    }

    #[test]
    fn member_stays_fit_through_an_election_but_not_through_a_lasting_lag() {
        for first in [(Ready, Ready, true), (Leaderless, Leaderless, true)] {
            check(&[
                first,
                (Ready, Leaderless, true),
                (Ready, Waiting, true),
                (Ready, Impaired, true),
                (Ready, Impaired, false),
            ]);
        }
    }
}
