//! Shards: wrong flags, lost groups, and the shard map while a shard is down.

use std::path::Path;
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    DEFAULT_TIMEOUT, Host, Node, assert_says, cli, free_port, program, refusal, run_to_end,
    wait_until,
};
use raftkv_test_support::releases::Release;

use super::tools::get;

fn wait_for_redirect(from: &Node, key: &str, to: &Node) {
    let is_redirected = || from.say(&format!("GET {key}")).ends_with(&format!(":{}", to.resp));
    wait_until("a redirect", is_redirected);
}

/// Waits until the `SHARDS` file of `node` has the gRPC port of `other`.
fn wait_for_stored_address(node: &Node, other: &Node) {
    let port = String::from_iter(format!(":{}", other.grpc).bytes().map(|it| format!("{it:02x}")));
    wait_until("the address on disk", || {
        std::fs::read_to_string(node.data_dir.join("SHARDS")).is_ok_and(|it| it.contains(&port))
    });
}

#[test]
fn contradictory_flags_are_refused() {
    let node = &mut Sharded::stopped(2, 1, &[]).all.nodes[0];
    for (flags, expected) in [
        ("--shard=0", "needs --shards"),
        ("--shards=2 --shard=2", "from 0 to 1"),
        ("--shards=2 --shard=0", "no node of shard 1"),
        ("--shards=2 --shard=0 --shard-peers=B=localhost:1", "SHARD:ID=HOST:PORT"),
        ("--shards=2 --shard=0 --shard-peers=1:A=localhost:1", "lists node A in shard 1"),
        ("--shards=2 --shard=0 --shard-peers=0:B=localhost:1,1:B=localhost:2", "names B twice"),
        ("--shards=2 --shard=0 --shard-peers=1:B=localhost:1 --routing=forward", "not available"),
        ("--shards=2 --shard=0 --shard-peers=1:B=b:1 --resp-peers=C=c:1", "--shard-peers does not"),
    ] {
        node.set_flags(&Vec::from_iter(flags.split(' ')));
        assert_says(&refusal(node.command()), expected);
    }
}

#[test]
fn all_shards_share_the_lists_of_client_addresses() {
    let lists = ["--resp-peers=A=a:17001,B=b:17002", "--http-peers=A=http://a:1,B=http://b:2"];
    let sharded = Sharded::ready(2, 1, &lists);
    for node in &sharded.all.nodes {
        let slots = node.run("CLUSTER SLOTS");
        assert!(slots.mentions(17_001) && slots.mentions(17_002), "{slots:?}");
    }
}

#[test]
fn groups_with_different_counts_serve_only_once_corrected() {
    let mut sharded = Sharded::stopped(3, 1, &[]);
    let peers = sharded.peers_flag();
    sharded.all.nodes[1].set_flags(&["--shards=2", "--shard=1", peers.rsplit_once(',').unwrap().0]);
    sharded.all.start_all();
    for node in &sharded.all.nodes {
        node.wait_for_log("the shard counts differ");
        assert_eq!(node.readiness().unwrap(), "shard_conflict");
    }
    assert_says(&sharded.resp(0).say(&format!("SET {} 1", sharded.key(0))), "counts differ");
    sharded.kill(1);
    sharded.connect(&[]);
    sharded.start_all();
    assert_eq!(sharded.resp(1).say(&format!("SET {} 1", sharded.key(1))), "OK");
}

#[needs("slow-tests")]
#[test]
fn data_is_never_served_with_other_slots() {
    let mut sharded = Sharded::ready(2, 1, &[]);
    let node = &mut sharded.all.nodes[0];
    node.kill();
    node.set_flags(&[]);
    for _ in 0..2 {
        assert_says(&refusal(node.command()), "belongs to shard 0 of 2");
        // The log alone must do.
        let _ = std::fs::remove_file(node.data_dir.join("SHARDS"));
    }
    node.wipe();
    node.start();
    node.wait_for_write();
    node.kill();
    sharded.connect(&[]);
    assert_says(&refusal(sharded.all.nodes[0].command()), "belongs to an unsharded cluster");
}

