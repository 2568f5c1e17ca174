//! `raftkv import` into shards and `raftkv export` from them, with real Redis servers.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::import::{Step, StepKind};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, http};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Port, free_port, wait_for, wait_until};

use crate::import::content::content;
use crate::import::harness::{Importer, SYSTEM, Server, Stop, assert_says, call, import, number};
use crate::import::shards::{LIBRARY, shard_of, start_redis_cluster};

/// Reads each key from the shard that lists it, which fails unless that is its owner.
fn assert_copied(servers: &[Server], sharded: &Sharded) {
    let expected: BTreeMap<_, _> = servers.iter().map(Server::resp).flat_map(content).collect();
    let mut actual = BTreeMap::new();
    for shard in 0..sharded.count {
        actual.extend(content(sharded.resp(shard)));
        assert_eq!(actual["functions"], expected["functions"], "shard {shard}");
    }
    assert_eq!(Vec::from_iter(actual.keys()), Vec::from_iter(expected.keys()));
    expected.iter().for_each(|(key, value)| assert!(actual[key] == *value, "{key} differs"));
}

fn await_number(sharded: &Sharded, key: &str, least: u64) {
    wait_until(key, || number(&mut sharded.resp(sharded.owner(key)), key) >= Some(least));
}

fn sizes(sharded: &Sharded) -> Vec<usize> {
    (0..sharded.count).map(|shard| content(sharded.resp(shard)).len() - 1).collect()
}

fn write_aof(sharded: &Sharded, lines: &[&str]) -> PathBuf {
    let encode = |line: &&str| {
        let words = Vec::from_iter(line.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())));
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    let path = sharded.all.dir().join("commands.aof");
    fs::write(&path, lines.iter().map(encode).collect::<String>()).unwrap();
    path
}

// Of two shards, the first has the keys `b` and `c`, and the second has `a` and `d`.

#[needs("redis-7.4")]
#[test]
fn rdb_file_is_routed_by_slot_and_redis_loads_the_export() {
    let (source, mut sharded) = ([Server::start("redis-7.4", &[])], Sharded::ready(2, 1, &[]));
    let (server, node) = (&source[0], &sharded.all.nodes[1]);
    // Only the second shard needs the RDB version with field TTLs.
    server.run(&[LIBRARY, "HSET a f v", "HEXPIRE a 9000 FIELDS 1 f", "SET b v EX 9000"]);
    server.run(&["XADD c 1-1 f v", "SETRANGE d 300000 x", "SELECT 1", "SET other v"]);
    let file = server.save();
    assert_says(&import(node, &file, &[]).unwrap_err(), &["\"other\"", "only database 0"]);
    assert_eq!(sizes(&sharded), [0, 0]);
    assert_says(&import(node, &file, &["--skip-unsupported"]).unwrap(), &["imported 4 keys"]);
    server.run(&["SELECT 1", "FLUSHDB"]);
    assert_copied(&source, &sharded);
    assert_says(&import(node, &server.save(), &[]).unwrap_err(), &["already has", "3 more"]);

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("dump.rdb");
    let export = ["export", path.to_str().unwrap()];
    assert_says(&node.cli(&export).unwrap(), &["4 keys", "libraries: 1", "version 12"]);
    let loaded = [Server::start_in("redis-7.4", dir, free_port(), &[])];
    loaded[0].await_info("\nloading:0");
    assert_copied(&loaded, &sharded);
    assert_says(&import(node, &file, &["--verify"]).unwrap(), &["4 keys and 1 function"]);

    let exported = fs::read(&path).unwrap();
    call(&mut sharded.resp(0), &LIBRARY.replace("LOAD", "LOAD REPLACE").replace("'f'", "'g'"));
    assert_says(&import(node, &file, &["--verify"]).unwrap_err(), &["in some shards"]);
    assert_says(&node.cli(&export).unwrap_err(), &["different code"]);
    sharded.kill(0);
    assert_says(&sharded.all.nodes[1].cli(&export).unwrap_err(), &["shard 0"]);
    assert!(fs::read(&path).unwrap() == exported);
}

