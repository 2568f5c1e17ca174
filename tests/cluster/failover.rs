//! Failover of a three-node cluster: kill -9, pauses and full restarts.
//!
//! An acknowledged write must be applied exactly once, and a read must see every write that was
//! acknowledged before it began.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, http, http_get};
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, TIMEOUT, wait_for, wait_until};
use raftkv_transport::wire::proto;

#[needs("slow-tests")]
#[test]
fn a_killed_leader_loses_no_acknowledged_write() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let load = Load::start(&cluster, Mix::plain(4));
    for _ in 0..3 {
        load.wait_for_progress();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        load.wait_for_progress();
        cluster.nodes[leader].start();
    }
    load.wait_for_progress();
    load.stop().check(&cluster);
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn a_restart_of_all_loses_no_acknowledged_write() {
    let mut cluster = Cluster::ready(3, &["--snapshot-log-bytes", "65536", DEFAULT_TIMEOUT]);
    let load = Load::start(&cluster, Mix::plain(4));
    load.wait_for_progress();
    cluster.kill_all();
    cluster.start_all();
    load.wait_for_progress();
    load.stop().check(&cluster);
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn a_clean_stop_under_load_loses_no_acknowledged_write() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let load = Load::start(&cluster, Mix::plain(4));
    for _ in 0..2 {
        load.wait_for_progress();
        let leader = cluster.leader();
        assert!(cluster.nodes[leader].stop().success(), "SIGTERM is a clean stop");
        load.wait_for_progress();
        cluster.nodes[leader].start();
    }
    load.stop().check(&cluster);
    cluster.assert_converged();
}

/// Starts a cluster whose followers would wait so long for a new leader.
fn with_patient_followers(timeout_ms: u32) -> (Cluster, usize) {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let leader = cluster.leader();
    for at in (0..3).filter(|at| *at != leader) {
        let node = &mut cluster.nodes[at];
        node.stop();
        node.add_flag(&format!("--election-timeout-ms={timeout_ms}"));
        node.start();
        wait_for("the follower", || node.status().filter(|status| !status["leader"].is_null()));
    }
    // On a busy machine it may have had to be elected again, which is up to it alone.
    wait_until("the first leader", || cluster.leader() == leader);
    (cluster, leader)
}

#[test]
fn the_end_of_a_leader_is_noticed_by_its_streams() {
    // Longer than this test waits.
    let (mut cluster, leader) = with_patient_followers(60_000);
    cluster.nodes[leader].kill();
    // A vote may get lost on a busy machine, and the next try would be too late.
    wait_until("somebody who campaigns", || {
        let mut left = cluster.nodes.iter().filter_map(Node::status);
        left.any(|status| status["role"] != "follower")
    });
}

#[needs("slow-tests")]
#[test]
fn a_leader_that_is_stopped_hands_over() {
    // Where a message takes a second, the first try may fail.
    wait_until("a leader that was elected at once", hands_over);
}

/// Returns whether one election is enough.
fn hands_over() -> bool {
    let (mut cluster, leader) = with_patient_followers(20_000);
    let load = Load::start(&cluster, Mix::plain(4));
    load.wait_for_progress();
    let before = cluster.nodes[leader].number("term");
    assert!(cluster.nodes[leader].stop().success());
    let log = cluster.nodes[leader].log();
    assert!(log.contains("transferring leadership before shutdown"), "{log}");
    let elected = cluster.nodes[cluster.leader()].number("term");
    load.wait_for_progress();
    load.stop().check(&cluster);
    elected == before + 1
}

#[test]
fn five_nodes_survive_two() {
    let mut cluster = Cluster::ready(5, &[DEFAULT_TIMEOUT]);
    let load = Load::start(&cluster, Mix::plain(2));
    load.wait_for_progress();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[(leader + 1) % 5].kill();
    load.wait_for_progress();
    load.stop().check(&cluster);
}

#[test]
fn one_node_alone_is_a_cluster_that_remembers() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.run("INCR n"), Value::Integer(1));
    cluster.nodes[0].restart();
    assert_eq!(cluster.run("INCR n"), Value::Integer(2));
    assert!(cluster.nodes[0].stop().success(), "SIGTERM is a clean stop");
}

#[test]
fn wrong_options_and_plain_getex_write_nothing_to_the_log() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    let mut client = node.resp();
    assert_eq!(client.call(&["SET", "k", "v"]), Ok(Value::Simple("OK".to_owned())));
    let last_index = || node.number("last_log_index");
    let before = last_index();
    for line in ["SET k v NX XX", "SETRANGE k -1 v", "EXPIRE k abc", "COPY k k", "MSET k v k"] {
        assert!(client.say(line).starts_with("ERR "), "{line}");
    }
    assert_eq!(client.call(&["GETEX", "k"]), Ok(Value::Bulk(b"v".to_vec())));
    assert_eq!(last_index(), before);
    assert_eq!(client.call(&["INCR", "n"]), Ok(Value::Integer(1)));
    assert_ne!(last_index(), before);
}

