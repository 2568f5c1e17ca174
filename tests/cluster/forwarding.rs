//! Forward mode: a follower serves every kind of request, and hides a change of leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, encode, http, http_get};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Permit, wait_for, wait_until,
};
use raftkv_test_support::random::Random;
use rustix::process::Signal;

/// The node that clients connect to.
const FORWARDER: usize = 2;
const FAST_ELECTIONS: &str = "--election-timeout-ms=150";
const INCR: &[&str] = &["INCR", "counter"];
const INCR_SCRIPT: &[&str] = &["EVAL", "return redis.call('INCR', 'counter')", "0"];

/// Starts three nodes. Only the last forwards, and its lower priority keeps it a follower.
fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped(3, flags);
    cluster.nodes[FORWARDER].add_flag(FORWARD);
    cluster.nodes[..FORWARDER].iter_mut().for_each(|node| node.add_flag("--priority=1"));
    cluster.start_all();
    remote_leader(&cluster);
    cluster.nodes[FORWARDER].wait_for_status("feature_level", FeatureLevel::LATEST.0);
    cluster.assert_converged();
    cluster
}

/// Waits for a leader other than the forwarding node.
fn remote_leader(cluster: &Cluster) -> usize {
    wait_for("a remote leader", || (0..FORWARDER).find(|at| cluster.nodes[*at].leads()))
}

fn receive(client: &mut Resp) -> String {
    client.receive().unwrap().to_string()
}

/// Checks steps of the form `COMMAND -> REPLY`, separated by semicolons.
#[track_caller]
fn check(client: &mut Resp, steps: &str) {
    for step in steps.split("; ") {
        let (line, expected) = step.split_once(" -> ").unwrap();
        assert_eq!(client.say(line), expected, "{line}");
    }
}

