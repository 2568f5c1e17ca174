//! Nemesis clients: one thread and connection each, using pipelined RESP or HTTP.
//!
//! Most follow the leader. Some pick nodes at random, and so sometimes reach a deposed leader.
//! They also try the nodes of other shards, which must refuse or redirect to the owner.
//! In forward mode the others stay with any node that serves them.
//! Every operation is recorded as done, not done or unknown; a lost connection means unknown.
//! Through proxies, all clients use RESP, and any outcome but done fails the run.

mod http;
mod resp;
mod workload;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use raftkv_test_support::linearizability::{Op, OpId, Reply};
use raftkv_test_support::process::client::{Http, Resp, Value, encode};
use raftkv_test_support::process::generator::{Generator, Pace};

use crate::nemesis::arguments::Arguments;
use crate::nemesis::places::Places;
use crate::nemesis::record::{Protocol, Shared};

pub(crate) use workload::{Round, Workload};

/// How many clients of each kind there are.
const RESP: u32 = 8;
const HTTP: u32 = 4;
/// One client in this many picks a random node for each request.
const WANDERS_ONE_IN: u32 = 3;
/// With `--shards`, such a client picks among all shards for one request in this many.
const ANY_SHARD_ONE_IN: u64 = 3;
/// With `--scripts`, one RESP operation in this many is a script.
const SCRIPT_ONE_IN: u64 = 3;
/// The longest pipeline.
const PIPELINE: u64 = 8;
/// The clients' reply timeouts, assigned in rotation. Some outlast most elections. Others make
/// their client move on quickly, and write data that a deposed leader does not have.
const TIMEOUT: [Duration; 4] = [
    Duration::from_millis(2500),
    Duration::from_millis(250),
    Duration::from_millis(1000),
    Duration::from_millis(500),
];
/// Timeouts for clients that pick nodes at random, and for the final read of all keys.
const RANDOM_NODE_TIMEOUT: Duration = Duration::from_millis(250);
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause between two requests of a client. `BACKOFF_MS` applies instead after a failure
/// without a redirect.
const THINK_MS: u64 = 6;
const BACKOFF_MS: u64 = 60;
/// How many keys are read at once at the end.
const READ_AT_ONCE: usize = 64;

/// How an operation ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done(Reply),
    NotDone,
    Unknown,
}

/// Starts the clients of a round. Each draws its own pauses.
pub(crate) fn start(
    arguments: &Arguments,
    round: Round,
    places: &Places,
    record: &Shared,
) -> Generator {
    let members = places.members();
    Generator::start(RESP + HTTP, Pace::Closed(Duration::ZERO), |number| {
        let workload = Workload::new(arguments.seed, round, number);
        let mut client = Client {
            number,
            places: places.clone(),
            target: members[number as usize % members.len()],
            wanders: number % WANDERS_ONE_IN == 0,
            uses_scripts: arguments.uses_scripts,
            workload,
            record: record.clone(),
            versions: BTreeMap::new(),
        };
        // Open connections by node, which a client may return to.
        let (mut resp, mut http) = (BTreeMap::new(), BTreeMap::new());
        move |_| {
            let (told, is_well) = if number < RESP || client.places.has_proxies() {
                client.send_resp(&mut resp)
            } else {
                client.send_http(&mut http)
            };
            client.choose(told, is_well);
            client.think(!is_well && told.is_none());
            usize::from(is_well)
        }
    })
}

struct Client {
    number: u32,
    places: Places,
    target: usize,
    wanders: bool,
    uses_scripts: bool,
    workload: Workload,
    record: Shared,
    /// The latest version that it has seen for each key.
    versions: BTreeMap<u32, u64>,
}

impl Client {
    fn timeout(&self) -> Duration {
        let timeout = TIMEOUT[self.number as usize % TIMEOUT.len()];
        if self.wanders { RANDOM_NODE_TIMEOUT } else { timeout }
    }

    /// Waits before the next request; longer after a refusal.
    fn think(&mut self, refused: bool) {
        let most = if refused { BACKOFF_MS } else { THINK_MS };
        let time = 1 + self.workload.random.below_u64(most);
        std::thread::sleep(self.places.scaled(Duration::from_millis(time)));
    }

