//! Without TLS, only a node that knows the password, or has been a member, is admitted as a peer.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD, Node, run_to_end, wait_until};

use super::{PASSWORD, REQUIREPASS, converse, leader, log_in};

const REFUSAL: &str = "does not know the cluster's password";

fn stores(node: &Node, text: &str) -> bool {
    let mut grep = std::process::Command::new("grep");
    run_to_end(grep.args(["--recursive", "--quiet", text]).arg(&node.data_dir)).status.success()
}

#[test]
fn empty_node_without_the_password_gets_no_data_and_sets_no_password() {
    let mut cluster = Cluster::start(3, &[REQUIREPASS, FORWARD]);
    let first = leader(&cluster, PASSWORD);
    let mut admin = log_in(&cluster.nodes[first], PASSWORD);
    converse(&mut admin, "SET card first-number => OK");
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    let node = &mut cluster.nodes[(first + 1) % 3];
    node.wipe();
    node.remove_flag(REQUIREPASS);
    for flag in [None, Some("--requirepass=another")] {
        flag.iter().for_each(|flag| node.add_flag(flag));
        node.restart();
        wait_until("the refusal", || node.log_of_this_run().contains(REFUSAL));
        converse(&mut admin, "SET card second-number => OK\n AUTH another => WRONGPASS");
        assert!(!stores(node, "-number"));
    }
    node.remove_flag("--requirepass=another");
    node.add_flag(REQUIREPASS);
    node.restart();
    wait_until("the data", || stores(node, "second-number"));
}

#[needs("slow-tests")]
#[test]
fn member_that_was_down_for_the_first_password_catches_up_without_a_flag() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let away = cluster.follower();
    let file = cluster.nodes[away].data_dir.join("KEYRING");
    wait_until("the member keys", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.lines().count() > 2)
    });
    cluster.nodes[away].kill();
    let mut admin = cluster.nodes[cluster.leader()].resp();
    converse(&mut admin, "CONFIG SET requirepass first => OK\n SET card a-number => OK");
    cluster.kill_all();
    cluster.start_all();
    wait_until("the data", || stores(&cluster.nodes[away], "a-number"));
}
