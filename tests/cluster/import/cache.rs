//! Sources that evict, and clusters with a declared cache.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Node, wait_for};

use super::harness::{Importer, SYSTEM, Server, assert_says, call, start_cluster};

const SETTINGS: &str = "cache-prefixes and cache-databases";

fn import(node: &Node, server: &Server, flags: &[&str]) -> Result<String, String> {
    Importer::start(node, &server.url(), flags).end()
}

fn run(node: &Node, lines: &[&str]) {
    lines.iter().for_each(|line| drop(call(&mut node.resp(), line)));
}

/// Returns a source with a lock, and 2 MB each under `page:` and in database 1.
fn source_with_cache() -> Server {
    let server = Server::start(SYSTEM, &[]);
    let fill = r#"EVAL "for i = 1, 100 do redis.call('setrange', ARGV[1] .. i, 20000, 'x') end" 0"#;
    server.run(&["SET lock 1", &format!("{fill} page:"), "SELECT 1", &format!("{fill} other:")]);
    server
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn source_that_evicts_gets_one_warning() {
    let ((cluster, _), server) = (start_cluster(1, &[]), Server::start(SYSTEM, &[]));
    let node = &cluster.nodes[0];
    assert!(!import(node, &server, &[]).unwrap().contains("evict"));

    server.run(&["SET a 1", "CONFIG SET maxmemory-policy allkeys-lru"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_safe();
    assert_eq!(importer.stop().unwrap().matches(SETTINGS).count(), 1);

    server.run(&["CONFIG SET maxmemory 1"]);
    server.await_info("evicted_keys:1");
    server.run(&[
        "CONFIG SET maxmemory 0 maxmemory-policy noeviction",
        "ACL SETUSER default -config",
    ]);
    assert_says(&import(node, &server, &["--replace"]).unwrap(), &["evicted_keys:1", SETTINGS]);
}

#[needs("redis-7.0")]
#[test]
fn only_evicted_keys_may_be_missing() {
    let ((cluster, _), server) = (start_cluster(1, &[]), source_with_cache());
    let node = &cluster.nodes[0];
    run(node, &["CONFIG SET cache-prefixes page:", "CONFIG SET cache-databases 1"]);
    assert_says(&import(node, &server, &["--verify"]).unwrap_err(), &["differ in 201 of"]);

    run(node, &["CONFIG SET maxmemory 2mb"]);
    assert_says(&import(node, &server, &[]).unwrap(), &["imported 201 keys", "has evicted"]);
    for flags in [&["--verify"][..], &["--scan", "--replace"]] {
        assert_says(&import(node, &server, flags).unwrap(), &["cache keys that the cluster lacks"]);
    }
    run(node, &["DEL lock"]);
    assert_says(&import(node, &server, &["--verify"]).unwrap_err(), &["lock", "differ in 1 of"]);
}

#[needs("redis-7.0")]
#[test]
fn eviction_leaves_no_part_of_a_value() {
    let ((cluster, _), server) = (start_cluster(1, &[]), Server::start(SYSTEM, &[]));
    let node = &cluster.nodes[0];
    let fill = "for i = 1, 350 do redis.call('rpush', 'page:list', string.rep('x', 10000)) end";
    server.run(&[&format!("EVAL \"{fill}\" 0")]);
    run(node, &["CONFIG SET cache-prefixes page:", "CONFIG SET maxmemory 2mb"]);
    import(node, &server, &[]).unwrap();
    wait_for("the eviction", || (node.run("LLEN page:list") == Value::Integer(0)).then_some(()));
}

#[needs("redis-7.0")]
#[test]
fn eviction_stops_a_replay_but_not_a_scan() {
    let ((cluster, _), server) = (start_cluster(1, &[]), source_with_cache());
    let node = &cluster.nodes[0];
    run(node, &["CONFIG SET cache-databases 1", "CONFIG SET maxmemory 3mb"]);
    let output = import(node, &server, &["--follow"]).unwrap_err();
    assert_says(&output, &["evicted imported cache keys", "Raise maxmemory", "--scan"]);
    Importer::start(node, &server.url(), &["--follow", "--scan"]).await_safe();
}