    /// Chooses the node for the next request. `told` is the leader that the last reply named, if
    /// any.
    fn choose(&mut self, told: Option<usize>, is_well: bool) {
        let members = self.places.members();
        let is_sharded = self.places.shard.is_some();
        let owner = told.or(is_well.then_some(self.target));
        if is_sharded && owner.is_some_and(|owner| !members.contains(&owner)) {
            let target = self.target;
            self.is_wrong(&format!("node {target} routes a key of {members:?} to {owner:?}"));
        }
        self.target = match told {
            _ if self.wanders && is_sharded && self.workload.random.one_in(ANY_SHARD_ONE_IN) => {
                self.workload.random.below(self.places.resp.len())
            }
            _ if self.wanders => self.workload.random.pick(&members),
            Some(leader) => leader,
            None if is_well => self.target,
            None => {
                let current = members.iter().position(|slot| *slot == self.target);
                members[current.map_or(0, |at| (at + 1) % members.len())]
            }
        };
    }

    /// Records how an operation ended, and returns whether it was done.
    fn end(&mut self, id: OpId, key: u32, op: &Op, outcome: Outcome, by: Protocol) -> bool {
        if self.places.has_proxies() && !matches!(outcome, Outcome::Done(_)) {
            self.is_wrong(&format!("the outcome of {op:?} of key {key} is {outcome:?}"));
        }
        let mut record = self.record.lock();
        record.writes.add(&workload::name(key), op, &outcome);
        match outcome {
            Outcome::Done(reply) => {
                if let Reply::Found { version: Some(version), .. }
                | Reply::Written { version: Some(version) } = reply
                {
                    self.versions.insert(key, version);
                }
                record.ok(id, key, op, reply, by);
                return true;
            }
            Outcome::NotDone => record.fail(id),
            Outcome::Unknown => record.unknown(id, key, op),
        }
        false
    }

    /// Returns the leader, if a reply named one, and whether all operations were done.
    fn send_resp(&mut self, connections: &mut BTreeMap<usize, Resp>) -> (Option<usize>, bool) {
        let target = self.target;
        let connection = connections
            .remove(&target)
            .map_or_else(|| self.places.connect_resp(target, self.timeout()), Ok);
        let Ok(mut connection) = connection else { return (None, false) };
        let (told, is_well, is_open) = self.pipeline(&mut connection);
        if is_open {
            connections.insert(target, connection);
        } else if self.places.has_proxies() {
            self.is_wrong("its connection to the proxy has closed");
        }
        (told, is_well)
    }

    /// Sends a pipeline of operations. Returns the leader if a reply named one, whether all
    /// operations succeeded, and whether the connection is still usable.
    fn pipeline(&mut self, connection: &mut Resp) -> (Option<usize>, bool, bool) {
        let count = 1 + self.workload.random.below_u64(PIPELINE);
        let ops: Vec<(u32, Op)> =
            (0..count).map(|_| self.workload.next(Protocol::Resp, |_| None)).collect();
        let mut request = Vec::new();
        for (key, op) in &ops {
            if self.uses_scripts && self.workload.random.one_in(SCRIPT_ONE_IN) {
                resp::write_script(*key, op, &mut request);
            } else {
                resp::write(*key, op, &mut request);
            }
        }
        // End with an ECHO of a unique value, which detects replies that are misaligned or sent to
        // the wrong client.
        let echo = self.workload.unique();
        encode(&[b"ECHO", echo.as_slice()], &mut request);
        let ids: Vec<OpId> = {
            let mut record = self.record.lock();
            ops.iter().map(|(key, op)| record.call(self.number, *key, op)).collect()
        };
        let (mut told, mut is_well) = (None, true);
        let mut is_open = connection.send_raw(&request).is_ok();
        for (id, (key, op)) in ids.into_iter().zip(&ops) {
            let reply = if is_open { connection.receive() } else { Err(lost()) };
            let outcome = match &reply {
                Ok(reply) => {
                    told = told.or(self.moved_to(reply));
                    if self.places.has_proxies() && reply.is_error() {
                        self.is_wrong(&format!("{reply} through the proxy"));
                    }
                    resp::read(op, reply).unwrap_or_else(|| {
                        self.is_wrong(&format!("{reply:?} in answer to {op:?} of key {key}"));
                        Outcome::Unknown
                    })
                }
                Err(_) => Outcome::Unknown,
            };
            is_open &= reply.is_ok();
            is_well &= self.end(id, *key, op, outcome, Protocol::Resp);
        }
        if is_open {
            match connection.receive() {
                Ok(Value::Bulk(back)) if back == echo => {}
                Ok(other) => self.is_wrong(&format!("{other:?} in answer to ECHO {echo:?}")),
                Err(_) => is_open = false,
            }
        }
        (told, is_well, is_open)
    }

