//! The switch of sites, over a link with a delay.

use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use raftkv_test_support::linearizability::{Clock, History, Op, Reply};
use raftkv_test_support::process::client::{ANSWER_DEADLINE, Http, Resp, Value};
use raftkv_test_support::process::generator::{Generator, Pace};
use raftkv_test_support::process::sites::{NAMES, SITE_SIZE, Sites};
use raftkv_test_support::process::{
    DEFAULT_TIMEOUT, FORWARD, Node, Permit, Port, Process, TIMEOUT, program, wait_until,
};
use raftkv_test_support::random::Random;
use serde_json::{Value as Json, json};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const THINK_TIME: Duration = Duration::from_millis(10);
/// Clients share this many keys at a time. The window slides, which keeps each history short.
const ACTIVE_KEYS: u32 = 4;
const OPERATIONS_PER_KEY: usize = 40;
/// No key expires, so the order in which events are recorded is enough.
const TIME: u64 = 0;
const APPEND_SCRIPT: &str = "return(redis.call('APPEND',KEYS[1],ARGV[1]))";

/// A client of one node. It never retries or reconnects, and panics on any error.
struct Client {
    number: u32,
    resp: Resp,
    http: Http,
    random: Random,
    history: Arc<Mutex<History>>,
}

impl Client {
    fn new(number: u32, node: &Node, history: &Arc<Mutex<History>>) -> Self {
        let resp = node.resp();
        let http = Http::connect_within(node.address(Port::Http), ANSWER_DEADLINE).unwrap();
        let random = Random::for_part(number.into(), "sites");
        Self { number, resp, http, random, history: Arc::clone(history) }
    }

    fn first_active_key(&self) -> u32 {
        (self.history.lock().unwrap().len() / OPERATIONS_PER_KEY).try_into().unwrap()
    }

    fn step(&mut self) {
        let key = self.first_active_key() + self.random.below_u64(ACTIVE_KEYS.into()) as u32;
        let value = format!("{}.{},", self.number, self.history.lock().unwrap().len());
        let append = Op::Append(value.clone().into());
        match self.random.below_u64(9) {
            0..2 => self.send_resp(key, Op::Get, &format!("GET {key}")),
            2..4 => self.send_resp(key, append, &format!("APPEND {key} {value}")),
            4..6 => self.send_resp(key, append, &format!("EVAL {APPEND_SCRIPT} 1 {key} {value}")),
            6..8 => self.send_http(key, Op::Get, "GET", ""),
            _ => self.send_http(key, Op::set(&*value), "PUT", &json!({"value": value}).to_string()),
        }
    }

    fn send_resp(&mut self, key: u32, op: Op, line: &str) {
        let id = self.history.lock().unwrap().call(self.number, TIME, key, op);
        let reply = match self.resp.run(line) {
            Value::Null => Reply::found(None),
            Value::Bulk(value) => Reply::found(Some(&value)),
            Value::Integer(length) => Reply::Length(length.try_into().unwrap()),
            other => panic!("client {}: {line} returned {other}", self.number),
        };
        self.history.lock().unwrap().ok(id, TIME, reply);
    }

    fn send_http(&mut self, key: u32, op: Op, method: &str, body: &str) {
        let id = self.history.lock().unwrap().call(self.number, TIME, key, op);
        let path = format!("/kv/{key}");
        let (status, body) = self.http.call(method, &path, &[], body.as_bytes()).unwrap();
        let body: Json = serde_json::from_slice(&body).unwrap();
        let (value, version) = (body["value"].as_str().map(Vec::from), body["version"].as_u64());
        let reply = match (method, status) {
            ("GET", 200 | 404) => Reply::Found { value, version },
            ("PUT", 200) => Reply::Written { version },
            _ => panic!("client {}: {method} {path} returned {status} {body}", self.number),
        };
        self.history.lock().unwrap().ok(id, TIME, reply);
    }
}

/// Switches back and forth while every node has readers, writers, a subscriber and a blocked BLPOP.
fn switch_under_load(sites: &Sites, switches: usize) {
    let nodes = &sites.cluster.nodes;
    let listeners = Vec::from_iter(nodes.iter().map(|node| {
        let (mut subscriber, mut blocked) = (node.resp(), node.resp());
        assert_eq!(subscriber.say("SUBSCRIBE news"), "[subscribe news 1]");
        blocked.send_line("BLPOP jobs 0");
        node.wait_for_blocked_clients(1);
        (subscriber, blocked)
    }));
    wait_until("all subscribers", || {
        nodes.iter().all(|it| it.say("PUBSUB NUMSUB news") == "[news 6]")
    });
    let publisher = Generator::start(1, Pace::Closed(THINK_TIME), |_| {
        let (mut client, mut numbers) = (nodes[0].resp(), 0_usize..);
        move |_: Instant| {
            let reply = client.run(&format!("PUBLISH news {}", numbers.next().unwrap()));
            assert!(!reply.is_error(), "PUBLISH returned {reply}");
            1
        }
    });
    let history = Arc::new(Mutex::new(History::new(Clock { early: 0, late: None })));
    let load = Generator::start(12, Pace::Closed(THINK_TIME), |number| {
        let mut client = Client::new(number, &nodes[number as usize % nodes.len()], &history);
        move |_: Instant| {
            client.step();
            1
        }
    });
    for round in 1..=switches {
        nodes[round % nodes.len()].admin("switch-site", NAMES[round % 2]);
        assert_eq!(sites.cluster.leader() / SITE_SIZE, round % 2);
        load.wait_for_progress();
    }
    let published = publisher.acknowledged();
    publisher.stop();
    load.stop();

    assert_eq!(nodes[0].say("RPUSH jobs j j j j j j last"), "7");
    for (mut subscriber, mut blocked) in listeners {
        assert_eq!(blocked.receive().unwrap().to_string(), "[jobs j]");
        for number in 0..published {
            let message = subscriber.receive().unwrap().to_string();
            assert_eq!(message, format!("[message news {number}]"));
        }
    }
    assert_eq!(nodes[0].say("LRANGE jobs 0 -1"), "[last]");
    let mut reader = Client::new(0, &nodes[sites.cluster.leader()], &history);
    for key in 0..reader.first_active_key() + ACTIVE_KEYS {
        reader.send_resp(key, Op::Get, &format!("GET {key}"));
    }
    history.lock().unwrap().check().unwrap_or_else(|failure| panic!("{failure}"));
    sites.cluster.assert_converged();
}

