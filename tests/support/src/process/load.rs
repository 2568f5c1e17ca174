//! Write workload, with a ledger of outcomes to verify afterwards.
//!
//! Each write is sent once, to a unique key, with a value derived from the key. Acknowledged writes
//! must be present, rejected ones absent, and those of unknown outcome either intact or absent. A
//! shared counter detects duplicates. RESP clients pipeline, HTTP clients send one request at a
//! time, and all follow the leader.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::{Resp, Value, encode, http};
use super::generator::{Generator, Pace};
use super::{Cluster, wait_for};

/// The wait of a client that was refused or cut off, before it tries again.
const RETRY: Duration = Duration::from_millis(5);

/// The clients of a workload, and the load that each generates.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Clients that speak RESP.
    pub resp: usize,
    /// Clients that speak HTTP.
    pub http: usize,
    /// The most writes in one pipeline.
    pub pipeline: usize,
    /// The size of a value that each pipeline writes to one fixed key, so that the log grows while
    /// the data does not.
    pub ballast: usize,
    /// How long a client waits between an answer and its next request.
    pub pause: Duration,
}

impl Mix {
    /// Returns a mix of `resp` RESP clients, each of which sends a write and an increment and waits
    /// for both.
    pub const fn plain(resp: usize) -> Self {
        Self { resp, http: 0, pipeline: 1, ballast: 0, pause: Duration::ZERO }
    }
}

/// What a client knows of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was acknowledged.
    Done,
    /// It was refused: nothing was done.
    NotDone,
    /// It may or may not have taken effect.
    Unknown,
}

/// The outcomes that all clients have observed.
#[derive(Clone, Debug)]
pub struct Ledger {
    /// For each client, the outcomes of its writes, in order.
    writes: Vec<Vec<Outcome>>,
    acknowledged: usize,
    /// Increments of the counter that were acknowledged.
    increments: i64,
    /// Increments with an unknown outcome.
    unknown_increments: i64,
    /// The number of refusals, by RESP error code or HTTP status.
    refusals: BTreeMap<String, usize>,
}

fn key(client: usize, number: usize) -> String {
    format!("w{client}:{number}")
}

/// Returns the value that goes with a key: mostly short, some longer than a sector, a few longer
/// than a page.
fn value(client: usize, number: usize) -> String {
    let padding = match (client + number) % 40 {
        0 => 6000,
        1..6 => 700,
        other => other,
    };
    format!("v{client}:{number}:{}", "x".repeat(padding))
}

impl Ledger {
    fn new(clients: usize) -> Self {
        Self {
            writes: vec![Vec::new(); clients],
            acknowledged: 0,
            increments: 0,
            unknown_increments: 0,
            refusals: BTreeMap::new(),
        }
    }

    fn record(&mut self, client: usize, outcome: Outcome) {
        self.writes[client].push(outcome);
        self.acknowledged += usize::from(outcome == Outcome::Done);
    }

    fn refuse(&mut self, why: &str) {
        *self.refusals.entry(why.split(' ').next().unwrap().to_owned()).or_default() += 1;
    }

    /// Returns how many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// Returns how often clients were refused with this word or status.
    pub fn refused(&self, why: &str) -> usize {
        self.refusals.get(why).copied().unwrap_or_default()
    }

    /// Returns each client's number of writes so far, for [`Ledger::check_after`].
    pub fn position(&self) -> Vec<usize> {
        self.writes.iter().map(Vec::len).collect()
    }

    /// Checks that the leader's data is consistent with every recorded outcome.
    pub fn check(&self, cluster: &Cluster) {
        assert!(self.acknowledged > 50, "too few writes for a valid test: {}", self.acknowledged);
        self.check_after(cluster, &vec![0; self.writes.len()]);
    }

