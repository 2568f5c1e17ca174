//! The order of a client's routed batches, through retries and failures.

use raftkv_replica::router::{JobId, Output};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::bulk;

use super::harness::{Node, Routed, integer};

/// Returns a cluster in which `n` is 1, its leader, and a follower with an open link.
fn linked() -> (Routed, NodeId, NodeId) {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    (cluster, leader, follower)
}

fn next_job(node: &mut Node) -> JobId {
    let Some(Output::Job(job, _)) = node.next_output() else { panic!("no job") };
    job
}

#[test]
fn read_between_two_writes_keeps_its_reply_through_a_failover() {
    let (mut cluster, _, follower) = linked();
    let (first, position) = cluster.follow(follower, None, "INCR n");
    let (read, position) = cluster.follow(follower, position, "GET n");
    let (second, _) = cluster.follow(follower, position, "INCR n");
    cluster.drops_responses = true;
    cluster.settle();
    cluster.fail_over();
    let replies = [first, read, second].map(|id| cluster.replies[&id].clone());
    assert_eq!(replies, [integer(2), Ok(vec![bulk("2")]), integer(3)]);
}

#[test]
fn failure_reaches_a_successor_that_arrives_later() {
    let (mut cluster, _, follower) = linked();
    cluster.refusal = Some(Unavailable::NoSpace);
    let (_, position) = cluster.follow(follower, None, "INCR n");
    cluster.settle();
    cluster.refusal = None;
    let (late, _) = cluster.follow(follower, position, "INCR n");
    assert_eq!(cluster.run(follower, "INCR n"), integer(2));
    assert_eq!(cluster.replies[&late], Err(Error::Unavailable(Unavailable::NoSpace)));
}

#[test]
fn retry_discards_the_attempt_of_a_successor() {
    let (mut cluster, leader, _) = linked();
    let (_, position) = cluster.follow(leader, None, "GET n");
    let (second, _) = cluster.follow(leader, position, "GET n");
    let node = cluster.node(leader);
    let [refused, stale] = [next_job(node), next_job(node)];
    node.router.complete(refused, Err(Error::NoLeader), &node.replica);
    node.router.tick(&mut node.replica);
    node.router.advance(&mut node.replica);
    let retried = next_job(node);
    node.router.complete(retried, Ok(vec![bulk("1")]), &node.replica);
    node.router.complete(stale, Ok(vec![bulk("0")]), &node.replica);
    cluster.settle();
    assert_eq!(cluster.replies[&second], Ok(vec![bulk("1")]));
}
