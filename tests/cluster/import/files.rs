//! Imports of RDB files and AOFs, and the way back.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use raftkv_test_support::keyspace::split;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, encode};
use raftkv_test_support::process::{Cluster, free_port, program, run_to_end, wait_for};

use super::content::{assert_equal, fill, items};
use super::harness::{
    Importer, SERVERS, SYSTEM, Server, assert_says, await_copy, call, import, start_cluster,
};

const AOF: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

fn write_aof(cluster: &Cluster, lines: impl IntoIterator<Item = impl AsRef<str>>) -> PathBuf {
    let (path, mut bytes) = (cluster.dir().join("appendonly.aof"), Vec::new());
    lines.into_iter().for_each(|line| encode(&split(line.as_ref()), &mut bytes));
    fs::write(&path, bytes).unwrap();
    path
}

fn rewrite(server: &Server) {
    server.run(&["BGREWRITEAOF"]);
    wait_for("the rewrite", || {
        let info = call(&mut server.resp(), "INFO persistence");
        let is_done = |state| info.text().unwrap().contains(&format!("aof_rewrite_{state}:0"));
        (is_done("in_progress") && is_done("scheduled")).then_some(())
    });
}

#[test]
#[ignore = "long"]
fn every_type_moves_from_each_server_and_back() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    for name in SERVERS {
        let server = Server::start(name, &AOF);
        let import_and_compare = |source: &Path, what: &str| {
            call(&mut node.resp(), "FLUSHALL");
            call(&mut node.resp(), "FUNCTION FLUSH");
            let report = import(node, source, &[]).unwrap();
            assert_equal(server.resp(), node.resp(), &format!("{what} of {name}"));
            report
        };
        let aof = server.dir.path().join("appendonlydir");
        fill(&mut server.resp());
        import_and_compare(&aof, "logged commands");
        rewrite(&server);
        server.run(&["INCR int8", "MOVE list 3", "CONFIG SET aof-use-rdb-preamble no"]);
        import_and_compare(&aof, "RDB base and commands");
        rewrite(&server);
        import_and_compare(&aof, "rewritten commands");
        import_and_compare(Path::new(&server.url()), "snapshot");
        let report = import_and_compare(&server.save(), "RDB file");
        assert_says(&report, &["imported 26 keys", "stream: 3", "1 function libraries"]);
        assert_says(&import(node, &server.save(), &["--verify"]).unwrap(), &["26 keys"]);

        let dir = tempfile::tempdir().unwrap();
        let (file, format) = (dir.path().join("dump.rdb"), name.split('-').next().unwrap());
        node.cli(&["export", file.to_str().unwrap(), "--format", format]).unwrap();
        let returned = Server::start_in(name, dir, free_port(), &[]);
        assert_equal(server.resp(), returned.resp(), &format!("export to {name}"));
    }
}

#[needs("redis-7.0", "redis-8.8")]
#[test]
fn idempotent_producers_are_imported_and_an_export_warns_of_them() {
    let server = Server::start("redis-8.8", &AOF);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let assert_deduplicates = |line: &str, what: &str| {
        assert_eq!(call(&mut node.resp(), line), call(&mut server.resp(), line), "{what}");
        let info = items(call(&mut node.resp(), "XINFO STREAM s"));
        let duration = info.chunks(2).find(|pair| pair[0].text() == Some("idmp-duration"));
        assert_eq!(duration.unwrap()[1], Value::Integer(9000), "{what}");
    };
    let (add, aof) = ("XADD s IDMP p 1 * f v", server.dir.path().join("appendonlydir"));
    server.run(&["XADD s 1 f v", "XCFGSET s IDMP-DURATION 9000", add]);
    let mut import_and_check = |source: &Path, flags: &[&str], what: &str| {
        call(&mut resp, "FLUSHALL");
        import(node, source, flags).unwrap();
        assert_deduplicates(add, what);
    };
    import_and_check(&aof, &[], "logged commands");
    server.run(&["CONFIG SET aof-use-rdb-preamble no"]);
    rewrite(&server);
    import_and_check(&aof, &[], "rewritten commands");
    import_and_check(&server.save(), &[], "RDB file");
    import_and_check(Path::new(&server.url()), &["--scan"], "SCAN");

    let mut importer = Importer::start(node, &server.url(), &["--follow", "--replace"]);
    importer.await_output("imported");
    let later = ["XADD s IDMP p 2 * f v", "XADD s IDMPAUTO p * f w"];
    server.run(&later);
    await_copy(&server, node);
    importer.stop().unwrap();
    [add, later[0], later[1]].iter().for_each(|line| assert_deduplicates(line, "--follow"));

    let file = cluster.dir().join("export.rdb");
    let mut export = Command::new(program());
    export.args(["export", file.to_str().unwrap(), "--endpoint", &node.endpoint()]);
    let warning = String::from_utf8(run_to_end(export).stderr).unwrap();
    assert_says(&warning, &["1 streams are exported without their idempotent producers"]);
    let dir = tempfile::tempdir().unwrap();
    fs::copy(file, dir.path().join("dump.rdb")).unwrap();
    let older = Server::start_in(SYSTEM, dir, free_port(), &[]);
    assert_eq!(call(&mut older.resp(), "XLEN s"), Value::Integer(4));
}

