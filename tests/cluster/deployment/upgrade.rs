//! Rolling upgrade from the released versions, and rollback to them.
//!
//! ```text
//! RAFTKV_RELEASED=$(.ci/build-released) cargo test --test cluster -- --ignored upgrade
//! ```

use std::ops::RangeInclusive;
use std::time::Duration;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, program, run_to_end, wait_for, wait_until,
};
use raftkv_test_support::releases::Release;

use super::released_data::{assert_data, write_data};
use super::{compact, wait_until_silent};

const MIX: Mix =
    Mix { resp: 2, http: 1, pipeline: 4, ballast: 0, pause: Duration::from_millis(10) };

/// Returns the program that supports only feature level 1.
pub(crate) fn first_release() -> String {
    Release::first_with(FeatureLevel::V1).program()
}

fn level_5_release() -> String {
    Release::first_with(FeatureLevel::V5).program()
}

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
fn latest_release_is_upgraded_and_rolled_back_under_load() {
    upgrade_and_roll_back_with_documents(Release::latest());
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn older_releases_with_documents_are_upgraded_and_rolled_back_under_load() {
    Release::older_with(FeatureLevel::V6).for_each(upgrade_and_roll_back_with_documents);
}

fn upgrade_and_roll_back_with_documents(release: Release) {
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

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn level_5_release_is_upgraded_and_rolled_back_under_load() {
    let mut cluster = start(&[level_5_release(), level_5_release(), level_5_release()]);
    cluster.nodes.iter().for_each(|node| node.wait_for_status("feature_level", 5));
    use_locks(&cluster.nodes[cluster.leader()], "old:");
    let load = Load::start(&cluster, MIX);
    // The release leads, and sends a snapshot to the new version.
    restart_from_snapshot(&mut cluster, 0, program());
    restart(&mut cluster, 1, program());
    load.wait_for_progress();
    restart(&mut cluster, 2, program());
    use_locks(&cluster.nodes[cluster.leader()], "new:");
    // B replays its own log after the rollback, and A gets a snapshot.
    restart(&mut cluster, 1, level_5_release());
    load.wait_for_progress();
    restart(&mut cluster, 1, program());
    restart_from_snapshot(&mut cluster, 0, level_5_release());
    load.wait_for_progress();
    assert_upgrade_is_refused(&cluster, 1, "A", 5);
    restart(&mut cluster, 0, program());

    upgrade(&cluster);
    load.wait_for_progress();
    let ledger = load.stop();
    cluster.nodes.iter_mut().for_each(|node| assert_refuses_data(node, level_5_release()));
    cluster.start_all();
    ledger.check(&cluster);
    for prefix in ["old:", "new:"] {
        assert_locks_were_used(&cluster.nodes[cluster.leader()], prefix);
    }
    cluster.assert_converged();
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn first_release_is_upgraded_and_rolled_back_under_load() {
    let mut cluster = start(&[first_release(), first_release(), first_release()]);
    let load = Load::start(&cluster, MIX);
    // The released version leads, and sends a snapshot to the new one.
    restart_from_snapshot(&mut cluster, 0, program());
    restart(&mut cluster, 1, program());
    load.wait_for_progress();
    assert_upgrade_is_refused(&cluster, 0, "C", 1);
    restart(&mut cluster, 2, program());
    // A is rolled back. The new version leads, and sends a snapshot to the released one.
    restart_from_snapshot(&mut cluster, 0, first_release());
    load.wait_for_progress();
    assert_upgrade_is_refused(&cluster, 1, "A", 1);
    restart(&mut cluster, 0, program());
    cluster.nodes[1].kill();
    assert_upgrade_is_refused(&cluster, 0, "B", 1);
    restart(&mut cluster, 1, program());

    let leader = &cluster.nodes[cluster.leader()];
    let refusal = leader.cli(&["cluster", "reset-clock"]).unwrap_err();
    assert!(refusal.contains("raftkv cluster upgrade"), "{refusal}");
    let refusal = leader.resp().call(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    assert!(refusal.text().unwrap().contains("raftkv cluster upgrade"), "{refusal:?}");
    upgrade(&cluster);
    call(&cluster.nodes[cluster.leader()], "", "CONFIG SET maxmemory 100mb");
    load.wait_for_progress();
    let ledger = load.stop();

    // An empty node learns of the level from a snapshot alone.
    cluster.nodes[2].kill();
    compact(&cluster.nodes[cluster.leader()]);
    std::fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    restart(&mut cluster, 2, program());
    cluster.nodes[2].wait_for_status("recovering", false);
    // A repair rewrites IDENTITY, and must not lower the format.
    cluster.nodes[1].kill();
    std::fs::write(cluster.nodes[1].data_dir.join("IDENTITY"), "damaged").unwrap();
    cluster.nodes[1].add_flag("--repair");
    restart(&mut cluster, 1, program());
    cluster.nodes[1].remove_flag("--repair");
    cluster.nodes.iter_mut().for_each(|node| assert_refuses_data(node, first_release()));
    cluster.start_all();
    ledger.check(&cluster);
    cluster.assert_converged();
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn cluster_founded_by_mixed_versions_starts_at_level_1() {
    for second in [program(), first_release()] {
        let mut cluster = start(&[program(), second, first_release()]);
        assert!(cluster.nodes[0].cli(&["cluster", "upgrade"]).unwrap_err().contains("too old"));
        assert_eq!(cluster.nodes[0].number("feature_level"), 1);
        restart(&mut cluster, 0, first_release());
        cluster.assert_converged();
    }
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn scripts_and_forwarding_work_beside_released_nodes() {
    let mut cluster = start(&[first_release(), first_release(), first_release()]);
    use_locks(&cluster.nodes[cluster.leader()], "old:");
    cluster.nodes[0].add_flag(FORWARD);
    restart(&mut cluster, 0, program());
    // A released leader accepts no forwarded writes.
    let reply = cluster.nodes[0].resp().call(&["SET", "k", "v"]).unwrap();
    assert!(reply.text().unwrap().starts_with("CLUSTERDOWN"), "{reply:?}");

    cluster.nodes[1].add_flag("--priority=1");
    restart(&mut cluster, 1, program());
    // The released version ignores priorities.
    restart(&mut cluster, 2, first_release());
    wait_until("B to lead", || cluster.nodes[1].leads());
    for node in &cluster.nodes[..2] {
        assert_eq!(node.number("feature_level"), 1);
        assert_locks_were_used(node, "old:");
        use_locks(node, &node.id);
        let sha = call(node, "", "SCRIPT LOAD return(redis.call('RPUSH',KEYS[1],math.random(),2))");
        let evalsha = format!("EVALSHA {} 1 @list", sha.text().unwrap());
        assert_eq!(call(node, &node.id, &evalsha), Value::Integer(2));
    }
    cluster.assert_converged();
    // A rollback can replay the effects of the scripts.
    cluster.nodes[0].remove_flag(FORWARD);
    restart(&mut cluster, 0, first_release());
    cluster.assert_converged();
}
