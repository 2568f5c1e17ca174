//! No single mistake costs the last copy of the data, or brings back revoked access.

use std::fs;
use std::path::{Path, PathBuf};

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, Node, assert_says, cli, wait_for, wait_until};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn fill(node: &Node, prefix: &str) {
    let pairs = (0..100).map(|number| format!(" {prefix}:{number} paid"));
    node.run(&format!("MSET{}", pairs.collect::<String>()));
}

fn keys_in(backup: &Path) -> u64 {
    let report = cli(&["inspect", "backup", text(backup), "--json"]).unwrap();
    serde_json::from_str::<serde_json::Value>(&report).unwrap()["keys"].as_u64().unwrap()
}

fn backups(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|it| it.extension() == Some("backup".as_ref())));
    paths.sort();
    paths
}

fn wait_for_backups(dir: &Path, count: usize) {
    for _ in 0..count {
        let last = backups(dir).pop();
        wait_until("a backup", || backups(dir).pop() > last);
    }
}

#[test]
fn backup_from_before_a_flush_outlives_the_rotation_although_the_keys_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let flag = format!("--backup-dir={}", text(dir.path()));
    let mut cluster = Cluster::ready(1, &[&flag, "--backup-interval=50ms", "--backup-retain=2"]);
    let node = &mut cluster.nodes[0];
    fill(node, "order");
    wait_for_backups(dir.path(), 2);
    let mut client = node.resp();
    let pairs = (0..200).map(|number| format!(" session:{number} open"));
    for command in ["MULTI", "FLUSHALL", &format!("MSET{}", pairs.collect::<String>()), "EXEC"] {
        client.run(command);
    }
    wait_for_backups(dir.path(), 4);
    node.restart();
    wait_for_backups(dir.path(), 4);
    node.stop();
    let keys = Vec::from_iter(backups(dir.path()).iter().map(|it| keys_in(it)));
    assert!(keys.len() <= 4 && keys[0] < 200 && keys[1] >= 200, "{keys:?}");
}

#[test]
fn rotation_of_one_keeps_the_backup_that_it_has_just_written() {
    let dir = tempfile::tempdir().unwrap();
    let flag = format!("--backup-dir={}", text(dir.path()));
    let mut cluster = Cluster::ready(1, &[&flag, "--backup-interval=50ms", "--backup-retain=1"]);
    wait_for_backups(dir.path(), 3);
    cluster.nodes[0].stop();
    assert!(matches!(backups(dir.path()).len(), 1 | 2));
}

#[needs("slow-tests")]
#[test]
fn file_with_writes_that_a_restore_has_rolled_back_is_kept() {
    let mut cluster = Cluster::ready(1, &[]);
    let (dir, node) = (cluster.dir().to_owned(), &mut cluster.nodes[0]);
    fill(node, "order");
    node.cli(&["backup", text(&dir.join("old"))]).unwrap();
    node.run("SET later write");
    let save = |node: &Node| {
        ["backup", "export"].map(|command| {
            node.cli(&[command, text(&dir.join(command))]).unwrap();
            dir.join(format!("{command}.kept")).exists()
        })
    };
    assert_eq!(save(node), [false; 2]);
    node.stop();
    replace(node, &dir.join("old"), &[]);
    node.start();
    node.wait_for_write();
    assert_eq!(save(node), [true; 2]);
}

#[test]
fn backup_and_export_replace_only_their_own_clusters_file() {
    let (own, other) = (Cluster::ready(1, &[]), Cluster::ready(1, &[]));
    fill(&own.nodes[0], "order");
    let foreign = own.dir().join("foreign");
    fs::write(&foreign, b"REDIS0011\xfa\x09redis-ver\x057.2.0").unwrap();
    for command in ["backup", "export"] {
        let [file, kept] = ["", ".kept"].map(|end| own.dir().join(format!("{command}{end}")));
        own.nodes[0].cli(&[command, text(&file)]).unwrap();
        own.put(command, "later");
        own.nodes[0].cli(&[command, text(&file)]).unwrap();
        assert!(!kept.exists());
        for (node, file) in [(&other.nodes[0], &file), (&own.nodes[0], &foreign)] {
            let before = fs::read(file).unwrap();
            assert_says(&node.cli(&[command, text(file)]).unwrap_err(), "--overwrite");
            assert_eq!(fs::read(file).unwrap(), before);
        }
        other.nodes[0].cli(&[command, text(&file), "--overwrite"]).unwrap();
        other.nodes[0].cli(&[command, text(&file)]).unwrap();
    }
}