/// Connections that increment one counter, and never retry or reconnect.
struct Counters {
    /// Each returns its replies, and the result that ended it early, if any.
    threads: Vec<JoinHandle<(Vec<i64>, Option<Failure>)>>,
    replies: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

type Failure = Result<Value, String>;

impl Counters {
    fn start(node: &Node, commands: &[&'static [&str]]) -> Self {
        let (replies, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let threads = commands.iter().map(|&command| {
            let (mut client, replies, stop) = (node.resp(), replies.clone(), stop.clone());
            thread::spawn(move || {
                let mut values = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    match client.call(command) {
                        Ok(Value::Integer(value)) => values.push(value),
                        failure => return (values, Some(failure)),
                    }
                    replies.fetch_add(1, Ordering::Relaxed);
                }
                (values, None)
            })
        });
        Self { threads: threads.collect(), replies, stop }
    }

    /// Waits for more replies than can be in flight, or for a failure.
    fn wait_for_progress(&self) {
        let target = self.replies.load(Ordering::Relaxed) + 3 * self.threads.len() as u64;
        wait_until("increments", || {
            let has_failed = self.threads.iter().any(JoinHandle::is_finished);
            has_failed || self.replies.load(Ordering::Relaxed) >= target
        });
    }

    /// Checks that every increment was applied and answered exactly once. Returns the failures.
    fn finish(self, node: &Node) -> Vec<Failure> {
        self.stop.store(true, Ordering::Relaxed);
        let (values, failures): (Vec<_>, Vec<_>) =
            self.threads.into_iter().map(|thread| thread.join().unwrap()).unzip();
        let (mut values, failures) = (values.concat(), failures.into_iter().flatten().collect());
        values.sort_unstable();
        assert_eq!(node.say("GET counter"), values.len().to_string(), "{failures:?}");
        assert!((1..).zip(values).all(|(expected, value)| value == expected));
        failures
    }
}

#[test]
#[ignore = "heavy"]
fn increments_apply_exactly_once_through_twenty_leader_kills() {
    let _alone = Permit::exclusive();
    // Frequent snapshots keep restarts short, and must preserve the deduplication table.
    let mut cluster = start(&[FAST_ELECTIONS, "--snapshot-log-bytes=1048576"]);
    let counters = Counters::start(&cluster.nodes[FORWARDER], &[INCR; 50]);
    for _ in 0..20 {
        let leader = remote_leader(&cluster);
        counters.wait_for_progress();
        cluster.nodes[leader].kill();
        counters.wait_for_progress();
        cluster.nodes[leader].start();
        wait_for("a restart", || cluster.nodes[leader].status()?["leader"].as_object().map(drop));
    }
    assert_eq!(counters.finish(&cluster.nodes[FORWARDER]), []);
    cluster.assert_converged();
}

#[test]
#[ignore = "heavy"]
fn paused_stopped_and_killed_leaders_cause_no_error_in_commands_or_scripts() {
    let _alone = Permit::exclusive();
    let mut cluster = start(&[FAST_ELECTIONS]);
    let counters = Counters::start(&cluster.nodes[FORWARDER], &[INCR, INCR_SCRIPT].repeat(5));
    for signal in [Signal::STOP, Signal::TERM, Signal::KILL] {
        let leader = remote_leader(&cluster);
        let leader = &mut cluster.nodes[leader];
        counters.wait_for_progress();
        if signal == Signal::STOP {
            leader.pause();
            counters.wait_for_progress();
            leader.resume();
        } else {
            leader.signal(signal);
            assert_eq!(leader.end().success(), signal == Signal::TERM);
            leader.start();
        }
        counters.wait_for_progress();
    }
    assert_eq!(counters.finish(&cluster.nodes[FORWARDER]), []);
    cluster.assert_converged();
}

#[test]
fn stopping_node_answers_its_requests_in_flight() {
    let mut cluster = start(&[]);
    let counters = Counters::start(&cluster.nodes[FORWARDER], &[INCR; 10]);
    counters.wait_for_progress();
    assert!(cluster.nodes[FORWARDER].stop().success());
    let failures = counters.finish(&cluster.nodes[cluster.leader()]);
    assert!(failures.iter().all(Result::is_err), "only disconnections are expected: {failures:?}");
}

#[test]
fn blocked_clients_keep_waiting_in_order_across_a_kill() {
    let mut cluster = start(&[DEFAULT_TIMEOUT]);
    let lines = ["BLPOP q 0", "BLPOP q 0", "BLPOP q 0", "XREAD BLOCK 0 STREAMS s $"];
    let [mut first, gone, mut second, mut reader] = std::array::from_fn(|at| {
        let mut client = cluster.nodes[FORWARDER].resp();
        client.send_line(lines[at]);
        cluster.nodes[FORWARDER].wait_for_blocked_clients(at as i64 + 1);
        client
    });
    drop(gone);
    cluster.nodes[FORWARDER].wait_for_blocked_clients(3);
    let leader = remote_leader(&cluster);
    cluster.nodes[leader].kill();
    let client = &mut cluster.nodes[FORWARDER].resp();
    check(client, "BLPOP q 0.01 -> nil; RPUSH q a b c -> 3; XADD s 1-1 f v -> 1-1");
    assert_eq!([receive(&mut first), receive(&mut second)], ["[q a]", "[q b]"]);
    assert_eq!(receive(&mut reader), "[[s [[1-1 [f v]]]]]");
    check(client, "LRANGE q 0 -1 -> [c]");
}

#[needs("slow-tests")]
#[test]
fn follower_serves_every_kind_of_request() {
    let cluster = start(&[]);
    let (node, leader) = (&cluster.nodes[FORWARDER], &mut cluster.nodes[cluster.leader()].resp());
    check_pipeline(&mut node.resp());
    check_transactions(&mut node.resp(), leader);
    check_scripts(&mut node.resp());
    check_databases(&mut node.resp());
    check_tracking(&mut node.resp(), leader);
    check_http(node);
    let client = &mut node.resp();
    check(client, "SET waited 1 -> OK; WAIT 2 0 -> 2; KEYS wait* -> [waited]");
    check(client, "CONFIG SET maxmemory 1gb -> OK; CONFIG GET maxmemory -> [maxmemory 1073741824]");
    cluster.assert_converged();
}

fn check_pipeline(client: &mut Resp) {
    let mut pair = Vec::new();
    encode(&["INCR", "piped"], &mut pair);
    encode(&["GET", "piped"], &mut pair);
    client.send_raw(&pair.repeat(2_000)).unwrap();
    for value in (1..=2_000).flat_map(|value| [value; 2]) {
        assert_eq!(receive(client), value.to_string());
    }
}

fn check_transactions(client: &mut Resp, leader: &mut Resp) {
    let queue = "WATCH t -> OK; MULTI -> OK; GET t -> QUEUED; INCR t -> QUEUED";
    check(client, queue);
    check(client, "EXEC -> [nil 1]");
    check(client, queue);
    check(leader, "SET t 5 -> OK");
    check(client, "EXEC -> nil; GET t -> 5");
}

fn check_scripts(client: &mut Resp) {
    let sha = client.say("SCRIPT LOAD return{redis.call('INCR',KEYS[1]),{ok='FINE'}}");
    check(client, &format!("EVALSHA {sha} 1 lua -> [1 FINE]"));
    check(client, "EVAL_RO return(redis.call('GET','lua')) 0 -> 1");
    assert!(client.say("EVAL return(redis.call('INFO')) 0").contains("redis_version"));
}

fn check_databases(client: &mut Resp) {
    check(client, "SELECT 1 -> OK; RPUSH d a b -> 2; BLPOP d 0 -> [d a]; MOVE d 2 -> 1");
    check(client, "SELECT 0 -> OK; EXISTS d -> 0; SELECT 2 -> OK; LLEN d -> 1");
}

fn check_tracking(client: &mut Resp, leader: &mut Resp) {
    client.say("HELLO 3");
    check(client, "CLIENT TRACKING ON NOLOOP -> OK; GET c -> nil; SET c own -> OK; GET c -> own");
    check(leader, "SET c other -> OK");
    assert_eq!(receive(client), "[invalidate [c]]");
    check(client, "GET c -> other");
}

fn check_http(node: &Node) {
    assert_eq!(http(node.http, "PUT", "/kv/h?db=3", br#"{"value":"v"}"#).unwrap().0, 200);
    assert_eq!(http_get(node.http, "/kv/h?db=3").unwrap().0, 200);
    assert_eq!(http_get(node.http, "/kv/h").unwrap().0, 404);
    check(&mut node.resp(), "SELECT 3 -> OK; GET h -> v");
    assert_eq!(http(node.http, "POST", "/cluster/upgrade", b"").unwrap().0, 200);
}

#[test]
#[ignore = "heavy"]
fn unread_replies_neither_exhaust_a_follower_nor_delay_its_other_clients() {
    const SLOW_READERS: usize = 16;
    let _alone = Permit::exclusive();
    let cluster = start(&["--node-memory=256MiB"]);
    let (node, page) = (&cluster.nodes[FORWARDER], Random(1).bytes(500_000));
    let client = &mut node.resp();
    client.call(&[&b"SET"[..], b"page", &page[..]]).unwrap();
    let reads = "GET page\r\n".repeat(40);
    let transaction = format!("MULTI\r\nINCR n\r\n{reads}EXEC\r\n");
    for requests in [&format!("INCR n\r\n{reads}"), &transaction] {
        check(client, "SET n 0 -> OK");
        let mut slow: Vec<_> = (0..SLOW_READERS).map(|_| node.resp()).collect();
        slow.iter_mut().for_each(|slow| slow.send_raw(requests.as_bytes()).unwrap());
        wait_until("all writes", || client.say("INCRBY n 0") == SLOW_READERS.to_string());
        let swapped = client.call(&[&b"GETSET"[..], b"page", &page[..]]);
        assert!(swapped == Ok(Value::Bulk(page.clone())));
        let resident = client.info("used_memory_rss");
        assert!(resident < 256 << 20, "{resident} bytes");
        if *requests == transaction {
            node.wait_for_log("their memory is needed");
        }
    }

    // Clients that read get all their replies, although these do not fit into memory together.
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut reader = node.resp();
                reader.send_raw(transaction.as_bytes()).unwrap();
                (0..42).for_each(|_| assert!(!reader.receive().unwrap().is_error()));
                let Value::Array(replies) = reader.receive().unwrap() else { panic!("no array") };
                assert!(replies[1..] == vec![Value::Bulk(page.clone()); 40]);
            });
        }
    });
}