#[test]
#[ignore = "heavy"]
fn ten_switches_under_load_are_linearizable_and_cause_no_error() {
    let _alone = Permit::exclusive();
    switch_under_load(&Sites::ready(ROUND_TRIP, &[FORWARD, DEFAULT_TIMEOUT]), 10);
}

#[test]
#[ignore = "heavy"]
fn switch_completes_with_lease_reads_slow_syncs_and_a_long_round_trip() {
    let _alone = Permit::exclusive();
    let sites =
        Sites::ready(Duration::from_millis(200), &[FORWARD, "--read-mode=lease", DEFAULT_TIMEOUT]);
    (0..2 * SITE_SIZE).for_each(|at| sites.shim.set_sync(at, Duration::from_millis(50)));
    switch_under_load(&sites, 2);
}

#[test]
#[ignore = "heavy"]
fn old_leader_holds_requests_until_it_can_redirect_them() {
    let _alone = Permit::exclusive();
    let sites = Sites::ready(Duration::from_millis(400), &["--read-mode=lease"]);
    let leader = &sites.cluster.nodes[sites.cluster.leader()];
    // Slow scripts in an open loop, so that one is probably running when the transfer begins.
    let script = ["EVAL", "for i = 1, 5e6 do end return redis.call('INCR', 's')", "0"];
    let commands: [&[&str]; 3] = [&["BLPOP", "q", "0"], &["GET", "n"], &["INCR", "n"]];
    let (clients, (sender, errors)) = (20, mpsc::channel());
    let load = Generator::start(clients, Pace::Open(Duration::from_secs(1)), |number| {
        let command = commands.get(number as usize).map_or(script.to_vec(), |it| it.to_vec());
        let (mut client, mut sender) = (leader.resp(), Some(sender.clone()));
        move |_: Instant| {
            let reply = client.call(&command).unwrap();
            if let Some(sender) = sender.take_if(|_| reply.is_error()) {
                sender.send(reply).unwrap();
            }
            1
        }
    });
    leader.wait_for_blocked_clients(1);
    leader.admin("switch-site", "west");
    let errors = Vec::from_iter((0..clients).map(|_| errors.recv_timeout(TIMEOUT).unwrap()));
    load.stop();
    let new_leader = sites.cluster.nodes[sites.cluster.leader()].resp;
    assert!(errors.iter().all(|error| error.moved_to() == Some(new_leader)), "{errors:?}");
}

/// Starts a switch, and kills the command while the new site's disks hold up the joint
/// configuration.
fn interrupt_switch(sites: &mut Sites, to: usize, kills_leader: bool) {
    let leader = sites.cluster.settle();
    let leader = &mut sites.cluster.nodes[leader];
    let args = ["cluster", "switch-site", NAMES[to]];
    wait_until("a dry run to pass", || leader.cli(&[&args[..], &["--dry-run"]].concat()).is_ok());
    let set_sync =
        |time| (0..SITE_SIZE).for_each(|at| sites.shim.set_sync(to * SITE_SIZE + at, time));
    set_sync(TIMEOUT);
    let mut command = Command::new(program());
    command.args(args).args(["--endpoint", &leader.endpoint()]).stdout(Stdio::null());
    let mut command = Process::spawn(&mut command);
    wait_until("the joint configuration", || {
        // On a busy machine, the site can fall behind first.
        let is_refused = command.0.try_wait().unwrap().is_some();
        is_refused || leader.cluster_status().is_some_and(|status| status.change_in_progress)
    });
    drop(command);
    if kills_leader {
        leader.kill();
    }
    set_sync(Duration::ZERO);
}

#[test]
#[ignore = "heavy"]
fn interrupted_switch_can_be_repeated_and_survives_a_restart_of_all_nodes() {
    let mut sites = Sites::ready(ROUND_TRIP, &[DEFAULT_TIMEOUT]);
    sites.cluster.run("SET kept yes");
    for (to, kills_leader) in [(1, false), (0, true), (1, true)] {
        interrupt_switch(&mut sites, to, kills_leader);
        sites.cluster.nodes[to * SITE_SIZE].admin("switch-site", NAMES[to]);
        sites.cluster.start_all();
        sites.assert_main_site(to);
    }
    // The voters now have --learner and --join, and the standby has --grpc-peers.
    sites.cluster.kill_all();
    sites.cluster.nodes[SITE_SIZE..].iter_mut().for_each(Node::start);
    assert_eq!(sites.cluster.run("GET kept").to_string(), "yes");
    sites.cluster.start_all();
    sites.assert_main_site(1);
    sites.cluster.assert_converged();
}
