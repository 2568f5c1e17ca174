//! Mixed pipelines share their syncs, and reply as if each command had been sent alone.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp, Value, encode, http, http_get};
use raftkv_test_support::process::{Cluster, FORWARD, Node, TIMEOUT, wait_for};

/// How often each mix is repeated in its pipeline, and the most syncs that this may take.
const REPEATS: usize = 30;
const SYNCS_MAX: u64 = 10;

/// `#` stands for the number of the repetition.
const MIXES: [&str; 21] = [
    "HINCRBY h a #; HGETALL h",
    "LRANGE l 0 -1; RPUSH l #",
    "MULTI; INCR n; PEXPIRE n 9000000; EXEC",
    "INCR n; MULTI; GET n; PING; EXEC; MULTI; EXEC; MULTI; INCR n; DISCARD",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 n; INCR n; GET n",
    "FCALL add 1 n; SADD s #; SCARD s; MULTI; FCALL add 1 n; INCR n; EXEC",
    "RPUSH q a#; BLPOP q 0; ZADD z # m; BZPOPMIN z 0",
    "WATCH n; GET n; MULTI; INCR n; EXEC",
    "SET w #; WATCH w n; SET w #; MULTI; INCR n; EXEC; GET n",
    "WATCH w; SET w #; UNWATCH; MULTI; INCR n; EXEC",
    "SELECT 1; SET w #; WATCH w; SELECT 0; DEL w; MULTI; INCR n; EXEC",
    "SELECT 2; RPUSH q #; BLMOVE q r LEFT LEFT 0; SELECT 0; LRANGE r 0 -1; PUBLISH c m; PING",
    "XADD x 1-# f v; XREADGROUP GROUP g c BLOCK 0 STREAMS x >; XACK x g 1-#; XRANGE x - + COUNT 2",
    "XADD x 1-# f v; XREAD BLOCK 0 COUNT 1 STREAMS x 0; XREADGROUP GROUP g c STREAMS x >",
    "INCR n; CLIENT SETNAME c#; CLIENT GETNAME; ECHO #; CONFIG GET appendonly",
    "INCR x; NO SUCH; EXEC; MULTI; INCR x; INCR n; EXEC; MULTI; SET n; EXEC; EVALSHA 0 0; INCR n",
    "INCR n; WAIT 2 0; INCR n; WAITAOF 1 2 0",
    "INCR n; KEYS n; DBSIZE; LCS n n",
    "SET k# v; INFO keyspace",
    "INCR n; SCRIPT EXISTS 0; FUNCTION LIST LIBRARYNAME none; CLIENT REPLY ON; AUTH default x",
    "MULTI; SELECT 1; INCR n; SELECT 0; EXEC; INCR n",
];

const LIBRARY: &str = "#!lua name=test
redis.register_function('add', function(keys) return redis.call('INCR', keys[1]) end)";

fn start() -> Cluster {
    let cluster = Cluster::ready(3, &[FORWARD]);
    for node in &cluster.nodes {
        wait_for("the latest feature level", || {
            (node.status()?["feature_level"] == FeatureLevel::LATEST.0).then_some(())
        });
    }
    cluster
}

fn repeat(mix: &str, count: usize) -> Vec<String> {
    let lines = |at: usize| mix.split("; ").map(move |line| line.replace('#', &at.to_string()));
    (1..=count).flat_map(lines).collect()
}

/// Sends commands in one write, and returns their number.
fn send(client: &mut Resp, lines: &[String]) -> usize {
    let mut request = Vec::new();
    lines.iter().for_each(|line| encode(&line.split(' ').collect::<Vec<_>>(), &mut request));
    client.send_raw(&request).unwrap();
    lines.len()
}

fn receive(client: &mut Resp, count: usize) -> Vec<Value> {
    (0..count).map(|_| client.receive().unwrap()).collect()
}

fn pipe(client: &mut Resp, lines: &[String]) -> Vec<Value> {
    let count = send(client, lines);
    receive(client, count)
}

