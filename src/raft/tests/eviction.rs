//! Eviction and compaction without a stored log, and the learner floors that they respect.

use raftkv_raft::{Options, Raft, Recovered};
use raftkv_test_raft::id;
use raftkv_types::{Index, Payload, SnapshotMeta};

use crate::server::{
    ENTRY_BYTES, LOG_BYTES, NOOP_BYTES, acknowledge, at, disk, elect, entries, follower, leader,
    propose, run, sent_to, start, turn, voters, with_learner,
};

/// Returns options under which the log shrinks to one entry's size once every member has it.
fn small_memory() -> Options {
    Options { memory_bytes: 64 * ENTRY_BYTES, trailing_bytes: 0, ..Options::default() }
}

fn count_evicted(raft: &mut Raft, applied: Index) -> usize {
    raft.trim(applied).iter().flatten().count()
}

#[test]
fn leader_evicts_applied_entries_that_every_voter_has() {
    let mut raft = elect(follower(small_memory(), voters(3)));
    acknowledge(&mut raft, "n2", 10);
    run(&mut raft, 64 * 40, &["n2"]);
    assert_eq!(count_evicted(&mut raft, 10), 0, "an absent voter still counts");
    acknowledge(&mut raft, "n3", 4);
    assert_eq!(count_evicted(&mut raft, 1), 1);
    assert_eq!(count_evicted(&mut raft, 10), 3);
    assert_eq!(raft.log_bytes_in_memory(), LOG_BYTES - 4 * ENTRY_BYTES);
    assert_eq!((raft.bytes_above_snapshot(), raft.total_log_bytes()), (LOG_BYTES, LOG_BYTES));
}

#[test]
fn learner_prevents_eviction_until_it_is_paused_or_long_absent() {
    let mut raft = leader(small_memory(), with_learner());
    let mut paused = raft.clone();
    paused.set_learner_floors(|_| Index::MAX);
    assert_eq!(count_evicted(&mut paused, 10), 9);
    run(&mut raft, 64 * 40 - 1, &["n2"]);
    assert_eq!(count_evicted(&mut raft, 10), 0);
    run(&mut raft, 1, &["n2"]);
    assert_eq!(count_evicted(&mut raft, 10), 9);
}

#[test]
fn eviction_pauses_while_a_follower_waits_for_a_snapshot() {
    let options = Options { memory_bytes: 0, catch_up_bytes: 0, ..Options::default() };
    let mut raft = elect(follower(options, voters(3)));
    acknowledge(&mut raft, "n2", 10);
    assert_eq!(count_evicted(&mut raft, 5), 5);
    assert!(!raft.wants_snapshot());
    acknowledge(&mut raft, "n3", 4);
    assert!(raft.wants_snapshot());
    assert_eq!(count_evicted(&mut raft, 10), 0);
    run(&mut raft, 40, &["n2"]);
    assert_eq!(count_evicted(&mut raft, 10), 5, "a silent follower is not waited for");
}

#[test]
fn compaction_keeps_the_entries_that_an_active_follower_lacks() {
    for (silent_ticks, removed) in [(0, 4), (40, 9)] {
        let mut raft = elect(follower(small_memory(), voters(3)));
        acknowledge(&mut raft, "n2", 10);
        acknowledge(&mut raft, "n3", 4);
        run(&mut raft, silent_ticks, &["n2"]);
        assert_eq!(Vec::from(raft.compact(at(9, 5))).concat(), entries(1..=removed));
        assert_eq!(raft.bytes_since_snapshot(), NOOP_BYTES);
    }
}

#[test]
fn learner_below_its_floor_waits_for_a_snapshot_that_reaches_the_floor() {
    let mut raft = leader(Options::default(), with_learner());
    raft.set_learner_floors(|_| 11);
    assert_eq!(acknowledge(&mut raft, "n4", 3), []);
    assert!(!raft.wants_snapshot(), "no snapshot can reach the floor yet");
    raft.set_learner_floors(|_| 6);
    raft.compact(at(5, 3));
    assert_eq!(turn(&mut raft), []);
    assert!(raft.wants_snapshot());
    raft.compact(at(6, 3));
    assert!(!raft.wants_snapshot());
    assert_eq!(sent_to("n4", &turn(&mut raft)), "InstallSnapshot last=6@3");
    raft.set_learner_floors(|_| 7);
    assert!(raft.wants_snapshot(), "the snapshot in flight ends below the new floor");
}

#[test]
fn floor_holds_back_neither_a_voter_nor_a_learner_that_has_reached_it() {
    let mut raft = leader(Options::default(), with_learner());
    acknowledge(&mut raft, "n4", 10);
    raft.set_learner_floors(|peer| if peer == id("n4") { 10 } else { Index::MAX });
    assert!(!raft.wants_snapshot());
    assert_eq!(propose(&mut raft).len(), 3);
}

#[test]
fn restart_finds_a_configuration_entry_before_at_or_after_the_snapshot() {
    for index in 4..=6 {
        let mut entries = entries(1..=9);
        entries[index - 1].payload = Payload::Configuration(with_learner());
        let configuration = if index <= 5 { with_learner() } else { voters(3) };
        let snapshot = Some(SnapshotMeta { last: at(5, 3), configuration });
        let raft = start(Recovered { snapshot, entries, ..disk() });
        assert_eq!(raft.configuration(), &with_learner());
    }
}
