//! The same flags on every node: founding, growing, scaling and lost disks.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::Command;

use raftkv_storage::members::ClusterStatus;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::{
    ALLOW_UNLISTED_VOTERS, Cluster, DEFAULT_TIMEOUT, Host, Node, Port, Process, assert_says, cli,
    program, run_to_end, wait_for, wait_until,
};
use tonic::service::Routes;
use tonic::transport::Server;

use super::{assert_members, assert_refused, start_and_exit};
use crate::deployment::relay::Relay;

/// Returns stopped nodes without flags. Their tests wait for elections after starts and wipes.
fn nodes(count: usize) -> Cluster {
    let mut cluster = Cluster::on(vec![Host::default(); count], tempfile::tempdir().unwrap());
    cluster.nodes.iter_mut().for_each(|node| node.add_flag(DEFAULT_TIMEOUT));
    cluster
}

fn peer_list(nodes: &[Node]) -> String {
    let entry = |node: &Node| format!("{}={}", node.id, node.address(Port::Grpc));
    nodes.iter().map(entry).collect::<Vec<_>>().join(",")
}

fn join_list(nodes: &[Node]) -> String {
    nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(",")
}

fn set_flags(cluster: &mut Cluster, flags: &[&str]) {
    cluster.nodes.iter_mut().for_each(|node| node.set_flags(flags));
}

fn probe(node: &Node, path: &str) -> String {
    let body = http_get(node.http, path).map(|(_, body)| body).unwrap_or_default();
    String::from_utf8(body).unwrap()
}

/// Founds a cluster and writes a key.
fn found(cluster: &mut Cluster, voters: &str) {
    cluster.start_all();
    assert_members(cluster, voters, "");
    cluster.put("key", "kept");
    cluster.settle();
}

fn restart_empty(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::wipe);
    nodes.iter_mut().for_each(Node::start);
}

#[needs("slow-tests")]
#[test]
fn wiped_founders_find_the_nodes_that_their_list_does_not_name() {
    let mut cluster = nodes(5);
    let peers = peer_list(&cluster.nodes[..3]);
    set_flags(&mut cluster, &["--grpc-peers", &peers, "--auto-join"]);
    found(&mut cluster, "ABCDE");
    restart_empty(&mut cluster.nodes[..3]);
    for node in &cluster.nodes[..3] {
        node.wait_for_status("recovering", true);
    }
    assert!(!cluster.nodes.iter().any(Node::leads));
}

#[needs("slow-tests")]
#[test]
fn node_without_a_list_takes_voters_only_after_a_restart_with_one() {
    let mut cluster = nodes(3);
    let (peers, url) = (peer_list(&cluster.nodes), cluster.nodes[0].endpoint());
    cluster.nodes[0].host.variables.push((ALLOW_UNLISTED_VOTERS.to_owned(), "false".to_owned()));
    cluster.nodes[0].set_flags(&[]);
    cluster.nodes[0].start();
    cluster.put("key", "kept");
    cluster.nodes[1].set_flags(&["--join", &url]);
    assert_eq!(start_and_exit(&mut cluster.nodes[1], "name too few of the voters A, B"), Some(1));
    cluster.nodes[1].add_flag("--learner");
    cluster.nodes[1].start();
    cluster.nodes[1].wait_until_joined();
    assert_refused(&cluster.nodes[0], "promote", "B", "name too few");

    set_flags(&mut cluster, &["--grpc-peers", &peers, "--auto-join"]);
    cluster.nodes[0].restart();
    cluster.start_all();
    cluster.nodes[2].wait_until_joined();
    cluster.nodes[0].admin("promote", "B");
    assert_members(&cluster, "ABC", "");

    let first = &mut cluster.nodes[0];
    first.set_flags(&[]);
    let check = run_to_end(first.command().arg("--check"));
    assert_says(&String::from_utf8_lossy(&check.stderr), "too few of the cluster's 3 voters");
    first.kill();
    assert_eq!(start_and_exit(first, "too few of the cluster's 3 voters"), Some(2));
    first.set_flags(&["--grpc-peers", &peers]);

    cluster.kill_all();
    restart_empty(&mut cluster.nodes[..1]);
    cluster.nodes[0].wait_for_log("missing: B, C");
    cluster.start_all();
    assert_eq!(cluster.nodes[0].read("key"), "kept");
}

