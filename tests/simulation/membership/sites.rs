//! Site runs: the voters move back and forth between two sites, and every switch is interrupted.
//!
//! A run makes each [`Victim`] fail in each [`Phase`], and fails if it cannot. It checks for the
//! phase after every event, and drops the messages that would carry the switch past it. The
//! operator repeats the request until it succeeds.

use std::collections::BTreeSet;
use std::ops::Range;

use raftkv_raft::Message;
use raftkv_storage::members::{MemberRequest, Site};
use raftkv_storage::types::{Configuration, NodeId};
use raftkv_test_support::disk::Survival;

use crate::check::violation;
use crate::faults::Effect;
use crate::focus::Focus;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::world::{Event, World};

const REQUEST_INTERVAL: u64 = 100 * MS;
/// The attempts per phase and victim. The run's other faults can make a switch skip a phase, or
/// forbid the loss of a disk.
const ATTEMPTS_MAX: usize = 10;
/// The clients pause while a server has more committed entries than this to apply.
const BACKLOG_MAX: u64 = 200;

/// The point at which a switch is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Requested,
    JointAppended,
    JointInOldSiteOnly,
    /// Of the old site, only the leader has the joint entry.
    JointInNewSiteOnly,
    JointCommitted,
    /// The target has missed the joint entry, and has installed a snapshot that includes it.
    JointSnapshotInstalled,
    TimeoutNowSent,
    NewLeaderElected,
    FinalAppended,
    /// The old site has not received the final entry.
    FinalCommitted,
}

const PHASES: [Phase; 10] = [
    Phase::Requested,
    Phase::JointAppended,
    Phase::JointInOldSiteOnly,
    Phase::JointInNewSiteOnly,
    Phase::JointCommitted,
    Phase::JointSnapshotInstalled,
    Phase::TimeoutNowSent,
    Phase::NewLeaderElected,
    Phase::FinalAppended,
    Phase::FinalCommitted,
];

/// The part that fails: servers crash, the link between the sites is cut, or a disk is wiped.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Target,
    OldSite,
    NewSite,
    AllNodes,
    Link,
    LeaderDisk,
    TargetDisk,
}

const VICTIMS: [Victim; 8] = [
    Victim::Leader,
    Victim::Target,
    Victim::OldSite,
    Victim::NewSite,
    Victim::AllNodes,
    Victim::Link,
    Victim::LeaderDisk,
    Victim::TargetDisk,
];

/// The switch in progress.
#[derive(Debug, Default)]
pub(crate) struct Switch {
    /// The servers of each site.
    old: Range<usize>,
    new: Range<usize>,
    /// The phase to interrupt, until it is reached.
    awaited: Option<Phase>,
    /// The last leader in the old site.
    leader: usize,
    /// The leader's successor; a random server of the new site until that is known.
    target: usize,
    is_timeout_now_sent: bool,
    /// The site of the last successful request.
    pub(super) confirmed: Option<Site>,
}

impl Plan {
    pub(crate) fn has_sites(&self) -> bool {
        self.focus == Some(Focus::SiteSwitch)
    }

    /// Returns a server's site in a site run. The founders form one site.
    pub(crate) fn site(&self, at: usize) -> Site {
        if at < self.nodes { "east" } else { "west" }.parse().unwrap()
    }

    fn allows(&self, phase: Phase, victim: Victim) -> bool {
        let needs_snapshot = phase == Phase::JointSnapshotInstalled;
        let loses_disk = matches!(victim, Victim::LeaderDisk | Victim::TargetDisk);
        match self.nodes {
            1 => !needs_snapshot && !loses_disk,
            // A leader with a stored log sends entries from it instead of a snapshot.
            _ => !needs_snapshot || self.stored_log.is_none(),
        }
    }
}

impl World {
    /// Adds a standby site, and interrupts a switch in every way.
    pub(crate) fn must_switch_sites(&mut self) {
        let size = self.plan.nodes;
        (self.switch.new, self.switch.old) = (0..size, size..2 * size);
        for _ in 0..size {
            // A standby must get no vote even without `--learner`.
            let stays_learner = self.member_random.coin();
            self.add_node(stays_learner);
        }
        let mut cases = VICTIMS.map(|victim| PHASES.map(|phase| (phase, victim))).concat();
        cases.retain(|(phase, victim)| self.plan.allows(*phase, *victim));
        while !cases.is_empty() {
            let (phase, victim) = cases.swap_remove(self.member_random.below(cases.len()));
            if !(0..ATTEMPTS_MAX).any(|_| self.switch_once(phase, victim)) {
                violation!("coverage", "no switch has lost {victim:?} at {phase:?}");
            }
        }
    }

