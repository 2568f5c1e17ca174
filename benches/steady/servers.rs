//! Waits and snapshots on servers with much data, which outlast the test harness's timeouts.

use std::process::Command;
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Address, Resp, Value};
use raftkv_test_support::process::redis::Redis;
use raftkv_test_support::process::{Node, free_port, wait_for};

use crate::common::Fallible;
use crate::common::machine::{field, redis_server};
use crate::common::peers::{Peer, settle};

const TIMEOUT: Duration = Duration::from_secs(1_800);

pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> Option<bool>) {
    let started = Instant::now();
    while is_done() != Some(true) {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        // Frequent status requests would be a load of their own. This misses the end by 1% at most.
        std::thread::sleep((started.elapsed() / 100).max(Duration::from_millis(10)));
    }
}

/// Returns a number from a node's status.
pub(crate) fn status_of(node: &Node, name: &str) -> u64 {
    wait_for(name, || node.status()?[name].as_u64())
}

pub(crate) fn wait_until_applied(node: &Node, index: u64) {
    wait_until("a node to catch up", || Some(node.status()?["applied_index"].as_u64()? >= index));
}

pub(crate) fn wait_for_keys(port: u16, keys: u64) {
    wait_until("the keys to load", || {
        let found = Resp::connect(port).ok()?.call(&["DBSIZE"]).ok()?;
        Some(matches!(found, Value::Integer(found) if found.unsigned_abs() >= keys))
    });
}

/// Waits until all nodes have caught up and none writes a snapshot, or until Redis has rewritten
/// its log.
pub(crate) fn wait_until_idle(peer: &Peer) -> Fallible<()> {
    for port in peer.redis_ports() {
        wait_until("a rewrite to end", || {
            let info = Resp::connect(port).ok()?.call(&["INFO", "persistence"]).ok()?;
            Some(info.text()?.contains("aof_rewrite_in_progress:0"))
        });
    }
    for node in peer.nodes() {
        wait_until_applied(node, status_of(&peer.nodes()[peer.leader], "applied_index"));
        let mut client = node.resp();
        wait_until("a snapshot to end", || {
            let info = client.call(&["INFO", "persistence"]).ok()?;
            Some(info.text()?.contains("rdb_bgsave_in_progress:0"))
        });
    }
    settle(std::slice::from_ref(peer))
}

/// Waits until the system is idle, and returns the bytes that its leader has written to the disk.
/// They include those of child processes that have ended.
pub(crate) fn disk_bytes(peer: &Peer) -> Fallible<f64> {
    wait_until_idle(peer)?;
    Ok(field(&format!("/proc/{}/io", peer.pids()[0]), "write_bytes")?.parse()?)
}

/// Has a server write a snapshot, and waits for it.
pub(crate) fn save(server: impl Address) {
    let reply = Resp::connect_within(server, TIMEOUT).unwrap().call(&["SAVE"]);
    assert_eq!(reply, Ok(Value::Simple("OK".into())), "SAVE failed");
}

/// Returns the seconds that Redis takes to save its keys, and a second server to load them.
/// Compression is off: raftkv has none, and on random values it only slows Redis.
pub(crate) fn save_and_load_redis(redis: &Peer, keys: u64) -> Fallible<(f64, f64)> {
    let mut client = Resp::connect(redis.address())?;
    client.call(&["CONFIG", "SET", "rdbcompression", "no"])?;
    let started = Instant::now();
    save(redis.address());
    let save_s = started.elapsed().as_secs_f64();

    let Value::Array(setting) = client.call(&["CONFIG", "GET", "dir"])? else {
        return Err("Redis does not report its directory".into());
    };
    let (flags, port) = (["--dir", setting[1].text().unwrap_or_default()], free_port());
    let started = Instant::now();
    let _server = Redis::launch(Command::new(redis_server()), tempfile::tempdir()?, port, &flags);
    wait_for_keys(port, keys);
    Ok((save_s, started.elapsed().as_secs_f64()))
}
