//! Specs of the session commands. The RESP frontend implements them, and they are never logged.

use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::command::{SessionEffect as E, Spec};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;

/// The flags of the commands that a connection can always run, even before it logs in.
const BEFORE_LOGIN: &[F] =
    &[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::NO_AUTH, F::ALLOW_BUSY, F::CAT_CONNECTION];

/// The flags of the simple commands that concern only the connection.
const CONNECTION: &[F] = &[F::LOADING, F::STALE, F::FAST, F::CAT_CONNECTION];

/// The flags of the commands that prepare or discard a transaction.
const TRANSACTION: &[F] =
    &[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::ALLOW_BUSY, F::CAT_TRANSACTION];

/// The commands that concern the connection, the node or the cluster. The frontends implement them.
pub(super) const SPECS: &[Spec] = &[
    Spec::session("acl", -2).doc("server", "6.0.0").contains(ACL),
    Spec::session("asking", 1)
        .effect(E::Connection)
        .with(&[F::FAST, F::CAT_CONNECTION])
        .doc("cluster", "3.0.0"),
    Spec::session("auth", -2)
        .effect(E::Connection)
        .secrets(|_, _| true)
        .with(BEFORE_LOGIN)
        .doc("connection", "1.0.0"),
    Spec::session("bgsave", -1)
        .effect(E::Server)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .no_async_loading()
        .doc("server", "1.0.0"),
    Spec::session("client", -2).doc("connection", "2.4.0").contains(CLIENT),
    Spec::session("cluster", -2).doc("cluster", "3.0.0").contains(CLUSTER),
    Spec::session("command", -1)
        .with(&[F::LOADING, F::STALE, F::CAT_CONNECTION])
        .doc("server", "2.8.13")
        .tips(&["nondeterministic_output_order"])
        .contains(COMMAND),
    Spec::session("config", -2).doc("server", "2.0.0").contains(CONFIG),
    Spec::session("discard", 1)
        .effect(E::EndsTransaction)
        .with(TRANSACTION)
        .doc("transactions", "2.0.0"),
    Spec::session("echo", 2).with(CONNECTION).doc("connection", "1.0.0"),
    Spec::session("exec", 1)
        .effect(E::EndsTransaction)
        .with(&[F::NOSCRIPT, F::LOADING, F::STALE, F::SKIP_SLOWLOG, F::CAT_TRANSACTION])
        .doc("transactions", "1.2.0"),
    Spec::session("failover", -1)
        .effect(E::Server)
        .cluster_action()
        .with(&[F::ADMIN, F::NOSCRIPT, F::STALE])
        .doc("server", "6.2.0"),
    Spec::session("hello", -1)
        .effect(E::Connection)
        .secrets(is_hello_secret)
        .with(BEFORE_LOGIN)
        .doc("connection", "6.0.0"),
    Spec::session("hotkeys", -2).doc("server", "8.6.0").contains(HOTKEYS),
    Spec::session("info", -1)
        .with(&[F::LOADING, F::STALE, F::CAT_DANGEROUS])
        .doc("server", "1.0.0")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::session("lastsave", 1)
        .with(&[F::LOADING, F::STALE, F::FAST, F::CAT_ADMIN, F::CAT_DANGEROUS])
        .doc("server", "1.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("latency", -2).doc("server", "2.8.13").contains(LATENCY),
    Spec::session("lolwut", -1).with(&[F::READONLY, F::FAST]).doc("server", "5.0.0"),
    Spec::session("module", -2).doc("server", "4.0.0").contains(MODULE),
    Spec::session("monitor", 1)
        .reveals_data()
        .effect(E::Connection)
        .with(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .audited()
        .doc("server", "1.0.0"),
    Spec::session("multi", 1)
        .effect(E::BeginsTransaction)
        .with(TRANSACTION)
        .doc("transactions", "1.2.0"),
    Spec::session("ping", -1)
        .with(&[F::FAST, F::CAT_CONNECTION])
        .doc("connection", "1.0.0")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::session("quit", -1).effect(E::Connection).with(BEFORE_LOGIN).doc("connection", "1.0.0"),
    Spec::session("psync", -3)
        .effect(E::Connection)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .no_async_loading()
        .no_multi()
        .doc("server", "2.8.0"),
    Spec::session("readonly", 1).effect(E::Connection).with(CONNECTION).doc("cluster", "3.0.0"),
    Spec::session("readwrite", 1).effect(E::Connection).with(CONNECTION).doc("cluster", "3.0.0"),
    Spec::session("replconf", -1)
        .effect(E::Connection)
        .with(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::ALLOW_BUSY])
        .doc("server", "3.0.0"),
    Spec::session("reset", 1).effect(E::Connection).with(BEFORE_LOGIN).doc("connection", "6.2.0"),
    Spec::session("role", 1)
        .with(&[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::CAT_ADMIN, F::CAT_DANGEROUS])
        .doc("server", "2.8.12"),
    Spec::session("save", 1)
        .effect(E::Server)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .no_async_loading()
        .no_multi()
        .doc("server", "1.0.0"),
    Spec::session("select", 2)
        .in_cluster(select_in_cluster)
        .with(CONNECTION)
        .doc("connection", "1.0.0"),
    Spec::session("shutdown", -1)
        .stopping_node()
        .effect(E::Server)
        .audited()
        .with(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::ALLOW_BUSY])
        .no_multi()
        .doc("server", "1.0.0"),
    Spec::session("slowlog", -2).doc("server", "2.2.12").contains(SLOWLOG),
    Spec::session("sync", 1)
        .reveals_data()
        .effect(E::Connection)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .no_async_loading()
        .no_multi()
        .doc("server", "1.0.0"),
    Spec::session("time", 1)
        .with(&[F::LOADING, F::STALE, F::FAST])
        .doc("server", "2.6.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("unwatch", 1).with(TRANSACTION).doc("transactions", "2.2.0"),
    Spec::session("wait", 3)
        .waiting()
        .with(&[F::BLOCKING, F::CAT_CONNECTION])
        .doc("generic", "3.0.0")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    Spec::session("waitaof", 4)
        .waiting()
        .with(&[F::BLOCKING, F::CAT_CONNECTION])
        .doc("generic", "7.2.0")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    Spec::session("watch", -2).with(TRANSACTION).keys_at(1, -1, 1).doc("transactions", "2.2.0"),
];

fn select_in_cluster(args: &[&[u8]]) -> Result<(), Reply> {
    if args.first().is_some_and(|db| integer(db).is_ok_and(|db| db != 0)) {
        return Err(Reply::error("ERR SELECT is not allowed in cluster mode"));
    }
    Ok(())
}

/// Shows only the protocol version, the option names and the client name, so that a password in
/// the wrong place is hidden too.
fn is_hello_secret(args: &[&[u8]], position: usize) -> bool {
    let is_word = |back: usize, word: &str| {
        let arg = position.checked_sub(back).and_then(|at| args.get(at));
        arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let is_version = position == 0 && args.first().is_some_and(|arg| arg.len() == 1);
    let is_public =
        is_version || is_word(0, "auth") || is_word(0, "setname") || is_word(1, "setname");
    is_word(1, "auth") || is_word(2, "auth") || !is_public
}

/// Hides the values of Redis' sensitive parameters, also of those that raftkv refuses.
fn is_config_secret(args: &[&[u8]], position: usize) -> bool {
    const NAMES: [&str; 5] = [
        "requirepass",
        "masterauth",
        "masteruser",
        "tls-key-file-pass",
        "tls-client-key-file-pass",
    ];
    let name = position.checked_sub(1).and_then(|at| args.get(at));
    name.is_some_and(|name| NAMES.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())))
}

