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

use raftkv_raft::{Envelope, Message, Raft, Role};

use super::servers::{Addressed, At, Input, MessageId, Reaction, Server, Servers, Set};
use super::{Kind, Step, TIMEOUT_TICKS};
use crate::Cluster;
use crate::explore::{Model, fingerprint};
use crate::node::{Launch, Node};
use crate::safety::{Safety, Violation};

const SERVERS_MAX: usize = 5;
/// No exchange between correct servers has this many messages.
const EXCHANGE_MAX: u16 = 400;
/// Under steady load, correct servers never have this many messages in flight.
const IN_FLIGHT_MAX: usize = 4_000;
/// How far a leader's clock advances during another server's tick of 10 ms. It is a tenth slower,
/// which is the most drift that leases tolerate.
const DRIFTED_TICK_MS: u64 = 9;
/// Replaces a message that can no longer be delivered, so that the others keep their numbers.
pub(super) const EXPIRED: MessageId = MessageId::MAX;

/// A state of the cluster.
#[derive(Clone)]
pub struct World {
    /// A smaller cluster leaves the last places unused.
    pub servers: [Rc<Server>; SERVERS_MAX],
    pub safety: Safety,
    /// Every distinct message so far, in the order in which they were first sent.
    pub(super) sent: Vec<MessageId>,
    /// The messages in flight, as indexes into `sent`.
    pub in_flight: VecDeque<usize>,
    /// The servers that have taken part in this exchange, and those that are cut off from it.
    pub(super) involved: Set,
    isolated: Set,
    exchanged: u16,
    /// Whether no exchange has ended yet.
    pub(super) is_new: bool,
}

impl World {
    pub fn raft(&self, at: At) -> &Raft {
        self.servers[at].node.raft()
    }
}

/// One thing that has happened in a run.
pub enum Record {
    Input(At, Input, Rc<Reaction>),
    /// The oldest message in flight is dropped, or lost because a server is cut off.
    Drop(MessageId),
    Block(MessageId),
    /// The oldest message in flight is delivered. The receiver's input follows.
    Deliver,
    /// The earlier message with this number is delivered again. The receiver's input follows.
    Redeliver(usize),
    Isolate(At),
    Heal,
}

/// One search's model of a Raft cluster.
pub struct RaftModel {
    pub(super) kinds: &'static [Kind],
    pub servers: Servers,
    /// If this is set, each step appends what happens in it.
    pub journal: Option<Vec<Record>>,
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
                self.record(Record::Redeliver(number));
                self.receive(world, number)?;
            }
            Step::Deliver => {
                self.forget_leader(world, world.in_flight[0])?;
                self.deliver_next(world)?;
            }
            Step::Lose => self.lose_next(world, Record::Drop)?,
            Step::Isolate(at) => self.isolate(world, at),
        }
        self.lose_blocked(world)?;
        if world.in_flight.is_empty() {
            self.heal(world);
            (world.involved, world.exchanged, world.is_new) = (0, 0, false);
        }
        Ok(())
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        if !world.in_flight.is_empty() {
            return None;
        }
        // Without `Delay`, past messages affect no server. They could only make the Read Rule warn
        // of a delayed copy, which such a search does not cover.
        let sent = if self.has(Kind::Delay) { &world.sent[..] } else { &[] };
        let sent = sent.iter().enumerate().filter(|(_, id)| **id != EXPIRED);
        let sent = sent.map(|(number, id)| fingerprint(&(id, world.safety.freshness(number))));
        let servers = world.servers.each_ref().map(|server| server.fingerprint);
        Some(fingerprint(&(servers, &world.safety, sent.fold(0, u64::wrapping_add))))
    }
}

impl RaftModel {
    /// Returns the model and its initial state, which is that of a quiet cluster.
    pub fn of_cluster(kinds: &'static [Kind], cluster: &Cluster) -> (Self, World) {
        assert!(cluster.network.is_empty());
        let nodes = Vec::from_iter(cluster.nodes.values().cloned());
        let launch = cluster.launch(nodes[0].id);
        let (mut model, mut world) = Self::new(kinds, launch, &nodes, cluster.safety.clone());
        world.sent = vec![EXPIRED; cluster.sent.len()];
        for (envelope, number) in &cluster.sent {
            world.sent[*number] = model.servers.intern_message(envelope);
        }
        (model, world)
    }

