//! Joining after log compaction, when the new node needs a snapshot.

use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, Node, Port, wait_until};

use super::{assert_members, assert_refused, compact, fill};
use crate::deployment::relay::Relay;

/// Network timeouts follow this, so a busy machine does not restart a transfer.
const ELECTION: &str = "--election-timeout-ms=1000";
/// At this rate a megabyte of snapshot takes almost three seconds.
const SLOW: Option<u32> = Some(3_000_000);

fn transfers(node: &Node) -> usize {
    node.log().matches("receiving snapshot").count()
}

/// Adds a node behind a slow link, and waits until it receives a snapshot that predates its join.
fn join_slowly(cluster: &mut Cluster) -> (usize, Relay) {
    compact(cluster);
    let (at, relay) = (cluster.add_joiner(0, &[]), Relay::default());
    relay.link().bits_per_second = SLOW;
    let node = &mut cluster.nodes[at];
    node.add_flag(&format!("--grpc-peers={}={}", node.id, relay.route(node.address(Port::Grpc))));
    node.start();
    wait_until("a transfer", || transfers(node) > 0);
    (at, relay)
}

#[needs("slow-tests")]
#[test]
fn leader_keeps_the_log_that_follows_a_slow_snapshot() {
    let mut cluster = Cluster::ready(1, &[ELECTION, "--snapshot-log-bytes=262144"]);
    let (at, relay) = join_slowly(&mut cluster);
    let mix = Mix { ballast: 16 << 10, pause: Duration::from_millis(10), ..Mix::plain(2) };
    let load = Load::start(&cluster, mix);
    let leader = &cluster.nodes[0];
    let index = leader.number("applied_index");
    leader.wait_for_snapshot(index + 1);
    relay.link().bits_per_second = None;
    assert_members(&cluster, "AB", "");
    load.stop().check(&cluster);
    cluster.assert_converged();
    assert_eq!(transfers(&cluster.nodes[at]), 1);
    crate::metrics::await_samples(leader, "snapshots_total{kind=sent}=1");
    crate::metrics::await_samples(&cluster.nodes[at], "snapshots_total{kind=installed}=1");
}

#[test]
#[ignore = "long"]
fn joiner_survives_a_second_snapshot_and_crashes_while_it_catches_up() {
    let mut cluster = Cluster::ready(2, &[ELECTION]);
    // The first transfer must outlast the steps below, so it takes longer than any timeout.
    fill(&cluster, "large", 32, 1 << 20);
    let (at, relay) = join_slowly(&mut cluster);
    assert_refused(&cluster.nodes[at], "promote", "C", "not caught up");
    let successor = cluster.nodes[1 - cluster.leader()].id.clone();
    cluster.nodes[at].admin("transfer-leader", &successor);
    let (node, line) = (&mut cluster.nodes[at], format!("receiving snapshot from={successor}"));
    node.wait_for_log(&line);
    relay.link().bits_per_second = None;
    node.restart();
    node.wait_for_log("installed snapshot");
    node.restart();
    assert_eq!(node.read("fill:0").len(), 256 << 10);
    assert_members(&cluster, "ABC", "");
    cluster.assert_converged();
}
