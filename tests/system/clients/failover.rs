//! Cluster operations that prepare the next leader kill.

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, Node, wait_for, wait_until};

/// Restarts a killed node and waits until it has caught up.
pub(crate) fn restart(cluster: &mut Cluster, at: usize) {
    let reached = cluster.nodes[cluster.leader()].number("applied_index");
    catch_up(&mut cluster.nodes[at], reached);
}

/// Like [`restart`], for a node of a shard.
pub(crate) fn restart_in_shard(sharded: &mut Sharded, shard: u16, at: usize) {
    let reached = sharded.all.nodes[sharded.leader(shard)].number("applied_index");
    catch_up(&mut sharded.all.nodes[at], reached);
}

fn catch_up(node: &mut Node, index: u64) {
    node.start();
    wait_until("catch-up", || node.number("applied_index") >= index);
}

pub(crate) fn transfer_leadership(to: &Node) {
    wait_until("the transfer of leadership", || {
        to.leads() || to.cli(&["cluster", "transfer-leader", &to.id]).is_ok()
    });
}

/// Returns the node to which a load balancer or a proxy on this port connects a new client.
pub(crate) fn node_behind(port: u16, cluster: &Cluster) -> usize {
    wait_for("a connection to reach a node", || {
        let info = Resp::connect(port).ok()?.call(&["INFO", "server"]).ok()?.to_string();
        cluster.nodes.iter().position(|node| info.contains(&format!("tcp_port:{}\r", node.resp)))
    })
}

/// Returns the leader. If that is `follower`, first pauses it until another node is elected.
pub(crate) fn leader_other_than(cluster: &Cluster, follower: usize) -> usize {
    wait_for("another node to lead", || {
        let leader = cluster.leader();
        if leader != follower {
            return Some(leader);
        }
        cluster.nodes[follower].pause();
        wait_for("an election", || {
            (0..cluster.nodes.len()).find(|at| *at != follower && cluster.nodes[*at].leads())
        });
        cluster.nodes[follower].resume();
        None
    })
}
