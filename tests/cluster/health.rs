//! `/readyz`, alarms and `cluster status` on real clusters in trouble.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, End, FORWARD, Node, Port, assert_says, program, run_to_end, wait_for,
    wait_until,
};
use serde_json::Value as Json;

use crate::metrics::await_samples;

/// Runs `cluster status`. Returns whether it succeeds, and its standard output.
pub(crate) fn status(node: &Node, flags: &[&str]) -> (bool, String) {
    let mut command = Command::new(program());
    let output =
        run_to_end(command.args(["cluster", "status", "--endpoint", &node.endpoint()]).args(flags));
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

fn await_healthy(node: &Node) -> String {
    wait_for("--check to succeed", || Some(status(node, &["--check"])).filter(|it| it.0)).1
}

#[needs("slow-tests")]
#[test]
fn status_follows_a_cluster_into_an_outage() {
    let mut cluster = Cluster::start(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let [a, b, _] = &cluster.nodes[..] else { unreachable!() };
    assert!(await_healthy(a).contains("tolerates 1 more failure"));
    await_samples(b, "ready=1 has_quorum=1 failures_tolerated=1");

    // The nodes stay ready, because they serve the reads and deletes that cure this.
    let mut resp = a.resp();
    resp.call(&["SET", "k", "v"]).unwrap();
    resp.call(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    wait_until("the alarm of each node", || {
        let (is_ok, text) = status(b, &[]);
        is_ok && text.contains("nodes A, B and C have an alarm (out_of_memory)")
    });
    assert!(!status(b, &["--check"]).0);
    b.wait_for_readiness(true);
    resp.call(&["CONFIG", "SET", "maxmemory", "default"]).unwrap();
    await_healthy(a);

    cluster.nodes[2].kill();
    let survivor = &cluster.nodes[0];
    wait_until("the lost voter", || {
        let (is_ok, json) = status(survivor, &["--check", "--json"]);
        let json: Json = serde_json::from_str(&json).unwrap();
        !is_ok && json["error"] == "unhealthy" && json["failures_tolerated"] == 0
    });

    cluster.nodes[1].kill();
    let survivor = &cluster.nodes[0];
    survivor.wait_for_alarm("no_quorum", true);
    let (is_ok, text) = status(survivor, &[]);
    assert!(!is_ok && !text.contains("healthy"), "{text}");
    assert!(text.contains("B: unreachable, C: unreachable"), "{text}");
    await_samples(survivor, "ready=0 has_quorum=0 alarm{alarm=no_quorum}=1");
    assert_says(&survivor.say("INFO raftkv"), "ready:0\r\nnot_ready:no_leader\r\nquorum:0");
    survivor.wait_for_log("the node is not ready: no leader is known");

    cluster.start_all();
    await_healthy(&cluster.nodes[0]);
}

#[needs("slow-tests")]
#[test]
fn three_ready_nodes_survive_a_failure() {
    let mut cluster = Cluster::ready(1, &[]);
    for _ in 0..2 {
        cluster.add_joiner(0, &[]);
    }
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    cluster.nodes[0].kill();
    assert_ne!(cluster.leader(), 0);
}

#[needs("slow-tests")]
#[test]
fn follower_that_cannot_dial_the_leader_is_not_ready() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    let closed = SocketAddr::from(([127, 0, 0, 2], cluster.nodes[0].grpc));
    // Only B knows where A listens.
    cluster.connect(&[FORWARD], |from, to, port| match (from, to, port) {
        (End::Node(0 | 2), 0, Port::Grpc) => closed,
        _ => addresses[to][port as usize],
    });
    cluster.nodes[0].add_flag("--priority=1");
    cluster.start_all();
    let [a, b, c] = &cluster.nodes[..] else { unreachable!() };
    c.wait_for_alarm("peer_unreachable", true);
    b.wait_for_readiness(true);
    wait_until("C to serve, or to say why not", || match a.leads() {
        true => c.readiness().is_some_and(|code| code == "leader_unreachable"),
        false => c.say("SET k v") == "OK",
    });
    // B learns of C's alarm with its next poll.
    wait_until("the alarm in B's status", || {
        let (is_ok, text) = status(b, &["--check"]);
        !is_ok && text.contains("peer_unreachable")
    });
}

#[needs("slow-tests")]
#[test]
fn no_node_is_ready_while_a_majority_of_disks_hangs() {
    let mut cluster = Cluster::stopped(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let shim = cluster.add_shim();
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    let at = cluster.leader();
    let (leader, hung) = (&cluster.nodes[at], [(at + 1) % 3, (at + 2) % 3]);
    hung.iter().for_each(|at| shim.set_sync(*at, Duration::from_secs(600)));
    let mut resp = leader.resp();
    resp.send(&["SET", "k", "v"]).unwrap();
    for at in hung {
        wait_for("disk_hung", || cluster.nodes[at].readiness().filter(|code| code == "disk_hung"));
        cluster.nodes[at].wait_for_alarm("disk_hung", true);
    }
    leader.wait_for_alarm("no_quorum", true);
    assert_ne!(leader.readiness().unwrap(), "ready");
}
