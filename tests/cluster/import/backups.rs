//! Imports of raftkv backups into a cluster that is in use, and `--match` for every source.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use flate2::Compression;
use flate2::write::GzEncoder;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::seaweed::{BUCKET, Seaweed};
use raftkv_test_support::process::{Cluster, Node, program, wait_for};
use serde_json::{Value as Json, json};

use super::content::{assert_equal, fill, items};
use super::harness::{Importer, SYSTEM, Server, Stop, assert_says, call, import, start_cluster};

/// The elements of a list that takes several steps.
const ELEMENTS: i64 = 6000;

fn run(node: &Node, lines: &[&str]) -> Value {
    let mut resp = node.resp();
    lines.iter().map(|line| call(&mut resp, line)).reduce(|_, last| last).unwrap()
}

fn back_up(cluster: &Cluster, flags: &[&str]) -> PathBuf {
    let file = cluster.dir().join("cluster.backup");
    cluster.nodes[0].cli(&[&["backup", file.to_str().unwrap()], flags].concat()).unwrap();
    file
}

/// Imports a source, and returns the named fields of the report.
fn counts<const N: usize>(node: &Node, source: &Path, flags: &[&str], fields: [&str; N]) -> Json {
    let report = import(node, source, &[flags, &["--json"]].concat()).unwrap();
    let report: Json = serde_json::from_str(&report).unwrap();
    fields.map(|field| report[field].clone()).to_vec().into()
}

fn keys(node: &Node) -> String {
    let keys = items(run(node, &["KEYS *"]));
    let mut keys: Vec<_> = keys.iter().map(|key| key.text().unwrap()).collect();
    keys.sort_unstable();
    keys.join(" ")
}

fn add_long_list(resp: &mut Resp, key: &str) {
    let element = "x".repeat(1000);
    let command = [&["RPUSH", key][..], &[element.as_str(); 1000]].concat();
    (0..ELEMENTS / 1000).for_each(|_| drop(resp.call(&command).unwrap()));
}

#[test]
#[ignore = "long"]
fn every_type_returns_from_a_backup() {
    let ((old, _), (new, _)) = (start_cluster(1, &[]), start_cluster(1, &[]));
    let (source, node) = (&old.nodes[0], &new.nodes[0]);
    fill(&mut source.resp());
    add_long_list(&mut source.resp(), "long");
    let add = "XADD jobs IDMP producer 1 * f v";
    let id = run(source, &["PEXPIREAT long 4102444800000", add]);
    let file = back_up(&old, &[]);
    assert_eq!(counts(node, &file, &[], ["keys", "kept", "libraries"]), json!([28, 0, 1]));
    assert_equal(source.resp(), node.resp(), "the backup");
    assert_says(&import(node, &file, &["--verify"]).unwrap(), &["verified: 28 keys"]);
    assert_eq!(run(node, &[add]), id);
    assert_eq!(counts(node, &file, &[], ["keys", "kept", "libraries"]), json!([0, 28, 0]));
    assert_equal(source.resp(), node.resp(), "a repeated import");
}

