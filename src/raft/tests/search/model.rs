//! The cluster that is searched, and the effect of each step on it.
//!
//! An *action*, such as a timeout or a write, starts an *exchange*: its messages, and the responses
//! to them, are delivered in order until none is in flight. A partition lasts for one exchange.
//!
//! The network keeps every message that was ever sent, and an action can deliver any of them again.
//! A held message is therefore a lost one that is delivered later, and the search need not guess in
//! advance which message is worth holding.

use std::collections::VecDeque;
use std::rc::Rc;

use raftkv_raft::{Message, Raft, Role};
use raftkv_test_raft::Cluster;
use raftkv_test_raft::explore::{Model, fingerprint};
use raftkv_test_raft::safety::{Safety, Violation};

use crate::bounds::{Kind, Search, TIMEOUT_TICKS};
use crate::servers::{Addressed, At, Input, MessageId, Server, Servers, Set};
use crate::steps::Step;

const SERVERS_MAX: usize = 5;
/// No exchange between correct servers has this many messages.
const EXCHANGE_MAX: u16 = 400;
/// How far a leader's clock advances during another server's tick of 10 ms. It is a tenth slower,
/// which is the most drift that leases tolerate.
const DRIFTED_TICK_MS: u64 = 9;
/// Replaces a message that can no longer be delivered, so that the others keep their numbers.
pub(crate) const EXPIRED: MessageId = MessageId::MAX;

/// A state of the cluster.
#[derive(Clone)]
pub(crate) struct World {
    /// A smaller cluster leaves the last places unused.
    pub(crate) servers: [Rc<Server>; SERVERS_MAX],
    pub(crate) safety: Safety,
    /// Every distinct message so far, in the order in which they were first sent.
    pub(crate) sent: Vec<MessageId>,
    /// The messages in flight, as indexes into `sent`.
    pub(crate) in_flight: VecDeque<usize>,
    /// The servers that have taken part in this exchange, and those that are cut off from it.
    pub(crate) involved: Set,
    isolated: Set,
    exchanged: u16,
    /// Whether no exchange has ended yet.
    pub(crate) is_new: bool,
}

impl World {
    pub(crate) fn raft(&self, at: At) -> &Raft {
        self.servers[at].node.raft()
    }
}

/// One search's model of a Raft cluster.
pub(crate) struct RaftModel {
    pub(crate) search: &'static Search,
    pub(crate) servers: Servers,
    /// If this is set, each step appends its commands in the scenario language.
    pub(crate) script: Option<Vec<String>>,
}

impl Model for RaftModel {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        self.list_steps(world, budget, steps);
    }

    fn apply(&mut self, world: &mut World, step: Step) -> Result<(), Violation> {
        match step {
            Step::Input(at, input) => self.act(world, at, input)?,
            Step::Timeout { at, has_all_expired } => self.time_out(world, at, has_all_expired)?,
            Step::Retry(at) => {
                self.pass_time(world, at, TIMEOUT_TICKS - 2)?;
                self.tick_alone(world, at, TIMEOUT_TICKS - 2)?;
                self.act(world, at, Input::Tick)?;
            }
            Step::Redeliver(id) => {
                let number = world.sent.iter().position(|it| *it == id).unwrap();
                self.forget_leader(world, number)?;
                self.record(|| format!("redeliver {number}"));
                self.receive(world, number)?;
            }
            Step::Deliver => {
                self.forget_leader(world, world.in_flight[0])?;
                self.take_next(world, "deliver_next", true)?;
            }
            Step::Lose => self.take_next(world, "drop_next", false)?,
            Step::Isolate(at) => {
                let id = self.servers.ids[at];
                self.record(|| format!("isolate {id}"));
                world.isolated |= 1 << at;
            }
        }
        while let Some(&Addressed { from, to, .. }) = self.next_message(world) {
            if world.isolated & ((1 << from) | (1 << to)) == 0 {
                return Ok(());
            }
            self.take_next(world, "deliver_next", false)?;
        }
        if world.isolated != 0 {
            self.record(|| "heal".into());
        }
        (world.involved, world.isolated, world.exchanged, world.is_new) = (0, 0, 0, false);
        Ok(())
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        if !world.in_flight.is_empty() {
            return None;
        }
        // Without `Delay`, past messages affect no server. They could only make the Read Rule warn
        // of a delayed copy, which such a search does not cover.
        let sent = if self.search.has(Kind::Delay) { &world.sent[..] } else { &[] };
        let sent = sent.iter().enumerate().filter(|(_, id)| **id != EXPIRED);
        let sent = sent.map(|(number, id)| fingerprint(&(id, world.safety.freshness(number))));
        let servers = world.servers.each_ref().map(|server| server.fingerprint);
        Some(fingerprint(&(servers, &world.safety, sent.fold(0, u64::wrapping_add))))
    }
}

