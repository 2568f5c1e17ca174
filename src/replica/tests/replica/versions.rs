//! The leader's raise of the key versions above its version floor.

use raftkv_replica::timeline::VersionFloor;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, led, upgraded};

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

#[test]
fn cluster_at_level_8_raises_an_alarm_until_its_upgrade() {
    let (mut cluster, leader) = led();
    cluster.replica(leader).note_version_floor(VersionFloor::new(SERVED), None);
    for (level, is_raised) in [(FeatureLevel::V8, false), (FeatureLevel::V9, true)] {
        cluster.run_batch(leader, AdminEntry::Upgrade(level).batch()).unwrap();
        assert_eq!(next_write_is_above(&mut cluster, leader), is_raised);
        let alarms = cluster.replica(leader).health().alarms;
        assert_eq!(alarms.iter().any(|it| it.code == "versions_behind"), !is_raised);
    }
}
