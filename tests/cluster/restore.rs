//! Restores and forced recoveries on nodes that name each other, and positions from before them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Value, http_get};
use raftkv_test_support::process::events::{EventStream, OpenError};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, Port, TIMEOUT, cli, wait_for, wait_until,
};
use serde_json::Value as Json;

/// Returns a backup in which the test key has this value.
fn backup(source: &Cluster, value: &str) -> PathBuf {
    source.put("key", value);
    let file = source.dir().join(value);
    source.nodes[0].cli(&["backup", file.to_str().unwrap()]).unwrap();
    file
}

fn restore(file: &Path, node: &mut Node) {
    node.wipe();
    node.restore(file).unwrap();
}

fn recover(node: &mut Node) {
    node.kill_if_running();
    cli(&["recover", "--yes", "--data-dir", node.data_dir.to_str().unwrap()]).unwrap();
}

/// Returns the status with which a watch of the test key starts.
fn watch_status(node: &Node, last_id: &str) -> u16 {
    let header = format!("Last-Event-ID: {last_id}");
    match EventStream::open(node.address(Port::Http), "/watch?key=key", &[&header], TIMEOUT) {
        Ok(_) => 200,
        Err(OpenError::Refused(status, _)) => status,
        Err(OpenError::Connection(error)) => panic!("{error}"),
    }
}

/// Checks that every node refuses to resume a watch from this revision, once it has a leader.
fn assert_gone(cluster: &Cluster, revision: u64) {
    for node in &cluster.nodes {
        let status = || Some(watch_status(node, &revision.to_string())).filter(|it| *it != 503);
        assert_eq!(wait_for("a leader", status), 410);
    }
}

/// Returns whether the node is the Raft leader, which clients are not shown while it refuses them.
fn is_elected(node: &Node) -> bool {
    node.cluster_status().is_some_and(|status| status.leader.as_ref() == Some(&node.id))
}

/// Checks that a node which leads its own cluster serves nothing, and raises this alarm.
fn assert_suspended(node: &Node, alarm: &str) {
    wait_until("the node to lead", || is_elected(node));
    let mut client = node.resp();
    for command in [&["SET", "lock", "held", "NX"][..], &["GET", "key"]] {
        let reply = client.call(command).unwrap();
        assert!(matches!(&reply, Value::Error(text) if text.contains("CLUSTERDOWN")), "{reply:?}");
    }
    assert_eq!(watch_status(node, "0"), 503);
    assert_eq!(node.readiness().unwrap(), "awaiting_peers");
    assert!(!node.leads());
    node.wait_for_alarm(alarm, true);
}

/// Waits until the running nodes are the voters of one cluster, and checks the test key there.
fn assert_one_cluster(cluster: &Cluster, value: &str) {
    let running: Vec<_> = cluster.nodes.iter().filter(|node| node.is_running()).collect();
    wait_for("one ready cluster", || {
        let is_ready = |node: &Node| node.readiness().is_some_and(|code| code == "ready");
        let views = running.iter().map(|node| node.cluster_status().filter(|_| is_ready(node)));
        let views: Vec<_> = views.collect::<Option<_>>()?;
        let ids: BTreeSet<_> = views.iter().map(|view| &view.cluster).collect();
        let is_complete = views.iter().all(|view| {
            let voters = view.members.iter().filter(|member| member.voter);
            !view.change_in_progress && voters.count() >= running.len()
        });
        (ids.len() == 1 && is_complete).then_some(())
    });
    assert_eq!(cluster.run("GET key").text(), Some(value));
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn one_backup_restored_on_every_node_forms_one_cluster() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let file = backup(&cluster, "saved");
    for _ in 0..2 {
        let lost = cluster.put("key", "lost");
        cluster.nodes.iter_mut().for_each(|node| restore(&file, node));
        cluster.start_all();
        assert_one_cluster(&cluster, "saved");
        assert_gone(&cluster, lost);
        assert!(cluster.put("key", "new") > lost);
    }
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    assert_one_cluster(&cluster, "new");
}

