//! The Redis version and the modules that the node reports. Client libraries choose commands by
//! them.

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::backend::Backend;

/// A new cluster's second entry sets its feature level.
const FOUNDING_ENTRIES: u64 = 2;

/// Returns the version of the cluster's feature level.
pub(crate) async fn current(backend: &Backend) -> String {
    text(level(backend).await)
}

/// Returns the cluster's feature level. A node that has not applied the first entries does not know
/// it, and assumes a new cluster.
pub(crate) async fn level(backend: &Backend) -> FeatureLevel {
    let is_unknown = backend.store.feature_level() == FeatureLevel::V1
        && !backend
            .admin
            .status(false)
            .await
            .is_ok_and(|node| node.status.applied_index >= FOUNDING_ENTRIES);
    if is_unknown { FeatureLevel::LATEST } else { backend.store.feature_level() }
}

pub(crate) fn text(level: FeatureLevel) -> String {
    let [major, minor, patch] = level.redis_version();
    format!("{major}.{minor}.{patch}")
}

/// Returns the names and versions of the Redis modules whose commands a feature level has.
pub(crate) fn modules(level: FeatureLevel) -> impl Iterator<Item = (&'static str, i64)> {
    let version = level.redis_version().iter().fold(0, |all, part| all * 100 + i64::from(*part));
    let names = ["ReJSON", "search"].into_iter().filter(move |_| level.has_json());
    names.map(move |name| (name, version))
}

pub(super) async fn module_list(backend: &Backend) -> Reply {
    let describe = |(name, version)| {
        Reply::Map(vec![
            (Reply::bulk("name"), Reply::bulk(name)),
            (Reply::bulk("ver"), Reply::Integer(version)),
            (Reply::bulk("path"), Reply::bulk("")),
            (Reply::bulk("args"), Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(modules(level(backend).await).map(describe).collect())
}
