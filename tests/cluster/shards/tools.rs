//! `GET /shards`, `raftkv cluster`, the console's routes and `raftkv dev` with shards.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, http, http_get};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, Permit, Port, assert_says, cli, program, run_to_end, wait_for,
    wait_until,
};
use serde_json::{Value, json};

use crate::dev::{Dev, port_range};

pub(super) fn get(port: u16, path: &str) -> Value {
    serde_json::from_slice(&http_get(port, path).unwrap().1).unwrap()
}

/// Runs `raftkv cluster`, and returns the JSON of its result or its error.
fn run(node: &Node, words: &str) -> Value {
    let mut command = Command::new(program());
    command.args(["cluster", "--json", "--endpoint", &node.endpoint()]).args(words.split(' '));
    let output = run_to_end(command);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.success(), report["error"].is_null(), "{report}");
    report
}

/// Repeats a command, which a busy machine can make fail, until it succeeds.
fn run_until_ok(node: &Node, words: &str) -> Value {
    wait_for(words, || Some(run(node, words)).filter(|report| report["error"].is_null()))
}

#[test]
fn unsharded_cluster_is_one_shard() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    let map = get(node.http, "/shards");
    assert_eq!(json!([map["count"], map["shards"][0]["slots"]]), json!([1, [0, 16_383]]));
    assert_eq!(run(node, "status --shard 0")["leader"], "A");
    assert_says(&run(node, "upgrade --shard 1").to_string(), "is not sharded");
}

#[test]
fn status_and_upgrade_cover_all_shards_and_fail_while_one_is_down() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let node = &sharded.all.nodes[1];
    let status = run_until_ok(node, "status --check");
    assert_eq!([0, 1].map(|at| &status["shards"][at]["leader"]), ["A", "B"]);
    assert_says(&node.cli(&["cluster", "status"]).unwrap(), "shard 0 of 2, slots 0-8191");
    assert_eq!(run_until_ok(node, "upgrade")["shards"][1]["shard"], 1);
    sharded.all.nodes[0].wait_for_log("administrative request");

    sharded.kill(0);
    let node = &sharded.all.nodes[1];
    let status = run(node, "status");
    assert_eq!([&status["error"], &status["shards"][1]["leader"]], ["unreachable", "B"]);
    assert_says(&run(node, "upgrade").to_string(), "any node of shard 0 of 2");
    assert_eq!(run(node, "status --shard 1")["leader"], "B");
    let group = || get(node.http, "/shards")["shards"][0].clone();
    wait_until("the outage in the map", || group()["members"][0]["live"] == false);
    assert_eq!(group()["members"][0]["resp"], sharded.all.nodes[0].address(Port::Resp).to_string());
}

#[needs("slow-tests")]
#[test]
fn membership_commands_act_on_the_named_shard_whatever_the_endpoint() {
    let sharded = Sharded::ready(2, 2, &[]);
    let nodes = &sharded.all.nodes;
    let member = |at: usize| format!("{}={}", nodes[at].id, nodes[at].address(Port::Grpc));
    for (words, error) in [
        ("transfer-leader", "give --shard"),
        ("reset-clock", "give --shard"),
        ("status --shard 2", "from 0 to 1"),
        ("remove Z", "no shard lists node Z"),
        ("remove C --shard 0", "node C is in shard 1"),
        (&format!("set-members {},{}", member(0), member(2)), "node C is in shard 1"),
    ] {
        assert_says(&run(&nodes[0], words).to_string(), error);
    }
    // A load balancer may pass a request to any shard.
    let answer = http(nodes[0].http, "POST", "/cluster/transfer-leader?shard=1", b"").unwrap();
    assert_says(&String::from_utf8_lossy(&answer.1), "wrong_shard");

    assert_eq!(run_until_ok(&nodes[0], "transfer-leader C")["leader"], "C");
    run_until_ok(&nodes[0], &format!("set-members {}", member(2)));
    let status = run_until_ok(&nodes[0], "status");
    assert_eq!([0, 1].map(|at| status["shards"][at]["members"].as_array().unwrap().len()), [2, 1]);
}

#[test]
fn console_knows_its_shard_and_edits_no_foreign_key() {
    let sharded = Sharded::ready(2, 1, &[]);
    let port = sharded.all.nodes[1].http;
    let session = get(port, "/ui/api/session");
    assert_eq!(sharded.owner(session["shards"]["hash_tag"].as_str().unwrap()), 1);
    for (shard, status) in [(0, 409), (1, 200)] {
        let key = STANDARD.encode(sharded.key(shard));
        let edit = json!({"key": key, "version": "", "writes": [["sadd", [""]]]}).to_string();
        assert_eq!(http(port, "POST", "/ui/api/edit", edit.as_bytes()).unwrap().0, status);
    }
}

#[needs("slow-tests")]
#[test]
fn dev_runs_shards_with_tls_and_a_password_and_refuses_another_layout() {
    let (_permit, dir, port) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    let flags = format!("--shards=2 --nodes=1 --tls --requirepass=secret --http-port={port}");
    let dev = Dev::start(dir.path(), &flags);
    assert_says(&dev.ready(), "ready: A, B lead the shards");
    let ca = format!("--cacert={}", dir.path().join("data/tls/ca.pem").display());
    let endpoint = format!("--endpoint=localhost:{}", port + 1);
    let status = cli(&["cluster", "status", "--password=secret", &ca, &endpoint]);
    assert_says(&status.unwrap(), "of 2 shards are serving");
    drop(dev);
    for (flags, error) in [
        ("--nodes=1", "pass --shards 2 --nodes 1"),
        ("--shards=3 --nodes=1", "pass --shards 2 --nodes 1"),
        ("--shards=2 --nodes=2", "pass --shards 2 --nodes 1"),
        ("--shards=9", "26 nodes"),
        ("--shards=2 --routing=forward", "not available with --shards"),
    ] {
        Dev::start(dir.path(), flags).assert_fails(error);
    }
    assert!(!dir.path().join("data/C").exists());
}

#[needs("slow-tests")]
#[test]
fn dev_data_becomes_sharded_only_through_a_restore() {
    let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
    let [port, resp] = [port_range(), port_range()];
    let flags = format!("--nodes=1 --strict-slots --http-port={port} --resp-port={resp}");
    let dev = Dev::start(dir.path(), &flags);
    dev.ready();
    let mut client = Resp::connect(resp).unwrap();
    assert_says(&client.say("MSET a 1 b 2"), "CROSSSLOT");
    assert_eq!(client.say("SET a 1"), "OK");
    let [file, data] = ["backup", "new"].map(|name| dir.path().join(name).display().to_string());
    cli(&["backup", &file, &format!("--endpoint=127.0.0.1:{port}")]).unwrap();
    drop(dev);
    Dev::start(dir.path(), "--shards=2 --nodes=2").assert_fails("restored to the nodes A, C");

    cli(&["restore", &file, "--shards=2", "--node-id=A,C", "--data-dir", &data]).unwrap();
    let flags = format!("--shards=2 --nodes=2 --data-dir=new --http-port={port}");
    let dev = Dev::start(dir.path(), &flags);
    dev.ready();
    assert_eq!(get(port + 3, "/status")["keys"], 1);
}
