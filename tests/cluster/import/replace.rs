//! `--replace` deletes what an earlier import has copied and the source no longer has.

use std::path::Path;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Node, free_port};

use super::content::assert_equal;
use super::harness::{Importer, SYSTEM, Server, assert_says, call, import, start_cluster};

fn exists(node: &Node, keys: &str) -> Value {
    call(&mut node.resp(), &format!("EXISTS {keys}"))
}

fn start_from(file: &Path, port: u16) -> Server {
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(file, dir.path().join("dump.rdb")).unwrap();
    Server::start_in(SYSTEM, dir, port, &[])
}

#[needs("redis-7.0")]
#[test]
fn replace_drops_deleted_keys_of_a_finished_import_but_no_keys_of_clients() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    call(&mut resp, "SET mine v");
    server.run(&["MSET a 1 b 1 c 1 d 1"]);
    node.cli(&["import", &server.url()]).unwrap();
    server.run(&["DEL a b"]);
    assert_says(&node.cli(&["import", &server.url()]).unwrap_err(), &["Nothing was imported"]);
    assert_eq!(exists(node, "a b"), Value::Integer(2));
    node.cli(&["import", &server.url(), "--replace"]).unwrap();
    assert_eq!(exists(node, "a b"), Value::Integer(0));

    // More keys than an import tracks one by one, and a change to an imported key.
    call(&mut resp, "EVAL \"for i=1,100 do redis.call('set','own'..i,1) end\" 0");
    call(&mut resp, "INCR d");
    server.run(&["DEL c"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow", "--replace"]);
    importer.await_output("caught up:");
    assert_eq!(exists(node, "c"), Value::Integer(0));
    assert_eq!(call(&mut resp, "GET d").text(), Some("1"));
    assert_eq!(call(&mut resp, "DBSIZE"), Value::Integer(102));
}

#[needs("redis-7.0")]
#[test]
fn keys_of_a_finished_copy_that_the_source_has_deleted_are_not_safe_to_switch() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    server.run(&["SET old 1"]);
    node.cli(&["import", &server.url()]).unwrap();
    server.run(&["RENAME old new"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("caught up:");
    assert_eq!(exists(node, "old new"), Value::Integer(2));

    importer.stop().unwrap();
    node.cli(&["import", &server.url(), "--replace"]).unwrap();
    assert_equal(server.resp(), node.resp(), "after both copies were replaced");
}

#[needs("redis-7.0")]
#[test]
fn replace_recognises_the_data_of_a_file_and_of_a_moved_server() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let replace = |server: &Server, what: &str| {
        node.cli(&["import", &server.url(), "--replace"]).unwrap();
        assert_equal(server.resp(), node.resp(), what);
    };
    server.run(&["MSET a 1 b 1 c 1 d 1 e 1"]);
    let without_id = cluster.dir().join("without-id.rdb");
    std::fs::copy(server.save(), &without_id).unwrap();
    // From its first replica on, a server writes its replication ID to its files.
    drop(server.start_replica(SYSTEM, &[]));
    import(node, &server.save(), &[]).unwrap();
    server.run(&["DEL a b"]);
    import(node, &server.save(), &["--replace"]).unwrap();
    assert_eq!(exists(node, "a b"), Value::Integer(2), "a file deletes nothing");
    server.run(&["DEL c d", "SET f 1"]);
    replace(&server, "after two files");

    let moved = start_from(&server.save(), free_port());
    moved.run(&["DEL e f", "MSET a 2 b 2 x 2"]);
    replace(&moved, "after the move");

    let port = moved.port;
    drop(moved);
    replace(&start_from(&without_id, port), "after a restart at the new address");
}

#[needs("redis-7.0")]
#[test]
fn replace_keeps_the_keys_of_another_source_that_has_most_of_them() {
    let first = Server::start(SYSTEM, &[]);
    let second = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    first.run(&["MSET a 1 b 1 c 1 first 1"]);
    second.run(&["MSET a 2 b 2 c 2 second 2"]);
    node.cli(&["import", &first.url()]).unwrap();
    let output = Importer::start(node, &second.url(), &["--replace"]).end().unwrap();
    assert_eq!(exists(node, "a b c first second"), Value::Integer(5));
    assert_says(&output, &["--replace-all-imports"]);
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn unrecognised_source_is_not_verified_until_all_imports_are_replaced() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    server.run(&["MSET a 1 b 1 c 1 d 1"]);
    // This file has no replication ID.
    let file = server.save();
    import(node, &file, &[]).unwrap();
    server.run(&["DEL a b c"]);
    let output = Importer::start(node, &server.url(), &["--replace", "--scan"]).end().unwrap();
    assert!(output.contains("3 further keys") && !output.contains("verified"), "{output}");
    let importer = Importer::start(node, &server.url(), &["--replace", "--follow", "--verify"]);
    assert_says(&importer.end().unwrap_err(), &["\"a\" in database 0 is only in the cluster"]);

    call(&mut node.resp(), "SET mine v");
    let error = import(node, &file, &["--replace-all-imports"]).unwrap_err();
    assert_says(&error, &["needs a running server"]);
    node.cli(&["import", &server.url(), "--replace-all-imports"]).unwrap();
    assert_eq!(call(&mut node.resp(), "DEL mine"), Value::Integer(1));
    assert_equal(server.resp(), node.resp(), "after all imports were replaced");
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn interrupted_load_remembers_that_stale_keys_remain() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&["MSET changed 1 kept 1"]);
    node.cli(&["import", &server.url()]).unwrap();
    // The key now counts as the client's, so no import deletes it.
    call(&mut resp, "INCR changed");
    server.run(&["DEL changed", "EVAL \"for i=1,6 do redis.call('setrange',i,999999,1) end\" 0"]);
    call(&mut resp, "CONFIG SET maxmemory 3mb");
    assert_says(&node.cli(&["import", &server.url(), "--replace"]).unwrap_err(), &["maxmemory"]);

    call(&mut resp, "CONFIG SET maxmemory 0");
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("caught up:");
    assert_eq!(exists(node, "changed kept 6"), Value::Integer(3));
}

#[needs("redis-7.0")]
#[test]
fn stale_keys_are_remembered_between_the_deletion_of_all_imports_and_the_load() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&["MSET changed 1 kept 1"]);
    import(node, &server.save(), &[]).unwrap();
    call(&mut resp, "SETRANGE changed 999999 x");
    let library =
        r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##;
    server.run(&["DEL changed", library]);
    // Libraries are loaded before the first key, and a full cluster refuses them.
    call(&mut resp, "CONFIG SET maxmemory 500kb");
    node.cli(&["import", &server.url(), "--replace-all-imports"]).unwrap_err();
    assert_eq!(exists(node, "kept"), Value::Integer(0));

    call(&mut resp, "CONFIG SET maxmemory 0");
    let output = Importer::start(node, &server.url(), &["--replace"]).end().unwrap();
    assert_says(&output, &["the cluster has further keys"]);
}

#[needs("redis-7.0")]
#[test]
fn stale_keys_of_an_unknown_file_are_reported_although_a_later_file_overwrote_the_rest() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    server.run(&["MSET a 1 b 1 c 1"]);
    import(node, &server.save(), &[]).unwrap();
    // Only the second file has a replication ID.
    drop(server.start_replica(SYSTEM, &[]));
    server.run(&["DEL c"]);
    import(node, &server.save(), &["--replace"]).unwrap();
    for _ in 0..2 {
        let output = Importer::start(node, &server.url(), &["--replace"]).end().unwrap();
        assert_says(&output, &["--replace-all-imports"]);
    }
}
