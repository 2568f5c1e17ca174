//! The backups from before a flush, and those after an import.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, ONE_LEADER, Port, assert_says, cli, wait_for, wait_until,
};
use raftkv_test_support::small_disk::SmallDisk;
use serde_json::{Value, json};

const MIB: usize = 1 << 20;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn backups(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|it| it.extension() == Some("backup".as_ref())));
    paths.sort();
    paths
}

/// Sends commands that are separated by semicolons in one write, and waits for their replies.
fn pipeline(node: &Node, commands: &str) {
    let mut client = node.resp();
    client.send_raw((commands.replace("; ", "\r\n") + "\r\n").as_bytes()).unwrap();
    commands.split("; ").for_each(|it| assert!(!client.receive().unwrap().is_error(), "{it}"));
}

/// Returns the node's list of flushes, once no backup is pending.
pub(crate) fn settled(node: &Node) -> Value {
    wait_for("the flush backups", || {
        let (status, body) = http_get(node.address(Port::Http), "/backup/flushes").ok()?;
        let list: Value = serde_json::from_slice(&body).ok().filter(|_| status == 200)?;
        (list["pending"] == json!([])).then_some(list)
    })
}

/// Returns the database and the number of keys of each stored flush.
fn summary(list: &Value) -> Value {
    list["flushes"].as_array().unwrap().iter().map(|it| json!([it["db"], it["keys"]])).collect()
}

fn download(node: &Node, flush: &Value, file: &Path) {
    let db = flush["db"].as_u64().map(|db| format!("&db={db}")).unwrap_or_default();
    let path = format!("/backup?before_flush={}{db}", flush["index"]);
    let (status, body) = http_get(node.address(Port::Http), &path).unwrap();
    assert_eq!(status, 200);
    fs::write(file, body).unwrap();
}

fn keys_in(backup: &Path) -> Value {
    let report = cli(&["inspect", "backup", text(backup), "--json"]).unwrap();
    serde_json::from_str::<Value>(&report).unwrap()["keys"].clone()
}

#[needs("slow-tests")]
#[test]
fn keys_are_stored_with_the_writes_just_before_the_flush_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let [folder, key, file] = ["backups", "key", "file"].map(|name| dir.path().join(name));
    fs::write(&key, "ab".repeat(32)).unwrap();
    let flags =
        [FORWARD, ONE_LEADER, "--backup-dir", text(&folder), "--archive-key-file", text(&key)];
    let mut cluster = Cluster::ready(3, &flags);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for commands in [
        "DEL leader?; SET order paid; SELECT 9; FLUSHDB",
        "SELECT 1; SET a 1; FLUSHDB; SET later 1",
        "MULTI; SELECT 2; MSET a 1 b 2; FLUSHDB; SELECT 3; MSET a 1 b 2 c 3; FLUSHDB; EXEC",
        "EVAL redis.call([[SET]],[[last]],[[write]])redis.call([[FLUSHALL]]) 0",
        "FLUSHALL",
    ] {
        pipeline(&cluster.nodes[follower], commands);
    }
    cluster.assert_converged();
    let (node, expected) = (&cluster.nodes[leader], json!([[null, 3], [3, 3], [2, 2], [1, 1]]));
    let list = settled(node);
    assert_eq!((summary(&list), &list["latest"][0]["keys"]), (expected.clone(), &json!(3)));
    for flush in list["flushes"].as_array().unwrap().iter().rev() {
        assert_eq!(flush["user"], "default");
        assert_says(flush["client"].as_str().unwrap(), "127.0.0.1:");
        download(node, flush, &file);
        assert_eq!(keys_in(&file), flush["keys"]);
    }
    node.cli(&["import", text(&file)]).unwrap();
    assert_eq!([node.read("order"), node.read("last")], ["paid", "write"]);
    for (query, status) in [("before_flush=1", 404), ("before_flush=x", 400), ("db=1", 400)] {
        let path = format!("/backup?{query}");
        assert_eq!(http_get(node.address(Port::Http), &path).unwrap().0, status, "{query}");
    }

    assert_eq!(summary(&settled(&cluster.nodes[follower])), expected);
    let stored = backups(&folder.join("before-flush"));
    assert!(cli(&["inspect", "backup", text(&stored[0])]).is_err(), "it is encrypted");
    cluster.nodes[follower].restart();
    cluster.assert_converged();
    let list = settled(&cluster.nodes[follower]);
    assert_eq!((summary(&list), &list["latest"]), (expected, &json!([])));
}