#[needs("slow-tests")]
#[test]
fn lost_shard_is_replaced_only_on_request_and_its_old_group_stops() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, first) =
        (sharded.key(1), format!("--shard-peers=0:A=127.0.0.1:{}", sharded.all.nodes[0].grpc));
    sharded.all.add_node(Host::default(), &["--shards=2", "--shard=1", &first]);
    let [a, old, new] = &mut sharded.all.nodes[..] else { unreachable!() };
    new.start();
    new.wait_for_log("that group still runs");
    assert_eq!(old.say(&format!("SET {key} 1")), "OK");
    let lost = old.cluster_status().unwrap().cluster.unwrap();
    old.kill();
    new.wait_for_log(&format!("--replace-shard-group {lost}"));
    assert_eq!(new.readiness().unwrap(), "shard_conflict");
    new.add_flag(&format!("--replace-shard-group={lost}"));
    new.restart();
    new.wait_for_readiness(true);
    wait_for_redirect(a, &key, new);
    old.start();
    old.wait_for_log("has replaced this one");
    assert_says(&old.say(&format!("GET {key}")), "CLUSTERDOWN");
    assert_says(&old.say("INFO replication"), "role:slave");
    assert_eq!(new.say(&format!("SET {key} 2")), "OK");
}

#[needs("slow-tests")]
#[test]
fn new_owner_stops_the_old_group_while_the_other_shards_are_down() {
    new_owner_stops_the_old_group(&program());
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn upgraded_owner_stops_an_old_group_of_the_latest_release() {
    new_owner_stops_the_old_group(&Release::latest().program());
}

fn new_owner_stops_the_old_group(first_program: &str) {
    let mut sharded = Sharded::stopped(2, 1, &[DEFAULT_TIMEOUT]);
    sharded.all.nodes.iter_mut().for_each(|node| node.program = first_program.into());
    sharded.start_all();
    let (key, first) =
        (sharded.key(1), format!("--shard-peers=0:A=127.0.0.1:{}", sharded.all.nodes[0].grpc));
    sharded.all.add_node(Host::default(), &["--shards=2", "--shard=1", &first, "--replace-shard"]);
    let [a, old, new] = &mut sharded.all.nodes[..] else { unreachable!() };
    wait_for_redirect(a, &key, old);
    old.kill();
    new.start();
    new.wait_for_readiness(true);
    wait_for_stored_address(new, old);
    a.kill();
    new.restart();
    old.start();
    old.wait_for_log("has replaced this one");
    assert_says(&old.say(&format!("GET {key}")), "CLUSTERDOWN");
    assert_eq!(new.say(&format!("SET {key} 2")), "OK");
}

#[needs("slow-tests")]
#[test]
fn old_groups_stop_after_every_shard_was_replaced() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (keys, cluster) = ([sharded.key(0), sharded.key(1)], &mut sharded.all);
    for (shard, key) in keys.iter().enumerate() {
        let (old, peer) = (&cluster.nodes[shard], &cluster.nodes[shard + 1]);
        wait_for_redirect(peer, key, old);
        let peers = format!("--shard-peers={}:{}=127.0.0.1:{}", 1 - shard, peer.id, peer.grpc);
        let flags = ["--shards=2", &format!("--shard={shard}"), &peers, "--replace-shard"];
        let new = cluster.add_node(Host::default(), &flags);
        cluster.nodes[shard].kill();
        cluster.nodes[new].start();
        cluster.nodes[new].wait_for_readiness(true);
        wait_for_stored_address(&cluster.nodes[new], &cluster.nodes[shard]);
    }
    for (shard, key) in keys.iter().enumerate() {
        cluster.nodes[shard].start();
        cluster.nodes[shard].wait_for_log("has replaced this one");
        assert_eq!(cluster.nodes[shard + 2].say(&format!("SET {key} 2")), "OK");
    }
}

