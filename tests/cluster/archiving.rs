//! `serve --archive`: the uploader through failovers, store outages and the loss of all disks.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, assert_says, cli, wait_for, wait_until,
};
use raftkv_test_support::small_disk::SmallDisk;
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::metrics::scrape;

/// An archive behind a symbolic link, which stands for a mount that can fail.
pub(crate) struct Store {
    root: TempDir,
    pub(crate) url: String,
}

impl Store {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("objects")).unwrap();
        fs::write(root.path().join("file"), "").unwrap();
        let store = Self { url: format!("{}/link/archive", root.path().display()), root };
        store.set_working(true);
        store
    }

    fn set_working(&self, works: bool) {
        let path = |name| self.root.path().join(name);
        symlink(path(if works { "objects" } else { "file" }), path("new")).unwrap();
        fs::rename(path("new"), path("link")).unwrap();
    }

    fn cluster(&self, size: usize, flags: &[&str]) -> Cluster {
        Cluster::ready(size, &[&["--archive", &self.url], flags].concat())
    }

    /// Restores into a directory that is then deleted, and returns the digest.
    pub(crate) fn digest_at(&self, index: u64) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let (dir, index) = (dir.path().to_str().unwrap(), index.to_string());
        let flags = ["--node-id=A", "--data-dir", dir, "--to-index", &index, "--json"];
        let printed = cli(&[&["restore", &self.url], &flags[..]].concat())?;
        let json: Json = serde_json::from_str(&printed).unwrap();
        Ok(json["backup"]["digest"].as_str().unwrap().to_owned())
    }

    fn restored(&self) -> Cluster {
        let mut cluster = Cluster::stopped(1, &[]);
        cluster.nodes[0].restore(Path::new(&self.url)).unwrap();
        cluster.start_all();
        cluster
    }

    fn bases(&self) -> Vec<PathBuf> {
        let folder = fs::read_dir(&self.url).unwrap().next().unwrap().unwrap().path();
        fs::read_dir(folder.join("base")).unwrap().map(|file| file.unwrap().path()).collect()
    }
}

/// Waits until the node knows that all its committed entries are archived.
pub(crate) fn wait_until_archived(node: &Node) {
    let committed = node.number("commit_index") as f64;
    wait_until("the archive to catch up", || {
        scrape(node).get("archived_index") >= Some(&committed)
    });
}

/// Writes more than two log segments, and takes a snapshot that covers them.
fn fill_segments(node: &Node) {
    let (mut client, value) = (node.resp(), "x".repeat(1 << 20));
    (0..100).for_each(|_| assert!(!client.call(&["SET", "ballast", &value]).unwrap().is_error()));
    assert_eq!(node.say("SAVE"), "OK");
}

fn digest(node: &Node) -> (u64, String) {
    wait_for("a digest", || node.digest())
}

#[needs("slow-tests")]
#[test]
fn restores_have_the_live_digests_after_failovers_outages_and_the_loss_of_all_disks() {
    let store = Store::new();
    let mut cluster = store.cluster(3, &[]);
    wait_until_archived(&cluster.nodes[cluster.leader()]);
    let mix = Mix { pause: Duration::from_millis(10), ..Mix::plain(4) };
    let (load, mut digests) = (Load::start(&cluster, mix), BTreeMap::new());
    for round in 0..4 {
        store.set_working(round % 2 == 1);
        let leader = cluster.leader();
        while digests.len() < 5 * (round + 1) {
            load.wait_for_progress();
            digests.extend(cluster.nodes[leader].digest());
        }
        cluster.nodes[leader].restart();
        cluster.nodes[leader].wait_for_readiness(true);
    }
    let before = load.ledger();
    wait_until_archived(&cluster.nodes[cluster.leader()]);
    cluster.kill_all();
    drop((load.stop(), cluster));

    std::thread::scope(|scope| {
        for (index, live) in &digests {
            let store = &store;
            scope.spawn(move || assert_eq!(store.digest_at(*index).as_ref(), Ok(live), "{index}"));
        }
    });
    before.check_keys(&store.restored());
    assert_eq!(store.bases().len(), 1, "no failover or outage left a gap");
}