#[needs("slow-tests")]
#[test]
fn aof_is_split_and_resumes_after_a_step_that_one_shard_refused() {
    let sharded = Sharded::ready(2, 1, &[]);
    let node = &sharded.all.nodes[0];
    for (line, name) in [
        ("RENAME a b", "RENAME: its keys are in different shards"),
        ("SORT a BY w* STORE {a}2", "SORT:"),
        ("MOVE a 1", "MOVE:"),
        ("COPY a {a}2 DB 1", "COPY:"),
        ("SWAPDB 0 1", "SWAPDB:"),
        ("FT.CREATE products SCHEMA f TAG", "search index \"products\""),
    ] {
        let error = import(node, &write_aof(&sharded, &["SET a 1", line]), &[]).unwrap_err();
        assert_says(&error, &[name, "Nothing was imported"]);
    }
    assert_eq!(sizes(&sharded), [0, 0]);

    let push = format!("RPUSH d {}", "x".repeat(100_000));
    let start = ["MSET {a}1 1 {b}1 1", "FLUSHALL", "MSETNX a 9 b 9 c 1 d 1", "DEL c d"];
    let aof = write_aof(&sharded, &[&start[..], &["INCR a", "INCR b", &push].repeat(40)].concat());
    call(&mut sharded.resp(1), "CONFIG SET maxmemory 1500kb");
    let counters = || [(0, "b"), (1, "a")].map(|(at, key)| number(&mut sharded.resp(at), key));
    for _ in 0..2 {
        assert_says(&import(node, &aof, &[]).unwrap_err(), &["shard 1", "maxmemory"]);
        assert!(counters()[0] > counters()[1]);
    }
    call(&mut sharded.resp(1), "CONFIG SET maxmemory 0");
    let output = Importer::start(node, aof.to_str().unwrap(), &[]).end().unwrap();
    assert_says(&output, &["resuming"]);
    assert_eq!((counters(), sizes(&sharded)), ([Some(49); 2], vec![1, 2]));
}

#[test]
fn backup_set_brings_back_deleted_keys_and_libraries() {
    let sharded = Sharded::ready(2, 1, &[]);
    let (node, set) = (&sharded.all.nodes[0], sharded.all.dir().join("set"));
    let large = format!(" {}", "x".repeat(300_000)).repeat(3);
    for (shard, key) in [(0, "b"), (1, "a")] {
        call(&mut sharded.resp(shard), &format!("RPUSH {key}{large}"));
        call(&mut sharded.resp(shard), LIBRARY);
    }
    node.cli(&["backup", set.to_str().unwrap()]).unwrap();
    call(&mut sharded.resp(1), "DEL a");
    call(&mut sharded.resp(1), "FUNCTION FLUSH");
    assert_says(&import(node, &set, &[]).unwrap(), &["imported 1 keys", "kept 1 keys"]);
    assert_says(&import(node, &set, &["--verify"]).unwrap(), &["2 keys and 1 function"]);
}

#[needs("redis-7.0")]
#[test]
fn standalone_server_is_followed_after_a_step_that_one_shard_refused() {
    let (source, sharded) = ([Server::start(SYSTEM, &[])], Sharded::ready(2, 1, &[]));
    let (server, node) = (&source[0], &sharded.all.nodes[0]);
    server.run(&["MSET c 1 d 1"]);
    assert_says(&node.cli(&["import", &server.url(), "--scan"]).unwrap(), &["verified: 2 keys"]);
    let mut importer = Importer::start(node, &server.url(), &["--follow", "--replace"]);
    importer.await_output("imported 2 keys");
    server.run(&["FLUSHALL", LIBRARY, "MSET a 1 b 1"]);
    await_number(&sharded, "a", 1);
    call(&mut sharded.resp(1), "CONFIG SET maxmemory 1");
    server.run(&["MULTI", "INCR a", "INCR b", "EXEC"]);
    assert_says(&importer.end().unwrap_err(), &["shard 1", "maxmemory"]);
    await_number(&sharded, "b", 2);

    call(&mut sharded.resp(1), "CONFIG SET maxmemory 0");
    server.run(&["INCR a", "INCR b", "RENAME a b", "MSET a 3 b 3"]);
    let error = Importer::start(node, &server.url(), &["--follow"]).end().unwrap_err();
    assert_says(&error, &["continuing at offset", "RENAME: its keys are in different shards"]);
    assert_copied(&source, &sharded);
}

