//! Member addresses: moved nodes, advertised hosts, and founders whose flags are out of date.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Host, Node, Port, free_port, run_to_end, wait_for, wait_until,
};

/// Returns a lone founder that holds one key, and one joined node for each list of flags.
fn grown(joiners: &[&[&str]]) -> Cluster {
    let mut cluster = Cluster::start(1, &[DEFAULT_TIMEOUT]);
    cluster.run("SET key kept");
    for flags in joiners {
        cluster.add_joiner(0, flags);
    }
    cluster.start_all();
    assert_settled(&cluster);
    cluster
}

/// Kills a node, and gives it new ports and flags.
fn relocate(node: &mut Node, flags: &[&str]) {
    node.kill();
    [node.grpc, node.http, node.resp] = [free_port(), free_port(), free_port()];
    node.set_flags(flags);
}

/// Waits until the running nodes are healthy, and show clients each other's current addresses.
fn assert_settled(cluster: &Cluster) {
    let running = || cluster.nodes.iter().filter(|node| node.is_running());
    for node in running() {
        let [grpc, _, resp] = node.addresses().map(|address| address.to_string());
        wait_until("the addresses in the status", || {
            let at = node.wait_until_joined().addresses;
            at.grpc == grpc && at.http == node.endpoint() && at.resp == resp
        });
        running().for_each(|other| wait_for_listing(other, &resp));
    }
    cluster.settle();
}

fn wait_for_listing(node: &Node, address: &str) {
    wait_until(&format!("{address} in CLUSTER NODES of {}", node.id), || {
        node.say("CLUSTER NODES").contains(address)
    });
}

fn assert_exits_with(node: &mut Node, reason: &str) {
    assert!(!node.end().success());
    assert!(node.log_of_this_run().contains(reason));
}

#[needs("slow-tests")]
#[test]
fn founders_move_one_at_a_time_or_all_at_once() {
    let mut cluster = Cluster::start(3, &[DEFAULT_TIMEOUT]);
    assert_settled(&cluster);
    let [a, b] = [0, 1].map(|at| cluster.nodes[at].address(Port::Grpc));
    relocate(&mut cluster.nodes[2], &[&format!("--grpc-peers=A={a},B={b}")]);
    cluster.start_all();
    assert_settled(&cluster);

    // The flags of A and B still name the first addresses of C.
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.start_all();
    assert_settled(&cluster);

    cluster.nodes.iter_mut().for_each(|node| relocate(node, &[]));
    cluster.connect_directly(&[]);
    cluster.start_all();
    assert_settled(&cluster);
}

#[needs("slow-tests")]
#[test]
fn lone_node_moves_and_a_moved_learner_stays_a_learner() {
    let mut cluster = grown(&[]);
    relocate(&mut cluster.nodes[0], &[]);
    cluster.start_all();
    let learner = cluster.join(0, &["--learner"]);
    relocate(&mut cluster.nodes[learner], &[]);
    cluster.start_all();
    assert_settled(&cluster);
    assert!(!cluster.nodes[learner].wait_until_joined().voter);
    assert_eq!(cluster.nodes[learner].read("key"), "kept");
}

#[needs("slow-tests")]
#[test]
fn two_voters_find_each_other_without_a_leader() {
    let mut cluster = grown(&[&[]]);
    relocate(&mut cluster.nodes[0], &[]);
    cluster.start_all();
    assert_settled(&cluster);

    // When both move, --join is the only link between them.
    relocate(&mut cluster.nodes[0], &[]);
    let endpoint = cluster.nodes[0].endpoint();
    relocate(&mut cluster.nodes[1], &["--join", &endpoint]);
    cluster.start_all();
    assert_settled(&cluster);
}

