//! Outside changes to the data directory.

use std::fs;
use std::path::{Path, PathBuf};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, wait_for, wait_until};

use super::fill;

/// Starts a single node and waits for its first and only snapshot.
fn start() -> Cluster {
    let cluster = Cluster::start(1, &["--snapshot-log-bytes=262144"]);
    let node = &cluster.nodes[cluster.leader()];
    fill(node, 1, 300_000);
    node.wait_for_snapshot(1);
    cluster
}

fn first_file(dir: PathBuf) -> PathBuf {
    fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).min().unwrap()
}

fn replace(file: &Path) -> std::io::Result<()> {
    let copy = file.with_extension("copy");
    fs::copy(file, &copy).and_then(|_| fs::rename(copy, file))
}

fn assert_stops(mut cluster: Cluster) {
    let node = &mut cluster.nodes[0];
    assert_eq!(wait_for("the node to stop", || node.ended()).code(), Some(1));
    assert!(node.log().contains("while the node was running"));
}

#[needs("slow-tests")]
#[test]
fn no_write_is_acknowledged_after_a_file_is_removed_or_replaced() {
    let changes: [fn(&Path) -> std::io::Result<()>; 8] = [
        |dir| fs::remove_dir_all(dir),
        |dir| fs::rename(dir, dir.with_extension("moved")),
        |dir| fs::remove_dir_all(dir.join("wal")),
        |dir| fs::remove_dir_all(dir.join("snapshots")),
        |dir| fs::remove_file(dir.join("IDENTITY")),
        |dir| fs::write(dir.join("VOTE"), ""),
        |dir| replace(&dir.join("VOTE")),
        |dir| replace(&first_file(dir.join("wal"))),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let cluster = start();
        let mut client = cluster.nodes[0].resp();
        // Removing a directory fails if the node creates a file in it meanwhile.
        wait_for("the change", || change(&cluster.nodes[0].data_dir).ok());
        let reply = client.call(&["SET", "k", "v"]);
        assert_ne!(reply, Ok(Value::Simple("OK".into())), "change {number}");
        assert_stops(cluster);
    }
}

#[test]
fn no_write_is_acknowledged_after_an_old_segment_is_copied_over_the_active_one() {
    let cluster = start();
    let node = &cluster.nodes[0];
    let segment = first_file(node.data_dir.join("wal"));
    let backup = fs::read(&segment).unwrap();
    fill(node, 3, 10);
    let mut client = node.resp();
    let mut file = fs::File::options().write(true).open(segment).unwrap();
    std::io::Write::write_all(&mut file, &backup[..1 << 20]).unwrap();
    assert_ne!(client.call(&["SET", "k", "v"]), Ok(Value::Simple("OK".into())));
    assert_stops(cluster);
}

#[test]
fn idle_node_stops_when_its_directory_is_removed() {
    let cluster = start();
    wait_for("the removal", || fs::remove_dir_all(&cluster.nodes[0].data_dir).ok());
    assert_stops(cluster);
}

#[test]
fn start_up_deletes_only_its_own_files() {
    let mut cluster = start();
    let node = &mut cluster.nodes[0];
    node.kill();
    let dirs = ["", "wal", "snapshots"].map(|dir| node.data_dir.join(dir));
    let names = ["notes.tmp", "backup.wal.tmp", "snap-copy.tmp", "removed-keys.tmp"];
    let foreign: Vec<_> = dirs.iter().flat_map(|dir| names.map(|name| dir.join(name))).collect();
    let own = ["VOTE.tmp", "wal/removed-7.tmp", "snapshots/snap-09-01-received-0.tmp"];
    let own = own.map(|name| node.data_dir.join(name));
    foreign.iter().chain(&own).for_each(|file| fs::write(file, "text").unwrap());
    node.start();
    cluster.leader();
    wait_until("the deletions", || !own.iter().any(|file| file.exists()));
    foreign.iter().for_each(|file| assert!(file.exists(), "{file:?} was deleted"));
}

/// Like a read-only squashfs root, /proc answers fsync with EINVAL.
#[test]
fn node_starts_below_a_directory_that_cannot_be_synced() {
    let mut cluster = Cluster::in_data_dirs(&["/proc/self/cwd".into()], &[]);
    let dir = cluster.dir().to_str().unwrap().to_owned();
    cluster.nodes[0].host.enter = vec!["env".into(), "-C".into(), dir];
    cluster.start_all();
    cluster.leader();
    assert!(cluster.dir().join("IDENTITY").exists());
}
