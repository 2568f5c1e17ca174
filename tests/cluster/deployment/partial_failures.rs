//! Partial failures: a working majority serves despite slow disks and one-way firewalls.

use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http;
use raftkv_test_support::process::shim::Shim;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, wait_for, wait_until};

use super::slow_link;

fn start_with_shim() -> (Cluster, Shim) {
    let mut cluster = Cluster::stopped(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let shim = cluster.add_shim();
    cluster.start_all();
    cluster.settle();
    (cluster, shim)
}

#[needs("slow-tests")]
#[test]
fn leader_is_elected_when_every_sync_outlasts_the_election_timeout() {
    let (mut cluster, shim) = start_with_shim();
    let old = cluster.leader();
    (0..3).for_each(|at| shim.set_sync(at, Duration::from_millis(500)));
    cluster.nodes[old].kill();
    cluster.nodes[(old + 1) % 3].wait_for_write();
}

/// A vote takes two syncs, which together exceed the hang timeout.
#[needs("slow-tests")]
#[test]
fn slow_voter_elects_a_leader_and_does_not_count_as_hung() {
    let (mut cluster, shim) = start_with_shim();
    let old = cluster.leader();
    let (slow, fast) = ((old + 1) % 3, (old + 2) % 3);
    shim.set_sync(slow, Duration::from_millis(1_550));
    cluster.nodes[old].kill();
    wait_for("a leader", || [slow, fast].into_iter().find(|at| cluster.nodes[*at].leads()));
    shim.set_sync(slow, Duration::ZERO);
    cluster.nodes[fast].wait_for_write();
    let log = cluster.nodes[slow].log();
    assert!(!log.contains("the disk hangs"), "{log}");
}

#[needs("slow-tests")]
#[test]
fn leader_that_followers_cannot_dial_gives_way() {
    let (cluster, relays) = slow_link::start(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let old = cluster.leader();
    relays[old].link().refuses = true;
    relays[old].link().dead_before = Some(Instant::now());
    for follower in [1, 2] {
        cluster.nodes[(old + follower) % 3].wait_for_write();
    }
    assert!(!cluster.nodes[old].leads());
}

/// The polls keep their open connections, so only the forwarding stream shows the fault.
#[needs("slow-tests")]
#[test]
fn leader_that_refuses_only_new_connections_gives_way() {
    let (cluster, relays) = slow_link::start(3, &[FORWARD, "--election-timeout-ms=1000"]);
    let old = cluster.leader();
    let (faulty, other) = ((old + 1) % 3, (old + 2) % 3);
    relays[faulty].link().refuses = true;
    let body = format!(r#"{{"id":"{}"}}"#, cluster.nodes[faulty].id);
    wait_until("a transfer", || {
        let path = "/cluster/transfer-leader";
        let _ = http(cluster.nodes[old].http, "POST", path, body.as_bytes());
        cluster.nodes[faulty].log().contains(r#"role="leader""#)
    });
    cluster.nodes[other].wait_for_write();
}
