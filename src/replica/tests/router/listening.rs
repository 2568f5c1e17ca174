//! Followers with subscribers, tracking clients or clients in WAIT.

use raftkv_replica::router::{FollowerProgress, Progress};
use raftkv_test_replicas::Shorthands;

use super::harness::{Node, Routed, integer};

#[test]
fn only_listening_followers_apply_before_the_next_heartbeat() {
    let (mut cluster, [leader, followers @ ..]) = Routed::new();
    for is_listening in [false, true, false] {
        for follower in followers {
            cluster.node(follower).router.set_listening(is_listening);
        }
        cluster.tick(50);
        cluster.run(leader, "INCR n").unwrap();
        let applied = cluster.node(leader).replica.applied();
        for follower in followers {
            assert_eq!(cluster.node(follower).replica.applied() == applied, is_listening);
        }
    }
}

#[test]
fn reply_waits_for_the_local_apply() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.node(follower).router.set_listening(true);
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    cluster.lagging.insert(follower);
    let request = cluster.submit(follower, "INCR n");
    cluster.tick(5);
    assert_eq!(cluster.run(leader, "INCR n"), integer(3));
    assert!(!cluster.replies.contains_key(&request));
    cluster.lagging.clear();
    cluster.tick(20);
    assert_eq!(cluster.replies[&request], integer(2));
}

#[test]
fn wait_for_the_local_apply_is_bounded() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    cluster.node(follower).router.set_listening(true);
    cluster.lagging.insert(follower);
    let request = cluster.submit(follower, "INCR n");
    cluster.tick(55);
    assert_eq!(cluster.replies[&request], integer(1));
}

#[test]
fn reply_that_overtakes_the_local_apply_is_reported() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    cluster.node(follower).router.set_listening(true);
    cluster.run(follower, "INCR n").unwrap();
    assert_eq!(cluster.early_replies, 0);
    cluster.lagging.insert(follower);
    cluster.submit(follower, "INCR n");
    cluster.tick(55);
    assert_eq!(cluster.early_replies, 1);
    assert_eq!(cluster.run(follower, "INCR n"), integer(3));
    assert_eq!(cluster.early_replies, 2);
}

#[test]
fn read_barrier_is_never_served_by_the_leader() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.run(follower, "INCR n").unwrap();
    // The leader refuses a read index to a follower that it is probing.
    cluster.node(leader).replica.report_unreachable(follower);
    let [read, barrier] = ["STRLEN n", ""].map(|commands| cluster.submit(follower, commands));
    assert_eq!(cluster.replies[&read], integer(1));
    assert!(!cluster.replies.contains_key(&barrier));
    cluster.tick(100);
    assert_eq!(cluster.replies[&barrier], Ok(vec![]));
}

#[test]
fn every_node_reports_the_progress_of_the_leader() {
    let (mut cluster, nodes @ [leader, ..]) = Routed::new();
    for node in nodes {
        cluster.run(node, "INCR n").unwrap();
        let Node { router, replica, .. } = cluster.node(node);
        router.watch_progress(replica);
        cluster.settle();
        let commit = cluster.node(leader).replica.applied();
        let followers = vec![FollowerProgress { is_live: true, match_index: commit }; 2];
        assert_eq!(cluster.progress.take(), Some(Progress { commit, followers }));
        cluster.node(node).router.unwatch_progress();
    }
}

#[test]
fn progress_is_empty_without_a_leader() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    cluster.isolated.insert(follower);
    let Node { router, replica, .. } = cluster.node(follower);
    router.watch_progress(replica);
    cluster.tick(200);
    assert_eq!(cluster.progress.unwrap().followers, []);
}
