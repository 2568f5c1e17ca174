//! Replacing the original nodes, and restarting those that remain.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD};

use super::history::Clients;
use super::{assert_members, join_all, remove};

#[test]
#[ignore = "long"]
fn history_is_linearizable_from_1_to_3_to_5_to_3_nodes() {
    let mut cluster = Cluster::ready(1, &["--snapshot-log-bytes=65536", DEFAULT_TIMEOUT]);
    let clients = Clients::start(&cluster.nodes);
    for (via, voters) in [(0, "ABC"), (2, "ABCDE")] {
        clients.wait_for_writes();
        join_all(&mut cluster, via, [&[], &[FORWARD]]);
        assert_members(&cluster, voters, "");
        clients.use_nodes(&cluster.nodes);
    }
    for (at, voters) in [(0, "BCDE"), (1, "CDE")] {
        clients.wait_for_writes();
        remove(&mut cluster, 3, at);
        assert_members(&cluster, voters, "");
    }
    // C is the last member of the first three.
    let last = cluster.join(4, &[]);
    clients.use_nodes(&cluster.nodes);
    remove(&mut cluster, last, 2);
    clients.wait_for_writes();

    // D and E restart with a `--join` address that no longer exists.
    cluster.nodes[3..].iter_mut().for_each(|node| node.restart());
    clients.wait_for_writes();
    assert_members(&cluster, "DEF", "");
    clients.check(&cluster.nodes[last]);
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn founder_with_original_flags_follows_a_leader_it_never_heard_of() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    cluster.nodes[2].kill();
    let [d, e] = join_all(&mut cluster, 0, [&[], &[]]);
    cluster.nodes[..2].iter_mut().for_each(|node| node.restart());
    assert_members(&cluster, "ABCDE", "");
    remove(&mut cluster, d, 0);
    remove(&mut cluster, e, 1);
    cluster.put("key", "value");
    cluster.assert_converged();

    // C knows only A and B. D cannot be elected without its vote.
    cluster.nodes[e].kill();
    cluster.nodes[d].restart();
    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].read("key"), "value");
    cluster.nodes[e].start();
    cluster.assert_converged();

    cluster.nodes[2].wipe();
    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].read("key"), "value");
    cluster.assert_converged();
    assert_members(&cluster, "CDE", "");
    // The recovered node counts toward the quorum again.
    cluster.nodes[d].kill();
    cluster.put("key", "written by C and E");
}

#[needs("slow-tests")]
#[test]
fn spare_replaces_a_dead_voter() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    cluster.join(0, &["--learner", "--replace-dead-after=3s"]);
    cluster.nodes[1].kill();
    assert_members(&cluster, "ACD", "");
    cluster.nodes[0].kill();
    cluster.put("key", "written by C and D");
}
