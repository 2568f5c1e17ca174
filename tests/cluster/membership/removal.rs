//! Removing nodes: the quorum guard, the leader, and removed nodes that return.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD};

use super::history::Clients;
use super::{assert_members, assert_refused, remove, start_and_exit};

#[needs("slow-tests")]
#[test]
fn cluster_with_a_dead_node_keeps_its_quorum_and_shrinks_to_one() {
    let mut cluster = Cluster::ready(3, &[]);
    cluster.nodes[2].kill();
    cluster.leader();
    let via = &cluster.nodes[0];
    std::thread::scope(|scope| {
        scope.spawn(|| assert_refused(via, "remove", "A", "quorum"));
        scope.spawn(|| assert_refused(via, "remove", "B", "quorum"));
        scope.spawn(|| assert_refused(via, "transfer-leader", "C", "unreachable"));
    });
    assert_members(&cluster, "ABC", "");
    via.admin("remove", "C");
    // A repeated removal succeeds.
    via.admin("remove", "C");
    crate::metrics::await_samples(via, "voters=2 peer_up{peer=B}=1");
    assert!(!crate::metrics::scrape(via).keys().any(|series| series.contains("peer=C")));
    remove(&mut cluster, 0, 0);
    assert_refused(&cluster.nodes[1], "remove", "B", "last voter");

    cluster.put("key", "written by B alone");
    cluster.nodes[1].restart();
    assert_eq!(cluster.nodes[1].read("key"), "written by B alone");
    assert_members(&cluster, "B", "");
}

#[needs("slow-tests")]
#[test]
fn forwarding_clients_see_no_error_when_the_leader_is_removed() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let leader = cluster.leader();
    let others = [1, 2].map(|offset| (leader + offset) % 3);
    let clients = Clients::start(others.map(|at| &cluster.nodes[at]));
    clients.wait_for_writes();
    remove(&mut cluster, leader, leader);
    clients.wait_for_writes();
    assert_eq!(clients.check(&cluster.nodes[others[0]]), Vec::<String>::new());
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn removed_nodes_exit_after_a_restart_and_cause_no_election() {
    let mut cluster = Cluster::ready(4, &[]);
    cluster.nodes[0].admin("transfer-leader", "A");
    let term = cluster.nodes[cluster.leader()].number("term");
    // D is removed while it is down, so its log still lists it as a voter.
    cluster.nodes[3].kill();
    cluster.nodes[1].admin("remove", "D");
    remove(&mut cluster, 1, 2);
    for node in &mut cluster.nodes[2..] {
        node.add_flag("--election-timeout-ms=100");
        assert!(matches!(start_and_exit(node, "removed"), Some(0 | 1)));
        assert_eq!(start_and_exit(node, "removed"), Some(1));
    }
    assert_members(&cluster, "AB", "");
    assert_eq!(cluster.nodes[cluster.leader()].number("term"), term);
}