    /// Like [`Ledger::check`], but only for the writes after `position` and for the counter.
    pub fn check_after(&self, cluster: &Cluster, position: &[usize]) {
        self.check_keys_after(cluster, position);
        let counter = ask_leader(cluster, &["GET".to_owned(), "counter".to_owned()]);
        let counter: i64 = counter.text().map_or(0, |counter| counter.parse().unwrap());
        let (least, unknown) = (self.increments, self.unknown_increments);
        assert!(
            (least..=least + unknown).contains(&counter),
            "{counter} is not within {least} acknowledged and {unknown} unknown increments"
        );
    }

    /// Checks only the keys, for a cluster that may also hold later increments.
    pub fn check_keys(&self, cluster: &Cluster) {
        self.check_keys_after(cluster, &vec![0; self.writes.len()]);
    }

    fn check_keys_after(&self, cluster: &Cluster, position: &[usize]) {
        for (client, (writes, from)) in self.writes.iter().zip(position).enumerate() {
            let numbers: Vec<usize> = (*from..writes.len()).collect();
            for numbers in numbers.chunks(256) {
                let keys = numbers.iter().map(|number| key(client, *number));
                let request: Vec<String> = ["MGET".to_owned()].into_iter().chain(keys).collect();
                let Value::Array(found) = ask_leader(cluster, &request) else {
                    panic!("MGET returns an array")
                };
                for (number, found) in numbers.iter().zip(&found) {
                    check_one(client, *number, writes[*number], found.text());
                }
            }
        }
    }
}

fn check_one(client: usize, number: usize, outcome: Outcome, found: Option<&str>) {
    let (key, sent) = (key(client, number), value(client, number));
    let is_there = found == Some(sent.as_str());
    match outcome {
        Outcome::Done => assert!(is_there, "{key} was acknowledged, and is {found:?}"),
        Outcome::NotDone => assert!(found.is_none(), "{key} was refused, and is {found:?}"),
        Outcome::Unknown => assert!(is_there || found.is_none(), "{key} is {found:?}"),
    }
}

/// Sends a request to the current leader, and retries until the reply is not an error.
fn ask_leader(cluster: &Cluster, request: &[String]) -> Value {
    wait_for("an answer of the leader", || {
        let mut client = cluster.nodes[cluster.leader()].try_resp()?;
        client.call(request).ok().filter(|reply| !matches!(reply, Value::Error(_)))
    })
}

/// The running workload. It dereferences to its [`Generator`].
pub struct Load {
    shared: Arc<Shared>,
    generator: Generator,
}

struct Shared {
    ledger: Mutex<Ledger>,
    /// The ports of each node, RESP and HTTP.
    ports: Vec<(u16, u16)>,
    /// Which node is thought to lead.
    leader: AtomicUsize,
    mix: Mix,
}

impl Load {
    /// Starts clients of a cluster that has a leader.
    pub fn start(cluster: &Cluster, mix: Mix) -> Self {
        let shared = Arc::new(Shared {
            ledger: Mutex::new(Ledger::new(mix.resp + mix.http)),
            ports: cluster.nodes.iter().map(|node| (node.resp, node.http)).collect(),
            leader: AtomicUsize::new(cluster.leader()),
            mix,
        });
        let count = u32::try_from(mix.resp + mix.http).unwrap();
        let generator = Generator::start(count, Pace::Closed(mix.pause), |client| {
            let (shared, client) = (Arc::clone(&shared), client as usize);
            let (mut connection, mut rounds) = (None, 0..);
            move |_| match rounds.next().unwrap() {
                round if client < mix.resp => shared.write_resp(&mut connection, client, round),
                round => shared.write_http(client, round),
            }
        });
        Self { shared, generator }
    }

    /// Returns the ledger as it is now.
    pub fn ledger(&self) -> Ledger {
        self.shared.ledger.lock().unwrap().clone()
    }

    /// Stops the clients, and returns the final ledger.
    pub fn stop(self) -> Ledger {
        self.generator.stop();
        self.shared.ledger.lock().unwrap().clone()
    }
}

impl Deref for Load {
    type Target = Generator;

    fn deref(&self) -> &Generator {
        &self.generator
    }
}

impl Shared {
    fn ports(&self) -> (u16, u16) {
        self.ports[self.leader.load(Ordering::Relaxed)]
    }

