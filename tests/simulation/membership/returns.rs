//! Runs in which removed ids join again, and founders need each other's agreement.
//!
//! When an id returns with an empty disk, its old process goes on as a *remnant*. It is never told
//! of its removal, gets a copy of every message for the id, and answers at once. The checkers do
//! not track it, so they fail if any quorum counts it.

use std::collections::BTreeSet;

use raftkv_raft::{Envelope, Role};
use raftkv_replica::Replica;
use raftkv_storage::members::Incarnation;
use raftkv_test_replicas::Shorthands;
use raftkv_test_support::disk::Survival;

use super::Step;
use crate::check::violation;
use crate::faults::Effect;
use crate::plan::Fault;
use crate::world::{Event, ServerEvent, World};

/// With this many servers, a majority of three founders can lose their disks.
const SERVERS_MIN: usize = 5;

impl World {
    /// Takes the operator's actions that only these runs have.
    pub(super) fn operate_returns(&mut self) {
        if self.servers.len() < SERVERS_MIN && self.plan.faults.contains(&Fault::Join) {
            self.add_node(false);
        }
        if let Some(at) = self.choose(Self::is_removed) {
            self.return_node(at);
        } else if self.member_random.one_in(3) {
            self.wipe_founders();
        }
    }

    /// Replaces a removed server by an empty one with the same id.
    fn return_node(&mut self, at: usize) {
        let Some(replica) = self.end_process(at, Survival::KeepAll) else { return };
        self.trace.note(self.now, &[17, at as u64], || format!("{} returns", self.names[at]));
        self.lose_state(at);
        let server = &mut self.servers[at];
        server.disk.remove_all();
        (server.backup, server.first_message) = (None, None);
        let node = &mut server.node;
        (node.starts_recovering, node.must_join, node.incarnation) = (true, true, 0);
        // A leader does not become a remnant, because the checkers would not see the entries that
        // it appends.
        if replica.raft().role() != Role::Leader
            && node.remnant.replace(Box::new(replica)).is_none()
        {
            self.after(self.plan.tick, Event::Membership(Step::TickRemnant(at)));
        }
    }

    /// Wipes a majority of the founders, and lets them reach only each other for a time.
    fn wipe_founders(&mut self) {
        let is_due = self.configuration().voters.len() >= SERVERS_MIN && !self.network.lags;
        if !is_due || !self.plan.faults.contains(&Fault::WipeDisk) {
            return;
        }
        let side: BTreeSet<_> = (0..self.plan.nodes).filter(|at| self.wipe(*at)).collect();
        if side.len() * 2 > self.plan.nodes {
            self.network.mend();
            self.network.lags = true;
            self.partition(&side);
            self.after(8 * self.plan.election(), Event::End(Effect::LagIsOver));
        }
    }

    /// Sends a copy of a message to the remnant of its recipient, if there is one.
    pub(crate) fn copy_to_remnant(&mut self, at: usize, envelope: &Envelope, sender: Incarnation) {
        let to = self.position(envelope.to);
        if self.servers[to].node.remnant.is_some() {
            for time in self.network.route(self.now, (at, to)) {
                self.at(time, Event::Membership(Step::ToRemnant(envelope.clone(), sender)));
            }
        }
    }

    pub(super) fn tick_remnant(&mut self, at: usize) {
        self.after(self.plan.tick, Event::Membership(Step::TickRemnant(at)));
        self.run_remnant(at, |replica| replica.tick(false));
    }

    pub(super) fn step_remnant(&mut self, envelope: Envelope, sender: Incarnation) {
        self.run_remnant(self.position(envelope.to), |replica| {
            if replica.admits(&envelope, sender) {
                replica.step(envelope);
            }
        });
    }

    /// Runs one turn of a remnant, whose disk takes no time.
    fn run_remnant(&mut self, at: usize, event: impl FnOnce(&mut Replica)) {
        let (name, server) = (self.names[at], &mut self.servers[at]);
        let Some(replica) = &mut server.node.remnant else { return };
        let now_us = server.clock.monotonic_us(self.now.max(server.stands_still_until));
        replica.set_clocks(server.clock.now_ms(self.now), now_us);
        event(replica);
        let effects = replica.iterate(|| now_us);
        if let Some(entry) = effects.write.entries.last() {
            replica.persisted(entry.id);
        }
        let all = effects.messages.into_iter().chain(effects.messages_after_sync);
        let (own, sent): (Vec<_>, Vec<_>) = all.partition(|envelope| envelope.to == name);
        for envelope in own {
            replica.step(envelope);
        }
        if replica.raft().role() == Role::Leader {
            violation!("tombstone", "the removed {name} leads term {}", replica.raft().term());
        }
        let incarnation = replica.incarnation();
        for envelope in sent {
            let to = self.position(envelope.to);
            for time in self.network.route(self.now, (at, to)) {
                let event = ServerEvent::Message(envelope.clone(), incarnation);
                self.at(time, Event::Server(to, self.servers[to].life, event));
            }
        }
    }
}
