//! Election events: the causes of campaigns, and the reasons for refused votes.

use raftkv_raft::{Cause, ElectionEvent, Envelope, Message, Refusal};
use raftkv_storage::types::{EntryId, NodeId};
use raftkv_test_replicas::{Cluster, Shorthands, led};

fn events(cluster: &mut Cluster, id: NodeId) -> Vec<ElectionEvent> {
    std::mem::take(&mut cluster.output(id).election_events)
}

/// Returns a cluster without earlier events, its leader, and its followers.
fn start() -> (Cluster, [NodeId; 3]) {
    let (mut cluster, leader) = led();
    cluster.tick(3);
    let mut ids = cluster.ids();
    ids.sort_by_key(|id| *id != leader);
    ids.iter().for_each(|id| drop(events(&mut cluster, *id)));
    (cluster, ids.try_into().unwrap())
}

#[test]
fn partition_is_explained_on_both_sides() {
    let (mut cluster, [old, ..]) = start();
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    let options = cluster.replica(new).raft().options().clone();
    let timeout_ms = u64::from(options.election_ticks.start) * options.tick_us / 1_000;
    let first = events(&mut cluster, new).into_iter().find_map(|event| match event {
        ElectionEvent::Campaign(_, Cause::Timeout(leader, ms)) => Some((leader, ms >= timeout_ms)),
        _ => None,
    });
    assert_eq!(first, Some((old, true)));
    cluster.tick(3 * options.election_ticks.end as usize);
    let expected = [ElectionEvent::QuorumLost, ElectionEvent::PreVote(Cause::SteppedDown)];
    assert_eq!(events(&mut cluster, old)[..2], expected);
}

#[test]
fn transfer_names_the_previous_leader() {
    let (mut cluster, [old, ..]) = start();
    let term = cluster.replica(old).raft().term();
    let new = cluster.replica(old).transfer_leadership().unwrap();
    cluster.settle();
    assert_eq!(
        events(&mut cluster, new),
        [ElectionEvent::Campaign(term + 1, Cause::Transfer(old))]
    );
}

#[test]
fn refusal_names_the_rule_that_the_request_has_failed() {
    let (mut cluster, [leader, voter, other]) = start();
    let raft = cluster.replica(voter).raft();
    let (term, ours, theirs) = (raft.term(), raft.last(), EntryId { term: 1, index: 1 });
    let ask = |cluster: &mut Cluster, from, term, pre, last| {
        let message = Message::RequestVote { pre, last, transfer: false };
        cluster.replica(voter).step(Envelope { from, to: voter, term, message });
        events(cluster, voter).pop().map(|event| match event {
            ElectionEvent::Refused { candidate, is_pre_vote, reason } => {
                assert_eq!((candidate, is_pre_vote), (from, pre));
                reason
            }
            event => panic!("{event:?}"),
        })
    };
    for pre in [true, false] {
        assert_eq!(
            ask(&mut cluster, other, term + 1, pre, ours),
            Some(Refusal::LiveLeader(leader))
        );
    }
    cluster.replica(voter).report_stream_ended(leader);
    for pre in [true, false] {
        let behind = Refusal::LogBehind { theirs, ours };
        assert_eq!(ask(&mut cluster, other, term + 1, pre, theirs), Some(behind));
    }
    assert_eq!(ask(&mut cluster, other, term, false, ours), Some(Refusal::StaleTerm(term)));
    assert_eq!(ask(&mut cluster, other, term + 1, false, ours), None);
    assert_eq!(
        ask(&mut cluster, leader, term + 1, false, ours),
        Some(Refusal::AlreadyVoted(other))
    );
}
