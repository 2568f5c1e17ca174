//! Idle servers: when a server is settled, and for how many ticks its caller may sleep.

use raftkv_raft::{Options, ReadId, Recovered};
use raftkv_test_raft::id;

use crate::server::{
    acknowledge, disk, heartbeat, leader, propose, receive, run, start, turn, voters, with_learner,
};

#[test]
fn follower_is_settled_if_it_has_a_leader_and_is_not_recovering() {
    for is_recovering in [false, true] {
        let mut raft = start(Recovered { is_recovering, ..disk() });
        assert!(!raft.is_settled());
        receive(&mut raft, "n2", heartbeat());
        assert_eq!(raft.is_settled(), !is_recovering);
    }
}

#[test]
fn leader_is_settled_only_if_all_members_are_voters_that_keep_up() {
    let settled = leader(Options::default(), voters(3));
    assert!(settled.is_settled());
    let [mut probing, mut unanswered, mut transferring] = [(); 3].map(|()| settled.clone());
    probing.report_unreachable(id("n3"));
    run(&mut unanswered, 40, &["n2"]);
    transferring.transfer_leadership().unwrap();
    let mut has_learner = leader(Options::default(), with_learner());
    acknowledge(&mut has_learner, "n4", 10);
    let all = [probing, unanswered, transferring, has_learner];
    assert_eq!(all.map(|raft| raft.is_settled()), [false; 4]);
}

#[test]
fn follower_sleeps_for_half_the_time_to_the_minimum_election_timeout() {
    for (elapsed, idle_ticks) in [(0, 20), (10, 15), (39, 1)] {
        let mut raft = start(disk());
        receive(&mut raft, "n2", heartbeat());
        run(&mut raft, elapsed, &[]);
        assert_eq!(raft.idle_ticks(), idle_ticks);
    }
}

#[test]
fn idle_leader_sleeps_until_its_next_heartbeat() {
    for (is_quiet, interval) in [(false, 5), (true, 10)] {
        let mut raft = leader(Options::default(), voters(3));
        raft.set_quiet(is_quiet);
        assert_eq!(raft.idle_ticks(), interval);
        assert_eq!(run(&mut raft, interval - 1, &[]), []);
        assert_eq!(raft.idle_ticks(), 1);
        assert_eq!(run(&mut raft, 1, &[]).len(), 2);
    }
}

#[test]
fn leader_does_not_sleep_with_an_entry_or_a_read_in_flight() {
    let mut raft = leader(Options::default(), voters(3));
    propose(&mut raft);
    acknowledge(&mut raft, "n2", 11);
    assert_eq!(raft.idle_ticks(), 1);
    acknowledge(&mut raft, "n3", 11);
    raft.read(ReadId(1)).unwrap();
    turn(&mut raft);
    assert_eq!(raft.idle_ticks(), 1);
}
