//! Node lifecycle: joining, moving, exit after removal, and the state in which a run must end.

use raftkv_replica::Replica;
use raftkv_storage::members::{Addresses, Incarnation, MemberRequest};
use raftkv_storage::types::{Configuration, Index};
use raftkv_test_support::disk::Survival;
use raftkv_test_support::random::Random;

use super::Step;
use crate::check::members::is_member;
use crate::check::violation;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::server::Server;
use crate::world::{Event, World};

const JOIN_RETRY: u64 = 300 * MS;

/// A server's membership state.
pub(crate) struct Node {
    /// Its addresses are logged and checked, but the simulated network delivers by id.
    pub(crate) addresses: Addresses,
    /// It stores the recovery mark whenever it starts without a log.
    pub(crate) starts_recovering: bool,
    /// It does not start before a join request has succeeded.
    pub(crate) must_join: bool,
    /// It is never told of its removal, so it keeps campaigning.
    pub(crate) misses_removal: bool,
    /// The content of its `INCARNATION` file.
    pub(crate) incarnation: Incarnation,
    /// The last removed process with its id, which keeps running (see `returns.rs`).
    pub(super) remnant: Option<Box<Replica>>,
    pub(super) stays_learner: bool,
    is_decommissioned: bool,
}

impl Node {
    pub(crate) fn new(plan: &Plan, at: usize) -> Self {
        Self {
            addresses: addresses(at, 0),
            starts_recovering: at >= plan.nodes,
            must_join: at >= plan.nodes,
            misses_removal: Random::for_part(plan.seed, &format!("removal {at}")).one_in(3),
            incarnation: 0,
            remnant: None,
            stays_learner: false,
            is_decommissioned: false,
        }
    }
}

fn addresses(at: usize, generation: u32) -> Addresses {
    let [grpc, http, resp] = [1, 2, 3].map(|port| format!("n{}-{generation}:{port}", at + 1));
    Addresses { grpc, http, resp }
}