#[test]
fn file_from_before_a_flush_is_kept_beside_its_replacement() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    for command in ["backup", "export"] {
        let [file, kept] = ["", ".kept"].map(|end| cluster.dir().join(format!("{command}{end}")));
        fill(node, "order");
        node.cli(&[command, text(&file)]).unwrap();
        let full = fs::read(&file).unwrap();
        for _ in 0..2 {
            node.run("FLUSHALL");
            node.run("SET new key");
            node.cli(&[command, text(&file)]).unwrap();
            assert_eq!(fs::read(&kept).unwrap(), full);
        }
        assert_ne!(fs::read(&file).unwrap(), full);
    }
}

/// Returns the reply to a login, once the node accepts or refuses it.
fn log_in(node: &Node, credentials: &str) -> String {
    let is_final = |reply: &String| reply == "OK" || reply.starts_with("WRONGPASS");
    wait_for("a login", || Some(node.say(&format!("AUTH {credentials}"))).filter(is_final))
}

fn replace(node: &Node, source: &Path, flags: &[&str]) {
    let id = format!("--node-id={}", node.id);
    let restore = ["restore", text(source), "--replace", &id, "--data-dir", text(&node.data_dir)];
    cli(&[&restore, flags].concat()).unwrap();
}

#[needs("slow-tests")]
#[test]
fn replacement_keeps_the_latest_users_that_any_server_has() {
    let mut cluster = Cluster::ready(3, &[]);
    let (file, leader) = (cluster.dir().join("backup"), &cluster.nodes[cluster.leader()]);
    leader.run("ACL SETUSER gone on >secret +ping");
    leader.run("ACL SETUSER app on >old +ping");
    leader.cli(&["backup", text(&file)]).unwrap();
    leader.run("ACL DELUSER gone");
    leader.run("ACL SETUSER app <old >new");
    cluster.assert_converged();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].wipe();
    // The second restore finds the directories of the first, which have not served.
    for node in cluster.nodes.iter().chain(&cluster.nodes) {
        replace(node, &file, &[]);
    }
    cluster.start_all();
    cluster.put("key", "value");
    for node in cluster.nodes.iter().rev() {
        wait_until("the new password", || log_in(node, "app new") == "OK");
        assert!(log_in(node, "gone secret") != "OK" && log_in(node, "app old") != "OK");
    }
    cluster.assert_converged();
    // The replacement goes on with the file of the nightly job.
    cluster.nodes[0].cli(&["backup", text(&file)]).unwrap();
}

#[needs("slow-tests")]
#[test]
fn restore_to_a_point_keeps_the_archives_last_users_unless_told_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::ready(1, &["--archive", text(dir.path())]);
    wait_until("a base", || cli(&["archive", "status", text(dir.path())]).is_ok());
    cluster.nodes[0].run("ACL SETUSER gone on >secret +ping");
    let point = format!("--to-index={}", cluster.put("key", "value"));
    let node = &mut cluster.nodes[0];
    node.run("ACL DELUSER gone");
    node.run("SET last write");
    wait_until("the upload", || cli(&["archive", "find", text(dir.path()), "--key=last"]).is_ok());
    node.set_flags(&[]);
    for (flags, revives) in [(&[&*point][..], false), (&[&*point, "--restore-users"], true)] {
        node.wipe();
        replace(node, dir.path(), flags);
        node.start();
        assert_eq!(log_in(node, "gone secret") == "OK", revives);
    }
}
