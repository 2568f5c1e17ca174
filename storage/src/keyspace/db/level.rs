//! Cluster feature level: the commands, options, formats and apply behaviour that a log may use.
//!
//! Every replica executes every command, so a node that does not know an option would diverge. The
//! level is replicated state, and only a log entry raises it. A leader proposes nothing above the
//! level, and handlers choose their behaviour by it, so old entries replay as they first ran.
//!
//! A cluster serves only at [`FeatureLevel::PREVIOUS`] or above. So only apply, and the code that
//! reads stored data, needs to know the lower levels.

use std::fmt;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::set::Listpacks;

/// A cluster feature level. Levels only rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of a log without an upgrade entry: everything that the first release can apply.
    pub const V1: Self = Self(1);
    /// Adds replicated cluster state, the memory limit and the clock reset.
    pub const V2: Self = Self(2);
    /// Adds databases 1 to 15, pub/sub, stored scripts, deduplication and membership changes.
    pub const V3: Self = Self(3);
    /// Adds the commands and the apply behaviour of Redis 7.2 to 8.4, and imports.
    pub const V4: Self = Self(4);
    /// Adds idempotency keys and the transactions of the HTTP API.
    pub const V5: Self = Self(5);
    /// Adds the clock offset, which keeps relative TTLs when the wall clocks are stepped, and
    /// limits the working memory of XCLAIM and of all reads whose replies are recorded. Adds the
    /// commands and options that Redis 8.6 and 8.8 gave the existing types, and the JSON type.
    pub const V6: Self = Self(6);
    /// Adds the log of touched keys for WATCH, effects that omit long replies, and eviction.
    pub const V7: Self = Self(7);
    /// Adds the eviction policy, the default language of search indexes, and online resharding.
    pub const V8: Self = Self(8);
    /// Adds the memory reserve for queue workers, cluster-wide limits, stream trimming by size,
    /// and raised key versions.
    pub const V9: Self = Self(9);
    /// Adds the log entries with which replicas agree to skip a command that panics, and the
    /// deduplication records of proxies.
    pub const V10: Self = Self(10);
    /// Adds safe defaults: authenticated peers, hidden key names, a bounded `maxmemory`, a guard
    /// for clients' writes during an import, and a WATCH that fails in doubt.
    pub const V11: Self = Self(11);
    /// The highest level that this build can apply.
    pub const LATEST: Self = Self::V11;
    /// The level of the previous release, and the lowest at which a cluster serves. A leader raises
    /// a lower level to this one, and a node refuses a peer that does not support it.
    pub const PREVIOUS: Self = Self::V11;
    /// The version of the release that has introduced [`FeatureLevel::PREVIOUS`].
    pub const PREVIOUS_RELEASE: &str = "0.2.0";

    /// Returns the Redis version whose commands a cluster at this level has.
    #[must_use]
    pub fn redis_version(self) -> [u8; 3] {
        match self.0 {
            6.. => [8, 8, 0],
            4.. => [8, 4, 0],
            _ => [7, 0, 15],
        }
    }

    /// Returns whether small sets may use the listpack encoding.
    pub(crate) fn set_listpacks(self) -> Listpacks {
        if self.follows_redis_8_4() { Listpacks::Allowed } else { Listpacks::Forbidden }
    }

    /// Checks that a cluster at this level may use a feature.
    ///
    /// # Errors
    ///
    /// The reply for the client, which names the upgrade command.
    pub fn require(self, required: Self) -> Result<(), Reply> {
        if required <= self {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR this request needs cluster feature level {required}, and the cluster is at \
                 level {self}: update every node, then run 'raftkv cluster upgrade --endpoint URL'"
        )))
    }
}

/// Defines a method for each feature, which returns whether a cluster at this level has it. Code
/// asks for a feature by name, and only this table knows the level that introduced it.
macro_rules! features {
    ($($level:ident: $($name:ident),+;)+) => {
        impl FeatureLevel {$($(
            #[inline]
            pub fn $name(self) -> bool {
                self >= Self::$level
            }
        )+)+}
    };
}

features! {
    V2: has_cluster_state;
    V3: has_script_effects;
    V4: follows_redis_8_4;
    V5: has_idempotency_keys;
    V6: follows_redis_8_8, has_json, has_typed_scan, has_clock_offset, evicts_scripts,
        limits_working_memory, tracks_writes_beside_imports, keeps_redundant_acl_rules;
    V7: has_touch_log, omits_long_replies, has_ranked_search, keeps_indexes_in_imports;
    V8: has_default_language, prefers_exact_words, has_normalized_scores, aggregates_like_redis,
        checks_retries_at_apply, defers_eviction, clamps_dumped_counters, has_shared_entries;
    V9: has_drain_reserve, trims_streams_by_size, raises_versions, counts_swap_as_write,
        keeps_key_priority;
    V10: has_proxies;
    V11: records_flushes, guards_client_writes, authenticates_peers, hides_key_names,
        fails_watch_in_doubt, replaces_fields_when_full, counts_proxy_records, reports_footprints,
        closes_imports, keeps_long_positions;
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
