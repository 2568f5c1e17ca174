//! The table of the parameters that CONFIG SET accepts: names, aliases, defaults and value types.
//!
//! The RESP server validates and stores their values. The reader of `redis.conf` only names them.

use raftkv_storage::keyspace::ClusterSettings;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::script::TIME_LIMIT_MS_MAX;

/// The type and range of a parameter's value.
#[derive(Clone, Copy, Debug)]
pub enum ValueKind {
    /// An integer in this range.
    Integer(i64, i64),
    /// A size with an optional unit, and its minimum in bytes.
    Memory(i64),
    /// A size from 1 MiB up to the limit that the node was started with.
    RequestSize(usize),
    /// A size, or `default`.
    MemoryOrDefault,
    /// `yes` or `no`.
    YesNo,
    /// One of these.
    OneOf(&'static [&'static str]),
    /// Classes of events, a letter each.
    Events,
    /// Pairs of seconds and changes.
    SavePoints,
    /// Groups of a client class, a hard limit, a soft limit and its seconds.
    OutputLimits,
    /// Numbers from 0 to 100.
    Percentiles,
    /// Any bytes, which are not stored here.
    Password,
    /// A setting of [`ClusterSettings`], by name.
    Cluster(&'static str),
}

pub const MAXMEMORY: &str = "maxmemory";
pub const PASSWORD: &str = "requirepass";
pub const CHANNELS_DEFAULT: &str = "acl-pubsub-default";
pub const ACL_LOG_LENGTH: &str = "acllog-max-len";
pub const TRACKING: &str = "tracking-table-max-keys";
pub const EVENTS: &str = "notify-keyspace-events";
pub const OUTPUT_LIMIT: &str = "client-output-buffer-limit";
pub const BULK_LIMIT: &str = "proto-max-bulk-len";
pub const REQUEST_LIMIT: &str = "client-query-buffer-limit";
pub const IDLE_TIMEOUT: &str = "timeout";
pub const BUSY_THRESHOLD: &str = "busy-reply-threshold";
pub const LATENCY_THRESHOLD: &str = "latency-monitor-threshold";
pub const LATENCY_TRACKING: &str = "latency-tracking";
pub const PERCENTILES: &str = "latency-tracking-info-percentiles";
pub const SLOWLOG_THRESHOLD: &str = "slowlog-log-slower-than";
pub const SLOWLOG_LENGTH: &str = "slowlog-max-len";
pub const SCRIPT_TIME: &str = "script-time-limit";
pub const SCRIPT_MEMORY: &str = "script-memory-limit";

const COUNT: ValueKind = ValueKind::Integer(0, i64::MAX);
const COUNT_32: ValueKind = ValueKind::Integer(0, i32::MAX as i64);
pub const SIZE: ValueKind = ValueKind::Memory(0);

/// The name, the default and the valid values of a settable parameter.
pub type Row = (&'static str, &'static str, ValueKind);

const fn cluster_setting(name: &'static str, default: &'static str) -> Row {
    (name, default, ValueKind::Cluster(name))
}

/// The parameters that CONFIG SET changes for the whole cluster.
pub const REPLICATED: &[Row] = &[
    cluster_setting(CacheScope::DATABASES, ""),
    cluster_setting(CacheScope::PREFIXES, ""),
    cluster_setting(ClusterSettings::LANGUAGE, "english"),
    cluster_setting(ClusterSettings::POLICY, "noeviction"),
    (CHANNELS_DEFAULT, "resetchannels", ValueKind::OneOf(&["allchannels", "resetchannels"])),
    (EVENTS, "", ValueKind::Events),
    (MAXMEMORY, "0", ValueKind::MemoryOrDefault),
    (PASSWORD, "", ValueKind::Password),
];

/// The `ClusterLimits`. The RESP server fills in the empty defaults, and the largest request
/// sizes. The smallest sizes still admit the CONFIG SET that raises them again.
pub const LIMITS: &[Row] = &[
    (BULK_LIMIT, "", ValueKind::RequestSize(0)),
    (BUSY_THRESHOLD, "", COUNT),
    (OUTPUT_LIMIT, "", ValueKind::OutputLimits),
    (REQUEST_LIMIT, "", ValueKind::RequestSize(0)),
    (SCRIPT_MEMORY, "", ValueKind::Memory(1 << 20)),
    (SCRIPT_TIME, "", ValueKind::Integer(1, TIME_LIMIT_MS_MAX as i64)),
    (ACL_LOG_LENGTH, "128", ValueKind::Integer(0, 100_000)),
    (IDLE_TIMEOUT, "0", COUNT_32),
    (LATENCY_THRESHOLD, "0", COUNT),
    (LATENCY_TRACKING, "yes", ValueKind::YesNo),
    (PERCENTILES, "50 99 99.9", ValueKind::Percentiles),
    (SLOWLOG_LENGTH, "128", COUNT),
    (SLOWLOG_THRESHOLD, "10000", ValueKind::Integer(-1, i64::MAX)),
    (TRACKING, "", COUNT),
];

/// The parameters that CONFIG SET only records for CONFIG GET.
pub const RECORDED: &[Row] = &[
    ("hash-max-listpack-entries", "512", COUNT),
    ("hash-max-listpack-value", "64", SIZE),
    ("hll-sparse-max-bytes", "3000", SIZE),
    ("list-compress-depth", "0", COUNT_32),
    ("list-max-listpack-size", "-2", ValueKind::Integer(i32::MIN as i64, i32::MAX as i64)),
    ("sanitize-dump-payload", "no", ValueKind::OneOf(&["no", "yes", "clients"])),
    ("save", "", ValueKind::SavePoints),
    ("set-max-intset-entries", "512", COUNT),
    ("set-max-listpack-entries", "128", COUNT),
    ("set-max-listpack-value", "64", SIZE),
    ("stream-node-max-bytes", "4096", SIZE),
    ("stream-node-max-entries", "100", COUNT),
    ("zset-max-listpack-entries", "128", COUNT),
    ("zset-max-listpack-value", "64", SIZE),
];

pub const SETTABLE: [(ConfigEffect, &[Row]); 3] = [
    (ConfigEffect::Replicated, REPLICATED),
    (ConfigEffect::Replicated, LIMITS),
    (ConfigEffect::Recorded, RECORDED),
];

/// The effect of CONFIG SET on a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigEffect {
    /// It changes the setting of the whole cluster.
    Replicated,
    /// It only changes the reply of CONFIG GET.
    Recorded,
}

impl ConfigEffect {
    /// Returns the effect for a name or an alias, or `None` if CONFIG SET cannot change it.
    #[must_use]
    pub fn of(name: &[u8]) -> Option<Self> {
        let name = resolve_alias(name);
        let is_meant = |row: &Row| name.eq_ignore_ascii_case(row.0.as_bytes());
        SETTABLE.iter().find(|(_, rows)| rows.iter().any(is_meant)).map(|(effect, _)| *effect)
    }
}

/// Returns the name that an alias stands for, or else the given name.
pub fn resolve_alias(name: &[u8]) -> &[u8] {
    let alias = ALIASES.iter().find(|(alias, _)| name.eq_ignore_ascii_case(alias.as_bytes()));
    alias.map_or(name, |(_, of)| of.as_bytes())
}

/// Aliases of the settable parameters, and of immutable ones.
pub const ALIASES: &[(&str, &str)] = &[
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", BUSY_THRESHOLD),
    ("slave-read-only", "replica-read-only"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];
