//! Containment: a command that panics costs that command, and an answered one is never undone.

use std::ops::ControlFlow;

use raftkv_replica::{Input, Reload, ReloadError};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::Reply::{self, Integer, Null};
use raftkv_storage::keyspace::command::{EntryHeader, is_discarded};
use raftkv_storage::keyspace::containment::Diagnosis;
use raftkv_storage::keyspace::feed::{Feed, Filter, Position};
use raftkv_storage::keyspace::panics::NOT_EXECUTED;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, pair, upgraded};

use super::dedup::{id, tagged};
use super::scripts::evaluate;

/// Returns a cluster of three in which every node has the bug, and its leader.
fn buggy() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    (cluster.buggy, cluster.sends_snapshots) = (cluster.ids().into_iter().collect(), true);
    (cluster, leader)
}

fn reloads(cluster: &Cluster) -> usize {
    cluster.reloads.values().sum()
}

/// Reads a key on every node, without running the planted bug.
#[track_caller]
fn assert_everywhere(cluster: &mut Cluster, key: &str, value: &Reply) {
    cluster.tick(700);
    cluster.assert_converges();
    cluster.buggy.clear();
    for node in cluster.ids() {
        let mut read = batch(&format!("GET {key}"));
        read.allow_follower_read();
        assert_eq!(cluster.run_batch(node, read), Ok(vec![value.clone()]), "on {node}");
    }
}

#[test]
fn panic_costs_only_its_command_and_one_reload() {
    let (mut cluster, leader) = buggy();
    let before = cluster.submit(leader, "INCR n");
    let request = cluster.submit(leader, "INCR n; INCR panic:changed; INCR n; INCR panic:start");
    let after = cluster.submit(leader, "INCR n");
    cluster.settle();
    assert_eq!(cluster.outcome(before), Some(&Ok(vec![Integer(1)])));
    let replies = vec![Integer(2), NOT_EXECUTED, Integer(3), NOT_EXECUTED];
    assert_eq!(cluster.outcome(request), Some(&Ok(replies)));
    assert_eq!(cluster.outcome(after), Some(&Ok(vec![Integer(4)])));
    for round in 0..20 {
        let replies = cluster.run(leader, &format!("INCRBY panic:changed {round}"));
        assert_eq!(replies, Ok(vec![NOT_EXECUTED]));
    }
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    assert_eq!(cluster.reloads, [(leader, 2)].into(), "one for INCR, and one for INCRBY");
}

/// Returns whether the leader applies a write on a worker's copy of the keyspace.
fn runs_on_a_copy(cluster: &mut Cluster, leader: NodeId, write: &str) -> bool {
    cluster.holds_work = true;
    let request = cluster.submit(leader, write);
    cluster.settle();
    let is_offloaded = cluster.outcome(request).is_none();
    cluster.holds_work = false;
    cluster.settle();
    is_offloaded
}

#[test]
fn other_commands_of_the_entry_stay_on_the_event_loop() {
    let (mut cluster, leader) = buggy();
    let replies = cluster.run(leader, "SET a 1; ZADD panic:changed 1 m; INCR n");
    assert_eq!(replies, Ok(vec![Reply::Ok, NOT_EXECUTED, Integer(1)]));
    assert!(!runs_on_a_copy(&mut cluster, leader, "SET a 2; INCR n"));
    assert!(runs_on_a_copy(&mut cluster, leader, "ZADD z 1 m"));
}

#[test]
fn panic_that_does_not_recur_fails_no_command() {
    let (mut cluster, leader) = buggy();
    // The first panic is on the event loop, and the second on a worker thread.
    for round in 1..=2 {
        Cluster::limit_panics(1);
        let replies = cluster.run(leader, "INCR panic:changed; APPEND k a");
        assert_eq!(replies, Ok(vec![Integer(round), Integer(round)]));
        assert!(!runs_on_a_copy(&mut cluster, leader, "APPEND other a"));
        assert!(runs_on_a_copy(&mut cluster, leader, "INCR n"));
    }
    assert_everywhere(&mut cluster, "panic:changed", &bulk("2"));
    assert_eq!(reloads(&cluster), 1);
}