/// Returns what a node says of itself in lines of `name:number`.
fn figure(info: &Value, name: &str) -> u64 {
    let mut lines = info.text().unwrap().lines();
    let number = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    number.unwrap().parse().unwrap()
}

#[test]
fn what_the_newest_snapshot_lacks_is_counted_in_changes() {
    let mut cluster = Cluster::ready(1, &["--snapshot-log-bytes", "65536"]);
    let mut client = cluster.nodes[0].resp();
    let value = "v".repeat(1000);
    let missing = wait_for("a snapshot, and changes behind it", || {
        client.call(&["SET", "k", &value]).unwrap();
        let info = client.call(&["INFO", "persistence", "raftkv"]).unwrap();
        let missing = figure(&info, "rdb_changes_since_last_save");
        let (applied, snapshot) = (figure(&info, "applied_index"), figure(&info, "snapshot_index"));
        // The first entries, which are no commands, are in the first snapshot.
        assert!(snapshot == 0 || missing == applied - snapshot);
        // Right before the next snapshot it would be gone before it is looked at.
        (snapshot > 0 && (11..50).contains(&missing)).then_some(missing)
    });
    // An entry is no change.
    for _ in 0..2 {
        client.call(&["SADD", "s", "member"]).unwrap();
    }
    let unsaved =
        |node: &Node| figure(&node.run("INFO persistence"), "rdb_changes_since_last_save");
    assert_eq!(unsaved(&cluster.nodes[0]), missing + 1);
    cluster.nodes[0].restart();
    // To find a leader is to write a key.
    cluster.leader();
    assert_eq!(unsaved(&cluster.nodes[0]), missing + 2);
}

#[needs("slow-tests")]
#[test]
fn a_paused_leader_serves_no_stale_read() {
    for mode in ["read-index", "lease"] {
        serves_no_stale_read(mode);
    }
}

fn serves_no_stale_read(mode: &str) {
    let cluster = Cluster::ready(3, &["--read-mode", mode, DEFAULT_TIMEOUT]);
    for round in 0..3 {
        let (old, mut on_old) = wait_for("a read on the leader", || {
            let old = cluster.leader();
            let mut client = cluster.nodes[old].resp();
            client.call(&["SET", "k", &format!("before {round}")]).unwrap();
            client.run("GET k");
            (mode != "lease" || client.info("lease_reads") > 0).then_some((old, client))
        });
        cluster.nodes[old].pause();
        // Asked while it cannot answer, and answered by whoever it is when it wakes.
        on_old.send(&["GET", "k"]).unwrap();
        wait_for("a write through another leader", || {
            cluster.nodes.iter().enumerate().filter(|(at, _)| *at != old).find_map(|(_, node)| {
                let reply = node.try_resp()?.call(&["SET", "k", &format!("after {round}")]);
                (reply == Ok(Value::Simple("OK".into()))).then_some(())
            })
        });
        cluster.nodes[old].resume();
        let value = on_old.receive().unwrap();
        let is_error = matches!(value, Value::Error(_));
        let is_fresh = value.text() == Some(&format!("after {round}"));
        assert!(is_error || is_fresh, "a stale read: {value:?}");
    }
}

