//! The heap of real nodes: defragmentation, and the alarm on resident memory.

use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::process::{Cluster, Node, Permit, wait_until};

fn heap_mib(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() >> 10
}

fn pipeline(resp: &mut Resp, commands: &[Vec<String>]) {
    for chunk in commands.chunks(100) {
        let mut requests = Vec::new();
        chunk.iter().for_each(|command| encode(command, &mut requests));
        resp.send_raw(&requests).unwrap();
        for _ in chunk {
            let reply = resp.receive().unwrap();
            assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
        }
    }
}

#[test]
#[ignore = "heavy"]
fn heap_of_every_node_shrinks_after_sparse_deletes_of_strings_and_fields() {
    let _alone = Permit::exclusive();
    let cluster = Cluster::start(2, &["--node-memory=320MiB", "--watch-history=1mb"]);
    let mut resp = cluster.nodes[cluster.leader()].resp();
    let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    // Each round leaves every twelfth value, spread over 35 MB of pages of its own size class.
    for (size, set, delete) in [
        (3_000, "SET ", "DEL "),
        (6_000, "HSET hash ", "HDEL hash "),
        (12_000, "SET ", "DEL "),
        (24_000, "HSET hash ", "HDEL hash "),
    ] {
        let (numbers, value) = (0..35_000_000 / size, "x".repeat(size));
        let writes = numbers.clone().map(|n| words(format!("{set}{size}:{n} {value}")));
        pipeline(&mut resp, &writes.collect::<Vec<_>>());
        let deletes = numbers.filter(|n| n % 12 != 0).map(|n| words(format!("{delete}{size}:{n}")));
        pipeline(&mut resp, &deletes.collect::<Vec<_>>());
    }
    for node in &cluster.nodes {
        wait_until("a small heap", || heap_mib(node) < 110);
    }
    cluster.assert_converged();
}

#[test]
fn alarm_follows_resident_memory_and_not_the_data_limit() {
    let cluster = Cluster::start(1, &["--node-memory=128MiB", "--maxmemory=0"]);
    let node = &cluster.nodes[cluster.leader()];
    let mut resp = node.resp();
    assert_eq!(node.has_alarm("memory_high"), Some(false));
    for key in 0..17 {
        resp.call(&["SETBIT", &key.to_string(), "60000000", "1"]).unwrap();
    }
    node.wait_for_alarm("memory_high", true);
    resp.call(&["FLUSHALL"]).unwrap();
    node.wait_for_alarm("memory_high", false);
}
