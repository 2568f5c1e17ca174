//! What clients are told about the members: CLUSTER, Sentinel, redirects and pub/sub.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{ANSWER_DEADLINE, Http, Resp, Value, http};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, assert_says, cli, wait_for, wait_until,
};

use super::remove;

/// Returns whether a reply contains a port, as a number or as a word of a text.
fn names_port(reply: &Value, port: u16) -> bool {
    match reply {
        Value::Array(items) => items.iter().any(|item| names_port(item, port)),
        Value::Integer(number) => *number == i64::from(port),
        _ => reply.text().unwrap_or("").split([':', '@']).any(|word| word == port.to_string()),
    }
}

/// Waits until the reply to a command names exactly the `expected` positions of `ports`.
fn assert_names(server: u16, command: &str, ports: &[u16], expected: &[usize]) {
    let words: Vec<_> = command.split(' ').collect();
    wait_for(&format!("{command} to name the nodes {expected:?}"), || {
        let reply = Resp::connect(server).ok()?.call(&words).ok()?;
        let named = (0..ports.len()).filter(|at| names_port(&reply, ports[*at]));
        named.eq(expected.iter().copied()).then_some(())
    });
}

fn assert_topology(cluster: &Cluster, sentinels: &[u16], members: &[usize], leader: usize) {
    let ports: Vec<_> = cluster.nodes.iter().map(|node| node.resp).collect();
    let except = |at| members.iter().copied().filter(|other| *other != at).collect::<Vec<_>>();
    for &at in members {
        for command in ["CLUSTER NODES", "CLUSTER SLOTS", "CLUSTER SHARDS"] {
            assert_names(ports[at], command, &ports, members);
        }
        assert_names(sentinels[at], "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &ports, &[leader]);
        assert_names(sentinels[at], "SENTINEL SENTINELS mymaster", sentinels, &except(at));
        // Each replica's entry also names its master.
        assert_names(sentinels[at], "SENTINEL REPLICAS mymaster", &ports, members);
    }
    for at in except(leader) {
        assert_names(ports[at], "SET key value", &ports, &[leader]);
        let (status, body) = http(cluster.nodes[at].http, "DELETE", "/kv/key", b"").unwrap();
        let body = String::from_utf8(body).unwrap();
        assert!(status == 409 && body.contains(&cluster.nodes[leader].endpoint()), "{body}");
    }
}

fn assert_delivers(publisher: &Node, subscriber: &mut Resp) {
    let reply = publisher.run(&format!("PUBLISH news {}", publisher.id));
    assert!(matches!(reply, Value::Integer(_)), "{reply:?}");
    let message = subscriber.receive().unwrap();
    assert!(message.says(&publisher.id), "{message:?}");
}

/// There is a single voter at each check, so the leader cannot change by accident.
#[needs("slow-tests")]
#[test]
fn cluster_commands_sentinel_redirects_and_pubsub_follow_the_members() {
    let mut cluster = Cluster::stopped(1, &[]);
    let [b, c] = [0, 0].map(|via| cluster.add_joiner(via, &["--learner"]));
    let sentinels: Vec<_> = cluster.nodes.iter_mut().map(Node::add_sentinel).collect();
    cluster.start_all();
    for node in &cluster.nodes {
        node.wait_until_joined();
    }
    assert_topology(&cluster, &sentinels, &[0, b, c], 0);
    let mut subscriber = cluster.nodes[c].resp();
    subscriber.run("SUBSCRIBE news");
    cluster.nodes.iter().for_each(|node| assert_delivers(node, &mut subscriber));

    cluster.nodes[c].admin("promote", "B");
    remove(&mut cluster, c, 0);
    cluster.put("key", "value");
    assert_topology(&cluster, &sentinels, &[b, c], b);
    cluster.nodes[1..].iter().for_each(|node| assert_delivers(node, &mut subscriber));
}

#[needs("slow-tests")]
#[test]
fn replica_that_cannot_serve_reads_is_not_offered() {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].add_flag("--maxmemory=100000000");
    let sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    cluster.run(&format!("SET large {}", "x".repeat(3 << 20)));
    cluster.add_joiner(0, &["--learner", "--maxmemory=1000000"]);
    cluster.nodes[1].add_sentinel();
    cluster.start_all();
    let [leader, learner] = &cluster.nodes[..] else { unreachable!() };
    learner.wait_for_alarm("learner_too_small", true);
    let assert_offered = |is_offered: bool| {
        wait_until("all replies to agree", || {
            let replicas = Resp::connect(sentinel).unwrap().say("SENTINEL REPLICAS mymaster");
            leader.peer("B").is_some_and(|peer| peer["live"] == true)
                && leader.run("CLUSTER SLOTS").mentions(learner.resp) == is_offered
                && leader.say("CLUSTER NODES").contains("slave,fail") != is_offered
                && names_port(&leader.run("ROLE"), learner.resp) == is_offered
                && replicas.contains("flags slave") == is_offered
        });
    };
    assert_offered(false);
    leader.run("DEL large");
    assert_offered(true);
}

/// Returns a node that still runs when a recovered copy fences it, and a client from before that.
fn fenced_while_serving(flags: &[&str]) -> (Cluster, Resp) {
    let mut cluster = Cluster::ready(1, &[flags, &[DEFAULT_TIMEOUT]].concat());
    cluster.join(0, &["--learner"]);
    cluster.put("key", "kept");
    cluster.assert_converged();
    let [old, copy] = &mut cluster.nodes[..] else { unreachable!() };
    let mut client = old.resp();
    client.run("PING");
    copy.kill();
    let dir = copy.data_dir.to_str().unwrap();
    cli(&["recover", "--yes", "--fence-old-cluster", "--data-dir", dir]).unwrap();
    copy.set_flags(&[]);
    copy.start();
    old.wait_for_alarm("superseded", true);
    (cluster, client)
}

#[needs("slow-tests")]
#[test]
fn fenced_node_names_no_master_and_sends_its_clients_away() {
    let (cluster, mut idle) = fenced_while_serving(&[]);
    assert_eq!(idle.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    let mut client = cluster.nodes[0].resp();
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
        assert_says(&client.say(command), "DOWN This node is fenced");
    }
    assert_says(&client.say("GET key"), "CLUSTERDOWN");
    let target = wait_for("a redirect", || client.run("GET key").moved_to());
    assert_eq!(target, cluster.nodes[1].resp);
}

#[needs("slow-tests")]
#[test]
fn fenced_forwarding_node_is_no_master_and_closes_http_connections() {
    let (cluster, _) = fenced_while_serving(&[FORWARD]);
    let old = &cluster.nodes[0];
    assert_says(&old.say("INFO replication"), "role:slave");
    assert_says(&old.say("HELLO 2"), "role replica");
    let mut client = Http::connect_within(old.http, ANSWER_DEADLINE).unwrap();
    assert_eq!(client.call("GET", "/readyz", &[], b"").unwrap().0, 503);
    assert!(client.call("GET", "/readyz", &[], b"").is_err());
}