#[needs("slow-tests")]
#[test]
fn restored_nodes_that_start_one_at_a_time_wait_for_a_majority() {
    let (source, mut cluster) = (Cluster::start(1, &[]), Cluster::stopped(3, &[DEFAULT_TIMEOUT]));
    let file = backup(&source, "saved");
    for node in &mut cluster.nodes {
        restore(&file, node);
        node.start();
        assert_suspended(node, "awaiting_peers");
        node.kill();
    }
    cluster.nodes[0].start();
    assert_suspended(&cluster.nodes[0], "awaiting_peers");
    cluster.nodes[1].start();
    assert_one_cluster(&cluster, "saved");
    cluster.put("key", "new");
    // C was restored last, and would rank first if the others had not formed a cluster.
    cluster.nodes[2].start();
    assert_one_cluster(&cluster, "new");

    // A member that is restored again neither serves nor drops the backup.
    restore(&file, &mut cluster.nodes[0]);
    cluster.nodes[0].start();
    assert_suspended(&cluster.nodes[0], "split_cluster");
}

#[needs("slow-tests")]
#[test]
fn restored_node_admits_named_peers_that_are_empty_or_join() {
    let source = Cluster::start(1, &[]);
    let file = backup(&source, "saved");
    for joins in [false, true] {
        let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
        restore(&file, &mut cluster.nodes[0]);
        cluster.nodes[0].start();
        assert_suspended(&cluster.nodes[0], "awaiting_peers");
        let endpoint = cluster.nodes[0].endpoint();
        for node in cluster.nodes.iter_mut().skip(1).filter(|_| joins) {
            node.set_flags(&["--join", &endpoint]);
        }
        cluster.start_all();
        assert_one_cluster(&cluster, "saved");
    }
}

#[needs("slow-tests")]
#[test]
fn nodes_with_different_backups_do_not_serve_until_one_is_chosen() {
    let (source, mut cluster) = (Cluster::start(1, &[]), Cluster::stopped(3, &[DEFAULT_TIMEOUT]));
    for (node, value) in cluster.nodes.iter_mut().zip(["first", "second", "third"]) {
        restore(&backup(&source, value), node);
    }
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| assert_suspended(node, "split_cluster"));
    cluster.nodes[0].wipe();
    cluster.nodes[2].wipe();
    cluster.start_all();
    assert_one_cluster(&cluster, "second");
}

#[needs("slow-tests")]
#[test]
fn recovered_node_does_not_serve_beside_the_old_majority() {
    let mut cluster = Cluster::start(3, &[DEFAULT_TIMEOUT]);
    cluster.put("key", "kept");
    cluster.assert_converged();
    recover(&mut cluster.nodes[0]);
    let lost = cluster.put("key", "lost");
    cluster.nodes[0].start();
    assert_suspended(&cluster.nodes[0], "split_cluster");
    assert_ne!(cluster.leader(), 0);

    cluster.nodes[1..].iter_mut().for_each(Node::wipe);
    cluster.start_all();
    assert_one_cluster(&cluster, "kept");
    assert_gone(&cluster, lost);
}

#[needs("slow-tests")]
#[test]
fn restore_needs_a_majority_of_the_last_voters_whatever_the_flags_list() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    // Only the data directories know that D has replaced C.
    let file = backup(&cluster, "saved");
    let added = cluster.join(0, &[]);
    cluster.nodes[2].kill();
    cluster.nodes[0].admin("remove", "C");
    cluster.put("key", "lost");
    cluster.assert_converged();
    cluster.kill_all();
    for at in [0, added] {
        let Node { id, data_dir, .. } = &cluster.nodes[at];
        let (file, dir) = (file.to_str().unwrap(), data_dir.to_str().unwrap());
        let line = ["restore", file, "--replace", "--node-id", id, "--data-dir", dir];
        // A repeated command finds no old log, and keeps what the first one has found.
        (0..2).for_each(|_| drop(cli(&line).unwrap()));
    }
    [0, added].into_iter().for_each(|at| cluster.nodes[at].start());
    assert_one_cluster(&cluster, "saved");
    wait_until("the file's deletion", || !cluster.nodes[0].data_dir.join("PEERS").exists());
}

#[needs("slow-tests")]
#[test]
fn restored_node_with_join_does_not_serve_alone() {
    let (source, mut cluster) = (Cluster::start(1, &[]), Cluster::stopped(2, &[DEFAULT_TIMEOUT]));
    let endpoints = [cluster.nodes[1].endpoint(), cluster.nodes[0].endpoint()];
    for (node, other) in cluster.nodes.iter_mut().zip(&endpoints) {
        node.set_flags(&["--join", other]);
    }
    restore(&backup(&source, "saved"), &mut cluster.nodes[0]);
    cluster.nodes[0].start();
    assert_suspended(&cluster.nodes[0], "awaiting_peers");
    cluster.start_all();
    assert_one_cluster(&cluster, "saved");
}

