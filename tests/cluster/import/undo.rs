//! `raftkv import` with `--db`, `--merge` and `--undo-flush`.

use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, Node, cli, program, wait_for, wait_until};
use serde_json::{Value as Json, json};

use super::content::items;
use super::harness::{Importer, assert_says, call, import, start_cluster};

/// Runs commands on one connection, and returns the last reply.
fn run(node: &Node, lines: &[&str]) -> Value {
    let mut resp = node.resp();
    lines.iter().map(|line| call(&mut resp, line)).reduce(|_, last| last).unwrap()
}

fn words(reply: Value) -> String {
    Vec::from_iter(items(reply).iter().map(|item| item.text().unwrap_or("-"))).join(" ")
}

fn undo(node: &Node, flags: &[&str]) -> Result<String, String> {
    node.cli(&[&["import", "--undo-flush"], flags].concat())
}

fn undo_json(node: &Node, flags: &[&str]) -> Json {
    serde_json::from_str(&undo(node, &[flags, &["--json"]].concat()).unwrap()).unwrap()
}

fn back_up(cluster: &Cluster) -> PathBuf {
    let file = cluster.dir().join("cluster.backup");
    cluster.nodes[0].cli(&["backup", file.to_str().unwrap()]).unwrap();
    file
}

#[test]
fn db_chooses_databases_with_their_search_indexes() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, index) = (&cluster.nodes[0], "FT.CREATE index SCHEMA name TAG");
    run(node, &["SET k 0", index, "SELECT 1", "SET k 1", "SELECT 2", "SET k 2"]);
    let file = back_up(&cluster);
    run(node, &["FLUSHALL"]);
    assert_says(&import(node, &file, &["--db=1", "--db=2"]).unwrap(), &["imported 2 keys"]);
    assert_eq!(run(node, &["DBSIZE"]), Value::Integer(0));
    assert_eq!(words(run(node, &["FT._LIST"])), "");
    assert_says(&import(node, &file, &["--db=2", "--verify"]).unwrap(), &["verified: 1 keys"]);
    import(node, &file, &["--db=0"]).unwrap();
    assert_eq!(words(run(node, &["FT._LIST"])), "index");
    assert_says(&import(node, &file, &["--db=16"]).unwrap_err(), &["0 to 15"]);
}

#[test]
fn merge_adds_once_and_names_collections_and_counters_first() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let cache = format!("MSET{}", String::from_iter((0..30).map(|it| format!(" cache:{it} x"))));
    run(node, &[&cache, "RPUSH jobs a b", "SET visits 41", "SADD was-set a", "HSET gone f v"]);
    let file = back_up(&cluster);
    run(node, &["FLUSHALL", &cache, "RPUSH jobs c", "INCR visits", "RPUSH was-set b"]);
    let merge = || Importer::start(node, file.to_str().unwrap(), &["--merge"]).end().unwrap();
    let report = merge();
    assert_says(&report, &["imported 1 keys", "merged 1 collections", "kept 32 keys"]);
    let kept = Vec::from_iter(report.lines().filter(|line| line.starts_with("kept: ")));
    assert_says(kept[0], &["was-set", "(set)"]);
    assert_says(kept[1], &["visits", "(counter, was 41)"]);
    assert_eq!(kept.len(), 20);
    assert_says(
        &merge(),
        &["imported 0 keys", "2 collections lacked nothing", "discard all newer"],
    );
    assert_eq!(words(run(node, &["LRANGE jobs 0 -1"])), "a b c");
    assert_eq!(run(node, &["GET visits"]).text(), Some("1"));
}

