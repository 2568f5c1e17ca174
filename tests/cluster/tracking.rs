//! Client-side caching: tracking clients receive an invalidation for every change, whatever its
//! source, and learn when tracking ends.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, encode, http};
use raftkv_test_support::process::redis::{CURRENT, Redis};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node, wait_for, wait_until};

fn ok() -> Result<Value, String> {
    Ok(Value::Simple("OK".into()))
}

fn bulk(text: &str) -> Value {
    Value::Bulk(text.into())
}

/// Connects a client that speaks RESP3, and tracks.
fn tracking(node: &Node, options: &[&str]) -> Resp {
    let mut client = node.resp();
    assert!(matches!(client.call(&["HELLO", "3"]), Ok(Value::Array(_))));
    assert_eq!(client.call(&[&["CLIENT", "TRACKING", "ON"], options].concat()), ok());
    client
}

fn assert_told(client: &mut Resp, keys: &[&str]) {
    let keys = Value::Array(keys.iter().map(|key| bulk(key)).collect());
    assert_eq!(client.receive().unwrap(), Value::Push(vec![bulk("invalidate"), keys]));
}

#[needs("slow-tests")]
#[test]
fn caches_hear_of_every_change_also_on_a_deposed_leader() {
    let cluster = Cluster::ready(3, &[]);
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let mut other = node.resp();
    let mut client = tracking(node, &[]);
    let read = |client: &mut Resp, value: Value| {
        assert_eq!(client.call(&["GET", "k"]), Ok(value));
    };
    // Another connection, its own, and HTTP.
    read(&mut client, Value::Null);
    assert_eq!(other.call(&["SET", "k", "1"]), ok());
    assert_told(&mut client, &["k"]);
    read(&mut client, bulk("1"));
    assert_eq!(client.call(&["SET", "k", "2"]), ok());
    assert_told(&mut client, &["k"]);
    read(&mut client, bulk("2"));
    let (status, _) = http(node.http, "PUT", "/kv/k", br#"{"value":"3"}"#).unwrap();
    assert_eq!(status, 200);
    assert_told(&mut client, &["k"]);
    read(&mut client, bulk("3"));

    // Expiry. The TTL doubles until the key is read in time.
    let mut ttl_ms = 50;
    let mut reader = wait_for("a read before the expiry", || {
        ttl_ms *= 2;
        other.run(&format!("SET short v PX {ttl_ms}"));
        let mut reader = tracking(node, &[]);
        (reader.run("GET short") == bulk("v")).then_some(reader)
    });
    assert_told(&mut reader, &["short"]);
    assert_eq!(reader.run("GET short"), Value::Null);

    // A follower applies what the leader has committed, and tells of it too.
    let follower = &cluster.nodes[(leader + 1) % 3];
    let mut listener = tracking(follower, &["BCAST", "PREFIX", "p:"]);
    assert_eq!(other.call(&["MSET", "p:b", "1", "p:a", "1", "q", "1"]), ok());
    assert_told(&mut listener, &["p:a", "p:b"]);

    // The old leader learns from its log what its successor changes.
    node.pause();
    let next = wait_for("another leader", || {
        cluster.nodes.iter().find(|other| other.id != node.id && other.leads())
    });
    next.wait_for_write();
    node.resume();
    assert_eq!(wait_for("a write", || next.resp().call(&["SET", "k", "4"]).ok()), ok().unwrap());
    assert_told(&mut client, &["k"]);
    let moved = wait_for("the old leader to know who leads", || {
        client.call(&["GET", "k"]).unwrap().moved_to()
    });
    assert_eq!(moved, next.resp);
}

/// Sends commands that are separated by semicolons in one write, and returns their number.
fn send_all(client: &mut Resp, commands: &str) -> usize {
    let mut pipeline = Vec::new();
    let count = commands.split(';').map(|it| encode(&Vec::from_iter(it.split(' ')), &mut pipeline));
    let count = count.count();
    client.send_raw(&pipeline).unwrap();
    count
}

fn run_all(client: &mut Resp, commands: &str) {
    for _ in 0..send_all(client, commands) {
        let reply = client.receive().unwrap();
        assert!(!matches!(reply, Value::Error(_)), "{commands}: {reply:?}");
    }
}

/// Returns whether a reply or a message has this string at any depth.
fn shows(value: &Value, text: &str) -> bool {
    match value {
        Value::Array(items) | Value::Push(items) => items.iter().any(|item| shows(item, text)),
        _ => value.text() == Some(text),
    }
}

#[needs("slow-tests")]
#[test]
fn invalidation_precedes_what_a_waiting_client_gets_from_a_later_write() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let leader = &cluster.nodes[cluster.leader()];
    let mut writer = leader.resp();
    for node in [leader, &cluster.nodes[cluster.follower()]] {
        for (wait, write) in [
            ("BLPOP jobs 0", "LPUSH jobs later"),
            ("BLMOVE jobs done LEFT LEFT 0", "LPUSH jobs later"),
            ("XREAD BLOCK 0 STREAMS log $", "XADD log * field later"),
            ("SUBSCRIBE news", "PUBLISH news later"),
        ] {
            for options in [&[][..], &["BCAST", "PREFIX", "k"]] {
                // A follower reports older writes to a BCAST client until it has applied them.
                run_all(&mut node.resp(), "GET k");
                let mut client = tracking(node, options);
                run_all(&mut client, "GET k");
                node.wait_for_blocked_clients(0);
                if wait.starts_with("SUBSCRIBE") {
                    run_all(&mut client, wait);
                } else {
                    send_all(&mut client, wait);
                    node.wait_for_blocked_clients(1);
                }
                run_all(&mut writer, &format!("SET k 1;{write}"));
                let first = client.receive().unwrap();
                assert!(shows(&first, "invalidate"), "{wait} {options:?}: {first:?}");
                while !shows(&client.receive().unwrap(), "later") {}
            }
        }
    }
}

