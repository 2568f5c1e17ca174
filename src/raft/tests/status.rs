//! Status accessors and election events, on which the replica and its operator rely.

use raftkv_raft::ElectionEvent::{Campaign, PreVote, QuorumLost, Refused, Unfit};
use raftkv_raft::{
    Cause, Change, Envelope, Message, Options, ProgressState, Recovered, Refusal, Unfitness,
};
use raftkv_test_raft::id;

use crate::server::{
    LOG_BYTES, acknowledge, at, disk, elect, heartbeat, leader, propose, receive, receive_in, run,
    start, voters,
};

#[test]
fn accessors_tell_applied_entries_from_pending_ones() {
    let mut raft = leader(Options::default(), voters(3));
    propose(&mut raft);
    raft.propose("unsynced".into()).unwrap();
    assert_eq!((raft.committed(), raft.applied(), raft.persisted_index()), (10, 10, 11));
    assert_eq!(Vec::from_iter(raft.unapplied().map(|entry| entry.id.index)), [11, 12]);
    assert_eq!(Vec::from_iter(raft.tail(3).map(|entry| entry.id.index)), [10, 11, 12]);
    assert_eq!((raft.term_at(4), raft.term_at(13)), (Some(3), None));
    assert_eq!(raft.bytes_since_snapshot(), LOG_BYTES);
}

#[test]
fn replicating_quorum_needs_a_majority_past_the_probe() {
    assert!(!start(disk()).has_replicating_quorum());
    let mut raft = elect(start(disk()));
    assert!(!raft.has_replicating_quorum());
    acknowledge(&mut raft, "n2", 10);
    assert!(raft.has_replicating_quorum());
    run(&mut raft, 40, &["n3"]);
    assert!(!raft.has_replicating_quorum(), "n2 is silent, and n3 is still probed");
    assert!(raft.is_quorum(|voter| voter != id("n1")));
    assert!(!raft.is_quorum(|voter| voter == id("n1")));
}

#[test]
fn leader_awaits_followers_only_while_its_own_sync_would_commit_nothing() {
    assert!(!start(disk()).awaits_followers(), "a follower");
    let mut raft = leader(Options::default(), voters(3));
    assert!(!raft.awaits_followers(), "all entries are committed");
    raft.propose("unsynced".into()).unwrap();
    let unsynced = raft.ready().write.entries.last().unwrap().id;
    assert!(raft.awaits_followers());
    acknowledge(&mut raft, "n2", unsynced.index);
    assert_eq!((raft.committed(), raft.awaits_followers()), (10, false));
    raft.persisted(unsynced);
    assert_eq!((raft.committed(), raft.awaits_followers()), (11, false));
}

#[test]
fn configuration_stamp_changes_with_the_members_but_not_with_a_command() {
    let mut raft = leader(Options::default(), voters(3));
    let stamp = raft.configuration_stamp();
    propose(&mut raft);
    assert_eq!(raft.configuration_stamp(), stamp);
    raft.change_members(&[Change::AddLearner(id("n4"))]).unwrap();
    assert_ne!(raft.configuration_stamp(), stamp);
}

#[test]
fn progress_states_have_stable_names() {
    use ProgressState::{Lost, Probe, Replicate, Snapshot};
    let names = [Probe, Replicate, Snapshot, Lost].map(ProgressState::as_str);
    assert_eq!(names, ["probe", "replicate", "snapshot", "lost"]);
}

#[test]
fn election_timer_predicts_the_pre_vote_and_its_event_names_the_silent_leader() {
    let mut raft = start(disk());
    receive(&mut raft, "n2", heartbeat());
    let (_, timeout) = raft.election_timer().unwrap();
    assert!(!raft.is_about_to_time_out());
    run(&mut raft, timeout - 1, &[]);
    assert_eq!(raft.election_timer(), Some((1, timeout)));
    assert!(raft.is_about_to_time_out());
    run(&mut raft, 1, &[]);
    let cause = Cause::Timeout(id("n2"), u64::from(timeout) * 10);
    assert_eq!(raft.take_election_events(), [PreVote(cause)]);
    raft.set_may_campaign(false);
    assert_eq!(raft.election_timer(), None);
}

#[test]
fn election_timer_stays_stopped_only_after_a_slow_vote_for_another_server() {
    let std::ops::Range { start: min, end: max } = Options::default().election_ticks;
    let request = |last| Message::RequestVote { pre: false, last, transfer: false };
    for (message, sync_ticks, stopped_ticks) in [
        (request(at(9, 5)), min - 1, 0),
        (request(at(9, 5)), min, min),
        (request(at(9, 5)), 9 * max, 2 * max),
        (request(at(1, 1)), max, 0),
        (Message::TimeoutNow, max, 0),
    ] {
        let mut raft = start(disk());
        raft.step(Envelope { from: id("n2"), to: raft.id(), term: 6, message });
        let mut receipts = raft.ready().promises;
        receipts.retain(|it| it.to == it.from);
        run(&mut raft, sync_ticks, &[]);
        receipts.into_iter().for_each(|receipt| raft.step(receipt));
        run(&mut raft, stopped_ticks + 1, &[]);
        let (left, timeout) = raft.election_timer().unwrap();
        assert_eq!(timeout - left, 1, "after a sync of {sync_ticks} ticks");
    }
}

#[test]
fn events_explain_how_leadership_was_gained_and_lost() {
    let mut raft = elect(start(disk()));
    let (reason, successor) = (Unfitness::DiskFull, None);
    raft.note_unfit(reason, successor);
    run(&mut raft, 40, &[]);
    let events = [Campaign(6, Cause::Transfer(id("n2"))), Unfit { reason, successor }, QuorumLost];
    assert_eq!(raft.take_election_events(), events);
    (0..100).for_each(|_| raft.note_unfit(reason, successor));
    assert_eq!(raft.take_election_events().len(), 64, "the queue is bounded");
}

#[test]
fn refusal_event_names_the_rule_that_the_request_has_failed() {
    let (theirs, ours) = (at(8, 5), at(9, 5));
    let vote = |pre, last| Message::RequestVote { pre, last, transfer: false };
    let (mut led, mut voted) = (start(disk()), start(disk()));
    receive(&mut led, "n2", heartbeat());
    receive(&mut voted, "n2", vote(false, ours));
    let recovering = start(Recovered { is_recovering: true, ..disk() });
    for (mut raft, is_pre_vote, term, last, reason) in [
        (led, false, 6, ours, Refusal::LiveLeader(id("n2"))),
        (voted, false, 5, ours, Refusal::AlreadyVoted(id("n2"))),
        (recovering, true, 6, ours, Refusal::Recovering),
        (start(disk()), true, 4, ours, Refusal::StaleTerm(4)),
        (start(disk()), true, 5, ours, Refusal::StaleTerm(5)),
        (start(disk()), true, 6, theirs, Refusal::LogBehind { theirs, ours }),
    ] {
        receive_in(&mut raft, "n3", term, vote(is_pre_vote, last));
        let refused = Refused { candidate: id("n3"), is_pre_vote, reason };
        assert_eq!(raft.take_election_events(), [refused]);
    }
}