#[needs("slow-tests")]
#[test]
fn followers_and_both_frontends_agree_on_who_leads() {
    let cluster = Cluster::start(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[follower]);
    let reply = wait_for("a redirect", || {
        let reply = follower.resp().call(&["GET", "k"]).unwrap();
        reply.moved_to().map(|_| reply)
    });
    assert_eq!(reply, Value::Error(format!("MOVED 7629 127.0.0.1:{}", leader.resp)));
    let (status, body) = http_get(follower.http, "/kv/k").unwrap();
    assert_eq!(status, 409);
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(body["error"], "not_leader");
    assert_eq!(body["leader"]["id"], leader.id.as_str());
    assert_eq!(body["leader"]["http"], format!("http://127.0.0.1:{}", leader.http));

    // What one frontend writes, the other reads.
    let (status, _) = http(leader.http, "PUT", "/kv/k", br#"{"value":"v"}"#).unwrap();
    assert_eq!(status, 200);
    assert_eq!(leader.resp().call(&["GET", "k"]), Ok(Value::Bulk(b"v".to_vec())));
}

/// Returns which nodes each of the ways to ask shows as dead, by their RESP port.
fn dead(node: &Node, all: &[Node]) -> Option<[BTreeSet<u16>; 4]> {
    let mut client = node.try_resp()?;
    let ports = || all.iter().map(|node| node.resp);
    let nodes = client.call(&["CLUSTER", "NODES"]).ok()?;
    let is_dead = |port: &u16| {
        let line = nodes.text()?.lines().find(|line| line.contains(&format!(":{port}@")))?;
        Some(line.contains(" disconnected"))
    };
    let by_nodes = ports().filter(|port| is_dead(port) == Some(true)).collect();
    let slots = client.call(&["CLUSTER", "SLOTS"]).ok()?;
    let by_slots = ports().filter(|port| !slots.mentions(*port)).collect();
    let shards = client.call(&["CLUSTER", "SHARDS"]).ok()?;
    let fails = |port: &u16| shards.holder_of(*port).is_some_and(|shard| shard.says("fail"));
    let by_shards = ports().filter(fails).collect();
    let status = node.status()?;
    let silent = status["peers"].as_array()?.iter().filter(|peer| peer["live"] == false);
    let port = |id: &str| all.iter().find(|node| node.id == id).map(|node| node.resp);
    let by_status = silent.filter_map(|peer| port(peer["id"].as_str()?)).collect();
    Some([by_nodes, by_slots, by_shards, by_status])
}

#[needs("slow-tests")]
#[test]
fn a_follower_shows_the_dead_as_the_leader_does() {
    let mut cluster = Cluster::ready(3, &[]);
    let leader = cluster.leader();
    let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let shown = |cluster: &Cluster, expected: &[u16]| {
        for at in [leader, other] {
            let expected = BTreeSet::from_iter(expected.iter().copied());
            wait_for("who is dead", || {
                let dead = dead(&cluster.nodes[at], &cluster.nodes)?;
                dead.iter().all(|dead| *dead == expected).then_some(())
            });
        }
    };
    shown(&cluster, &[]);
    let port = cluster.nodes[away].resp;
    cluster.nodes[away].kill();
    shown(&cluster, &[port]);
    cluster.nodes[away].start();
    shown(&cluster, &[]);
    // What the leader said last holds when it is gone too, and so does that it led.
    cluster.nodes[away].kill();
    shown(&cluster, &[port]);
    cluster.nodes[leader].kill();
    let has_failed = || cluster.nodes[other].say("CLUSTER INFO").contains("cluster_state:fail");
    wait_until("the loss of the leader", has_failed);
    let [by_nodes, by_slots, by_shards, by_status] =
        dead(&cluster.nodes[other], &cluster.nodes).unwrap();
    let dead = BTreeSet::from([port]);
    assert_eq!([&by_nodes, &by_slots, &by_status], [&dead; 3]);
    // But this is where some look whether it still leads.
    assert_eq!(by_shards, BTreeSet::from([port, cluster.nodes[leader].resp]));
}

/// Returns the port of the master of all slots.
fn master(slots: &Value) -> Option<&Value> {
    let Value::Array(ranges) = slots else { return None };
    let Value::Array(range) = ranges.first()? else { return None };
    let Value::Array(node) = range.get(2)? else { return None };
    node.get(1)
}

/// redis-py may take a follower that it is shown for the one to ask where the keys of a command
/// are. If that one is dead it asks no other.
#[needs("slow-tests")]
#[test]
fn a_new_leader_is_not_shown_with_the_one_that_died() {
    let mut cluster = Cluster::ready(3, &[]);
    let leader = cluster.leader();
    let old = cluster.nodes[leader].resp;
    cluster.nodes[leader].kill();
    for at in [(leader + 1) % 3, (leader + 2) % 3] {
        let mut client = cluster.nodes[at].resp();
        let slots = wait_for("another leader", || {
            let slots = client.call(&["CLUSTER", "SLOTS"]).unwrap();
            (master(&slots) != Some(&Value::Integer(old.into()))).then_some(slots)
        });
        assert!(!slots.mentions(old), "{slots:?}");
    }
}

/// Sends a node heartbeats of term 1, in which their sender is called dead, and waits until the
/// first has had its effect.
async fn slander(node: &Node, from: &Node) {
    let commit = Some(proto::EntryId::default());
    let heartbeat = proto::Heartbeat { commit, silent: vec![from.id.clone()], round: 0 };
    let header =
        proto::Header { from: from.id.clone(), to: node.id.clone(), term: 1, ..Default::default() };
    let request = proto::AppendEntriesRequest {
        header: Some(header),
        message: Some(proto::append_entries_request::Message::Heartbeat(heartbeat)),
    };
    let (sender, receiver) = tokio::sync::mpsc::channel(2);
    let address = format!("http://127.0.0.1:{}", node.grpc);
    let mut client = proto::raft_client::RaftClient::connect(address).await.unwrap();
    let answers = client.append_entries(tokio_stream::wrappers::ReceiverStream::new(receiver));
    let mut answers = answers.await.unwrap().into_inner();
    for _ in 0..2 {
        sender.send(request.clone()).await.unwrap();
        assert!(answers.message().await.unwrap().is_some(), "an old term is answered");
    }
}

#[needs("slow-tests")]
#[test]
fn who_led_once_has_no_say_in_who_is_dead() {
    let mut cluster = Cluster::ready(3, &[]);
    let old = cluster.leader();
    cluster.nodes[old].kill();
    let leader = cluster.leader();
    cluster.nodes[old].start();
    cluster.assert_converged();
    let follower = &cluster.nodes[3 - old - leader];
    let shown =
        || dead(follower, &cluster.nodes).filter(|dead| dead.iter().all(BTreeSet::is_empty));
    wait_for("all to live", shown);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let said = runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, slander(follower, &cluster.nodes[old])).await
    });
    said.expect("an answer in time");
    assert!(shown().is_some(), "{:?}", dead(follower, &cluster.nodes));
}