#[test]
#[ignore = "long"]
fn resharding_waits_until_the_archive_and_the_standby_know_of_it() {
    let (store, new) = (Store::new(), Sharded::ready(2, 1, &[]));
    let flags = ["--strict-slots", "--archive", &store.url, "--archive-restore"];
    let mut old = Cluster::stopped(1, &flags);
    old.nodes[0].add_flag("--site=east");
    old.start_all();
    old.join(0, &["--site=west", "--learner"]);
    old.run("SET lock mine");
    wait_until_archived(&old.nodes[0]);
    store.set_working(false);
    old.nodes[1].kill();
    let to = new.all.nodes[0].endpoint();
    let reshard = ["cluster", "reshard", "--yes", "--max-pause=1m", "--to", &to];
    assert_says(&old.nodes[0].cli(&reshard).unwrap_err(), "site west, the archive");
    assert_eq!(old.nodes[0].say("GET lock"), "mine");

    store.set_working(true);
    old.nodes[1].start();
    wait_until_archived(&old.nodes[0]);
    old.nodes[0].cli(&reshard).unwrap();
    old.kill_all();
    old.nodes[0].wipe();
    old.nodes[0].start();
    old.nodes[0].wait_for_alarm("resharded", true);
    assert_says(&old.nodes[0].say("GET lock"), "MOVED");
}

#[needs("slow-tests")]
#[test]
fn leader_reports_an_archive_that_only_another_member_has() {
    let (store, mut cluster) = (Store::new(), Cluster::ready(1, &[]));
    assert_eq!(cluster.nodes[0].cluster_status().unwrap().archived_index, None);
    cluster.join(0, &["--learner", "--archive", &store.url]);
    wait_for("its progress", || {
        cluster.nodes[0].cluster_status()?.archived_index.filter(|it| *it > 0)
    });
}

#[needs("slow-tests")]
#[test]
fn log_is_kept_through_an_outage_and_a_restart() {
    let store = Store::new();
    let mut cluster = store.cluster(1, &[]);
    let node = &mut cluster.nodes[0];
    wait_until_archived(node);
    store.set_working(false);
    node.run("SET early yes");
    let (index, early) = digest(node);
    fill_segments(node);
    node.restart();
    node.wait_for_write();
    node.wait_for_alarm("archive_failed", true);
    let samples = scrape(node);
    assert!(samples["archive_lag_seconds"] > 1.0 && samples["archive_failures_total"] > 0.0);
    assert_eq!(node.readiness(), Some("ready".into()), "a failing archive stops no writes");

    store.set_working(true);
    wait_until_archived(node);
    node.wait_for_alarm("archive_failed", false);
    assert_eq!(store.digest_at(index), Ok(early));
}

#[test]
fn outage_beyond_the_log_limit_leaves_a_gap_and_a_new_base() {
    let store = Store::new();
    let cluster = store.cluster(1, &["--archive-log-bytes=1MiB"]);
    let node = &cluster.nodes[0];
    wait_until_archived(node);
    let (last_valid, before) = digest(node);
    store.set_working(false);
    node.run("SET lost yes");
    let lost = digest(node).0;
    fill_segments(node);
    node.wait_for_alarm("archive_gap", true);

    store.set_working(true);
    node.run("SET later yes");
    wait_until_archived(node);
    node.wait_for_alarm("archive_gap", false);
    assert_eq!(store.digest_at(last_valid), Ok(before));
    assert_says(&store.digest_at(lost).unwrap_err(), "gap");
    let (index, after) = digest(node);
    assert_eq!(store.digest_at(index), Ok(after));
}

