//! Nodes that start on an empty or rolled-back directory without `--repair`, and new clusters.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, End, Node, assert_says, cli, wait_for,
};

fn wait_until_recovering(node: &Node) {
    node.wait_for_status("recovering", true);
    node.wait_for_readiness(false);
}

/// Waits until all three nodes have stored the log and their right to vote. Returns the leader.
fn settle(cluster: &Cluster) -> usize {
    cluster.settle();
    wait_for("a write on all disks", || {
        let leader = cluster.leader();
        let copies = cluster.nodes[leader].resp().call(&["WAIT", "2", "1000"]);
        (copies == Ok(Value::Integer(2))).then_some(leader)
    })
}

#[needs("slow-tests")]
#[test]
fn wiped_node_does_not_elect_a_stale_one() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = settle(&cluster);
    let (wiped, stale) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[stale].kill();
    assert_eq!(cluster.nodes[leader].say("SET acknowledged v"), "OK");
    cluster.nodes[leader].kill();
    cluster.nodes[wiped].wipe();
    cluster.nodes[stale].add_flag(DEFAULT_TIMEOUT);
    cluster.nodes[stale].start();
    cluster.nodes[wiped].start();
    wait_until_recovering(&cluster.nodes[wiped]);
    // The request waits for a leader for several election timeouts.
    let reply = cluster.nodes[stale].resp().call(&["GET", "acknowledged"]).unwrap();
    assert!(matches!(&reply, Value::Error(text) if text.starts_with("CLUSTERDOWN")), "{reply:?}");
    cluster.nodes[leader].start();
    settle(&cluster);
    assert_eq!(cluster.run("GET acknowledged").text(), Some("v"));
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-Rp").args([from, to]).status().unwrap().success());
}

/// Replaces a stopped node's directory by a copy of itself, as a move to a new disk does.
fn move_to_new_disk(node: &mut Node) {
    let copy = node.data_dir.with_extension("new");
    copy_directory(&node.data_dir, &copy);
    node.wipe();
    std::fs::rename(&copy, &node.data_dir).unwrap();
}

/// Returns a stopped cluster in which only A has an acknowledged write: C was down, and B has been
/// put back from an older copy.
fn with_old_copy() -> Cluster {
    let mut cluster = Cluster::start(3, &[DEFAULT_TIMEOUT]);
    settle(&cluster);
    let (dir, copy) = (cluster.nodes[1].data_dir.clone(), cluster.dir().join("copy"));
    cluster.nodes[1].kill();
    copy_directory(&dir, &copy);
    cluster.nodes[1].start();
    settle(&cluster);
    cluster.nodes[2].kill();
    cluster.put("acknowledged", "v");
    cluster.kill_all();
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("is a copy")));
    cluster.nodes[1].wipe();
    std::fs::rename(&copy, &dir).unwrap();
    cluster
}

#[needs("slow-tests")]
#[test]
fn old_copy_waits_for_the_voter_that_is_down_even_after_a_restart() {
    let mut cluster = with_old_copy();
    cluster.nodes[2].start();
    for _ in 0..2 {
        let node = &mut cluster.nodes[1];
        node.restart();
        wait_for("the wait", || node.log_of_this_run().find("(missing: A)"));
    }
    assert!(!cluster.nodes.iter().any(Node::leads));
    cluster.nodes[0].start();
    assert_eq!(cluster.run("GET acknowledged").text(), Some("v"));
}

#[needs("slow-tests")]
#[test]
fn directories_that_were_all_moved_start_with_the_longest_log() {
    let mut cluster = with_old_copy();
    cluster.nodes.iter_mut().for_each(move_to_new_disk);
    cluster.start_all();
    settle(&cluster);
    assert_eq!(cluster.run("GET acknowledged").text(), Some("v"));

    // The nodes have caught up, so a majority is enough again.
    cluster.kill_all();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    cluster.leader();
}

#[needs("slow-tests")]
#[test]
fn forced_copy_votes_without_the_voter_that_is_down() {
    let mut cluster = with_old_copy();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    cluster.nodes[1].force_start();
    cluster.leader();
}

#[needs("slow-tests")]
#[test]
fn rolled_back_follower_shows_its_lag_and_catches_up() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = settle(&cluster);
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (dir, copy) = (cluster.nodes[at].data_dir.clone(), cluster.dir().join("copy"));
    cluster.nodes[at].kill();
    assert!(Command::new("cp").arg("-R").args([&dir, &copy]).status().unwrap().success());
    cluster.nodes[at].start();
    assert_eq!(cluster.nodes[leader].say("SET acknowledged v"), "OK");
    settle(&cluster);
    cluster.nodes[at].wipe();
    std::fs::rename(&copy, &dir).unwrap();
    // Without the third node's term the follower stays fenced.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    cluster.connect(&[], |from, to, port| {
        let is_cut = (from, to) == (End::Node(at), other);
        if is_cut { silent.local_addr().unwrap() } else { addresses[to][port as usize] }
    });
    cluster.nodes[at].start();
    wait_until_recovering(&cluster.nodes[at]);
    wait_for("the true lag", || {
        cluster.nodes[leader].peer(&cluster.nodes[at].id)?["behind"].as_u64().filter(|it| *it > 0)
    });
    assert_eq!(cluster.nodes[leader].resp().call(&["WAIT", "2", "200"]), Ok(Value::Integer(1)));
    cluster.nodes[at].kill();
    cluster.connect_directly(&[]);
    cluster.nodes[at].start();
    settle(&cluster);
    assert_eq!(cluster.run("GET acknowledged").text(), Some("v"));
}

#[needs("slow-tests")]
#[test]
fn two_forced_nodes_found_a_cluster_and_the_late_third_becomes_a_voter() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    cluster.nodes[0].start();
    cluster.nodes[1].start();
    for node in &cluster.nodes[..2] {
        node.wait_for_log("(missing: C)");
        node.wait_for_log("raftkv force-start");
        node.force_start();
    }
    cluster.leader();
    cluster.nodes[2].start();
    settle(&cluster);
    let refusal = cli(&["force-start", "--data-dir", cluster.nodes[0].data_dir.to_str().unwrap()]);
    assert_says(&refusal.unwrap_err(), "nothing was changed");
    cluster.nodes[0].kill();
    cluster.nodes[1].restart();
    cluster.leader();
}
