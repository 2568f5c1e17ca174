//! A write whose client has left does not start, wherever it waits.

use raftkv_replica::router::{WITHDRAWN, Withdrawal};
use raftkv_replica::{Input, RequestId};
use raftkv_storage::keyspace::command::Merger;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::batch;

use super::harness::{Routed, integer};

fn cluster() -> (Routed, [NodeId; 3]) {
    Routed::at_level(FeatureLevel::LATEST)
}

/// Submits the commands of three clients as one batch.
fn submit_merged(cluster: &mut Routed, at: NodeId) -> RequestId {
    let (mut merger, mut group) = (Merger::default(), batch("INCRBY a 1"));
    for command in ["INCRBY gone 2", "INCRBY c 3"] {
        assert!(merger.merge(&mut group, &mut batch(command)));
    }
    cluster.submit_batch(at, group)
}

fn integers(values: &[i64]) -> Vec<Reply> {
    values.iter().copied().map(Reply::Integer).collect()
}

#[test]
fn write_that_waits_for_a_leader_is_dropped_also_from_a_merged_batch() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.isolated.insert(follower);
    cluster.tick(100);
    let (single, merged) =
        (cluster.submit(follower, "INCR gone"), submit_merged(&mut cluster, follower));
    cluster.node(follower).router.withdraw(single, &Withdrawal::Whole);
    cluster.node(follower).router.withdraw(merged, &Withdrawal::Commands(vec![1]));
    cluster.isolated.clear();
    cluster.tick(50);
    assert_eq!(cluster.replies[&single], Err(Error::NoLeader));
    assert_eq!(cluster.replies[&merged], Ok(integers(&[1, 3])));
    assert_eq!(cluster.run(leader, "EXISTS gone"), integer(0));
}

#[test]
fn retry_of_a_shortened_batch_gets_the_replies_of_the_attempt_that_ran() {
    let (mut cluster, [_, follower, _]) = cluster();
    cluster.run(follower, "SET link open").unwrap();
    cluster.drops_responses = true;
    let merged = submit_merged(&mut cluster, follower);
    cluster.node(follower).router.withdraw(merged, &Withdrawal::Commands(vec![1]));
    cluster.fail_over();
    assert_eq!(cluster.replies[&merged], Ok(integers(&[1, 2, 3])));
}

#[test]
fn write_that_waits_behind_a_script_on_the_leader_is_dropped() {
    let (mut cluster, nodes @ [leader, ..]) = cluster();
    cluster.node(leader).replica.set_script_thread_idle(true);
    for (round, at) in (1..).zip(&nodes[..2]) {
        cluster.submit(leader, "EVAL slow 0");
        let (single, merged) = (cluster.submit(*at, "INCR gone"), submit_merged(&mut cluster, *at));
        cluster.node(*at).router.withdraw(single, &Withdrawal::Whole);
        cluster.node(*at).router.withdraw(merged, &Withdrawal::Commands(vec![1]));
        cluster.tick(5);
        cluster.node(leader).replica.handle(Input::ScriptsAbandoned);
        cluster.node(leader).replica.set_script_thread_idle(true);
        cluster.tick(5);
        assert_eq!(cluster.replies[&single], Err(WITHDRAWN));
        assert_eq!(cluster.replies[&merged], Ok(integers(&[round, 3 * round])));
    }
    assert_eq!(cluster.run(leader, "EXISTS gone"), integer(0));
}

#[test]
fn writes_wait_after_a_long_pause_but_not_after_a_short_one() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.node(follower).router.note_pause(300);
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    cluster.node(follower).router.note_pause(5_000);
    let [gone, alive] = [(); 2].map(|()| cluster.submit(follower, "INCR n"));
    assert_eq!(cluster.run(follower, "EXISTS n"), integer(1), "reads do not wait");
    cluster.tick(25);
    cluster.node(follower).router.abandon(gone);
    cluster.tick(10);
    assert_eq!(cluster.replies[&alive], integer(2));
    assert_eq!(cluster.run(leader, "INCR n"), integer(3));
}

#[test]
fn write_that_waited_for_a_paused_leader_runs_only_if_it_is_repeated() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.run(follower, "SET link open").unwrap();
    cluster.delayed.insert(follower);
    let [gone, alive] = [(); 2].map(|()| cluster.submit(follower, "INCR n"));
    cluster.node(follower).router.abandon(gone);
    cluster.node(leader).router.note_pause(5_000);
    cluster.deliver_delayed();
    cluster.tick(60);
    assert_eq!(cluster.replies[&alive], integer(1));
}

/// The follower does not know that time has passed, but the leader has missed it.
#[test]
fn follower_that_was_frozen_with_its_clock_must_repeat_its_writes() {
    let (mut cluster, [_, follower, _]) = cluster();
    cluster.run(follower, "SET link open").unwrap();
    cluster.freeze(follower, 200);
    let [gone, alive] = [(); 2].map(|()| cluster.submit(follower, "INCR n"));
    assert!(cluster.node(follower).router.is_disrupted());
    cluster.node(follower).router.abandon(gone);
    cluster.tick(60);
    assert_eq!(cluster.replies[&alive], integer(1));
    assert!(!cluster.node(follower).router.is_disrupted());
}

#[test]
fn former_leader_holds_new_writes_while_sentinel_clients_leave() {
    let (mut cluster, [leader, follower, _]) = cluster();
    for at in [leader, follower] {
        cluster.node(at).router.hold_after_leading(500);
    }
    cluster.node(leader).replica.transfer_leadership().unwrap();
    cluster.tick(5);
    assert_ne!(cluster.leader(), Some(leader));
    let [gone, alive] = [(); 2].map(|()| cluster.submit(leader, "INCR n"));
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    cluster.tick(40);
    cluster.node(leader).router.abandon(gone);
    cluster.tick(10);
    assert_eq!(cluster.replies[&alive], integer(2));
}