impl RaftModel {
    /// Returns the model and its initial state, which is that of a quiet cluster.
    pub(crate) fn new(search: &'static Search, cluster: &Cluster) -> (Self, World) {
        assert!(cluster.network.is_empty() && cluster.nodes.len() <= SERVERS_MAX);
        let mut servers = Servers::new(cluster);
        let mut sent = vec![EXPIRED; cluster.sent.len()];
        for (envelope, number) in &cluster.sent {
            sent[*number] = servers.intern_message(envelope);
        }
        let mut nodes = cluster.nodes.values().cycle();
        let mut world = World {
            servers: std::array::from_fn(|_| servers.intern(nodes.next().unwrap().clone())),
            safety: cluster.safety.clone(),
            sent,
            in_flight: VecDeque::new(),
            involved: 0,
            isolated: 0,
            exchanged: 0,
            is_new: true,
        };
        world.safety.violations = Some(Vec::new());
        (Self { search, servers, script: None }, world)
    }

    pub(crate) fn positions(&self) -> std::ops::Range<At> {
        0..self.servers.ids.len()
    }

    pub(crate) fn next_message(&self, world: &World) -> Option<&Addressed> {
        world.in_flight.front().map(|number| self.servers.message(world.sent[*number]))
    }

    fn record(&mut self, command: impl FnOnce() -> String) {
        if let Some(script) = &mut self.script {
            script.push(command());
        }
    }

    /// Passes one input to a server, checks its reaction, and sends its messages.
    fn input(&mut self, world: &mut World, at: At, input: Input) -> Result<(), Violation> {
        if let Some(script) = &mut self.script {
            script.extend(self.servers.command(at, input));
        }
        let reaction = self.servers.react(&world.servers[at], input);
        world.servers[at] = Rc::clone(&reaction.server);
        let nodes = world.servers.each_ref().map(|server| &server.node);
        world.safety.check(at, &reaction.events, &nodes[self.positions()], world.sent.len());
        for id in &reaction.sent {
            let number = world.sent.iter().position(|it| it == id).unwrap_or(world.sent.len());
            if number == world.sent.len() {
                world.sent.push(*id);
            }
            world.in_flight.push_back(number);
        }
        world.safety.violations.iter().flatten().next().cloned().map_or(Ok(()), Err)
    }

    /// Passes an input to a server, with what the process around the server would add.
    fn act(&mut self, world: &mut World, at: At, input: Input) -> Result<(), Violation> {
        world.involved |= 1 << at;
        match input {
            Input::Tick => self.pass_time(world, at, 1)?,
            Input::Read(read) => {
                world.safety.begin_read(read, world.raft(at).term(), world.sent.len());
            }
            Input::LoseLog { is_wiped: true } => {
                let is_for_it = |id| id != EXPIRED && self.servers.message(id).to == at;
                world.in_flight.retain(|number| !is_for_it(world.sent[*number]));
                world.sent.iter_mut().filter(|id| is_for_it(**id)).for_each(|id| *id = EXPIRED);
            }
            _ => {}
        }
        self.input(world, at, input)?;
        if let Input::Restart | Input::LoseLog { .. } = input {
            for setting in self.search.settings() {
                self.input(world, at, setting)?;
            }
        }
        Ok(())
    }

