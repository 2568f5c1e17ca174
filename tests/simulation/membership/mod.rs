//! Membership runs: an operator adds, promotes, moves and removes nodes during all other faults.
//!
//! The operator does not check whether a change is safe. The replica must refuse unsafe ones.

mod faults;
mod nodes;
mod requests;
mod returns;
mod sites;

use std::collections::BTreeSet;
use std::rc::Rc;

use raftkv_raft::Envelope;
use raftkv_storage::members::{Incarnation, MemberRequest};
use raftkv_storage::types::Configuration;
use raftkv_test_support::random::Random;

use crate::check::members::is_member;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::world::{Event, World};

pub(crate) use nodes::Node;
pub(crate) use requests::PendingChange;
pub(crate) use sites::Switch;

/// The remainders modulo 20 of the seeds of membership runs; 10 and 12 are also application runs.
/// A change here or in [`FIRST_SEED`] invalidates the recorded seeds of planted bugs.
const SEEDS: [u64; 5] = [1, 6, 10, 12, 15];
const FIRST_SEED: u64 = 60;
/// No node joins while this many exist, not counting removed ones.
const NODES_MAX: usize = 6;

/// A scheduled step of a membership run.
#[derive(Debug)]
pub(crate) enum Step {
    /// The operator's next action.
    Operate,
    /// A fault just after a configuration was appended or committed.
    Interrupt,
    /// The second half of [`Fault::WipeBesideStaleLeader`]: the voter, and the stale servers.
    WipeBeside(usize, BTreeSet<usize>),
    /// A server exits because it was removed.
    Exit(usize),
    TickRemnant(usize),
    /// A message for the recipient's remnant (see `returns.rs`), and the sender's incarnation.
    ToRemnant(Envelope, Incarnation),
}

impl Plan {
    /// Adds membership changes, if the seed is that of a membership run.
    pub(crate) fn with_membership(mut self) -> Self {
        if self.seed < FIRST_SEED || !SEEDS.contains(&(self.seed % 20)) {
            return self;
        }
        let mut random = Random::for_part(self.seed, "membership plan");
        let is_drawn = |fault: &&Fault| match fault {
            Fault::Join | Fault::RemoveNode => true,
            Fault::ShrinkToOne | Fault::WipeDisk => random.one_in(3),
            _ => fault.is_membership() && random.one_in(2),
        };
        self.faults.extend(Fault::ALL.iter().filter(is_drawn));
        self.reuses_ids = self.seed % 40 == 35 || self.seed % 60 == 10;
        if self.reuses_ids {
            self.faults.push(Fault::WipeDisk);
        }
        self.faults.sort();
        self.faults.dedup();
        self.nodes = random.pick(&[1, 2, 3, self.nodes, self.nodes]);
        if self.reuses_ids && !random.one_in(4) {
            self.nodes = 3;
        }
        self.keeps_clock_majority &= self.nodes >= 3;
        // A change takes several election timeouts. A lower request rate offsets the cost of
        // simulating the extra nodes.
        self.chaos = 15 * SECOND + 30 * self.election();
        self.think.end = self.think.end.max(self.chaos / 150);
        Self { changes_members: true, ..self }
    }
}

impl World {
    pub(crate) fn membership_step(&mut self, step: Step) {
        match step {
            Step::Exit(at) => self.exit_removed(at),
            _ if !self.chaos => {}
            Step::TickRemnant(at) => self.tick_remnant(at),
            Step::ToRemnant(envelope, sender) => self.step_remnant(envelope, sender),
            Step::Operate => self.operate_members(),
            Step::Interrupt => self.interrupt_change(),
            Step::WipeBeside(victim, side) => self.wipe_beside(victim, side),
        }
    }

    /// Returns the last committed configuration.
    pub(crate) fn configuration(&self) -> Rc<Configuration> {
        Rc::clone(self.checks.members.committed(&self.checks.logs).1)
    }

    fn operate_members(&mut self) {
        let gap_max = self.member_random.pick(&[20 * MS, SECOND, 2 * self.plan.election()]);
        let gap = self.member_random.below_u64(gap_max);
        self.after(gap, Event::Membership(Step::Operate));
        if self.member_random.one_in(8)
            && !self.plan.reuses_ids
            && let Some(at) = self.choose(Self::is_removed)
        {
            self.decommission(at);
        }
        let leader = self.choose_leader();
        if self.plan.reuses_ids {
            self.operate_returns();
        }
        let (_, actions) = self.plan.split_faults();
        if actions.is_empty() {
            return;
        }
        // Several kinds remove a node, so joins need more weight.
        let joins = actions.contains(&Fault::Join) && self.member_random.one_in(5);
        let action = if joins { Fault::Join } else { self.member_random.pick(actions) };
        self.act(action, leader);
    }

    fn act(&mut self, action: Fault, leader: usize) {
        let nodes = self.present().filter(|at| !self.is_removed(*at)).count();
        match action {
            Fault::Join | Fault::JoinAsLearner if nodes < NODES_MAX => {
                self.add_node(action == Fault::JoinAsLearner);
            }
            Fault::MoveNode => self.move_node(),
            Fault::WipeBesideStaleLeader => self.freeze_leader(leader),
            Fault::AskIsolatedLeader => {
                self.isolate_leader(leader);
                self.count_fault(action);
                self.act(Fault::Join, leader);
                self.act(Fault::RemoveNode, leader);
            }
            Fault::ShrinkToOne => self.act(Fault::RemoveNode, leader),
            _ => {
                if let Some(request) = self.draw_request(action, leader) {
                    self.send_change(leader, request, action);
                }
            }
        }
    }

    fn draw_request(&mut self, action: Fault, leader: usize) -> Option<MemberRequest> {
        let configuration = self.configuration();
        let any = self.choose(|_, _| true)?;
        Some(match action {
            Fault::JoinAgain => self.join_request(any),
            Fault::TransferLeader => MemberRequest::TransferLeader(
                self.member_random.pick(&[None, Some(self.names[any])]),
            ),
            Fault::Promote => {
                let at = self.choose(|world, at| configuration.learners.contains(&world.names[at]));
                MemberRequest::Promote(self.names[at.unwrap_or(any)])
            }
            Fault::RemoveNode => self.removal(any)?,
            Fault::RemoveLeader => self.removal(leader)?,
            Fault::RemoveDeadNode => {
                let dead = self.choose(|world, at| {
                    world.servers[at].process.is_none()
                        && is_member(&configuration, world.names[at])
                })?;
                MemberRequest::Remove(self.names[dead])
            }
            _ => return None,
        })
    }

    /// Most runs keep three voters, because fewer could not lose a disk.
    fn removal(&mut self, at: usize) -> Option<MemberRequest> {
        let (id, voters) = (self.names[at], &self.configuration().voters);
        let is_allowed = match voters.contains(&id) {
            true => voters.len() > 3 || self.plan.faults.contains(&Fault::ShrinkToOne),
            false => self.member_random.one_in(2),
        };
        is_allowed.then_some(MemberRequest::Remove(id))
    }

    /// Picks a random server that matches and has not been decommissioned.
    fn choose(&mut self, matches: impl Fn(&Self, usize) -> bool) -> Option<usize> {
        let servers: Vec<_> = self.present().filter(|at| matches(self, *at)).collect();
        (!servers.is_empty()).then(|| self.member_random.pick(&servers))
    }

    /// Picks a server that considers itself the leader, or else any.
    fn choose_leader(&mut self) -> usize {
        let leader = self.choose(|world, at| world.servers[at].leads());
        leader.or_else(|| self.choose(|_, _| true)).expect("a member remains")
    }
}