/// A collector of logs that is gone, and one that stands still.
#[test]
fn whoever_reads_the_log_neither_ends_a_node_nor_holds_it_up() {
    let mut cluster = Cluster::start(1, &["--log", "debug"]);
    for is_gone in [true, false] {
        cluster.nodes[0].kill();
        let (reader, mut writer) = std::io::pipe().unwrap();
        let reader = (!is_gone).then_some(reader);
        if !is_gone {
            writer.write_all(&[b'\n'; 64 << 10]).unwrap();
        }
        cluster.nodes[0].start_with_stderr(writer);
        cluster.leader();
        assert!(cluster.nodes[0].stop().success());
        cluster.nodes[0].start();
        drop(reader);
    }
}

#[test]
fn half_a_request_does_not_hold_up_a_clean_stop() {
    let mut cluster = Cluster::ready(1, &[]);
    let node = &mut cluster.nodes[0];
    // The first part of each is answered, so the rest has arrived too.
    let mut resp = node.resp();
    resp.send_raw(b"PING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk").unwrap();
    assert_eq!(resp.receive().unwrap(), Value::Simple("PONG".into()));
    let mut http = TcpStream::connect((Ipv4Addr::LOCALHOST, node.http)).unwrap();
    http.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\nGET /livez HTTP/1.1\r\nho").unwrap();
    http.read_exact(&mut [0; 15]).unwrap();
    let mut body = TcpStream::connect((Ipv4Addr::LOCALHOST, node.http)).unwrap();
    let head = "PUT /kv/k HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n\
        content-length: 9\r\nexpect: 100-continue\r\n\r\n";
    body.write_all(head.as_bytes()).unwrap();
    body.read_exact(&mut [0; 12]).unwrap();
    assert!(node.stop().success(), "SIGTERM is a clean stop");
    let log = node.log();
    assert!(!log.contains("cut off") && !log.contains("cutting off"), "{log}");
}

#[needs("slow-tests")]
#[test]
fn a_cluster_without_a_majority_says_so_and_recovers() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let leader = cluster.leader();
    let (a, b) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[a].kill();
    cluster.nodes[b].kill();
    let mut client = cluster.nodes[leader].resp();
    // What is wrong in itself needs nobody's consent to be told.
    let reply = client.say("SET k v NX XX");
    assert!(reply == "ERR syntax error" || reply.starts_with("CLUSTERDOWN"), "{reply}");
    // The one that was under way when leadership was lost may or may not be.
    let reply = wait_for("a definite reply", || {
        Some(client.say("SET k v")).filter(|it| !it.starts_with("TIMEOUT"))
    });
    assert!(reply.starts_with("CLUSTERDOWN"), "{reply}");
    assert!(client.say("GET k").starts_with("CLUSTERDOWN"));
    cluster.nodes[a].start();
    let back = cluster.leader();
    assert!([leader, a].contains(&back));
}

#[needs("slow-tests")]
#[test]
fn a_key_that_has_expired_stays_dead_across_leaders() {
    let mut cluster = Cluster::ready(3, &[]);
    cluster.run("SET mortal v PX 50");
    wait_until("the expiry", || cluster.run("GET mortal") == Value::Null);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    assert_eq!(cluster.run("GET mortal"), Value::Null);
    cluster.nodes[leader].start();
    cluster.assert_converged();
}