#[test]
fn merge_of_a_long_list_loses_no_concurrent_push() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    // The list takes several steps.
    for number in 0..30 {
        resp.call(&["RPUSH", "jobs", &format!("{number:02}").repeat(50_000)]).unwrap();
    }
    let file = back_up(&cluster);
    run(node, &["FLUSHALL", "RPUSH jobs 0"]);
    let mut command = Command::new(program());
    command.arg("import").arg(&file).args(["--merge", "--endpoint", &node.endpoint()]);
    let mut pushed = vec!["0".to_owned()];
    std::thread::scope(|scope| {
        let importer = scope.spawn(|| command.output().unwrap());
        while !importer.is_finished() {
            pushed.push(pushed.len().to_string());
            call(&mut resp, &format!("RPUSH jobs {}", pushed.len() - 1));
        }
        assert!(importer.join().unwrap().status.success());
    });
    assert_eq!(words(run(node, &["LRANGE jobs 30 -1"])), pushed.join(" "));
}

#[needs("slow-tests")]
#[test]
fn undo_shows_the_flush_and_then_brings_back_only_its_database() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, leader) = start_cluster(3, &["--backup-dir", dir.path().to_str().unwrap()]);
    let node = &cluster.nodes[leader];
    run(node, &["SET session x", "SELECT 1", "SET order paid", "ZADD schedule 1 old"]);
    run(node, &["SELECT 1", "FLUSHDB", "FLUSHDB", "ZADD schedule 2 new"]);
    run(node, &["DEL session"]);
    let shown = undo(node, &[]).unwrap();
    let flush = ["FLUSHDB of database 1", "\"default\" from 127.0.0.1:", "removed 2 keys"];
    assert_says(&shown, &flush);
    assert_says(&shown, &["would import 1 keys; would merge 1 collections", "--flush", "--yes"]);
    assert_eq!(run(node, &["SELECT 1", "DBSIZE"]), Value::Integer(1));

    cluster.nodes[(leader + 1) % 3].kill();
    let report = undo_json(&cluster.nodes[(leader + 2) % 3], &["--db=1", "--yes"]);
    assert_eq!(json!([report["keys"], report["merged"], report["undone"]]), json!([1, 1, true]));
    let node = &cluster.nodes[cluster.leader()];
    assert_eq!(words(run(node, &["SELECT 1", "ZRANGE schedule 0 -1"])), "old new");
    assert_eq!(run(node, &["EXISTS session"]), Value::Integer(0));
}

#[test]
fn earlier_flush_is_chosen_by_index_or_by_database() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let node = &cluster.nodes[0];
    run(node, &["SELECT 2", "SET order paid", "FLUSHDB"]);
    let mistake = undo_json(node, &[])["flushes"][0]["index"].clone();
    run(node, &["SELECT 1", "SET page html", "FLUSHDB"]);
    let last = undo_json(node, &[]);
    assert_eq!(last["flushes"][0]["db"], 1);
    assert_eq!(last["other_flushes"][0]["index"], mistake);
    assert_eq!(undo_json(node, &["--db=2"])["flushes"][0]["index"], mistake);
    assert_says(&undo(node, &["--flush=999999"]).unwrap_err(), &["stored: FLUSHDB", "--flush"]);
    let refusal = undo(node, &["--yes"]).unwrap_err();
    assert_says(&refusal, &["the mistake may be", "stored: FLUSHDB of database 2", "--flush"]);
    undo(node, &["--flush", &mistake.to_string(), "--yes"]).unwrap();
    assert_eq!(run(node, &["SELECT 2", "GET order"]).text(), Some("paid"));
    assert_eq!(run(node, &["SELECT 1", "DBSIZE"]), Value::Integer(0));
}

