//! Forwarded blocking commands.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_test_replicas::pair;

use super::harness::{Node, Routed, integer};

#[test]
fn blocked_clients_keep_their_order_through_failovers() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let pops = [(); 3].map(|()| cluster.block(follower, "BLPOP list 0"));
    // Together these take longer than the request deadline.
    (0..5).for_each(|_| cluster.fail_over());
    assert_eq!(cluster.blocked, pops);
    cluster.run(leader, "RPUSH list a b c").unwrap();
    for (pop, element) in pops.iter().zip(["a", "b", "c"]) {
        assert_eq!(cluster.replies[pop], pair("list", element));
    }
}

#[test]
fn cancellation_across_a_failover_loses_no_element() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let [served, unserved] = [(); 2].map(|()| cluster.block(follower, "BLPOP list 0"));
    cluster.drops_responses = true;
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.node(follower).router.cancel(served);
    cluster.node(follower).router.cancel(unserved);
    cluster.fail_over();
    assert_eq!(cluster.replies[&served], pair("list", "a"));
    assert_eq!(cluster.replies[&unserved], Ok(vec![Reply::NullArray]));
}

#[test]
fn retried_xread_keeps_its_position() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.run(leader, "XADD stream 1 field old").unwrap();
    let read = cluster.block(follower, "XREAD BLOCK 0 STREAMS stream $");
    cluster.drops_responses = true;
    cluster.run(leader, "XADD stream 2 field new").unwrap();
    cluster.fail_over();
    assert_eq!(cluster.run(leader, "XREAD STREAMS stream 1"), cluster.replies[&read]);
}

#[test]
fn disconnected_client_is_not_retried() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.run(follower, "RPUSH list a").unwrap();
    cluster.isolated.insert(leader);
    let pop = cluster.block(follower, "BLPOP list 0");
    cluster.node(follower).router.abandon(pop);
    cluster.fail_over();
    assert!(cluster.replies.contains_key(&pop));
    assert_eq!(cluster.run(follower, "LLEN list"), integer(1));
}

#[test]
fn waiters_of_a_silent_follower_take_nothing_until_it_returns() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let pop = cluster.block(follower, "BLPOP list 0");
    cluster.drops_requests = true;
    cluster.tick(40);
    cluster.run(leader, "RPUSH list a").unwrap();
    assert_eq!(cluster.run(leader, "LLEN list"), integer(1));
    cluster.drops_requests = false;
    cluster.tick(10);
    assert_eq!(cluster.replies[&pop], pair("list", "a"));
}

#[test]
fn end_of_a_stream_cancels_its_waiters_at_once() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.block(follower, "BLPOP list 0");
    let Node { router, replica, .. } = cluster.node(leader);
    router.report_stream_ended(follower, replica);
    cluster.run(leader, "RPUSH list a").unwrap();
    assert_eq!(cluster.run(leader, "LLEN list"), integer(1));
}

#[test]
fn blocked_clients_do_not_use_the_slots_of_writes() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    for _ in 0..1 << 15 {
        cluster.begin_block(follower, "BLPOP list 0");
    }
    let extra = cluster.block(follower, "BLPOP list 0");
    assert_eq!(cluster.blocked.len(), 1 << 15);
    assert_eq!(cluster.replies[&extra], Err(Error::Unavailable(Unavailable::Overloaded)));
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
}