#[needs("slow-tests")]
#[test]
fn clusters_that_have_served_apart_keep_their_data_and_stop_serving() {
    let (source, mut cluster) = (Cluster::start(1, &[]), Cluster::stopped(3, &[DEFAULT_TIMEOUT]));
    let file = backup(&source, "saved");
    for at in 0..3 {
        restore(&file, &mut cluster.nodes[at]);
        cluster.nodes[at].set_flags(&[]);
        cluster.nodes[at].start();
        cluster.put("key", &at.to_string());
        cluster.nodes[at].kill();
    }
    // An older release leaves no such file. Its node serves until it finds a second cluster.
    for node in &cluster.nodes[..2] {
        std::fs::remove_file(node.data_dir.join("RESTORED")).ok();
    }
    cluster.connect_directly(&[]);
    cluster.nodes[0].start();
    assert_one_cluster(&cluster, "0");
    cluster.start_all();
    assert_suspended(&cluster.nodes[2], "split_cluster");
    cluster.nodes.iter().for_each(|node| node.wait_for_alarm("split_cluster", true));
    let has_stopped = |at: &usize| cluster.nodes[*at].has_alarm("awaiting_peers") == Some(true);
    let stopped = wait_for("a node to stop serving", || (0..2).find(has_stopped));
    assert_suspended(&cluster.nodes[stopped], "awaiting_peers");

    cluster.nodes[1 - stopped].wipe();
    cluster.nodes[2].wipe();
    cluster.start_all();
    assert_one_cluster(&cluster, &stopped.to_string());
}

#[needs("slow-tests")]
#[test]
fn positions_and_versions_from_before_a_restore_are_refused() {
    let mut cluster = Cluster::start(1, &[]);
    let get = |node: &Node, path| -> Json {
        serde_json::from_slice(&http_get(node.http, path).unwrap().1).unwrap()
    };
    let file = backup(&cluster, "saved");
    let mut old = vec![get(&cluster.nodes[0], "/kv")["revision"].as_u64().unwrap()];
    for _ in 0..2 {
        let lost = cluster.put("key", "lost");
        old.push(lost);
        restore(&file, &mut cluster.nodes[0]);
        cluster.start_all();
        let node = &cluster.nodes[0];
        node.wait_for_readiness(true);
        let listed = get(node, "/kv")["revision"].as_u64().unwrap();
        assert_eq!(watch_status(node, &listed.to_string()), 200);
        cluster.put("key", "new");
        let ahead = listed + 1_000_000;
        for revision in old.iter().chain([&ahead]) {
            assert_eq!(watch_status(node, &revision.to_string()), 410, "{revision}");
            assert_eq!(watch_status(node, &format!("{revision}.0")), 410, "{revision}");
        }
        let mut client = Http::connect_within(node.http, TIMEOUT).unwrap();
        let condition = format!("If-Match: \"{lost}\"");
        assert_eq!(client.call("DELETE", "/kv/key", &[&condition], b"").unwrap().0, 412);
    }
    // A restarted node and a joined one load the first snapshot too.
    cluster.nodes[0].restart();
    cluster.leader();
    cluster.join(0, &[]);
    old.into_iter().for_each(|revision| assert_gone(&cluster, revision));
}

#[needs("slow-tests")]
#[test]
fn old_voters_stop_for_good_only_if_the_recovery_fences_them() {
    let mut cluster = Cluster::ready(2, &[DEFAULT_TIMEOUT]);
    let [trial, survivor] = [0, 0].map(|via| cluster.join(via, &["--learner"]));
    cluster.put("key", "kept");
    cluster.assert_converged();
    recover(&mut cluster.nodes[trial]);
    cluster.nodes[trial].set_flags(&[]);
    cluster.nodes[trial].start();
    cluster.nodes[trial].wait_for_alarm("split_cluster", true);
    cluster.nodes[0].wait_for_readiness(true);

    cluster.kill_all();
    let dir = cluster.nodes[survivor].data_dir.to_str().unwrap();
    cli(&["recover", "--yes", "--fence-old-cluster", "--data-dir", dir]).unwrap();
    cluster.nodes[survivor].set_flags(&[]);
    [survivor, 0].into_iter().for_each(|at| cluster.nodes[at].start());
    wait_until("the marker", || cluster.nodes[0].data_dir.join("SUPERSEDED").exists());
    assert_eq!(cluster.nodes[survivor].read("key"), "kept");
    cluster.nodes[survivor].wait_for_alarm("split_cluster", false);

    cluster.kill_all();
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    assert_superseded(&mut cluster.nodes[..2]);
}