#[needs("slow-tests")]
#[test]
fn undo_finishes_although_a_client_flushes_its_cache() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let (node, value) = (&cluster.nodes[0], "x".repeat(100_000));
    // Undoes a FLUSHALL, and flushes database 2 whenever `is_due`. Returns the warnings.
    let undo_beside_flushes = |is_due: &mut dyn FnMut() -> bool| {
        run(node, &["SELECT 1", "SET page html", "FLUSHALL"]);
        let mut command = Command::new(program());
        command.args(["import", "--undo-flush", "--yes", "--endpoint", &node.endpoint()]);
        let output = std::thread::scope(|scope| {
            let importer = scope.spawn(|| command.output().unwrap());
            while !importer.is_finished() {
                if is_due() {
                    run(node, &["SELECT 2", "FLUSHDB"]);
                }
            }
            importer.join().unwrap()
        });
        assert!(output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    (0..40).for_each(|number| drop(run(node, &[&format!("SET {number} {value}")])));
    assert_says(&undo_beside_flushes(&mut || true), &["imported 41 keys", "The undo continues"]);
    assert_eq!(run(node, &["DBSIZE"]), Value::Integer(40));

    // The list takes several steps, and one flush comes while it is incomplete.
    (0..50).for_each(|_| drop(run(node, &[&format!("RPUSH jobs {value}")])));
    let mut has_flushed = false;
    let report = undo_beside_flushes(&mut || {
        let is_staged = !words(run(node, &["KEYS raftkv-import:*"])).is_empty();
        is_staged && !std::mem::replace(&mut has_flushed, true)
    });
    assert_says(&report, &["imported 42 keys"]);
    assert_eq!(run(node, &["LLEN jobs"]), Value::Integer(50));
    assert_eq!(run(node, &["DBSIZE"]), Value::Integer(41));
}

#[test]
fn repeated_undo_queues_no_job_that_has_run() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let node = &cluster.nodes[0];
    let jobs = || words(run(node, &["LRANGE jobs 0 -1"]));
    run(node, &["RPUSH jobs a b", "SET session x", "SELECT 1", "SET page html", "FLUSHALL"]);
    let index = &undo_json(node, &["--db=0", "--yes"])["flushes"][0]["index"];
    let flush = &*format!("--flush={index}");
    let imported = |flags: &[&str]| undo_json(node, &[&[flush, "--yes"], flags].concat());
    run(node, &["LPOP jobs", "DEL session"]);
    assert_eq!(imported(&[])["keys"], 1, "only database 1 is left to do");
    for flags in [&[flush][..], &[flush, "--yes"], &[flush, "--db=1"]] {
        assert_says(&undo(node, flags).unwrap(), &["already undone", "--again"]);
    }
    // A later flush makes only its own database due again, and only once.
    run(node, &["SELECT 1", "FLUSHDB"]);
    assert_eq!([&imported(&[])["keys"], &imported(&[])["keys"]], [1, 0]);
    assert_eq!((&*jobs(), run(node, &["EXISTS session"])), ("b", Value::Integer(0)));
    imported(&["--again"]);
    assert_eq!(jobs(), "a b");
}

#[needs("slow-tests")]
#[test]
fn undo_skips_the_keys_that_other_patterns_have_brought_back() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let (node, queues) = (&cluster.nodes[0], ["mail:now", "mail:later", "reports"]);
    queues.iter().for_each(|queue| drop(run(node, &[&format!("RPUSH {queue} job")])));
    run(node, &["FLUSHALL"]);
    let flush = &*format!("--flush={}", undo_json(node, &[])["flushes"][0]["index"]);
    // Returns the queues whose job is back, and runs those jobs.
    let bring_back = |flags: &[&str]| {
        undo(node, &[&[flush, "--yes"], flags].concat()).unwrap();
        let has_job = |queue: &&str| run(node, &[&format!("LPOP {queue}")]).text().is_some();
        Vec::from_iter(queues.into_iter().filter(has_job)).join(" ")
    };
    assert_eq!(bring_back(&["--match=*:now"]), "mail:now");
    assert_eq!(bring_back(&["--match=mail:*"]), "mail:later");
    assert_eq!(bring_back(&[]), "reports");
    assert_says(&undo(node, &[flush, "--match=r*"]).unwrap(), &["already undone"]);
    assert_eq!(bring_back(&["--match=r*", "--again"]), "reports");
    assert_eq!(bring_back(&[]), "");

    run(node, &["SET other key", "FLUSHDB"]);
    let many = Vec::from_iter((0..2000).map(|number| format!("--match=customer:{number}:*")));
    let many = Vec::from_iter(many.iter().map(String::as_str));
    assert_says(&undo(node, &[&[flush], &many[..]].concat()).unwrap_err(), &["at most 32 KiB"]);
    assert_eq!(bring_back(&[&["--match=reports"], &many[..1000]].concat()), "reports");
    assert_eq!(bring_back(&[]), "mail:now mail:later");
}

