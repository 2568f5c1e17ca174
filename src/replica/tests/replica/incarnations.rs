//! Incarnations: whose messages count, and when a node takes or loses its id.

use raftkv_raft::{Envelope, Message};
use raftkv_storage::members::MemberRequest::Remove;
use raftkv_storage::types::EntryId;
use raftkv_test_replicas::{Cluster, Shorthands, node};

use super::membership::{ask, founded, join, start_empty};

/// Returns the leader A, B with the tombstone of C but not its return, and the old C.
fn returned() -> Cluster {
    let mut cluster = founded(4);
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_incarnation(0));
    }
    cluster.cut_off.insert(node("C"));
    assert_eq!(ask(&mut cluster, Remove(node("C"))), Ok(1));
    cluster.tick(10);
    cluster.cut_off.insert(node("B"));
    assert_eq!(ask(&mut cluster, join("C", "elsewhere", false)), Ok(1));
    cluster
}

#[test]
fn only_the_rosters_incarnation_votes_and_only_a_later_one_may_also_campaign() {
    let mut cluster = returned();
    let vote = Message::RequestVoteResponse { pre: false, granted: true };
    let ack = Message::AppendEntriesResponse { matched: 1 };
    let campaign = Message::RequestVote { pre: false, last: EntryId::default(), transfer: false };
    for to in ["A", "B"].map(node) {
        for (message, expected) in [
            (&vote, [false, true, false]),
            (&ack, [false, true, false]),
            (&campaign, [false, true, true]),
        ] {
            let envelope = Envelope { from: node("C"), to, term: 9, message: message.clone() };
            let admitted = [0, 1, 2].map(|sender| cluster.replica(to).admits(&envelope, sender));
            assert_eq!(admitted, expected, "{envelope:?}");
        }
        let told = [None, Some(0), Some(1)]
            .map(|claimed| cluster.replica(to).report_for(node("C"), claimed).is_recipient_removed);
        assert_eq!(told, [false, true, false]);
    }
}

#[test]
fn old_node_that_receives_its_successors_entries_is_removed() {
    let mut cluster = returned();
    cluster.cut_off.clear();
    cluster.failed_polls.extend(cluster.ids().into_iter().map(|id| (node("C"), id)));
    cluster.tick(30);
    assert!(cluster.replica(node("C")).is_removed());
}

#[test]
fn empty_node_takes_its_incarnation_only_from_its_leader() {
    let mut cluster = returned();
    let old = cluster.replica(node("C"));
    old.learn_incarnation(node("A"), 1);
    assert_eq!((old.is_removed(), old.incarnation()), (true, 0));

    start_empty(&mut cluster, "C");
    cluster.cut_off.remove(&node("C"));
    cluster.tick(8);
    let new = cluster.replica(node("C"));
    assert_eq!(new.raft().leader(), Some(node("A")));
    new.learn_incarnation(node("B"), 1);
    assert_eq!(new.claimed_incarnation(), None);
    new.learn_incarnation(node("A"), 1);
    assert_eq!((new.is_removed(), new.claimed_incarnation()), (false, Some(1)));
}
