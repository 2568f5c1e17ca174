//! Shared connections: each keeps several batches in flight, as the RESP frontend does.
//!
//! The nth write of a connection adds 4ⁿ to a key of its own, so the value shows which writes took
//! effect, and how often. All connections also increment one counter, which none may see decrease.
//! A connection lives in its server's process, and is replaced after its first error.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use raftkv_replica::Outcome;
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::{Reply, View};
use raftkv_storage::outcome::Error;
use raftkv_test_support::random::Random;

use crate::applications::Encoder;
use crate::check::violation;
use crate::commands::{Commands, words};
use crate::focus::Focus;
use crate::plan::{MS, Plan};
use crate::process::departures::ALL_REQUESTS;
use crate::requests::Request;
use crate::server::Server;
use crate::workers::read;
use crate::world::{Event, ServerEvent, World};

/// The client number of the first connection. The clients of `clients.rs` have lower ones.
const FIRST_CLIENT: usize = 1_000;
const OPEN_CONNECTIONS: usize = 3;
const POLLS_PER_DEPARTURE: u64 = 40;
const IN_FLIGHT_MAX: usize = 8;
/// The most batches that one connection sends. The sum of their writes must fit into 63 bits.
const BATCHES_MAX: u64 = 30;

/// The batches, each listed as often as it should be drawn. `OWN` is the connection's key, and
/// `NEXT` the amount of its next write. Read-only connections to followers use the first three.
const BATCHES: [&str; 12] = [
    "GET OWN;GET shared",
    "GET shared;GET OWN",
    "GET OWN;GET shared",
    "GET OWN",
    "INCRBY OWN NEXT",
    "INCRBY OWN NEXT;INCR shared",
    "INCR shared;INCRBY OWN NEXT;GET OWN",
    "GET OWN;GET shared;INCRBY OWN NEXT",
    // Other connections decide whether these are no-ops.
    "SETNX flag 1;GET OWN;GET shared",
    "GET OWN;DEL flag",
    "EVAL add 0 INCRBY OWN NEXT",
    "EVAL call 0 GET shared",
];

/// All connections of a run, open or closed.
pub(crate) struct Connections {
    random: Random,
    all: Vec<Connection>,
}

#[derive(Default)]
struct Connection {
    key: String,
    server: usize,
    life: u32,
    only_reads: bool,
    in_flight: VecDeque<Sent>,
    sent_batches: u64,
    sent_writes: u32,
    /// The number of writes up to and including the last acknowledged one.
    done_writes: u32,
    /// The number of writes before the first one that was refused, if any was.
    possible_writes: Option<u32>,
    has_failed: bool,
    /// The last value of the common counter that it has seen.
    shared: i64,
}

struct Sent {
    id: u64,
    commands: &'static str,
    earlier_writes: u32,
    position: Option<Position>,
    outcome: Option<Outcome>,
}

impl Connections {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self { random: Random::for_part(plan.seed, "connections"), all: Vec::new() }
    }

    fn find(&mut self, (client, id): (usize, u64)) -> Option<&mut Sent> {
        let connection = self.all.get_mut(client.checked_sub(FIRST_CLIENT)?)?;
        connection.in_flight.iter_mut().find(|sent| sent.id == id)
    }

    pub(crate) fn place(&mut self, caller: (usize, u64), position: Option<Position>) {
        if let Some(sent) = self.find(caller) {
            sent.position = position;
        }
    }

    /// Stores an outcome; `None` is a crash. Returns false if the caller is another kind of client.
    pub(crate) fn complete(&mut self, caller: (usize, u64), outcome: Option<&Outcome>) -> bool {
        let Some(sent) = self.find(caller) else { return false };
        sent.outcome = Some(outcome.cloned().unwrap_or(Err(Error::Unknown)));
        true
    }

    /// Checks that the writes that took effect are a prefix of each connection's writes, and that
    /// this prefix is consistent with their outcomes.
    pub(crate) fn check_end(&mut self, view: &View) {
        for connection in &mut self.all {
            connection.take_outcomes();
            let (key, writes) = (&connection.key, connection.effective_writes());
            let value = number(&read(view, &pipeline(&format!("GET {key}")))[0]);
            if !writes.clone().any(|count| sum(count) == value) {
                violation!("connection order", "{key} ends as {value:b} after {writes:?} writes");
            }
        }
    }
}

impl Connection {
    fn effective_writes(&self) -> RangeInclusive<u32> {
        self.done_writes..=self.possible_writes.unwrap_or(self.sent_writes)
    }

    /// Adds a batch to those in flight, unless it must wait for them.
    fn start(&mut self, commands: &'static str, forwards: bool) -> Option<Batch> {
        let amount = 4_i64.pow(self.sent_writes).to_string();
        let text = commands.replace("OWN", &self.key).replace("NEXT", &amount);
        let mut batch = pipeline(&text).batch(&mut Encoder::plain());
        batch.allow_follower_read();
        if forwards {
            batch.set_forwardable();
        }
        if let Some(last) = self.in_flight.back() {
            let position = last.position.filter(|position| batch.can_follow(*position))?;
            batch.follow(Some(position));
        }
        self.sent_batches += 1;
        let (id, earlier_writes) = (self.sent_batches, self.sent_writes);
        self.sent_writes += u32::from(commands.contains("NEXT"));
        let sent = Sent { id, commands, earlier_writes, position: None, outcome: None };
        self.in_flight.push_back(sent);
        Some(batch)
    }