#[needs("slow-tests")]
#[test]
fn new_node_at_an_old_address_is_not_taken_for_the_old_one() {
    let mut cluster = grown(&[&["--learner"]]);
    cluster.add_node(Host::default(), &[]);
    let [founder, old, new] = &mut cluster.nodes[..] else { unreachable!() };
    old.kill();
    new.grpc = old.grpc;
    new.set_flags(&[]);
    new.start();
    wait_for("a cluster of its own", || new.cluster_status()?.cluster);
    wait_for("B to be unreachable", || {
        (founder.cluster_status()?.members[1].health == "unreachable").then_some(())
    });
    assert_eq!(new.status().unwrap()["keys"], 0);

    new.stop();
    new.set_flags(&["--join", &founder.endpoint()]);
    new.start();
    assert_exits_with(new, "is in another cluster");
    std::fs::remove_dir_all(&new.data_dir).unwrap();
    new.start();
    assert_exits_with(new, "belongs to node B");
    founder.cli(&["cluster", "remove", "B"]).unwrap();
    new.start();
    assert_settled(&cluster);
}

#[needs("slow-tests")]
#[test]
fn joiner_with_a_wrong_advertised_host_says_so_and_is_corrected_or_removed() {
    const WRONG: &str = "--advertise-host=127.0.0.99";
    let mut cluster = grown(&[]);
    cluster.add_joiner(0, &[WRONG]);
    cluster.add_joiner(0, &[WRONG]);
    cluster.start_all();
    let [founder, corrected, removed] = &mut cluster.nodes[..] else { unreachable!() };
    removed.wait_for_log("check --advertise-host");
    founder.cli(&["cluster", "remove", "C"]).unwrap();
    assert_exits_with(removed, "was removed from");

    corrected.kill();
    corrected.remove_flag(WRONG);
    corrected.add_flag("--advertise-host=localhost");
    corrected.start();
    let addresses = corrected.wait_until_joined().addresses;
    assert_eq!(addresses.grpc, format!("localhost:{}", corrected.grpc));
    wait_for_listing(founder, &format!("localhost:{}", corrected.resp));
}

#[needs("slow-tests")]
#[test]
fn lone_founder_recovers_from_the_nodes_that_joined() {
    let mut cluster = grown(&[&[], &[]]);
    let founder = &mut cluster.nodes[0];
    // On a loaded machine the polls can come too late. That must be logged.
    wait_until("the founder to rejoin", || {
        founder.wipe();
        founder.start();
        founder.wait_for_log("serving");
        let has_rejoined = founder.log_of_this_run().contains("rejoining");
        if !has_rejoined {
            founder.wait_for_log("founded a second cluster");
        }
        has_rejoined
    });
    assert_eq!(founder.read("key"), "kept");

    for at in [0, 1] {
        assert_settled(&cluster);
        let node = &mut cluster.nodes[at];
        node.kill();
        std::fs::remove_dir_all(node.data_dir.join("wal")).unwrap();
        node.add_flag("--repair");
        node.start();
        assert_eq!(node.read("key"), "kept");
    }
}

#[needs("slow-tests")]
#[test]
fn repair_without_any_peer_changes_nothing_and_a_second_cluster_is_logged() {
    let mut cluster = grown(&[&[]]);
    let [founder, joined] = &mut cluster.nodes[..] else { unreachable!() };
    joined.kill();
    founder.wipe();
    let output = run_to_end(founder.command().arg("--repair"));
    assert!(output.stderr.starts_with(b"raftkv: --repair: needs another node"), "{output:?}");
    assert!(!founder.data_dir.exists());

    founder.start();
    founder.wait_for_log("serving");
    joined.set_flags(&[]);
    joined.start();
    founder.wait_for_log("founded a second cluster");
}

#[needs("slow-tests")]
#[test]
fn empty_nodes_that_name_a_member_join_its_cluster() {
    let mut cluster = grown(&[&["--learner"]]);
    let strangers = [0, 1].map(|_| cluster.add_node(Host::default(), &[]));
    let entry =
        |at: usize| format!("{}={}", cluster.nodes[at].id, cluster.nodes[at].address(Port::Grpc));
    let peers = format!("--grpc-peers={}", [0, strangers[0], strangers[1]].map(entry).join(","));
    for at in strangers {
        cluster.nodes[at].set_flags(&[&peers]);
    }
    cluster.start_all();
    for at in strangers {
        assert_eq!(cluster.nodes[at].read("key"), "kept");
    }
    assert_settled(&cluster);
}