#[test]
fn fingerprint_has_the_keys_of_a_call_wherever_they_are() {
    let key = |command: &str| {
        let payload = batch(command).into_parts(EntryHeader::new(0, 0)).1.unwrap();
        Diagnosis::of_known((1, &payload), None, |_| true).unwrap().culprits[0].key
    };
    for (call, same_key, other) in [
        ("SET a 1", "SET a 2", "SET b 1"),
        (
            "XREADGROUP GROUP g c STREAMS a >",
            "XREADGROUP GROUP g d COUNT 1 STREAMS a >",
            "XREADGROUP GROUP g c STREAMS b >",
        ),
        ("XGROUP CREATE a g $", "XGROUP create a h 0", "XGROUP CREATE b g $"),
        ("XGROUP DESTROY a g", "XGROUP DESTROY a h", "XGROUP CREATE a g $"),
        ("LMPOP 1 a LEFT", "LMPOP 1 a RIGHT", "LMPOP 1 b LEFT"),
        ("BITOP AND a b", "BITOP OR a b", "BITOP AND c b"),
        ("MSET a 1 b 1", "MSET a 2 b 2", "MSET a 1 c 1"),
        ("PUBLISH c a", "PUBLISH c a", "PUBLISH c b"),
    ] {
        assert_eq!(key(call), key(same_key), "{call}");
        assert_ne!(key(call), key(other), "{call}");
    }
}

#[test]
fn transaction_with_a_panic_is_discarded_whole() {
    // The second adds no data, so its entry has no transaction marker.
    for commands in ["GET k; SET k 2; INCR panic:changed", "DEL k; DEL panic:start"] {
        let (mut cluster, leader) = buggy();
        cluster.run(leader, "SET k 1").unwrap();
        let mut transaction = batch(commands);
        transaction.set_atomic();
        assert!(is_discarded(&cluster.run_batch(leader, transaction).unwrap()), "{commands}");
        assert_everywhere(&mut cluster, "k", &bulk("1"));
    }
}

#[test]
fn retry_of_a_forwarded_request_gets_the_same_error() {
    let (mut cluster, leader) = buggy();
    for attempt in 0..2 {
        let request = tagged("INCR n; INCR panic:changed", id(1, attempt));
        assert_eq!(cluster.run_batch(leader, request), Ok(vec![Integer(1), NOT_EXECUTED]));
        cluster.buggy.clear();
    }
}

#[test]
fn panic_in_a_blocked_call_ends_only_that_wait() {
    let (mut cluster, leader) = buggy();
    let victim = cluster.wait(leader, "BLMOVE panic:changed out LEFT LEFT 0");
    let other = cluster.wait(leader, "BLPOP q 0");
    assert_eq!(cluster.run(leader, "RPUSH q a b"), Ok(vec![Integer(2)]));
    assert_eq!(cluster.outcome(other), Some(&pair("q", "a")));
    assert_eq!(cluster.run(leader, "LMOVE q panic:changed LEFT LEFT"), Ok(vec![bulk("b")]));
    assert_eq!(cluster.outcome(victim), Some(&Ok(vec![NOT_EXECUTED])));
    assert_eq!(
        cluster.run(leader, "LLEN panic:changed; LLEN out"),
        Ok(vec![Integer(1), Integer(0)])
    );
    cluster.assert_converges();
}

#[test]
fn panic_in_the_check_for_a_blocked_client_ends_only_that_wait() {
    let (mut cluster, leader) = buggy();
    let victim = cluster.wait(leader, "BLPOP panic:wait 0");
    assert_eq!(cluster.run(leader, "INCR n"), Ok(vec![Integer(1)]));
    assert_eq!(cluster.outcome(victim), Some(&Ok(vec![NOT_EXECUTED])));
    assert_eq!(reloads(&cluster), 0);
}

#[test]
fn index_build_that_panics_is_retried_ever_more_rarely() {
    let (mut cluster, leader) = buggy();
    (0..3_000).for_each(|key| _ = cluster.submit(leader, &format!("HSET doc:{key} t a")));
    cluster.settle();
    Cluster::break_command("ft.build");
    let before = cluster.replica(leader).applied();
    assert_eq!(cluster.run(leader, "FT.CREATE docs SCHEMA t TEXT"), Ok(vec![Reply::Ok]));
    cluster.tick(1_000);
    let entries = cluster.replica(leader).applied() - before;
    assert!((6..20).contains(&entries), "{entries}");
    assert_eq!(cluster.run(leader, "FT.DROPINDEX docs"), Ok(vec![Reply::Ok]));
}