    /// Switches to the other site. Returns whether the victim's fault was injected in the phase.
    fn switch_once(&mut self, phase: Phase, victim: Victim) -> bool {
        // A wiped server could not join again while the switch is held in a phase.
        self.run_while(self.now + 60 * SECOND, "a server never restarts", |world| {
            world.servers.iter().any(|server| server.process.is_none())
        });
        let (old, new) = (self.switch.new.clone(), self.switch.old.clone());
        let (leader, target) = (old.start, new.start + self.member_random.below(new.len()));
        self.switch =
            Switch { old, new, leader, target, awaited: Some(phase), ..Switch::default() };
        let is_reached = self.request_switch();
        self.switch.awaited = None;
        let is_struck = is_reached && self.strike(phase, victim);
        self.request_switch();
        // A request that is still pending would undo the next switch.
        self.run_while(self.now + 60 * SECOND, "a switch is never answered", |world| {
            let mut processes = world.servers.iter().filter_map(|it| it.process.as_ref());
            processes.any(|process| !process.changes.is_empty())
        });
        is_struck
    }

    /// Repeats the request until it succeeds. Returns true early if the awaited phase is reached.
    fn request_switch(&mut self) -> bool {
        let (site, limit) = (self.plan.site(self.switch.target), self.now + 60 * SECOND);
        while self.switch.confirmed != Some(site)
            || !self.is_site(&self.configuration().voters, site)
        {
            if self.now > limit {
                // After an election, the dropped messages may keep the switch from both the phase
                // and its end. The caller then requires it to end without dropped messages.
                if self.switch.awaited.is_some() {
                    return false;
                }
                violation!("liveness", "{:?} does not end: {}", self.switch, self.describe());
            }
            // With a tiny `entries_on_loop`, clients that time out and write again can outrun the
            // apply rate. Servers that are so far behind rightly refuse a switch.
            let mut replicas = self.servers.iter().filter_map(|it| it.replica());
            if replicas.any(|it| it.raft().committed() > it.status().applied + BACKLOG_MAX) {
                self.clients_pause_until = self.now + SECOND;
            }
            let leader = self.choose_leader();
            self.send_change(leader, MemberRequest::SwitchSite(site), Fault::Promote);
            let end = self.now + REQUEST_INTERVAL;
            while self.run_one(end) {
                if self.switch.awaited.is_some_and(|phase| self.follow_switch(phase)) {
                    return true;
                }
            }
        }
        false
    }

    /// Notes the current leader, and returns whether the switch is in `phase`.
    fn follow_switch(&mut self, phase: Phase) -> bool {
        let leaders = (0..self.servers.len()).filter(|at| self.servers[*at].leads());
        let term = |at: &usize| self.servers[*at].replica().map(|it| it.raft().term());
        let Some(leader) = leaders.max_by_key(term) else { return false };
        if self.switch.old.contains(&leader) {
            self.switch.leader = leader;
        } else {
            self.switch.target = leader;
        }
        self.is_in_phase(phase, leader)
    }

    fn is_in_phase(&self, phase: Phase, leader: usize) -> bool {
        let Switch { old, new, target, is_timeout_now_sent, .. } = &self.switch;
        let process = self.servers[leader].process.as_ref().unwrap();
        let raft = process.replica.raft();
        let (logged, committed) = (raft.configuration(), raft.committed_configuration());
        let is_only_in = |site: &Range<usize>| {
            let mut others = (0..self.servers.len()).filter(|at| *at != leader);
            others.all(|at| self.is_joint(self.logged(at)) == site.contains(&at))
        };
        let is_open = self.is_joint(logged) && !self.is_joint(committed);
        match phase {
            Phase::Requested => {
                let request = MemberRequest::SwitchSite(self.plan.site(*target));
                !logged.is_voter(self.names[*target])
                    && process.changes.values().any(|change| change.request == request)
            }
            Phase::JointAppended => is_open,
            Phase::JointInOldSiteOnly => is_open && is_only_in(old),
            Phase::JointInNewSiteOnly => is_open && is_only_in(new),
            Phase::JointCommitted => self.is_joint(committed) && old.contains(&leader),
            Phase::JointSnapshotInstalled => {
                let process = self.servers[*target].process.as_ref();
                let snapshot = process.and_then(|process| process.snapshot.as_ref());
                snapshot.is_some_and(|(_, meta)| self.is_joint(&meta.configuration))
                    && self.is_joint(self.logged(*target))
            }
            Phase::TimeoutNowSent => *is_timeout_now_sent && old.contains(&leader),
            Phase::NewLeaderElected => self.is_joint(logged) && new.contains(&leader),
            Phase::FinalAppended => self.is_final(logged) && self.is_joint(committed),
            Phase::FinalCommitted => self.is_final(committed),
        }
    }

