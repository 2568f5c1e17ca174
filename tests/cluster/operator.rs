//! Real processes with an operator's command lines: addresses, priority, wrong clocks, mismatched
//! settings and a diverged replica.

use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_replica::persist;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::Payload;
use raftkv_storage::wal::{Record, WalOptions};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp, Value, http_get};
use raftkv_test_support::process::shim::Shim;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, End, Node, Process, TIMEOUT, assert_says, program, run_to_end,
    wait_for, wait_until,
};
use serde_json::Value as Json;

const HOUR_MS: i64 = 3_600_000;

fn with_clocks(size: usize) -> (Cluster, Shim) {
    let mut cluster = Cluster::stopped(size, &[]);
    let shim = cluster.add_shim();
    cluster.start_all();
    (cluster, shim)
}

fn assert_time_is_right(cluster: &Cluster) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    cluster.run(&format!("SET k v EXAT {}", now + 600));
    for key in ["k", "lock"] {
        let ttl = cluster.run(&format!("TTL {key}"));
        assert!(matches!(ttl, Value::Integer(400..=601)), "{key}: {ttl:?}");
    }
}

#[needs("slow-tests")]
#[test]
fn fast_clock_on_the_leader_expires_no_lock_and_is_reported() {
    let (cluster, shim) = with_clocks(3);
    cluster.run("SET lock mine EX 600");
    let at = cluster.leader();
    shim.set_clock(at, HOUR_MS);
    assert_time_is_right(&cluster);
    let node = &cluster.nodes[at];
    wait_for("skew", || node.status()?["clock_skew_ms"].as_i64().filter(|ms| *ms > HOUR_MS / 2));
    node.wait_for_log("clock skew");
    assert_says(&node.say("INFO raftkv"), "alarms:clock_skew");
}

#[test]
fn boot_a_day_behind_then_ntp_step_expires_no_lock() {
    let (mut cluster, shim) = with_clocks(1);
    cluster.run("SET lock mine EX 600");
    cluster.nodes[0].kill();
    shim.set_clock(0, -24 * HOUR_MS);
    cluster.start_all();
    cluster.leader();
    shim.set_clock(0, 0);
    assert_time_is_right(&cluster);
}

#[needs("slow-tests")]
#[test]
fn first_ntp_step_on_a_new_cluster_keeps_ttls_and_idempotency_keys() {
    let mut cluster = Cluster::stopped(3, &[]);
    let shim = cluster.add_shim();
    (0..3).for_each(|at| shim.set_clock(at, -48 * HOUR_MS));
    cluster.start_all();
    let increment_once = |cluster: &Cluster| {
        wait_for("the increment", || {
            let mut http =
                Http::connect_within(cluster.nodes[cluster.leader()].http, TIMEOUT).ok()?;
            let headers = ["Idempotency-Key: once", "Content-Type: application/json"];
            http.call("POST", "/command", &headers, br#"["INCR","n"]"#)
                .ok()
                .filter(|it| it.0 == 200)
        });
        assert_eq!(cluster.run("GET n").text(), Some("1"));
    };
    cluster.run("SET lock mine EX 600");
    increment_once(&cluster);
    (0..3).for_each(|at| shim.set_clock(at, 0));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed();
    wait_until("log time to follow", || {
        cluster.run("SET probe v EX 600");
        matches!(cluster.run("EXPIRETIME probe"), Value::Integer(at) if at > now)
    });
    for _ in 0..2 {
        assert_time_is_right(&cluster);
        increment_once(&cluster);
        cluster.kill_all();
        cluster.start_all();
    }
}

#[test]
fn reset_clock_command_survives_a_restart() {
    let (mut cluster, shim) = with_clocks(1);
    shim.set_clock(0, HOUR_MS);
    cluster.run("SET lock mine EX 600");
    shim.set_clock(0, 0);
    cluster.nodes[0].cli(&["cluster", "reset-clock"]).unwrap();
    assert_time_is_right(&cluster);
    cluster.nodes[0].kill();
    cluster.start_all();
    assert_time_is_right(&cluster);
    let origin = ["Origin: http://example.com"];
    let mut http = Http::connect_within(cluster.nodes[0].http, TIMEOUT).unwrap();
    let answer = http.call("POST", "/cluster/reset-clock", &origin, b"");
    assert_eq!(answer.unwrap().0, 403);
}

#[needs("slow-tests")]
#[test]
fn preferred_node_leads_again_after_a_restart() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    cluster.nodes[2].add_flag("--priority=5");
    for _ in 0..2 {
        cluster.start_all();
        wait_until("C to lead", || cluster.leader() == 2);
        for node in &cluster.nodes {
            node.wait_for_readiness(true);
        }
        cluster.assert_converged();
        cluster.nodes[2].stop();
        cluster.leader();
    }
}