#[needs("slow-tests")]
#[test]
fn restore_of_all_shards_stops_a_replacement_that_began_after_the_backup() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let backup = sharded.all.dir().join("backup");
    let backup = backup.to_str().unwrap();
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    a.cli(&["backup", backup]).unwrap();
    b.wipe();
    b.grpc = free_port();
    let peers = format!("--shard-peers=0:A=127.0.0.1:{}", a.grpc);
    b.set_flags(&["--shards=2", "--shard=1", &peers, "--replace-shard"]);
    b.start();
    b.wait_for_readiness(true);
    wait_for_stored_address(a, b);
    let mut restored = Sharded::stopped(2, 1, &[DEFAULT_TIMEOUT]);
    restore(backup, &restored.all.nodes, &["--fence-old-cluster"]);
    restored.start_all();
    b.wait_for_log("has replaced this one");
}

/// Restores the first shards of a backup, one on each node.
fn restore(backup: &str, nodes: &[Node], flags: &[&str]) {
    for (shard, node) in nodes.iter().enumerate() {
        let (id, shard) = (format!("--node-id={}", node.id), format!("--shard={shard}"));
        let dir = node.data_dir.to_str().unwrap();
        cli(&[&["restore", backup, &id, &shard, "--data-dir", dir], flags].concat()).unwrap();
    }
}

/// Returns a stopped deployment that is a copy, and a restore from a backup of its source. Two of
/// the restored shards serve; the third is stopped, and has the gRPC address of the copy's.
fn restore_older_than_the_deployment() -> (Sharded, Sharded) {
    let mut live = Sharded::ready(3, 1, &[DEFAULT_TIMEOUT]);
    let backup = live.all.dir().join("backup");
    let backup = backup.to_str().unwrap();
    live.all.nodes[0].cli(&["backup", backup]).unwrap();
    live.all.nodes.iter_mut().for_each(Node::wipe);
    restore(backup, &live.all.nodes, &[]);
    live.start_all();
    live.all.nodes[..2].iter().for_each(|it| wait_for_stored_address(&live.all.nodes[2], it));
    live.all.kill_all();
    let mut new = Sharded::stopped(3, 1, &[]);
    new.all.nodes[2].grpc = live.all.nodes[2].grpc;
    new.connect(&[DEFAULT_TIMEOUT]);
    restore(backup, &new.all.nodes, &["--fence-old-cluster"]);
    new.all.nodes[..2].iter_mut().for_each(Node::start);
    for (node, shard) in new.all.nodes.iter().zip(0..2) {
        wait_until("a write", || node.say(&format!("SET {} 1", live.key(shard))) == "OK");
    }
    (live, new)
}

fn assert_pauses_after_restart(node: &mut Node, write: &str) {
    node.kill();
    node.start();
    wait_until("the refusal", || {
        let reply = node.say(write);
        assert_ne!(reply, "OK");
        reply.contains("stop that group or this one")
    });
}

#[needs("slow-tests")]
#[test]
fn all_members_pause_for_the_owner_that_a_mapped_shard_has_named() {
    let (mut live, mut new) = restore_older_than_the_deployment();
    let (set, peers) = (format!("SET {} 1", live.key(0)), new.peers_flag());
    let [old, _, late] = &mut live.all.nodes[..] else { unreachable!() };
    // Without its map, the late shard names no owner at first.
    std::fs::remove_file(late.data_dir.join("SHARDS")).unwrap();
    late.start();
    wait_for_stored_address(&new.all.nodes[0], late);
    new.all.join(0, &["--shards=3", "--shard=0", &peers]);
    let [first, _, _, absent] = &mut new.all.nodes[..] else { unreachable!() };
    wait_for_stored_address(absent, late);
    absent.kill();
    old.start();
    wait_for_stored_address(first, old);
    late.kill();
    assert_pauses_after_restart(first, &set);
    absent.start();
    absent.wait_for_log("stop that group or this one");
}

