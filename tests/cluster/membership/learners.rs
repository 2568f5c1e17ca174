//! Learners and joining nodes that are smaller than the voters.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, Node, wait_until};

use super::{assert_refused, remove};

const LARGE: &str = "--maxmemory=100000000";
const SMALL: &str = "--maxmemory=1000000";
const SHORTAGE: &str = "its maxmemory is 1000000 bytes, and the data needs";

fn fill(node: &Node) {
    assert_eq!(node.say(&format!("SET large {}", "x".repeat(3 << 20))), "OK");
}

fn large_founder_with_data() -> Cluster {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].add_flag(LARGE);
    cluster.start_all();
    fill(&cluster.nodes[cluster.leader()]);
    cluster
}

#[needs("slow-tests")]
#[test]
fn small_learner_gets_no_data_until_the_data_fits() {
    let mut cluster = large_founder_with_data();
    // The leader's newest snapshot is too large for the learner from now on.
    cluster.nodes[0].run("SAVE");
    cluster.add_joiner(0, &["--learner", SMALL]);
    cluster.start_all();
    let [leader, learner] = &cluster.nodes[..] else { unreachable!() };
    let last_index = |node: &Node| node.number("last_log_index");
    for round in [1, 2] {
        leader.wait_for_alarm("learner_too_small", true);
        learner.wait_for_alarm("learner_too_small", true);
        learner.wait_for_readiness(false);
        assert_eq!(leader.say(&format!("SET round {round}")), "OK");
        leader.wait_for_status("maxmemory", 100_000_000);
        assert_refused(leader, "promote", "B", SHORTAGE);
        assert!(last_index(learner) < last_index(leader));

        leader.run("DEL large");
        cluster.assert_converged();
        learner.wait_for_alarm("learner_too_small", false);
        learner.wait_for_readiness(true);
        wait_until("one more snapshot", || {
            learner.log().matches("installed snapshot").count() == round
        });
        fill(leader);
    }
}

#[needs("slow-tests")]
#[test]
fn small_voter_is_refused_unless_the_data_fits_and_its_removal_restores_the_limit() {
    let mut cluster = large_founder_with_data();
    let small = cluster.add_joiner(0, &[SMALL]);
    cluster.nodes[small].start();
    assert!(!cluster.nodes[small].end().success());
    assert!(cluster.nodes[small].log().contains(SHORTAGE));
    assert_eq!(cluster.nodes[0].cluster_status().unwrap().members.len(), 1);

    cluster.nodes[0].run("FLUSHALL");
    cluster.nodes[small].add_flag("--learner");
    cluster.nodes[small].start();
    cluster.nodes[small].wait_until_joined();
    cluster.nodes[0].wait_for_status("maxmemory", 100_000_000);
    cluster.nodes[0].admin("promote", "B");
    cluster.nodes[0].wait_for_status("maxmemory", 1_000_000);
    remove(&mut cluster, 0, small);
    cluster.nodes[0].wait_for_status("maxmemory", 100_000_000);
}