#[test]
#[ignore = "long"]
fn redis_cluster_is_followed_into_two_shards_through_a_restart_and_a_failover() {
    let (masters, mut sharded) = (start_redis_cluster(0), Sharded::ready(2, 3, &[]));
    let mut clients: Vec<Resp> = masters.iter().map(Server::resp).collect();
    let (keys, is_stopped) = (["a", "b", "c", "d"], AtomicBool::new(false));
    let catch_up = |sharded: &Sharded| {
        for key in keys {
            let count = wait_for(key, || number(&mut masters[shard_of(key)].resp(), key));
            await_number(sharded, key, count + 5);
        }
    };
    let mut importer = std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| {
            for key in keys.iter().cycle().take_while(|_| !is_stopped.load(SeqCst)) {
                call(&mut clients[shard_of(key)], &format!("INCR {key}"));
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        let mut importer = Importer::start(&sharded.all.nodes[4], &masters[1].url(), &["--follow"]);
        importer.await_output("imported");
        catch_up(&sharded);
        drop(importer);
        let flags = ["--follow", "--verify"];
        let mut importer = Importer::start(&sharded.all.nodes[0], &masters[0].url(), &flags);
        importer.await_output("continuing at offset");
        let leader = sharded.leader(1);
        sharded.all.nodes[leader].kill();
        catch_up(&sharded);
        importer
    });
    importer.await_safe();
    let output = importer.stop().unwrap();
    assert_says(&output, &["verified: 304 keys", "has every write"]);
    assert!(!output.contains("imported"), "{output}");
    assert_copied(&masters, &sharded);
}

#[test]
fn node_refuses_a_step_with_a_foreign_key_or_before_it_serves() {
    let mut sharded = Sharded::stopped(2, 1, &[]);
    let address = sharded.all.nodes[0].address(Port::Http);
    let post = |path, db, key: &str| {
        let (mut batch, kind, position) = (Batch::new(), StepKind::Begin, &b""[..]);
        batch.select(DbIndex::new(db).unwrap());
        batch.push(lookup(b"incr").unwrap(), &[key.as_bytes()]);
        let (holds_expiry, replaces) = (false, false);
        let step = Step { id: 1, expected: 0, token: 1, kind, holds_expiry, replaces, position };
        let (status, body) =
            wait_for("HTTP", || http(address, "POST", path, &step.encode(&batch)).ok());
        format!("{status} {}", String::from_utf8_lossy(&body))
    };
    sharded.all.nodes[0].start();
    assert_says(&post("/import?shard=0", 0, "b"), &["503", "loading"]);
    sharded.start_all();
    assert_says(&post("/import", 0, "b"), &["400", "shard_required"]);
    assert_eq!(http(address, "GET", "/export", b"").unwrap().0, 400);
    assert_says(&post("/import?shard=1", 0, "a"), &["409", "wrong_shard"]);
    assert_says(&post("/import?shard=0", 0, "a"), &["400", "belongs to shard 1"]);
    assert_says(&post("/import?shard=0", 1, "b"), &["400", "only database 0"]);
    assert_eq!(sizes(&sharded), [0, 0]);
    assert_says(&post("/import?shard=0", 0, "b"), &["200"]);
    assert_eq!(sizes(&sharded), [1, 0]);
}
