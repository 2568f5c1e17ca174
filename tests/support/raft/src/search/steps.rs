//! The steps that the search may take in a state, and their costs.
//!
//! | Step | Cost |
//! |---|--:|
//! | Deliver the oldest message in flight | 0 |
//! | Cut a server off from a whole exchange | 0 |
//! | An action while no message is in flight | 1 |
//! | Lose one message, cut a server off or slow its disk, in the middle of an exchange | 1 |
//! | An action in the middle of an exchange | 2 |

use raftkv_raft::Role;

use super::Kind;
use super::model::{EXPIRED, RaftModel, World};
use super::servers::{Addressed, At, Input, MessageId, Set};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Input(At, Input),
    /// An election timeout. With `has_all_expired`, the other followers tick as long, so that their
    /// lease grants expire.
    Timeout {
        at: At,
        has_all_expired: bool,
    },
    /// A leader ticks until just before it would step down, so that it retransmits. Only the
    /// messages of its last tick arrive.
    Retry(At),
    /// Delivers a copy of a message that was lost or delivered before.
    Redeliver(MessageId),
    /// Delivers or loses the oldest message in flight.
    Deliver,
    Lose,
    /// Cuts a server off until the end of the exchange.
    Isolate(At),
}

impl RaftModel {
    pub(super) fn list_steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        let Some(&Addressed { from, to, .. }) = self.next_message(world) else {
            if world.is_new {
                // Every run begins with a timeout, and the empty voters differ only in their names.
                let has_all_expired = self.servers.launch.options.lease_reads;
                steps.push((Step::Timeout { at: 0, has_all_expired }, 0));
            } else if budget >= 1 {
                self.list_actions(world, &mut |step| steps.push((step, 1)));
            }
            return;
        };
        steps.push((Step::Deliver, 0));
        // A server that has taken no part in the exchange can be cut off at no cost. The first
        // election is an exception, because its variants would multiply every search.
        let is_free = world.involved & (1 << to) == 0 && !world.is_new;
        if is_free {
            steps.push((Step::Isolate(to), 0));
        }
        if budget >= 1 && self.has(Kind::Loss) {
            steps.extend([(Step::Lose, 1), (Step::Isolate(from), 1)]);
            steps.extend((!is_free).then_some((Step::Isolate(to), 1)));
        }
        if budget >= 1 && self.has(Kind::SlowDisk) && !world.servers[to].node.is_slow {
            steps.push((Step::Input(to, Input::SlowDisk), 1));
        }
        if budget >= 2 && self.has(Kind::Overlap) {
            self.list_actions(world, &mut |step| steps.push((step, 2)));
        }
    }

    fn list_actions(&self, world: &World, add: &mut impl FnMut(Step)) {
        for at in self.positions() {
            add(Step::Timeout { at, has_all_expired: false });
            if self.servers.launch.options.lease_reads {
                add(Step::Timeout { at, has_all_expired: true });
            }
            if self.has(Kind::Retry) && world.raft(at).role() == Role::Leader {
                add(Step::Retry(at));
            }
            for kind in self.kinds {
                self.list_inputs(world, at, *kind, &mut |input| add(Step::Input(at, input)));
            }
        }
        if self.has(Kind::Delay) {
            world
                .sent
                .iter()
                .copied()
                .filter(|id| *id != EXPIRED)
                .map(Step::Redeliver)
                .for_each(add);
        }
    }

    fn list_inputs(&self, world: &World, at: At, kind: Kind, add: &mut impl FnMut(Input)) {
        let (node, raft) = (&world.servers[at].node, world.raft(at));
        let is_leader = raft.role() == Role::Leader;
        let peers = self.positions().filter(|peer| *peer != at);
        match kind {
            Kind::Write => add(Input::Propose),
            Kind::Read if is_leader => add(Input::Read(world.safety.unused_read())),
            Kind::FollowerRead if !is_leader && raft.leader().is_some() => {
                add(Input::Read(world.safety.unused_read()));
            }
            Kind::Tick if is_leader || raft.is_recovering() || raft.is_blank() => add(Input::Tick),
            Kind::Restart => add(Input::Restart),
            Kind::Snapshot if node.applied > raft.snapshot().index => add(Input::Snapshot),
            Kind::Transfer if is_leader => add(Input::Transfer),
            Kind::Hints if is_leader => {
                peers.flat_map(|peer| [Input::Unreachable(peer), Input::Eager(peer)]).for_each(add);
            }
            Kind::Hints => raft
                .leader()
                .map(|id| Input::Receiving(self.servers.position(id)))
                .into_iter()
                .for_each(add),
            Kind::SlowDisk if !node.is_slow => add(Input::SlowDisk),
            Kind::SlowDisk if !node.disk.pending.is_empty() => {
                add(Input::SyncOldest);
                add(Input::FastDisk);
            }
            Kind::Change if is_leader => self.list_changes(world, at, add),
            Kind::Wipe | Kind::LoseLog if self.may_lose_log(world, at) => {
                add(Input::LoseLog { is_wiped: kind == Kind::Wipe });
            }
            _ => {}
        }
    }

    /// Lists both ways to reach each other set of voters, and the changes of a single learner.
    fn list_changes(&self, world: &World, leader: At, add: &mut impl FnMut(Input)) {
        let members = world.raft(leader).configuration();
        let [voters, learners] = [&members.voters, &members.learners]
            .map(|ids| ids.iter().map(|id| 1 << self.servers.position(*id)).sum::<Set>());
        // Fewer than three voters cannot spare a disk.
        let voters_min = if self.has(Kind::Wipe) { 3 } else { 1 };
        let sets =
            (1..1 << self.positions().end).filter(|set: &Set| set.count_ones() >= voters_min);
        for new in sets.filter(|new| new & !(voters | learners) == 0 && *new != voters) {
            add(Input::ReplaceVoters(new));
            add(Input::Change { add: 0, promote: new & learners, remove: voters & !new });
        }
        for one in self.positions().map(|at| 1 << at).filter(|one| one & voters == 0) {
            add(Input::Change { add: one & !learners, promote: 0, remove: one & learners });
        }
    }

    /// Only one server at a time may be without its log, and no configuration may depend on it.
    fn may_lose_log(&self, world: &World, at: At) -> bool {
        let is_spare = |viewer: At| {
            let raft = world.raft(viewer);
            [raft.configuration(), raft.committed_configuration()]
                .into_iter()
                .flat_map(|members| [&members.voters, &members.outgoing])
                .all(|voters| voters.len() >= 3 || !voters.contains(&self.servers.ids[at]))
        };
        self.positions().all(|it| !world.safety.is_recovering(it) && is_spare(it))
    }
}
