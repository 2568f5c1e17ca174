//! Simulated clients. Each sends one request at a time to its presumed leader, and writes unique
//! values.

use std::collections::BTreeMap;
use std::rc::Rc;

use raftkv_storage::keyspace;
use raftkv_storage::keyspace::panics::NOT_EXECUTED;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_test_support::linearizability::{Condition, Op, OpId, Reply};
use raftkv_test_support::random::Random;

use crate::check::Checks;
use crate::mechanisms::{Case, Mechanisms};
use crate::plan::{Fault, MS, Plan, SECOND, Workload};
use crate::requests::{Operations, Request};
use crate::workers::{Heard, Worker};
use crate::world::{Event, ServerEvent, World};

/// Keys with this number or a higher one are counters.
const COUNTERS: u32 = 1 << 16;
/// Clients move to new keys at this interval, so that the history of one key stays short enough to
/// be checked.
const EPOCH: u64 = 4 * SECOND;
/// The key numbers that are reserved for each epoch.
const EPOCH_KEYS: u64 = 16;
/// The longest backoff of a client after a failed request.
const BACKOFF: u64 = 100 * MS;
/// The clients' request timeout after the faults are healed.
const TIMEOUT_MAX: u64 = 8 * SECOND;
/// One request in this many goes to a random server. Otherwise a client would stay with a leader
/// for as long as it answers, and would never observe a second leader.
const ELSEWHERE: u64 = 4;
/// How many keys the final reader reads per request.
const READ_AT_ONCE: usize = 64;
/// The longest time to live.
pub(crate) const TTL_MAX: u64 = 2 * SECOND;
const SHORT_TTL_MAX: u64 = 200 * MS;

/// The state of one simulated client.
#[derive(Debug)]
pub(crate) struct Client {
    random: Random,
    /// The server to which it sends its next request.
    target: usize,
    waiting: Option<Waiting>,
    requests: u64,
    values: u64,
    /// The latest version that it has seen for each key.
    versions: BTreeMap<u32, u64>,
    /// Whether it has completed a write while a leader lagged (`Network::laggard`), and has not
    /// read from that leader since.
    has_written: bool,
    /// The number of its operations that were answered.
    pub(crate) done: usize,
    /// How many more writes it must complete before the cluster counts as recovered.
    pub(crate) owed_writes: usize,
    /// Whether it has stopped sending requests.
    pub(crate) retired: bool,
    /// The keys that the final reader has yet to read; `None` for other clients.
    to_read: Option<Vec<u32>>,
    read: BTreeMap<u32, Option<Vec<u8>>>,
    /// Its workload, if it is a worker. Workers are not part of the linearizability history.
    pub(crate) worker: Option<Worker>,
    /// The number of commands that it has sent as a worker.
    pub(crate) asked: usize,
}

#[derive(Debug)]
struct Waiting {
    id: u64,
    /// The server to which the request was sent.
    target: usize,
    /// When the request reaches that server, unless it is lost.
    arrives_at: Option<u64>,
    request: Request,
    ops: Vec<OpId>,
}

impl Client {
    pub(crate) fn new(plan: &Plan, at: usize) -> Self {
        Self {
            random: Random::for_part(plan.seed, &format!("client {at}")),
            target: at % plan.nodes,
            waiting: None,
            requests: 0,
            values: 0,
            versions: BTreeMap::new(),
            has_written: false,
            done: 0,
            owed_writes: 0,
            retired: false,
            to_read: None,
            read: BTreeMap::new(),
            worker: None,
            asked: 0,
        }
    }

    /// Creates all clients of a run: first those of the history, then the workers.
    pub(crate) fn all(plan: &Plan) -> Vec<Self> {
        let writers = (0..plan.clients).map(|at| Self::new(plan, at));
        let workers = plan.workers.iter().zip(plan.clients..).map(|(work, at)| {
            let worker = Some(Worker::new(*work, plan, at));
            Self { worker, ..Self::new(plan, at) }
        });
        writers.chain(workers).collect()
    }