    fn take_outcomes(&mut self) {
        while let Some(mut sent) = self.in_flight.pop_front_if(|sent| sent.outcome.is_some()) {
            let outcome = sent.outcome.take().unwrap();
            match &outcome {
                _ if !sent.commands.contains("NEXT") => {}
                Ok(_) => self.done_writes = sent.earlier_writes + 1,
                Err(Error::Unknown) => {}
                Err(_) => self.possible_writes = self.possible_writes.or(Some(sent.earlier_writes)),
            }
            match outcome {
                Ok(replies) if !self.has_failed => self.check(&sent, &replies),
                // The first error also fails the batches behind it, so no client sees their
                // replies.
                _ => self.has_failed = true,
            }
        }
    }

    fn check(&mut self, sent: &Sent, replies: &[Reply]) {
        let (key, id, mut writes) = (&self.key, sent.id, sent.earlier_writes);
        assert_eq!(replies.len(), sent.commands.split(';').count(), "connection order: replies");
        for (command, value) in sent.commands.split(';').zip(replies.iter().map(number)) {
            writes += u32::from(command.contains("NEXT"));
            if command.contains("OWN") && value != sum(writes) {
                violation!("connection order", "{key} is {value:b} at {id}, after {writes} writes");
            }
            if command.contains("shared") {
                let seen = std::mem::replace(&mut self.shared, value);
                if value < seen + i64::from(command.contains("INCR")) {
                    violation!("connection order", "{key} sees {value} at {id}, after {seen}");
                }
            }
        }
    }
}

impl World {
    pub(crate) fn open_connections(&mut self) {
        let count = match self.plan.focus {
            Some(Focus::SharedConnections | Focus::Resharding) => OPEN_CONNECTIONS,
            Some(Focus::SmallTables) => 3 * OPEN_CONNECTIONS,
            _ => 0,
        };
        (0..count).for_each(|_| self.open_connection());
    }

    fn open_connection(&mut self) {
        let Connections { random, all } = &mut self.connections;
        let leader = self.servers.iter().position(Server::leads);
        let any = random.below_u64(self.servers.len() as u64) as usize;
        let server = leader.filter(|_| random.one_in(2)).unwrap_or(any);
        let only_reads = leader != Some(server) && random.one_in(4);
        let (index, life) = (all.len(), self.servers[server].life);
        let key = format!("connection:{index}");
        all.push(Connection { key, server, life, only_reads, ..Connection::default() });
        self.after(20 * MS, Event::Connection(index));
    }

    /// Runs a connection's task: takes the outcomes that have arrived, and may start a batch.
    pub(crate) fn poll_connection(&mut self, index: usize) {
        let Connections { random, all } = &mut self.connections;
        let connection = &mut all[index];
        connection.take_outcomes();
        let (at, life) = (connection.server, connection.life);
        let is_running = self.servers[at].process.is_some();
        let is_open = self.chaos
            && is_running
            && !connection.has_failed
            && connection.sent_batches < BATCHES_MAX;
        if !is_open && connection.in_flight.is_empty() {
            if self.chaos {
                self.open_connection();
            }
            return;
        }
        let commands = random.pick(if connection.only_reads { &BATCHES[..3] } else { &BATCHES });
        let pause = random.pick(&[MS / 5, MS, 4 * MS, 20 * MS]);
        // The predecessor may end while the batch is on its way to the event loop.
        // With small tables, the router may by then have forgotten how it ended.
        let (one_in, late) =
            if self.small_tables.is_some() { (8, 200 * MS) } else { (20, 50 * MS) };
        let delay = if random.one_in(one_in) { late } else { 0 };
        let forwards = self.plan.applications.is_some_and(|drawn| drawn.forwards);
        if self.plan.mechanisms.clients_leave && is_open && random.one_in(POLLS_PER_DEPARTURE) {
            connection.has_failed = true;
            let leave = ServerEvent::Leave { client: FIRST_CLIENT + index, id: ALL_REQUESTS };
            self.after(0, Event::Server(at, life, leave));
        } else if is_open
            && connection.in_flight.len() < IN_FLIGHT_MAX
            && let Some(batch) = connection.start(commands, forwards)
        {
            let (client, id) = (FIRST_CLIENT + index, connection.sent_batches);
            let follows = batch.predecessor();
            self.coverage.overlapping[usize::from(forwards)] += u64::from(follows.is_some());
            self.trace.note(self.now, &[0xc0, index as u64, id], || {
                format!("connection:{index} sends {id} behind {follows:?}: {commands}")
            });
            let request = Request::Commands(Commands::Built(Box::new(batch)));
            self.after(
                delay,
                Event::Server(at, life, ServerEvent::Request { client, id, request }),
            );
        }
        self.after(pause, Event::Connection(index));
    }
}

fn pipeline(commands: &str) -> Commands {
    Commands::Pipeline(commands.split(';').map(words).collect())
}

/// Returns the value of a connection's key after this number of writes.
pub(crate) fn sum(writes: u32) -> i64 {
    (4_i64.pow(writes) - 1) / 3
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Integer(value) => *value,
        Reply::Bulk(text) => str::from_utf8(text).unwrap().parse().unwrap(),
        _ => violation!("connection order", "{reply:?} is no number"),
    }
}
