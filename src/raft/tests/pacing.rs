//! When a leader sends: the preferred quorum, eager followers, and retransmission timeouts.

use raftkv_raft::{Message, Options, ProgressState, Raft, ReadId};
use raftkv_test_raft::id;
use raftkv_types::Index;

use crate::server::{
    acknowledge, disk, elect, leader, propose, receive, run, sent_to, start, turn, voters,
};

/// Returns a leader that prefers n2, and whose next heartbeat is 20 ticks away.
fn preferring_n2() -> Raft {
    let options = Options { asks_quorum_first: true, heartbeat_ticks: 20, ..Options::default() };
    leader(options, voters(3))
}

#[test]
fn follower_outside_the_preferred_quorum_gets_entries_every_five_ticks() {
    let mut raft = preferring_n2();
    for index in [11, 12] {
        assert_eq!(sent_to("n3", &propose(&mut raft)), "");
        acknowledge(&mut raft, "n2", index);
        assert_eq!(run(&mut raft, 4, &[]), []);
        assert!(sent_to("n3", &run(&mut raft, 1, &[])).contains(&format!("[{index}@6]")));
    }
    propose(&mut raft);
    raft.replicate_to_all();
    assert_eq!(sent_to("n3", &turn(&mut raft)), "AppendEntries prev=12@6 [13@6] commit=12");
}

#[test]
fn silent_preferred_follower_delays_a_write_or_read_by_two_ticks() {
    let (mut writing, mut reading) = (preferring_n2(), preferring_n2());
    propose(&mut writing);
    reading.read(ReadId(1)).unwrap();
    assert_eq!(sent_to("n3", &turn(&mut reading)), "");
    for (mut raft, request) in [(writing, "AppendEntries"), (reading, "Heartbeat")] {
        assert_eq!(run(&mut raft, 1, &[]), []);
        assert!(sent_to("n3", &run(&mut raft, 1, &[])).starts_with(request));
    }
}

#[test]
fn eager_follower_gets_entries_and_each_commit_index_at_once() {
    let mut raft = preferring_n2();
    raft.set_eager(id("n3"), true);
    assert_eq!(sent_to("n3", &propose(&mut raft)), "AppendEntries prev=10@6 [11@6] commit=10");
    assert_eq!(acknowledge(&mut raft, "n2", 11), []);
    assert_eq!(sent_to("n3", &acknowledge(&mut raft, "n3", 11)), "Heartbeat commit=11@6 round=0@6");
    assert_eq!(turn(&mut raft), []);
    raft.set_eager(id("n3"), false);
    assert_eq!(sent_to("n3", &propose(&mut raft)), "");
}

#[test]
fn response_that_acknowledges_no_entry_does_not_end_a_probe() {
    let mut raft = elect(start(disk()));
    assert_eq!(acknowledge(&mut raft, "n2", 0), []);
    assert_eq!(raft.peer(id("n2")).unwrap().state, ProgressState::Probe);
}

/// Counts the ticks until n3 is sent entries again, while it reports a log that ends at `last`.
fn ticks_until_resent(mut raft: Raft, last: Index) -> Option<u32> {
    // Round zero of the current term.
    let round = raft.term() << 40;
    (1..200).find(|_| {
        raft.tick();
        let response = Message::HeartbeatResponse { round, last, pledge_us: 0 };
        sent_to("n3", &receive(&mut raft, "n3", response)).contains("AppendEntries")
    })
}

#[test]
fn lost_entries_are_resent_sooner_than_those_that_wait_for_a_disk() {
    assert_eq!(ticks_until_resent(elect(start(disk())), 9), Some(5), "a lost probe");
    let mut raft = leader(Options::default(), voters(3));
    assert_eq!(ticks_until_resent(raft.clone(), 10), None);
    raft.propose(vec![0; 3 * (128 << 10)].into()).unwrap();
    turn(&mut raft);
    assert_eq!(ticks_until_resent(raft.clone(), 10), Some(10));
    assert_eq!(ticks_until_resent(raft, 11), Some(40 + 3), "one more tick per 128 KiB");
}
