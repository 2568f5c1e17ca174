//! A follower's blocked client takes an element only after that follower has asked for it again.

use raftkv_replica::Input;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::pair;

use super::harness::{Routed, integer};

fn cluster() -> (Routed, [NodeId; 3]) {
    let (mut cluster, nodes @ [leader, ..]) = Routed::at_level(FeatureLevel::LATEST);
    cluster.run(leader, "XGROUP CREATE stream group 0 MKSTREAM").unwrap();
    (cluster, nodes)
}

#[test]
fn element_stays_if_it_arrives_after_the_node_of_its_waiter_has_stopped() {
    for (pop, push) in [
        ("BRPOP other list 0", "RPUSH list a"),
        ("BLPOP list 0", "RPUSH new a; RENAME new list"),
        ("BLPOP list 0", "SELECT 1; RPUSH list a; SWAPDB 0 1"),
        ("BLMPOP 0 1 list LEFT COUNT 2", "RPUSH list a b"),
        ("BLMOVE list taken LEFT RIGHT 0", "RPUSH new a; LMOVE new list LEFT LEFT"),
        ("BZPOPMIN sorted 0", "ZADD sorted 1 a"),
        ("XREADGROUP GROUP group c BLOCK 0 NOACK STREAMS stream >", "XADD stream 1 f a"),
    ] {
        let (mut cluster, [leader, follower, other]) = cluster();
        cluster.block(follower, pop);
        let alive = cluster.block(other, pop);
        cluster.isolated.insert(follower);
        cluster.submit(leader, push);
        cluster.tick(50);
        assert!(matches!(cluster.replies.get(&alive), Some(Ok(_))), "{pop} after {push}");
        assert!(!cluster.node(leader).replica.has_blocked_clients());
    }
}

#[test]
fn element_stays_if_it_arrives_during_the_first_attempt() {
    let (mut cluster, [leader, follower, other]) = cluster();
    cluster.lagging.extend([follower, other]);
    cluster.block(follower, "BLPOP list 0");
    cluster.isolated.insert(follower);
    cluster.lagging.clear();
    cluster.submit(leader, "RPUSH list a");
    cluster.tick(50);
    assert_eq!(cluster.run(leader, "LLEN list"), integer(1));
}

#[test]
fn first_attempt_does_not_wait_behind_a_script() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.node(leader).replica.set_script_thread_idle(true);
    cluster.submit(leader, "EVAL slow 0");
    cluster.submit(leader, "XADD stream 1 f a");
    let pop = "XREADGROUP GROUP group c BLOCK 0 NOACK STREAMS stream >";
    cluster.block(follower, pop);
    cluster.isolated.insert(follower);
    cluster.tick(50);
    cluster.node(leader).replica.handle(Input::ScriptsAbandoned);
    cluster.tick(10);
    let alive = cluster.block(leader, pop);
    cluster.tick(10);
    assert!(matches!(cluster.replies.get(&alive), Some(Ok(_))));
}

#[test]
fn waiters_of_all_nodes_are_served_in_order_of_arrival() {
    for producer in 0..3 {
        let (mut cluster, nodes) = cluster();
        let pops = [1, 0, 2, 0, 1, 1, 0].map(|at| cluster.block(nodes[at], "BLPOP list 0"));
        cluster.run(nodes[producer], "RPUSH list 0 1 2 3 4 5").unwrap();
        for (element, pop) in pops[..6].iter().enumerate() {
            assert_eq!(cluster.replies[pop], pair("list", &element.to_string()));
        }
        assert!(!cluster.replies.contains_key(&pops[6]));
    }
}

#[test]
fn new_waiter_does_not_take_the_element_of_a_woken_one() {
    let (mut cluster, [leader, follower, other]) = cluster();
    let first = cluster.block(follower, "BLPOP list 0");
    cluster.delayed.insert(follower);
    cluster.run(leader, "RPUSH list a").unwrap();
    let later = [leader, other].map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.deliver_delayed();
    assert_eq!(cluster.replies[&first], pair("list", "a"));
    cluster.run(leader, "RPUSH list b c").unwrap();
    assert_eq!(later.map(|it| cluster.replies[&it].clone()), ["b", "c"].map(|it| pair("list", it)));
}

