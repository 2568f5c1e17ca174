//! Reads of keys whose deadline has passed while the log does not advance.

use raftkv_replica::{Input, RequestId, ScriptWork};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, batch, bulk, upgraded};

fn is_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"TRYAGAIN"))
}

/// Starts a script job, which stops the log until [`resume`].
fn stall(cluster: &mut Cluster, leader: NodeId) -> Box<ScriptWork> {
    cluster.submit(leader, "EVAL slow 0");
    cluster.start_scripts(leader).unwrap()
}

fn resume(cluster: &mut Cluster, leader: NodeId) {
    cluster.replica(leader).handle(Input::ScriptsAbandoned);
    cluster.tick(10);
}

/// Returns a stalled cluster in which `login`, `doc:old` and the hash field `code` are overdue.
fn stalled() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    for commands in [
        "SET login ada PX 100; SET config on; SET later on PX 60000; RPUSH names login",
        "HSET user name ada code 7; HPEXPIRE user 100 FIELDS 1 code",
        "FT.CREATE docs PREFIX 1 doc: SCHEMA t TEXT",
        "FT.CREATE notes PREFIX 1 note: SCHEMA t TEXT",
        "HSET doc:old t text; PEXPIRE doc:old 100",
    ] {
        cluster.run(leader, commands).unwrap();
    }
    stall(&mut cluster, leader);
    cluster.tick(30);
    (cluster, leader)
}

fn read(cluster: &mut Cluster, at: NodeId, commands: &str) -> RequestId {
    let mut batch = batch(commands);
    batch.allow_follower_read();
    let request = cluster.submit_batch(at, batch);
    cluster.settle();
    request
}

#[test]
fn read_of_an_overdue_key_or_field_waits_for_its_expiry() {
    let (mut cluster, leader) = stalled();
    let mut held = Vec::new();
    for at in cluster.ids() {
        for command in [
            "GET login",
            "MGET config login",
            "TTL login",
            "HGET user code",
            "HGETALL user",
            "KEYS log*",
            "SCAN 0 COUNT 100",
            "SORT_RO names ALPHA GET *",
            "FT.SEARCH docs text",
        ] {
            let request = read(&mut cluster, at, command);
            assert_eq!(cluster.outcome(request), None, "{command}");
            held.push((command, request));
        }
    }
    resume(&mut cluster, leader);
    assert_eq!(cluster.run(leader, "GET login"), Ok(vec![Reply::Null]));
    for (command, request) in held {
        let expected = cluster.run(leader, command);
        assert_eq!(cluster.outcome(request), Some(&expected), "{command}");
    }
}

#[test]
fn other_reads_go_on_beside_a_held_read() {
    let (mut cluster, _) = stalled();
    for at in cluster.ids() {
        read(&mut cluster, at, "GET login");
        for command in [
            "GET config",
            "GET later",
            "GET missing",
            "SELECT 1; GET login",
            "HGET user name",
            "KEYS con*",
            "SCAN 0 MATCH con* COUNT 100",
            "DBSIZE",
            "FT.SEARCH notes text",
        ] {
            let request = read(&mut cluster, at, command);
            assert!(matches!(cluster.outcome(request), Some(Ok(_))), "{command}");
        }
    }
}

#[test]
fn reads_are_refused_at_once_after_one_has_timed_out() {
    let (mut cluster, leader) = stalled();
    let first = read(&mut cluster, leader, "GET login");
    cluster.tick(490);
    assert_eq!(cluster.outcome(first), None);
    cluster.tick(20);
    assert!(is_refusal(&cluster.outcome(first).unwrap().as_ref().unwrap()[0]));
    let commands = "GET config; GET login; HGET user name; HGET user code";
    let replies = cluster.run(leader, commands).unwrap();
    assert_eq!([&replies[0], &replies[2]], [&bulk("on"), &bulk("ada")]);
    assert!(is_refusal(&replies[1]) && is_refusal(&replies[3]));
    let mut transaction = batch(commands);
    transaction.set_atomic();
    assert_eq!(cluster.run_batch(leader, transaction), Err(Error::Unavailable(Unavailable::Busy)));

    // A later stall has a new timeout.
    resume(&mut cluster, leader);
    cluster.run(leader, "SET login ada PX 100").unwrap();
    stall(&mut cluster, leader);
    cluster.tick(30);
    let later = read(&mut cluster, leader, "GET login");
    assert_eq!(cluster.outcome(later), None);
}

#[test]
fn read_before_a_write_in_one_batch_does_not_see_an_overdue_key() {
    let (mut cluster, leader) = stalled();
    let request = cluster.submit(leader, "GET login; SET config off");
    resume(&mut cluster, leader);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::Null, Reply::Ok])));
}

#[test]
fn held_read_is_redirected_when_the_leader_is_lost() {
    let (mut cluster, leader) = stalled();
    let request = read(&mut cluster, leader, "GET login");
    cluster.cut_off.insert(leader);
    cluster.tick(200);
    assert_eq!(cluster.outcome(request), Some(&Err(Error::NoLeader)));
}

/// The follower has not applied the key when the reads arrive, so it lets the second one follow.
#[test]
fn pipelined_read_does_not_overtake_a_held_read() {
    let (mut cluster, leader) = upgraded();
    let follower = cluster.others(leader)[0];
    cluster.run(leader, "SET login ada PX 10; SET config on").unwrap();
    cluster.cut_off.insert(follower);
    stall(&mut cluster, leader);
    cluster.tick(15);
    let position = Position::Read(cluster.replica(leader).raft().term(), 0);
    let reads = [("GET login", None), ("GET config", Some(position))].map(|(command, after)| {
        let mut batch = batch(command);
        batch.allow_follower_read();
        batch.follow(after);
        cluster.submit_batch(follower, batch)
    });
    cluster.cut_off.clear();
    cluster.tick(30);
    assert_eq!(reads.map(|read| cluster.outcome(read)), [None, None]);
    resume(&mut cluster, leader);
    assert_eq!(cluster.outcome(reads[0]), Some(&Ok(vec![Reply::Null])));
    assert_eq!(cluster.outcome(reads[1]), Some(&Ok(vec![bulk("on")])));
}