#[needs("slow-tests")]
#[test]
fn interrupted_undo_continues_after_the_keys_that_are_back() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start_cluster(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let (node, job) = (&cluster.nodes[0], "x".repeat(100_000));
    (0..100).for_each(|number| drop(run(node, &[&format!("RPUSH {number} {job}")])));
    run(node, &["SELECT 1", "SET page html", "FLUSHALL", "CONFIG SET maxmemory 5mb"]);
    let first = ["--yes", "--db=0", "--match=?", "--match=??"];
    assert_says(&undo(node, &first).unwrap_err(), &["incomplete", "maxmemory"]);
    let returned = items(run(node, &["KEYS *"]));
    assert!((1..100).contains(&returned.len()), "{returned:?}");
    for key in &returned {
        run(node, &[&format!("LPOP {}", key.text().unwrap())]);
    }
    run(node, &["CONFIG SET maxmemory 100mb"]);
    // The position counts the items of one input, so it does not apply to other patterns.
    let refusal = undo(node, &["--yes", "--match=*"]).unwrap_err();
    assert_says(&refusal, &["nothing was changed", "Repeat that undo first", "--again"]);
    assert_eq!(undo_json(node, &["--yes", "--db=1"])["keys"], 1);
    let report = undo_json(node, &["--yes", "--db=0", "--match=??", "--match=?"]);
    let rest = 100 - returned.len();
    let counts = json!([report["earlier"], report["keys"], report["expired"]]);
    assert_eq!(counts, json!([returned.len(), rest, 0]));
    assert_eq!(run(node, &["DBSIZE"]), Value::Integer(rest as i64));
}

#[test]
fn flush_without_a_backup_is_not_hidden_by_a_flush_of_another_database() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("before-flush");
    std::fs::write(&folder, "a file takes the place of the folder").unwrap();
    let cluster = Cluster::ready(1, &["--backup-dir", dir.path().to_str().unwrap()]);
    let node = &cluster.nodes[0];
    run(node, &["SET order paid", "FLUSHALL"]);
    node.wait_for_log("get no backup on this node");
    std::fs::remove_file(folder).unwrap();
    run(node, &["SELECT 1", "SET page html", "FLUSHDB"]);
    assert_says(&undo(node, &["--yes"]).unwrap_err(), &["the mistake may be", "FLUSHALL"]);
    assert_says(&undo(node, &["--db=0", "--yes"]).unwrap_err(), &["no stored state precedes"]);
}

#[test]
fn undo_from_an_archive_skips_a_flush_of_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().to_str().unwrap();
    let (cluster, _) = start_cluster(1, &["--archive", archive]);
    let node = &cluster.nodes[0];
    wait_for("the first base", || cli(&["archive", "status", archive]).ok());
    run(node, &["SET session x", "SELECT 1", "RPUSH jobs old", "FLUSHDB", "FLUSHDB"]);
    assert_says(&undo(node, &[]).unwrap_err(), &["FLUSHDB of database 1", "--backup-dir"]);
    run(node, &["SELECT 1", "FLUSHDB", "RPUSH jobs new"]);
    run(node, &["DEL session"]);
    wait_until("the upload", || cli(&["archive", "find", archive, "--command=DEL"]).is_ok());
    let report = undo(node, &[archive, "--db=1", "--yes"]).unwrap();
    assert_says(&report, &["removed 1 keys", "merged 1"]);
    assert_eq!(words(run(node, &["SELECT 1", "LRANGE jobs 0 -1"])), "old new");
    assert_eq!(run(node, &["EXISTS session"]), Value::Integer(0));

    let file = back_up(&cluster);
    assert_says(&import(node, &file, &["--undo-flush"]).unwrap_err(), &["only a log archive"]);
    assert_says(&import(node, &file, &["--yes"]).unwrap_err(), &["need --undo-flush"]);
}

