//! The order of a client's batches that are in flight together.

use raftkv_replica::RequestId;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, batch, bulk, led, pair};

fn follow(cluster: &mut Cluster, at: NodeId, position: Position, commands: &str) -> RequestId {
    let mut batch = batch(commands);
    batch.follow(Some(position));
    cluster.submit_batch(at, batch)
}

#[test]
fn read_runs_between_two_writes_that_commit_together() {
    let (mut cluster, leader) = led();
    cluster.submit(leader, "SET k first");
    let last = cluster.replica(leader).status().last;
    let read = follow(&mut cluster, leader, Position::Write(last.term, last.index), "GET k");
    follow(&mut cluster, leader, Position::Read(last.term, last.index), "SET k second");
    cluster.settle();
    assert_eq!(cluster.outcome(read), Some(&Ok(vec![bulk("first")])));
}

#[test]
fn write_behind_an_overwritten_entry_is_refused() {
    let (mut cluster, old) = led();
    cluster.cut_off.insert(old);
    cluster.submit(old, "SET k lost");
    let lost = cluster.replica(old).status().last;
    let leader = cluster.elect();
    let write = follow(&mut cluster, leader, Position::Write(lost.term, lost.index), "SET k v");
    cluster.settle();
    assert_eq!(cluster.outcome(write), Some(&Err(Error::NotLeader { leader })));
    assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::Null]));
}

#[test]
fn blocking_command_before_a_fence_does_not_miss_its_entry() {
    let (mut cluster, leader) = led();
    let position = Position::Read(cluster.replica(leader).raft().term(), 0);
    let reader = cluster.begin_wait(leader, "XREAD BLOCK 0 STREAMS s 0");
    let popper = cluster.begin_wait(leader, "BLPOP l 0");
    follow(&mut cluster, leader, position, "XADD s 1 f v; RPUSH l x");
    cluster.settle();
    assert!(matches!(cluster.outcome(reader).unwrap().as_deref(), Ok([Reply::ByKey(_)])));
    assert_eq!(cluster.outcome(popper), Some(&pair("l", "x")));
}
