//! Sources that rename or forbid PSYNC.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::wait_for;

use super::content::{assert_equal, fill};
use super::harness::{
    Importer, SERVERS, SYSTEM, Server, UNSAFE, assert_says, await_copy, call, start_cluster,
};

/// Starts a server without these commands.
fn start_without(name: &str, commands: &[&str], flags: &[&str]) -> Server {
    let renames = commands.iter().flat_map(|command| ["--rename-command", *command, ""]);
    Server::start(name, &renames.chain(flags.iter().copied()).collect::<Vec<_>>())
}

#[needs("redis-7.0")]
#[test]
fn renamed_psync_is_followed_even_without_replconf() {
    let flags = ["--rename-command", "PSYNC", "hidden"];
    let server = start_without(SYSTEM, &["REPLCONF"], &flags);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let error = node.cli(&["import", &server.url(), "--source-psync-command", "typo"]);
    assert_says(&error.unwrap_err(), &["unknown command", "--scan"]);
    let flags = ["--follow", "--source-psync-command", "hidden"];
    let mut importer = Importer::start(node, &server.url(), &flags);
    importer.await_output("imported");
    await_copy(&server, node);
    importer.await_safe();
    assert!(!importer.stop().unwrap().contains("SCAN"));
}

#[needs("redis-7.0", "redis-7.2", "redis-7.4", "redis-8.8", "valkey-9.1", "slow-tests")]
#[test]
fn scan_copies_every_type_from_each_server() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    for name in SERVERS {
        let server = start_without(name, &["PSYNC", "SYNC", "CONFIG"], &[]);
        call(&mut node.resp(), "FLUSHALL");
        fill(&mut server.resp());
        let output = Importer::start(node, &server.url(), &[]).end().unwrap();
        assert_says(&output, &["refuses PSYNC", "no snapshot of one moment", "verified: 26 keys"]);
        assert_equal(server.resp(), node.resp(), name);
    }
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn scan_follows_notifications_and_repairs_what_they_omit() {
    let flags = ["--notify-keyspace-events", "EA"];
    let server = start_without(SYSTEM, &["PSYNC"], &flags);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&["MSET a 1 b 1", "SELECT 3", "SET flushed v"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("imported");
    call(&mut resp, "SET health ok");
    server.run(&["DEL a", "RENAME b c", "EXPIRE c 1000"]);
    // The source is never quiet meanwhile, so no comparison can have copied these.
    wait_for("the notifications", || {
        server.run(&["INCR busy"]);
        let is_copied = call(&mut resp, "EXISTS a b") == Value::Integer(0);
        (is_copied && call(&mut resp, "EXISTS c") == Value::Integer(1)).then_some(())
    });
    importer.await_safe();

    // A flush has no notification.
    let before = importer.output().len();
    server.run(&["SELECT 3", "FLUSHDB"]);
    wait_for("the withdrawal", || importer.output()[before..].contains(UNSAFE).then_some(()));
    importer.await_safe();
    assert_says(&importer.stop().unwrap(), &["1 keys differ", "has found no difference"]);
    assert_eq!(call(&mut resp, "DEL health"), Value::Integer(1));
    assert_equal(server.resp(), node.resp(), "after the repair");
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn scan_needs_no_info_notifications_or_absolute_deadlines() {
    let forbidden = ["INFO", "HELLO", "PSUBSCRIBE", "PEXPIRETIME", "FUNCTION", "CLIENT"];
    let server = start_without(SYSTEM, &forbidden, &["--databases", "4"]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&["SET deleted v", "SELECT 3", "SET session v EX 1000"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow", "--scan"]);
    importer.await_output("does not report every write");
    importer.await_safe();
    server.run(&["DEL deleted"]);
    await_copy(&server, node);
    wait_for("the deletion", || {
        (call(&mut resp, "EXISTS deleted") == Value::Integer(0)).then_some(())
    });
    call(&mut resp, "SELECT 3");
    assert!(matches!(call(&mut resp, "TTL session"), Value::Integer(800..=1001)));
}
