//! `--archive-restore` on other machines, beside a parent that still runs or returns.

use std::fs;
use std::process::Command;

use raftkv_storage::timeline::Purpose;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{
    Cluster, Node, TIMEOUT, assert_says, cli, free_port, wait_until, wait_within,
};

use crate::archiving::{Store, wait_until_archived};

fn flags(store: &Store) -> [&str; 3] {
    ["--archive", &store.url, "--archive-restore"]
}

fn set_archived(node: &Node, value: &str) {
    assert_eq!(node.say(&format!("SET key {value}")), "OK");
    wait_until_archived(node);
}

/// Writes a key once the node serves, and returns the key's version.
pub(crate) fn next_version(node: &Node) -> i64 {
    node.wait_for_write();
    node.run("INCR lock");
    let Value::Integer(version) = node.run("KEYVERSION lock") else { panic!("no version") };
    version
}

/// Returns a cluster that has restored the archive although its parent is silent.
fn forced(store: &Store) -> Cluster {
    let cluster = Cluster::start(1, &flags(store));
    cluster.nodes[0].force_start();
    cluster.settle();
    cluster
}

fn parent(store: &Store) -> Cluster {
    let cluster = Cluster::ready(1, &flags(store));
    set_archived(&cluster.nodes[0], "early");
    cluster
}

#[test]
#[ignore = "long"]
fn restore_waits_while_its_parent_serves_and_then_has_its_last_writes() {
    let store = Store::new();
    let (mut old, new) = (parent(&store), Cluster::start(1, &flags(&store)));
    new.nodes[0].wait_for_log("does not restore the archive yet");
    new.nodes[0].wait_for_alarm("founding_held", true);
    set_archived(&old.nodes[0], "late");
    old.kill_all();
    new.nodes[0].wait_for_log("(missing: A)");
    new.nodes[0].force_start();
    new.nodes[0].wait_for_write();
    assert_eq!(new.nodes[0].say("GET key"), "late");
}

#[test]
#[ignore = "heavy"]
fn restore_that_has_waited_for_a_founder_reads_the_archive_again() {
    let store = Store::new();
    let old = &mut parent(&store).nodes[0];
    let mut new = Cluster::start(3, &flags(&store));
    new.nodes[0].wait_for_log("does not restore the archive yet");
    let waits = |node: &Node| node.status().unwrap().to_string().contains("still runs");
    wait_until("the wait", || waits(&new.nodes[0]));
    new.nodes[2].kill();
    old.kill();
    wait_until("the end of the wait", || !waits(&new.nodes[0]));
    old.start();
    old.wait_for_write();
    set_archived(old, "late");
    old.kill();
    new.nodes[2].start();
    new.nodes[2].wait_for_log("serving");
    new.nodes[0].force_start();
    assert_eq!(new.run("GET key").text(), Some("late"));
}

#[test]
#[ignore = "long"]
fn restore_pauses_beside_its_returned_parent_and_its_replacement_fences_that() {
    let store = Store::new();
    let old = &mut parent(&store).nodes[0];
    old.kill();
    let new = &mut forced(&store).nodes[0];
    set_archived(new, "late");
    let restored = next_version(new);

    old.start();
    new.wait_for_alarm("split_cluster", true);
    assert_eq!(new.readiness().unwrap(), "awaiting_peers");
    assert_says(&new.say("SET key twice"), "CLUSTERDOWN");
    old.wait_for_alarm("split_cluster", true);
    let returned = next_version(old);
    assert!(returned > restored, "the version falls from {restored} to {returned}");
    // The restore polls its parent once a second.
    let floor = || fs::read_to_string(new.data_dir.join("SERVED")).unwrap();
    wait_until("the parent's floor", || {
        floor().split(' ').next().unwrap().parse::<i64>().unwrap() > restored
    });
    old.kill();
    assert!(next_version(new) > returned);
    assert_eq!(new.say("GET key"), "late");

    new.kill();
    old.start();
    let dir = new.data_dir.to_str().unwrap();
    let recover = |flag| cli(&["recover", "--data-dir", dir, "--fence-old-cluster", flag]).unwrap();
    assert_says(&recover("--dry-run"), "will be fenced too");
    recover("--yes");
    new.start();
    old.wait_for_alarm("superseded", true);
    new.wait_for_write();
}

#[test]
#[ignore = "heavy"]
fn restore_from_a_copy_of_a_live_archive_is_a_separate_deployment() {
    let (store, copy) = (Store::new(), Store::new());
    let old = &mut parent(&store).nodes[0];
    old.pause();
    assert!(Command::new("cp").args(["-R", &store.url, &copy.url]).status().unwrap().success());
    old.resume();
    let new = &Cluster::ready(1, &flags(&copy)).nodes[0];
    assert_eq!(new.cluster_status().unwrap().timeline.unwrap().purpose, Purpose::Copy);
    assert_eq!(new.say("GET key"), "early");
    old.wait_for_write();
}

#[test]
#[ignore = "heavy"]
fn restore_and_an_unreachable_parent_find_each_other_in_the_archive() {
    let store = Store::new();
    let old = &mut parent(&store).nodes[0];
    old.kill();
    let new = &forced(&store).nodes[0];
    let restored = next_version(new);
    old.grpc = free_port();
    old.set_flags(&flags(&store));
    old.start();
    for node in [new, old] {
        // The alarm needs three checks of the archive.
        wait_within(2 * TIMEOUT, "the alarm", || node.has_alarm("split_cluster").filter(|it| *it));
        node.wait_for_write();
    }
    assert!(next_version(old) > restored);
}