#[test]
fn stopping_node_uploads_its_last_writes() {
    let store = Store::new();
    let mut cluster = store.cluster(1, &[]);
    wait_until_archived(&cluster.nodes[0]);
    cluster.nodes[0].run("SET last write");
    assert!(cluster.nodes[0].stop().success());
    drop(cluster);
    assert_eq!(store.restored().run("GET last").text(), Some("write"));
}

#[needs("slow-tests")]
#[test]
fn follower_uploads_if_the_leader_has_no_archive() {
    let store = Store::new();
    let mut cluster = Cluster::ready(1, &[]);
    let learner = cluster.join(0, &["--learner", "--archive", &store.url]);
    wait_until_archived(&cluster.nodes[learner]);
    cluster.nodes[0].run("SET key value");
    cluster.assert_converged();
    wait_until_archived(&cluster.nodes[learner]);
    let (index, live) = digest(&cluster.nodes[0]);
    assert_eq!(store.digest_at(index), Ok(live));
}

#[test]
fn bases_are_taken_periodically_and_old_ones_are_pruned() {
    let store = Store::new();
    let cluster = store.cluster(1, &["--archive-retain=1s"]);
    let node = &cluster.nodes[0];
    wait_until_archived(node);
    let (first, oldest) = (digest(node).0, store.bases().into_iter().min().unwrap());
    wait_until("the first base to be pruned", || {
        !node.run("INCR n").is_error() && !oldest.exists()
    });
    assert_says(&store.digest_at(first - 1).unwrap_err(), "nearest");
    wait_until_archived(node);
    let (index, live) = digest(node);
    assert_eq!(store.digest_at(index), Ok(live));
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn full_archive_is_pruned() {
    let disk = SmallDisk::new(4 << 20);
    let store = Store { url: format!("{}/archive", disk.path().display()), ..Store::new() };
    let mut cluster = store.cluster(1, &["--archive-base-interval=1s"]);
    let node = &mut cluster.nodes[0];
    wait_until_archived(node);
    wait_until("several bases", || !node.run("INCR n").is_error() && store.bases().len() > 3);
    fs::write(disk.path().join("ballast"), vec![0; 4 << 20]).unwrap_err();
    node.run("INCR n");
    node.wait_for_alarm("archive_failed", true);
    node.add_flag("--archive-retain=1s");
    node.restart();
    node.wait_for_write();
    wait_until_archived(node);
}

/// Returns a stopped cluster whose directory lacks the last 20 archived writes.
fn rolled_back(store: &Store) -> Cluster {
    let mut cluster = store.cluster(1, &[]);
    let copy = cluster.dir().join("copy");
    let node = &mut cluster.nodes[0];
    node.stop();
    let mut command = Command::new("cp");
    assert!(command.arg("-R").args([&node.data_dir, &copy]).status().unwrap().success());
    node.start();
    node.wait_for_write();
    (0..20).for_each(|_| drop(node.run("INCR first")));
    node.stop();

    fs::remove_dir_all(&node.data_dir).unwrap();
    fs::rename(&copy, &node.data_dir).unwrap();
    cluster
}

#[needs("slow-tests")]
#[test]
fn rolled_back_cluster_that_has_passed_the_end_of_the_archive_does_not_continue_it() {
    let store = Store::new();
    let mut cluster = rolled_back(&store);
    let node = &mut cluster.nodes[0];
    store.set_working(false);
    node.start();
    node.wait_for_write();
    (0..40).for_each(|_| drop(node.run("INCR second")));
    store.set_working(true);
    wait_until_archived(node);
    let (index, live) = digest(node);
    assert_eq!(store.digest_at(index), Ok(live));
}

#[needs("slow-tests")]
#[test]
fn rolled_back_cluster_does_not_continue_the_archived_log() {
    let store = Store::new();
    let mut cluster = rolled_back(&store);
    let node = &mut cluster.nodes[0];
    node.start();
    node.wait_for_alarm("archive_failed", true);
    (0..40).for_each(|_| drop(node.run("INCR second")));
    wait_until_archived(node);
    node.run("INCR second");
    wait_until_archived(node);
    let (index, live) = digest(node);
    assert_eq!(store.digest_at(index), Ok(live));
}

#[needs("slow-tests")]
#[test]
fn clone_stops_archiving_and_the_original_continues() {
    let store = Store::new();
    let cluster = store.cluster(1, &[]);
    let (original, copy) = (&cluster.nodes[0], cluster.dir().join("copy"));
    original.run("SET owner original");
    wait_until_archived(original);
    original.pause();
    let mut command = Command::new("cp");
    assert!(command.arg("-R").args([&original.data_dir, &copy]).status().unwrap().success());
    let mut clone = Cluster::in_data_dirs(&[copy], &["--archive", &store.url]);
    clone.start_all();
    (0..20).for_each(|_| drop(clone.run("SET owner clone")));
    wait_until_archived(&clone.nodes[0]);

    original.resume();
    clone.nodes[0].wait_for_alarm("archive_failed", true);
    original.run("SET later yes");
    wait_until_archived(original);
    original.wait_for_alarm("archive_failed", false);
    drop((clone, cluster));
    assert_eq!(store.restored().run("GET owner").text(), Some("original"));
}

#[needs("slow-tests")]
#[test]
fn base_follows_a_lost_log_and_a_request() {
    let store = Store::new();
    let cluster = store.cluster(1, &[]);
    let node = &cluster.nodes[0];
    wait_until_archived(node);
    node.run("SET key value");
    wait_until_archived(node);
    let log = store.bases()[0].parent().unwrap().with_file_name("log");
    fs::rename(log, store.root.path().join("lost")).unwrap();
    node.wait_for_log("the archive needs a new base");
    wait_until("the repair", || {
        let (index, live) = digest(node);
        store.digest_at(index) == Ok(live)
    });
    node.wait_for_alarm("archive_gap", false);
    assert_says(&cli(&["archive", "base", &store.url]).unwrap(), "stored a base");
}

/// Returns a stopped cluster with empty directories, whose archive holds a key.
fn cluster_without_disks(store: &Store) -> Cluster {
    let mut cluster = store.cluster(3, &[DEFAULT_TIMEOUT]);
    cluster.run("SET key archived");
    wait_until_archived(&cluster.nodes[cluster.leader()]);
    cluster.kill_all();
    cluster.nodes.iter().for_each(|node| fs::remove_dir_all(&node.data_dir).unwrap());
    cluster
}

#[needs("slow-tests")]
#[test]
fn empty_nodes_wait_beside_an_archive_until_they_are_told_to_restore() {
    let store = Store::new();
    let mut cluster = cluster_without_disks(&store);
    store.set_working(false);
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_log("founding no cluster"));
    store.set_working(true);
    for node in &cluster.nodes {
        node.wait_for_alarm("founding_held", true);
        let reason = || http_get(node.http, "/readyz").map(|it| String::from_utf8(it.1).unwrap());
        wait_until("the reason", || reason().is_ok_and(|it| it.contains("--archive-restore")));
        assert_eq!(node.number("commit_index"), 0);
    }

    cluster.kill_all();
    // A crash has interrupted an earlier attempt.
    fs::write(cluster.nodes[0].data_dir.join("RESTORING"), "").unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.add_flag("--archive-restore"));
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    assert_eq!(cluster.run("GET key").text(), Some("archived"));

    // The restored cluster has its own folder, which the next restore prefers.
    cluster.run("SET key newer");
    wait_until_archived(&cluster.nodes[cluster.leader()]);
    cluster.nodes[2].wipe();
    cluster.start_all();
    cluster.nodes[2].wait_for_readiness(true);
    cluster.kill_all();
    drop(cluster);
    assert_eq!(store.restored().run("GET key").text(), Some("newer"));
}

