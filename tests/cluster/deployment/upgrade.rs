//! Upgrades: one node at a time from the latest release, and with a full stop from older ones.
//!
//! ```text
//! RAFTKV_RELEASED=$(.ci/build-released) cargo test --test cluster -- --ignored upgrade
//! ```

use std::ops::RangeInclusive;
use std::time::Duration;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Port, assert_says, program, run_to_end, wait_for,
    wait_until,
};
use raftkv_test_support::releases::Release;

use super::released_data::{assert_data, format_of, unpack, write_data};
use super::{compact, wait_until_silent};

const MIX: Mix =
    Mix { resp: 2, http: 1, pipeline: 4, ballast: 0, pause: Duration::from_millis(10) };

fn start(programs: &[String]) -> Cluster {
    let mut cluster = Cluster::stopped(programs.len(), &["--snapshot-log-bytes=262144"]);
    for (node, program) in cluster.nodes.iter_mut().zip(programs) {
        node.program.clone_from(program);
    }
    cluster.start_all();
    cluster.settle();
    cluster
}

/// Restarts a node with this program, and waits until it has caught up.
fn restart(cluster: &mut Cluster, at: usize, program: String) {
    let node = &mut cluster.nodes[at];
    assert!(!node.is_running() || node.stop().success());
    node.program = program;
    node.start();
    let index = cluster.nodes[cluster.leader()].number("applied_index");
    wait_until("catch-up", || cluster.nodes[at].number("applied_index") >= index);
}

/// Restarts a node so far behind that the leader has to send it a snapshot.
fn restart_from_snapshot(cluster: &mut Cluster, at: usize, program: String) {
    assert!(cluster.nodes[at].stop().success());
    let leader = &cluster.nodes[cluster.leader()];
    wait_until_silent(leader);
    compact(leader);
    restart(cluster, at, program);
    cluster.nodes[at].wait_for_log("installed snapshot");
}

fn upgrade(cluster: &Cluster) {
    wait_for("the upgrade", || cluster.nodes[cluster.follower()].cli(&["cluster", "upgrade"]).ok());
    for node in &cluster.nodes {
        node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
    }
}

fn assert_upgrade_is_refused(cluster: &Cluster, asked: usize, culprit: &str, level: u64) {
    wait_until("a refusal that names the member", || {
        let error = cluster.nodes[asked].cli(&["cluster", "upgrade"]).unwrap_err();
        error.split(|c: char| !c.is_alphanumeric()).any(|word| word == culprit)
    });
    assert_eq!(cluster.nodes[asked].number("feature_level"), level);
}

fn assert_refuses_data(node: &mut Node, release: String) {
    assert!(node.stop().success());
    node.program = release;
    let output = run_to_end(node.command());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(" version"), "{error}");
    node.program = program();
}

fn call(node: &Node, prefix: &str, line: &str) -> Value {
    let line = line.replace('@', prefix);
    let reply = node.run(&line);
    assert!(!matches!(reply, Value::Error(_) | Value::Null), "{line}: {reply:?}");
    reply
}

/// Releases one lock and extends another, with scripts that the released version logs as commands.
fn use_locks(node: &Node, prefix: &str) {
    for (name, action, args) in [
        ("released", "'del',KEYS[1]", &["token"][..]),
        ("extended", "'pexpire',KEYS[1],ARGV[2]", &["token", "900000000"]),
    ] {
        let key = format!("{prefix}{name}");
        call(node, &key, "SET @ token EX 1000");
        let script = format!(
            "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call({action}) \
             else return 0 end"
        );
        let reply = node.resp().call(&[&["EVAL", &script, "1", &key], args].concat());
        assert_eq!(reply, Ok(Value::Integer(1)), "{script}");
    }
    assert_locks_were_used(node, prefix);
}

fn assert_locks_were_used(node: &Node, prefix: &str) {
    assert_eq!(call(node, prefix, "EXISTS @released"), Value::Integer(0));
    assert!(matches!(call(node, prefix, "TTL @extended"), Value::Integer(800_000..)));
}