#[test]
fn invalidation_precedes_the_reply_to_a_request_that_sees_a_later_write() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let leader = &cluster.nodes[cluster.leader()];
    let (mut writer, mut round) = (leader.resp(), 0);
    for node in [leader, &cluster.nodes[cluster.follower()]] {
        let script = "EVAL return(redis.call('GET',KEYS[1])) 1 flag";
        for request in ["GET flag", "MULTI;GET flag;EXEC", "GETEX flag EX 900", script] {
            round += 1;
            let (key, raised) = (format!("k{round}"), format!("raised{round}"));
            let mut client = tracking(node, &[]);
            run_all(&mut client, &format!("GET {key}"));
            send_all(&mut writer, &format!("SET {key} 1;SET flag {raised}"));
            let mut is_invalidated = false;
            wait_until("the flag", || {
                let (mut replies, mut is_raised) = (send_all(&mut client, request), false);
                while replies > 0 {
                    let value = client.receive().unwrap();
                    let is_push = matches!(value, Value::Push(_));
                    is_invalidated |= is_push && shows(&value, &key);
                    is_raised |= shows(&value, &raised);
                    assert!(is_invalidated || !is_raised, "{request}");
                    replies -= usize::from(!is_push);
                }
                is_raised
            });
            assert_eq!(
                [(); 2].map(|()| writer.receive().map_err(|it| it.to_string())),
                [ok(), ok()]
            );
        }
    }
}

#[test]
fn blocking_read_tracks_its_stream() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let (mut writer, mut client) = (node.resp(), tracking(node, &[]));
    run_all(&mut writer, "XADD log * field first");
    run_all(&mut client, "XREAD BLOCK 0 STREAMS log 0");
    run_all(&mut writer, "XADD log * field second");
    client.send(&["PING"]).unwrap();
    assert_told(&mut client, &["log"]);
}

/// Sends commands, and returns how many invalidations arrive up to the reply to a later read.
fn count_invalidations(client: &mut Resp, commands: &str) -> usize {
    let mut count = 0;
    for commands in [commands, "EXISTS other"] {
        let mut replies = send_all(client, commands);
        while replies > 0 {
            match client.receive().unwrap() {
                Value::Push(_) => count += 1,
                Value::Error(error) => panic!("{commands}: {error}"),
                _ => replies -= 1,
            }
        }
    }
    count
}

/// Requests on an untracked key, with the number of invalidations that each causes, and that the
/// next write causes. `<get>` and `<set>` stand for a script's calls.
const REQUESTS: [(&str, [usize; 2]); 15] = [
    ("GET KEY", [0, 1]),
    ("SET KEY 2;GET KEY", [0, 1]),
    ("GET KEY;SET KEY 2", [1, 0]),
    ("SET KEY 2;GET KEY;PUBLISH news 1", [0, 1]),
    ("SETNX KEY 2;GET KEY", [0, 1]),
    ("MULTI;SET KEY 2;GET KEY;EXEC", [0, 1]),
    ("MULTI;GET KEY;SET KEY 2;EXEC", [1, 0]),
    ("MULTI;GET KEY;SET KEY 2;GET KEY;EXEC", [1, 1]),
    ("WATCH KEY;MULTI;SET KEY 2;GET KEY;EXEC;INCR n", [0, 1]),
    ("EVAL <get> 1 KEY", [0, 1]),
    ("EVAL <get> 0", [0, 1]),
    ("EVAL <set> 1 KEY", [0, 0]),
    ("EVAL <set><get> 1 KEY", [0, 1]),
    ("EVAL <get><set> 1 KEY", [1, 0]),
    ("EVAL <get><set><get> 1 KEY", [1, 1]),
];

/// Runs each of `REQUESTS` right after another client's write of its key.
fn check_requests(client: &mut Resp, writer: &mut Resp, prefix: &str) {
    for (number, (request, expected)) in REQUESTS.into_iter().enumerate() {
        let commands = request
            .replace("<get>", "redis.call('GET','KEY')")
            .replace("<set>", "redis.call('SET','KEY',2)")
            .replace("KEY", &format!("{prefix}{number}"));
        let write = format!("SET {prefix}{number} 1");
        run_all(writer, &write);
        let own = count_invalidations(client, &commands);
        run_all(writer, &write);
        assert_eq!([own, count_invalidations(client, "PING")], expected, "{prefix}: {request}");
    }
}

#[test]
fn only_changes_after_a_read_invalidate_also_after_a_change_of_leader() {
    let cluster = Cluster::ready(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut writer = cluster.nodes[leader].resp();
    let mut clients = [leader, follower].map(|node| tracking(&cluster.nodes[node], &[]));
    for (client, prefix) in clients.iter_mut().zip(["leader", "follower"]) {
        check_requests(client, &mut writer, prefix);
        run_all(client, "GET kept");
    }
    run_all(&mut writer, "FAILOVER");
    wait_until("another leader", || cluster.leader() != leader);
    run_all(&mut writer, "SET kept 1");
    clients.iter_mut().for_each(|client| assert_told(client, &["kept"]));
}

#[needs("redis-8.8")]
#[test]
fn requests_cause_as_many_invalidations_in_redis() {
    let redis = Redis::start(CURRENT);
    let connect = || Resp::connect(redis.port).unwrap();
    let mut client = connect();
    run_all(&mut client, "HELLO 3;CLIENT TRACKING ON");
    check_requests(&mut client, &mut connect(), "redis");
}
