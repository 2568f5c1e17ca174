//! Large values: 100 MB values are written, read, replicated and recovered without an election.

use std::collections::BTreeMap;

use raftkv_test_support::process::client::{Http, Resp, Value};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Permit, TIMEOUT, assert_says, wait_for, wait_until,
};
use raftkv_test_support::random::Random;

/// As `--max-value-bytes`.
const VALUE_BYTES_MAX: usize = 100 << 20;

/// Writes and reads a value, and returns whether that was without an election.
fn is_steady(cluster: &Cluster, key: &str, value: &[u8]) -> bool {
    // On a busy machine, the write can take longer than a client waits by default.
    let mut resp = Resp::connect_within(cluster.nodes[cluster.leader()].resp, TIMEOUT).unwrap();
    cluster.assert_converged();
    let before = cluster.terms();
    let set = resp.call(&[b"SET", key.as_bytes(), value]);
    let is_written = set == Ok(Value::Simple("OK".into()));
    let read = if is_written { resp.call(&["GET", key]) } else { set };
    cluster.assert_converged();
    // A leader whose disk stalls steps down in the same term, and fails its pending requests.
    if read.as_ref().is_ok_and(Value::is_unavailable) {
        return false;
    }
    assert!(read == Ok(Value::Bulk(value.to_vec())), "{key} has another value");
    cluster.terms() == before
}

#[test]
#[ignore = "heavy"]
fn a_value_of_100_mb_is_a_value_like_any_other() {
    let _alone = Permit::exclusive();
    let (limit, segment) = (VALUE_BYTES_MAX.to_string(), (256 << 20).to_string());
    let flags = ["--max-value-bytes", &limit, "--wal-segment-bytes", &segment, DEFAULT_TIMEOUT];
    let mut cluster = Cluster::start(3, &flags);
    let mut known = BTreeMap::new();
    for at in 0..2u32 {
        let key = format!("large:{at}");
        let value = Random(at.into()).bytes(VALUE_BYTES_MAX - at as usize);
        // A disk that is too slow for others, too, costs a leader, but not each time.
        wait_until("a large value that costs no election", || is_steady(&cluster, &key, &value));
        known.insert(key, value);
    }
    let (_, body) = wait_for("a read over HTTP", || {
        let mut http = Http::connect_within(cluster.nodes[cluster.leader()].http, TIMEOUT).unwrap();
        let accept = ["Accept: application/octet-stream"];
        http.call("GET", "/kv/large:1", &accept, b"").ok().filter(|reply| reply.0 == 200)
    });
    assert!(body == known["large:1"], "{} bytes", body.len());

    // One byte too long, however it comes to be.
    let refused = cluster.call(&["APPEND", "large:0", "!"]);
    assert_says(&refused.to_string(), "ERR string exceeds maximum allowed size");
    let fits = cluster.run(&format!("SETRANGE sparse {} x", VALUE_BYTES_MAX - 1));
    assert_eq!(fits, Value::Integer(VALUE_BYTES_MAX as i64));
    assert!(cluster.call(&["SETRANGE", "sparse", &limit, "x"]).is_error());

    // From the log or a snapshot, and by a follower that was away.
    cluster.kill_all();
    cluster.start_all();
    for (key, value) in known {
        assert!(cluster.call(&["GET", &key]) == Value::Bulk(value), "{key} has another value");
    }
    cluster.assert_converged();
}

#[test]
#[ignore = "heavy"]
fn default_limit_is_64_mib_while_every_voter_has_the_memory() {
    let _alone = Permit::exclusive();
    let flags = ["--node-memory=2gb", "--maxmemory=0"];
    let mut cluster = Cluster::ready(3, &flags);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut resp = cluster.nodes[leader].resp();
    let is_error =
        |reply: Value, part: &str| matches!(reply, Value::Error(error) if error.contains(part));
    let grow = ["SETRANGE", "grown", "9000000", "x"];
    let value = Random(1).bytes(1 << 20).repeat(64);
    let push: [&[u8]; 3] = [b"LPUSH", b"tasks", &value];
    assert_eq!(resp.call(&push), Ok(Value::Integer(1)));
    assert_eq!(resp.call(&grow), Ok(Value::Integer(9_000_001)));
    cluster.assert_converged();

    cluster.nodes[follower].remove_flag("--node-memory=2gb");
    cluster.nodes[follower].add_flag("--node-memory=256mb");
    cluster.nodes[follower].restart();
    wait_until("the small voter's limit", || {
        is_error(resp.call(&grow).unwrap(), "exceeds maximum allowed size")
    });
    assert!(is_error(resp.call(&push).unwrap(), "too large for one log entry"));
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("--max-value-bytes is")));
    assert!(resp.call(&["LINDEX", "tasks", "0"]) == Ok(Value::Bulk(value)));
    cluster.assert_converged();
}

#[test]
#[ignore = "heavy"]
fn voter_with_a_lower_limit_stores_the_entries_written_while_it_was_down() {
    let _alone = Permit::exclusive();
    let flags = ["--node-memory=16gb", "--maxmemory=0"];
    let mut cluster = Cluster::ready(3, &flags);
    cluster.nodes[2].kill();
    cluster.nodes[2].add_flag("--max-value-bytes=1MiB");
    let value = Random(1).bytes(1 << 20).repeat(60);
    wait_until("the large write", || !cluster.call(&[&b"SET"[..], b"large", &value]).is_error());
    cluster.nodes[2].start();
    cluster.assert_converged();
    cluster.nodes[2].restart();
    cluster.assert_converged();
}
