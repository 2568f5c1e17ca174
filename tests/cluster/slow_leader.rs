//! A leader with a slow disk: the hand-over, and how the status, the metrics and the log report it.

use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD, assert_says, wait_for, wait_until};

use crate::metrics::await_samples;

#[needs("slow-tests")]
#[test]
fn leader_with_a_slow_disk_hands_over_without_an_error_and_is_named() {
    let mut cluster = Cluster::stopped(3, &[FORWARD]);
    let shim = cluster.add_shim();
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    let at = cluster.leader();
    let (slow, healthy) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    shim.set_sync(at, Duration::from_millis(400));
    let mut client = healthy.resp();
    wait_until("the slow leader to hand over", || {
        assert_eq!(client.call(&["SET", "k", "v"]).unwrap().text(), Some("OK"));
        !slow.leads() && slow.has_alarm("slow_disk") == Some(true)
    });
    slow.wait_for_log("transferring leadership: this node's disk is slow");
    await_samples(slow, "alarm{alarm=slow_disk}=1");
    let status = wait_for("the alarm in the cluster's status", || {
        healthy.cli(&["cluster", "status"]).ok().filter(|text| text.contains("slow_disk"))
    });
    assert_says(&status, &format!("ms on node {}, and", slow.id));
}