#[needs("slow-tests")]
#[test]
fn join_list_founds_a_cluster_without_a_silent_node_only_when_forced() {
    let mut cluster = nodes(3);
    let urls = join_list(&cluster.nodes);
    set_flags(&mut cluster, &["--join", &urls]);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.nodes[0].wait_for_log("raftkv force-start");
    cluster.nodes[0].force_start();
    cluster.put("key", "kept");
}

#[needs("slow-tests")]
#[test]
fn wiped_majority_waits_for_the_node_that_is_down() {
    let mut cluster = Cluster::ready(3, &["--election-timeout-ms=100"]);
    cluster.nodes[2].kill();
    restart_empty(&mut cluster.nodes[..2]);
    // The alarm takes far longer than a majority would wait.
    cluster.nodes[0].wait_for_log("missing: C");
    assert_says(&probe(&cluster.nodes[1], "/readyz"), "missing: C");
    assert_eq!(cluster.nodes[0].number("term"), 0);
    cluster.nodes[2].start();
    cluster.nodes[0].wait_for_status("recovering", true);
}

#[test]
#[ignore = "long"]
fn one_join_list_founds_a_cluster_only_if_all_its_nodes_are_empty() {
    let mut cluster = nodes(4);
    let urls = join_list(&cluster.nodes[..3]);
    set_flags(&mut cluster, &["--join", &urls]);
    found(&mut cluster, "ABCD");
    restart_empty(&mut cluster.nodes[..1]);
    assert_eq!(cluster.nodes[0].read("key"), "kept");

    cluster.kill_all();
    restart_empty(&mut cluster.nodes[..2]);
    for node in &cluster.nodes[..2] {
        wait_until("an offer", || probe(node, "/livez").contains(r#""may_found":true"#));
    }
    assert_eq!(cluster.nodes[0].readiness().unwrap(), "loading");
    restart_empty(&mut cluster.nodes[2..]);
    assert_members(&cluster, "ABCD", "");
}

#[needs("slow-tests")]
#[test]
fn every_node_of_a_join_list_says_that_the_archive_holds_data() {
    let mut cluster = nodes(2);
    let (urls, archive) = (join_list(&cluster.nodes), cluster.dir().join("archive"));
    let archive = archive.to_str().unwrap();
    set_flags(&mut cluster, &["--join", &urls, "--archive", archive]);
    found(&mut cluster, "AB");
    wait_until("a base", || cli(&["archive", "status", archive]).is_ok());
    restart_empty(&mut cluster.nodes);
    cluster.nodes.iter().for_each(|node| node.wait_for_log("--archive-restore"));
}

#[needs("slow-tests")]
#[test]
fn wiped_sole_founder_with_its_own_address_in_join_recovers() {
    let mut cluster = nodes(3);
    let url = cluster.nodes[0].endpoint();
    set_flags(&mut cluster, &["--join", &url]);
    found(&mut cluster, "ABC");
    restart_empty(&mut cluster.nodes[..1]);
    assert_eq!(cluster.nodes[0].read("key"), "kept");
}

#[needs("slow-tests")]
#[test]
fn both_lists_together_found_a_cluster() {
    let mut cluster = nodes(4);
    let (peers, url) = (peer_list(&cluster.nodes[..3]), cluster.nodes[0].endpoint());
    set_flags(&mut cluster, &["--grpc-peers", &peers, "--join", &url]);
    found(&mut cluster, "ABCD");
}

#[test]
fn later_node_logs_in_as_a_user_of_the_acl_file() {
    let mut cluster = nodes(2);
    let (peers, file) = (peer_list(&cluster.nodes[..1]), cluster.dir().join("users.acl"));
    fs::write(&file, "user default off\nuser admin on >secret ~* &* +@all\n").unwrap();
    let login = ["--user=admin", "--password=secret"];
    let flags = ["--grpc-peers", &peers, "--auto-join", "--aclfile", file.to_str().unwrap()];
    set_flags(&mut cluster, &[&flags[..], &login].concat());
    cluster.nodes[0].start();
    wait_until("the founder", || probe(&cluster.nodes[0], "/readyz").contains(r#""ready""#));
    cluster.nodes[1].start();
    wait_until("the second voter", || {
        let status = cluster.nodes[0].cli(&[&["cluster", "status", "--json"][..], &login].concat());
        status.is_ok_and(|status| status.matches(r#""voter":true"#).count() == 2)
    });
}

#[needs("slow-tests")]
#[test]
fn set_members_outlasts_a_member_that_seems_to_be_down() {
    let cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let (leader, log) = (cluster.settle(), cluster.dir().join("set-members.log"));
    let [kept, slow] = [leader, (leader + 1) % 3].map(|at| &cluster.nodes[at]);
    let list = [kept, slow].map(|node| peer_list(std::slice::from_ref(node))).join(",");
    slow.pause();
    let mut command = Command::new(program());
    command.args(["cluster", "set-members", &list, "--endpoint", &kept.endpoint()]);
    let mut process = Process::spawn(command.stderr(File::create(&log).unwrap()));
    wait_until("a refusal", || fs::read_to_string(&log).unwrap().contains("no live quorum"));
    slow.resume();
    assert!(wait_for("the end", || process.0.try_wait().unwrap()).success());
    wait_until("the removal", || kept.cluster_status().is_some_and(|it| it.members.len() == 2));
}

#[needs("slow-tests")]
#[test]
fn set_members_keeps_the_old_voters_until_the_new_ones_vote() {
    let mut cluster = nodes(5);
    let (old, new) = (peer_list(&cluster.nodes[..3]), peer_list(&cluster.nodes[2..]));
    set_flags(&mut cluster, &["--grpc-peers", &old, "--auto-join"]);
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    assert_members(&cluster, "ABC", "");
    let set_members = |node: &Node, timeout| node.cli(&["cluster", "set-members", &new, timeout]);
    wait_until("the wait for D and E", || {
        set_members(&cluster.nodes[0], "--timeout=0s").unwrap_err().contains("vote (D, E)")
    });
    let members = wait_for("the status", || cluster.nodes[0].cluster_status()).members;
    assert_eq!(members.iter().filter(|member| member.voter).count(), 3);
    cluster.nodes[3..].iter_mut().for_each(Node::start);
    assert_says(&set_members(&cluster.nodes[0], "--timeout=1m").unwrap(), "removed A, B");
}

#[needs("slow-tests")]
#[test]
fn set_members_names_a_dead_voter_that_stays_and_needs_a_leader() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    for (node, site) in cluster.nodes.iter_mut().zip(["east", "east", "west"]) {
        node.add_flag(&format!("--site={site}"));
    }
    cluster.start_all();
    cluster.settle();
    let has_sites = |it: ClusterStatus| it.members.iter().all(|member| member.site.is_some());
    wait_until("the sites", || cluster.nodes[0].cluster_status().is_some_and(has_sites));
    let (east, all) = (peer_list(&cluster.nodes[..2]), peer_list(&cluster.nodes));
    let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };
    let set_members = |list: &str| first.cli(&["cluster", "set-members", list, "--timeout=0s"]);
    third.kill();
    for (list, note) in [(&east, "cluster remove C"), (&all, "C is listed, but unreachable")] {
        wait_until(note, || set_members(list).is_ok_and(|it| it.contains(note)));
    }
    second.kill();
    wait_until("a failure", || set_members(&all).is_err_and(|it| it.contains("no leader")));
}

#[test]
fn founders_advertise_their_mapped_ports() {
    let (mut cluster, relay) = (nodes(2), Relay::default());
    let [a, b] = [0, 1].map(|at| relay.route(cluster.nodes[at].address(Port::Grpc)));
    set_flags(&mut cluster, &["--grpc-peers", &format!("A={a},B={b}"), "--auto-join"]);
    found(&mut cluster, "AB");
    let members = wait_for("the status", || cluster.nodes[0].cluster_status()).members;
    assert_eq!(members[1].addresses.grpc, b.to_string());
}

#[tokio::test]
async fn other_grpc_service_at_a_listed_address_does_not_lower_the_feature_level() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    let address = cluster.nodes[2].address(Port::Grpc);
    // A server without services answers every call with UNIMPLEMENTED.
    tokio::spawn(Server::builder().add_routes(Routes::default()).serve(address));
    let founding = tokio::task::spawn_blocking(move || {
        wait_for("the other service", || TcpStream::connect(address).ok());
        cluster.nodes[..2].iter_mut().for_each(Node::start);
        cluster.nodes[..2].iter().for_each(Node::force_start);
        cluster.put("key", "kept");
        let node = &cluster.nodes[cluster.leader()];
        node.wait_for_status("feature_level", node.number("supported_feature_level"));
    });
    founding.await.unwrap();
}

/// Changes the number of replicas as the Helm chart does.
fn scale(cluster: &mut Cluster, replicas: usize) {
    let peers = peer_list(&cluster.nodes[..replicas]);
    let set_members = |node: &Node| node.cli(&["cluster", "set-members", &peers]);
    set_members(&cluster.nodes[0]).unwrap();
    assert_says(&set_members(&cluster.nodes[0]).unwrap(), "already");
    // A removed node that restarts with its old flags stays out.
    for node in cluster.nodes[replicas..].iter_mut().filter(|node| node.is_running()) {
        node.wait_for_log("removed from the cluster, and waits");
        node.restart();
        wait_until("the wait", || node.log_of_this_run().contains("and waits"));
        assert_says(&probe(node, "/livez"), r#""status":"live","awaits_join":false"#);
        assert_eq!(node.readiness().unwrap(), "removed");
        node.kill();
    }
    set_flags(cluster, &["--grpc-peers", &peers, "--auto-join"]);
    cluster.nodes[..replicas].iter_mut().filter(|node| !node.is_running()).for_each(Node::start);
    assert_members(cluster, &"ABCDE"[..replicas], "");
}

#[test]
#[ignore = "long"]
fn replicas_go_up_down_and_up_with_retained_and_deleted_volumes() {
    let mut cluster = nodes(5);
    let peers = peer_list(&cluster.nodes[..3]);
    set_flags(&mut cluster, &["--grpc-peers", &peers, "--auto-join"]);
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    cluster.put("key", "kept");
    scale(&mut cluster, 5);
    // E never learns of its removal.
    cluster.nodes[4].kill();
    scale(&mut cluster, 3);
    scale(&mut cluster, 1);
    cluster.nodes[2].wipe();
    scale(&mut cluster, 5);
    cluster.assert_converged();
    assert!(cluster.nodes.iter().all(|node| node.read("key") == "kept"));

    let error = cluster.nodes[0].cli(&["cluster", "set-members", "Z=127.0.0.1:1"]).unwrap_err();
    assert_says(&error, "names no voter");
    let twice = format!("A={0},Z={0}", cluster.nodes[0].address(Port::Grpc));
    cluster.nodes[0].cli(&["cluster", "set-members", &twice]).unwrap_err();
    assert_members(&cluster, "ABCDE", "");
}

#[needs("slow-tests")]
#[test]
fn leader_without_a_list_of_its_own_respects_that_of_another_voter() {
    let mut cluster = nodes(3);
    let (own, url) = (peer_list(&cluster.nodes[..1]), cluster.nodes[0].endpoint());
    cluster.nodes[0].host.variables.push((ALLOW_UNLISTED_VOTERS.to_owned(), "false".to_owned()));
    set_flags(&mut cluster, &["--join", &url]);
    cluster.nodes[0].set_flags(&["--grpc-peers", &own]);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.nodes[1].wait_until_joined();
    cluster.nodes[0].admin("transfer-leader", "B");
    assert_eq!(start_and_exit(&mut cluster.nodes[2], "too few of the voters A, B, C"), Some(1));
}
