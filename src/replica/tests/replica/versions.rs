//! The leader's raise of the key versions above its version floor.

use raftkv_replica::timeline::VersionFloor;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, upgraded};

const SERVED: u64 = 1 << 50;

fn next_write_is_above(cluster: &mut Cluster, leader: NodeId) -> bool {
    let replies = cluster.run(leader, "INCR lock; KEYVERSION lock").unwrap();
    matches!(replies[1], Reply::Integer(version) if version as u64 > SERVED)
}

#[test]
fn one_entry_raises_the_versions_before_the_next_write() {
    let (mut cluster, leader) = upgraded();
    let last = cluster.replica(leader).raft().last().index;
    cluster.replica(leader).note_version_floor(VersionFloor::new(SERVED), None);
    assert!(next_write_is_above(&mut cluster, leader));
    assert_eq!(cluster.replica(leader).raft().last().index, last + 2);
    cluster.assert_converges();
}
