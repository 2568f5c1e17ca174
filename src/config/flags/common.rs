//! The flags that `raftkv serve` and `raftkv dev` have in common: routing, Sentinel, limits, users.

use clap::builder::FalseyValueParser;
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::ClusterSettings;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_support::routing::Routing;

use super::memory::{MemoryArgs, ScriptArgs};
use super::users::UsersArgs;
use crate::error::{ConfigError, invalid};
use crate::sources::environment::{port_variable, unless_empty};

// Not a doc comment: clap would show it as the description of the subcommand.
#[allow(missing_docs)]
#[derive(Clone, Debug, clap::Args)]
pub struct CommonArgs {
    #[command(flatten)]
    memory: MemoryArgs,
    #[command(flatten)]
    scripts: ScriptArgs,
    /// Let keys with these prefixes, separated by spaces, be evicted at --maxmemory. Give all nodes
    /// the same value [default: none]
    #[arg(long, env = "RAFTKV_CACHE_PREFIXES", value_name = "PREFIX …")]
    #[arg(value_parser = |text: &str| setting(CacheScope::PREFIXES, text))]
    cache_prefixes: Option<String>,
    /// Let all keys of these databases, separated by spaces, be evicted at --maxmemory. Give all
    /// nodes the same value [default: none]
    #[arg(long, env = "RAFTKV_CACHE_DATABASES", value_name = "N …")]
    #[arg(value_parser = |text: &str| setting(CacheScope::DATABASES, text))]
    cache_databases: Option<String>,
    /// With volatile-lru, evict only those keys of the declared cache that have a TTL. Give all
    /// nodes the same value [default: noeviction, which lets all of them be evicted]
    #[arg(long, env = unless_empty("RAFTKV_MAXMEMORY_POLICY"), value_name = "POLICY")]
    #[arg(value_parser = |text: &str| setting(ClusterSettings::POLICY, text))]
    maxmemory_policy: Option<String>,
    /// The stemming of a new search index without LANGUAGE: english or none. Give all nodes the
    /// same value [default: english, or none after an upgrade from below feature level 7]
    #[arg(long, env = unless_empty("RAFTKV_SEARCH_DEFAULT_LANGUAGE"), value_name = "LANGUAGE")]
    #[arg(value_parser = |text: &str| setting(ClusterSettings::LANGUAGE, text))]
    search_default_language: Option<String>,
    /// How a node that is not the leader handles requests
    #[arg(long, env = "RAFTKV_ROUTING", value_enum, default_value_t, value_name = "MODE")]
    routing: RoutingFlag,
    /// Refuse the requests that shards would refuse, such as those with keys in several hash slots
    #[arg(long, env = "RAFTKV_STRICT_SLOTS", value_parser = FalseyValueParser::new())]
    pub strict_slots: bool,
    /// Threads that serve client connections beside the Raft thread, 2 to 128. With 0 or 1, the
    /// Raft thread serves them [default: half the cores, up to 8, and one per 128 MiB of
    /// --node-memory]
    #[arg(long, env = "RAFTKV_IO_THREADS", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=128))]
    io_threads: Option<u8>,
    /// Port for Redis Sentinel clients; with `raftkv dev`, that of the first node [default: none]
    #[arg(long, env = port_variable("RAFTKV_SENTINEL_PORT"), value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    sentinel_port: Option<u16>,
    /// Name under which Sentinel clients look up the cluster
    #[arg(long, env = "RAFTKV_SENTINEL_MASTER_NAME", value_name = "NAME")]
    #[arg(default_value = "mymaster", value_parser = master_name)]
    sentinel_master_name: String,
    #[command(flatten)]
    pub users: UsersArgs,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum RoutingFlag {
    /// Refer clients to the leader, with MOVED or HTTP status 409.
    #[default]
    Redirect,
    /// Serve every request like a standalone Redis, forwarding writes to the leader.
    Forward,
}

/// The settings for client routing and discovery.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Whether the next free port is used if the RESP port is taken.
    pub resp_port_is_automatic: bool,
    pub routing: Routing,
    /// The threads for client connections. With none, the Raft thread serves them.
    pub io_threads: usize,
    pub sentinel_port: Option<u16>,
    pub sentinel_master_name: String,
    /// The cache flags, and those of the other replicated settings.
    pub cache: ClusterSettings,
    pub has_strict_slots: bool,
}