#[needs("redis-7.0")]
#[test]
fn existing_keys_need_replace_and_others_stay() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&["MSET a 1 b 2", "RPUSH list x", "SET gone v PX 1"]);
    let packed = cluster.dir().join("dump.gz");
    let mut encoder = GzEncoder::new(File::create(&packed).unwrap(), Compression::fast());
    encoder.write_all(&fs::read(server.save()).unwrap()).unwrap();
    encoder.finish().unwrap();
    call(&mut resp, "MSET list old mine kept gone live");

    let error = import(node, &packed, &[]).unwrap_err();
    assert_says(&error, &["key \"list\" in database 0", "Nothing was imported", "--replace"]);
    assert_eq!(call(&mut resp, "EXISTS a b"), Value::Integer(0));
    let error = import(node, &packed, &["--verify"]).unwrap_err();
    assert_says(&error, &["\"a\" in database 0 is missing", "\"mine\" in database 0 is only in"]);
    assert_says(&error, &["\"list\" in database 0 has another value"]);

    let mut piped = Command::new(program());
    piped.args(["import", "-", "--replace", "--endpoint", &node.endpoint()]);
    let output = piped.stdin(File::open(&packed).unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(call(&mut resp, "LPOP list").text(), Some("x"));
    assert_eq!(call(&mut resp, "EXISTS a b mine"), Value::Integer(3));
}

#[test]
fn aof_keeps_extended_deadlines_and_builds_on_no_existing_key() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    call(&mut resp, "MSET mine kept counter 100");
    let first = ["SET flushed v", "FLUSHALL", "SET lock v PXAT 1000", "SET gone v PXAT 1000"];
    // The deadline is extended in a later log entry.
    let filler = format!("SET filler {}", "x".repeat(2 << 20));
    let last = [&filler, "PEXPIREAT lock 4102444800000", "INCR counter", "INCR counter"];
    let aof = write_aof(&cluster, first.into_iter().chain(last));
    assert_says(&import(node, &aof, &[]).unwrap_err(), &["key \"counter\""]);
    import(node, &aof, &["--replace"]).unwrap();
    let expected = ["kept", "2", "v"].map(|it| Value::Bulk(it.into()));
    assert_eq!(call(&mut resp, "MGET mine counter lock"), Value::Array(expected.into()));
    wait_for("the expiry", || (call(&mut resp, "DBSIZE") == Value::Integer(4)).then_some(()));
}