    /// Returns the model and its initial state, for nodes that have sent no message yet.
    pub fn new(
        kinds: &'static [Kind],
        launch: Launch,
        nodes: &[Node],
        mut safety: Safety,
    ) -> (Self, World) {
        assert!(nodes.len() <= SERVERS_MAX);
        let mut servers = Servers::new(nodes.iter().map(|node| node.id).collect(), launch);
        safety.violations = Some(Vec::new());
        let world = World {
            servers: std::array::from_fn(|at| servers.intern(nodes[at % nodes.len()].clone())),
            safety,
            sent: Vec::new(),
            in_flight: VecDeque::new(),
            involved: 0,
            isolated: 0,
            exchanged: 0,
            is_new: true,
        };
        (Self { kinds, servers, journal: None }, world)
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    pub fn positions(&self) -> std::ops::Range<At> {
        0..self.servers.ids.len()
    }

    pub fn next_message(&self, world: &World) -> Option<&Addressed> {
        world.in_flight.front().map(|number| self.servers.message(world.sent[*number]))
    }

    fn record(&mut self, record: Record) {
        if let Some(journal) = &mut self.journal {
            journal.push(record);
        }
    }

    /// Adds a message as if it had been sent and lost, so that [`Kind::Delay`] can deliver it.
    pub fn hold(&mut self, world: &mut World, envelope: &Envelope) {
        let id = self.servers.intern_message(envelope);
        if !world.sent.contains(&id) {
            world.sent.push(id);
        }
    }

    /// Cuts a server off from all others.
    pub fn isolate(&mut self, world: &mut World, at: At) {
        self.record(Record::Isolate(at));
        world.isolated |= 1 << at;
    }

    /// Reconnects all servers.
    pub fn heal(&mut self, world: &mut World) {
        if std::mem::take(&mut world.isolated) != 0 {
            self.record(Record::Heal);
        }
    }

    /// Passes the inputs to their servers, and then delivers messages until none is in flight.
    /// Unlike a [`Step`], this closes no stream and ends no partition.
    pub fn exchange(&mut self, world: &mut World, inputs: &[(At, Input)]) -> Result<(), Violation> {
        self.pass(world, inputs)?;
        self.lose_blocked(world)?;
        while !world.in_flight.is_empty() {
            self.deliver_next(world)?;
            self.lose_blocked(world)?;
        }
        (world.involved, world.exchanged) = (0, 0);
        Ok(())
    }

    /// Passes the inputs to their servers, and leaves their messages in flight.
    pub fn pass(&mut self, world: &mut World, inputs: &[(At, Input)]) -> Result<(), Violation> {
        inputs.iter().try_for_each(|&(at, input)| self.act(world, at, input))
    }

    /// Delivers the oldest `count` messages in flight, but not the messages that they cause.
    pub fn deliver(&mut self, world: &mut World, count: usize) -> Result<(), Violation> {
        if count > IN_FLIGHT_MAX {
            return Err(("Termination", "the servers send more and more messages".into()));
        }
        for _ in 0..count {
            world.exchanged = 0;
            if self.is_next_blocked(world) {
                self.lose_next(world, Record::Block)?;
            } else {
                self.deliver_next(world)?;
            }
        }
        Ok(())
    }

    /// Passes one input to a server, checks its reaction, and sends its messages.
    fn input(&mut self, world: &mut World, at: At, input: Input) -> Result<(), Violation> {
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
        self.record(Record::Input(at, input, reaction));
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
        // The caller of `Raft` must make these settings after each restart.
        if matches!(input, Input::Restart | Input::LoseLog { .. }) && self.has(Kind::Wipe) {
            self.input(world, at, Input::NeedAllFounders)?;
            if self.has(Kind::Change) {
                self.input(world, at, Input::Reconfigured)?;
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
        // In the lab, a correct timer may fire some ticks after it has reached zero.
        for _ in 0..2 * TIMEOUT_TICKS {
            let is_late = world.raft(at).election_timer().is_some_and(|(left, _)| left == 0);
            if !is_late || self.servers.launch.options.lease_reads {
                break;
            }
            self.input(world, at, Input::Tick)?;
        }
        Ok(())
    }

    /// Ticks a server, and loses all messages.
    fn tick_alone(&mut self, world: &mut World, at: At, ticks: u32) -> Result<(), Violation> {
        (0..ticks).try_for_each(|_| self.input(world, at, Input::Tick))?;
        while !world.in_flight.is_empty() {
            self.lose_next(world, Record::Drop)?;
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

    fn deliver_next(&mut self, world: &mut World) -> Result<(), Violation> {
        self.record(Record::Deliver);
        let number = self.take_next(world, true)?;
        self.receive(world, number)
    }

    fn lose_next(
        &mut self,
        world: &mut World,
        record: fn(MessageId) -> Record,
    ) -> Result<(), Violation> {
        self.record(record(world.sent[world.in_flight[0]]));
        self.take_next(world, false).map(drop)
    }

    /// Loses the oldest messages in flight, for as long as their sender or receiver is cut off.
    fn lose_blocked(&mut self, world: &mut World) -> Result<(), Violation> {
        while self.is_next_blocked(world) {
            self.lose_next(world, Record::Block)?;
        }
        Ok(())
    }

    fn is_next_blocked(&self, world: &World) -> bool {
        let next = self.next_message(world);
        next.is_some_and(|it| world.isolated & ((1 << it.from) | (1 << it.to)) != 0)
    }

    /// Removes the oldest message in flight, and returns its number.
    fn take_next(&mut self, world: &mut World, is_delivered: bool) -> Result<usize, Violation> {
        world.exchanged += 1;
        if world.exchanged == EXCHANGE_MAX {
            return Err(("Termination", "the servers exchange messages without end".into()));
        }
        let number = world.in_flight.pop_front().unwrap();
        let &Addressed { from, to, ref envelope } = self.servers.message(world.sent[number]);
        if let Message::InstallSnapshot { .. } = envelope.message {
            self.input(world, from, Input::ReportSnapshot { to, is_delivered })?;
        }
        Ok(number)
    }

    fn receive(&mut self, world: &mut World, number: usize) -> Result<(), Violation> {
        let id = world.sent[number];
        let &Addressed { from, to, ref envelope } = self.servers.message(id);
        world.involved |= 1 << to;
        world.safety.deliver(from, to, envelope.term, number);
        self.input(world, to, Input::Receive(id))
    }
}