impl World {
    /// Returns the servers that have not been decommissioned.
    pub(crate) fn present(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|at| !self.servers[*at].node.is_decommissioned)
    }

    /// Returns the servers that clients use. During the faults, that includes non-members.
    pub(crate) fn endpoints(&self) -> Vec<usize> {
        let is_used = |at: &usize| self.chaos || is_member(&self.configuration(), self.names[*at]);
        self.present().filter(is_used).collect()
    }

    /// Returns the first endpoint from `first` on, wrapping around.
    pub(crate) fn endpoint_from(&self, first: usize) -> usize {
        let endpoints = self.endpoints();
        endpoints.iter().copied().find(|at| *at >= first).unwrap_or(endpoints[0])
    }

    /// Returns the configuration that a server's flags describe. It is never updated.
    pub(crate) fn bootstrap(&self, at: usize) -> Configuration {
        let range = if at < self.plan.nodes { 0..self.plan.nodes } else { at..at + 1 };
        Configuration::bootstrap(self.names[range].iter().copied())
    }

    pub(super) fn add_node(&mut self, stays_learner: bool) {
        let at = self.servers.len();
        let mut server = Server::new(&self.plan, at);
        server.install_current_release();
        server.node.stays_learner = stays_learner;
        if stays_learner && self.plan.reuses_ids {
            server.settings.replace_after_ms = 2 * self.plan.election() / MS;
        }
        self.servers.push(server);
        self.names.push(Server::name(at));
        self.start_after(at, 0);
    }

    pub(super) fn join_request(&self, at: usize) -> MemberRequest {
        let Node { ref addresses, stays_learner, .. } = self.servers[at].node;
        MemberRequest::Join { id: self.names[at], addresses: addresses.clone(), stays_learner }
    }

    /// Sends a starting server's join request, and schedules its next attempt to start.
    pub(crate) fn ask_to_join(&mut self, at: usize) {
        let leader = self.choose_leader();
        let stays_learner = self.servers[at].node.stays_learner;
        let action = if stays_learner { Fault::JoinAsLearner } else { Fault::Join };
        self.send_change(leader, self.join_request(at), action);
        self.start_after(at, JOIN_RETRY);
    }

    /// After a final refusal, a member returns to its logged address. Any other node gives up.
    pub(super) fn join_refused(&mut self, at: usize) {
        if !self.servers[at].node.must_join {
            return;
        }
        let (_, roster) = self.checks.members.at(Index::MAX, &self.checks.logs);
        match roster.members.get(&self.names[at]) {
            Some(record) => {
                let addresses = &mut self.servers[at].node.addresses;
                *addresses = record.addresses.or(addresses);
            }
            None => self.decommission(at),
        }
    }

    /// Restarts a running server at new addresses.
    pub(super) fn move_node(&mut self) {
        if let Some(at) = self.choose(|world, at| world.servers[at].process.is_some()) {
            self.crash_and_restart(at, Survival::KeepAll);
            self.servers[at].node.addresses = addresses(at, self.servers[at].life);
            self.count_fault(Fault::MoveNode);
        }
    }

    /// Lifts the memory limits of the non-voters, which requires a restart. The leader sends no
    /// data to a learner that cannot hold it.
    pub(crate) fn enlarge_learners(&mut self) {
        for at in 0..self.servers.len() {
            if !self.configuration().is_voter(self.names[at])
                && std::mem::take(&mut self.servers[at].settings.maxmemory) > 0
                && self.servers[at].process.is_some()
            {
                self.crash(at, Survival::KeepAll);
            }
        }
    }

    /// Returns whether a server's removal is committed.
    pub(super) fn is_removed(&self, at: usize) -> bool {
        let is_absent = self.checks.members.is_removed(self.names[at], &self.checks.logs);
        if !self.plan.reuses_ids {
            return is_absent;
        }
        let server = &self.servers[at];
        let has_log = server.replica().is_some_and(|replica| replica.raft().last().index > 0);
        !server.node.must_join && (is_absent || has_log && self.is_superseded(at))
    }

    /// Returns whether a removed server has not been decommissioned yet.
    pub(crate) fn has_removed_server(&self) -> bool {
        self.present().any(|at| self.is_removed(at))
    }

    /// Returns whether the removal of a server's incarnation is committed.
    fn is_superseded(&self, at: usize) -> bool {
        let removals = self.checks.members.removals(self.names[at], &self.checks.logs);
        removals > self.servers[at].node.incarnation
    }

    /// Checks a server that has just been told of its removal, and schedules its exit.
    pub(crate) fn learn_of_removal(&mut self, at: usize) {
        if !self.is_superseded(at) {
            violation!("tombstone", "{} is told that it was removed", self.names[at]);
        }
        let delay = self.member_random.below_u64(SECOND);
        self.after(delay, Event::Membership(Step::Exit(at)));
    }

    /// Stops a removed server. A supervisor may restart it.
    pub(super) fn exit_removed(&mut self, at: usize) {
        if self.plan.reuses_ids && (self.chaos || !self.is_removed(at)) {
            if self.servers[at].replica().is_some_and(Replica::is_removed) {
                self.crash_and_restart(at, Survival::KeepAll);
            }
        } else if self.chaos && self.member_random.one_in(2) {
            self.crash_and_restart(at, Survival::KeepAll);
        } else {
            self.decommission(at);
        }
    }

    pub(super) fn decommission(&mut self, at: usize) {
        self.crash(at, Survival::KeepAll);
        self.servers[at].has_refused = true;
        self.servers[at].node.is_decommissioned = true;
    }

    /// Waits until all membership work has ended, then stops the remaining removed servers.
    pub(crate) fn must_settle_members(&mut self) {
        let (start, timeout) = (self.now, 60 * self.plan.election() + 30 * SECOND);
        while let Some(work) = self.unsettled() {
            // With few messages in flight, a learner may replicate no faster than clients write.
            // If the leader keeps no entries for it, it may get one snapshot after another. It is
            // then rightly not promoted until the clients pause. The same holds for a learner on
            // which the clients' commands panic.
            let is_throttled = self.plan.options.inflight_messages_max <= 3
                || self.plan.options.inflight_bytes_max <= 200
                || self.plan.options.catch_up_bytes == 0
                || self.plan.panics.is_some();
            match (self.now - start) / timeout {
                0 => {}
                // The backlog has grown since the run began, and may need as long to shrink.
                periods if is_throttled && periods <= 2 + start / timeout => {
                    self.clients_pause_until = self.now + SECOND;
                    // During an import, the leader still logs the time every 100 ms.
                    if self.network.latency.end > 20 * MS {
                        self.network.latency = 5 * MS..20 * MS;
                    }
                }
                _ => violation!("liveness", "{work}: {}", self.describe()),
            }
            self.run_until(self.now + 50 * MS);
        }
        while let Some(at) = self.choose(Self::is_removed) {
            self.decommission(at);
        }
    }

    /// Describes the first unfinished piece of membership work, if there is one.
    fn unsettled(&self) -> Option<String> {
        let (members, logs) = (&self.checks.members, &self.checks.logs);
        let (configuration, roster) = members.at(Index::MAX, logs);
        if !configuration.outgoing.is_empty() || members.in_use(logs).count() > 1 {
            return Some("a membership change does not end".into());
        }
        if roster.members.keys().ne(&configuration.members()) {
            return Some("the roster does not follow the configuration".into());
        }
        let is_running = |id| self.servers[self.position(id)].process.is_some();
        self.present().filter(|at| !self.servers[*at].is_lost()).find_map(|at| {
            let (id, Server { node, process, .. }) = (self.names[at], &self.servers[at]);
            let Some(process) = process else { return Some(format!("{id} does not start")) };
            let work = if !process.changes.is_empty() {
                "does not answer a membership request"
            } else if self.plan.reuses_ids && self.is_removed(at) {
                // An empty server is not told of its removal, because it may join again.
                return None;
            } else if !is_member(configuration, id) {
                let known = &process.replica.raft().configuration().members();
                let can_learn = (known & &configuration.members()).into_iter().any(is_running);
                (can_learn && !node.misses_removal).then_some("does not learn of its removal")?
            } else if !node.stays_learner && !configuration.is_voter(id) && !self.plan.has_sites() {
                "is not promoted"
            } else {
                (roster.members.get(&id)?.addresses != node.addresses)
                    .then_some("has old addresses")?
            };
            Some(format!("{id} {work}"))
        })
    }
}