impl CommonArgs {
    pub fn sentinel_port(&self) -> Option<u16> {
        self.sentinel_port
    }

    /// Refuses forwarding and Sentinel with `--shards`: both assume that one group has all keys.
    pub fn check_sharded(&self) -> Result<(), ConfigError> {
        let reason = "is not available with --shards; use a Redis Cluster client";
        match self.routing {
            RoutingFlag::Forward => Err(invalid("--routing forward", reason)),
            _ if self.sentinel_port.is_some() => Err(invalid("--sentinel-port", reason)),
            RoutingFlag::Redirect => Ok(()),
        }
    }

    pub(crate) fn apply_to(&self, limits: Limits, segment_bytes: usize) -> Limits {
        limits.with_flags(self.memory.limit_flags(self.scripts, segment_bytes))
    }

    pub(crate) fn into_client_config(
        self,
        resp_port_is_automatic: bool,
        is_sharded: bool,
        limits: Limits,
    ) -> ClientConfig {
        let io_threads = self.io_threads(1, limits.flags().node_memory);
        let settings =
            self.settings().try_fold(ClusterSettings::default(), |all, (flag, value)| {
                all.with(flag.trim_start_matches('-'), value.as_bytes())
            });
        ClientConfig {
            cache: settings.expect("the parser has checked the values"),
            has_strict_slots: self.strict_slots || is_sharded,
            io_threads: if io_threads < 2 { 0 } else { io_threads },
            resp_port_is_automatic,
            routing: match self.routing {
                RoutingFlag::Redirect => Routing::Redirect,
                RoutingFlag::Forward => Routing::Forward,
            },
            sentinel_port: self.sentinel_port,
            sentinel_master_name: self.sentinel_master_name,
        }
    }

    /// Returns the flags for node number `at` of a local cluster.
    pub fn flags_for(&self, at: u16, nodes: u8) -> Vec<(&'static str, String)> {
        let routing = match self.routing {
            RoutingFlag::Redirect => "redirect",
            RoutingFlag::Forward => "forward",
        };
        let mut flags = vec![("--routing", routing.to_owned())];
        let io_threads = self.io_threads(nodes, self.memory.share_for(nodes));
        flags.push(("--io-threads", io_threads.to_string()));
        if let Some(first) = self.sentinel_port {
            flags.push(("--sentinel-port", (first + at).to_string()));
            flags.push(("--sentinel-master-name", self.sentinel_master_name.clone()));
        }
        flags.extend(self.memory.flags_for(nodes).chain(self.scripts.flags()));
        flags.extend(self.settings().map(|(flag, value)| match value.starts_with('-') {
            // The leading space keeps a key prefix such as `-` from being parsed as a flag.
            true => (flag, format!(" {value}")),
            false => (flag, value.clone()),
        }));
        flags
    }

    /// Returns the name and value of each flag that was given for a replicated setting.
    fn settings(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let all = [
            ("--cache-prefixes", &self.cache_prefixes),
            ("--cache-databases", &self.cache_databases),
            ("--maxmemory-policy", &self.maxmemory_policy),
            ("--search-default-language", &self.search_default_language),
        ];
        all.into_iter().filter_map(|(flag, value)| Some((flag, value.as_ref()?)))
    }

    /// Returns the I/O threads of each of `nodes` that share this process' cores. By default, half
    /// of the cores are left for the Raft thread, the disk thread and the workers.
    fn io_threads(&self, nodes: u8, node_memory: Option<u64>) -> usize {
        // One thread per 128 MiB, because each has its own allocator heap, and at most eight.
        let default_max = node_memory.map_or(8, |memory| (memory / (128 << 20)).min(8) as usize);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let default = (cores / usize::from(nodes) / 2).min(default_max).max(1);
        self.io_threads.map_or(default, usize::from)
    }
}

fn setting(name: &str, value: &str) -> Result<String, &'static str> {
    ClusterSettings::default().with(name, value.as_bytes()).map(|settings| settings.get(name))
}

/// Sentinel events are split at spaces, and `raftkv dev` passes the name as an argument.
fn master_name(name: &str) -> Result<String, &'static str> {
    let is_valid = (1..=256).contains(&name.len())
        && !name.starts_with('-')
        && name.bytes().all(|byte| byte.is_ascii_graphic());
    let rule = "expected 1 to 256 printable ASCII characters, without spaces or a leading '-'";
    is_valid.then(|| name.to_owned()).ok_or(rule)
}