#[needs("slow-tests")]
#[test]
fn members_restart_although_another_cluster_answers_at_their_join_url() {
    let mut cluster = grown(&[&[], &[]]);
    cluster.kill_all();
    cluster.nodes[0].wipe();
    cluster.nodes[0].start();
    cluster.leader();
    cluster.start_all();
    for node in &cluster.nodes[1..] {
        assert_eq!(node.read("key"), "kept");
        node.wait_for_log("is in another cluster");
    }
    cluster.nodes[0].wait_for_log("founded a second cluster");
    cluster.nodes[0].wait_for_alarm("superseded", true);
}

#[needs("slow-tests")]
#[test]
fn leader_that_joined_finds_a_late_founder_and_a_moved_one() {
    for has_moved in [false, true] {
        let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
        cluster.nodes[..2 + usize::from(has_moved)].iter_mut().for_each(Node::start);
        cluster.nodes[..2].iter().filter(|_| !has_moved).for_each(Node::force_start);
        cluster.leader();
        if has_moved {
            assert_settled(&cluster);
            let [a, b] = [0, 1].map(|at| cluster.nodes[at].address(Port::Grpc));
            relocate(&mut cluster.nodes[2], &[&format!("--grpc-peers=A={a},B={b}")]);
        }
        // C has never heard of D, which keeps the leadership.
        let leader = cluster.join(0, &["--priority=1"]);
        wait_until("D to lead", || cluster.nodes[leader].leads());
        cluster.start_all();
        assert_settled(&cluster);
    }
}

#[test]
fn wrong_advertised_host_of_a_member_keeps_the_working_route() {
    let mut cluster = grown(&[&["--learner"]]);
    cluster.nodes[1].add_flag("--advertise-host=127.0.0.99");
    cluster.nodes[1].restart();
    wait_for("the logged address", || {
        let status = cluster.nodes[0].cluster_status()?;
        status.members[1].addresses.grpc.starts_with("127.0.0.99").then_some(())
    });
    cluster.settle();
}

#[needs("slow-tests")]
#[test]
fn wiped_member_whose_join_node_is_gone_is_told_where_to_join() {
    let mut cluster = grown(&[&["--learner"]]);
    let wiped = cluster.join(1, &["--learner"]);
    cluster.nodes[1].kill();
    cluster.nodes[wiped].wipe();
    cluster.nodes[wiped].start();
    let endpoint = cluster.nodes[0].endpoint();
    cluster.nodes[wiped].wait_for_log(&format!("restart it with --join {endpoint}"));
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn all_nodes_move_at_once_behind_the_same_host_names() {
    // Each node gets a mount namespace with its own /etc/hosts.
    const BIND: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    let mut cluster = Cluster::stopped(1, &[DEFAULT_TIMEOUT]);
    let hosts = cluster.dir().join("hosts");
    std::fs::write(&hosts, "").unwrap();
    let enter =
        ["unshare", "--map-root-user", "--mount", "sh", "-c", BIND, hosts.to_str().unwrap()];
    for _ in 0..2 {
        cluster.add_node(Host::default(), &[]);
    }
    let join = format!("--join=http://node0:{}", cluster.nodes[0].http);
    for subnet in [1, 2] {
        let mut lines = String::new();
        for (number, node) in (0..).zip(&mut cluster.nodes) {
            node.kill_if_running();
            node.host.address = [127, 0, subnet, number + 1].into();
            node.host.enter = enter.map(String::from).into();
            lines += &format!("{} node{number}\n", node.host.address);
            node.set_flags(&[&format!("--advertise-host=node{number}")]);
            if number > 0 {
                node.add_flag(&join);
            }
        }
        std::fs::write(&hosts, lines).unwrap();
        cluster.start_all();
        assert!(cluster.nodes.iter().all(|node| node.wait_until_joined().voter));
        assert_eq!(cluster.run("INCR starts"), Value::Integer(subnet.into()));
        cluster.assert_converged();
    }
}