#[test]
fn reads_dry_runs_estimates_and_scripts_need_no_reload() {
    let (mut cluster, leader) = buggy();
    let (ok, one) = (Reply::Ok, bulk("1"));
    for (commands, replies) in [
        ("SET k 1; GET panic:start; GET k", vec![ok.clone(), NOT_EXECUTED, one.clone()]),
        ("GET k; GET panic:start; GET k", vec![one.clone(), NOT_EXECUTED, one.clone()]),
        ("GET panic:start; SET k 1", vec![NOT_EXECUTED, ok]),
        ("KEYS panic:start", vec![NOT_EXECUTED]),
        ("LPOP panic:start", vec![NOT_EXECUTED]),
        ("APPEND panic:estimate abc", vec![Integer(3)]),
    ] {
        assert_eq!(cluster.run(leader, commands), Ok(replies), "{commands}");
    }
    let request = cluster.submit(leader, "INCR n; EVAL s 0 INCR n | INCR panic:changed; INCR n");
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Integer(1), NOT_EXECUTED, Integer(2)])));
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    assert_eq!(reloads(&cluster), 0);
}

#[test]
fn script_behind_a_panicking_entry_waits_for_its_skip() {
    let (mut cluster, leader) = buggy();
    cluster.submit(leader, "INCR n; INCR panic:changed");
    let script = cluster.submit(leader, "EVAL s 0 INCR n");
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(script), None);
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(script), Some(&Ok(vec![Integer(2)])));
}

#[test]
fn script_that_saw_a_skipped_write_is_not_executed() {
    let (mut cluster, leader) = upgraded();
    cluster.submit(leader, "INCR panic:changed");
    let scripts = ["COPY panic:changed k", "GET panic:changed"].map(|it| format!("EVAL s 0 {it}"));
    let [writer, reader] = scripts.map(|script| cluster.submit(leader, &script));
    let work = cluster.start_scripts(leader).unwrap();
    let done = work.run(&mut raftkv_test_support::keyspace::interpreter::Steps, |_, _| false);
    cluster.replica(leader).finish_scripts(done);
    cluster.buggy.insert(leader);
    cluster.settle();
    assert_eq!(cluster.outcome(writer), Some(&Ok(vec![NOT_EXECUTED])));
    assert!(cluster.outcome(reader).unwrap().is_err());
    assert_everywhere(&mut cluster, "k", &Null);
}

#[test]
fn node_that_was_down_skips_a_command_that_works_for_it() {
    let (mut cluster, leader) = buggy();
    let away = cluster.others(leader)[0];
    cluster.buggy.remove(&away);
    cluster.cut_off.insert(away);
    assert_eq!(cluster.run(leader, "INCR panic:changed"), Ok(vec![NOT_EXECUTED]));
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    assert_eq!(cluster.reloads, [(leader, 1)].into());
}

#[test]
fn followers_that_panic_get_a_snapshot_and_the_leader_then_refuses_the_command() {
    let (mut cluster, leader) = buggy();
    cluster.buggy.remove(&leader);
    assert_eq!(cluster.run(leader, "INCR panic:changed"), Ok(vec![Integer(1)]));
    cluster.tick(50);
    assert_eq!(
        cluster.run(leader, "INCR panic:changed; INCR n"),
        Ok(vec![NOT_EXECUTED, Integer(1)])
    );
    assert_everywhere(&mut cluster, "panic:changed", &bulk("1"));
    assert_eq!(reloads(&cluster), 2);
}

/// A follower cannot reload past a snapshot that it has only in memory. If each panic dropped its
/// keys again, it would never name the command, and would stay halted and unable to lead.
#[test]
fn followers_that_cannot_reload_still_make_the_leader_refuse_the_command() {
    let (mut cluster, leader) = buggy();
    cluster.buggy.remove(&leader);
    cluster.held_reloads = Some(Vec::new());
    assert_eq!(cluster.run(leader, "INCR panic:changed"), Ok(vec![Integer(1)]));
    cluster.tick(20);
    let jobs = cluster.held_reloads.take().unwrap();
    assert_eq!(jobs.len(), 2);
    for (follower, job) in cluster.others(leader).into_iter().zip(jobs) {
        let failed = job.finish(Err(ReloadError::Unreachable));
        cluster.replica(follower).handle(Input::Reloaded(Box::new(failed)));
    }
    for reply in [Integer(2), NOT_EXECUTED] {
        cluster.tick(300);
        assert_eq!(cluster.run(leader, "INCR panic:changed"), Ok(vec![reply]));
    }
    assert_everywhere(&mut cluster, "panic:changed", &bulk("2"));
    assert_eq!(reloads(&cluster), 0);
}

