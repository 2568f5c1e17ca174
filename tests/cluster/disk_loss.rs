//! Nodes that start on an empty or rolled-back directory without `--repair`, and new clusters.

use std::net::TcpListener;
use std::process::Command;

use raftkv_test_support::process::client::{Value, http_get};
use raftkv_test_support::process::{Cluster, End, Host, Node, ONE_LEADER, wait_for};

fn set(node: &Node, key: &str) {
    assert_eq!(node.resp().call(&["SET", key, "v"]), Ok(Value::Simple("OK".into())));
}

fn assert_has(cluster: &Cluster, key: &str) {
    let reply = cluster.nodes[cluster.leader()].resp().call(&["GET", key]).unwrap();
    assert_eq!(reply.text(), Some("v"));
}

fn wait_until_recovering(node: &Node) {
    wait_for("the recovery to begin", || (node.status()?["recovering"] == true).then_some(()));
    wait_for("/readyz to be 503", || (http_get(node.http, "/readyz").ok()?.0 == 503).then_some(()));
}

/// Waits until all three nodes have stored the log and their right to vote. Returns the leader.
fn settle(cluster: &Cluster) -> usize {
    cluster.leader();
    cluster.assert_converged();
    for node in &cluster.nodes {
        wait_for("a voter", || (node.status()?["recovering"] == false).then_some(()));
    }
    wait_for("a write on all disks", || {
        let leader = cluster.leader();
        let copies = cluster.nodes[leader].resp().call(&["WAIT", "2", "1000"]);
        (copies == Ok(Value::Integer(2))).then_some(leader)
    })
}

#[test]
fn wiped_node_does_not_elect_a_stale_one() {
    let mut cluster = Cluster::start(3, &[ONE_LEADER]);
    let leader = settle(&cluster);
    let (wiped, stale) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[stale].kill();
    set(&cluster.nodes[leader], "acknowledged");
    cluster.nodes[leader].kill();
    cluster.nodes[wiped].kill();
    std::fs::remove_dir_all(&cluster.nodes[wiped].data_dir).unwrap();
    cluster.nodes[stale].remove_flag(ONE_LEADER);
    cluster.nodes[stale].start();
    cluster.nodes[wiped].start();
    wait_until_recovering(&cluster.nodes[wiped]);
    // The request waits for a leader for several election timeouts.
    let reply = cluster.nodes[stale].resp().call(&["GET", "acknowledged"]).unwrap();
    assert!(matches!(&reply, Value::Error(text) if text.starts_with("CLUSTERDOWN")), "{reply:?}");
    cluster.nodes[leader].start();
    settle(&cluster);
    assert_has(&cluster, "acknowledged");
}

#[test]
fn rolled_back_follower_shows_its_lag_and_catches_up() {
    let mut cluster = Cluster::start(3, &[ONE_LEADER]);
    let leader = settle(&cluster);
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (dir, copy) = (cluster.nodes[at].data_dir.clone(), cluster.dir().join("copy"));
    cluster.nodes[at].kill();
    assert!(Command::new("cp").arg("-R").args([&dir, &copy]).status().unwrap().success());
    cluster.nodes[at].start();
    set(&cluster.nodes[leader], "acknowledged");
    settle(&cluster);
    cluster.nodes[at].kill();
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&copy, &dir).unwrap();
    // Without the third node's term the follower stays fenced.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    cluster.connect(&[ONE_LEADER], |from, to, port| {
        let is_cut = (from, to) == (End::Node(at), other);
        if is_cut { silent.local_addr().unwrap() } else { addresses[to][port as usize] }
    });
    cluster.nodes[at].start();
    wait_until_recovering(&cluster.nodes[at]);
    wait_for("the true lag", || {
        let status = cluster.nodes[leader].status()?;
        let mut peers = status["peers"].as_array()?.iter();
        let peer = peers.find(|peer| peer["id"] == *cluster.nodes[at].id)?;
        (peer["behind"].as_u64()? > 0).then_some(())
    });
    assert_eq!(cluster.nodes[leader].resp().call(&["WAIT", "2", "200"]), Ok(Value::Integer(1)));
    cluster.nodes[at].kill();
    cluster.connect_directly(&[ONE_LEADER]);
    cluster.nodes[at].start();
    settle(&cluster);
    assert_has(&cluster, "acknowledged");
}

#[test]
fn two_nodes_found_a_cluster_and_the_late_third_becomes_a_voter() {
    let mut cluster = Cluster::on(vec![Host::default(); 3], tempfile::tempdir().unwrap());
    cluster.connect_directly(&[]);
    cluster.nodes[0].start();
    cluster.nodes[1].start();
    cluster.leader();
    cluster.nodes[2].start();
    settle(&cluster);
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.leader();
}