#[needs("slow-tests")]
#[test]
fn shard_from_a_backup_older_than_the_deployment_pauses_while_the_lost_group_is_back() {
    let (mut live, mut new) = restore_older_than_the_deployment();
    let (set, get) = (format!("SET {} 1", live.key(0)), format!("GET {}", live.key(2)));
    let [new, _, third] = &mut new.all.nodes[..] else { unreachable!() };
    let [old, _, late] = &mut live.all.nodes[..] else { unreachable!() };
    late.start();
    new.wait_for_log("to join that copy");
    assert_says(&new.say(&get), "does not know the nodes of shard 2");
    assert_eq!(new.say(&set), "OK");
    let status = || new.cli(&["cluster", "status", "--shard=0"]).unwrap_or_default();
    wait_until("the verdict", || status().contains("Serving. Node A"));
    wait_for_stored_address(new, old);
    late.kill();
    old.start();
    new.wait_for_log("stop that group or this one");
    assert_says(&new.say(&set), "CLUSTERDOWN");
    new.wait_for_log(&format!("address=\"127.0.0.1:{}", old.grpc));
    wait_until("a write", || old.say(&set) == "OK");
    assert_pauses_after_restart(new, &set);
    old.kill();
    wait_until("a write", || new.say(&set) == "OK");
    // With all its shards, the restored deployment is a separate one, even after a restart.
    third.start();
    wait_for_stored_address(new, third);
    third.kill();
    new.kill();
    for node in [old, new] {
        node.start();
        wait_until("a write", || node.say(&set) == "OK");
    }
}

#[needs("slow-tests")]
#[test]
fn empty_replacement_stops_the_old_group_only_once_it_has_the_users() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, peers, cluster) = (sharded.key(0), sharded.peers_flag(), &mut sharded.all);
    let second = format!("--shard-peers=1:B=127.0.0.1:{}", cluster.nodes[1].grpc);
    cluster.join(1, &["--shards=2", "--shard=1", &peers]);
    cluster.add_node(Host::default(), &["--shards=2", "--shard=0", &second, "--replace-shard"]);
    let [old, b, c, new] = &mut cluster.nodes[..] else { unreachable!() };
    assert_eq!(old.say("ACL SETUSER app on >pw"), "OK");
    // Without a quorum, shard 1 answers polls but cannot read the users.
    c.kill();
    b.wait_for_readiness(false);
    old.kill();
    new.start();
    wait_for_stored_address(new, old);
    old.start();
    // Several polls of the former owner pass before this alarm.
    old.wait_for_alarm("shard_unreachable", true);
    assert_says(&new.say(&format!("SET {key} 1")), "LOADING");
    assert_eq!(old.say(&format!("SET {key} 1")), "OK");
    c.start();
    old.wait_for_log("has replaced this one");
    wait_until("a write", || new.say(&format!("SET {key} 2")) == "OK");
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(run_to_end(Command::new("cp").arg("-rT").args([from, to])).status.success());
}

fn recover(node: &Node) {
    cli(&["recover", "--yes", "--data-dir", node.data_dir.to_str().unwrap()]).unwrap();
}

#[needs("slow-tests")]
#[test]
fn recovered_shards_list_a_shard_that_is_down() {
    let mut sharded = Sharded::ready(3, 1, &[DEFAULT_TIMEOUT]);
    let (key, cluster) = (sharded.key(2), &mut sharded.all);
    wait_for_stored_address(&cluster.nodes[0], &cluster.nodes[2]);
    cluster.kill_all();
    for node in &mut cluster.nodes[..2] {
        recover(node);
        node.add_flag("--replace-shard");
        node.start();
    }
    wait_for_redirect(&cluster.nodes[0], &key, &cluster.nodes[2]);
}

#[test]
fn recovered_replacement_finds_a_shard_whose_listed_address_is_outdated() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let key = sharded.key(1);
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    wait_for_stored_address(b, a);
    b.kill();
    recover(b);
    b.grpc = free_port();
    let peers = format!("--shard-peers=0:A=127.0.0.1:{}", free_port());
    b.set_flags(&["--shards=2", "--shard=1", &peers, "--replace-shard"]);
    b.start();
    wait_until("a write", || b.say(&format!("SET {key} 1")) == "OK");
}