    fn logged(&self, at: usize) -> &Configuration {
        self.checks.members.in_force(self.names[at])
    }

    /// Returns whether a configuration is the joint one of the switch in progress.
    fn is_joint(&self, configuration: &Configuration) -> bool {
        configuration.outgoing.contains(&self.names[self.switch.leader])
    }

    fn is_final(&self, configuration: &Configuration) -> bool {
        configuration.outgoing.is_empty() && configuration.is_voter(self.names[self.switch.target])
    }

    /// Returns whether these nodes are exactly those of a site.
    pub(super) fn is_site(&self, nodes: &BTreeSet<NodeId>, site: Site) -> bool {
        let mut all = self.names.iter().enumerate();
        all.all(|(at, id)| nodes.contains(id) == (self.plan.site(at) == site))
    }

    /// Returns whether to drop a message, so that the switch reaches the awaited phase.
    pub(crate) fn intercept_switch(&mut self, from: usize, to: usize, message: &Message) -> bool {
        let Some(phase) = self.switch.awaited else { return false };
        let is_append = matches!(message, Message::AppendEntries { .. });
        let is_timeout_now = matches!(message, Message::TimeoutNow);
        let is_to_new_site = self.switch.new.contains(&to);
        match phase {
            Phase::FinalCommitted => {
                is_append && !is_to_new_site && self.is_final(self.logged(from))
            }
            _ if !self.is_joint(self.logged(from)) => false,
            Phase::JointInOldSiteOnly => is_append && is_to_new_site,
            Phase::JointInNewSiteOnly => is_append && !is_to_new_site,
            Phase::JointCommitted | Phase::TimeoutNowSent if is_timeout_now && is_to_new_site => {
                (self.switch.target, self.switch.is_timeout_now_sent) = (to, true);
                phase == Phase::JointCommitted
            }
            Phase::JointSnapshotInstalled => {
                self.servers[from].eager_snapshots = true;
                // A leader in the new site would leave the joint configuration.
                let campaigns = matches!(message, Message::RequestVote { .. });
                is_timeout_now
                    || campaigns && self.switch.new.contains(&from)
                    || is_append && to == self.switch.target
            }
            _ => false,
        }
    }

    /// Injects a fault that ends within a few election timeouts. Returns whether it has happened.
    fn strike(&mut self, phase: Phase, victim: Victim) -> bool {
        let facts = [18, phase as u64, victim as u64];
        self.trace.note(self.now, &facts, || format!("the switch loses {victim:?} at {phase:?}"));
        self.servers.iter_mut().for_each(|server| server.eager_snapshots = false);
        let (Switch { leader, target, .. }, outage) = (&self.switch, MS..4 * self.plan.election());
        let servers = match victim {
            Victim::Leader => *leader..leader + 1,
            Victim::Target => *target..target + 1,
            Victim::OldSite => self.switch.old.clone(),
            Victim::NewSite => self.switch.new.clone(),
            Victim::AllNodes => 0..self.servers.len(),
            Victim::LeaderDisk => return self.wipe(*leader),
            Victim::TargetDisk => return self.wipe(*target),
            Victim::Link => {
                self.partition(&self.switch.old.clone().collect());
                let length = self.member_random.within(&outage);
                self.after(length, Event::End(Effect::Network));
                return true;
            }
        };
        let running = Vec::from_iter(servers.filter(|at| self.servers[*at].process.is_some()));
        let survivals = [Survival::KeepAll, Survival::LoseAll, Survival::Random];
        for &at in &running {
            let survival = self.member_random.pick(&survivals);
            self.crash(at, survival);
            let delay = self.member_random.within(&outage);
            self.start_after(at, delay);
        }
        !running.is_empty()
    }
}
