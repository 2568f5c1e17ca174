//! Backup sets, restores into another number of shards, and the archive of a sharded deployment.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, http, http_get};
use raftkv_test_support::process::seaweed::{BUCKET, Seaweed};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Host, Node, Port, assert_says, cli, program, wait_for, wait_until,
};
use serde_json::Value as Json;

/// The hash tags of shards 0, 1 and 2 of three. Of two shards, the second has only the last.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
/// `@` stands for a hash tag.
const WRITES: &str = "SET @string v EX 9000; RPUSH @list a b; SADD @set 1 x; ZADD @zset 1.5 m; \
    HSET @hash f 1 g 2; HEXPIRE @hash 9000 FIELDS 1 f; XADD @stream 1-1 f v; \
    XGROUP CREATE @stream g 0; XREADGROUP GROUP g c STREAMS @stream >; PFADD @hll a b; \
    JSON.SET @json $ {\"a\":[1]}";
const READS: &str = "GET @string; PEXPIRETIME @string; DUMP @list; DUMP @set; DUMP @zset; \
    DUMP @hash; HPEXPIRETIME @hash FIELDS 2 f g; DUMP @stream; PFCOUNT @hll; JSON.GET @json; \
    FCALL first 1 @; ACL GETUSER app; CONFIG GET notify-keyspace-events";

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).to_str().unwrap().to_owned()
}

fn json(output: Result<String, String>) -> Json {
    serde_json::from_str(&output.unwrap()).unwrap()
}

fn files(dir: &str) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()));
    files.sort();
    files
}

/// Restores into the directories of all nodes.
fn restore(source: &str, into: &Cluster, flags: &[&str]) -> Result<String, String> {
    let ids = Vec::from_iter(into.nodes.iter().map(|node| &*node.id)).join(",");
    let dir = path(into, if into.nodes.len() == 1 { "A" } else { "" });
    cli(&[&["restore", source, "--node-id", &ids, "--data-dir", &dir], flags].concat())
}

fn restore_node(source: &str, node: &Node, flags: &[&str]) -> Result<String, String> {
    let dir = node.data_dir.to_str().unwrap();
    cli(&[&["restore", source, "--node-id", &node.id, "--data-dir", dir], flags].concat())
}

#[track_caller]
fn assert_refused(source: &str, count: usize, flags: &[&str], reason: &str) {
    let into = Cluster::stopped(count, &[]);
    assert_says(&restore(source, &into, flags).unwrap_err(), reason);
    assert!(into.nodes.iter().all(|node| !node.data_dir.exists()));
}

fn owner<'a>(cluster: &'a Cluster, key: &str) -> &'a Node {
    let owns = |node: &&Node| !node.resp().run(&format!("EXISTS {key}")).is_error();
    wait_for("the key's owner", || cluster.nodes.iter().find(owns))
}

/// Runs commands for each hash tag, none of which may fail.
fn run_all(cluster: &Cluster, lines: &str) -> Vec<Value> {
    let mut replies = Vec::new();
    for tag in TAGS {
        let mut resp = owner(cluster, tag).resp();
        replies.extend(lines.replace('@', tag).split("; ").map(|line| resp.run(line)));
    }
    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    replies
}

fn values(cluster: &Cluster) -> Vec<String> {
    run_all(cluster, "GET @").iter().map(ToString::to_string).collect()
}

fn load_library(node: &Node, name: &str, result: u8) {
    let function = format!("redis.register_function('{name}', function() return {result} end)");
    let source = format!("#!lua name={name}\n{function}");
    assert_eq!(node.resp().call(&["FUNCTION", "LOAD", &source]).unwrap().text(), Some(name));
}