#[test]
fn slow_follower_delays_later_waiters_only_once() {
    let (mut cluster, [leader, follower, other]) = cluster();
    let pops = [follower, other, follower, leader].map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.delayed.insert(follower);
    cluster.run(leader, "RPUSH list a b").unwrap();
    cluster.tick(7);
    assert_eq!(cluster.replies[&pops[1]], pair("list", "a"));
    cluster.run(leader, "RPUSH list c d").unwrap();
    assert_eq!(cluster.replies[&pops[3]], pair("list", "b"));
    cluster.deliver_delayed();
    assert_eq!(cluster.replies[&pops[0]], pair("list", "c"));
    assert_eq!(cluster.replies[&pops[2]], pair("list", "d"));
}

#[test]
fn woken_waiter_that_finds_nothing_keeps_its_place_and_can_be_cancelled() {
    let (mut cluster, [leader, follower, other]) = cluster();
    let pops = [follower, other].map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.run(leader, "RPUSH list a b; DEL list").unwrap();
    // This is longer than the request deadline.
    cluster.tick(1_100);
    cluster.run(leader, "RPUSH list c").unwrap();
    assert_eq!(cluster.replies[&pops[0]], pair("list", "c"));
    cluster.node(other).router.cancel(pops[1]);
    cluster.settle();
    assert_eq!(cluster.replies[&pops[1]], Ok(vec![Reply::NullArray]));
    assert!(!cluster.node(leader).replica.has_blocked_clients());
}

#[test]
fn element_goes_to_the_next_waiter_if_a_disconnect_is_still_in_flight() {
    let (mut cluster, [leader, follower, _]) = cluster();
    let [gone, next] = [follower, leader].map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.delayed.insert(follower);
    cluster.node(follower).router.abandon(gone);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.deliver_delayed();
    assert_eq!(cluster.replies[&next], pair("list", "a"));
}

#[test]
fn push_through_the_node_of_a_waiter_serves_it_in_the_same_entry() {
    let (mut cluster, [_, follower, _]) = cluster();
    let pop = cluster.block(follower, "BLPOP list 0");
    let replies = cluster.run(follower, "RPUSH list a; LLEN list");
    assert_eq!(replies, Ok(vec![Reply::Integer(1), Reply::Integer(0)]));
    assert_eq!(cluster.replies[&pop], pair("list", "a"));
}

#[test]
fn resumed_follower_learns_of_disconnects_before_it_asks_again() {
    let (mut cluster, [leader, follower, _]) = cluster();
    let [gone, alive] = [(); 2].map(|()| cluster.block(follower, "BLPOP list 0"));
    cluster.tick(1);
    cluster.node(follower).router.note_pause(100);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.tick(2);
    cluster.node(follower).router.abandon(gone);
    cluster.tick(4);
    assert_eq!(cluster.replies[&alive], pair("list", "a"));
}

#[test]
fn confirmation_is_repeated_if_a_script_has_delayed_the_pop() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.node(leader).replica.set_script_thread_idle(true);
    cluster.block(follower, "BLPOP list 0");
    cluster.delayed.insert(follower);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.submit(leader, "EVAL slow 0");
    cluster.deliver_delayed();
    cluster.isolated.insert(follower);
    cluster.tick(10);
    cluster.submit(leader, "LPUSH list b");
    cluster.node(leader).replica.handle(Input::ScriptsAbandoned);
    cluster.tick(50);
    assert_eq!(cluster.run(leader, "LLEN list"), integer(2));
}

