//! The default search language of clusters whose data was written at an old feature level.

use raftkv_replica::persist::new_cluster::inherit;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::SnapshotMeta;

use super::old_levels::{keyspace_at, stored_at};

#[test]
fn raise_and_restore_keep_the_default_language_of_the_old_level() {
    for (level, language) in [(6, "none"), (7, "english"), (8, "english")] {
        let (mut cluster, leader) = stored_at(FeatureLevel(level), &[]).elected();
        cluster.tick(20);
        let replica = cluster.replica(leader);
        assert_eq!(replica.health().feature_level, FeatureLevel::PREVIOUS.0);
        assert_eq!(replica.health().search_default_language, language);
        let (last, configuration) = (replica.raft().last(), replica.raft().configuration().clone());
        let state = keyspace_at(FeatureLevel(level)).cluster().clone();
        let restored = inherit(state, &SnapshotMeta { last, configuration }, Purpose::Copy);
        assert_eq!(restored.settings().get(ClusterSettings::LANGUAGE), language);
    }
}
