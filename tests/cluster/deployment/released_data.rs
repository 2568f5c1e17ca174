//! Data that each release stored opens whole.
//!
//! `released_data/` has one tarball per data directory format, written by the release that
//! introduced it. A single node stores `DATA`, takes a snapshot, starts to archive, stores `DATA`
//! again under another prefix, applies `CHANGES`, is backed up, and is killed. A second run with a
//! key file gives the encrypted samples. All deadlines are absolute, in the year 2191.
//!
//! To add a tarball, run `data_and_backups_of_every_released_format_open_whole` with
//! `RAFTKV_RECORD=PROGRAM_OF_THAT_RELEASE` and `--include-ignored`.

use std::fs::File;
use std::io::BufWriter;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use flate2::read::GzDecoder;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{
    Cluster, Node, Port, Process, assert_says, cli, run_to_end, wait_for, wait_until,
};
use raftkv_test_support::releases::Release;

use super::compact;
use crate::metrics::scrape;

/// The oldest format. Formats 2, 4, 5 and 6 are not the highest of any release, so their tarballs
/// are from commits 69896df, 0dde2445, e240ebc3 and 379d8e6e.
const FIRST_FORMAT: u8 = 2;
/// The first format whose tarball has `backup` beside `data`.
const BACKUP_FORMAT: u8 = 7;
/// The first format whose tarball also has `archive`, `encrypted/backup` and `encrypted/archive`.
const ARCHIVE_FORMAT: u8 = 8;
/// The first format that holds the deduplication records of a proxy.
const PROXY_FORMAT: u8 = 12;
/// The key of the encrypted samples.
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Each kind of state: the first format that holds it, a write, a read, and the read's reply.
/// `%` stands for a key prefix, `|` separates commands, and a space separates arguments.
const DATA: &[(u8, &str, &str, &str)] = &[
    (2, "SET %string text PXAT 7000000000000|APPEND %string more", "GET %string", "textmore"),
    (2, "SET %expiring v PXAT 7000000000000", "PEXPIRETIME %expiring", "7000000000000"),
    (2, "INCRBYFLOAT %number 1.5", "GET %number", "1.5"),
    (2, "HSET %hash a 1 b 2", "HMGET %hash a b", "1 2"),
    (2, "RPUSH %list a b c|LPOP %list", "LRANGE %list 0 -1", "b c"),
    (2, "SADD %set a b 3", "SMISMEMBER %set a b 3 c", "1 1 1 0"),
    (2, "ZADD %zset 1.5 a 2 b", "ZRANGE %zset 0 -1 WITHSCORES", "a 1.5 b 2"),
    (3, "XADD %stream 1-1 f v", "XRANGE %stream - +", "1-1 f v"),
    (
        3,
        "XGROUP CREATE %stream g 0|XREADGROUP GROUP g c STREAMS %stream >",
        "XPENDING %stream g",
        "1 1-1 1-1 c 1",
    ),
    (3, "SETBIT %bitmap 1000 1", "BITPOS %bitmap 1", "1000"),
    (3, "PFADD %hll a b c", "PFCOUNT %hll", "3"),
    (3, "GEOADD %geo 13.4 52.5 berlin", "GEOHASH %geo berlin", "u33d8vmddt0"),
    (4, "CONFIG SET maxmemory 100mb", "CONFIG GET maxmemory", "maxmemory 104857600"),
    (5, "SELECT 3|SET %elsewhere v", "SELECT 3|GET %elsewhere", "v"),
    (5, "EVAL return(redis.call('INCRBY',KEYS[1],7)) 1 %script", "GET %script", "7"),
    (5, "SCRIPT LOAD return(1)", "SCRIPT EXISTS 930269f31393d0be681588b6ab08dccee7d6bb67", "1"),
    (5, "ACL SETUSER %user on >secret +get ~%*", "AUTH %user secret|GET %number", "1.5"),
    (
        6,
        "HPEXPIREAT %hash 7000000000000 FIELDS 1 a",
        "HPEXPIRETIME %hash FIELDS 1 a",
        "7000000000000",
    ),
    (
        8,
        r#"JSON.SET %json $ {"z":[1,2.5,null],"a":{"é":true}}|JSON.ARRAPPEND %json $.z "x""#,
        "JSON.GET %json",
        r#"{"z":[1,2.5,null,"x"],"a":{"é":true}}"#,
    ),
    (
        8,
        "FT.CREATE %docs ON JSON PREFIX 1 %doc: SCHEMA $.text AS text TEXT $.tag AS tag TAG \
         $.n AS n NUMERIC $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        "FT.SEARCH %docs *=>[KNN\t2\t@v\t$p] PARAMS 2 p \0\0\0\0\0\0\0\0 \
         RETURN 1 __v_score DIALECT 2",
        "2 %doc:3 __v_score 1 %doc:2 __v_score 4",
    ),
    (
        8,
        r#"JSON.SET %doc:1 $ {"text":"red,fox","tag":["a"],"n":1,"v":[3,4]}"#,
        "FT.SEARCH %docs @text:red NOCONTENT",
        "2 %doc:1 %doc:2",
    ),
    (
        8,
        r#"JSON.SET %doc:2 $ {"text":"red,hen","tag":["b"],"n":2,"v":[0,2]}"#,
        "FT.SEARCH %docs @tag:{a} NOCONTENT",
        "2 %doc:1 %doc:3",
    ),
    (
        8,
        r#"JSON.SET %doc:3 $ {"text":"owl","tag":["a","b"],"n":3,"v":[1,0]}"#,
        "FT.SEARCH %docs @n>=2 SORTBY n DESC NOCONTENT DIALECT 2",
        "2 %doc:3 %doc:2",
    ),
    (
        8,
        "HSET %row b 2|FT.CREATE %hashes PREFIX 1 %row SCHEMA b TAG|FT.ALIASADD %alias %hashes",
        "FT.SEARCH %alias @b:{2} NOCONTENT",
        "1 %row",
    ),
    (9, "CONFIG SET cache-prefixes cached:", "CONFIG GET cache-prefixes", "cache-prefixes cached:"),
    (9, "SET cached:% v", "GET cached:%", "v"),
    (
        9,
        "SELECT 2|HSET %page:1 t foxes,sleep,all,afternoon g 13.4,52.5|\
         FT.CREATE %ranked PREFIX 1 %page: SCHEMA t TEXT g GEO",
        "SELECT 2|FT.SEARCH %ranked @g:[13.4\t52.5\t10\tkm] NOCONTENT",
        "1 %page:1",
    ),
    (
        9,
        "SELECT 2|HSET %page:2 t foxes,foxes g 2.3,48.9",
        "SELECT 2|FT.SEARCH %ranked fox NOCONTENT",
        "2 %page:2 %page:1",
    ),
    (
        10,
        "CONFIG SET search-default-language none|SELECT 4|HSET %plain t foxes|\
         FT.CREATE %unstemmed PREFIX 1 %plain SCHEMA t TEXT|\
         CONFIG SET search-default-language english",
        "SELECT 4|FT.SEARCH %unstemmed foxes\t-fox NOCONTENT",
        "1 %plain",
    ),
    (
        10,
        "CONFIG SET maxmemory-policy volatile-lru|PEXPIREAT cached:% 7000000000000",
        "CONFIG GET maxmemory-policy",
        "maxmemory-policy volatile-lru",
    ),
    (
        11,
        "CONFIG SET proto-max-bulk-len 4194304",
        "CONFIG GET proto-max-bulk-len",
        "proto-max-bulk-len 4194304",
    ),
    // Format 11 trims by the size of the entries. An earlier one would keep all three.
    (
        11,
        "EVAL for\ti=1,3\tdo\tredis.call('XADD',KEYS[1],i,'f',string.rep('x',5000))end\t\
         return(1) 1 %trimmed|XTRIM %trimmed MAXLEN ~ 1",
        "XLEN %trimmed",
        "1",
    ),
    (13, "CONFIG SET slowlog-max-len 77", "CONFIG GET slowlog-max-len", "slowlog-max-len 77"),
    // The cluster stores the index of its last flush.
    (13, "SELECT 5|SET %flushed v|FLUSHDB", "SELECT 5|EXISTS %flushed", "0"),
];
/// State in the snapshot that the log changes: the first format, the write before the snapshot and
/// the one after it, a read, and the read's reply.
const CHANGES: &[(u8, [&str; 2], &str, &str)] = &[
    (
        8,
        [r#"JSON.MSET item:1 $ {"n":1} item:2 $ {"n":9}"#, "JSON.NUMINCRBY item:1 $.n 5"],
        "JSON.GET item:1 $.n",
        "[6]",
    ),
    (
        8,
        ["FT.CREATE items ON JSON PREFIX 1 item: SCHEMA $.n AS n NUMERIC", "JSON.DEL item:2"],
        "FT.SEARCH items @n>=5 NOCONTENT DIALECT 2",
        "1 item:1",
    ),
    (
        8,
        [r#"JSON.MERGE item:1 $ {"tag":"a"}"#, "FT.ALTER items SCHEMA ADD $.tag AS tag TAG"],
        "FT.SEARCH items @tag:{a} NOCONTENT",
        "1 item:1",
    ),
    (
        8,
        ["FT.CREATE dropped PREFIX 1 none: SCHEMA f TAG", "FT.DROPINDEX dropped"],
        "FT._LIST",
        "items log:docs log:hashes snapshot:docs snapshot:hashes",
    ),
];
/// The data is written twice: before the last snapshot, and after it.
const PREFIXES: [&str; 2] = ["snapshot:", "log:"];

/// Returns the released formats from `first` on. Each of them must have its samples.
pub(super) fn formats_from(first: u8) -> RangeInclusive<u8> {
    first..=Release::latest().format()
}

fn flatten(value: &Value) -> String {
    match value {
        Value::Array(items) => items.iter().map(flatten).collect::<Vec<_>>().join(" "),
        Value::Integer(number) => number.to_string(),
        Value::Error(_) | Value::Null => panic!("{value:?}"),
        _ => value.text().unwrap().to_owned(),
    }
}

/// Runs commands on one connection, and returns the last reply.
pub(super) fn call(node: &Node, prefix: &str, commands: &str) -> String {
    let (mut client, mut reply) = (node.resp(), String::new());
    for command in commands.replace('%', prefix).split('|') {
        reply = flatten(&client.call(&command.split(' ').collect::<Vec<_>>()).unwrap());
    }
    reply
}

/// Writes the kinds of state that these formats introduced.
pub(super) fn write_data(leader: &Node, prefix: &str, formats: RangeInclusive<u8>) {
    for (_, write, ..) in DATA.iter().filter(|row| formats.contains(&row.0)) {
        call(leader, prefix, write);
    }
}

/// Checks the result of [`write_data`] in the node's own replica.
pub(super) fn assert_data(node: &Node, prefix: &str, formats: RangeInclusive<u8>) {
    for (_, _, read, expected) in DATA.iter().filter(|row| formats.contains(&row.0)) {
        let reply = call(node, prefix, &format!("READONLY|{read}"));
        assert_eq!(reply, expected.replace('%', prefix), "formats {formats:?}, {prefix} {read}");
    }
}

fn assert_whole(cluster: &Cluster, format: u8) {
    let node = &cluster.nodes[cluster.leader()];
    for prefix in PREFIXES {
        assert_data(node, prefix, 0..=format);
    }
    for (_, _, read, expected) in CHANGES.iter().filter(|row| row.0 <= format) {
        assert_eq!(call(node, "", read), *expected, "format {format}, {read}");
    }
    assert_eq!(call(node, "", "STRLEN fill:7"), (256 << 10).to_string());
    if format >= PROXY_FORMAT {
        assert_eq!(call(node, "", "GET proxied"), PREFIXES.len().to_string());
    }
    let cache_keys = if format >= 9 { PREFIXES.len() } else { 0 };
    assert_eq!(node.resp().info("cache_keys"), cache_keys as i64);
}

fn tarball(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/deployment");
    folder.join(format!("released_data/{name}.tar.gz"))
}

pub(super) fn pack(directory: &Path, name: &str) {
    let mut tar = Command::new("tar");
    tar.current_dir(directory).arg("-czf").arg(tarball(name));
    let output = run_to_end(tar.args(["--exclude=*.tmp", "--numeric-owner", "."]));
    assert!(output.status.success(), "{output:?}");
}

/// Extracts these files and folders of a tarball, or all of it if none is named. Each call
/// decompresses the whole tarball, which has 48 MiB of log segment for each node.
pub(crate) fn unpack(directory: &Path, name: &str, members: &[&str]) {
    let mut tar = Command::new("tar");
    tar.current_dir(directory).args(["-xf", "-", "--no-same-owner"]).stdin(Stdio::piped());
    let mut tar = Process::spawn(tar.args(members.iter().map(|member| format!("./{member}"))));
    // gzip takes several times as long for the zeros in those segments.
    let mut content = GzDecoder::new(File::open(tarball(name)).unwrap());
    let mut input = BufWriter::with_capacity(1 << 16, tar.0.stdin.take().unwrap());
    std::io::copy(&mut content, &mut input).unwrap();
    drop(input.into_inner().unwrap());
    assert!(tar.0.wait().unwrap().success(), "cannot extract {members:?} from {name}");
}

pub(super) fn format_of(node: &Node) -> u8 {
    let identity = std::fs::read_to_string(node.data_dir.join("IDENTITY")).unwrap();
    identity.lines().next().unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

/// Writes the key file, and returns the flag that names it.
pub(super) fn key_flag(directory: &Path) -> String {
    let path = directory.join("key");
    std::fs::write(&path, KEY).unwrap();
    format!("--archive-key-file={}", path.display())
}

pub(super) fn wait_until_archived(node: &Node) {
    let committed = node.number("commit_index") as f64;
    wait_until("the upload", || scrape(node).get("archived_index") >= Some(&committed));
}

/// Stores the data with a released program, which leaves `data`, `backup` and `archive` in `files`.
/// Returns the format.
fn record_run(program: &str, files: &Path, flags: &[&str]) -> u8 {
    let mut cluster =
        Cluster::stopped_on_disk(1, &[&["--snapshot-log-bytes=262144"], flags].concat());
    program.clone_into(&mut cluster.nodes[0].program);
    cluster.start_all();
    // The write waits until a new cluster has raised its feature level.
    cluster.run("SET first v");
    let format = format_of(&cluster.nodes[0]);
    let write = |node: &Node, phase: usize| {
        write_data(node, PREFIXES[phase], 0..=format);
        for (_, writes, ..) in CHANGES.iter().filter(|row| row.0 <= format) {
            call(node, "", writes[phase]);
        }
        if format >= PROXY_FORMAT {
            Proxy::ready(&[node.address(Port::Resp)], &[]).resp().run("INCR proxied");
        }
    };
    write(&cluster.nodes[0], 0);
    compact(&cluster.nodes[0]);
    if format >= ARCHIVE_FORMAT {
        // An archive that began with the cluster would have an empty base.
        cluster.nodes[0].add_flag(&format!("--archive={}", files.join("archive").display()));
        cluster.nodes[0].restart();
        wait_until_archived(&cluster.nodes[cluster.leader()]);
    }
    let node = &cluster.nodes[0];
    let before_tail = node.number("applied_index");
    write(node, 1);
    assert_whole(&cluster, format);
    if format >= ARCHIVE_FORMAT {
        wait_until_archived(node);
    }
    if format >= BACKUP_FORMAT {
        let mut backup = Command::new(program);
        backup.args(["backup", "backup", "--endpoint", &node.endpoint()]).args(flags);
        assert!(run_to_end(backup.current_dir(files)).status.success());
    }
    assert!(node.number("snapshot_index") <= before_tail, "a snapshot covers the log tail");
    cluster.nodes[0].kill();
    std::fs::rename(&cluster.nodes[0].data_dir, files.join("data")).unwrap();
    format
}

/// Writes the tarball of a released program.
fn record(program: &str) {
    let (files, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let format = record_run(program, files.path(), &[]);
    if format >= ARCHIVE_FORMAT {
        let encrypted = files.path().join("encrypted");
        std::fs::create_dir(&encrypted).unwrap();
        record_run(program, &encrypted, &[&key_flag(keys.path())]);
        std::fs::remove_dir_all(encrypted.join("data")).unwrap();
    }
    pack(files.path(), &format!("format-{format}"));
}

/// Restores this sample from each tarball that has archives, and checks the data.
fn assert_restores_whole(sample: &str) {
    for format in formats_from(ARCHIVE_FORMAT) {
        let mut cluster = Cluster::stopped(1, &[]);
        unpack(cluster.dir(), &format!("format-{format}"), &[sample]);
        let (node, source) = (&cluster.nodes[0], cluster.dir().join(sample));
        let mut restored = node.restore(&source);
        if sample.starts_with("encrypted/") {
            assert_says(&restored.unwrap_err(), "--archive-key-file");
            let (source, dir) = (source.to_str().unwrap(), node.data_dir.to_str().unwrap());
            let key = key_flag(cluster.dir());
            restored = cli(&["restore", source, "--node-id", &node.id, "--data-dir", dir, &key]);
        }
        restored.unwrap();
        cluster.start_all();
        assert_whole(&cluster, format);
    }
}

#[needs("slow-tests")]
#[test]
fn data_and_backups_of_every_released_format_open_whole() {
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        return record(&program);
    }
    for format in formats_from(FIRST_FORMAT) {
        let mut cluster = Cluster::stopped(1, &[]);
        let (files, data_dir) = (cluster.dir().to_owned(), cluster.nodes[0].data_dir.clone());
        unpack(&files, &format!("format-{format}"), &[]);
        std::fs::rename(files.join("data"), &data_dir).unwrap();
        assert_eq!(format_of(&cluster.nodes[0]), format);
        cluster.start_all();
        assert_whole(&cluster, format);

        // The node has raised an old level by itself, and can still be rolled back.
        let node = &mut cluster.nodes[0];
        assert_eq!(node.number("feature_level"), u64::from(FeatureLevel::PREVIOUS.0));
        wait_for("the upgrade", || node.cli(&["cluster", "upgrade"]).ok());
        assert_eq!(node.number("feature_level"), u64::from(FeatureLevel::LATEST.0));
        node.restart();
        assert_whole(&cluster, format);

        if format >= BACKUP_FORMAT {
            cluster.nodes[0].wipe();
            cluster.nodes[0].restore(&files.join("backup")).unwrap();
            cluster.start_all();
            assert_whole(&cluster, format);
        }
    }
}

#[test]
fn released_archives_restore_whole() {
    assert_restores_whole("archive");
}

#[test]
fn released_encrypted_archives_restore_whole() {
    assert_restores_whole("encrypted/archive");
}

#[test]
fn released_encrypted_backups_restore_whole() {
    assert_restores_whole("encrypted/backup");
}

const SKIP_SAMPLE: &str = "skipped-12";

/// To write the sample again, give the test program `planted` of version 0.1.4 in `RAFTKV_RECORD`.
#[test]
fn command_that_a_release_has_skipped_stays_skipped() {
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        let mut cluster = Cluster::stopped_on_disk(1, &[]);
        cluster.nodes[0].plant_faults();
        cluster.nodes[0].program = program;
        cluster.start_all();
        cluster.run("SET before 1");
        assert_says(&cluster.nodes[0].say("MSET skipped 1 panic:changed 1"), "not executed");
        cluster.run("SET after 1");
        cluster.nodes[0].kill();
        return pack(&cluster.nodes[0].data_dir, SKIP_SAMPLE);
    }
    let mut cluster = Cluster::stopped(1, &[]);
    std::fs::create_dir(&cluster.nodes[0].data_dir).unwrap();
    unpack(&cluster.nodes[0].data_dir, SKIP_SAMPLE, &[]);
    cluster.start_all();
    let node = &cluster.nodes[cluster.leader()];
    assert_eq!(call(node, "", "EXISTS before after"), "2");
    assert_eq!(call(node, "", "EXISTS skipped panic:changed"), "0");
}

/// Version 0.1.3 panicked on this committed command, and again at each start.
const CAPPED_XADD: &str = "XADD events MAXLEN ~ 50 ACKED * n 2";
const CRASH_SAMPLE: &str = "capped-xadd-11";

fn record_crash(program: &str) {
    let mut cluster = Cluster::stopped_on_disk(1, &[]);
    program.clone_into(&mut cluster.nodes[0].program);
    cluster.start_all();
    cluster.run("XADD events 1-1 n 1");
    let node = &mut cluster.nodes[0];
    write_data(node, "log:", 0..=11);
    assert!(node.resp().call(&Vec::from_iter(CAPPED_XADD.split(' '))).is_err());
    assert!(!node.end().success());
    node.start();
    assert!(!node.end().success());
    assert_says(&node.log_of_this_run(), "attempt to add with overflow");
    pack(&node.data_dir, CRASH_SAMPLE);
}

/// To write the sample again, give the program of version 0.1.3 in `RAFTKV_RECORD`.
#[test]
fn data_that_a_capped_xadd_has_stopped_opens_whole() {
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        return record_crash(&program);
    }
    let mut cluster = Cluster::stopped(1, &[]);
    std::fs::create_dir(&cluster.nodes[0].data_dir).unwrap();
    unpack(&cluster.nodes[0].data_dir, CRASH_SAMPLE, &[]);
    cluster.start_all();
    let node = &cluster.nodes[cluster.leader()];
    assert_data(node, "log:", 0..=11);
    assert_eq!(call(node, "", "XLEN events"), "2");
    assert!(call(node, "", "XREVRANGE events + - COUNT 1").ends_with(" n 2"));
}