/// A connection reports the end of its input only once its client is blocked.
#[test]
fn command_that_cannot_be_sent_at_once_counts_as_blocked() {
    let (mut cluster, [leader, paused, cut_off]) = cluster();
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.isolated.insert(cut_off);
    cluster.tick(100);
    cluster.node(paused).router.note_pause(5_000);
    let nodes = [paused, paused, cut_off];
    let pops @ [gone, alive, also_gone] = nodes.map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.tick(15);
    assert_eq!(cluster.blocked, pops);
    cluster.node(paused).router.abandon(gone);
    cluster.node(cut_off).router.abandon(also_gone);
    cluster.isolated.clear();
    cluster.tick(30);
    assert_eq!(cluster.replies[&alive], pair("list", "a"));
}

#[test]
fn command_from_a_stalled_link_runs_only_if_it_is_repeated() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.run(follower, "SET link open").unwrap();
    cluster.delayed.insert(follower);
    let [gone, alive] = [(); 2].map(|()| cluster.block(follower, "BLPOP list 0"));
    cluster.tick(100);
    cluster.node(follower).router.abandon(gone);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.deliver_delayed();
    cluster.tick(10);
    assert_eq!(cluster.replies[&alive], pair("list", "a"));
}

#[test]
fn worker_that_gives_up_behind_a_long_script_takes_no_job() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.node(leader).replica.set_script_thread_idle(true);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.submit(leader, "EVAL slow 0");
    let gone = [leader, follower].map(|at| (at, cluster.block(at, "BLPOP list 0")));
    let alive = cluster.block(follower, "BLPOP list 0");
    cluster.tick(200);
    gone.into_iter().for_each(|(at, pop)| cluster.node(at).router.abandon(pop));
    cluster.settle();
    cluster.node(leader).replica.handle(Input::ScriptsAbandoned);
    cluster.settle();
    assert_eq!(cluster.replies[&alive], pair("list", "a"));
}

#[test]
fn command_that_a_stopped_leader_has_not_answered_counts_as_blocked_before_its_retry() {
    let (mut cluster, [leader, follower, other]) = cluster();
    cluster.run(follower, "RPUSH list a").unwrap();
    cluster.isolated.insert(leader);
    let gone = cluster.block(follower, "BLPOP list 0");
    cluster.node(follower).router.report_unreachable(leader);
    cluster.settle();
    assert_eq!(cluster.blocked, [gone]);
    cluster.node(follower).router.abandon(gone);
    cluster.tick(300);
    assert_eq!(cluster.run(other, "LLEN list"), integer(1));
}

#[test]
fn command_that_waited_for_a_paused_leader_runs_only_if_it_is_repeated() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.run(follower, "SET link open").unwrap();
    cluster.delayed.insert(follower);
    let [gone, alive] = [(); 2].map(|()| cluster.block(follower, "BLPOP list 0"));
    cluster.node(leader).router.note_pause(200);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.deliver_delayed();
    cluster.node(follower).router.abandon(gone);
    cluster.tick(10);
    assert_eq!(cluster.replies[&alive], pair("list", "a"));
}

#[test]
fn follower_that_was_slow_once_keeps_the_places_of_its_waiters_later() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.block(follower, "BLPOP list 0");
    cluster.delayed.insert(follower);
    cluster.run(leader, "RPUSH list a").unwrap();
    cluster.tick(10);
    cluster.deliver_delayed();
    // Keep the link in use, as a node does with its pings.
    for _ in 0..30 {
        cluster.tick(10);
        cluster.run(follower, "INCR n").unwrap();
    }
    let pops = [follower, leader].map(|at| cluster.block(at, "BLPOP list 0"));
    cluster.run(leader, "RPUSH list b c").unwrap();
    assert_eq!(pops.map(|it| cluster.replies[&it].clone()), ["b", "c"].map(|it| pair("list", it)));
}

#[test]
fn woken_waiter_takes_from_the_key_that_it_names_first() {
    let (mut cluster, [leader, follower, _]) = cluster();
    let pop = cluster.block(follower, "BLPOP urgent other 0");
    cluster.run(leader, "SELECT 1; RPUSH urgent a; RPUSH other b; SWAPDB 0 1").unwrap();
    assert_eq!(cluster.replies[&pop], pair("urgent", "a"));
}
