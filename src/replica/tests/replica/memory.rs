//! The leader's checks of memory limits: of writes at feature level 1, and of CONFIG SET.

use raftkv_replica::{RequestId, Settings};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::{ClusterLimits, FeatureLevel, Reply};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, node, upgraded};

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

fn give_memory(cluster: &mut Cluster, id: NodeId, mib: u64) {
    let mut settings = Settings::default();
    (settings.node_memory, settings.maxmemory) = (mib << 20, 1 << 20);
    cluster.configure(id, |replica| replica.with_settings(settings));
    cluster.tick(200);
}

#[test]
fn configured_limits_stay_within_the_memory_of_the_smallest_voter() {
    let (mut cluster, leader) = upgraded();
    let follower = cluster.others(leader)[0];
    give_memory(&mut cluster, follower, 1192);
    let limit =
        |cluster: &Cluster| cluster.replicas[&leader].keyspace().cluster().maxmemory() >> 20;
    let maxmemory = |mib: u64| AdminEntry::SetMaxmemory(Some(mib << 20)).batch();
    let scripts = |mib: u64| {
        ClusterLimits::config_batch(mib, &[("script-memory-limit", (mib << 20).to_string())])
    };
    for (batch, fits) in [
        (maxmemory(400), true),
        (maxmemory(501), false),
        (scripts(298), true),
        (scripts(299), false),
    ] {
        assert_eq!(cluster.run_batch(leader, batch) == Ok(vec![Reply::Ok]), fits);
    }
    assert_eq!(limit(&cluster), 400);
    assert_eq!(cluster.run_batch(leader, maxmemory(0)), Ok(vec![Reply::Ok]));
    assert_eq!(limit(&cluster), 500);
    give_memory(&mut cluster, follower, 792);
    assert_eq!(limit(&cluster), 500, "one small voter must not evict the cluster's cache");
    let other = cluster.others(leader)[1];
    give_memory(&mut cluster, other, 992);
    assert_eq!(limit(&cluster), 400);
    cluster.assert_converges();
}
