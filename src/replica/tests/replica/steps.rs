//! Joined batches: where the leader ends them, and what each step sees.

use raftkv_storage::keyspace::Reply::{self, Integer, Null};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, Step, StepKind, decode};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::watch;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::{NodeId, Payload};
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, pair, upgraded};
use raftkv_test_support::keyspace::interpreter::Steps;

use super::dedup::id;
use super::scripts::evaluate;

/// Joins batches. `MULTI` before the commands makes one a transaction.
pub(super) fn joined(steps: &[&str]) -> Batch {
    let step = |commands: &&str| {
        let mut step = batch(commands.trim_start_matches("MULTI "));
        if commands.starts_with("MULTI ") {
            step.set_atomic();
        }
        let is_attempt = commands.starts_with("BLPOP");
        Step::new(step, if is_attempt { StepKind::Attempt } else { StepKind::Commands })
    };
    Batch::join(steps.iter().map(step).collect())
}

/// Runs steps that are expected to stay joined. They must take one log entry.
fn run_joined(cluster: &mut Cluster, leader: NodeId, steps: &[&str]) -> Vec<Reply> {
    let before = cluster.replica(leader).raft().last().index;
    let request = cluster.submit_batch(leader, joined(steps));
    evaluate(cluster, leader);
    assert_eq!(cluster.replica(leader).raft().last().index, before + 1);
    cluster.outcome(request).unwrap().clone().unwrap()
}

#[test]
fn steps_share_an_entry_and_end_at_a_blocking_command_without_data() {
    let (mut cluster, leader) = upgraded();
    let steps = ["GET n", "MULTI INCR n; INCR n", "GET n", "BLPOP q 0", "INCR n"];
    let replies = run_joined(&mut cluster, leader, &steps);
    assert_eq!(replies, [Null, Integer(1), Integer(2), bulk("2"), Reply::NullArray]);
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("2")]));
    cluster.assert_converges();
}

#[test]
fn leading_attempt_without_data_needs_no_entry() {
    let (mut cluster, leader) = upgraded();
    let last = cluster.replica(leader).raft().last();
    let outcome = cluster.run_batch(leader, joined(&["BLPOP q 0", "INCR n", "INCR n"]));
    assert_eq!(outcome, Ok(vec![Reply::NullArray]));
    assert_eq!(cluster.replica(leader).raft().last(), last);
}

#[test]
fn expensive_step_is_left_for_the_next_request() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, &format!("RPUSH long{}", " x".repeat(10_000))).unwrap();
    cluster.run(leader, &format!("RPUSH long{}", " x".repeat(10_000))).unwrap();
    let steps = ["INCR n", "MULTI INCR n", "LRANGE long 0 -1", "INCR n"];
    assert_eq!(run_joined(&mut cluster, leader, &steps), [Integer(1), Integer(2)]);
}

#[test]
fn blocked_clients_are_served_between_the_steps() {
    let (mut cluster, leader) = upgraded();
    let blocked = ["BLMOVE q r LEFT LEFT 0", "BLPOP r 0", "BLPOP q 0", "BLPOP q 0"]
        .map(|command| cluster.wait(leader, command));
    let steps =
        ["EVAL s 0 RPUSH q a", "MULTI RPUSH q x; LPOP q", "RPUSH q b; LPOP q", "EVAL s 0 DEL q"];
    let replies = run_joined(&mut cluster, leader, &steps);
    assert_eq!(replies, [Integer(1), Integer(1), bulk("x"), Integer(1), Null, Integer(0)]);
    let expected = [Some(Ok(vec![bulk("a")])), Some(pair("r", "a")), Some(pair("q", "b")), None];
    assert_eq!(blocked.map(|request| cluster.outcome(request).cloned()), expected);
    cluster.assert_converges();
}

#[test]
fn client_served_on_a_fork_pops_once_despite_a_rollback_and_a_retry() {
    let (mut cluster, leader) = upgraded();
    let blocked = cluster.block(leader, "BLPOP q 0", 0, Some(id(1, 0)));
    cluster.settle();
    let steps = ["RPUSH q a b", "EVAL s 0 DEL q | ABORT", "LLEN q"];
    assert_eq!(run_joined(&mut cluster, leader, &steps)[2], Integer(1));
    let retry = cluster.block(leader, "BLPOP q 0", 0, Some(id(1, 1)));
    cluster.assert_converges();
    assert_eq!([blocked, retry].map(|it| cluster.outcome(it)), [Some(&pair("q", "a")); 2]);
    assert_eq!(cluster.run(leader, "LLEN q"), Ok(vec![Integer(1)]));
}