#[test]
fn undo_covers_all_shards_from_the_nodes_and_from_the_archive() {
    let dir = tempfile::tempdir().unwrap();
    let [backups, archive] = ["b", "a"].map(|name| dir.path().join(name).display().to_string());
    let sharded = Sharded::ready(2, 1, &["--backup-dir", &backups, "--archive", &archive]);
    let node = &sharded.all.nodes[0];
    let in_each = |line: &str| {
        [0, 1].map(|shard| call(&mut sharded.resp(shard), &line.replace('k', &sharded.key(shard))))
    };
    wait_for("the first bases", || cli(&["archive", "status", &archive]).ok());
    ["RPUSH k old", "FLUSHALL", "RPUSH k new"].into_iter().for_each(|line| drop(in_each(line)));
    assert_eq!(undo_json(node, &["--yes"])["merged"], 2);
    assert_eq!(in_each("LRANGE k 0 -1").map(words), ["old new"; 2]);
    in_each("LPOP k");
    wait_until("the uploads", || {
        let found = cli(&["archive", "find", &archive, "--command=LPOP"]).unwrap_or_default();
        found.matches("LPOP").count() == 2
    });
    assert_eq!(undo_json(node, &[&archive, "--yes"])["merged"], 0);
    assert_eq!(undo_json(node, &[&archive, "--yes", "--again"])["merged"], 2);

    // A later flush of one shard does not queue the other shard's job again.
    let flush = format!("--flush={}", undo_json(node, &[])["flushes"][0]["index"]);
    in_each("LPOP k");
    call(&mut sharded.resp(1), "FLUSHALL");
    undo(node, &[&flush, "--yes"]).unwrap();
    assert_eq!(in_each("LRANGE k 0 -1").map(words), ["new", "old"]);
}

/// Returns the folders of flush backups below a directory, in the order of the shards.
fn flush_folders(dir: &Path) -> Vec<PathBuf> {
    if dir.ends_with("before-flush") {
        return vec![dir.to_owned()];
    }
    let entries = std::fs::read_dir(dir).into_iter().flatten();
    let mut folders = Vec::from_iter(entries.flat_map(|it| flush_folders(&it.unwrap().path())));
    folders.sort();
    folders
}

#[needs("slow-tests")]
#[test]
fn repeated_undo_adds_only_the_shard_whose_backup_was_out_of_reach() {
    for missing in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let sharded = Sharded::ready(2, 1, &["--backup-dir", dir.path().to_str().unwrap()]);
        let node = &sharded.all.nodes[0];
        let say =
            |shard, line: &str| sharded.resp(shard).say(&line.replace('k', &sharded.key(shard)));
        for shard in [0, 1] {
            assert_eq!([say(shard, "RPUSH k job"), say(shard, "FLUSHALL")], ["1", "OK"]);
        }
        // The preview waits until both backups are stored.
        assert_eq!(undo_json(node, &[])["flushes"].as_array().unwrap().len(), 2);
        let backup = flush_folders(dir.path()).swap_remove(missing.into());
        let hidden = dir.path().join("hidden");
        std::fs::rename(&backup, &hidden).unwrap();
        undo(node, &["--yes"]).unwrap();
        assert_eq!(say(1 - missing, "LPOP k"), "job");
        std::fs::rename(&hidden, &backup).unwrap();
        undo(node, &["--yes"]).unwrap();
        assert_eq!([say(missing, "LLEN k"), say(1 - missing, "LLEN k")], ["1", "0"]);
    }
}
