//! `/upstash` on real nodes: forwarding in redirect mode, users and subscriptions.

use std::thread;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::events::{EventStream, OpenError};
use raftkv_test_support::process::{Cluster, Node, Port, TIMEOUT, wait_until};
use serde_json::{Value, json};

/// Clients send a token even to a cluster without users.
const ANY_TOKEN: &str = "unused";
const ENDED: &str = "data: error,,ERR the subscription has ended";

fn post(node: &Node, token: &str, path: &str, body: &Value) -> (u16, Value) {
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let header = format!("Authorization: Bearer {token}");
    let (status, text) = http.call("POST", path, &[&header], body.to_string().as_bytes()).unwrap();
    (status, serde_json::from_slice(&text).unwrap())
}

fn result(node: &Node, command: &Value) -> Value {
    let (status, body) = post(node, ANY_TOKEN, "/upstash", command);
    assert_eq!(status, 200, "{command}: {body}");
    body["result"].clone()
}

fn subscribe(node: &Node, token: &str, path: &str) -> Result<EventStream, OpenError> {
    let header = format!("Authorization: Bearer {token}");
    EventStream::open(node.address(Port::Http), &format!("/upstash/{path}"), &[&header], TIMEOUT)
}

/// Returns the next event, or `None` at the end of the stream.
fn next(stream: &mut EventStream) -> Option<String> {
    let mut blocks = std::iter::from_fn(|| stream.next_text().unwrap());
    blocks.find(|block| !block.starts_with(':')).map(|block| block.trim_end().to_owned())
}

#[test]
fn follower_in_redirect_mode_forwards_only_these_routes_and_through_a_failover() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.settle();
    let at = (leader + 1) % 3;
    let follower = &cluster.nodes[at];
    assert_eq!(post(follower, ANY_TOKEN, "/command", &json!(["INCR", "n"])).0, 409);
    assert!(follower.say("INCR n").starts_with("MOVED"));

    let script = "#!lua flags=allow-key-locking\nreturn redis.call('INCR', KEYS[1])";
    let (status, missing) = post(follower, "", "/upstash", &json!(["EVALSHA", "0".repeat(40), 0]));
    assert!(status == 400 && missing["error"].as_str().unwrap().starts_with("NOSCRIPT"));
    let increment = json!(["EVAL", script, 1, "n"]);
    let commands = json!([increment, ["INCR", "n"], ["KEYS", "*"], increment, ["GET", "n"]]);
    for (path, last) in [("/upstash/pipeline", "3"), ("/upstash/multi-exec", "6")] {
        assert_eq!(post(follower, ANY_TOKEN, path, &commands).1[4], json!({"result": last}));
    }

    let library = "\n  #!lua name=library\nredis.register_function('f', function() end)";
    assert_eq!(result(follower, &json!(["FUNCTION", "LOAD", library])), "library");

    let address = follower.address(Port::Http);
    let popped = thread::spawn(move || {
        let mut http = Http::connect_within(address, TIMEOUT).unwrap();
        http.call("POST", "/upstash/blpop/jobs/0", &[], b"").unwrap()
    });
    follower.wait_for_blocked_clients(1);
    cluster.nodes[leader].kill();
    // This request arrives before there is a new leader.
    assert_eq!(result(&cluster.nodes[at], &increment), 7);
    result(&cluster.nodes[at], &json!(["RPUSH", "jobs", "a"]));
    assert_eq!(popped.join().unwrap(), (200, br#"{"result":["jobs","a"]}"#.to_vec()));
}

#[test]
fn token_names_a_user_whose_permissions_apply() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    result(node, &json!(["ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+incr"]));
    let (status, body) = post(node, "wrong", "/upstash", &json!(["INCR", "app:n"]));
    assert!(status == 401 && body["error"].as_str().unwrap().starts_with("WRONGPASS"), "{body}");
    let pipeline = json!([["INCR", "n"], ["INCR", "app:n"]]);
    let (_, entries) = post(node, "secret", "/upstash/pipeline", &pipeline);
    assert!(entries[0]["error"].as_str().unwrap().starts_with("NOPERM"), "{entries}");
    assert_eq!(entries[1], json!({"result": 1}));
    // Without MULTI, the commands must not run one by one.
    let (status, body) =
        post(node, "app:secret", "/upstash/multi-exec", &json!([["INCR", "app:n"]]));
    assert!(status == 400 && body["error"].as_str().unwrap().contains("'multi'"), "{body}");
    assert_eq!(post(node, "default:any", "/upstash", &json!(["GET", "app:n"])).1["result"], "1");
}

