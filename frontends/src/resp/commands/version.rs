//! The Redis version and the modules that the node reports. Client libraries choose commands by
//! them.

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::backend::Backend;

/// Returns the version of the cluster's feature level.
pub(crate) fn current(backend: &Backend) -> String {
    text(backend.store.feature_level())
}

pub(crate) fn text(level: FeatureLevel) -> String {
    let [major, minor, patch] = level.redis_version();
    format!("{major}.{minor}.{patch}")
}

/// Returns the names and versions of the Redis modules whose commands a feature level has.
pub(crate) fn modules(level: FeatureLevel) -> impl Iterator<Item = (&'static str, i64)> {
    let version = level.redis_version().iter().fold(0, |all, part| all * 100 + i64::from(*part));
    ["ReJSON", "search"].into_iter().map(move |name| (name, version))
}

pub(super) fn module_list(backend: &Backend) -> Reply {
    let describe = |(name, version)| {
        Reply::Map(vec![
            (Reply::bulk("name"), Reply::bulk(name)),
            (Reply::bulk("ver"), Reply::Integer(version)),
            (Reply::bulk("path"), Reply::bulk("")),
            (Reply::bulk("args"), Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(modules(backend.store.feature_level()).map(describe).collect())
}
