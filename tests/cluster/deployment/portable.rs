//! A cluster on the portable platform layer, which macOS builds on.

use raftkv_storage::platform::PORTABLE_VARIABLE;
use raftkv_test_support::needs;
use raftkv_test_support::process::Cluster;
use raftkv_test_support::process::client::Value;

use super::{compact, wait_until_silent};

#[needs("slow-tests")]
#[test]
fn portable_cluster_keeps_its_data_through_kills_and_snapshot_transfer() {
    let mut cluster = Cluster::stopped(3, &["--snapshot-log-bytes=262144"]);
    for node in &mut cluster.nodes {
        node.host.variables.push((PORTABLE_VARIABLE.into(), "1".into()));
    }
    cluster.start_all();
    let first = cluster.settle();
    cluster.run("SET before v");

    cluster.nodes[first].kill();
    let second = &cluster.nodes[cluster.leader()];
    wait_until_silent(second);
    compact(second);
    cluster.nodes[first].start();
    cluster.assert_converged();
    assert!(cluster.nodes[first].number("snapshot_index") > 0);
    cluster.run("SET after v");

    cluster.kill_all();
    cluster.start_all();
    assert_eq!(cluster.run("EXISTS before after"), Value::Integer(2));
    cluster.assert_converged();
    for node in &cluster.nodes {
        node.wait_for_log("using the portable platform layer");
    }
}
