//! Memory limit at feature level 1, where the leader enforces it before proposing.

use raftkv_replica::{RequestId, Settings};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_replicas::{Cluster, node};

#[test]
fn leader_at_level_1_refuses_growth_before_proposing() {
    let mut cluster = Cluster::new(&["A"]);
    let mut settings = Settings::default();
    (settings.supported_level, settings.maxmemory) = (FeatureLevel::V1, 2 << 20);
    cluster.configure(node("A"), |replica| replica.with_settings(settings));
    let id = cluster.elect();
    let before = cluster.replicas[&id].status().last.index;
    // None of them is applied before the last is submitted.
    let requests = [0, 1, 2].map(|key| cluster.submit(id, &format!("SETBIT {key} 60000000 1")));
    cluster.settle();
    assert_eq!(cluster.outcome(requests[2]), Some(&Ok(vec![OUT_OF_MEMORY])));
    assert_eq!(cluster.run(id, "SET k v"), Ok(vec![OUT_OF_MEMORY]));
    assert_eq!(cluster.replicas[&id].status().last.index, before + 2);
    assert_eq!(cluster.run(id, "DEL 0"), Ok(vec![Reply::Integer(1)]));

    let lift = AdminEntry::SetMaxmemory(Some(0)).batch();
    assert!(!cluster.replica(id).submit(RequestId(1000), lift));
    assert_eq!(cluster.run(id, "SET k v"), Ok(vec![Reply::Ok]));
}
