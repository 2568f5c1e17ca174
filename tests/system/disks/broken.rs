//! Bad sectors: a failed sync, an unreadable page and an unreadable log.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{program, wait_for};
use rustix::fs::{Advice, fadvise};

use super::disk::Disk;
use super::namespace::{Machines, Namespace, must};

const DISK_BYTES: u64 = 512 << 20;
const MIX: Mix =
    Mix { resp: 3, http: 1, pipeline: 8, ballast: 64 << 10, pause: Duration::from_millis(2) };

/// The leader's dirty pages cannot be written: the sync fails, and the node must exit. The page
/// cache then marks the pages clean although they are not on the disk, so a retried sync would
/// wrongly succeed.
pub(crate) fn writeback(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    // Pause the load, so that only the write below is in flight when the disk has broken.
    let pause = load.pause();
    let broken = machines.cluster.leader();
    machines.cluster.assert_converged();
    let mut client = machines.cluster.nodes[broken].resp();
    let segment = machines.disks[broken].segments().pop().unwrap();
    machines.disks[broken].break_from(&segment);
    // Ignore the reply: the followers may commit the write before the leader's own sync fails.
    let _ = client.call(&["SET", "last", "v"]);
    drop(pause);
    let why = machines.end_of(broken);
    assert!(why.contains("sync ") && why.contains(".wal: Input/output error"), "{why}");
    load.wait_for_progress();

    // Once the disk is repaired, the node must restart and catch up.
    machines.disks[broken].mend();
    come_back(machines, load, broken);
}

/// A thin-provisioned disk: its backing store is smaller than the file system, so writes fail even
/// to space that a file has already allocated.
pub(crate) fn backing_store(namespace: &Namespace) {
    let case_dir = namespace.case_dir();
    let small = case_dir.path().join("small");
    std::fs::create_dir(&small).unwrap();
    let small = Small(small);
    must("mount", &["-t", "tmpfs", "-o", "size=120m", "none", small.0.to_str().unwrap()]);
    let mut disks = vec![Disk::create(&small.0, "disk0", DISK_BYTES)];
    disks.extend((1..3).map(|at| Disk::create(case_dir.path(), &format!("disk{at}"), DISK_BYTES)));
    let mut machines = Machines::on(disks, case_dir);
    let load = Load::start(&machines.cluster, MIX);
    // A failed sync of the log stops the node. If a new segment fails first, it becomes read-only.
    let node = &mut machines.cluster.nodes[0];
    let has_ended = wait_for("the node to stop or become read-only", || {
        let has_ended = node.ended().is_some();
        (has_ended || node.log().contains("the node is read-only")).then_some(has_ended)
    });
    if has_ended {
        let why = machines.end_of(0);
        assert!(why.contains("; the node stops"), "{why}");
    } else {
        node.kill();
    }
    load.wait_for_progress();

    must("mount", &["-o", "remount,size=2g", small.0.to_str().unwrap()]);
    machines.remount(0);
    come_back(machines, load, 0);
    drop(small);
}

/// A tmpfs that is unmounted when it is dropped, after the disk in it.
struct Small(std::path::PathBuf);

impl Drop for Small {
    fn drop(&mut self) {
        let _ = super::namespace::finish(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// A page of the active segment was evicted and cannot be read back, so a store to its mapping
/// raises SIGBUS.
pub(crate) fn page(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let broken = machines.cluster.follower();
    // Let all of the follower's writes reach the disk before it breaks. The next write is large, so
    // that it also touches other pages.
    let pause = load.pause();
    let leader = machines.cluster.leader();
    machines.cluster.assert_converged();
    let segment = machines.disks[broken].segments().pop().unwrap();
    wait_for("the last mark of the log", || is_marked(&segment).then_some(()));
    machines.disks[broken].break_from(&segment);
    let file = std::fs::File::open(&segment).unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    let mut client = machines.cluster.nodes[leader].resp();
    let reply = client.call(&["SET", "large", &"x".repeat(64 << 10)]);
    assert_eq!(reply, Ok(Value::Simple("OK".into())), "the others are a majority");
    drop(pause);
    let why = machines.end_of(broken);
    assert!(why.contains("(SIGBUS)"), "{why}");
    load.wait_for_progress();
    machines.disks[broken].mend();
    come_back(machines, load, broken);
}

/// Returns whether the log ends with a sync marker. The node then stores nothing until the next
/// write.
fn is_marked(segment: &Path) -> bool {
    let output = Command::new(program()).args(["inspect", "wal"]).arg(segment).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().rev().nth(1).is_some_and(|line| line.ends_with("padding, 0 bytes"))
}

/// A node whose log cannot be read does not start, and says what it could not read and where.
pub(crate) fn at_start(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, DISK_BYTES);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let broken = machines.cluster.follower();
    assert!(machines.cluster.nodes[broken].stop().success());
    // Remount to drop the node's files from the page cache.
    machines.remount(broken);
    let segment = machines.disks[broken].segments().pop().unwrap();
    machines.disks[broken].break_from(&segment);
    machines.cluster.nodes[broken].start();
    let why = machines.end_of(broken);
    // Files other than the log are unreadable too, and the file system's layout decides which fails
    // first.
    let file = format!("read {}/", machines.disks[broken].data_dir().display());
    assert!(why.contains(&file) && why.contains(": at offset "), "{why}");
    assert!(why.contains("Input/output error"), "{why}");
    load.wait_for_progress();
    machines.disks[broken].mend();
    come_back(machines, load, broken);
}

/// Restarts a node whose disk was repaired, and checks that no write is lost and that the replicas
/// converge.
fn come_back(mut machines: Machines, load: Load, at: usize) {
    machines.cluster.nodes[at].start();
    load.wait_for_progress();
    let ledger = load.stop();
    ledger.check(&machines.cluster);
    machines.cluster.assert_converged();
}
