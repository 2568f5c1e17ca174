//! Replication over slow, distant and dead links.

use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, End, Port};

use super::relay::Relay;
use super::{compact, fill};

/// Leaves a busy machine some slack. A connection may be silent for 3.75 s.
const ELECTION: &str = "--election-timeout-ms=1000";
const SNAPSHOTS: &str = "--snapshot-log-bytes=262144";

/// Starts a cluster, with one relay in front of each node.
pub(super) fn start(size: usize, flags: &[&str]) -> (Cluster, Vec<Relay>) {
    let mut cluster = Cluster::stopped(size, &[]);
    let relays: Vec<Relay> = (0..size).map(|_| Relay::default()).collect();
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.addresses()).collect();
    cluster.connect(flags, |from, to, port| {
        let address = addresses[to][port as usize];
        let is_relayed = port == Port::Grpc && from != End::Node(to);
        if is_relayed { relays[to].route(address) } else { address }
    });
    cluster.start_all();
    cluster.settle();
    (cluster, relays)
}

/// Starts a cluster in which the returned follower is receiving a snapshot that takes over 5 s,
/// and 2.7 s more for each extra megabyte.
fn start_snapshot(extra_megabytes: usize) -> (Cluster, Relay, usize) {
    let (mut cluster, relays) = start(3, &[ELECTION, SNAPSHOTS]);
    let follower = cluster.follower();
    cluster.nodes[follower].kill();
    let leader = &cluster.nodes[cluster.leader()];
    super::wait_until_silent(leader);
    crate::membership::fill(&cluster, "large", extra_megabytes, 1 << 20);
    compact(leader);
    relays[follower].link().bits_per_second = Some(3_000_000);
    let node = &mut cluster.nodes[follower];
    node.start();
    node.wait_for_log("receiving snapshot");
    (cluster, relays[follower].clone(), follower)
}

#[needs("slow-tests")]
#[test]
fn snapshot_crosses_a_slow_link_in_one_attempt() {
    let (cluster, _, follower) = start_snapshot(0);
    cluster.assert_converged();
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("snapshot not sent")));
    assert_eq!(cluster.nodes[follower].log().matches("receiving snapshot").count(), 1);
}

#[needs("slow-tests")]
#[test]
fn dead_connections_are_replaced_and_the_snapshot_is_resumed() {
    // The transfer must still be running when the link dies.
    let (cluster, relay, follower) = start_snapshot(8);
    relay.link().dead_before = Some(Instant::now());
    relay.link().bits_per_second = None;
    cluster.assert_converged();
    cluster.nodes[follower].wait_for_log("resuming snapshot transfer");
    assert_eq!(cluster.nodes[follower].log().matches("receiving snapshot").count(), 1);
}

#[needs("slow-tests")]
#[test]
fn log_catch_up_sends_each_entry_once() {
    let (mut cluster, relays) = start(3, &[]);
    let follower = cluster.follower();
    cluster.nodes[follower].kill();
    fill(&cluster.nodes[cluster.leader()], 80, 100_000);
    relays[follower].link().bits_per_second = Some(16_000_000);
    relays[follower].link().delay = Duration::from_millis(150);
    cluster.nodes[follower].start();
    cluster.assert_converged();
    let bytes = relays[follower].link().bytes;
    assert!((8_000_000..10_000_000).contains(&bytes), "{bytes} bytes were sent");
}

/// The smaller entry is one message, the larger one is sent in parts.
#[needs("slow-tests")]
#[test]
fn entry_that_takes_longer_than_an_election_timeout_commits() {
    let (cluster, relays) = start(2, &[ELECTION]);
    let leader = &cluster.nodes[cluster.leader()];
    let term = leader.number("term");
    relays.iter().for_each(|relay| relay.link().bits_per_second = Some(3_000_000));
    fill(leader, 1, 900_000);
    fill(leader, 1, 1_100_000);
    assert_eq!(leader.number("term"), term);
}

#[needs("slow-tests")]
#[test]
fn long_election_timeout_tolerates_a_round_trip_of_over_a_second() {
    let (mut cluster, relays) = start(2, &["--election-timeout-ms=2000"]);
    cluster.kill_all();
    relays.iter().for_each(|relay| relay.link().delay = Duration::from_millis(550));
    // Avoids split votes, which such a distance makes likely.
    cluster.nodes[1].remove_flag("--election-timeout-ms=2000");
    cluster.nodes[1].add_flag("--election-timeout-ms=6000");
    cluster.start_all();
    fill(&cluster.nodes[cluster.leader()], 1, 10);
}