#[test]
fn timeout_during_a_job_loses_no_element() {
    let (mut cluster, leader) = upgraded();
    let blocked = [(); 2].map(|()| cluster.wait(leader, "BLPOP q 0"));
    cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI INCR n"]));
    let work = cluster.start_scripts(leader).unwrap();
    blocked.iter().for_each(|request| cluster.replica(leader).stop_waiting(*request));
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    cluster.settle();
    assert_eq!(cluster.outcome(blocked[0]), Some(&pair("q", "a")));
    assert_eq!(cluster.outcome(blocked[1]), Some(&Ok(vec![Reply::NullArray])));
}

#[test]
fn client_that_left_during_an_abandoned_job_gets_no_later_push() {
    let (mut cluster, leader) = upgraded();
    let blocked = cluster.wait(leader, "BLPOP q 0");
    cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI INCR n"]));
    let _stuck = cluster.start_scripts(leader).unwrap();
    cluster.replica(leader).stop_waiting(blocked);
    cluster.submit(leader, "RPUSH q b");
    cluster.replica(leader).abandon_scripts();
    cluster.settle();
    assert_eq!(cluster.outcome(blocked), Some(&Ok(vec![Reply::NullArray])));
    assert_eq!(cluster.run(leader, "LPOP q"), Ok(vec![bulk("b")]));
}

#[test]
fn client_served_on_the_fork_of_a_deposed_leader_is_not_done() {
    let (mut cluster, old) = upgraded();
    let blocked = cluster.wait(old, "BLPOP q 0");
    cluster.submit_batch(old, joined(&["RPUSH q a", "MULTI INCR n"]));
    let done = cluster.start_scripts(old).unwrap().run(&mut Steps, |_, _| false);
    cluster.cut_off.insert(old);
    cluster.tick(100);
    cluster.replica(old).finish_scripts(done);
    cluster.settle();
    assert_eq!(cluster.outcome(blocked), Some(&Err(Error::NoLeader)));
    assert!(!cluster.replica(old).has_blocked_clients());
}

#[test]
fn pipeline_does_not_overtake_a_client_whose_attempt_failed_while_it_was_queued() {
    let (mut cluster, leader) = upgraded();
    let blocked = cluster.wait(leader, "BLPOP q 0");
    let mut transaction = batch("RPUSH q x; LPOP q");
    transaction.set_atomic();
    cluster.submit_batch(leader, transaction);
    let pipeline = cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI LPOP q"]));
    cluster.settle();
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(pipeline), Some(&Ok(vec![Integer(1), Null])));
    assert_eq!(cluster.outcome(blocked), Some(&pair("q", "a")));
}

#[test]
fn large_pop_is_offloaded_despite_a_rollback() {
    let (mut cluster, leader) = upgraded();
    let blocked = cluster.wait(leader, "BLMPOP 0 1 q LEFT COUNT 1000000");
    for _ in 0..20 {
        cluster.run(leader, &format!("RPUSH long{}", " x".repeat(10_000))).unwrap();
    }
    cluster.holds_work = true;
    cluster.submit_batch(leader, joined(&["RENAME long q", "EVAL s 0 INCR n | ABORT"]));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.work[&leader].len(), 1);
    cluster.finish(leader);
    cluster.settle();
    assert!(cluster.outcome(blocked).is_some());
}

#[test]
fn large_reply_to_a_blocked_client_ends_the_job() {
    let (mut cluster, leader) = upgraded();
    cluster.wait(leader, "BLPOP q 0");
    cluster.wait(leader, "BLMPOP 0 1 r LEFT COUNT 10");
    for _ in 0..10 {
        cluster.run(leader, &format!("RPUSH large {}", "x".repeat(500_000))).unwrap();
    }
    cluster.submit_batch(leader, joined(&["RENAME large r", "MULTI INCR n"]));
    let next = cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI INCR n"]));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(next), None);
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(next), Some(&Ok(vec![Integer(1), Integer(2)])));
}

#[test]
fn memory_limit_refuses_a_transaction_and_not_its_neighbours() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "MSET a 1 b 2 c 3").unwrap();
    cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(1)).batch()).unwrap();
    let replies = run_joined(&mut cluster, leader, &["DEL a", "MULTI DEL b; SET d 4", "DEL c"]);
    let refused = TRANSACTION_OUT_OF_MEMORY;
    assert_eq!(replies, [Integer(1), refused.clone(), refused, Integer(1)]);
    assert_eq!(cluster.run(leader, "EXISTS a b c d"), Ok(vec![Integer(1)]));
}