    /// Advances the clocks of the leaders while another server ticks. Their own ticks are late.
    fn pass_time(&mut self, world: &mut World, ticking: At, ticks: u32) -> Result<(), Violation> {
        let has_leases = self.servers.launch.options.lease_reads;
        for at in self.positions().filter(|at| has_leases && *at != ticking) {
            if world.raft(at).role() == Role::Leader {
                self.input(world, at, Input::Wait { ms: u64::from(ticks) * DRIFTED_TICK_MS })?;
            }
        }
        Ok(())
    }

    /// Ticks a server until it asks for votes. A leader steps down first.
    fn time_out(&mut self, world: &mut World, at: At, all: bool) -> Result<(), Violation> {
        world.involved |= 1 << at;
        if world.raft(at).is_recovering() {
            // It never campaigns, but must outwait the elections in which it may have voted.
            self.pass_time(world, at, TIMEOUT_TICKS + 2)?;
            return self.tick_alone(world, at, TIMEOUT_TICKS + 2);
        }
        match world.raft(at).leader().map(|id| self.servers.position(id)) {
            Some(leader) if leader == at => self.input(world, at, Input::StepDown)?,
            Some(leader) => self.input(world, at, Input::StreamEnded(leader))?,
            None => {}
        }
        if all {
            self.pass_time(world, at, TIMEOUT_TICKS)?;
            for other in self.positions() {
                if other != at && world.raft(other).role() != Role::Leader {
                    self.tick_alone(world, other, TIMEOUT_TICKS)?;
                }
            }
        }
        for _ in 0..TIMEOUT_TICKS {
            let is_due = world.raft(at).is_about_to_time_out();
            if !all {
                self.pass_time(world, at, 1)?;
            }
            self.input(world, at, Input::Tick)?;
            if is_due && world.raft(at).role() != Role::Follower {
                break;
            }
        }
        Ok(())
    }

    /// Ticks a server, and loses all messages.
    fn tick_alone(&mut self, world: &mut World, at: At, ticks: u32) -> Result<(), Violation> {
        (0..ticks).try_for_each(|_| self.input(world, at, Input::Tick))?;
        while !world.in_flight.is_empty() {
            self.take_next(world, "drop_next", false)?;
        }
        Ok(())
    }

    /// Closes the leader's stream to a follower that is about to be asked for its vote. A follower
    /// with a live leader ignores such a request. The search need not try that case, because
    /// cutting the follower off has the same effect.
    fn forget_leader(&mut self, world: &mut World, number: usize) -> Result<(), Violation> {
        let &Addressed { to, ref envelope, .. } = self.servers.message(world.sent[number]);
        if let Message::RequestVote { transfer: false, .. } = envelope.message
            && (world.raft(to).term()..u64::MAX).contains(&envelope.term)
            && let Some(leader) = world.raft(to).leader().filter(|id| *id != envelope.to)
        {
            self.input(world, to, Input::StreamEnded(self.servers.position(leader)))?;
        }
        Ok(())
    }

    /// Delivers or loses the oldest message in flight.
    fn take_next(
        &mut self,
        world: &mut World,
        command: &str,
        is_delivered: bool,
    ) -> Result<(), Violation> {
        self.record(|| command.into());
        world.exchanged += 1;
        if world.exchanged == EXCHANGE_MAX {
            return Err(("Termination", "the servers exchange messages without end".into()));
        }
        let number = world.in_flight.pop_front().unwrap();
        let &Addressed { from, to, ref envelope } = self.servers.message(world.sent[number]);
        if let Message::InstallSnapshot { .. } = envelope.message {
            self.input(world, from, Input::ReportSnapshot { to, is_delivered })?;
        }
        if is_delivered { self.receive(world, number) } else { Ok(()) }
    }

    fn receive(&mut self, world: &mut World, number: usize) -> Result<(), Violation> {
        let id = world.sent[number];
        let &Addressed { from, to, ref envelope } = self.servers.message(id);
        world.involved |= 1 << to;
        world.safety.deliver(from, to, envelope.term, number);
        self.input(world, to, Input::Receive(id))
    }
}
