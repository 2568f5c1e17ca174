//! The settings of feature level 8 in new, upgraded and restored clusters.

use raftkv_replica::Settings;
use raftkv_replica::persist::new_cluster::inherit;
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::Cluster;

fn support(cluster: &mut Cluster, level: FeatureLevel) {
    let settings = Settings { supported_level: level, ..Settings::default() };
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_settings(settings));
    }
}

fn founded_at(level: FeatureLevel) -> (Cluster, NodeId) {
    let mut cluster = Cluster::reporting(&[0; 3]);
    support(&mut cluster, level);
    let (mut cluster, leader) = cluster.elected();
    cluster.tick(20);
    assert_eq!(cluster.replica(leader).health().feature_level, level.0);
    (cluster, leader)
}

fn upgrade(cluster: &mut Cluster, leader: NodeId) {
    support(cluster, FeatureLevel::V8);
    assert_eq!(cluster.administer(leader, AdminAction::Upgrade), Ok(8));
    cluster.tick(20);
}

#[test]
fn upgrade_and_restore_keep_the_default_language_of_the_old_level() {
    for (level, language) in [(6, "none"), (7, "english"), (8, "english")] {
        let (mut cluster, leader) = founded_at(FeatureLevel(level));
        assert_eq!(cluster.replica(leader).health().search_default_language, language);
        let replica = cluster.replica(leader);
        let (last, configuration) = (replica.raft().last(), replica.raft().configuration().clone());
        let old = raftkv_storage::types::SnapshotMeta { last, configuration };
        let restored = inherit(replica.keyspace().cluster().clone(), &old, Purpose::Copy);
        assert_eq!(restored.settings().get(ClusterSettings::LANGUAGE), language);
        upgrade(&mut cluster, leader);
        assert_eq!(cluster.replica(leader).health().search_default_language, language);
    }
}

#[test]
fn cache_flag_waits_for_the_level_of_the_policy_beside_it() {
    let (mut cluster, leader) = founded_at(FeatureLevel::V7);
    let flags = ClusterSettings::default().with(CacheScope::PREFIXES, b"c:").unwrap();
    let flags = flags.with(ClusterSettings::POLICY, b"volatile-lru").unwrap();
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_flags(flags.clone()));
    }
    cluster.tick(20);
    assert_eq!(cluster.replica(leader).health().cache_prefixes, "");
    assert_eq!(cluster.alarms(leader), ["cache_flags_mismatch"]);
    upgrade(&mut cluster, leader);
    let health = cluster.replica(leader).health();
    assert_eq!([health.cache_prefixes, health.maxmemory_policy], ["c:", "volatile-lru"]);
    assert!(cluster.alarms(leader).is_empty());
}