#[test]
fn one_follower_that_panics_makes_the_leader_refuse_nothing() {
    let (mut cluster, leader) = buggy();
    cluster.buggy = [cluster.others(leader)[0]].into();
    for count in 1..=3 {
        assert_eq!(cluster.run(leader, "INCR panic:changed"), Ok(vec![Integer(count)]));
        cluster.tick(50);
    }
    assert_everywhere(&mut cluster, "panic:changed", &bulk("3"));
}

/// Returns a cluster whose only sound node has answered an increment and was then cut off, that
/// node, and the index of the entry.
fn answered_by_absent_leader() -> (Cluster, NodeId, u64) {
    let (mut cluster, old) = buggy();
    cluster.buggy.remove(&old);
    assert_eq!(cluster.run(old, "INCR panic:changed"), Ok(vec![Integer(1)]));
    let index = cluster.replica(old).applied();
    cluster.cut_off.insert(old);
    cluster.tick(1_000);
    for node in cluster.others(old) {
        assert_eq!(cluster.replica(node).halted_at(), Some(index));
    }
    (cluster, old, index)
}

#[test]
fn majority_that_panics_waits_for_the_leader_that_has_answered() {
    let (mut cluster, _, index) = answered_by_absent_leader();
    let new = cluster.elect();
    let alarms = cluster.replica(new).health().alarms;
    let alarm = alarms.iter().find(|alarm| alarm.code == "apply_halted").unwrap();
    assert!(alarm.message.contains(&format!("skip-entry {index}")), "{alarm:?}");
    assert!(alarm.message.contains("incr") && !alarm.message.contains("panic:"), "{alarm:?}");
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &bulk("1"));
}

#[test]
fn operator_can_skip_only_the_entry_that_no_reachable_node_has_applied() {
    let (mut cluster, old, index) = answered_by_absent_leader();
    let new = cluster.elect();
    let refusal = cluster.administer(new, AdminAction::SkipEntry(index + 1)).unwrap_err();
    assert!(refusal.contains(&format!("is {index}, not")), "{refusal}");
    assert_eq!(cluster.administer(new, AdminAction::SkipEntry(index)), Ok(index as i64));
    assert!(cluster.administer(new, AdminAction::SkipEntry(index)).is_err());
    // The old leader has the write, and must give it up.
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    assert_eq!(cluster.reloads[&old], 1);

    let (mut cluster, old, index) = answered_by_absent_leader();
    let new = cluster.elect();
    cluster.cut_off.clear();
    let refusal = cluster.administer(new, AdminAction::SkipEntry(index)).unwrap_err();
    assert!(refusal.contains(&format!("node {old} has applied")), "{refusal}");
}

#[test]
fn leader_that_cannot_reload_hands_over_to_a_voter_that_can_skip() {
    let (mut cluster, old) = buggy();
    let [intact, lost] = cluster.others(old)[..] else { panic!("there are three nodes") };
    cluster.buggy.remove(&old);
    cluster.cut_off.insert(lost);
    assert_eq!(cluster.run(old, "INCR panic:changed"), Ok(vec![Integer(1)]));
    let index = cluster.replica(old).applied();
    cluster.cut_off = [old].into();
    // The first of the two fails as the leader, and hands over to the second.
    let mut failures = 0;
    for _ in 0..1_000 {
        cluster.held_reloads = Some(Vec::new());
        cluster.tick(1);
        let has_failed = cluster.replica(intact).report().apply.is_halted;
        for job in cluster.held_reloads.take().unwrap() {
            if has_failed {
                let failed = job.finish(Err(ReloadError::Unreachable));
                cluster.replica(lost).handle(Input::Reloaded(Box::new(failed)));
                failures += 1;
            } else {
                cluster.reload(intact, job);
            }
        }
    }
    assert_eq!(failures, 1);
    let leader = cluster.elect();
    assert_eq!(cluster.administer(leader, AdminAction::SkipEntry(index)), Ok(index as i64));
}