#[needs("slow-tests")]
#[test]
fn pipeline_keeps_its_order_around_reads_of_a_large_value() {
    let cluster = start(&[]);
    let (client, mut page) = (&mut cluster.nodes[FORWARDER].resp(), Random(1).bytes(600_000));
    client.call(&[&b"SET"[..], b"page", &page[..]]).unwrap();
    let round = "GET page\r\nGET page\r\nAPPEND page x\r\nGET page\r\n";
    client.send_raw(round.repeat(3).as_bytes()).unwrap();
    for line in round.repeat(3).lines() {
        let mut expected = Value::Bulk(page.clone());
        if line.starts_with("APPEND") {
            page.push(b'x');
            expected = Value::Integer(page.len() as i64);
        }
        assert!(client.receive().unwrap() == expected, "{line}");
    }
}

#[test]
#[ignore = "heavy"]
fn large_requests_and_replies_are_forwarded() {
    let _alone = Permit::exclusive();
    let cluster = start(&[]);
    let (client, value) = (&mut cluster.nodes[FORWARDER].resp(), Random(1).bytes(8 << 20));
    client.send(&[b"SET", b"big", &value[..]]).unwrap();
    assert_eq!(receive(client), "OK");
    // The reply is larger than any Raft message, and than the deduplication table.
    check(client, "MULTI -> OK; INCR n -> QUEUED");
    (0..8).for_each(|_| check(client, "GET big -> QUEUED"));
    let expected = [vec![Value::Integer(1)], vec![Value::Bulk(value); 8]].concat();
    assert!(client.call(&["EXEC"]) == Ok(Value::Array(expected)));
}