#[test]
fn mismatched_setting_is_logged_on_connect_with_its_flag() {
    let mut cluster = Cluster::stopped(2, &[]);
    cluster.nodes[1].add_flag("--max-value-bytes=1048576");
    cluster.start_all();
    for node in &cluster.nodes {
        node.wait_for_log("--max-value-bytes is");
    }
}

#[test]
fn kubernetes_service_variable_is_not_a_port() {
    let mut command = Command::new(program());
    for name in ["RAFTKV_GRPC_PORT", "RAFTKV_HTTP_PORT", "RAFTKV_RESP_PORT"] {
        command.env(name, "tcp://10.96.0.7:80");
    }
    // The start ends at a later check, so that no default port is opened.
    let output = run_to_end(command.args(["serve", "--node-id=A", "--data-dir=d", "--host=/"]));
    assert!(output.stderr.starts_with(b"raftkv: --host"), "{output:?}");
}

#[test]
fn nodes_without_resp_flags_find_ports_and_redirect_to_each_other() {
    let cluster = Cluster::stopped(3, &[]);
    // The default port is in use, by this test or by something else.
    let _taken = std::net::TcpListener::bind("127.0.0.77:7001");
    let peer = |node: &Node| format!("{}=127.0.0.77:{}", node.id, node.grpc);
    let peers = cluster.nodes.iter().map(peer).collect::<Vec<_>>().join(",");
    let start = |node: &Node| {
        let mut command = Command::new(program());
        command.args(["serve", "--host=127.0.0.77", "--node-id", &node.id, "--grpc-peers", &peers]);
        command.args([format!("--grpc-port={}", node.grpc), format!("--http-port={}", node.http)]);
        Process(
            command.arg("--data-dir").arg(&node.data_dir).stderr(Stdio::null()).spawn().unwrap(),
        )
    };
    let _running: Vec<_> = cluster.nodes.iter().map(start).collect();
    for node in &cluster.nodes {
        wait_for("a leader at the address that the node names", || {
            let at = std::net::SocketAddr::from(([127, 0, 0, 77], node.http));
            let status: Json = serde_json::from_slice(&http_get(at, "/status").ok()?.1).ok()?;
            let leader: std::net::SocketAddr = status["leader"]["resp"].as_str()?.parse().ok()?;
            let reply = Resp::connect(leader).ok()?.call(&["SET", "k", "v"]).ok()?;
            (reply == Value::Simple("OK".into())).then_some(())
        });
    }
}

#[test]
fn wildcard_address_is_never_advertised() {
    let mut cluster = Cluster::stopped(3, &[]);
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    // The nodes listen on loopback, and know their own addresses as a wildcard only.
    cluster.connect(&[], |from, to, port| match (from, addresses[to][port as usize]) {
        (End::Node(from), address) if from != to => address,
        (_, address) => ([0, 0, 0, 0], address.port()).into(),
    });
    cluster.start_all();
    cluster.settle();
    for node in &cluster.nodes {
        // A node discovers its address in the background.
        wait_until("three addresses", || {
            let nodes = node.say("CLUSTER NODES");
            assert!(!nodes.contains("0.0.0.0"), "{nodes}");
            nodes.matches("127.0.0.1:").count() == 3
        });
        assert!(!node.status().unwrap().to_string().contains("0.0.0.0"));
    }
}

/// Rewrites a value in the log of a stopped node, with valid checksums.
fn tamper(node: &Node) {
    let id = node.id.parse().unwrap();
    let data_dir = DataDir::open(&node.data_dir, id).unwrap();
    let mut opened = persist::recover(data_dir, WalOptions::new(id), usize::MAX)
        .map(|(opened, _)| opened)
        .unwrap();
    for entry in &mut opened.recovered.entries {
        if let Payload::Command(payload) = &mut entry.payload
            && let Some(head) = payload.strip_suffix(b"right")
        {
            *payload = [head, b"wrong"].concat().into();
        }
    }
    let records: Vec<_> = opened.recovered.entries.iter().map(Record::Entry).collect();
    opened.wal.append(&records).unwrap();
    opened.wal.sync().unwrap();
}

#[needs("slow-tests")]
#[test]
fn diverged_node_stays_out_of_service_until_it_is_rebuilt() {
    let mut cluster = Cluster::ready(3, &[]);
    cluster.run("SET k right");
    let at = cluster.follower();
    cluster.assert_converged();
    let node = &mut cluster.nodes[at];
    node.stop();
    tamper(node);
    node.start();
    wait_until("the marker", || node.data_dir.join("DIVERGED").exists());
    node.restart();
    assert_eq!(wait_for("the status", || node.status())["alarms"][0]["code"], "diverged");
    assert_eq!(http_get(node.http, "/readyz").unwrap().0, 503);
    let mut resp = node.resp();
    resp.call(&["READONLY"]).unwrap();
    assert!(matches!(resp.call(&["GET", "k"]), Ok(Value::Error(_))));
    node.wipe();
    node.start();
    node.wait_for_readiness(true);
    cluster.assert_converged();
}
