//! Responses whose replies the follower fetches later.

use raftkv_replica::RequestId;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;

use super::harness::{Routed, integer};

/// Sends two increments of one client, and offers the first response. Also returns the leader and
/// the follower.
fn offered() -> (Routed, [RequestId; 2], NodeId, NodeId) {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    assert_eq!(cluster.run(follower, "INCR other"), integer(1));
    cluster.offers_left = 1;
    let (first, position) = cluster.follow(follower, None, "INCR n");
    let (second, _) = cluster.follow(follower, position, "INCR n");
    cluster.settle();
    (cluster, [first, second], leader, follower)
}

#[test]
fn offer_delays_only_the_later_replies_of_its_own_client() {
    let (mut cluster, requests, leader, follower) = offered();
    assert_eq!(cluster.run(follower, "INCR other"), integer(2));
    // This is longer than the deadline.
    cluster.tick(1_100);
    assert!(requests.iter().all(|id| !cluster.replies.contains_key(id)));
    let (tag, applied, outcome) = cluster.offered.remove(0);
    cluster.drops_requests = true;
    cluster.node(follower).router.handle_fetched(leader, tag, applied, outcome);
    cluster.settle();
    assert_eq!(requests.map(|id| cluster.replies[&id].clone()), [integer(1), integer(2)]);
}

#[test]
fn dropped_or_unreachable_offer_is_retried_and_applied_once() {
    for is_dropped in [true, false] {
        let (mut cluster, requests, leader, follower) = offered();
        if is_dropped {
            let (tag, applied, _) = cluster.offered[0];
            cluster.node(follower).router.handle_fetched(leader, tag, applied, Err(Error::Unknown));
            cluster.tick(5);
        } else {
            cluster.fail_over();
        }
        assert_eq!(requests.map(|id| cluster.replies[&id].clone()), [integer(1), integer(2)]);
    }
}

#[test]
fn declined_offer_ends_its_write_and_the_later_ones_as_unknown() {
    let (mut cluster, requests, _, follower) = offered();
    cluster.node(follower).router.decline_offer(requests[0]);
    cluster.settle();
    assert!(requests.iter().all(|id| cluster.replies[id] == Err(Error::Unknown)));
}
