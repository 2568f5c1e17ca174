//! The leader's checks of the memory limits that CONFIG SET asks for.

use raftkv_replica::Settings;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{ClusterLimits, Reply};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, upgraded};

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
