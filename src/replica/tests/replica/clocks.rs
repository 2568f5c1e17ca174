//! Key expiry follows the timestamps in the log, regardless of any node's own clock.

use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, alone, batch, bulk, led, node};

const HOUR_MS: i64 = 3_600_000;

#[test]
fn a_key_dies_when_the_log_says_so_and_not_before() {
    let (mut cluster, leader) = led();
    cluster.set_wall(leader, 2_000_000);
    cluster.run(leader, "SET k v PX 500").unwrap();
    let replica = &cluster.replicas[&leader];
    assert_eq!(replica.wake_at_ms(), Some(2_000_500), "the leader knows when to move the time");
    cluster.set_wall(leader, 2_000_499);
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![bulk("v")]));
    assert_eq!(cluster.run(leader, "PTTL k"), Ok(vec![Reply::Integer(1)]));
    let before = cluster.replicas[&leader].status().last.index;
    cluster.set_wall(leader, 2_000_500);
    cluster.settle();
    let after = cluster.replicas[&leader].status().last.index;
    assert_eq!(after, before + 1, "one entry moves the time");
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]));
    assert_eq!(cluster.replicas[&leader].wake_at_ms(), None);
}

#[test]
fn a_slow_clock_brings_no_key_back_to_life() {
    let (mut cluster, old) = led();
    cluster.set_wall(old, 9_000_000);
    cluster.run(old, "SET k v PX 500; SET lives v PX 60000").unwrap();
    cluster.set_wall(old, 9_000_600);
    cluster.settle();
    assert_eq!(cluster.run(old, "GET k"), Ok(vec![Reply::Null]));
    // The next leader's clock is two hours behind.
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    assert_eq!(cluster.run(new, "GET k"), Ok(vec![Reply::Null]));
    // What is left of a life goes on at the pace of the new clock, from where the log stands.
    assert_eq!(cluster.run(new, "PTTL lives"), Ok(vec![Reply::Integer(59_400)]));
    let wall = cluster.wall_ms[&new];
    cluster.set_wall(new, wall + 59_399);
    assert_eq!(cluster.run(new, "GET lives"), Ok(vec![bulk("v")]));
    cluster.set_wall(new, wall + 59_400);
    cluster.settle();
    assert_eq!(cluster.run(new, "GET lives"), Ok(vec![Reply::Null]));
}

/// An entry of the last leader, whose clock was ahead, which the next applies only when it leads.
#[test]
fn what_a_new_leader_has_yet_to_apply_moves_its_clock_too() {
    let (mut cluster, old) = led();
    cluster.set_wall(old, 9_000_000);
    cluster.run(old, "SET k v PX 500").unwrap();
    cluster.cut_off.insert(old);
    let applied = cluster.replicas.values().map(|replica| replica.status().applied);
    let applied: Vec<_> = applied.collect();
    let new = cluster.elect();
    let last = cluster.replicas[&old].status().applied;
    assert_eq!(applied.iter().filter(|applied| **applied == last).count(), 1, "{applied:?}");
    assert_eq!(cluster.run(new, "PTTL k"), Ok(vec![Reply::Integer(500)]));
    let wall = cluster.wall_ms[&new];
    cluster.set_wall(new, wall + 500);
    cluster.settle();
    assert_eq!(cluster.run(new, "GET k"), Ok(vec![Reply::Null]));
}

#[test]
fn a_clock_that_is_set_back_does_not_stop_the_time() {
    let (mut cluster, leader) = alone();
    cluster.set_wall(leader, 5_000_000);
    cluster.run(leader, "SET k v PX 1000").unwrap();
    cluster.set_wall(leader, 1_000_000);
    cluster.set_wall(leader, 1_000_999);
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![bulk("v")]));
    cluster.set_wall(leader, 1_001_000);
    cluster.settle();
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]));
}

pub(super) fn integer(cluster: &mut Cluster, at: NodeId, commands: &str) -> i64 {
    match cluster.run(at, commands).unwrap().pop() {
        Some(Reply::Integer(value)) => value,
        other => panic!("{commands}: {other:?}"),
    }
}

/// Returns how far the timestamp of a new entry is ahead of the correct time.
pub(super) fn log_skew_ms(cluster: &mut Cluster, leader: NodeId) -> i64 {
    let deadline = integer(cluster, leader, "SET probe v PX 1000; PEXPIRETIME probe");
    deadline - 1_000 - cluster.true_ms().cast_signed()
}

#[test]
fn leader_with_a_wrong_clock_does_not_move_log_time() {
    for skew_ms in [HOUR_MS, -24 * HOUR_MS, 2_000] {
        for (from_start, is_third_down) in [(true, false), (false, false), (false, true)] {
            let (mut cluster, leader) = (Cluster::reporting(&[1, 0, 0]), node("A"));
            cluster.skew(leader, if from_start { skew_ms } else { 0 });
            assert_eq!(cluster.elect(), leader);
            cluster.run(leader, "SET lock mine PX 60000").unwrap();
            cluster.cut_off.extend(is_third_down.then(|| node("C")));
            for skew_ms in [skew_ms, 0] {
                cluster.skew(leader, skew_ms);
                assert_eq!(log_skew_ms(&mut cluster, leader), 0);
                cluster.tick(500);
                assert_eq!(log_skew_ms(&mut cluster, leader), 0);
                assert_eq!(cluster.alarms(node("B")) == ["clock_skew"], skew_ms != 0);
            }
            assert_eq!(integer(&mut cluster, leader, "PTTL lock"), 50_000);
        }
    }
}

