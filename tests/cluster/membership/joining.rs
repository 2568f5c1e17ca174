//! Joining as a voter or a read replica, and joins that are refused.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, http, http_get};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node, wait_until};

use super::{assert_members, assert_refused, join_all, remove, start_and_exit};

fn has_led(node: &Node) -> bool {
    node.log().contains(r#"role="leader""#)
}

#[needs("slow-tests")]
#[test]
fn read_replica_stays_a_learner_until_it_is_promoted() {
    let mut cluster = Cluster::ready(1, &[DEFAULT_TIMEOUT]);
    let [b, c] = join_all(&mut cluster, 0, [&["--learner"], &["--learner"]]);
    assert_refused(&cluster.nodes[b], "transfer-leader", "B", "learner");
    assert_refused(&cluster.nodes[b], "remove", "A", "last voter");

    // Learners are not needed for a quorum.
    cluster.nodes[b].kill();
    cluster.nodes[c].wipe();
    cluster.nodes[0].restart();
    cluster.put("key", "value");
    assert_refused(&cluster.nodes[0], "promote", "B", "unreachable");
    cluster.start_all();
    for node in &cluster.nodes[1..] {
        assert_eq!(node.read("key"), "value");
        assert_eq!(node.run("SET key x").moved_to(), Some(cluster.nodes[0].resp));
    }
    // D starts later than B and C, so they would have been promoted before it.
    cluster.join(b, &[]);
    assert_members(&cluster, "AD", "BC");

    // B keeps its vote although it still has `--learner`.
    cluster.nodes[c].admin("promote", "B");
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes[b].wait_until_joined();
    assert_members(&cluster, "ABD", "C");
    cluster.nodes[0].kill();
    cluster.put("key", "written by B and D");
    assert_eq!(cluster.nodes[c].read("key"), "written by B and D");
}

#[test]
#[ignore = "long"]
fn every_operation_works_through_a_leader_a_follower_and_a_learner() {
    let mut cluster = Cluster::ready(2, &[]);
    join_all(&mut cluster, 0, [&["--learner"], &["--learner", FORWARD]]);
    let joiners = [0, 1, 2, 3].map(|via| cluster.add_joiner(via, &["--learner"]));
    cluster.start_all();
    assert_members(&cluster, "AB", "CDEFGH");
    for (via, at) in joiners.into_iter().enumerate() {
        let (node, joiner) = (&cluster.nodes[via], &cluster.nodes[at]);
        joiner.wait_until_joined();
        node.admin("transfer-leader", "A");
        let table = node.cli(&["cluster", "status"]).unwrap();
        assert!(table.contains(&joiner.endpoint()), "{table}");
        node.admin("promote", &joiner.id);
        assert!(joiner.wait_until_joined().voter);
        node.admin("transfer-leader", &joiner.id);
        wait_until("the new leader", || has_led(joiner));
        remove(&mut cluster, via, at);
    }
    assert_members(&cluster, "AB", "CD");
    cluster.assert_converged();
}

/// Checks that a node without a leader acknowledges neither writes nor membership requests.
fn assert_unavailable(node: &Node) {
    let reply = node.run("SET key value");
    assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    std::thread::scope(|scope| {
        for path in ["/cluster/remove", "/cluster/promote", "/cluster/transfer-leader"] {
            scope.spawn(move || {
                let (status, body) = http(node.http, "POST", path, br#"{"id":"A"}"#).unwrap();
                assert_eq!(status, 503, "{path}: {}", String::from_utf8_lossy(&body));
            });
        }
    });
    assert_eq!(node.cluster_status().and_then(|status| status.leader), None);
    assert_eq!(http_get(node.http, "/readyz").unwrap().0, 503);
}

#[test]
#[ignore = "long"]
fn joiners_wait_for_a_cluster_and_never_found_one() {
    let mut cluster = Cluster::stopped(2, &[DEFAULT_TIMEOUT]);
    // C joins through a node that is down, D through one that has no leader, and E through C.
    for via in [0, 1, 2] {
        cluster.add_joiner(via, &[]);
    }
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    std::thread::scope(|scope| {
        for node in &cluster.nodes[1..] {
            scope.spawn(|| assert_unavailable(node));
        }
    });
    assert!(cluster.nodes[2].stop().success());
    assert!(!cluster.nodes[1..].iter().any(has_led));
    cluster.start_all();
    assert_members(&cluster, "ABCDE", "");
    cluster.assert_converged();
}

#[test]
#[ignore = "long"]
fn ids_of_members_are_refused() {
    let mut cluster = Cluster::ready(1, &[]);
    let [b, _] = join_all(&mut cluster, 0, [&[], &["--learner"]]);
    remove(&mut cluster, b, b);
    let (endpoint, at) = (cluster.nodes[0].endpoint(), cluster.add_joiner(0, &[]));
    let node = &mut cluster.nodes[at];
    for (id, reason) in [("A", "already a member"), ("C", "already a member")] {
        node.id = id.to_owned();
        node.set_flags(&["--join", &endpoint]);
        assert_eq!(start_and_exit(node, reason), Some(1));
        node.wipe();
    }
    node.id = "D".to_owned();
    node.set_flags(&["--join", &endpoint]);
    node.start();
    assert_members(&cluster, "AD", "C");
    for action in ["remove", "promote", "transfer-leader"] {
        assert_refused(&cluster.nodes[at], action, "Z", "not a member");
    }
}