#[test]
fn watch_ends_on_a_node_that_gives_up_a_write() {
    let (mut cluster, old, index) = answered_by_absent_leader();
    let (mut feed, key) = (Feed::new(1 << 20), Default::default());
    cluster.replica(old).record_feed(1 << 20);
    let publish = |cluster: &mut Cluster, feed: &mut Feed| {
        let (recorder, revision) = cluster.replica(old).feed();
        feed.publish(recorder, revision, drop);
        revision
    };
    let seen = Position::end_of(publish(&mut cluster, &mut feed));
    let watcher = feed.add(Filter { db: DbIndex::ZERO, key, is_prefix: true }, seen);
    let new = cluster.elect();
    cluster.administer(new, AdminAction::SkipEntry(index)).unwrap();
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    publish(&mut cluster, &mut feed);
    assert!(feed.read(watcher, |_| ControlFlow::Continue(())).is_err());
}

#[test]
fn next_leader_skips_once_the_old_one_is_its_witness() {
    let (mut cluster, old) = buggy();
    cluster.holds_work = true;
    let request = cluster.submit(old, "INCR panic:changed");
    cluster.settle();
    cluster.cut_off.insert(old);
    cluster.holds_work = false;
    cluster.tick(1_000);
    let new = cluster.elect();
    assert!(cluster.replica(new).halted_at().is_some(), "the old leader may have answered");
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &Null);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![NOT_EXECUTED])));
}

/// Returns a cluster whose leader is loading its data after a panic, that leader, and its job.
fn reloading_leader() -> (Cluster, NodeId, Reload) {
    let (mut cluster, leader) = buggy();
    cluster.held_reloads = Some(Vec::new());
    cluster.submit(leader, "INCR n; INCR panic:changed");
    cluster.tick(5);
    let job = cluster.held_reloads.take().unwrap().remove(0);
    (cluster, leader, job)
}

#[test]
fn leader_that_is_lost_during_its_reload_needs_no_operator() {
    let (mut cluster, old, job) = reloading_leader();
    cluster.cut_off.insert(old);
    cluster.tick(1_000);
    let new = cluster.elect();
    assert_eq!(cluster.run(new, "GET n; EXISTS panic:changed"), Ok(vec![bulk("1"), Integer(0)]));
    // The old leader knows that the entry is committed, and could now apply it.
    cluster.buggy.remove(&old);
    let index = job.through.index + 1;
    cluster.reload(old, job);
    cluster.tick(50);
    assert_eq!(cluster.replica(old).halted_at(), Some(index));
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &Null);
}

#[test]
fn hold_that_has_ended_is_no_witness() {
    let (mut cluster, old, job) = reloading_leader();
    cluster.buggy.remove(&old);
    cluster.reload(old, job);
    assert_eq!(cluster.run(old, "GET panic:changed"), Ok(vec![bulk("1")]));
    cluster.cut_off.insert(old);
    cluster.tick(1_000);
    let new = cluster.elect();
    assert!(cluster.replica(new).halted_at().is_some(), "the old leader has answered");
    cluster.cut_off.clear();
    assert_everywhere(&mut cluster, "panic:changed", &bulk("1"));
}

#[test]
fn follower_is_not_told_of_a_commit_before_the_leader_has_applied_it() {
    let (mut cluster, leader) = upgraded();
    cluster.holds_work = true;
    let members: String = (0..40_000).map(|number| format!(" {number}")).collect();
    cluster.submit(leader, &format!("SADD big{members}"));
    cluster.tick(20);
    let index = cluster.replica(leader).raft().committed();
    assert_eq!(cluster.replica(leader).applied(), index - 1);
    for follower in cluster.others(leader) {
        let mut read = batch("SCARD big");
        read.allow_follower_read();
        cluster.submit_batch(follower, read);
        cluster.tick(5);
        assert_eq!(cluster.replica(follower).raft().committed(), index - 1);
    }
    cluster.holds_work = false;
    cluster.assert_converges();
}

#[test]
fn one_skip_by_the_operator_covers_the_other_commands_of_the_lost_leader() {
    let (mut cluster, old) = buggy();
    cluster.holds_work = true;
    let index = cluster.replica(old).applied() + 1;
    (0..3).for_each(|_| _ = cluster.submit(old, "INCR panic:changed; INCR n"));
    cluster.tick(10);
    cluster.cut_off.insert(old);
    cluster.work.clear();
    cluster.holds_work = false;
    cluster.tick(1_000);
    let new = cluster.elect();
    assert_eq!(cluster.administer(new, AdminAction::SkipEntry(index)), Ok(index as i64));
    assert_eq!(cluster.run(new, "GET n; EXISTS panic:changed"), Ok(vec![bulk("3"), Integer(0)]));
}
