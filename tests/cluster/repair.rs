//! Disk corruption on one node of three, and on all. The node reports the damage and serves no
//! corrupt data; `--repair` restores it from the leader.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, Node, assert_says, refusal, wait_for, wait_until};

/// Three nodes that have written several snapshots and have stopped in good order.
fn stopped() -> Cluster {
    let mut cluster = Cluster::start(3, &["--snapshot-log-bytes", "65536"]);
    let mut client = cluster.nodes[cluster.leader()].resp();
    for number in 0..60 {
        let (key, value) = (format!("k{number}"), "x".repeat(10_000));
        assert_eq!(client.call(&["SET", &key, &value]), Ok(Value::Simple("OK".into())));
    }
    cluster.nodes.iter().for_each(|node| node.wait_for_snapshot(1));
    cluster.assert_converged();
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
    cluster
}

/// Returns the files of a directory of the node, the oldest first, which is by name.
fn files(node: &Node, dir: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(node.data_dir.join(dir)).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let mut files: Vec<PathBuf> =
        files.filter(|path| path.extension().is_none_or(|kind| kind != "tmp")).collect();
    files.sort();
    files
}

/// Returns the newest file of a directory of the node.
pub(crate) fn newest(node: &Node, dir: &str) -> PathBuf {
    files(node, dir).pop().unwrap()
}

/// Overwrites so many sectors from an offset on.
fn corrupt(path: &Path, offset: u64, sectors: usize) {
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&vec![0xa5; 512 * sectors], offset).unwrap();
}

/// Corrupts the newest log segment, and returns it.
fn corrupt_log(node: &Node) -> PathBuf {
    let path = newest(node, "wal");
    corrupt(&path, 0, 1);
    path
}

/// Spoils all snapshots, and returns the newest. With an older one, the log that reaches back to it
/// would make up for the rest.
fn corrupt_snapshots(node: &Node) -> PathBuf {
    files(node, "snapshots").iter().for_each(|path| corrupt(path, 512, 1));
    newest(node, "snapshots")
}

#[needs("slow-tests")]
#[test]
fn a_damaged_node_says_what_is_wrong_and_is_repaired_from_the_leader() {
    let mut cluster = stopped();
    let at = 2;
    cluster.nodes[0].start();
    cluster.nodes[1].start();
    let leader = cluster.leader();
    for (round, damaged) in ["wal", "snapshots", "IDENTITY", "VOTE"].into_iter().enumerate() {
        let node = &cluster.nodes[at];
        let path = match damaged {
            "wal" => corrupt_log(node),
            "snapshots" => corrupt_snapshots(node),
            file => {
                let path = node.data_dir.join(file);
                // A vote is lost only with both of its slots.
                corrupt(&path, 0, if file == "VOTE" { 16 } else { 1 });
                path
            }
        };
        let line = refusal(cluster.nodes[at].command());
        assert!(line.contains(path.to_str().unwrap()), "{line} names {}", path.display());
        assert!(line.contains("offset") && line.contains("--repair"), "{line}");
        // What was acknowledged meanwhile is taken along.
        let value = format!("during {round}");
        let set = cluster.nodes[leader].resp().call(&["SET", "meanwhile", &value]);
        assert_eq!(set, Ok(Value::Simple("OK".into())));
        cluster.nodes[at].add_flag("--repair");
        cluster.nodes[at].start();
        cluster.nodes[at].wait_for_status("recovering", false);
        cluster.assert_converged();
        assert!(cluster.nodes[at].stop().success());
        cluster.nodes[at].remove_flag("--repair");
    }
    assert!(cluster.nodes[at].data_dir.join("wal.damaged-1").is_dir(), "the old bytes are kept");
    // It has its vote again: with it the other follower can go.
    cluster.nodes[at].start();
    cluster.assert_converged();
    cluster.nodes[1 - leader].kill();
    cluster.nodes[leader].restart();
    assert_eq!(cluster.run("GET meanwhile").text(), Some("during 3"));
}

/// `--repair` is accepted on an empty directory, also after a start without it.
#[needs("slow-tests")]
#[test]
fn a_node_whose_directory_is_lost_comes_back_on_an_empty_one() {
    let mut cluster = stopped();
    cluster.start_all();
    let leader = cluster.settle();
    let at = (leader + 1) % 3;
    for was_started_without in [false, true] {
        assert!(cluster.nodes[at].stop().success());
        std::fs::remove_dir_all(&cluster.nodes[at].data_dir).unwrap();
        if was_started_without {
            let warnings = |node: &Node| node.log().matches("has lost entries").count();
            let before = warnings(&cluster.nodes[leader]);
            cluster.nodes[at].start();
            wait_until("the leader to notice", || warnings(&cluster.nodes[leader]) > before);
            assert!(cluster.nodes[at].stop().success());
        }
        cluster.nodes[at].add_flag("--repair");
        cluster.nodes[at].start();
        cluster.nodes[at].wait_for_status("recovering", false);
        cluster.assert_converged();
        // Only what the leader has heard of can be missed by it.
        wait_for("the acknowledgement", || {
            cluster.nodes[leader].peer(&cluster.nodes[at].id).filter(|peer| peer["behind"] == 0)
        });
        cluster.nodes[at].remove_flag("--repair");
    }
    // It has a vote: without the other follower there are two of three.
    cluster.nodes[(leader + 2) % 3].kill();
    cluster.nodes[leader].restart();
    cluster.leader();
}

#[needs("slow-tests")]
#[test]
fn damaged_logs_on_all_nodes_are_refused_by_all_and_not_repaired_into_an_empty_store() {
    damage_on_all_nodes(|node| (corrupt_log(node), 0..1));
}

#[needs("slow-tests")]
#[test]
fn damaged_snapshots_on_all_nodes_are_refused_by_all_and_not_repaired_into_an_empty_store() {
    // What is spoiled belongs to the first block, which begins behind the header.
    damage_on_all_nodes(|node| (corrupt_snapshots(node), 1..512));
}

/// Damages the data of every node by `damage`, which returns in which file, and within which bytes,
/// a node must say that the damage begins.
fn damage_on_all_nodes(damage: impl Fn(&Node) -> (PathBuf, Range<u64>)) {
    let mut cluster = stopped();
    for node in &cluster.nodes {
        let (path, within) = damage(node);
        let line = refusal(node.command());
        let told = line.split_once(&format!("{} is corrupt at offset ", path.display()));
        let offset = told.and_then(|(_, rest)| rest.split(':').next()?.parse().ok());
        assert!(offset.is_some_and(|offset| within.contains(&offset)), "not {within:?}: {line}");
    }
    // Without one that remembers, nobody leads, and nothing is served.
    for node in &mut cluster.nodes {
        node.add_flag("--repair");
        node.start();
    }
    cluster.nodes.iter().for_each(|node| node.wait_for_status("recovering", true));
    cluster.nodes.iter().for_each(|node| assert_says(&node.say("GET k1"), "CLUSTERDOWN"));
}