#[needs("redis-7.0")]
#[test]
fn damaged_or_unsupported_input_writes_nothing() {
    let server = Server::start(SYSTEM, &["--databases", "20"]);
    let (cluster, _) = start_cluster(1, &["--max-value-bytes=1048576"]);
    let (node, file) = (&cluster.nodes[0], cluster.dir().join("input"));
    let refused = |bytes: &[u8], expected: &[&str]| {
        fs::write(&file, bytes).unwrap();
        assert_says(&import(node, &file, &[]).unwrap_err(), expected);
        assert_eq!(call(&mut node.resp(), "DBSIZE"), Value::Integer(0));
    };
    server.run(&["MSET a 1 b some-value"]);
    let mut rdb = fs::read(server.save()).unwrap();
    refused(&rdb[..rdb.len() - 12], &["offset"]);
    refused(&[&rdb[..], b"junk\n"].concat(), &[&format!("offset {}", rdb.len())]);
    let value = rdb.windows(4).position(|bytes| bytes == b"some").unwrap();
    rdb[value] ^= 1;
    refused(&rdb, &["offset", "checksum"]);
    refused(b"REDIS0010\x00\x01k\x81\x00\x00\xff\xff\xff\xff\xff\xffv", &["offset"]);
    refused(b"", &["is empty"]);
    refused(b"{\"json\": true}\n", &["RDB"]);
    let set = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    refused(format!("{set}*1\r\n$5\r\nMULTI\r\n{set}").as_bytes(), &["offset 27", "truncated"]);
    refused(format!("{set}*2\r\n$6\r\nTS.DEL\r\n$1\r\nj\r\n").as_bytes(), &["\"j\"", "TS.DEL"]);

    server.run(&["SETRANGE large 2000000 x", "SELECT 17", "SET far v"]);
    let listed =
        ["key \"large\" in database 0", "key \"far\" in database 17", "--skip-unsupported"];
    refused(&fs::read(server.save()).unwrap(), &listed);
    let report = import(node, &file, &["--skip-unsupported"]).unwrap();
    assert_says(&report, &["imported 2 keys", "skipped 2"]);
}

#[test]
fn padding_after_an_rdb_file_is_skipped_unless_it_may_hide_data() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, file) = (&cluster.nodes[0], cluster.dir().join("input"));
    let import_with = |aux: &[u8], rest: &[u8]| {
        fs::write(&file, [&b"REDIS0009"[..], aux, b"\x00\x01a\x01b\xff", &[0; 8], rest].concat())
            .unwrap();
        import(node, &file, &["--replace"])
    };
    for padding in [&[0; 1][..], &[0; 489], &vec![0; 1 << 20], &[b'f'; 40]] {
        assert_says(&import_with(b"", padding).unwrap(), &["imported 1 keys"]);
    }
    let command = [&[0; 64][..], b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"].concat();
    assert_says(&import_with(b"", &command).unwrap_err(), &["offset 23", "padding"]);
    import_with(b"\xfa\x0caof-preamble\xc0\x01", &[0; 64]).unwrap_err();
}

#[needs("redis-7.0")]
#[test]
fn collections_larger_than_a_request_arrive_whole() {
    let server = Server::start(SYSTEM, &[]);
    // A request has at most 8 MiB.
    let (cluster, _) = start_cluster(1, &["--max-value-bytes=1048576"]);
    let node = &cluster.nodes[0];
    let script = "EVAL \"for i=1,1000 do local v=i..string.rep('x',9000) redis.call('rpush','l',v) \
                  redis.call('hset','h',i,v) redis.call('xadd','s','*','f',v) end\" 0";
    server.run(&[script, "PEXPIREAT l 4102444800000"]);
    import(node, &server.save(), &[]).unwrap();
    let last = call(&mut node.resp(), "LINDEX l -1");
    assert!(last.text().unwrap().starts_with("1000xxx"));
    assert_says(&import(node, &server.save(), &["--verify"]).unwrap(), &["3 keys"]);
}

#[test]
fn import_resumes_after_a_kill_and_after_reaching_maxmemory() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let push = format!("RPUSH queue {}", "x".repeat(100_000));
    let aof = write_aof(&cluster, (0..100).flat_map(|_| ["INCR counter", &push]));
    call(&mut resp, "CONFIG SET maxmemory 3mb");
    assert_says(&import(node, &aof, &[]).unwrap_err(), &["maxmemory", "again"]);
    let partial = call(&mut resp, "LLEN queue");
    assert!(matches!(partial, Value::Integer(1..50)), "{partial:?}");

    call(&mut resp, "CONFIG SET maxmemory 0");
    let importer = Importer::start(node, aof.to_str().unwrap(), &[]);
    wait_for("progress", || (call(&mut resp, "LLEN queue") != partial).then_some(()));
    drop(importer);
    // The killed import may have finished.
    if let Err(error) = import(node, &aof, &[]) {
        assert_says(&error, &["already has"]);
    }
    assert_eq!(call(&mut resp, "GET counter").text(), Some("100"));
    assert_eq!(call(&mut resp, "LLEN queue"), Value::Integer(100));
}