#[needs("slow-tests")]
#[test]
fn connections_close_at_the_deadline_without_a_quorum() {
    let mut cluster = start(&[]);
    let [mut sent, mut unsent, mut reader] = [(); 3].map(|()| cluster.nodes[FORWARDER].resp());
    check(&mut sent, "INCR sent -> 1");
    cluster.nodes[..FORWARDER].iter().for_each(Node::pause);
    sent.send_line("INCR sent");
    wait_for("no leader", || cluster.nodes[FORWARDER].status()?["leader"].as_null());
    unsent.send_line("INCR unsent");
    reader.send_line("GET sent");
    for client in [&mut sent, &mut unsent, &mut reader] {
        assert_eq!(client.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
    cluster.nodes[1].kill();
    cluster.nodes[0].resume();
    cluster.leader();
    check(&mut cluster.nodes[FORWARDER].resp(), "INCR unsent -> 1");
}

#[needs("slow-tests")]
#[test]
fn running_script_delays_neither_script_kill_nor_shutdown() {
    let mut cluster = start(&["--script-time-limit-ms=3600000"]);
    let endless = ["EVAL", "redis.call('SET', 'k', 'v') while true do end", "0"];
    let [client, other] = &mut [(); 2].map(|()| cluster.nodes[FORWARDER].resp());
    let leader = cluster.leader();
    let [direct, probe] = &mut [(); 2].map(|()| cluster.nodes[leader].resp());
    check(probe, "CONFIG SET busy-reply-threshold 1 -> OK");
    let mut start_script = |client: &mut Resp| {
        client.send(&endless).unwrap();
        wait_until("BUSY", || probe.say("GET k").starts_with("BUSY"));
    };
    start_script(client);
    check(other, "SCRIPT KILL -> OK");
    assert!(receive(client).contains("killed"));

    start_script(direct);
    assert!(cluster.nodes[leader].stop().success());
    check(client, "GET k -> nil");
}

#[test]
fn pipelined_pop_does_not_overtake_a_client_that_a_script_unblocks() {
    let cluster = start(&[]);
    let node = &cluster.nodes[FORWARDER];
    let (mut blocked, mut client) = (node.resp(), node.resp());
    blocked.send_line("BLPOP q 0");
    node.wait_for_blocked_clients(1);
    client.send_raw(b"EVAL \"return redis.call('RPUSH', 'q', 'a')\" 0\r\nLPOP q\r\n").unwrap();
    assert_eq!([receive(&mut client), receive(&mut client)], ["1", "nil"]);
    assert_eq!(receive(&mut blocked), "[q a]");
}