    fn moved_to(&self, reply: &Value) -> Option<usize> {
        let Value::Error(error) = reply else { return None };
        let address = error.strip_prefix("MOVED ")?.split(' ').nth(1)?.parse().ok()?;
        self.places.resp.iter().position(|place| *place == address)
    }

    fn send_http(&mut self, connections: &mut BTreeMap<usize, Http>) -> (Option<usize>, bool) {
        let target = self.target;
        let connection = connections
            .remove(&target)
            .map_or_else(|| Http::connect_within(self.places.http[target], self.timeout()), Ok);
        let Ok(mut connection) = connection else { return (None, false) };
        let (versions, workload) = (&self.versions, &mut self.workload);
        let (key, op) = workload.next(Protocol::Http, |key| versions.get(&key).copied());
        let id = self.record.lock().call(self.number, key, &op);
        let answer = http::call(&mut connection, key, &op);
        let (mut told, mut outcome) = (None, Outcome::Unknown);
        if let Ok((status, body)) = answer {
            connections.insert(target, connection);
            told = body["leader"]["id"].as_str().and_then(position);
            match http::read(key, &op, status, &body) {
                Some(read) => outcome = read,
                None => self.is_wrong(&format!("{status} {body} in answer to {op:?} of {key}")),
            }
        }
        (told, self.end(id, key, &op, outcome, Protocol::Http))
    }

    fn is_wrong(&self, what: &str) {
        self.record.lock().is_wrong(format!("client {}: {what}", self.number));
    }
}

fn lost() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Returns the slot of a node, which is the first letter of its id.
fn position(id: &str) -> Option<usize> {
    let letter = id.bytes().next()?;
    letter.checked_sub(b'A').map(usize::from)
}

/// Reads every key from the current leader, as part of the history, and returns the values.
pub(crate) fn read_all(
    places: &Places,
    record: &Shared,
    deadline: Instant,
) -> Result<BTreeMap<u32, Option<Vec<u8>>>, String> {
    let keys = record.lock().keys();
    let mut found = BTreeMap::new();
    let mut target = 0;
    while found.len() < keys.len() {
        if Instant::now() > deadline {
            return Err(format!("only {} of {} keys could be read", found.len(), keys.len()));
        }
        let read =
            Resp::connect_within(places.resp[target % places.resp.len()], FINAL_READ_TIMEOUT);
        let read = read.map_err(|_| ()).and_then(|mut connection| {
            while let Some(at) = (found.len() < keys.len()).then_some(found.len()) {
                let some = &keys[at..keys.len().min(at + READ_AT_ONCE)];
                found.extend(read_some(&mut connection, some, record)?);
            }
            Ok(())
        });
        if read.is_err() {
            target += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(found)
}

/// A key, and what it was found to hold.
type Found = (u32, Option<Vec<u8>>);

/// Reads these keys. Fails if the connection breaks or the node does not serve the reads.
fn read_some(connection: &mut Resp, keys: &[u32], record: &Shared) -> Result<Vec<Found>, ()> {
    let mut request = Vec::new();
    keys.iter().for_each(|key| resp::write(*key, &Op::Get, &mut request));
    let ids: Vec<OpId> = {
        let mut record = record.lock();
        keys.iter().map(|key| record.call(RESP + HTTP, *key, &Op::Get)).collect()
    };
    connection.send_raw(&request).map_err(drop)?;
    let mut found = Vec::new();
    for (key, id) in keys.iter().zip(ids) {
        let value = match connection.receive().map_err(drop)? {
            Value::Bulk(value) => Some(value),
            Value::Null => None,
            _ => return Err(()),
        };
        record.lock().ok(id, *key, &Op::Get, Reply::found(value.as_deref()), Protocol::Resp);
        found.push((*key, value));
    }
    Ok(found)
}
