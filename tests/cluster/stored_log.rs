//! The log on disk: catch-up of followers, replay at start-up, and corrupt old entries.

use std::os::unix::fs::FileExt;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, Node, wait_for};

/// A node keeps 16 MiB of its log in memory at most, and takes no snapshot by itself.
const FLAGS: [&str; 2] = ["--node-memory=256mb", "--snapshot-log-bytes=1000000000"];
const VALUE_BYTES: usize = 256 << 10;

/// Writes `count` values of 256 KiB, to `keys` keys in turn.
fn write(leader: &Node, count: usize, keys: usize, letter: &str) {
    let (mut client, value) = (leader.resp(), letter.repeat(VALUE_BYTES));
    for number in 0..count {
        let key = format!("key:{}", number % keys);
        wait_for("a write", || {
            (client.call(&["SET", &key, &value]).ok()?.text()? == "OK").then_some(())
        });
    }
}

fn has_installed_snapshot(node: &Node) -> bool {
    node.log().contains("receiving snapshot")
}

/// Kills a follower that has all entries so far, and waits until the leader counts it as silent.
/// Returns the leader and that follower.
fn kill_follower(cluster: &mut Cluster) -> (usize, usize) {
    let (leader, away) = (cluster.leader(), cluster.follower());
    let mut client = cluster.nodes[leader].resp();
    assert_eq!(client.call(&["SET", "k", "v"]).unwrap().text(), Some("OK"));
    assert_eq!(client.call(&["WAIT", "2", "15000"]), Ok(Value::Integer(2)));
    cluster.nodes[away].kill();
    crate::deployment::wait_until_silent(&cluster.nodes[leader]);
    (leader, away)
}

#[needs("slow-tests")]
#[test]
fn follower_catches_up_from_the_disk_and_replays_its_log_at_start_up() {
    let mut cluster = Cluster::start(3, &FLAGS);
    let (leader, away) = kill_follower(&mut cluster);
    write(&cluster.nodes[leader], 100, 7, "a");
    cluster.nodes[away].start();
    cluster.assert_converged();
    assert!(!has_installed_snapshot(&cluster.nodes[away]));
    assert_eq!(cluster.nodes[leader].number("snapshot_index"), 0);

    // The follower may apply entries before it has synced them.
    let mut client = cluster.nodes[leader].resp();
    client.call(&["SET", "k", "w"]).unwrap();
    assert_eq!(client.call(&["WAIT", "2", "15000"]), Ok(Value::Integer(2)));
    cluster.nodes[away].restart();
    cluster.assert_converged();
    let log = cluster.nodes[away].log_of_this_run();
    assert!(log.contains("replayed=") && !log.contains("replayed=0"), "{log}");
}

#[needs("slow-tests")]
#[test]
fn leader_retains_less_log_than_its_snapshot_for_a_follower_that_is_down() {
    let mut cluster = Cluster::start(3, &FLAGS);
    write(&cluster.nodes[cluster.leader()], 48, 48, "a");
    let (leader, away) = kill_follower(&mut cluster);
    write(&cluster.nodes[leader], 16, 16, "b");
    assert_eq!(cluster.nodes[leader].resp().call(&["SAVE"]).unwrap().text(), Some("OK"));
    cluster.nodes[away].start();
    cluster.assert_converged();
    assert!(!has_installed_snapshot(&cluster.nodes[away]));
}

#[needs("slow-tests")]
#[test]
fn corrupt_old_entry_is_replaced_by_a_snapshot() {
    let mut cluster = Cluster::start(3, &FLAGS);
    let (leader, away) = kill_follower(&mut cluster);
    write(&cluster.nodes[leader], 100, 7, "a");
    let files = std::fs::read_dir(cluster.nodes[leader].data_dir.join("wal")).unwrap();
    let segment = files.map(|file| file.unwrap().path()).min().unwrap();
    let segment = std::fs::File::options().write(true).open(segment).unwrap();
    segment.write_all_at(b"corrupt", 2 << 20).unwrap();

    cluster.nodes[away].start();
    cluster.assert_converged();
    cluster.nodes[leader].wait_for_log("cannot read old log entries");
    assert!(has_installed_snapshot(&cluster.nodes[away]));
}