const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const ACL: &[Spec] = &[
    acl("acl|cat", -2),
    acl("acl|deluser", -3).effect(E::Server).with(&[F::ADMIN]).tips(ON_ALL_NODES),
    acl("acl|dryrun", -4).reveals_data().with(&[F::ADMIN]).doc("server", "7.0.0"),
    acl("acl|genpass", -2),
    acl("acl|getuser", 3).reveals_data().with(&[F::ADMIN]),
    acl("acl|help", 2).flags_only(&[F::LOADING, F::STALE]),
    acl("acl|list", 2).reveals_data().with(&[F::ADMIN]),
    acl("acl|load", 2).effect(E::Server).with(&[F::ADMIN]),
    acl("acl|log", -2).reveals_data().with(&[F::ADMIN]),
    acl("acl|save", 2).effect(E::Server).with(&[F::ADMIN]).tips(ON_ALL_NODES),
    acl("acl|setuser", -3)
        .effect(E::Server)
        .with(&[F::ADMIN])
        .tips(ON_ALL_NODES)
        .secrets(|_, position| position > 0),
    acl("acl|users", 2).reveals_data().with(&[F::ADMIN]),
    acl("acl|whoami", 2),
];

const fn acl(name: &'static str, arity: i16) -> Spec {
    Spec::session(name, arity).with(&[F::NOSCRIPT, F::LOADING, F::STALE]).doc("server", "6.0.0")
}

