//! `raftkv backup`, `restore` and `recover`, and scheduled backups.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, cli, program, wait_for, wait_until,
};
use serde_json::Value as Json;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn json(output: Result<String, String>) -> Json {
    serde_json::from_str(&output.unwrap()).unwrap()
}

/// Sends commands to the leader on one connection, and returns the last reply.
fn call(cluster: &Cluster, commands: &[&[&str]]) -> Value {
    let mut client = cluster.nodes[cluster.leader()].resp();
    let replies = commands.iter().map(|command| client.call(command).unwrap());
    replies.inspect(|reply| assert!(!matches!(reply, Value::Error(_)), "{reply:?}")).last().unwrap()
}

fn restored(file: &Path) -> Cluster {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].restore(file).unwrap();
    cluster.start_all();
    cluster
}

fn cluster_id(node: &Node) -> String {
    wait_for("the cluster id", || node.cluster_status()?.cluster)
}

fn file_names(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn backup_from_a_follower_under_load_has_every_earlier_write() {
    let cluster = Cluster::ready(3, &[]);
    let (file, load) = (cluster.dir().join("backup"), Load::start(&cluster, Mix::plain(4)));
    load.wait_for_progress();
    let before = load.ledger();
    cluster.nodes[cluster.follower()].cli(&["backup", text(&file)]).unwrap();
    load.wait_for_progress();
    load.stop().check(&cluster);
    before.check_keys(&restored(&file));
}

#[needs("slow-tests")]
#[test]
fn restore_keeps_all_replicated_state_and_accepts_new_members() {
    let mut old = Cluster::ready(1, &[]);
    let library = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";
    let sha = call(&old, &[&["SCRIPT", "LOAD", "return 7"]]);
    let state: &[&[&str]] = &[
        &["FUNCTION", "LOAD", library],
        &["CONFIG", "SET", "notify-keyspace-events", "xE"],
        &["SELECT", "3"],
        &["SET", "session", "open", "EXAT", "4000000000"],
        &["XADD", "jobs", "1-1", "field", "value"],
        &["XGROUP", "CREATE", "jobs", "workers", "0"],
        &["XREADGROUP", "GROUP", "workers", "one", "STREAMS", "jobs", ">"],
    ];
    call(&old, state);
    // The restored cluster must neither list a removed member nor refuse its id.
    let removed = old.join(0, &["--learner"]);
    old.nodes[0].cli(&["cluster", "remove", &old.nodes[removed].id]).unwrap();
    let file = old.dir().join("backup");
    let taken = json(old.nodes[0].cli(&["backup", text(&file), "--json"]));
    let inspected = json(cli(&["inspect", "backup", text(&file), "--json"]));
    assert_eq!((&inspected["keys"], &inspected["index"]), (&3.into(), &taken["index"]));

    let mut new = restored(&file);
    assert_ne!(cluster_id(&new.nodes[0]), cluster_id(&old.nodes[0]));
    new.leader();
    new.nodes[0].restart();
    // The joined node has received all of its state in a snapshot.
    new.join(0, &[]);
    new.assert_converged();
    new.nodes[0].admin("remove", "A");
    new.nodes[0].end();
    new.nodes[1].restart();
    for query in [
        &["EVALSHA", sha.text().unwrap(), "0"][..],
        &["FCALL", "answer", "0"],
        &["CONFIG", "GET", "notify-keyspace-events"],
        &["EXPIRETIME", "session"],
        &["XPENDING", "jobs", "workers"],
    ] {
        let commands = [&["SELECT", "3"], query];
        assert_eq!(call(&new, &commands), call(&old, &commands), "{query:?}");
    }
}

#[test]
fn versions_keep_rising_when_one_backup_is_restored_twice() {
    let old = Cluster::ready(1, &[]);
    let file = old.dir().join("backup");
    old.nodes[0].cli(&["backup", text(&file)]).unwrap();
    let lost = old.put("lock", "held");
    let first = restored(&file).put("lock", "held");
    let second = restored(&file).put("lock", "held");
    assert!(lost + 1_000_000 < first && first < second, "{lost}, {first}, {second}");
}

#[test]
fn backup_streams_through_a_pipe_into_restore() {
    let (old, mut new) = (Cluster::ready(1, &[]), Cluster::stopped(1, &[]));
    call(&old, &[&["SET", "large", &"x".repeat(3 << 20)]]);
    let mut backup = Command::new(program());
    backup.args(["backup", "-", "--json", "--endpoint", &old.nodes[0].endpoint()]);
    let mut backup = backup.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut restore = Command::new(program());
    restore.args(["restore", "-", "--node-id", "A", "--data-dir", text(&new.nodes[0].data_dir)]);
    assert!(restore.stdin(backup.stdout.take().unwrap()).output().unwrap().status.success());
    assert!(backup.wait().unwrap().success());
    new.start_all();
    assert_eq!(call(&new, &[&["STRLEN", "large"]]), Value::Integer(3 << 20));
}

#[test]
fn restore_refuses_a_used_directory_and_a_damaged_file() {
    let mut old = Cluster::ready(1, &[]);
    let (file, new) = (old.dir().join("backup"), Cluster::stopped(1, &[]));
    old.nodes[0].cli(&["backup", text(&file)]).unwrap();
    call(&old, &[&["SET", "key", "after the backup"]]);
    old.nodes[0].stop();
    assert!(old.nodes[0].restore(&file).unwrap_err().contains("not empty"));
    old.start_all();
    assert_eq!(call(&old, &[&["GET", "key"]]).text(), Some("after the backup"));

    let bytes = fs::read(&file).unwrap();
    for damaged in [&bytes[..bytes.len() - 1], b"", b"REDIS0010"] {
        fs::write(&file, damaged).unwrap();
        assert!(new.nodes[0].restore(&file).unwrap_err().contains("use an intact"));
        assert!(cli(&["inspect", "backup", text(&file)]).unwrap_err().contains("use an intact"));
        assert!(!new.nodes[0].data_dir.exists());
    }
}

#[test]
fn broken_download_keeps_the_previous_backup() {
    let (cluster, dir) = (Cluster::ready(1, &[]), tempfile::tempdir().unwrap());
    let file = dir.path().join("backup");
    cluster.nodes[0].cli(&["backup", text(&file)]).unwrap();
    let previous = fs::read(&file).unwrap();
    // A proxy that ends the body early, without an HTTP error.
    let (endpoint, server) = crate::export::serve_once(previous[..previous.len() - 10].to_vec());
    let error = cli(&["backup", text(&file), "--endpoint", &endpoint]).unwrap_err();
    server.join().unwrap();
    assert!(error.contains("the backup failed"), "{error}");
    assert_eq!(
        (file_names(dir.path()), fs::read(&file).unwrap()),
        (vec!["backup".into()], previous)
    );
}

#[test]
fn scheduled_backups_are_retained_and_a_failure_raises_an_alarm() {
    let root = tempfile::tempdir().unwrap();
    let (link, dir) = (root.path().join("link"), root.path().join("backups"));
    fs::create_dir(&dir).unwrap();
    std::os::unix::fs::symlink(&dir, &link).unwrap();
    let flags = ["--backup-dir", text(&link), "--backup-interval=50ms", "--backup-retain=2"];
    let mut cluster = Cluster::start(1, &flags);
    call(&cluster, &[&["SET", "key", "value"]]);
    let backups = || file_names(&dir).into_iter().filter(|name| name.ends_with(".backup"));
    let mut seen = std::collections::BTreeSet::from_iter(backups());
    let wanted = seen.len() + 4;
    wait_until("four more backups", || {
        seen.extend(backups());
        seen.len() >= wanted
    });

    // The dangling link stands for a failed mount.
    std::os::unix::fs::symlink(root.path().join("missing"), root.path().join("new")).unwrap();
    fs::rename(root.path().join("new"), &link).unwrap();
    let node = &mut cluster.nodes[0];
    node.wait_for_alarm("backup_failed", true);
    let samples = crate::metrics::scrape(node);
    assert!(samples["backup_failures_total"] > 0.0 && samples["alarm{alarm=backup_failed}"] == 1.0);
    assert!(samples["last_backup_timestamp_seconds"] >= samples["start_timestamp_seconds"]);
    fs::rename(&dir, root.path().join("missing")).unwrap();
    node.wait_for_alarm("backup_failed", false);
    node.stop();

    fs::rename(root.path().join("missing"), &dir).unwrap();
    // The node may have stopped between writing one file and deleting another.
    assert!((2..=3).contains(&backups().count()), "{:?}", file_names(&dir));
    let new = restored(&dir.join(backups().next_back().unwrap()));
    assert_eq!(call(&new, &[&["GET", "key"]]).text(), Some("value"));
}

#[needs("slow-tests")]
#[test]
fn recovered_survivor_forms_a_new_cluster_that_old_nodes_cannot_reach() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let learner = cluster.join(0, &["--learner"]);
    let (lost, old_id) = (cluster.put("lock", "held"), cluster_id(&cluster.nodes[0]));
    cluster.assert_converged();
    for at in [1, 2, learner] {
        cluster.nodes[at].kill();
    }
    let (file, dir) = (cluster.dir().join("backup"), cluster.nodes[0].data_dir.clone());
    let taken = json(cluster.nodes[0].cli(&["backup", text(&file), "--stale", "--json"]));
    assert_eq!((&taken["stale"], &taken["keys"]), (&true.into(), &2.into()));
    let recover = |flags: &[&str]| cli(&[&["recover", "--data-dir", text(&dir)], flags].concat());
    assert!(recover(&["--yes"]).unwrap_err().contains("stop it first"));

    cluster.nodes[0].kill();
    let identity = fs::read(dir.join("IDENTITY")).unwrap();
    assert!(recover(&[]).unwrap_err().contains("nothing was changed"));
    assert_eq!(fs::read(dir.join("IDENTITY")).unwrap(), identity);
    let report = json(recover(&["--yes", "--json"]));
    assert!(report["last_index"].as_u64().unwrap() >= lost, "{report}");
    assert_eq!(report["learners"], serde_json::json!(["D"]));

    // A no longer names the other nodes. They return, and form a quorum of the old cluster.
    cluster.nodes[0].set_flags(&[]);
    cluster.start_all();
    let old_leader = wait_for("the old cluster", || (1..3).find(|at| cluster.nodes[*at].leads()));
    cluster.nodes[old_leader].run("SET old write");
    // Both clusters have a leader. `Cluster::leader` returns the first, once it has loaded.
    cluster.nodes[0].wait_for_write();
    assert!(cluster.put("lock", "held") > lost + 1_000_000);
    let joined = cluster.join(0, &[]);
    assert_eq!(call(&cluster, &[&["EXISTS", "lock", "old"]]), Value::Integer(1));
    let status = cluster.nodes[joined].cluster_status().unwrap();
    assert_eq!(status.members.iter().map(|member| &*member.id).collect::<String>(), "AE");
    assert_ne!(status.cluster.unwrap(), old_id);
    assert_eq!(cluster_id(&cluster.nodes[old_leader]), old_id);
}

#[test]
fn first_scheduled_backup_has_the_password_from_the_flags() {
    let dir = tempfile::tempdir().unwrap();
    let _old = Cluster::start(3, &["--backup-dir", text(dir.path()), "--requirepass=secret"]);
    let first = || file_names(dir.path()).into_iter().find(|name| name.ends_with(".backup"));
    let new = restored(&dir.path().join(wait_for("the first backup", first)));
    let log_in = || Some(new.nodes[0].say("AUTH secret")).filter(|it| !it.contains("LOADING"));
    assert_eq!(wait_for("the users", log_in), "OK");
}
