//! Key statistics: each hit, miss and expired key counts once, on one node.

use raftkv_replica::KeyCounts;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, batch, upgraded};

/// Adds up two of a node's counters since the last call.
fn sum(cluster: &mut Cluster, id: NodeId, pick: fn(KeyCounts) -> (u64, u64)) -> (u64, u64) {
    let counts = cluster.output(id).key_counts.drain(..).map(pick);
    counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
}

/// Returns the leader's hits and misses since the last call, and checks that no follower has any.
#[track_caller]
fn lookups(cluster: &mut Cluster, leader: NodeId) -> (u64, u64) {
    cluster.tick(5);
    for id in cluster.others(leader) {
        assert_eq!(sum(cluster, id, |it| (it.lookups.hits, it.lookups.misses)), (0, 0));
    }
    sum(cluster, leader, |it| (it.lookups.hits, it.lookups.misses))
}

#[test]
fn reads_count_once_wherever_they_are_in_a_batch() {
    let (mut cluster, leader) = upgraded();
    for (commands, expected) in [
        ("SET k v; HSET h f v; DEL none; INCR n", (0, 0)),
        ("GET k; GET none; MGET k none none", (2, 3)),
        ("HGET h none; HGET none f; GET h; EXISTS k none; DBSIZE", (3, 2)),
        ("GET k; SET k w; GET none", (1, 1)),
        ("SET k v GET; GETDEL none; COPY k copy", (2, 1)),
        // A dry run that answers, one that is repeated for its reads, and one that is abandoned.
        ("GETDEL none", (0, 1)),
        ("GET k; SET k v NX; GET none", (1, 1)),
        ("GETDEL none; GETDEL k", (1, 1)),
    ] {
        cluster.run(leader, commands).unwrap();
        assert_eq!(lookups(&mut cluster, leader), expected, "{commands}");
    }
}

#[test]
fn retry_of_an_executed_request_counts_nothing() {
    let (mut cluster, leader) = upgraded();
    for (attempt, expected) in [(0, (1, 1)), (1, (0, 0))] {
        let mut request = batch("GET k; SET k v; GET k");
        request.set_dedup_id(DedupId { session: 7, slot: 0, sequence: 1, attempt });
        cluster.run_batch(leader, request).unwrap();
        assert_eq!(lookups(&mut cluster, leader), expected);
    }
}

#[test]
fn expired_key_counts_on_every_replica_but_for_one_leader() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SET a v PX 50; SET b v PX 50; SET c v PX 50; DEL c").unwrap();
    cluster.tick(20);
    for id in cluster.ids() {
        let counts = sum(&mut cluster, id, |it| (it.expired, it.expired_as_leader));
        assert_eq!(counts, (2, 2 * u64::from(id == leader)));
    }
}