#[test]
fn large_replies_are_not_logged_and_a_retry_still_gets_them() {
    let (mut cluster, old) = upgraded();
    let members: String = (0..500).map(|number| format!(" member{number}")).collect();
    cluster.run(old, &format!("SETRANGE page 100000 x; SADD set{members}")).unwrap();
    let mut request = joined(&[
        "GET page; INCR n; SRANDMEMBER set 200; SRANDMEMBER set 200",
        "EVAL s 0 DEL page | ABORT",
        "MULTI SPOP set 200; APPEND page y; GET page; EVAL s 0 INCR n",
        "SELECT 1; GET page; SELECT 0; GETDEL page; SMEMBERS set",
    ]);
    request.set_dedup_id(id(1, 0));
    let first = cluster.submit_batch(old, request.clone());
    evaluate(&mut cluster, old);
    let replies = cluster.outcome(first).unwrap().clone().unwrap();
    assert_eq!(replies.len(), request.len());
    let bytes = cluster.logs[&old].last().unwrap().payload.size();
    assert!(bytes < 500, "{bytes}");

    cluster.cut_off.insert(old);
    let new = cluster.elect();
    request.set_dedup_id(id(1, 1));
    let retry = cluster.submit_batch(new, request);
    evaluate(&mut cluster, new);
    assert!(cluster.outcome(retry) == Some(&Ok(replies)));
    cluster.assert_converges();
}

#[test]
fn large_replies_of_scripts_without_writes_share_no_entry() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SETRANGE page 20000 x").unwrap();
    const READS: &str = "EVAL s 0 GET page; EVAL s 0 GET page";
    let before_script = format!("{READS}; EVAL s 0 INCR n");
    let all = [["INCR n", READS], [READS, "MULTI INCR n"], [&before_script, "INCR n"]];
    for (sequence, steps) in (1..).zip(&all) {
        let mut request = joined(steps);
        request.set_dedup_id(id(sequence, 0));
        let request = cluster.submit_batch(leader, request);
        evaluate(&mut cluster, leader);
        assert_eq!(cluster.outcome(request).unwrap().as_ref().map(Vec::len), Ok(2));
        assert!(cluster.logs[&leader].last().unwrap().payload.size() < 21_000);
        assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("1")]));
    }
}

#[test]
fn watch_ignores_a_key_of_the_same_name_in_another_database() {
    let (mut cluster, leader) = upgraded();
    for (between, commits) in [("SELECT 1; INCR k", true), ("INCR k", false)] {
        let mut steps = joined(&["INCR k", between, "MULTI SET x 1"]).steps().to_vec();
        steps.insert(1, Step::new(watch::versions(&[b"k"]), StepKind::Watch));
        steps[1..3].iter_mut().for_each(|step| step.is_bound = true);
        let request = cluster.submit_batch(leader, Batch::join(steps));
        evaluate(&mut cluster, leader);
        let replies = cluster.outcome(request).unwrap().as_ref().unwrap();
        assert_eq!(replies[3] == Reply::Ok, commits, "{between}");
    }
}

#[test]
fn client_that_left_during_a_long_job_gets_none_of_its_elements() {
    let (mut cluster, leader) = upgraded();
    let [gone, alive] = [(); 2].map(|()| cluster.wait(leader, "BLPOP q 0"));
    cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI INCR n"]));
    let work = cluster.start_scripts(leader).unwrap();
    cluster.replica(leader).stop_waiting(gone);
    cluster.tick(20);
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(gone), Some(&Ok(vec![Reply::NullArray])));
    assert_eq!(cluster.outcome(alive), Some(&pair("q", "a")));
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("1")]));
    cluster.assert_converges();
}

#[test]
fn held_write_takes_the_index_of_a_long_job_that_runs_again() {
    let (mut cluster, leader) = upgraded();
    let gone = cluster.wait(leader, "BLPOP q 0");
    let pipeline = cluster.submit_batch(leader, joined(&["RPUSH q a", "MULTI INCR n"]));
    let work = cluster.start_scripts(leader).unwrap();
    let held = cluster.submit(leader, "INCR n");
    cluster.replica(leader).stop_waiting(gone);
    cluster.tick(20);
    let before = cluster.replica(leader).raft().last().index;
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    evaluate(&mut cluster, leader);
    let entries = cluster.logs[&leader].iter().filter(|entry| entry.id.index > before);
    let are_effects = entries.map(|entry| match &entry.payload {
        Payload::Command(payload) => decode(payload).unwrap().1.are_effects(),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(are_effects), [false, true]);
    assert_eq!(cluster.outcome(held), Some(&Ok(vec![Integer(1)])));
    assert_eq!(cluster.outcome(pipeline), Some(&Ok(vec![Integer(1), Integer(2)])));
    assert_eq!(cluster.run(leader, "LPOP q"), Ok(vec![bulk("a")]));
    cluster.assert_converges();
}

#[test]
fn pipelined_attempt_that_has_waited_behind_a_script_takes_no_element() {
    let (mut cluster, leader) = upgraded();
    cluster.submit(leader, "EVAL s 0 RPUSH q a");
    let work = cluster.start_scripts(leader).unwrap();
    let request = cluster.submit_batch(leader, joined(&["INCR n", "BLPOP q 0", "INCR n"]));
    cluster.tick(20);
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Integer(1), Reply::NullArray])));
    assert_eq!(cluster.run(leader, "LLEN q"), Ok(vec![Integer(1)]));
}