#[needs("slow-tests")]
#[test]
fn flushes_in_a_loop_write_few_files_and_displace_no_mistake_or_scheduled_backup() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::ready(1, &["--backup-dir", text(dir.path()), "--backup-retain=1"]);
    let (node, started) = (&cluster.nodes[0], Instant::now());
    let scheduled = wait_for("a backup", || backups(dir.path()).pop());
    for round in 0..200 {
        pipeline(node, "SELECT 1; SET page html; FLUSHDB");
        match round {
            50 => pipeline(node, "DEL leader?; MSET a 1 b 2; FLUSHALL"),
            51 => pipeline(node, "SELECT 2; MSET a 1 b 2 c 3; FLUSHDB"),
            _ => {}
        }
    }
    let list = settled(node);
    let stored = summary(&list);
    let stored = stored.as_array().unwrap();
    assert!(stored.contains(&json!([null, 2])) && stored.contains(&json!([2, 3])), "{list}");
    assert_eq!(list["latest"][0], list["flushes"][0]);
    let writes = node.log().matches("wrote a backup of the flushed keys").count() as u64;
    assert!(writes <= 3 + started.elapsed().as_secs() / 5, "{writes} files");
    assert_eq!(backups(dir.path()), std::slice::from_ref(&scheduled));

    let data_dir = dir.path().join("restored");
    let restore = |source: &Path, intent| {
        let target = ["--node-id=T", "--data-dir", text(&data_dir), "--dry-run"];
        cli(&[&["restore", text(source), intent][..], &target].concat())
    };
    let name = scheduled.file_name().unwrap().to_str().unwrap();
    assert_says(&restore(dir.path(), "--copy").unwrap(), name);
    let of_one_database = backups(&dir.path().join("before-flush")).pop().unwrap();
    assert_says(&restore(&of_one_database, "--replace").unwrap_err(), "only the database");
}

/// Starts a node whose data and backups share a disk, and waits for its first backup.
fn start_on(disk: &SmallDisk) -> (Cluster, PathBuf) {
    let dir = disk.path().join("backups");
    let flags = ["--backup-dir", text(&dir), "--snapshot-log-bytes=33554432"];
    let mut cluster = Cluster::in_data_dirs(&[disk.path().join("data")], &flags);
    cluster.start_all();
    cluster.nodes[0].wait_for_write();
    (cluster, wait_for("a backup", || backups(&dir).pop()))
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn on_a_full_disk_only_an_unusual_flush_displaces_scheduled_backups() {
    let disk = SmallDisk::new(175 * MIB);
    let (cluster, scheduled) = start_on(&disk);
    let (node, dir) = (&cluster.nodes[0], disk.path().join("backups"));
    let (mut client, value) = (node.resp(), "x".repeat(MIB / 4));
    let fill = format!("MSET a {value} b {value}");
    // The reserve follows the size of the snapshot, so the later flushes do not change it.
    for command in [&fill, "FLUSHDB", &fill, "SELECT 1", &fill, "SAVE"] {
        client.run(command);
    }
    settled(node);
    // Backups that are smaller than a flush take all the space that the guard leaves.
    let (_, owner) = scheduled.file_name().unwrap().to_str().unwrap().split_once('Z').unwrap();
    for number in 0..80 {
        let name = format!("raftkv-2001-01-01T00-00-00.{number:03}Z{owner}");
        fs::write(dir.join(name), &value).unwrap();
    }
    node.wait_for_log("deleted a backup");
    let flush = |db: u8| {
        pipeline(node, &format!("SELECT {db}; FLUSHDB"));
        settled(node)["latest"][0]["bytes"].is_u64()
    };
    assert!(!flush(0));
    node.wait_for_log("get no backup on this node: the log and the snapshots need");
    let count = backups(&dir).len();
    assert!(flush(1));
    wait_until("the space of a scheduled backup", || backups(&dir).len() < count);
    assert!(scheduled.exists());
}

#[needs("mount-namespaces")]
#[test]
fn on_a_full_disk_a_small_backup_of_keys_that_took_much_memory_is_written() {
    let disk = SmallDisk::new(175 * MIB);
    let (cluster, _) = start_on(&disk);
    let node = &cluster.nodes[0];
    for key in 0..30 {
        let members = String::from_iter((0..5_000).map(|member| format!(" 1 {member}")));
        node.run(&format!("ZADD {key}{members}"));
    }
    fs::write(disk.path().join("filler"), vec![1; 20 * MIB]).unwrap();
    pipeline(node, "FLUSHDB");
    assert!(settled(node)["latest"][0]["bytes"].is_u64(), "{}", node.log());
}

#[test]
fn unusually_large_flush_is_named_so() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::ready(1, &["--backup-dir", text(dir.path())]);
    let node = &cluster.nodes[0];
    pipeline(node, "SET page html; FLUSHDB");
    settled(node);
    pipeline(node, "SETRANGE order 500000 x; FLUSHDB");
    assert_eq!(summary(&settled(node)).as_array().unwrap().len(), 2);
    assert!(
        backups(&dir.path().join("before-flush")).iter().any(|it| text(it).contains("-large-"))
    );
}

#[needs("slow-tests")]
#[test]
fn import_is_followed_by_a_backup_that_the_next_import_replaces() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, file) = (dir.path().join("backups"), dir.path().join("file"));
    let (source, target) =
        (Cluster::ready(1, &[]), Cluster::ready(1, &["--backup-dir", text(&folder)]));
    let (source, target) = (&source.nodes[0], &target.nodes[0]);
    let scheduled = wait_for("a backup", || backups(&folder).pop());
    // The import of an RDB file ends with another step than that of a backup.
    for (imports, command) in [(1, "export"), (2, "backup")] {
        source.run(&format!("SET key{imports} value"));
        source.cli(&[command, text(&file), "--overwrite"]).unwrap();
        target.cli(&["import", text(&file), "--replace"]).unwrap();
        let written = || target.log().matches("wrote scheduled backup").count();
        wait_until("a backup of the import", || written() > imports);
        let [first, second] = &backups(&folder)[..] else { panic!("{:?}", backups(&folder)) };
        assert_eq!((first, keys_in(second)), (&scheduled, json!(imports + 1)));
    }
}
