//! The memory limit on real processes: flags, CONFIG, both protocols, and nodes under an rlimit.

use raftkv_test_support::process::client::{Resp, Value, encode, http};
use raftkv_test_support::process::{Cluster, Host, Node, ONE_LEADER, Permit, wait_for};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn call(resp: &mut Resp, line: &str) -> Value {
    resp.call(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn ok() -> Value {
    Value::Simple("OK".into())
}

/// Finds the leader with a write that a full cluster accepts.
fn leader(cluster: &Cluster) -> usize {
    let leads = |mut resp: Resp| resp.call(&["DEL", "none"]) == Ok(Value::Integer(0));
    wait_for("a leader", || {
        cluster.nodes.iter().position(|node| node.try_resp().is_some_and(leads))
    })
}

fn maxmemory(node: &Node) -> u64 {
    let Value::Array(pair) = call(&mut node.resp(), "CONFIG GET maxmemory") else { panic!() };
    pair[1].text().unwrap().parse().unwrap()
}

#[test]
fn node_under_an_rlimit_survives_filling_a_snapshot_and_a_restart() {
    let _alone = Permit::exclusive();
    for limit in ["--data=536870912", "--as=536870912"] {
        let enter = ["prlimit", "--core=0", limit].map(str::to_owned).to_vec();
        let hosts = vec![Host { enter, ..Host::default() }];
        let mut cluster = Cluster::on(hosts, tempfile::tempdir().unwrap());
        cluster.connect_directly(&["--snapshot-log-bytes=65536"]);
        cluster.start_all();
        let mut resp = cluster.nodes[leader(&cluster)].resp();
        let mut pipeline = Vec::new();
        for key in 0..100 {
            encode(&["SETBIT", &key.to_string(), "60000000", "1"], &mut pipeline);
        }
        resp.send_raw(&pipeline).unwrap();
        let replies: Vec<_> = (0..100).map(|_| resp.receive().unwrap()).collect();
        let stored = replies.iter().take_while(|reply| **reply == Value::Integer(0)).count();
        assert!((5..20).contains(&stored), "{limit}: {stored}");
        assert!(replies[stored..].iter().all(|reply| *reply == Value::Error(OOM.into())));

        // This entry is long enough to trigger a snapshot.
        let padding = "x".repeat(60_000);
        assert_eq!(resp.call(&["DEL", "0", &padding, &padding]), Ok(Value::Integer(1)));
        let node = &mut cluster.nodes[0];
        wait_for("a snapshot", || (node.status()?["snapshot_index"] != 0).then_some(()));
        node.kill();
        node.start();
        let mut resp = cluster.nodes[leader(&cluster)].resp();
        assert_eq!(call(&mut resp, "DBSIZE"), Value::Integer(stored as i64 - 1));
        assert_eq!(call(&mut resp, "SET k v"), ok());
    }
}

#[test]
fn configured_limit_refuses_writes_after_failover_and_restart() {
    let mut cluster = Cluster::start(3, &[ONE_LEADER]);
    let first = leader(&cluster);
    let default = maxmemory(&cluster.nodes[first]);
    let mut resp = cluster.nodes[first].resp();
    assert_eq!(call(&mut resp, "CONFIG SET maxmemory 1kb maxmemory-policy noeviction"), ok());
    assert_eq!(call(&mut resp, "SETRANGE k 1999 x"), Value::Integer(2000));
    cluster.nodes[first].stop();
    let node = &cluster.nodes[leader(&cluster)];
    let mut resp = node.resp();
    assert_eq!(call(&mut resp, "SET a b"), Value::Error(OOM.into()));
    assert_eq!(http(node.http, "PUT", "/kv/a", br#"{"value":"b"}"#).unwrap().0, 507);
    let [.., exec] = ["MULTI", "DEL k", "SET a b", "EXEC"].map(|line| call(&mut resp, line));
    assert_eq!(exec, Value::Error(format!("EXECABORT Transaction discarded because of: {OOM}")));
    let info = call(&mut resp, "INFO memory");
    for line in ["maxmemory:1024", "used_memory_dataset:2419"] {
        assert!(info.text().unwrap().lines().any(|shown| shown == line), "{info:?}");
    }

    cluster.nodes[first].start();
    cluster.assert_converged();
    let mut follower = cluster.nodes[first].resp();
    assert_eq!(call(&mut follower, "CONFIG SET maxmemory 1mb"), ok());
    assert_eq!(maxmemory(&cluster.nodes[first]), 1 << 20);
    assert_eq!(call(&mut follower, "CONFIG SET maxmemory 0"), ok());
    assert_eq!(call(&mut resp, "SET a b"), ok());
    assert_eq!(call(&mut resp, "CONFIG SET maxmemory default"), ok());
    assert_eq!(maxmemory(&cluster.nodes[leader(&cluster)]), default);
}

#[test]
fn smallest_flag_holds_while_its_node_is_down() {
    let mut cluster = Cluster::on(vec![Host::default(); 3], tempfile::tempdir().unwrap());
    cluster.connect_directly(&[]);
    for (node, size) in cluster.nodes.iter_mut().zip(["0", "20mb", "10mb"]) {
        node.add_flag(&format!("--maxmemory={size}"));
    }
    let wait_for_limit = |cluster: &Cluster, bytes| {
        wait_for("the limit", || {
            cluster.nodes.iter().all(|node| maxmemory(node) == bytes).then_some(())
        });
    };
    cluster.start_all();
    leader(&cluster);
    wait_for_limit(&cluster, 10 << 20);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    assert_eq!(maxmemory(&cluster.nodes[cluster.leader()]), 10 << 20);
    cluster.nodes[2].remove_flag("--maxmemory=10mb");
    cluster.nodes[2].start();
    wait_for_limit(&cluster, 20 << 20);
}