fn syncs(node: &Node) -> u64 {
    let (_, body) = http_get(node.http, "/metrics").unwrap();
    let text = String::from_utf8(body).unwrap();
    let count =
        |line: &str| line.strip_prefix("raftkv_fsync_duration_seconds_count ")?.parse().ok();
    text.lines().find_map(count).unwrap()
}

#[needs("slow-tests")]
#[test]
fn mixed_pipeline_takes_few_syncs_and_replies_as_sequential_commands() {
    let cluster = start();
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    leader.resp().call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    let connect = |node: &Node| {
        let mut client = node.resp();
        client.run("FLUSHALL");
        client.run("XGROUP CREATE x g 0 MKSTREAM");
        client
    };
    for mix in MIXES {
        let (lines, mut client) = (repeat(mix, REPEATS), connect(leader));
        let one_by_one = lines.chunks(1).flat_map(|line| pipe(&mut client, line));
        let expected: Vec<Value> = one_by_one.collect();
        for node in [leader, follower] {
            // A pipeline with scripts is cut after a time slice, so load can add syncs to one run.
            let shares_syncs = (0..5).any(|_| {
                let (mut client, before) = (connect(node), syncs(leader));
                assert_eq!(pipe(&mut client, &lines), expected, "{mix}");
                syncs(leader) - before <= SYNCS_MAX
            });
            assert!(shares_syncs, "{mix}");
        }
    }
}

#[test]
fn pipeline_that_serves_blocked_clients_takes_few_syncs() {
    let cluster = start();
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let mut workers: Vec<Resp> = (0..REPEATS).map(|_| leader.resp()).collect();
    for node in [leader, follower] {
        workers.iter_mut().for_each(|worker| worker.send_line("BLPOP q 0"));
        leader.wait_for_blocked_clients(REPEATS as i64);
        let before = syncs(leader);
        let replies = pipe(&mut node.resp(), &repeat("RPUSH q #; LRANGE q 0 -1", REPEATS));
        assert!(syncs(leader) - before <= SYNCS_MAX);
        assert!(replies.chunks(2).all(|it| it == [Value::Integer(1), Value::Array(Vec::new())]));
        for worker in &mut workers {
            assert!(matches!(worker.receive().unwrap(), Value::Array(_)));
        }
    }
}