const CLIENT: &[Spec] =
    &Family::new("connection", &[F::LOADING, F::STALE, F::CAT_CONNECTION]).of([
        Spec::session("client|caching", 3)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT])
            .since("6.0.0"),
        Spec::session("client|capa", -3)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT, F::ALLOW_BUSY])
            .since("8.0.0"),
        Spec::session("client|getname", 2).with(&[F::NOSCRIPT]).since("2.6.9"),
        Spec::session("client|getredir", 2).with(&[F::NOSCRIPT]).since("6.0.0"),
        Spec::session("client|help", 2).since("5.0.0"),
        Spec::session("client|id", 2).with(&[F::NOSCRIPT]).since("5.0.0"),
        Spec::session("client|info", 2)
            .with(&[F::NOSCRIPT])
            .since("6.2.0")
            .tips(&["nondeterministic_output"]),
        Spec::session("client|kill", -3)
            .effect(E::Server)
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("2.4.0"),
        Spec::session("client|list", -2)
            .reveals_data()
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("2.4.0")
            .tips(&["nondeterministic_output"]),
        Spec::session("client|no-evict", 3)
            .effect(E::Connection)
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("7.0.0"),
        Spec::session("client|no-touch", 3)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT])
            .since("7.2.0"),
        Spec::session("client|pause", -3)
            .effect(E::Server)
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("3.0.0"),
        Spec::session("client|reply", 3).effect(E::Connection).with(&[F::NOSCRIPT]).since("3.2.0"),
        Spec::session("client|setinfo", 4)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT])
            .since("7.2.0")
            .tips(ON_ALL_NODES),
        Spec::session("client|setname", 3)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT])
            .since("2.6.9")
            .tips(ON_ALL_NODES),
        Spec::session("client|tracking", -3)
            .effect(E::Connection)
            .with(&[F::NOSCRIPT])
            .since("6.0.0"),
        Spec::session("client|trackinginfo", 2).with(&[F::NOSCRIPT]).since("6.2.0"),
        Spec::session("client|unblock", -3)
            .effect(E::Server)
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("5.0.0"),
        Spec::session("client|unpause", 2)
            .effect(E::Server)
            .with(&[F::ADMIN, F::NOSCRIPT])
            .since("6.2.0"),
    ]);

