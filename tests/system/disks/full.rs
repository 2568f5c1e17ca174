//! Full disk: the node gives up leadership or becomes read-only, and recovers when space is freed.

use std::time::Duration;

use raftkv_test_support::process::client::{Value, http, http_get};
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::wait_for;

use super::namespace::{Machines, Namespace};

const DISK_BYTES: u64 = 320 << 20;
const MIX: Mix =
    Mix { resp: 3, http: 1, pipeline: 8, ballast: 1 << 20, pause: Duration::from_millis(2) };

/// Only the leader's disk is full: it transfers leadership, and no write is refused for space.
pub(crate) fn leader(namespace: &Namespace) {
    let machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let full = machines.cluster.leader();
    let node = &machines.cluster.nodes[full];
    wait_for("a full disk", || {
        machines.disks[full].fill();
        node.log().contains("no space for the log").then_some(())
    });
    node.wait_for_log("leadership: the disk is full");
    assert_ne!(machines.cluster.leader(), full);
    load.wait_for_progress();
    let ledger = load.ledger();
    assert_eq!(ledger.refused("MISCONF") + ledger.refused("507"), 0, "{ledger:?}");
    machines.disks[full].empty();
    finish(machines, load);
}

/// The leader's disk is full and a follower is down, so no other node could commit. Writes are
/// refused on both ports, and reads are served.
pub(crate) fn leader_without_successor(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let full = machines.cluster.leader();
    machines.cluster.nodes[(full + 1) % 3].kill();
    let term = machines.cluster.nodes[full].status().unwrap()["term"].clone();
    wait_for("refused writes", || {
        // Fill repeatedly, because deleting segments that a snapshot covers frees space at first.
        machines.disks[full].fill();
        let ledger = load.ledger();
        (ledger.refused("MISCONF") > 0 && ledger.refused("507") > 0).then_some(())
    });
    let node = &machines.cluster.nodes[full];
    let mut client = node.resp();
    let refused = client.call(&["SET", "refused", "v"]).unwrap();
    assert!(refused.text().unwrap().starts_with("MISCONF "), "{refused:?}");
    let (status, body) = http(node.http, "PUT", "/kv/refused", br#"{"value":"v"}"#).unwrap();
    assert_eq!(status, 507, "{}", String::from_utf8_lossy(&body));
    assert_eq!(client.call(&["GET", "leader?"]), Ok(Value::Bulk(b"yes".to_vec())));
    assert_eq!(client.call(&["GET", "refused"]), Ok(Value::Null));
    assert_eq!(http_get(node.http, "/kv/leader%3F").unwrap().0, 200);
    let log = node.log();
    let lines = log.lines().filter(|line| line.contains("no space for the log"));
    assert_eq!(lines.count(), 1, "expected one message: {log}");

    machines.disks[full].empty();
    load.wait_for_progress();
    let node = &machines.cluster.nodes[full];
    assert_eq!(node.status().unwrap()["term"], term, "unexpected failover");
    node.wait_for_log("there is space for the log again");

    // The node must also start on a full disk, and recover like one that kept running.
    wait_for("refused writes", || {
        machines.disks[full].fill();
        client.call(&["SET", "refused", "v"]).unwrap().text()?.starts_with("MISCONF").then_some(())
    });
    machines.cluster.nodes[full].kill();
    machines.cluster.nodes[(full + 1) % 3].start();
    load.wait_for_progress();
    machines.cluster.nodes[full].start();
    wait_for("the node", || machines.cluster.nodes[full].status());
    machines.disks[full].empty();
    finish(machines, load);
}

/// A follower's disk is full: it logs that, but no client write is refused.
pub(crate) fn follower(namespace: &Namespace) {
    let machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let full = machines.cluster.follower();
    wait_for("a full disk", || {
        machines.disks[full].fill();
        // A follower that fell behind while its disk was being filled is sent a snapshot instead of
        // log entries, and has no space for that.
        let log = machines.cluster.nodes[full].log();
        let said = ["no space for the log", "no snapshot received"];
        said.iter().any(|line| log.contains(line)).then_some(())
    });
    for _ in 0..10 {
        load.wait_for_progress();
    }
    let ledger = load.ledger();
    assert_eq!(ledger.refused("MISCONF") + ledger.refused("507"), 0, "{ledger:?}");
    machines.disks[full].empty();
    finish(machines, load);
}

/// Checks that no acknowledged write is lost, both now and after a restart of all nodes.
fn finish(mut machines: Machines, load: Load) {
    load.wait_for_progress();
    let ledger = load.stop();
    ledger.check(&machines.cluster);
    machines.cluster.assert_converged();
    machines.cluster.kill_all();
    machines.cluster.start_all();
    ledger.check(&machines.cluster);
    machines.cluster.assert_converged();
}
