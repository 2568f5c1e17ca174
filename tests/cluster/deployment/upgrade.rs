//! Compatibility with the released version: its data, rolling upgrade, and rollback.
//!
//! ```text
//! RAFTKV_RELEASED=$(.ci/build-released) cargo test --test cluster -- --ignored
//! ```

use std::process::Command;
use std::time::Duration;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, FORWARD, Host, Node, program, run_to_end, wait_for};

use super::{compact, status, wait_until_silent};

const MIX: Mix =
    Mix { resp: 2, http: 1, pipeline: 4, ballast: 0, pause: Duration::from_millis(10) };

/// A write and a read for each kind of state. `@` stands for a key prefix.
const DATA: [(&str, &str); 13] = [
    ("SET @string text EX 100000", "GET @string"),
    ("APPEND @string more", "PEXPIRETIME @string"),
    ("INCRBYFLOAT @number 1.5", "GET @number"),
    ("HSET @hash a 1 b 2", "HGETALL @hash"),
    ("EXPIRE @hash 200000", "PEXPIRETIME @hash"),
    ("RPUSH @list a b c", "LRANGE @list 0 -1"),
    ("SADD @set a b 3", "SMEMBERS @set"),
    ("ZADD @zset 1.5 a 2 b", "ZRANGE @zset 0 -1 WITHSCORES"),
    ("XADD @stream * f v", "XRANGE @stream - +"),
    ("XGROUP CREATE @stream group 0", "XINFO GROUPS @stream"),
    ("SETBIT @bitmap 1000 1", "BITPOS @bitmap 1"),
    ("PFADD @hll a b c", "PFCOUNT @hll"),
    ("GEOADD @geo 13.4 52.5 berlin", "GEOHASH @geo berlin"),
];

fn released() -> String {
    std::env::var("RAFTKV_RELEASED").expect("set RAFTKV_RELEASED=$(.ci/build-released)")
}

fn start(programs: &[String]) -> Cluster {
    let hosts = vec![Host::default(); programs.len()];
    let mut cluster = Cluster::on(hosts, tempfile::tempdir().unwrap());
    cluster.connect_directly(&["--snapshot-log-bytes=262144", "--election-timeout-ms=1000"]);
    for (node, program) in cluster.nodes.iter_mut().zip(programs) {
        node.program.clone_from(program);
    }
    cluster.start_all();
    cluster.leader();
    cluster.assert_converged();
    cluster
}

/// Restarts a node with this program, and waits until it has caught up.
fn restart(cluster: &mut Cluster, at: usize, program: String) {
    let node = &mut cluster.nodes[at];
    assert!(!node.is_running() || node.stop().success());
    node.program = program;
    node.start();
    let index = status(&cluster.nodes[cluster.leader()], "applied_index");
    wait_for("catch-up", || (status(&cluster.nodes[at], "applied_index") >= index).then_some(()));
}

/// Restarts a node so far behind that the leader has to send it a snapshot.
fn restart_from_snapshot(cluster: &mut Cluster, at: usize, program: String) {
    assert!(cluster.nodes[at].stop().success());
    let leader = &cluster.nodes[cluster.leader()];
    wait_until_silent(leader);
    compact(leader);
    restart(cluster, at, program);
    let log = || cluster.nodes[at].log_of_this_run();
    wait_for("an installed snapshot", || log().contains("installed snapshot").then_some(()));
}

/// Runs `raftkv cluster ACTION`. The error is what it printed.
fn admin(node: &Node, action: &str) -> Result<(), String> {
    let endpoint = format!("http://127.0.0.1:{}", node.http);
    let output =
        run_to_end(Command::new(program()).args(["cluster", action, "--endpoint", &endpoint]));
    output.status.success().then_some(()).ok_or(String::from_utf8_lossy(&output.stderr).into())
}

fn assert_upgrade_is_refused(cluster: &Cluster, asked: usize, culprit: &str) {
    wait_for("a refusal that names the member", || {
        let error = admin(&cluster.nodes[asked], "upgrade").unwrap_err();
        error.split(|c: char| !c.is_alphanumeric()).any(|word| word == culprit).then_some(())
    });
    assert_eq!(status(&cluster.nodes[asked], "feature_level"), 1);
}

fn assert_released_version_refuses(node: &mut Node) {
    assert!(node.stop().success());
    node.program = released();
    let output = run_to_end(node.command());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("written by another version"), "{error}");
    node.program = program();
}

