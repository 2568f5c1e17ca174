//! `POST /command` on real nodes: routing, scripts, blocking commands, users and repeats.

use std::io::Write;
use std::net::TcpStream;
use std::thread;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::{Cluster, FORWARD, Node, Port, TIMEOUT, wait_for};
use serde_json::{Value, json};

fn post(node: &Node, headers: &[&str], body: &Value) -> (u16, Value) {
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let (status, text) =
        http.call("POST", "/command", headers, body.to_string().as_bytes()).unwrap();
    (status, serde_json::from_slice(&text).unwrap())
}

fn result(node: &Node, command: &Value) -> Value {
    let (status, body) = post(node, &[], command);
    assert_eq!(status, 200, "{command}: {body}");
    body["result"].clone()
}

#[needs("slow-tests")]
#[test]
fn commands_run_in_both_routing_modes_and_once_across_a_failover() {
    let mut cluster = Cluster::stopped(3, &[]);
    cluster.nodes[0].add_flag("--priority=1");
    cluster.nodes[2].add_flag(FORWARD);
    cluster.start_all();
    cluster.nodes[0].wait_for_status("role", "leader");
    cluster.settle();
    let [leader, follower, forwarder] = &cluster.nodes[..] else { unreachable!() };

    let increment = json!(["EVAL", "return redis.call('INCR', KEYS[1])", 1, "n"]);
    assert_eq!(post(follower, &[], &increment).1["error"], "not_leader");
    assert_eq!(result(forwarder, &increment), 1);
    let forged = "redis.call('SET', 'a', 1) return redis.error_reply('MOVED 1 a:1')";
    assert_eq!(post(leader, &[], &json!(["EVAL", forged, 0])).1["error"], "command_failed");
    check_blocking(leader);
    check_blocking(forwarder);

    let key = ["Idempotency-Key: once"];
    let pipeline = json!([
        ["GET", "n"],
        increment,
        ["INCR", "n"],
        ["PUBLISH", "c", 1],
        ["MULTI"],
        increment,
        ["EXEC"]
    ]);
    assert_eq!(post(follower, &key, &pipeline).0, 409);
    let first = post(leader, &key, &pipeline);
    assert_eq!((first.0, &first.1[6]["result"]), (200, &json!([4])));
    cluster.nodes[0].kill();
    let forwarder = &cluster.nodes[2];
    let repeat = || Some(post(forwarder, &key, &pipeline)).filter(|(status, _)| *status < 500);
    assert_eq!(wait_for("a new leader", repeat), first);
    assert_eq!(result(forwarder, &json!(["GET", "n"])), "4");
    check_permissions(forwarder);
}

fn check_blocking(node: &Node) {
    assert_eq!(result(node, &json!(["BLPOP", "jobs", 0.01])), Value::Null);
    let mut gone = TcpStream::connect(node.address(Port::Http)).unwrap();
    let body = r#"["BLPOP","jobs",0]"#;
    let length = body.len();
    write!(gone, "POST /command HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}")
        .unwrap();
    node.wait_for_blocked_clients(1);
    drop(gone);
    node.wait_for_blocked_clients(0);
    thread::scope(|scope| {
        let popped = scope.spawn(|| result(node, &json!(["BLPOP", "jobs", 0])));
        node.wait_for_blocked_clients(1);
        result(node, &json!(["RPUSH", "jobs", "a"]));
        assert_eq!(popped.join().unwrap(), json!(["jobs", "a"]));
    });
}

fn check_permissions(node: &Node) {
    result(node, &json!(["ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+incr"]));
    let login = "Authorization: Bearer app:secret";
    assert_eq!(post(node, &[login], &json!(["INCR", "n"])).0, 403);
    let pipeline = json!([["INCR", "app:n"], ["INCR", "n"], ["INCR", "app:n"]]);
    // With a key, a denial refuses the request, so that a repeat forms the same batches.
    assert_eq!(post(node, &[login, "Idempotency-Key: k"], &pipeline).0, 403);
    let (_, entries) = post(node, &[login], &pipeline);
    assert_eq!((&entries[1]["error"], &entries[2]["result"]), (&json!("forbidden"), &json!(2)));
}