#[test]
fn tracked_monitored_and_http_pipelines_take_few_syncs() {
    let cluster = start();
    let leader = &cluster.nodes[cluster.leader()];
    let (mut client, mut monitor) = (leader.resp(), leader.resp());
    client.run("HELLO 3");
    client.run("CLIENT TRACKING ON");
    monitor.run("MONITOR");
    let (lines, before) =
        (repeat("SADD s #; SMEMBERS t; MULTI; INCR n; EXEC", REPEATS), syncs(leader));
    pipe(&mut client, &lines);
    assert!(syncs(leader) - before <= SYNCS_MAX);
    for line in &lines {
        let (shown, words) = (monitor.receive().unwrap(), line.replace(' ', "\" \""));
        assert!(shown.to_string().contains(&words), "{shown} instead of {line}");
    }

    // A wait does not hold back the invalidation for an earlier read.
    send(&mut client, &repeat("INCR n; GET k; BLPOP q 0; INCR n", 1));
    receive(&mut client, 2);
    leader.wait_for_blocked_clients(1);
    leader.resp().run("SET k v");
    assert!(matches!(client.receive().unwrap(), Value::Push(_)));

    let commands: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
    let (body, before) = (serde_json::to_vec(&commands).unwrap(), syncs(leader));
    let (status, results) = http(leader.http, "POST", "/command", &body).unwrap();
    assert!(syncs(leader) - before <= SYNCS_MAX);
    let results = String::from_utf8(results).unwrap();
    assert!(status == 200 && results.ends_with(r#"{"result":[61]}]"#), "{results}");
}

#[test]
fn commands_behind_a_blocked_one_wait_for_it() {
    let cluster = start();
    for node in [cluster.leader(), cluster.follower()].map(|at| &cluster.nodes[at]) {
        let (mut client, mut other) = (node.resp(), node.resp());
        other.run("FLUSHALL");
        let mix = "INCR n; MULTI; INCR n; EXEC; BRPOPLPUSH q r 0; INCR n; SELECT 1; INCR n";
        send(&mut client, &repeat(mix, 1));
        assert_eq!(receive(&mut client, 4)[3], Value::Array(vec![Value::Integer(2)]));
        node.wait_for_blocked_clients(1);
        assert_eq!(other.run("INCRBY n 10"), Value::Integer(12));
        other.run("RPUSH q a");
        let replies = receive(&mut client, 4);
        assert_eq!(replies[0].text(), Some("a"));
        assert_eq!([&replies[1], &replies[3]], [&Value::Integer(13), &Value::Integer(1)]);
    }
}

#[test]
fn joining_bypasses_no_permission_blocked_client_or_memory_limit() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
    let (mut admin, mut client) = (node.resp(), node.resp());
    admin.run("ACL SETUSER app on >pw ~* +@all");
    client.run("AUTH app pw");
    send(&mut client, &repeat("BLPOP q 0; CONFIG GET appendonly", 1));
    node.wait_for_blocked_clients(1);
    admin.run("ACL SETUSER app -config");
    pipe(&mut admin, &repeat("LPUSH q a; MULTI; LPUSH q b; EXEC", 1));
    let replies = receive(&mut client, 2);
    assert!(replies[0].says("a"), "{replies:?}");
    assert!(matches!(&replies[1], Value::Error(text) if text.starts_with("NOPERM")), "{replies:?}");

    admin.run("CONFIG SET maxmemory 1mb");
    let growth = repeat("SETRANGE k# 8000000 x", 4).join("; ");
    let replies = pipe(&mut admin, &repeat(&format!("WATCH w; MULTI; {growth}; EXEC"), 1));
    assert!(matches!(&replies[6], Value::Error(text) if text.contains("OOM")), "{replies:?}");
    assert_eq!(admin.run("EXISTS k1"), Value::Integer(0));
}

#[test]
fn watch_at_the_end_of_a_pipeline_sees_later_writes() {
    let cluster = start();
    for node in [cluster.leader(), cluster.follower()].map(|at| &cluster.nodes[at]) {
        let (mut client, mut other) = (node.resp(), node.resp());
        let transaction = repeat("MULTI; INCR n; EXEC; PING", 1);
        let watch = "MULTI; INCR w; EXEC; INCR w; WATCH w; MULTI; INCR n; EXEC; INCR w; WATCH w";
        pipe(&mut client, &repeat(watch, 1));
        assert!(matches!(pipe(&mut client, &transaction)[2], Value::Array(_)));
        pipe(&mut client, &repeat(watch, 1));
        other.run("INCR w");
        assert_eq!(pipe(&mut client, &transaction)[2], Value::Null);
        pipe(&mut client, &repeat(&format!("{watch}; INCR w; HGETALL h; INCR n"), 1));
        assert_eq!(pipe(&mut client, &transaction)[2], Value::Null);
    }
}

#[needs("slow-tests")]
#[test]
fn pipelined_transaction_is_aborted_by_a_write_after_its_watch() {
    let cluster = start();
    for node in [cluster.leader(), cluster.follower()].map(|at| &cluster.nodes[at]) {
        let (mut client, mut other) = (node.resp(), node.resp());
        for (queued, increments) in [("INCR n", 1), ("PING", 0), ("OBJECT HELP", 0)] {
            other.run("FLUSHALL");
            let exec = format!("MULTI; {queued}; EXEC; INCR n");
            let replies =
                pipe(&mut client, &repeat(&format!("INCR w; WATCH w; INCR w; {exec}"), 1));
            assert_eq!(replies[5..], [Value::Null, Value::Integer(1)], "{queued}");

            // The wait gives another connection the time to write in the middle of the pipeline.
            for (key, is_aborted) in [("w", true), ("unwatched", false)] {
                other.run("DEL n");
                send(&mut client, &repeat(&format!("INCR w; WATCH w; BLPOP q 0; {exec}"), 1));
                node.wait_for_blocked_clients(1);
                other.run(&format!("INCR {key}"));
                other.run("RPUSH q a");
                let replies = receive(&mut client, 7);
                assert_eq!(replies[5] == Value::Null, is_aborted, "{queued}: {replies:?}");
                assert_eq!(replies[6], Value::Integer(if is_aborted { 1 } else { 1 + increments }));
            }
        }
    }
}

#[test]
fn client_info_shows_the_state_at_its_place_in_the_pipeline() {
    let cluster = Cluster::ready(1, &["--routing=redirect"]);
    let node = &cluster.nodes[0];
    node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
    for (mix, expected) in [
        ("INCR n; WATCH a b; CLIENT INFO; UNWATCH", "watch=2"),
        ("INCR n; MULTI; CLIENT INFO; EXEC; MULTI; PING; PING", "multi=1"),
        ("INCR n; CLIENT INFO; READONLY", "flags=N"),
        ("READONLY; INCR n; CLIENT INFO; READWRITE", "flags=r"),
    ] {
        let replies = pipe(&mut node.resp(), &repeat(mix, 1));
        assert!(replies.iter().any(|it| it.to_string().contains(expected)), "{mix}: {replies:?}");
    }
}

#[needs("slow-tests")]
#[test]
fn permission_that_is_revoked_during_wait_applies_to_the_next_command() {
    let mut cluster = start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut admin, mut client) = (cluster.nodes[leader].resp(), cluster.nodes[leader].resp());
    admin.run("ACL SETUSER app on >pw ~* +@all");
    client.run("AUTH app pw");
    cluster.nodes[follower].kill();
    send(&mut client, &repeat("INCR n; WAIT 2 0; ACL USERS", 1));
    wait_for("the write", || admin.run("GET n").text().map(drop));
    admin.run("ACL SETUSER app -acl");
    cluster.nodes[follower].start();
    let replies = receive(&mut client, 3);
    assert_eq!(replies[1], Value::Integer(2));
    assert!(matches!(&replies[2], Value::Error(text) if text.starts_with("NOPERM")), "{replies:?}");
}