/// Writes a key in each slot of [`TAGS`], and returns their versions in ascending order.
fn versions(cluster: &Cluster) -> [u64; 3] {
    let mut versions = ["b", "c", "a"].map(|key| {
        let at = owner(cluster, key).address(Port::Http);
        let (_, body) = http(at, "PUT", &format!("/kv/{key}"), br#"{"value":"v"}"#).unwrap();
        serde_json::from_slice::<Json>(&body).unwrap()["version"].as_u64().unwrap()
    });
    versions.sort_unstable();
    versions
}

#[needs("slow-tests")]
#[test]
fn data_is_equal_after_restores_from_1_to_3_to_2_to_1_shards() {
    let mut old = Cluster::ready(1, &[]);
    load_library(&old.nodes[0], "first", 1);
    run_all(&old, "FLUSHALL");
    run_all(&old, "ACL SETUSER app on >secret ~* +get; CONFIG SET notify-keyspace-events Ex");
    run_all(&old, WRITES);
    let (expected, mut last_version) = (run_all(&old, READS), versions(&old)[2]);
    for count in [3, 2, 1] {
        let (last, name) = (old.nodes.last().unwrap(), format!("added{count}"));
        load_library(last, &name, 7);
        let sha = last.resp().say(&format!("SCRIPT LOAD return({count})"));
        let backup = &path(&old, "backup");
        assert_eq!(json(last.cli(&["backup", backup, "--json"]))["keys"], 27);
        assert_says(&cli(&["inspect", "backup", backup]).unwrap(), "complete and valid");

        let mut new = match count {
            1 => Cluster::stopped(1, &[]),
            _ => Sharded::stopped(count, 1, &[]).all,
        };
        let flags = ["--shards", &count.to_string(), "--fence-old-cluster", "--json"];
        assert_eq!(json(restore(backup, &new, &flags))["keys"], 27);
        new.start_all();
        new.nodes.iter().for_each(|node| node.wait_for_readiness(true));
        assert_eq!(run_all(&new, READS), expected);
        run_all(&new, &format!("FCALL {name} 1 @; EVALSHA {sha} 1 @"));
        let [lowest, _, highest] = versions(&new);
        assert!(lowest > last_version);
        old.nodes.iter().for_each(|node| node.wait_for_alarm("superseded", true));
        (old, last_version) = (new, highest);
    }
}

#[needs("slow-tests")]
#[test]
fn nodes_that_each_restore_their_shard_form_one_deployment() {
    let old = Cluster::ready(1, &[]);
    run_all(&old, "SET @ v");
    let (backup, mut new) = (&path(&old, "backup"), Sharded::stopped(2, 2, &[]));
    old.nodes[0].cli(&["backup", backup]).unwrap();
    let report = restore_node(backup, &new.all.nodes[0], &["--shards=2", "--shard=0"]).unwrap();
    assert_says(&report, "--shards 2 --shard 0 --shard-peers");
    let mut piped = Command::new(program());
    piped.args(["restore", "-", "--shards=2", "--shard=0", "--node-id=B", "--data-dir"]);
    piped.arg(&new.all.nodes[1].data_dir).stdin(fs::File::open(backup).unwrap());
    assert!(piped.output().unwrap().status.success());
    // The last node joins with an empty directory.
    restore_node(backup, &new.all.nodes[2], &["--shards=2", "--shard=1"]).unwrap();
    new.start_all();
    wait_until("the restored keys", || {
        TAGS.iter().all(|key| new.resp(new.owner(key)).say(&format!("GET {key}")) == "v")
    });
}

#[test]
fn other_databases_and_search_indexes_are_refused_by_name() {
    let old = Cluster::ready(1, &[]);
    let (backup, mut resp) = (&path(&old, "backup"), old.nodes[0].resp());
    for (lines, reason) in [
        ("FT.CREATE books SCHEMA title TAG", "search index books"),
        ("FT.DROPINDEX books; SELECT 5; SET a v", "database 5"),
    ] {
        lines.split("; ").for_each(|line| assert_eq!(resp.say(line), "OK"));
        old.nodes[0].cli(&["backup", backup]).unwrap();
        assert_refused(backup, 2, &["--shards=2"], reason);
    }
    assert_refused(backup, 2, &[], "need --shards");
    assert_refused(backup, 1, &["--shards=2", "--shard=2"], "--shard from 0 to 1");
}

#[needs("slow-tests")]
#[test]
fn incomplete_mixed_or_corrupt_set_is_refused_before_any_write() {
    let mut old = Sharded::ready(2, 1, &[]);
    let ([set, single], node) = (&["set", "one"].map(|it| path(&old.all, it)), &old.all.nodes[0]);
    assert_eq!(http_get(node.address(Port::Http), "/backup").unwrap().0, 400);
    node.cli(&["backup", single, "--shard=1"]).unwrap();
    assert_says(&cli(&["inspect", "backup", single]).unwrap(), "only shard 1 of 2");
    for flags in [&[][..], &["--shard=0"], &["--shards=3", "--shard=1"]] {
        assert_refused(single, 1, flags, "only shard 1 of 2");
    }
    restore(single, &Cluster::stopped(1, &[]), &["--shard=1"]).unwrap();
    for file in [single, "-"] {
        assert_says(&node.cli(&["backup", file]).unwrap_err(), "a file for each shard");
    }

    node.cli(&["backup", set]).unwrap();
    assert_says(&node.cli(&["backup", &format!("{set}/")]).unwrap_err(), "is a backup set");
    load_library(node, "lib", 1);
    load_library(&old.all.nodes[1], "lib", 2);
    node.cli(&["backup", set]).unwrap();
    assert_refused(set, 1, &["--shards=1"], "library lib differs");
    assert_refused(set, 1, &[], "give 2 comma-separated ids");
    let [manifest, first, last] = files(set).try_into().unwrap();
    old.kill(0);
    assert_says(&old.all.nodes[1].cli(&["backup", set]).unwrap_err(), "shard 0 of 2");
    assert_eq!(files(set), [&*manifest, &*first, &*last]);
    restore(set, &Cluster::stopped(2, &[]), &[]).unwrap();

    let intact = fs::read(&last).unwrap();
    for (file, content, reason) in [
        (&last, Some(intact[..intact.len() - 1].to_vec()), "damaged"),
        (&last, fs::read(single).ok(), "mixed"),
        (&last, None, "cannot read shard 1 of 2"),
        (&manifest, Some(br#"{"format":1,"shards":[]}"#.to_vec()), "damaged"),
        (&manifest, None, "incomplete"),
    ] {
        content.map_or_else(|| fs::remove_file(file), |bytes| fs::write(file, bytes)).unwrap();
        assert_refused(set, 2, &[], reason);
        assert_says(&cli(&["inspect", "backup", set]).unwrap_err(), reason);
    }
}

#[test]
#[ignore = "long"]
fn encrypted_set_in_s3_is_replaced_restored_and_imported() {
    let (store, url) = (Seaweed::start(), &format!("s3://{BUCKET}/set"));
    let (old, new) = (Sharded::ready(2, 1, &[]).all, Cluster::stopped(3, &[]));
    let (key, access) = (&path(&old, "key"), store.flags());
    fs::write(key, "ab".repeat(32)).unwrap();
    let flags = [&access[0], &access[1], &access[2], "--archive-key-file", key, "--json"];
    let online = |command| json(old.nodes[0].cli(&[&[command, &**url], &flags[..]].concat()));
    online("backup");
    run_all(&old, "SET @ v");
    online("backup");
    assert_refused(url, 2, &flags[..3], "encrypted");
    assert_eq!(json(restore(url, &new, &[&flags[..], &["--shards=3"]].concat()))["keys"], 3);
    run_all(&old, "DEL @");
    online("import");
    assert_eq!(values(&old), ["v"; 3]);
}

/// Sets the keys of [`TAGS`], and waits until all shards have archived that.
fn set_archived(cluster: &Cluster, archive: &str, value: &str) {
    run_all(cluster, &format!("SET @ {value}"));
    for node in &cluster.nodes {
        let (index, id) = (node.number("commit_index"), node.cluster_status().unwrap().cluster);
        let args = ["archive", "status", archive, "--json", "--cluster", &id.unwrap()];
        wait_until("the upload", || {
            let status = json(cli(&args).or_else(|_| Ok("{}".to_owned())));
            status["shards"][0]["clusters"][0]["end"]["index"].as_u64() >= Some(index)
        });
    }
}

#[test]
#[ignore = "long"]
fn archive_restores_one_shard_or_all_and_never_an_older_layout() {
    let mut old = Sharded::stopped(2, 1, &[]);
    let archive = &path(&old.all, "archive");
    let flags = ["--archive", archive, "--archive-restore"];
    old.connect(&flags);
    old.start_all();
    set_archived(&old.all, archive, "early");
    let index = format!("--to-index={}", old.all.nodes[1].number("commit_index"));
    let time = format!("--to-time={}", humantime::format_rfc3339_millis(SystemTime::now()));
    // The upload separates the time from the next change.
    set_archived(&old.all, archive, "early");
    set_archived(&old.all, archive, "late");
    assert_eq!(cli(&["archive", "verify", archive]).unwrap().matches("OK").count(), 2);
    assert_says(&cli(&["archive", "find", archive, "--key={a}"]).unwrap(), "SET {a} late");
    assert_refused(archive, 2, &[&index], "--to-index needs one shard");
    assert_refused(&format!("{archive}/2-shards/shard-0-of-2"), 1, &[], "only shard 0 of 2");
    restore(archive, &Cluster::stopped(1, &[]), &[&index, "--shard=1"]).unwrap();

    let ids = [0, 1].map(|at| old.all.nodes[at].cluster_status().unwrap().cluster.unwrap());
    for lost in [1..2, 0..2] {
        old.all.nodes[lost].iter_mut().for_each(Node::wipe);
        old.start_all();
        assert_eq!(values(&old.all), ["late"; 3]);
        set_archived(&old.all, archive, "late");
    }
    old.all.nodes.iter_mut().for_each(Node::wipe);
    assert_refused(archive, 2, &["--cluster", &ids[0]], "one id for each shard");
    restore(archive, &Cluster::stopped(2, &[]), &["--cluster", &ids.join(",")]).unwrap();

    let mut new = Sharded::stopped(3, 1, &flags);
    new.all.nodes[0].start();
    new.all.nodes[0].wait_for_log("written with --shards 2");
    new.all.nodes[0].wipe();
    restore(archive, &new.all, &[&time, "--shards=3"]).unwrap();
    new.start_all();
    assert_eq!(values(&new.all), ["early"; 3]);
    set_archived(&new.all, archive, "resharded");
    assert_refused(archive, 2, &[], "several numbers of shards");
    restore(&format!("{archive}/3-shards"), &Cluster::stopped(3, &[]), &[]).unwrap();
    old.all.nodes[0].start();
    old.all.nodes[0].wait_for_log("written with --shards 3");
}

#[test]
fn newest_scheduled_backup_of_each_shard_is_restored() {
    let (mut old, mut new) = (Sharded::stopped(2, 1, &[]), Sharded::stopped(2, 1, &[]));
    let dir = &path(&old.all, "backups");
    old.connect(&["--backup-dir", dir, "--backup-interval=100ms"]);
    old.start_all();
    run_all(&old.all, "SET @ v");
    let inspect = || cli(&["inspect", "backup", dir]).unwrap_or_default();
    wait_until("the backups", || inspect().contains("2 shards and 3 keys"));
    old.all.kill_all();
    restore(dir, &new.all, &[]).unwrap();
    new.start_all();
    assert_eq!(values(&new.all), ["v"; 3]);
    assert_refused(dir, 2, &["--to-time=2020-01-01T00:00Z"], "no backup");
    let folder = Path::new(dir).join("2-shards/shard-1-of-2");
    let names = fs::read_dir(&folder).unwrap().map(|it| it.unwrap().file_name());
    let names = names.map(|it| it.into_string().unwrap());
    let name = names.filter(|it| it.ends_with(".backup")).min().unwrap();
    let (start, id) = name.trim_end_matches(".backup").rsplit_once('-').unwrap();
    fs::copy(folder.join(&name), folder.join(format!("{start}-{:032x}.backup", 7))).unwrap();
    assert_refused(dir, 2, &[], "backups of two clusters");
    restore(dir, &Cluster::stopped(2, &[]), &["--cluster", id]).unwrap();
    fs::remove_dir_all(Path::new(dir).join("2-shards/shard-1-of-2")).unwrap();
    assert_refused(dir, 2, &[], "shard 1 of 2");
    new.all.nodes[0].cli(&["backup", dir]).unwrap();
    assert_refused(dir, 2, &[], "holds sets too");
}

#[needs("slow-tests")]
#[test]
fn trial_restore_neither_replaces_a_shard_nor_enters_its_archive() {
    let mut live = Sharded::stopped(2, 1, &[DEFAULT_TIMEOUT]);
    let [archive, set] = &["archive", "set"].map(|name| path(&live.all, name));
    live.connect(&["--archive", archive]);
    live.start_all();
    live.all.nodes[0].cli(&["backup", set]).unwrap();
    set_archived(&live.all, archive, "late");
    let first = format!("--shard-peers=0:A={}", live.all.nodes[0].address(Port::Grpc));
    let flags = ["--shards=2", "--shard=1", &first, "--archive", archive, "--archive-restore"];
    live.all.add_node(Host::default(), &flags);
    let [a, b, trial] = &mut live.all.nodes[..] else { unreachable!() };
    b.kill();
    restore_node(set, trial, &["--shard=1"]).unwrap();
    trial.start();
    trial.wait_for_log("not ready: the slots overlap");
    a.wait_for_alarm("shard_unreachable", true);
    assert_eq!(trial.readiness().unwrap(), "shard_conflict");
    assert_says(&trial.say("SYNC"), "slots overlap");
    let status = json(cli(&["archive", "status", archive, "--json"]));
    assert_eq!(status["shards"][1]["clusters"].as_array().unwrap().len(), 1);
}

#[test]
fn copy_at_the_address_of_a_lost_shard_neither_stops_nor_joins_the_live_one() {
    let mut sharded = Sharded::ready(2, 1, &[DEFAULT_TIMEOUT]);
    let set = &path(&sharded.all, "set");
    sharded.all.add_node(Host::default(), &[]);
    let [a, old, new] = &mut sharded.all.nodes[..] else { unreachable!() };
    a.cli(&["backup", set]).unwrap();
    let mut worker = old.resp();
    worker.send_raw(b"BLPOP {a}jobs 0\r\n").unwrap();
    old.wait_for_blocked_clients(1);
    a.wipe();
    let peers =
        format!("--shard-peers=0:A={},1:C={}", a.address(Port::Grpc), new.address(Port::Grpc));
    for (node, shard) in [(&mut *a, "--shard=0"), (&mut *new, "--shard=1")] {
        restore_node(set, node, &[shard]).unwrap();
        node.set_flags(&["--shards=2", shard, &peers]);
        node.start();
    }
    old.wait_for_alarm("split_cluster", true);
    for (node, key) in [(&*a, "{b}"), (&*new, "{a}"), (&*old, "{a}")] {
        node.wait_for_readiness(true);
        assert_eq!(node.say(&format!("SET {key} 1")), "OK");
    }
    wait_until("the copy to be hidden", || !old.say("GET {b}").contains("MOVED"));
    assert!(!old.run("CLUSTER SLOTS").mentions(a.resp));
    old.wait_for_blocked_clients(1);
}

#[test]
fn first_shard_is_replaced_while_another_is_down() {
    let mut sharded = Sharded::ready(3, 1, &[DEFAULT_TIMEOUT]);
    let set = &path(&sharded.all, "set");
    let [a, _, c] = &mut sharded.all.nodes[..] else { unreachable!() };
    a.cli(&["backup", set]).unwrap();
    c.kill();
    a.wipe();
    restore_node(set, a, &["--shard=0"]).unwrap();
    a.add_flag("--replace-shard");
    a.start();
    a.wait_for_readiness(true);
    assert_eq!(a.say("SET {b} 1"), "OK");
    a.wait_for_alarm("replace_shard_armed", true);
}
