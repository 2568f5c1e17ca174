//! The deprecated `Turn` API: a turn leaves the remaining output for the `take_` methods.

#![allow(deprecated)]

use raftkv_raft::ElectionEvent;
use raftkv_replica::{Replica, RequestId, Turn};
use raftkv_storage::keyspace::Reply;
use raftkv_test_replicas::{Cluster, batch, node};

/// Takes a turn of a single voter whose disk never waits.
fn turn(replica: &mut Replica) -> Turn {
    let turn = replica.turn(|| 0);
    if let Some(last) = turn.write.entries.last() {
        replica.persisted(last.id);
    }
    for envelope in &turn.promises {
        replica.step(envelope.clone());
    }
    turn
}

#[test]
fn turn_leaves_events_statistics_and_scripts_to_be_taken() {
    let mut cluster = Cluster::new(&["A"]);
    let replica = cluster.replica(node("A"));
    for _ in 0..200 {
        replica.tick(false);
        turn(replica);
    }
    replica.submit(RequestId(1), batch("GET k"));
    replica.submit(RequestId(2), batch("EVAL s 0"));
    assert_eq!(turn(replica).outcomes, [(RequestId(1), Ok(vec![Reply::Null]))]);
    assert_eq!(replica.take_key_counts().lookups.misses, 1);
    let events = replica.take_election_events();
    assert!(events.iter().any(|event| matches!(event, ElectionEvent::Campaign(..))));
    assert!(replica.take_script_work().is_some());
}
