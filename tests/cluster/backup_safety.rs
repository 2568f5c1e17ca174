//! Scheduled backups do not harm their cluster: disk space, unusable volumes and wrong clocks.

use std::fs;
use std::path::{Path, PathBuf};

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, Node, cli, wait_for, wait_until};
use raftkv_test_support::small_disk::SmallDisk;

const MIB: usize = 1 << 20;

fn dir_flag(dir: &Path) -> String {
    format!("--backup-dir={}", dir.display())
}

/// Returns the backups in the order of their names.
fn backups(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|it| it.extension() == Some("backup".as_ref())));
    paths.sort();
    paths
}

/// Returns a backup that was begun after this call.
fn next_backup(dir: &Path) -> PathBuf {
    let next = || {
        let known = backups(dir);
        wait_for("a backup", || backups(dir).into_iter().find(|it| !known.contains(it)))
    };
    next();
    next()
}

/// Returns a node with 3 MiB of data, on a disk that has room for about six of its backups.
fn start_on(disk: &SmallDisk) -> (Cluster, PathBuf) {
    let dir = disk.path().join("backups");
    let flags = [&dir_flag(&dir), "--backup-interval=50ms", "--snapshot-log-bytes=33554432"];
    let mut cluster = Cluster::in_data_dirs(&[disk.path().join("data")], &flags);
    cluster.start_all();
    cluster.nodes[0].wait_for_write();
    for key in ["a", "b", "c"] {
        cluster.put(key, &"x".repeat(MIB));
    }
    (cluster, dir)
}

fn restart_with_interval(node: &mut Node, dir: &Path, interval: &str) {
    node.stop();
    node.set_flags(&[&dir_flag(dir), &format!("--backup-interval={interval}")]);
    node.start();
    node.wait_for_write();
}

#[needs("mount-namespaces")]
#[test]
fn backups_leave_the_space_of_the_log_and_keep_the_newest_intact_one() {
    let disk = SmallDisk::new(190 * MIB);
    let (mut cluster, dir) = start_on(&disk);
    let node = &mut cluster.nodes[0];
    node.wait_for_log("has deleted its oldest ones");
    node.wait_for_alarm("backup_failed", true);
    next_backup(&dir);

    // Another file takes the space while no backup is due, and the newest backup is truncated.
    restart_with_interval(node, &dir, "1h");
    let [.., intact, newest] = &backups(&dir)[..] else { panic!("{:?}", backups(&dir)) };
    fs::File::options().write(true).open(newest).unwrap().set_len(2 * MIB as u64).unwrap();
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 40 * MIB]).unwrap();
    wait_until("one backup", || backups(&dir) == [intact.clone()]);
    node.wait_for_alarm("backup_failed", true);

    restart_with_interval(node, &dir, "50ms");
    node.wait_for_log("need the free space of the data disk");
    assert_eq!(backups(&dir), std::slice::from_ref(intact));
    node.stop();
    node.add_flag("--backup-retain=2");
    node.start();
    node.wait_for_alarm("backup_failed", true);
    fs::remove_file(ballast).unwrap();
    node.wait_for_alarm("backup_failed", false);
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn backups_of_a_replaced_cluster_make_room_for_those_of_the_restored_one() {
    let disk = SmallDisk::new(190 * MIB);
    let (mut cluster, dir) = start_on(&disk);
    let node = &mut cluster.nodes[0];
    node.wait_for_log("has deleted its oldest ones");
    node.wipe();
    let old = backups(&dir);
    let [source, data] = [&dir, &node.data_dir].map(|it| it.to_str().unwrap());
    cli(&["restore", source, "--replace", "--node-id=A", "--data-dir", data]).unwrap();
    node.start();
    wait_until("the old backups to go", || old.iter().all(|it| !it.exists()));
    next_backup(&dir);
}

#[test]
fn node_starts_without_its_backup_directory_and_retries() {
    let root = tempfile::tempdir().unwrap();
    let (volume, dir) = (root.path().join("volume"), root.path().join("volume/backups"));
    fs::write(&volume, "not a directory").unwrap();
    let cluster = Cluster::ready(1, &[&dir_flag(&dir), "--backup-interval=50ms"]);
    let node = &cluster.nodes[0];
    node.wait_for_alarm("backup_failed", true);
    cluster.put("key", "value");
    fs::remove_file(volume).unwrap();
    node.wait_for_alarm("backup_failed", false);
    assert!(!backups(&dir).is_empty());
}

#[test]
fn backup_that_is_dated_in_the_future_is_pruned_before_newer_data() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let mut cluster = Cluster::ready(1, &[&dir_flag(dir)]);
    let old = wait_for("a backup", || backups(dir).pop());
    cluster.put("key", "value");
    let node = &mut cluster.nodes[0];
    node.stop();
    let future = dir.join(old.file_name().unwrap().to_str().unwrap().replacen("-2", "-3", 1));
    fs::rename(old, &future).unwrap();
    node.add_flag("--backup-interval=50ms");
    node.add_flag("--backup-retain=2");
    node.start();
    wait_until("its deletion", || !future.exists());
}

#[needs("slow-tests")]
#[test]
fn empty_nodes_wait_beside_their_backups_unless_their_cluster_runs() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("backups");
    let mut cluster = Cluster::ready(3, &[&dir_flag(&dir)]);
    cluster.put("key", "value");
    wait_until("a backup of each node", || backups(&dir).len() == 3);
    cluster.nodes[2].wipe();
    cluster.nodes[2].start();
    cluster.nodes[2].wait_for_readiness(true);

    cluster.nodes.iter_mut().for_each(Node::wipe);
    cluster.start_all();
    for node in &cluster.nodes {
        node.wait_for_alarm("founding_held", true);
        node.wait_for_log("raftkv restore --config FILE --replace");
        assert_eq!(node.number("commit_index"), 0);
    }
    fs::rename(&dir, root.path().join("moved")).unwrap();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
}