#[test]
fn two_equally_wrong_clocks_of_five_are_no_quorum() {
    let mut cluster = Cluster::reporting(&[1, 0, 0, 0, 0]);
    cluster.cut_off.extend(["D", "E"].map(node));
    cluster.skew(node("A"), HOUR_MS);
    cluster.skew(node("B"), HOUR_MS);
    let leader = cluster.elect();
    assert_eq!(log_skew_ms(&mut cluster, leader), 0);
    let refusal = cluster.administer(leader, AdminAction::ResetClock).unwrap_err();
    assert!(refusal.contains("correct the clocks first"), "{refusal}");
}

#[test]
fn new_leader_without_clock_quorum_continues_from_its_time_as_follower() {
    let (mut cluster, old) = Cluster::reporting(&[0, 0, 0]).elected();
    cluster.skew(if old == node("A") { node("B") } else { node("A") }, -HOUR_MS);
    cluster.tick(1_000);
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    assert_eq!(log_skew_ms(&mut cluster, new), 0);
}

#[test]
fn node_that_boots_a_day_behind_continues_from_a_peers_verified_time() {
    let (mut cluster, c) = (Cluster::reporting(&[0, 0, 0]), node("C"));
    cluster.cut_off.insert(c);
    cluster.skew(c, -24 * HOUR_MS);
    let leader = cluster.elect();
    cluster.run(leader, "SET lock mine PX 60000").unwrap();
    cluster.tick(1_000);
    // C hears the leader's report only, so it sees no two clocks agree.
    let others = ["A", "B"].map(node).into_iter().filter(|id| *id != leader);
    cluster.failed_polls.extend(others.map(|id| (c, id)));
    cluster.cut_off.clear();
    cluster.tick(100);
    let mut read = batch("PTTL lock");
    read.allow_follower_read();
    assert_eq!(cluster.run_batch(c, read), Ok(vec![Reply::Integer(49_000)]));
}

#[test]
fn step_back_and_its_correction_cancel_out_on_a_single_node() {
    for step_ms in [-24 * HOUR_MS, -5_000, -400] {
        let (mut cluster, leader) = Cluster::reporting(&[0]).elected();
        cluster.run(leader, "SET lock mine PX 60000; SET short v PX 500").unwrap();
        cluster.skew(leader, step_ms);
        cluster.tick(100);
        assert_eq!(integer(&mut cluster, leader, "EXISTS short"), 0);
        cluster.skew(leader, 0);
        assert_eq!(log_skew_ms(&mut cluster, leader), 0);
        assert_eq!(integer(&mut cluster, leader, "PTTL lock"), 59_000);
    }
}

/// Returns a cluster whose clocks were all an hour fast, and its leader, which holds a lock.
fn ahead() -> (Cluster, NodeId) {
    let (mut cluster, leader) = Cluster::reporting(&[0, 0, 0]).elected();
    cluster.run(leader, &format!("SET expired v PXAT {}", cluster.true_ms() + 600_000)).unwrap();
    for skew_ms in [HOUR_MS, 0] {
        for name in ["A", "B", "C"] {
            cluster.skew(node(name), skew_ms);
        }
        cluster.tick(10);
        assert_eq!(log_skew_ms(&mut cluster, leader), HOUR_MS);
    }
    cluster.run(leader, "SET lock mine PX 60000").unwrap();
    (cluster, leader)
}

#[test]
fn clock_reset_keeps_remaining_ttls_and_revives_no_key() {
    let (mut cluster, leader) = ahead();
    assert_eq!(cluster.alarms(leader), ["log_time_ahead"]);
    // More keys expire with the reset than one entry usually removes.
    let sets: Vec<_> = (0..3_000).map(|key| format!("SET {key} v PX 5")).collect();
    cluster.run(leader, &sets.join(";")).unwrap();
    assert_eq!(cluster.administer(leader, AdminAction::ResetClock), Ok(HOUR_MS));
    assert_eq!(integer(&mut cluster, leader, "PTTL lock"), 59_990);
    assert_eq!(log_skew_ms(&mut cluster, leader), 0);
    assert_eq!(integer(&mut cluster, leader, "DBSIZE"), 2, "the lock and the probe");
    assert_eq!(cluster.administer(leader, AdminAction::ResetClock), Ok(0));
    cluster.cut_off.insert(leader);
    let new = cluster.elect();
    assert_eq!((log_skew_ms(&mut cluster, new), cluster.alarms(new)), (0, vec![]));
}

#[test]
fn write_behind_an_unapplied_clock_reset_does_not_undo_it() {
    for fails_over in [false, true] {
        let (mut cluster, mut leader) = ahead();
        // A slow entry keeps every replica from reaching the reset.
        cluster.holds_work = true;
        cluster.submit(leader, &format!("RPUSH long{}", " x".repeat(20_000)));
        cluster.begin_admin(leader, AdminAction::ResetClock);
        cluster.tick(10);
        if fails_over {
            cluster.cut_off.insert(leader);
            leader = cluster.elect();
        }
        cluster.submit(leader, "SET behind v");
        cluster.holds_work = false;
        cluster.tick(10);
        assert_eq!(log_skew_ms(&mut cluster, leader), 0);
        assert_eq!(integer(&mut cluster, leader, "EXISTS lock behind"), 2);
    }
}