/// Checks the documents and search results on every node, because each builds its own indexes.
fn assert_documents(cluster: &Cluster, formats: RangeInclusive<u8>, prefixes: &[&str]) {
    for node in &cluster.nodes {
        node.wait_for_readiness(true);
        for prefix in prefixes {
            assert_data(node, prefix, formats.clone());
        }
    }
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn proxy_of_the_latest_release_serves_through_the_upgrade_and_is_not_left_behind() {
    let old = Release::latest().program();
    let mut cluster = start(std::slice::from_ref(&old));
    cluster.nodes[0].wait_for_status("feature_level", Release::latest().level.0);
    let seeds = [cluster.nodes[0].address(Port::Resp)];
    let proxies = [old, program()].map(|it| Proxy::ready_with(&it, &seeds, &["--timeout=60s"]));
    let mut clients = proxies.each_ref().map(Proxy::resp);
    let mut count = || clients.each_mut().map(|client| client.say("INCR n"));
    assert_eq!(count(), ["1", "2"]);
    restart(&mut cluster, 0, program());
    assert_eq!(count(), ["3", "4"]);
    let (node, release) = (&cluster.nodes[0], FeatureLevel::PREVIOUS_RELEASE);
    wait_until("the old proxy to be listed", || {
        node.cli(&["cluster", "status"]).is_ok_and(|text| text.contains(release))
    });
    if FeatureLevel::PREVIOUS < FeatureLevel::LATEST {
        let refusal = node.cli(&["cluster", "upgrade"]).unwrap_err();
        assert_says(&refusal, &format!("127.0.0.1 ({release})"));
    } else {
        wait_for("the upgrade", || node.cli(&["cluster", "upgrade"]).ok());
    }
    wait_for("the upgrade", || node.cli(&["cluster", "upgrade", "--ignore-proxies"]).ok());
    assert_eq!(count(), ["5", "6"]);
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn latest_release_is_upgraded_and_rolled_back_under_load() {
    let release = Release::latest();
    // The sample data from directory format 8 on has JSON, search indexes and the cache.
    let (documents, level) = (8..=release.format(), release.level);
    let (old, has_new_level) = (|| release.program(), level < FeatureLevel::LATEST);
    let mut cluster = start(&[old(), old(), old()]);
    cluster.nodes.iter().for_each(|node| node.wait_for_status("feature_level", level.0));
    use_locks(&cluster.nodes[cluster.leader()], "old:");
    write_data(&cluster.nodes[cluster.leader()], "old:", documents.clone());
    let load = Load::start(&cluster, MIX);
    // The release leads, and sends a snapshot and then entries to the new version.
    restart_from_snapshot(&mut cluster, 0, program());
    write_data(&cluster.nodes[cluster.leader()], "mixed:", documents.clone());
    restart(&mut cluster, 1, program());
    load.wait_for_progress();
    assert_documents(&cluster, documents.clone(), &["old:", "mixed:"]);
    restart(&mut cluster, 2, program());
    use_locks(&cluster.nodes[cluster.leader()], "new:");
    write_data(&cluster.nodes[cluster.leader()], "new:", documents.clone());
    let prefixes = ["old:", "mixed:", "new:"];
    // B replays its own log after the rollback, and A gets a snapshot.
    restart(&mut cluster, 1, old());
    load.wait_for_progress();
    assert_documents(&cluster, documents.clone(), &prefixes);
    restart(&mut cluster, 1, program());
    restart_from_snapshot(&mut cluster, 0, old());
    load.wait_for_progress();
    assert_documents(&cluster, documents.clone(), &prefixes);
    if has_new_level {
        assert_upgrade_is_refused(&cluster, 1, "A", level.0.into());
    }
    restart(&mut cluster, 0, program());

    upgrade(&cluster);
    load.wait_for_progress();
    let ledger = load.stop();
    if has_new_level {
        cluster.nodes.iter_mut().for_each(|node| assert_refuses_data(node, old()));
        cluster.start_all();
    } else {
        // The upgrade command changed nothing, so a rollback is still possible.
        restart(&mut cluster, 2, old());
    }
    ledger.check(&cluster);
    for prefix in ["old:", "new:"] {
        assert_locks_were_used(&cluster.nodes[cluster.leader()], prefix);
    }
    cluster.assert_converged();
    assert_documents(&cluster, documents.clone(), &prefixes);
}

/// Returns three voters of the latest release, at the feature level of the release before it.
fn cluster_that_nobody_has_raised(flags: &[&str]) -> (Cluster, u8) {
    let (mut cluster, older) = (Cluster::stopped(1, flags), Release::older().last().unwrap());
    unpack(cluster.dir(), &format!("format-{}", older.format()), &["data"]);
    std::fs::rename(cluster.dir().join("data"), &cluster.nodes[0].data_dir).unwrap();
    cluster.nodes[0].program = Release::latest().program();
    cluster.start_all();
    for _ in 0..2 {
        let joiner = cluster.add_joiner(0, &[]);
        cluster.nodes[joiner].program = Release::latest().program();
        cluster.nodes[joiner].start();
        cluster.nodes[joiner].wait_for_readiness(true);
    }
    cluster.nodes.iter().for_each(|node| node.wait_for_status("feature_level", older.level.0));
    (cluster, older.format())
}

/// The two clusters must not run at the same time. They have the sample's cluster ID, and a joiner
/// briefly dials the sample's address, at which the other cluster may listen.
#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn latest_release_at_an_old_level_is_raised() {
    raise_one_node_at_a_time();
    raise_after_a_full_stop_with_a_node_down();
}

fn raise_one_node_at_a_time() {
    let (mut cluster, _) = cluster_that_nobody_has_raised(&[FORWARD, DEFAULT_TIMEOUT]);
    let load = Load::start(&cluster, MIX);
    // The first updated node takes over, and raises the level only as far as a rollback allows.
    for (at, program) in [(2, program()), (1, program()), (1, Release::latest().program())] {
        restart(&mut cluster, at, program);
        cluster.nodes[at].wait_for_readiness(true);
        cluster.nodes[at].wait_for_status("feature_level", FeatureLevel::PREVIOUS.0);
        load.wait_for_progress();
    }
    load.stop().check(&cluster);
    cluster.assert_converged();
}

fn raise_after_a_full_stop_with_a_node_down() {
    let (mut cluster, format) = cluster_that_nobody_has_raised(&[]);
    write_data(&cluster.nodes[cluster.leader()], "tail:", 0..=format);
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.program = program());
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    let leader = &cluster.nodes[cluster.leader()];
    leader.wait_for_write();
    assert_eq!(leader.number("feature_level"), u64::from(FeatureLevel::PREVIOUS.0));
    cluster.nodes[0].start();
    assert_documents(&cluster, 0..=format, &["snapshot:", "log:", "tail:"]);
    cluster.assert_converged();
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn older_releases_are_refused_as_peers_and_upgraded_with_a_full_stop() {
    Release::older().for_each(refuse_and_upgrade);
}

fn refuse_and_upgrade(release: Release) {
    let (old, formats) = (|| release.program(), 0..=release.format());
    let mut cluster = start(&[old(), old(), old()]);
    let load = Load::start(&cluster, MIX);
    load.wait_for_progress();
    // Not every release with version 0.1.0 reports it.
    let named = match release.version {
        "0.1.0" => "node A runs ".to_owned(),
        version => format!("node A runs release {version}"),
    };
    // A rolling upgrade stops at its first node, and the others go on serving.
    assert!(cluster.nodes[2].stop().success());
    cluster.nodes[2].program = program();
    cluster.nodes[2].start();
    cluster.nodes[2].wait_for_log(&named);
    load.wait_for_progress();
    cluster.nodes[2].wait_for_readiness(false);
    assert_eq!(format_of(&cluster.nodes[2]), release.format());
    let ledger = load.stop();
    use_locks(&cluster.nodes[cluster.leader()], "old:");
    write_data(&cluster.nodes[cluster.leader()], "old:", formats.clone());

    cluster.kill_all();
    cluster.nodes[1].program = program();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    let leader = &cluster.nodes[cluster.leader()];
    leader.wait_for_write();
    assert_eq!(leader.number("feature_level"), u64::from(FeatureLevel::PREVIOUS.0));
    cluster.nodes[0].program = program();
    cluster.nodes[0].start();
    ledger.check(&cluster);
    assert_locks_were_used(&cluster.nodes[cluster.leader()], "old:");
    assert_documents(&cluster, formats, &["old:"]);
    upgrade(&cluster);
    cluster.assert_converged();
}