#[test]
#[ignore = "long"]
fn restored_cluster_fences_from_any_member_at_any_address() {
    let mut old = Cluster::ready(1, &[]);
    let file = backup(&old, "kept");
    old.kill_all();
    let mut new = Cluster::stopped(1, &[]);
    let (file, dir) = (file.to_str().unwrap(), new.nodes[0].data_dir.to_str().unwrap());
    cli(&["restore", file, "--fence-old-cluster", "--node-id=A", "--data-dir", dir]).unwrap();
    new.start_all();
    (0..2).for_each(|_| _ = new.join(0, &[]));
    new.nodes[0].kill();
    old.start_all();
    assert_superseded(&mut old.nodes);
}

#[needs("slow-tests")]
#[test]
fn later_of_two_fencing_restores_stops_the_other_that_the_old_node_names() {
    let old = Cluster::ready(1, &[]);
    let file = backup(&old, "kept");
    let [mut first, second] = [(); 2].map(|()| {
        let mut new = Cluster::stopped(1, &[]);
        let (file, dir) = (file.to_str().unwrap(), new.nodes[0].data_dir.to_str().unwrap());
        cli(&["restore", file, "--fence-old-cluster", "--node-id=A", "--data-dir", dir]).unwrap();
        new.start_all();
        new.nodes[0].wait_for_write();
        new
    });
    second.nodes[0].wait_for_alarm("split_cluster", true);
    assert_superseded(&mut first.nodes);
    second.nodes[0].wait_for_write();
}

/// Checks that a cluster refuses clients, and still has its data.
fn assert_superseded(nodes: &mut [Node]) {
    for node in &*nodes {
        node.wait_for_alarm("superseded", true);
        assert_eq!(node.readiness().unwrap(), "superseded");
        let reply = node.say("SET lock held NX");
        assert!(reply.contains("CLUSTERDOWN"), "{reply}");
    }
    recover(&mut nodes[0]);
    nodes[0].set_flags(&[]);
    nodes[0].start();
    assert_eq!(nodes[0].read("key"), "kept");
}

#[needs("slow-tests")]
#[test]
fn archive_restores_the_replacement_unless_its_parent_has_written_later() {
    restore_from_archive_of_parent_and_replacement(true);
}

#[needs("slow-tests")]
#[test]
fn archive_asks_for_the_cluster_if_the_parent_has_archived_only_after_its_replacement() {
    restore_from_archive_of_parent_and_replacement(false);
}

fn restore_from_archive_of_parent_and_replacement(parent_archives_first: bool) {
    let dir = tempfile::tempdir().unwrap();
    let [archive, last] = ["archive", "last"].map(|it| dir.path().join(it).display().to_string());
    let archive_a_write = |cluster: &Cluster| {
        let (version, node) = (cluster.put("key", "later"), &cluster.nodes[0]);
        let id = node.cluster_status().unwrap().cluster.unwrap();
        wait_until("the upload", || {
            let _ = std::fs::remove_dir_all(&last);
            let target = ["--cluster", &id, "--node-id=A", "--data-dir", &last, "--json"];
            let report = cli(&[&["restore", &archive], &target[..]].concat()).unwrap_or_default();
            let report: Json = serde_json::from_str(&report).unwrap_or_default();
            report["backup"]["index"].as_u64() >= Some(version)
        });
        id
    };
    let mut old = Cluster::ready(1, &["--archive", &archive]);
    let file = backup(&old, "saved");
    archive_a_write(&old);
    old.kill_all();
    if !parent_archives_first {
        std::fs::remove_dir_all(&archive).unwrap();
    }
    let mut new = Cluster::stopped(1, &["--archive", &archive]);
    let (file, data) = (file.to_str().unwrap(), new.nodes[0].data_dir.to_str().unwrap());
    cli(&["restore", file, "--fence-old-cluster", "--node-id=A", "--data-dir", data]).unwrap();
    new.start_all();
    let successor = archive_a_write(&new);
    new.kill_all();
    old.start_all();
    let parent = archive_a_write(&old);
    old.kill_all();
    std::fs::remove_dir_all(&last).unwrap();
    let refusal = cli(&["restore", &archive, "--node-id=A", "--data-dir", &last]).unwrap_err();
    assert!([&parent, &successor, "--cluster"].iter().all(|it| refusal.contains(it)), "{refusal}");
    new.start_all();
    archive_a_write(&new);
    std::fs::remove_dir_all(&last).unwrap();
    let report = cli(&["restore", &archive, "--node-id=A", "--data-dir", &last]).unwrap();
    assert!(report.contains(&format!("from cluster {successor}")), "{report}");
}
