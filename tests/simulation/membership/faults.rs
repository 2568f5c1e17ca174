//! Faults that are aimed at membership changes, and the limit on disk losses while members change.

use std::collections::BTreeSet;

use raftkv_storage::members::MemberRequest;
use raftkv_storage::types::NodeId;

use super::Step;
use crate::check::members::{is_quorum, voter_sets};
use crate::faults::Effect;
use crate::plan::Fault;
use crate::world::{Event, World};

const INTERRUPTIONS: [Fault; 10] = [
    Fault::LeaderPowerLoss,
    Fault::PowerLossOfAll,
    Fault::TornPowerLoss,
    Fault::IsolateLeader,
    Fault::DeafLeader,
    Fault::PauseLeader,
    Fault::Partition,
    Fault::HandOver,
    Fault::HungSync,
    Fault::WipeDisk,
];

impl World {
    /// Returns whether every set of voters that may be in use keeps a healthy majority without
    /// server `at`. That includes the sets that a leader may yet choose from outdated reports.
    pub(crate) fn can_spare(&self, at: usize) -> bool {
        let server = |id: &NodeId| &self.servers[self.position(*id)];
        let is_sound = |id: &&NodeId| **id != self.names[at] && server(id).is_sound();
        let is_damaged = |id: &&NodeId| **id == self.names[at] || server(id).is_rotten;
        let stays = |id: &&NodeId| {
            let processes = self.servers.iter().filter_map(|server| server.process.as_ref());
            let mut pending = processes.flat_map(|process| process.changes.values());
            pending.all(|change| change.request != MemberRequest::Remove(**id))
        };
        self.checks.members.in_use(&self.checks.logs).all(|configuration| {
            let learners = configuration.learners.difference(&configuration.outgoing);
            let learners = learners.filter(is_damaged).count();
            voter_sets(configuration).all(|voters| {
                let unsound = voters.iter().filter(|id| !is_sound(id)).count();
                voters.iter().filter(is_sound).filter(stays).count() > unsound + learners
            })
        })
    }

    /// Sometimes injects a fault because a leader has just appended or committed a configuration.
    pub(crate) fn aim_fault(&mut self, leader: usize) {
        if !self.chaos || !self.plan.faults.contains(&Fault::InterruptChange) {
            return;
        }
        match self.member_random.below(10) {
            0 => self.isolate_leader(leader),
            1 | 2 => {
                let delay =
                    self.member_random.below_u64(self.plan.latency.end + self.plan.sync.end);
                self.after(delay, Event::Membership(Step::Interrupt));
            }
            _ => return,
        }
        self.count_fault(Fault::InterruptChange);
    }

    pub(super) fn interrupt_change(&mut self) {
        if let Some(at) = self.choose(|_, _| true) {
            let fault = self.member_random.pick(&INTERRUPTIONS);
            self.inject(fault, at, 2 * self.plan.election());
        }
    }

    /// Cuts off a leader: alone, with one other server, or with all that do not vote.
    pub(super) fn isolate_leader(&mut self, leader: usize) {
        let mut side = BTreeSet::from([leader]);
        match self.member_random.below(3) {
            0 => side.extend(self.choose(|_, _| true)),
            1 => side.extend(self.non_voters()),
            _ => {}
        }
        self.partition(&side);
        let length = self.member_random.below_u64(3 * self.plan.election());
        self.after(length, Event::End(Effect::Network));
    }

    /// Sometimes pauses and isolates a leader, so that it still leads long after it was replaced.
    pub(super) fn freeze_leader(&mut self, leader: usize) {
        let (configuration, election) = (self.configuration(), self.plan.election());
        // Founders come first: their bootstrap configuration may be outdated.
        let victim =
            self.present().find(|at| *at != leader && configuration.is_voter(self.names[*at]));
        let Some(victim) = victim.filter(|at| self.can_spare(*at)) else { return };
        if !self.servers[leader].leads() || self.network.lags || self.member_random.one_in(2) {
            return;
        }
        // The other founders also stay in the old term, unless the election needs them.
        let mut side: BTreeSet<_> =
            (0..self.plan.nodes).filter(|at| *at != victim).chain([leader]).collect();
        if !is_quorum(&configuration, |id| !side.contains(&self.position(id))) {
            side = [leader].into();
        }
        self.network.mend();
        // Other faults wait, as they do for a lagging leader.
        self.network.lags = true;
        self.partition(&side);
        self.servers[leader].paused_until = self.now + 4 * election;
        self.after(2 * election, Event::Membership(Step::WipeBeside(victim, side)));
        self.after(5 * election, Event::End(Effect::LagIsOver));
    }

    /// Wipes a voter, and moves it to the stale leader's side of the partition.
    pub(super) fn wipe_beside(&mut self, victim: usize, mut side: BTreeSet<usize>) {
        if self.wipe(victim) {
            side.insert(victim);
            self.network.cut.clear();
            self.partition(&side);
            self.count_fault(Fault::WipeBesideStaleLeader);
        }
    }

    fn non_voters(&self) -> impl Iterator<Item = usize> {
        self.present().filter(|at| !self.configuration().is_voter(self.names[*at]))
    }

    /// Cuts the links between these servers and all others.
    pub(super) fn partition(&mut self, side: &BTreeSet<usize>) {
        self.trace.note(self.now, &[16], || {
            format!("cut off: {:?}", side.iter().map(|at| self.names[*at]).collect::<Vec<_>>())
        });
        for other in (0..self.servers.len()).filter(|other| !side.contains(other)) {
            self.network.cut.extend(side.iter().flat_map(|at| [(*at, other), (other, *at)]));
        }
    }
}
