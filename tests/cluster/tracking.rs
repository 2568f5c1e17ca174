//! Client-side caching: tracking clients receive an invalidation for every change, whatever its
//! source, and learn when tracking ends.

use raftkv_test_support::process::client::{Resp, Value, encode, http};
use raftkv_test_support::process::{Cluster, FORWARD, Node, wait_for, wait_until};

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

fn assert_told(client: &mut Resp, keys: Option<&[&str]>) {
    let keys =
        keys.map_or(Value::Null, |keys| Value::Array(keys.iter().map(|k| bulk(k)).collect()));
    assert_eq!(client.receive().unwrap(), Value::Push(vec![bulk("invalidate"), keys]));
}

#[test]
fn caches_hear_of_every_change_and_of_a_lost_leader() {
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
    assert_told(&mut client, Some(&["k"]));
    read(&mut client, bulk("1"));
    assert_eq!(client.call(&["SET", "k", "2"]), ok());
    assert_told(&mut client, Some(&["k"]));
    read(&mut client, bulk("2"));
    let (status, _) = http(node.http, "PUT", "/kv/k", br#"{"value":"3"}"#).unwrap();
    assert_eq!(status, 200);
    assert_told(&mut client, Some(&["k"]));
    read(&mut client, bulk("3"));

    // Expiry. The TTL doubles until the key is read in time.
    let mut ttl_ms = 50;
    let mut reader = wait_for("a read before the expiry", || {
        ttl_ms *= 2;
        other.run(&format!("SET short v PX {ttl_ms}"));
        let mut reader = tracking(node, &[]);
        (reader.run("GET short") == bulk("v")).then_some(reader)
    });
    assert_told(&mut reader, Some(&["short"]));
    assert_eq!(reader.run("GET short"), Value::Null);

    // A follower applies what the leader has committed, and tells of it too.
    let follower = &cluster.nodes[(leader + 1) % 3];
    let mut listener = tracking(follower, &["BCAST", "PREFIX", "p:"]);
    assert_eq!(other.call(&["MSET", "p:b", "1", "p:a", "1", "q", "1"]), ok());
    assert_told(&mut listener, Some(&["p:a", "p:b"]));

    // While it is paused, others lead, and what they change it cannot know.
    node.pause();
    let next = wait_for("another leader", || {
        cluster.nodes.iter().find(|other| other.id != node.id && other.leads())
    });
    next.wait_for_write();
    node.resume();
    assert_told(&mut client, None);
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
    let everything = Value::Push(vec![bulk("invalidate"), Value::Null]);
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
                    is_invalidated |= is_push && (shows(&value, &key) || value == everything);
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
    assert_told(&mut client, Some(&["log"]));
}