const CLUSTER: &[Spec] = &Family::new("cluster", &[F::STALE]).of([
    Spec::session("cluster|countkeysinslot", 3).since("3.0.0"),
    Spec::session("cluster|failover", -2)
        .effect(E::Server)
        .cluster_action()
        .with(&[F::ADMIN])
        .no_async_loading()
        .since("3.0.0"),
    Spec::session("cluster|getkeysinslot", 4).since("3.0.0").tips(&["nondeterministic_output"]),
    Spec::session("cluster|help", 2).with(&[F::LOADING]).since("5.0.0"),
    Spec::session("cluster|info", 2)
        .with(&[F::LOADING])
        .since("3.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|keyslot", 3).with(&[F::LOADING]).since("3.0.0"),
    Spec::session("cluster|links", 2)
        .with(&[F::LOADING])
        .since("7.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|myid", 2).with(&[F::LOADING]).since("3.0.0"),
    Spec::session("cluster|myshardid", 2)
        .with(&[F::LOADING])
        .since("7.2.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|nodes", 2)
        .with(&[F::LOADING])
        .since("3.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|replicas", 3)
        .with(&[F::ADMIN, F::LOADING])
        .since("5.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|shards", 2)
        .with(&[F::LOADING])
        .since("7.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|slaves", 3)
        .with(&[F::ADMIN, F::LOADING])
        .since("3.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("cluster|slot-stats", -4)
        .with(&[F::LOADING])
        .since("8.2.0")
        .tips(&["nondeterministic_output", "request_policy:all_shards"]),
    Spec::session("cluster|slots", 2)
        .with(&[F::LOADING])
        .since("3.0.0")
        .tips(&["nondeterministic_output"]),
]);

const COMMAND: &[Spec] = &Family::new("server", &[F::LOADING, F::STALE, F::CAT_CONNECTION]).of([
    Spec::session("command|count", 2).since("2.8.13"),
    Spec::session("command|docs", -2).since("7.0.0").tips(&["nondeterministic_output_order"]),
    Spec::session("command|getkeys", -3).since("2.8.13"),
    Spec::session("command|getkeysandflags", -3).since("7.0.0"),
    Spec::session("command|help", 2).since("5.0.0"),
    Spec::session("command|info", -2).since("2.8.13").tips(&["nondeterministic_output_order"]),
    Spec::session("command|list", -2).since("7.0.0").tips(&["nondeterministic_output_order"]),
]);

const CONFIG: &[Spec] = &Family::new("server", &[F::LOADING, F::STALE]).of([
    Spec::session("config|get", -3).with(&[F::ADMIN, F::NOSCRIPT]).since("2.0.0"),
    Spec::session("config|help", 2).since("5.0.0"),
    Spec::session("config|resetstat", 2)
        .effect(E::Server)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .since("2.0.0")
        .tips(ON_ALL_NODES),
    Spec::session("config|rewrite", 2)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .since("2.8.0")
        .tips(ON_ALL_NODES),
    Spec::session("config|set", -4)
        .effect(E::Server)
        .secrets(is_config_secret)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .since("2.0.0")
        .tips(ON_ALL_NODES),
]);

const LATENCY: &[Spec] = &[
    latency("latency|doctor", 2),
    latency("latency|graph", 3),
    Spec::session("latency|help", 2).with(&[F::LOADING, F::STALE]).doc("server", "2.8.13"),
    latency("latency|histogram", -2).doc("server", "7.0.0"),
    latency("latency|history", 3),
    latency("latency|latest", 2),
    latency("latency|reset", -2)
        .effect(E::Server)
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
];

const fn latency(name: &'static str, arity: i16) -> Spec {
    Spec::session(name, arity)
        .with(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .doc("server", "2.8.13")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
}

const MODULE: &[Spec] = &[
    Spec::session("module|help", 2).with(&[F::LOADING, F::STALE]).doc("server", "5.0.0"),
    Spec::session("module|list", 2)
        .with(&[F::ADMIN, F::NOSCRIPT])
        .doc("server", "4.0.0")
        .tips(&["nondeterministic_output_order"]),
];

const HOTKEYS: &[Spec] = &[
    hotkeys("hotkeys|get", 2).reveals_data().tips(&[
        "nondeterministic_output",
        "request_policy:special",
        "response_policy:special",
    ]),
    Spec::session("hotkeys|help", 2).with(&[F::LOADING, F::STALE]).doc("server", "8.6.1"),
    hotkeys("hotkeys|reset", 2).effect(E::Server).tips(&["request_policy:special"]),
    hotkeys("hotkeys|start", -2).effect(E::Server).tips(&["request_policy:special"]),
    hotkeys("hotkeys|stop", 2).effect(E::Server).tips(&["request_policy:special"]),
];

const fn hotkeys(name: &'static str, arity: i16) -> Spec {
    Spec::session(name, arity).with(&[F::ADMIN, F::NOSCRIPT]).doc("server", "8.6.0")
}

const SLOWLOG: &[Spec] = &[
    slowlog("slowlog|get", -2)
        .reveals_data()
        .tips(&["request_policy:all_nodes", "nondeterministic_output"]),
    Spec::session("slowlog|help", 2).with(&[F::LOADING, F::STALE]).doc("server", "6.2.0"),
    slowlog("slowlog|len", 2).tips(&[
        "request_policy:all_nodes",
        "response_policy:agg_sum",
        "nondeterministic_output",
    ]),
    slowlog("slowlog|reset", 2).effect(E::Server).tips(ON_ALL_NODES),
];

const fn slowlog(name: &'static str, arity: i16) -> Spec {
    Spec::session(name, arity).with(&[F::ADMIN, F::LOADING, F::STALE]).doc("server", "2.2.12")
}
