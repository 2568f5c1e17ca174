//! The raftkv equivalents of the directives in a redis.conf or valkey.conf.

use raftkv_support::parameters::ConfigEffect;

/// Directives whose value is that of a raftkv setting, and its key.
const KEYS: [(&str, &str); 16] = [
    ("aclfile", "aclfile"),
    ("bind", "host"),
    ("cluster-announce-hostname", "advertise-host"),
    ("cluster-announce-ip", "advertise-host"),
    ("dir", "data-dir"),
    ("io-threads", "io-threads"),
    ("loglevel", "log"),
    ("maxmemory", "maxmemory"),
    ("port", "resp-port"),
    ("proto-max-bulk-len", "max-value-bytes"),
    ("replica-announce-ip", "advertise-host"),
    ("tls-auth-clients", "tls-auth-clients"),
    ("tls-ca-cert-file", "tls-ca-cert-file"),
    ("tls-cert-file", "tls-cert-file"),
    ("tls-key-file", "tls-key-file"),
    ("tls-port", "resp-port"),
];

/// Directives with no equivalent in raftkv.toml or CONFIG SET, each with the reason to print. A
/// name may have a wildcard. The first match counts.
const REASONS: [(&str, &str); 10] = [
    ("rename-command", "the commands STAY AVAILABLE; deny them with ACL rules such as -flushall"),
    ("loadmodule", "modules are not supported"),
    ("databases", "there are always 16 databases"),
    ("unixsocket*", "raftkv listens only on TCP"),
    (
        "save append* aof* auto-aof-* no-appendfsync-* rdb* dbfilename stop-writes-*",
        "every write is synced before it is acknowledged; 'raftkv import' loads the old files",
    ),
    (
        "repl* slave* master* primary* min-replicas-* min-slaves-* cluster-* sentinel",
        "Raft replicates the data and elects the leader; set grpc-peers and auto-join",
    ),
    (
        "daemonize pidfile supervised logfile log-* syslog-*",
        "raftkv stays in the foreground and logs to standard error",
    ),
    ("protected-mode", "a host other than loopback needs TLS and a password, or insecure-listen"),
    (
        "active* lazyfree-* jemalloc-* *hz hash-max-* list-* set-max-* zset-max-* hll-* \
         stream-node-* lfu-* maxmemory-* io-threads-* disable-thp oom-score-*",
        "tuning of Redis' internals",
    ),
    ("tcp-* maxclients tls-*", "not configurable"),
];

/// Returns the key of the raftkv setting that takes a directive's place.
pub fn key_for(directive: &str) -> Option<&'static str> {
    KEYS.iter().find(|(name, _)| *name == directive).map(|(_, key)| *key)
}

/// Returns why a directive has no key, if it is a known one.
pub(super) fn reason_for(directive: &str) -> Option<&'static str> {
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => directive.starts_with(start) && directive.ends_with(end),
        None => pattern == directive,
    };
    let listed = REASONS.iter().find(|(names, _)| names.split(' ').any(matches)).map(|it| it.1);
    match ConfigEffect::of(directive.as_bytes()) {
        Some(ConfigEffect::Replicated) => Some("set it once with CONFIG SET; it is replicated"),
        Some(ConfigEffect::Recorded) => listed.or(Some("CONFIG SET accepts it without effect")),
        None => listed,
    }
}