#[test]
#[ignore = "long"]
fn promotion_names_and_fences_a_main_site_that_was_restored_automatically_and_has_grown() {
    let store = Store::new();
    let mut cluster = Cluster::stopped(1, &["--archive", &store.url, "--archive-restore"]);
    cluster.nodes[0].add_flag("--site=east");
    cluster.start_all();
    cluster.join(0, &["--site=west", "--learner"]);
    cluster.nodes[1].wait_for_readiness(true);
    wait_until_archived(&cluster.nodes[0]);
    cluster.kill_all();
    cluster.nodes[0].wipe();
    cluster.nodes[0].start();
    cluster.nodes[0].wait_for_write();
    cluster.join(0, &["--site=east"]);
    wait_until("a second voter", || {
        cluster.nodes[0].cluster_status().unwrap().members.iter().filter(|it| it.voter).count() == 2
    });
    cluster.nodes[1].start();
    let promote = |flag| cluster.nodes[1].cli(&["cluster", "promote-site", "west", "--json", flag]);
    assert_says(&wait_for("the plan", || promote("--dry-run").ok()), "serves another timeline");
    promote("--yes").unwrap();
    cluster.nodes[2].wait_for_alarm("superseded", true);
    cluster.nodes[1].wait_for_write();
    cluster.nodes[0].wait_for_alarm("superseded", true);
    assert_says(&promote("--give-up").unwrap_err(), "has fenced the voter");
}