    /// Creates the final reader, which reads every key once at the end of a run.
    pub(crate) fn reader(plan: &Plan, at: usize, now: u64) -> Self {
        let epochs = 0..=now / EPOCH;
        let keys = epochs.flat_map(|epoch| (0..plan.keys).map(move |key| key_of(epoch, key)));
        let all = keys.flat_map(|key| [key, COUNTERS + key]).collect();
        Self { to_read: Some(all), ..Self::new(plan, at) }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn has_read_all(&self) -> bool {
        self.waiting.is_none() && self.to_read.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns the counter values that the final reader has read.
    pub(crate) fn counters(&self) -> Vec<(u32, i64)> {
        let number = |value: &Option<Vec<u8>>| match value {
            None => 0,
            Some(bytes) => {
                String::from_utf8_lossy(bytes).parse().expect("exactly once: not a number")
            }
        };
        let counters = self.read.range(COUNTERS..);
        counters.map(|(key, value)| (*key, number(value))).collect()
    }

    fn key(&mut self, now: u64, plan: &Plan) -> u32 {
        key_of(now / EPOCH, self.random.below_u64(plan.keys))
    }

    fn value(&mut self, at: usize, plan: &Plan) -> Vec<u8> {
        self.values += 1;
        let mut value = format!("{at}.{}", self.values).into_bytes();
        let length = self.random.below_u64(plan.value_bytes) as usize;
        value.resize(value.len().max(length), b'.');
        value
    }

    fn next_request(&mut self, at: usize, now: u64, plan: &Plan, checks: &mut Checks) -> Request {
        if let Some(worker) = &mut self.worker {
            let commands = worker.next(checks);
            self.asked += commands.len();
            return Request::Commands(commands);
        }
        Request::Operations(self.next_operations(at, now, plan))
    }

    fn next_operations(&mut self, at: usize, now: u64, plan: &Plan) -> Operations {
        if let Some(keys) = &self.to_read {
            let ops = keys.iter().take(READ_AT_ONCE).map(|key| (*key, Op::Get)).collect();
            return Operations { ops, http: false, anywhere: false };
        }
        let http = match plan.workload {
            Workload::CompareAndSet => !self.random.one_in(8),
            Workload::Counters | Workload::ShortTtls => false,
            _ => self.random.one_in(6),
        };
        let anywhere = self.random.one_in(2);
        if http {
            return Operations { ops: vec![self.http_op(at, now, plan)], http, anywhere };
        }
        let most = if plan.workload == Workload::Mixed { 6 } else { 2 };
        // Only single commands are merged.
        let is_single = plan.mechanisms.merge_window.is_some() && self.random.coin();
        let count = if is_single { 1 } else { 1 + self.random.below_u64(most) };
        let ops = (0..count).map(|_| self.resp_op(at, now, plan)).collect();
        Operations { ops, http, anywhere }
    }

    fn http_op(&mut self, at: usize, now: u64, plan: &Plan) -> (u32, Op) {
        let key = self.key(now, plan);
        let version = self.versions.get(&key).copied();
        let op = match (self.random.below_u64(8), version) {
            (0..=1, _) => Op::Get,
            (2..=4, Some(version)) => {
                Op::set(self.value(at, plan)).when(Condition::Version(version))
            }
            (5, Some(version)) => Op::Delete { condition: Condition::Version(version) },
            (2..=5, None) => Op::set(self.value(at, plan)).when(Condition::Absent),
            (6, _) => Op::set(self.value(at, plan)).when(Condition::Present),
            _ => Op::set(self.value(at, plan)),
        };
        (key, op)
    }

    fn resp_op(&mut self, at: usize, now: u64, plan: &Plan) -> (u32, Op) {
        let key = self.key(now, plan);
        let mix = match plan.workload {
            // The read-heavy mix is dropped while the client owes writes, because it might
            // otherwise not write for a minute.
            Workload::Reads if self.owed_writes == 0 => [1, 9, 0, 0, 0, 0, 0],
            Workload::Registers | Workload::CompareAndSet | Workload::Reads => {
                [4, 4, 1, 1, 0, 0, 1]
            }
            Workload::Counters => [1, 1, 0, 0, 8, 0, 0],
            Workload::ShortTtls if self.owed_writes == 0 => [0, 20, 0, 0, 0, 1, 0],
            Workload::Expiry | Workload::ShortTtls => [1, 4, 0, 0, 0, 6, 1],
            Workload::Mixed => [2, 3, 1, 1, 2, 1, 2],
        };
        let mut draw = self.random.below_u64(mix.iter().sum());
        let kind = mix.iter().position(|weight| {
            let hit = draw < *weight;
            draw = draw.saturating_sub(*weight);
            hit
        });
        let op = match kind {
            Some(0) => Op::set(self.value(at, plan)),
            Some(1) => Op::Get,
            Some(2) if self.random.one_in(2) => Op::GetDelete,
            Some(2) => Op::Delete { condition: Condition::None },
            Some(3) if self.random.one_in(2) => Op::Append(self.value(at, plan)),
            Some(3) => Op::set(self.value(at, plan)).when(Condition::Absent),
            Some(4) => return (COUNTERS + key, Op::Increment(1)),
            Some(5) => {
                let most =
                    if plan.workload == Workload::ShortTtls { SHORT_TTL_MAX } else { TTL_MAX };
                Op::set(self.value(at, plan)).living(self.random.within(&(20 * MS..most)) / MS * MS)
            }
            _ => Op::set(self.value(at, plan)).when(Condition::Present),
        };
        (key, op)
    }
}

fn key_of(epoch: u64, key: u64) -> u32 {
    u32::try_from(epoch * EPOCH_KEYS + key).expect("few keys")
}

impl World {
    /// A client sends its next request.
    pub(crate) fn client_thinks(&mut self, at: usize) {
        if self.now < self.clients_pause_until {
            return self.at(self.clients_pause_until, Event::Think(at));
        }
        let (now, plan) = (self.now, Rc::clone(&self.plan));
        let endpoints = self.endpoints();
        let client = &mut self.clients[at];
        if client.waiting.is_some() || client.retired || client.has_read_all() {
            return;
        }
        client.requests += 1;
        let id = client.requests;
        self.checks.queues.now = now;
        let request = client.next_request(at, now, &plan, &mut self.checks);
        let number = u32::try_from(at).expect("few clients");
        let call = |(key, op): &(u32, Op)| self.history.call(number, now, *key, op.clone());
        let ops = match &request {
            Request::Operations(operations) => operations.ops.iter().map(call).collect(),
            Request::Commands(_) => Vec::new(),
        };
        if client.random.one_in(ELSEWHERE) {
            client.target = client.random.pick(&endpoints);
        }
        // To provoke a stale read, a client that has written elsewhere then reads from the lagging
        // leader, which does not know that it was deposed.
        let target = match self.network.laggard {
            Some(laggard) if request.only_reads() && std::mem::take(&mut client.has_written) => {
                laggard
            }
            Some(laggard) if client.target == laggard => (laggard + 1) % self.servers.len(),
            _ => client.target,
        };
        let arrives_at = self.network.route_client(now, target);
        client.waiting = Some(Waiting { id, target, arrives_at, request: request.clone(), ops });
        self.trace.note(now, &[9, at as u64, target as u64], || {
            format!("client {at} asks {}: {request:?}", self.names[target])
        });
        if let Some(time) = arrives_at {
            let life = self.servers[target].life;
            let event = ServerEvent::Request { client: at, id, request };
            self.at(time, Event::Server(target, life, event));
        }
        let timeout = if self.chaos { plan.timeout } else { TIMEOUT_MAX };
        let mut timeout = if now >= self.clients_patient_from { 10 * timeout } else { timeout };
        // Some clients of a merged batch leave while it is in flight.
        let Mechanisms { clients_leave, merge_window, .. } = plan.mechanisms;
        let random = &mut self.clients[at].random;
        if let Some(window) = merge_window.filter(|_| clients_leave && timeout == plan.timeout)
            && self.chaos
            && random.one_in(12)
        {
            timeout = window + random.below_u64(2 * plan.latency.end);
        }
        self.after(timeout, Event::GiveUp(at, id));
    }

    /// Handles the outcome of a client's request, and schedules its next request.
    pub(crate) fn client_hears(
        &mut self,
        at: usize,
        id: u64,
        reply: Option<Result<Vec<keyspace::Reply>, Error>>,
    ) {
        let Some(waiting) = self.clients[at].waiting.take_if(|waiting| waiting.id == id) else {
            return;
        };
        let now = self.now;
        self.trace.note(now, &[10, at as u64, id], || format!("client {at} hears {reply:?}"));
        // Only a batch of reads is refused in part, so its client can drop the other replies.
        let reply = reply.map(|result| match result {
            Ok(replies) if replies.iter().any(keyspace::command::is_overdue_refusal) => {
                Err(Error::Unavailable(Unavailable::Busy))
            }
            // A request also fails whole if its script has seen a command that is then skipped.
            Ok(replies) if !replies.is_empty() && replies.iter().all(|it| *it == NOT_EXECUTED) => {
                self.count(Case::SkippedCommand);
                Err(Error::Unavailable(Unavailable::Busy))
            }
            result => result,
        });
        let mut target = self.clients[at].target;
        let refused = !matches!(reply, Some(Ok(_) | Err(Error::NotLeader { .. })));
        match reply {
            Some(Ok(replies)) => self.client_is_told(at, &waiting, &replies),
            Some(Err(Error::Unknown)) | None => {
                self.client_does_not_know(at, &waiting);
                target += 1;
            }
            Some(Err(error)) => {
                waiting.ops.iter().for_each(|op| self.history.fail(*op));
                self.worker_hears(at, &Heard::Refused);
                target = match error {
                    Error::NotLeader { leader } => self.position(leader),
                    _ => target + 1,
                };
            }
        }
        self.clients[at].target = self.endpoint_from(target);
        let client = &mut self.clients[at];
        let backoff = if refused { client.random.below_u64(BACKOFF) } else { 0 };
        // The final reader has no think time.
        let think = match client.to_read {
            Some(_) => 0,
            None => client.random.within(&self.plan.think),
        };
        let ready = now + think + backoff;
        self.at(if self.chaos { self.plan.send_time(ready) } else { ready }, Event::Think(at));
    }

    /// Times out a client's request. The client closes its connection, so the outcome stays
    /// unknown.
    pub(crate) fn client_gives_up(&mut self, at: usize, id: u64) {
        // Without `clients_leave`, only the end of a blocking command is reported.
        let is_reported = |it: &&Waiting| {
            it.id == id && (self.plan.mechanisms.clients_leave || it.request.call().is_some())
        };
        if let Some(waiting) = self.clients[at].waiting.as_ref().filter(is_reported) {
            self.close_connection(waiting.target, (at, id), waiting.arrives_at);
        }
        self.client_hears(at, id, None);
    }

    fn worker_hears(&mut self, at: usize, heard: &Heard<'_>) {
        if let Some(worker) = &mut self.clients[at].worker {
            worker.hears(&mut self.checks, heard);
        }
    }

    fn client_does_not_know(&mut self, at: usize, waiting: &Waiting) {
        let operations = match &waiting.request {
            Request::Operations(operations) => operations,
            Request::Commands(_) => return self.worker_hears(at, &Heard::Unknown),
        };
        for (op, (key, asked)) in waiting.ops.iter().zip(&operations.ops) {
            self.history.unknown(*op);
            if matches!(asked, Op::Increment(_)) {
                self.checks.counters.unknown(*key);
            }
        }
    }

    fn client_is_told(&mut self, at: usize, waiting: &Waiting, replies: &[keyspace::Reply]) {
        let operations = match &waiting.request {
            Request::Operations(operations) => operations,
            Request::Commands(commands) => {
                let client = &mut self.clients[at];
                client.done += commands.len();
                client.owed_writes = client.owed_writes.saturating_sub(1);
                return self.worker_hears(at, &Heard::Done(replies));
            }
        };
        let Some(told) = operations.parse(replies) else {
            panic!("replies: {replies:?} to {:?}", waiting.request);
        };
        let client = &mut self.clients[at];
        for ((op, (key, asked)), reply) in waiting.ops.iter().zip(&operations.ops).zip(told) {
            client.done += 1;
            let is_write = !matches!(asked, Op::Get);
            client.owed_writes = client.owed_writes.saturating_sub(is_write.into());
            client.has_written |= is_write && self.network.laggard.is_some();
            let Some(reply) = reply else {
                assert!(
                    self.plan.faults.contains(&Fault::FullMemory),
                    "replies: OOM without a limit"
                );
                *self.faults.entry(Fault::FullMemory).or_default() += 1;
                self.history.fail(*op);
                continue;
            };
            match &reply {
                Reply::Number(_) => self.checks.counters.acknowledged(*key),
                Reply::Found { value, version } => {
                    client.versions.extend(version.map(|version| (*key, version)));
                    if let Some(keys) = &mut client.to_read {
                        keys.retain(|to_read| to_read != key);
                        client.read.insert(*key, value.clone());
                    }
                }
                Reply::Written { version: Some(version) } => {
                    client.versions.insert(*key, *version);
                }
                _ => {}
            }
            self.history.ok(*op, self.now, reply);
        }
    }
}
