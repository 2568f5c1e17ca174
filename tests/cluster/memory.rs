//! The memory limit on real processes: flags, CONFIG, both protocols, and nodes under an rlimit.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, encode, http};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, Permit, wait_for, wait_until};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Finds the leader with a write that a full cluster accepts.
fn leader(cluster: &Cluster) -> usize {
    let leads = |mut resp: Resp| resp.call(&["DEL", "none"]) == Ok(Value::Integer(0));
    wait_for("a leader", || {
        cluster.nodes.iter().position(|node| node.try_resp().is_some_and(leads))
    })
}

fn maxmemory(node: &Node) -> u64 {
    let Value::Array(pair) = node.run("CONFIG GET maxmemory") else { panic!() };
    pair[1].text().unwrap().parse().unwrap()
}

#[test]
#[ignore = "heavy"]
fn node_under_an_rlimit_survives_filling_a_snapshot_and_a_restart() {
    let _alone = Permit::exclusive();
    for limit in ["--data=536870912", "--as=536870912"] {
        let enter = ["prlimit", "--core=0", limit].map(str::to_owned).to_vec();
        let mut cluster = Cluster::stopped(1, &["--snapshot-log-bytes=65536"]);
        cluster.nodes[0].host.enter = enter;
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
        node.wait_for_snapshot(1);
        node.restart();
        let mut resp = cluster.nodes[leader(&cluster)].resp();
        assert_eq!(resp.run("DBSIZE"), Value::Integer(stored as i64 - 1));
        assert_eq!(resp.say("SET k v"), "OK");
    }
}

#[needs("slow-tests")]
#[test]
fn configured_limit_refuses_writes_after_failover_and_restart() {
    let mut cluster = Cluster::start(3, &[]);
    let first = leader(&cluster);
    cluster.assert_converged();
    let default = maxmemory(&cluster.nodes[first]);
    let mut resp = cluster.nodes[first].resp();
    assert_eq!(resp.say("CONFIG SET maxmemory 1kb maxmemory-policy noeviction"), "OK");
    assert_eq!(resp.run("SETRANGE k 1999 x"), Value::Integer(2000));
    cluster.nodes[first].stop();
    let node = &cluster.nodes[leader(&cluster)];
    let mut resp = node.resp();
    assert_eq!(resp.run("SET a b"), Value::Error(OOM.into()));
    assert_eq!(http(node.http, "PUT", "/kv/a", br#"{"value":"b"}"#).unwrap().0, 507);
    let [.., exec] = ["MULTI", "DEL x", "SET a b", "EXEC"].map(|line| resp.run(line));
    assert_eq!(exec, Value::Error(format!("EXECABORT Transaction discarded because of: {OOM}")));
    let info = resp.run("INFO memory");
    for line in ["maxmemory:1024", "used_memory_dataset:2419"] {
        assert!(info.text().unwrap().lines().any(|shown| shown == line), "{info:?}");
    }

    cluster.nodes[first].start();
    cluster.assert_converged();
    let mut follower = cluster.nodes[first].resp();
    assert_eq!(follower.say("CONFIG SET maxmemory 1mb"), "OK");
    assert_eq!(maxmemory(&cluster.nodes[first]), 1 << 20);
    assert_eq!(follower.say("CONFIG SET maxmemory 0"), "OK");
    assert_eq!(resp.say("SET a b"), "OK");
    assert_eq!(resp.say("CONFIG SET maxmemory default"), "OK");
    assert_eq!(maxmemory(&cluster.nodes[leader(&cluster)]), default);
}

#[needs("slow-tests")]
#[test]
fn smallest_flag_holds_while_its_node_is_down() {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    for (node, size) in cluster.nodes.iter_mut().zip(["0", "20mb", "10mb"]) {
        node.add_flag(&format!("--maxmemory={size}"));
    }
    let wait_for_limit = |cluster: &Cluster, bytes| {
        wait_until("the limit", || cluster.nodes.iter().all(|node| maxmemory(node) == bytes));
    };
    cluster.start_all();
    cluster.settle();
    wait_for_limit(&cluster, 10 << 20);
    cluster.kill_all();
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    assert_eq!(maxmemory(&cluster.nodes[cluster.leader()]), 10 << 20);
    cluster.nodes[2].remove_flag("--maxmemory=10mb");
    cluster.nodes[2].start();
    wait_for_limit(&cluster, 20 << 20);
}

#[test]
fn used_memory_follows_the_size_that_maxmemory_limits() {
    let cluster = Cluster::start(1, &[]);
    let mut resp = cluster.nodes[leader(&cluster)].resp();
    assert_eq!(resp.say("CONFIG SET maxmemory 1mb"), "OK");
    resp.run("SETRANGE k 500000 x");
    let used = resp.info("used_memory");
    assert_eq!(10 * used / resp.info("maxmemory"), 5);
    assert_eq!(used - resp.info("mem_not_counted_for_evict"), resp.info("used_memory_dataset"));
    resp.run("DEL k");
    assert!((1..used / 10).contains(&resp.info("used_memory")));
    assert_eq!(resp.info("used_memory_peak"), used);
}