    /// Directs the next requests to another node, and waits briefly.
    fn look_elsewhere(&self) {
        let next = (self.leader.load(Ordering::Relaxed) + 1) % self.ports.len();
        self.leader.store(next, Ordering::Relaxed);
        std::thread::sleep(RETRY);
    }

    /// Sends a pipeline of writes and an increment, and records each outcome. Returns the number of
    /// acknowledged writes. `kept` keeps the connection unless it failed or refused a write.
    fn write_resp(&self, kept: &mut Option<Resp>, client: usize, round: usize) -> usize {
        let Ok(mut connection) = kept.take().map_or_else(|| Resp::connect(self.ports().0), Ok)
        else {
            self.look_elsewhere();
            return 0;
        };
        let count = 1 + round % self.mix.pipeline;
        let first = self.ledger.lock().unwrap().writes[client].len();
        let mut request = Vec::new();
        for number in first..first + count {
            encode(&["SET", &key(client, number), &value(client, number)], &mut request);
        }
        let ballast = usize::from(self.mix.ballast > 0);
        if ballast > 0 {
            encode(&["SET", "ballast", &"b".repeat(self.mix.ballast)], &mut request);
        }
        encode(&["INCR", "counter"], &mut request);
        let sent = connection.send_raw(&request);
        let mut refusal = None;
        let mut is_broken = false;
        for at in 0..=count + ballast {
            let reply = if sent.is_ok() && !is_broken { connection.receive().ok() } else { None };
            is_broken |= reply.is_none();
            let outcome = match &reply {
                Some(Value::Error(error)) if !error.starts_with("TIMEOUT") => Outcome::NotDone,
                Some(Value::Simple(_) | Value::Integer(_)) => Outcome::Done,
                _ => Outcome::Unknown,
            };
            let mut ledger = self.ledger.lock().unwrap();
            match outcome {
                _ if at < count => ledger.record(client, outcome),
                _ if at < count + ballast => {}
                Outcome::Done => ledger.increments += 1,
                Outcome::NotDone => {}
                Outcome::Unknown => ledger.unknown_increments += 1,
            }
            if let (Outcome::NotDone, Some(reply)) = (outcome, reply) {
                ledger.refuse(reply.text().unwrap_or_default());
                refusal = Some(reply);
            }
        }
        match refusal {
            Some(reply) => self.follow(&reply),
            None => *kept = (!is_broken).then_some(connection),
        }
        let ledger = self.ledger.lock().unwrap();
        ledger.writes[client][first..].iter().filter(|outcome| **outcome == Outcome::Done).count()
    }

    /// Follows a `MOVED` redirect. After most other refusals, tries the next node.
    fn follow(&self, refusal: &Value) {
        let to = refusal.moved_to();
        match self.ports.iter().position(|(resp, _)| Some(*resp) == to) {
            Some(leader) => self.leader.store(leader, Ordering::Relaxed),
            // The node is still the leader, but refuses writes for now.
            None if refusal.text().is_some_and(|text| text.starts_with("MISCONF")) => {
                std::thread::sleep(RETRY);
            }
            None => self.look_elsewhere(),
        }
    }

    fn write_http(&self, client: usize, number: usize) -> usize {
        let path = format!("/kv/{}", key(client, number));
        let body = format!("{{\"value\":\"{}\"}}", value(client, number));
        let status = http(self.ports().1, "PUT", &path, body.as_bytes()).map(|reply| reply.0);
        let outcome = match status {
            Ok(200) => Outcome::Done,
            Ok(409 | 503 | 507) => Outcome::NotDone,
            _ => Outcome::Unknown,
        };
        let mut ledger = self.ledger.lock().unwrap();
        ledger.record(client, outcome);
        if let (Outcome::NotDone, Ok(status)) = (outcome, &status) {
            ledger.refuse(&status.to_string());
        }
        drop(ledger);
        match status {
            Ok(200) => {}
            Ok(507) => std::thread::sleep(RETRY),
            _ => self.look_elsewhere(),
        }
        usize::from(outcome == Outcome::Done)
    }
}