#[test]
fn newer_keys_are_kept_unless_they_are_to_be_replaced() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let library = |result| {
        let code = format!("redis.register_function('f', function() return {result} end)");
        format!(r##"FUNCTION LOAD REPLACE "#!lua name=lib\x0a{code}""##)
    };
    run(node, &["MSET user:1 old user:2 old cart:1 old other old", &library(1)]);
    let file = back_up(&cluster, &[]);
    run(node, &["FLUSHALL", "RPUSH user:1 new", "SET user:3 new", &library(2)]);

    let report = import(node, &file, &["--match", "user:*", "--match=c[a-b]rt:?"]).unwrap();
    assert_says(&report, &["imported 2 keys", "kept 1 keys", "--replace"]);
    assert_eq!(keys(node), "cart:1 user:1 user:2 user:3");
    assert_eq!(counts(node, &file, &[], ["keys", "kept"]), json!([1, 3]));
    assert_eq!(run(node, &["LINDEX user:1 0"]).text(), Some("new"));
    let error = import(node, &file, &["--verify", "--match", "user:[12]"]).unwrap_err();
    assert_says(&error, &[r#""user:1" in database 0 has another value"#, "in 1 of 2"]);

    let flags = ["--replace", "--match", "user:*"];
    assert_eq!(counts(node, &file, &flags, ["keys", "replaced", "kept"]), json!([2, 2, 0]));
    assert_eq!(run(node, &["GET user:1"]).text(), Some("old"));
    assert_eq!(keys(node), "cart:1 other user:1 user:2 user:3");
    assert_eq!(run(node, &["FCALL f 0"]), Value::Integer(2));
    import(node, &file, &["--replace"]).unwrap();
    assert_eq!(run(node, &["FCALL f 0"]), Value::Integer(1));
}

#[test]
fn expired_keys_and_fields_stay_away_and_replace_nothing() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let (value, names) = ("x".repeat(100_000), (0..40).map(|it| format!("f{it}")));
    for name in names {
        resp.call(&["HSETEX", "large", "PX", "2000", "FIELDS", "1", &name, &value]).unwrap();
    }
    run(node, &["HSET large lasting 1", "HSETEX hash PX 2000 FIELDS 1 f v", "SET key v PX 2000"]);
    let file = back_up(&cluster, &[]);
    wait_for("the expiry", || (call(&mut resp, "EXISTS key") == Value::Integer(0)).then_some(()));
    run(node, &["FLUSHALL", "MSET key new hash new"]);
    assert_eq!(counts(node, &file, &["--replace"], ["keys", "replaced"]), json!([1, 0]));
    assert_eq!(run(node, &["HLEN large"]), Value::Integer(1));
    assert_eq!(keys(node), "hash key large");
}

#[test]
fn clients_lose_no_write_and_see_no_incomplete_list() {
    const KEYS: usize = 20_000;
    let (cluster, _) = start_cluster(1, &[]);
    let (node, stop) = (&cluster.nodes[0], AtomicBool::new(false));
    run(node, &[&format!(r#"EVAL "for i=1,{KEYS} do redis.call('set','k'..i,'old') end" 0"#)]);
    add_long_list(&mut node.resp(), "long");
    let file = back_up(&cluster, &[]);
    run(node, &["FLUSHALL"]);
    let create = || {
        let (mut resp, mut created) = (node.resp(), Vec::new());
        for key in (1..=KEYS).map(|it| format!("k{it}")).take_while(|_| !stop.load(SeqCst)) {
            let length = call(&mut resp, "LLEN long");
            assert!(matches!(length, Value::Integer(0 | ELEMENTS)), "{length:?}");
            if call(&mut resp, &format!("SETNX {key} new")) == Value::Integer(1) {
                created.push(key);
            }
        }
        created
    };
    let (report, created) = std::thread::scope(|scope| {
        let (client, stop) = (scope.spawn(create), Stop(&stop));
        wait_for("a write", || (run(node, &["DBSIZE"]) != Value::Integer(0)).then_some(()));
        let report = counts(node, &file, &[], ["keys", "kept"]);
        drop(stop);
        (report, client.join().unwrap())
    });
    assert_eq!(report, json!([KEYS + 1 - created.len(), created.len()]));
    let values = items(run(node, &[&format!("MGET {}", created.join(" "))]));
    assert!(values.iter().all(|value| value.text() == Some("new")));
    assert_eq!(run(node, &["DBSIZE"]), Value::Integer(KEYS as i64 + 1));
}

#[test]
fn interrupted_import_leaves_no_partial_value_and_can_be_repeated() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    add_long_list(&mut node.resp(), "long");
    let file = back_up(&cluster, &[]);
    run(node, &["FLUSHALL", "CONFIG SET maxmemory 2mb"]);
    assert_says(&import(node, &file, &[]).unwrap_err(), &["maxmemory"]);
    assert_eq!(keys(node), "");

    run(node, &["CONFIG SET maxmemory 0"]);
    let killed = Importer::start(node, file.to_str().unwrap(), &[]);
    wait_for("the first step", || (!keys(node).is_empty()).then_some(()));
    drop(killed);
    import(node, &file, &[]).unwrap();
    assert_eq!((keys(node), run(node, &["LLEN long"])), ("long".into(), Value::Integer(ELEMENTS)));
}

#[needs("slow-tests")]
#[test]
fn import_continues_through_a_failover() {
    let (mut cluster, leader) = start_cluster(3, &[]);
    let (mut resp, follower) = (cluster.nodes[leader].resp(), (leader + 1) % 3);
    ["a", "b", "c"].into_iter().for_each(|key| add_long_list(&mut resp, key));
    let file = back_up(&cluster, &[]);
    call(&mut resp, "FLUSHALL");
    let importer = Importer::start(&cluster.nodes[follower], file.to_str().unwrap(), &[]);
    // A redirect also ends the wait: the leader has then changed by itself.
    wait_for("the first step", || (resp.call(&["DBSIZE"]) != Ok(Value::Integer(0))).then_some(()));
    cluster.nodes[leader].kill();
    assert_says(&importer.end().unwrap(), &["imported 3 keys"]);
    let node = &cluster.nodes[cluster.leader()];
    run(node, &["DEL leader?"]);
    assert_says(&import(node, &file, &["--verify"]).unwrap(), &["verified: 3 keys"]);
}

#[test]
#[ignore = "long"]
fn rdb_file_is_read_with_zstd_and_from_s3() {
    let ((cluster, _), store) = (start_cluster(1, &[]), Seaweed::start());
    let (node, file) = (&cluster.nodes[0], cluster.dir().join("dump.rdb"));
    run(node, &["MSET a 1 b 2"]);
    node.cli(&["export", file.to_str().unwrap()]).unwrap();
    let compressed = zstd::encode_all(File::open(&file).unwrap(), 1).unwrap();
    fs::write(&file, &compressed).unwrap();
    run(node, &["FLUSHALL"]);
    import(node, &file, &["--match=a"]).unwrap();
    assert_eq!(keys(node), "a");
    store.put("dump.rdb.zst", &compressed);
    let (url, flags) = (format!("s3://{BUCKET}/dump.rdb.zst"), store.flags());
    import(node, url.as_ref(), &[&flags[0], &flags[1], &flags[2], "--match=b"]).unwrap();
    assert_eq!(keys(node), "a b");
}

#[needs("slow-tests")]
#[test]
fn compressed_encrypted_and_piped_backups_are_read_and_damaged_ones_write_nothing() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, key) = (&cluster.nodes[0], cluster.dir().join("key"));
    fs::write(&key, "ab".repeat(32)).unwrap();
    let with_key = ["--archive-key-file", key.to_str().unwrap()];
    run(node, &["MSET a 1 b 2", "SETRANGE c 1000000 x"]);
    let plain = fs::read(back_up(&cluster, &[])).unwrap();
    let file = back_up(&cluster, &with_key);
    let encrypted = fs::read(&file).unwrap();
    assert_says(&import(node, &file, &[]).unwrap_err(), &["--archive-key-file"]);
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
    let copy: fn(&[u8]) -> Vec<u8> = <[u8]>::to_vec;
    for (content, pack) in [(&plain, copy), (&plain, gzip), (&plain, zstd), (&encrypted, copy)] {
        run(node, &["FLUSHALL"]);
        // A bit that is flipped after compression may leave the content unchanged.
        let mut flipped = content.clone();
        flipped[content.len() - 30] ^= 1;
        let (bytes, flipped) = (pack(content), pack(&flipped));
        for damaged in [&flipped[..], &bytes[..bytes.len() - 1]] {
            fs::write(&file, damaged).unwrap();
            assert_says(&import(node, &file, &with_key).unwrap_err(), &["cluster.backup"]);
            assert_eq!(keys(node), "");
        }
        fs::write(&file, bytes).unwrap();
        let mut command = Command::new(program());
        command
            .args(["import", "-", "--match=[bc]", "--endpoint", &node.endpoint()])
            .args(with_key);
        command.stdin(File::open(&file).unwrap()).stdout(Stdio::null());
        assert!(command.status().unwrap().success());
        let url = format!("file://{}", file.display());
        assert_eq!(counts(node, url.as_ref(), &with_key, ["keys", "kept"]), json!([1, 2]));
    }
    let error = import(node, &file, &[&with_key[..], &["--to-index", "5"]].concat()).unwrap_err();
    assert_says(&error, &["need an archive"]);
    assert_says(&import(node, "gs://bucket/file".as_ref(), &[]).unwrap_err(), &["s3://"]);
}

#[needs("redis-7.0")]
#[test]
fn match_chooses_keys_of_an_rdb_file_or_a_server_and_refuses_an_aof() {
    let server = Server::start(SYSTEM, &["--appendonly", "yes", "--appendfsync", "always"]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, url) = (&cluster.nodes[0], PathBuf::from(server.url()));
    server.run(&["MSET a1 1 a2 2 b1 3 c1 4 d1 5"]);
    let error = import(node, &server.dir.path().join("appendonlydir"), &["--match=a*"]);
    assert_says(&error.unwrap_err(), &["--match", "AOF"]);
    assert_says(&import(node, &url, &["--match=a*", "--follow"]).unwrap_err(), &["--follow"]);
    run(node, &["SET d1 mine"]);
    assert_says(&import(node, &server.save(), &["--match=a*"]).unwrap(), &["imported 2 keys"]);
    import(node, &url, &["--match=b*", "--replace"]).unwrap();
    import(node, &url, &["--match=c*", "--replace", "--scan"]).unwrap();
    assert_eq!(keys(node), "a1 a2 b1 c1 d1");
    import(node, &url, &["--match=[a-c]*", "--verify"]).unwrap();
    assert_says(&import(node, &url, &["--match=d*"]).unwrap_err(), &["already has"]);
}