#[test]
#[ignore = "long"]
fn http_pipeline_does_not_accumulate_the_replies_of_session_commands() {
    const REPLY_BYTES: usize = 512 << 10;
    const USERS: usize = 64;
    const COUNT: usize = 400;
    let cluster = Cluster::ready(1, &["--node-memory=256mb"]);
    let node = &cluster.nodes[0];
    node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
    let mut admin = node.resp();
    for user in 0..USERS {
        let pattern = "k".repeat(REPLY_BYTES / USERS);
        assert_eq!(admin.run(&format!("ACL SETUSER app{user} ~{pattern}")).text(), Some("OK"));
    }
    let mut commands = vec![vec!["INCR", "n"]];
    commands.resize(1 + COUNT, vec!["ACL", "LIST"]);
    let (body, before) =
        (serde_json::to_vec(&commands).unwrap(), admin.info("used_memory_rss_peak"));
    // Building these replies takes up to 20 s of CPU time, which other tests compete for.
    let mut client = Http::connect_within(node.http, 5 * TIMEOUT).unwrap();
    assert_eq!(client.call("POST", "/command", &[], &body).unwrap().0, 200);
    let growth = (admin.info("used_memory_rss_peak") - before) as usize;
    assert!(growth < COUNT * REPLY_BYTES / 2, "the peak grew by {growth} bytes");
}

#[test]
fn pipeline_with_large_replies_runs_each_command_once() {
    let cluster = start();
    for node in [cluster.leader(), cluster.follower()].map(|at| &cluster.nodes[at]) {
        let (mut client, value) = (node.resp(), "v".repeat(900 << 10));
        client.run(&format!("MSET n 0 large {value}"));
        let lines = repeat("INCR n; GET large; INCR n; MULTI; INCR n; EXEC", 10);
        for (replies, at) in pipe(&mut client, &lines).chunks(6).zip(0..) {
            assert_eq!(replies[0], Value::Integer(3 * at + 1));
            assert!(replies[1].text() == Some(&value));
            assert_eq!(replies[5], Value::Array(vec![Value::Integer(3 * at + 3)]));
        }
    }
}