fn call(node: &Node, prefix: &str, line: &str) -> Value {
    let line = line.replace('@', prefix);
    let reply = node.resp().call(&line.split(' ').collect::<Vec<_>>()).unwrap();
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

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn released_data_directory_opens_whole() {
    let mut cluster = start(&[released()]);
    let write = |node: &Node, prefix| DATA.map(|(write, _)| call(node, prefix, write));
    let read = |node: &Node| {
        ["snapshot:", "log:"].map(|prefix| DATA.map(|(_, read)| call(node, prefix, read)))
    };
    let node = &mut cluster.nodes[0];
    write(node, "snapshot:");
    compact(node);
    write(node, "log:");
    use_locks(node, "log:");
    let (data, (index, digest)) = (read(node), node.digest().unwrap());
    for program in [program(), released(), program()] {
        node.kill();
        node.program = program;
        node.start();
        let replayed = wait_for("replay", || node.digest().filter(|state| state.0 > index));
        assert_eq!((&replayed.1, &read(node)), (&digest, &data));
        assert_locks_were_used(node, "log:");
    }
    admin(node, "upgrade").unwrap();
    assert_released_version_refuses(node);
    node.start();
    assert_eq!(read(&cluster.nodes[cluster.leader()]), data);
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn rolling_upgrade_and_rollback_under_load_lose_nothing() {
    let mut cluster = start(&[released(), released(), released()]);
    let load = Load::start(&cluster, MIX);
    // The released version leads, and sends a snapshot to the new one.
    restart_from_snapshot(&mut cluster, 0, program());
    restart(&mut cluster, 1, program());
    load.wait_for_progress();
    assert_upgrade_is_refused(&cluster, 0, "C");
    restart(&mut cluster, 2, program());
    // A is rolled back. The new version leads, and sends a snapshot to the released one.
    restart_from_snapshot(&mut cluster, 0, released());
    load.wait_for_progress();
    assert_upgrade_is_refused(&cluster, 1, "A");
    restart(&mut cluster, 0, program());
    cluster.nodes[1].kill();
    assert_upgrade_is_refused(&cluster, 0, "B");
    restart(&mut cluster, 1, program());

    let leader = &cluster.nodes[cluster.leader()];
    let refusal = admin(leader, "reset-clock").unwrap_err();
    assert!(refusal.contains("raftkv cluster upgrade"), "{refusal}");
    let refusal = leader.resp().call(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    assert!(refusal.text().unwrap().contains("raftkv cluster upgrade"), "{refusal:?}");
    wait_for("the upgrade", || admin(&cluster.nodes[cluster.follower()], "upgrade").ok());
    for node in &cluster.nodes {
        wait_for("the latest feature level", || {
            (status(node, "feature_level") == u64::from(FeatureLevel::LATEST.0)).then_some(())
        });
    }
    call(&cluster.nodes[cluster.leader()], "", "CONFIG SET maxmemory 100mb");
    load.wait_for_progress();
    let ledger = load.stop();

    // An empty node learns of the level from a snapshot alone.
    cluster.nodes[2].kill();
    compact(&cluster.nodes[cluster.leader()]);
    std::fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    restart(&mut cluster, 2, program());
    wait_for("recovery", || (cluster.nodes[2].status()?["recovering"] == false).then_some(()));
    // A repair rewrites IDENTITY, and must not lower the format.
    cluster.nodes[1].kill();
    std::fs::write(cluster.nodes[1].data_dir.join("IDENTITY"), "damaged").unwrap();
    cluster.nodes[1].add_flag("--repair");
    restart(&mut cluster, 1, program());
    cluster.nodes[1].remove_flag("--repair");
    cluster.nodes.iter_mut().for_each(assert_released_version_refuses);
    cluster.start_all();
    ledger.check(&cluster);
    cluster.assert_converged();
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn cluster_founded_by_mixed_versions_starts_at_level_1() {
    for second in [program(), released()] {
        let mut cluster = start(&[program(), second, released()]);
        assert!(admin(&cluster.nodes[0], "upgrade").unwrap_err().contains("too old"));
        assert_eq!(status(&cluster.nodes[0], "feature_level"), 1);
        restart(&mut cluster, 0, released());
        cluster.assert_converged();
    }
}

#[test]
#[ignore = "needs RAFTKV_RELEASED"]
fn scripts_and_forwarding_work_beside_released_nodes() {
    let mut cluster = start(&[released(), released(), released()]);
    use_locks(&cluster.nodes[cluster.leader()], "old:");
    cluster.nodes[0].add_flag(FORWARD);
    restart(&mut cluster, 0, program());
    // A released leader accepts no forwarded writes.
    let reply = cluster.nodes[0].resp().call(&["SET", "k", "v"]).unwrap();
    assert!(reply.text().unwrap().starts_with("CLUSTERDOWN"), "{reply:?}");

    cluster.nodes[1].add_flag("--priority=1");
    restart(&mut cluster, 1, program());
    // The released version ignores priorities.
    restart(&mut cluster, 2, released());
    wait_for("B to lead", || cluster.nodes[1].leads().then_some(()));
    for node in &cluster.nodes[..2] {
        assert_eq!(status(node, "feature_level"), 1);
        assert_locks_were_used(node, "old:");
        use_locks(node, &node.id);
        let sha = call(node, "", "SCRIPT LOAD return(redis.call('RPUSH',KEYS[1],math.random(),2))");
        let evalsha = format!("EVALSHA {} 1 @list", sha.text().unwrap());
        assert_eq!(call(node, &node.id, &evalsha), Value::Integer(2));
    }
    cluster.assert_converged();
    // A rollback can replay the effects of the scripts.
    cluster.nodes[0].remove_flag(FORWARD);
    restart(&mut cluster, 0, released());
    cluster.assert_converged();
}
