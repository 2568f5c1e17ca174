//! JSON documents on real nodes: replication, snapshots, failover and restarts.

use raftkv_test_support::generators;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Value};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Port, TIMEOUT, wait_for,
};
use raftkv_test_support::random::{Random, seed};

use crate::deployment::{compact, wait_until_silent};

const KEPT: &str = r#"{"z":18446744073709551615,"a":[0.1,1.0,-0.0,1e300],"é":{"":null}}"#;

/// Runs random commands on the leader, in one pipeline.
fn edit(cluster: &Cluster, random: &mut Random) {
    let (mut resp, mut generator) =
        (cluster.nodes[cluster.leader()].resp(), generators::documents());
    (0..200).for_each(|_| resp.send(&generator.draw(random)).unwrap());
    (0..200).for_each(|_| drop(resp.receive().unwrap()));
}

fn request(node: &Node, method: &str, path: &str, body: &str) -> (u16, String) {
    wait_for("a definite answer", || {
        let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).ok()?;
        let (status, body) = http.call(method, path, &[], body.as_bytes()).ok()?;
        (status < 500).then(|| (status, String::from_utf8(body).unwrap()))
    })
}

#[needs("slow-tests")]
#[test]
fn documents_survive_a_failover_a_snapshot_transfer_and_a_restart() {
    let (mut cluster, mut random) =
        (Cluster::ready(3, &[FORWARD, DEFAULT_TIMEOUT]), Random(seed()));
    let (old, follower) = (cluster.leader(), cluster.follower());
    let body = format!(r#"{{"document":{KEPT}}}"#);
    assert_eq!(request(&cluster.nodes[follower], "PUT", "/kv/kept", &body).0, 200);
    edit(&cluster, &mut random);
    cluster.nodes[old].kill();
    edit(&cluster, &mut random);

    let leader = &cluster.nodes[cluster.leader()];
    wait_until_silent(leader);
    compact(leader);
    cluster.nodes[old].start();
    cluster.nodes[old].wait_for_log("installed snapshot");
    edit(&cluster, &mut random);
    cluster.assert_converged();

    let texts = |cluster: &Cluster| -> Value { cluster.run("JSON.MGET a b c kept $") };
    let before = texts(&cluster);
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(texts(&cluster), before);
    cluster.assert_converged();
    for node in &cluster.nodes {
        let (status, body) = request(node, "GET", "/kv/kept", "");
        assert!(status == 200 && body.ends_with(&format!(r#""document":{KEPT}}}"#)), "{body}");
    }
}