#[needs("slow-tests")]
#[test]
fn promotion_refuses_beside_a_main_site_that_was_recovered_without_fencing() {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].add_flag("--site=east");
    cluster.start_all();
    cluster.join(0, &["--site=west", "--learner"]);
    cluster.nodes[1].wait_for_readiness(true);
    let main = &mut cluster.nodes[0];
    main.kill();
    cli(&["recover", "--data-dir", main.data_dir.to_str().unwrap(), "--yes"]).unwrap();
    main.start();
    main.wait_for_write();
    let refusal = cluster.nodes[1].cli(&["cluster", "promote-site", "west", "--yes"]).unwrap_err();
    assert_says(&refusal, "would not fence");
}

#[test]
fn key_file_encrypts_the_archive_and_scheduled_backups() {
    let store = Store::new();
    let path = |name| store.root.path().join(name).to_str().unwrap().to_owned();
    let (key, backups) = (path("key"), path("backups"));
    fs::write(&key, "5a".repeat(32)).unwrap();
    let cluster = store.cluster(1, &["--archive-key-file", &key, "--backup-dir", &backups]);
    wait_until_archived(&cluster.nodes[0]);
    assert_says(&store.digest_at(digest(&cluster.nodes[0]).0).unwrap_err(), "--archive-key-file");
    let backup = wait_for("a backup", || {
        let mut files = fs::read_dir(&backups).unwrap().map(|file| file.unwrap().path());
        files.find(|file| file.extension().is_some_and(|it| it == "backup"))
    });
    let inspect = ["inspect", "backup", backup.to_str().unwrap()];
    assert_says(&cli(&inspect).unwrap_err(), "--archive-key-file");
    cli(&[&inspect[..], &["--archive-key-file", &key]].concat()).unwrap();
}

#[test]
fn archive_continues_after_a_key_is_added() {
    let store = Store::new();
    let mut cluster = store.cluster(1, &[]);
    let (node, key) = (&mut cluster.nodes[0], store.root.path().join("key"));
    wait_until_archived(node);
    node.run("SET plain yes");
    wait_until_archived(node);
    fs::write(&key, "5a".repeat(32)).unwrap();
    node.add_flag(&format!("--archive-key-file={}", key.display()));
    node.restart();
    node.wait_for_write();
    wait_until("a base with the key", || store.bases().len() == 2);
    node.run("SET encrypted yes");
    wait_until_archived(node);
}