#[needs("slow-tests")]
#[test]
fn each_message_is_one_line_and_the_stream_ends_with_its_node() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.settle();
    let at = (leader + 1) % 3;
    let (publisher, follower) = (&cluster.nodes[(leader + 2) % 3], &cluster.nodes[at]);
    let mut plain = subscribe(follower, ANY_TOKEN, "subscribe/a%2Fb/c").unwrap();
    let mut patterns = subscribe(follower, ANY_TOKEN, "psubscribe/a*").unwrap();
    assert_eq!(next(&mut plain).unwrap(), "data: subscribe,a/b,1");
    assert_eq!(next(&mut plain).unwrap(), "data: subscribe,c,2");
    assert_eq!(next(&mut patterns).unwrap(), "data: psubscribe,a*,1");
    let long = "€".repeat(100_000);
    for (payload, line) in [
        (json!("x,y"), "x,y".to_owned()),
        (json!({"base64": "/w=="}), "\u{fffd}".to_owned()),
        (json!("x\r\ndata: message,c,forged"), r#""x\r\ndata: message,c,forged""#.to_owned()),
        (json!(long), long.clone()),
        (json!(format!("{long}\n")), format!(r#""{long}\n""#)),
    ] {
        assert_eq!(result(publisher, &json!(["PUBLISH", "a/b", payload])), 2);
        assert_eq!(next(&mut plain).unwrap(), format!("data: message,a/b,{line}"));
        assert_eq!(next(&mut patterns).unwrap(), format!("data: pmessage,a*,a/b,{line}"));
    }
    drop(patterns);
    wait_until("the end of a subscription", || {
        result(publisher, &json!(["PUBSUB", "NUMPAT"])) == 0
    });
    assert!(cluster.nodes[at].stop().success());
    assert!(next(&mut plain).unwrap().starts_with(ENDED));
    assert_eq!(next(&mut plain), None);
}

#[needs("slow-tests")]
#[test]
fn subscription_outlasts_the_demotion_of_a_node_with_a_sentinel_port() {
    let mut cluster = Cluster::stopped(3, &[]);
    cluster.nodes.iter_mut().for_each(|node| _ = node.add_sentinel());
    cluster.start_all();
    let at = cluster.settle();
    let (node, successor) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    let mut stream = subscribe(node, ANY_TOKEN, "subscribe/news").unwrap();
    assert_eq!(next(&mut stream).unwrap(), "data: subscribe,news,1");
    node.admin("transfer-leader", &successor.id);
    node.wait_for_log("disconnecting clients for Sentinel");
    result(node, &json!(["PUBLISH", "news", "later"]));
    assert_eq!(next(&mut stream).unwrap(), "data: message,news,later");
}

#[test]
fn subscription_needs_the_channel_and_ends_when_that_is_revoked() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    for revocation in ["ACL SETUSER app resetchannels", "ACL DELUSER app"] {
        assert_eq!(node.say("ACL SETUSER app on >secret resetchannels &news +subscribe"), "OK");
        let Err(OpenError::Refused(400, body)) = subscribe(node, "secret", "subscribe/news/other")
        else {
            panic!("a forbidden channel was not refused");
        };
        assert!(body["error"].as_str().unwrap().starts_with("NOPERM"), "{body}");
        let mut stream = subscribe(node, "secret", "subscribe/news").unwrap();
        assert_eq!(next(&mut stream).unwrap(), "data: subscribe,news,1");
        node.say(revocation);
        node.say("PUBLISH news private");
        assert!(next(&mut stream).unwrap().starts_with(ENDED));
        assert_eq!(next(&mut stream), None);
    }
}

#[test]
fn subscriber_that_does_not_read_is_dropped_at_the_output_limit() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    result(node, &json!(["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]));
    let mut stream = subscribe(node, ANY_TOKEN, "subscribe/c").unwrap();
    let (mut resp, payload) = (node.resp(), "x".repeat(256 << 10));
    // The socket's buffers take some megabytes.
    let received = (0..200).take_while(|_| resp.say(&format!("PUBLISH c {payload}")) == "1");
    assert!(received.count() < 200);
    assert_eq!(resp.info("client_output_buffer_limit_disconnections"), 1);
    let message = format!("data: message,c,{payload}");
    let mut events = std::iter::from_fn(|| next(&mut stream)).skip(1);
    assert!(events.all(|event| event == message || event.starts_with(ENDED)));
}
