//! Cluster operations that prepare the next leader kill.

use raftkv_test_support::process::{Cluster, wait_for};
use rustix::process::Signal;

/// Restarts a killed node and waits until it has caught up.
pub(crate) fn restart(cluster: &mut Cluster, at: usize) {
    let last = |cluster: &Cluster, at: usize| cluster.nodes[at].status()?["applied_index"].as_u64();
    let reached = wait_for("the new leader", || last(cluster, cluster.leader()));
    cluster.nodes[at].start();
    wait_for("the node that was killed", || last(cluster, at).filter(|last| *last >= reached));
}

/// Returns the leader. If that is `follower`, first pauses it until another node is elected.
pub(crate) fn leader_other_than(cluster: &Cluster, follower: usize) -> usize {
    wait_for("another node to lead", || {
        let leader = cluster.leader();
        if leader != follower {
            return Some(leader);
        }
        cluster.nodes[follower].signal(Signal::STOP);
        wait_for("an election", || {
            (0..cluster.nodes.len()).find(|at| *at != follower && cluster.nodes[*at].leads())
        });
        cluster.nodes[follower].signal(Signal::CONT);
        None
    })
}