#[needs("slow-tests")]
#[test]
fn recovered_replacement_asks_the_live_shards_before_it_believes_a_copy() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, mut copy) = (sharded.key(1), Sharded::stopped(2, 1, &[DEFAULT_TIMEOUT]));
    wait_for_stored_address(&sharded.all.nodes[1], &sharded.all.nodes[0]);
    sharded.all.kill_all();
    for (live, copy) in sharded.all.nodes.iter().zip(&copy.all.nodes) {
        copy_directory(&live.data_dir, &copy.data_dir);
        recover(copy);
    }
    sharded.start_all();
    let map = || get(sharded.all.nodes[0].http, "/shards");
    wait_until("A to reach B", || map()["shards"][1]["leader"] == "B");
    copy.all.nodes[1].add_flag("--replace-shard");
    copy.all.start_all();
    copy.all.nodes[1].wait_for_log("that group still runs");
    assert_eq!(sharded.resp(1).say(&format!("SET {key} 1")), "OK");
}

#[needs("slow-tests")]
#[test]
fn rehearsed_replacement_at_a_live_address_displaces_no_owner() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (key, cluster) = (sharded.key(1), &mut sharded.all);
    wait_for_stored_address(&cluster.nodes[0], &cluster.nodes[1]);
    cluster.kill_all();
    // The copy of A gets a port of its own, but the copy of B runs at the live B's address.
    let live_port = std::mem::replace(&mut cluster.nodes[0].grpc, free_port());
    sharded.connect(&[DEFAULT_TIMEOUT]);
    let cluster = &mut sharded.all;
    let live = Vec::from_iter(cluster.nodes.iter().map(|it| it.data_dir.with_extension("live")));
    for (node, live) in cluster.nodes.iter_mut().zip(&live) {
        copy_directory(&node.data_dir, live);
        recover(node);
        node.start();
    }
    let [a, b] = &mut cluster.nodes[..] else { unreachable!() };
    a.wait_for_readiness(true);
    b.wait_for_readiness(true);
    for node in [&mut *a, &mut *b] {
        node.wipe();
        node.add_flag("--replace-shard");
        node.start();
        node.wait_for_readiness(true);
    }
    wait_for_stored_address(b, a);
    a.grpc = live_port;
    sharded.connect(&[DEFAULT_TIMEOUT]);
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    let start_live = |node: &mut Node, live| {
        node.wipe();
        std::fs::rename(live, &node.data_dir).unwrap();
        node.start();
    };
    // The copy of B is silent at first, so that the refusal below can only be due to its answer.
    b.pause();
    start_live(a, &live[0]);
    a.wait_for_readiness(true);
    wait_for_redirect(a, &key, b);
    b.resume();
    wait_until("a refusal", || a.say(&format!("GET {key}")).contains("does not know the nodes"));
    start_live(b, &live[1]);
    wait_for_redirect(a, &key, b);
    wait_until("a write", || b.say(&format!("SET {key} 1")) == "OK");
}

#[needs("slow-tests")]
#[test]
fn restarted_and_new_nodes_know_a_shard_that_is_down() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let (keys, peers) = ([sharded.key(0), sharded.key(1)], sharded.peers_flag());
    let [a, b] = &mut sharded.all.nodes[..] else { unreachable!() };
    b.kill();
    a.wait_for_alarm("shard_unreachable", true);
    a.restart();
    a.wait_for_readiness(true);
    assert_eq!(a.say(&format!("SET {} 1", keys[0])), "OK");
    sharded.all.join(0, &["--shards=2", "--shard=0", &peers]);
    let [a, b, joined] = &sharded.all.nodes[..] else { unreachable!() };
    joined.wait_for_readiness(true);
    [a, joined].into_iter().for_each(|node| wait_for_redirect(node, &keys[1], b));
}

#[test]
fn node_cannot_join_another_shard_than_its_flags_name() {
    let mut sharded = Sharded::ready(2, 1, &[]);
    let peers = sharded.peers_flag();
    for flags in [&["--shards=2", "--shard=1", &peers][..], &[]] {
        let at = sharded.all.add_joiner(0, flags);
        assert_says(&refusal(sharded.all.nodes[at].command()), "shard 0 of 2");
        assert_eq!(sharded.all.nodes[0].cluster_status().unwrap().members.len(), 1);
    }
}
