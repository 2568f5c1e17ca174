//! The flags of `raftkv serve`, their defaults and their validation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::builder::{FalseyValueParser, TypedValueParser};
use raftkv_replica::limits::Limits;
use raftkv_storage::types::NodeId;
use raftkv_support::routing::Member;

use crate::addresses::{
    HostPorts, check_distinct, check_list, is_wildcard, parse_host_port, parse_peers, parse_url,
    url_host, with_https,
};
use crate::error::{ConfigError, invalid};
use crate::flags::common::CommonArgs;
use crate::flags::operations::OperationsArgs;
use crate::flags::units::{size_in, size_or_auto, time_in};
use crate::sources::environment::port_variable;
use crate::validated::{Config, ReadMode};

/// The arguments of `raftkv serve`. Each flag has an environment variable: `RAFTKV_NODE_ID` for
/// `--node-id`, and so on.
#[derive(Clone, Debug, clap::Args)]
pub struct ServeArgs {
    /// The flags for membership and backups. It also notes which other flags were not given, and
    /// must come first, because parsing a field consumes its match.
    #[command(flatten)]
    pub operations: OperationsArgs,
    /// Node id, unique in the cluster: 1 to 32 characters from A-Z a-z 0-9 _ . -
    #[arg(long, env = "RAFTKV_NODE_ID", value_name = "ID")]
    pub node_id: NodeId,
    /// IP address or host name to listen on, for all ports. Anything but loopback also needs
    /// TLS and a password, or --insecure-listen
    #[arg(long, env = "RAFTKV_HOST", default_value = "127.0.0.1", value_name = "HOST")]
    pub host: String,
    /// Port for Raft traffic between nodes (gRPC)
    #[arg(long, env = port_variable("RAFTKV_GRPC_PORT"))]
    #[arg(default_value_t = 9001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub grpc_port: u16,
    /// Port for the HTTP API
    #[arg(long, env = port_variable("RAFTKV_HTTP_PORT"))]
    #[arg(default_value_t = 8001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: u16,
    /// Port for Redis clients (RESP). Without this flag, nodes on one host take consecutive ports
    /// and skip any that is in use
    #[arg(long, env = port_variable("RAFTKV_RESP_PORT"))]
    #[arg(default_value_t = 7001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub resp_port: u16,
    /// Directory for the write-ahead log and snapshots; created if missing
    #[arg(long, env = "RAFTKV_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Comma-separated gRPC addresses of the nodes, the same on all. An empty node joins their
    /// cluster, or founds one once all of them run. Omit for a single-node cluster
    #[arg(long, env = "RAFTKV_GRPC_PEERS", default_value = "", value_name = "ID=HOST:PORT,…")]
    pub grpc_peers: String,
    /// Comma-separated HTTP URLs to use in redirects. By default each node advertises its own, so
    /// this is needed only behind NAT or a proxy
    #[arg(long, env = "RAFTKV_HTTP_PEERS", default_value = "", value_name = "ID=URL,…")]
    pub http_peers: String,
    /// Comma-separated Redis addresses to use in redirects. By default each node advertises its
    /// own, so this is needed only behind NAT or a proxy
    #[arg(long, env = "RAFTKV_RESP_PEERS", default_value = "", value_name = "ID=HOST:PORT,…")]
    pub resp_peers: String,
    /// Allow a non-loopback --host although peers or clients are not authenticated. Anyone who can
    /// reach the ports can then read and write all data
    #[arg(long, env = "RAFTKV_INSECURE_LISTEN", value_parser = FalseyValueParser::new())]
    pub insecure_listen: bool,
    /// Maximum size of a value (1MiB to 256MiB). A request may be up to 52 MiB larger. Must be the
    /// same on all nodes. `auto` is 64 MiB, and less below 1.5 GiB of --node-memory
    #[arg(long, env = "RAFTKV_MAX_VALUE_BYTES", value_name = "BYTES")]
    #[arg(default_value = "auto", value_parser = value_bytes())]
    pub max_value_bytes: u32,
    /// The flags that `raftkv dev` also has.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Size of a write-ahead log segment (48MiB to 1GiB). With --max-value-bytes, also limits a
    /// request to 4 MiB less [default: 64 MiB, or more if --max-value-bytes requires it]
    #[arg(long, env = "RAFTKV_WAL_SEGMENT_BYTES", value_name = "BYTES")]
    #[arg(value_parser = size_in((48 << 20)..=(1 << 30)))]
    pub wal_segment_bytes: Option<u64>,
    /// Log growth that triggers a snapshot (64KiB to 1TiB). The threshold rises if the
    /// previous snapshot was larger. The default is lowered on nodes with less than 512 MiB of
    /// memory
    #[arg(long, env = "RAFTKV_SNAPSHOT_LOG_BYTES", value_name = "BYTES")]
    #[arg(default_value_t = SNAPSHOT_LOG_BYTES)]
    #[arg(value_parser = size_in((64 << 10)..=(1 << 40)))]
    pub snapshot_log_bytes: u64,
    /// Minimum election timeout (100ms to 60s). A follower starts an election
    /// after a random time of one to two timeouts without hearing from a leader
    #[arg(long, env = "RAFTKV_ELECTION_TIMEOUT_MS", default_value_t = 400, value_name = "MS")]
    #[arg(value_parser = time_in(100..=60_000, 1).try_map(u32::try_from))]
    pub election_timeout_ms: u32,
    /// Leader priority. The leader transfers leadership to a stable, caught-up node with a higher
    /// value
    #[arg(long, env = "RAFTKV_PRIORITY", default_value_t = 0, value_name = "N")]
    pub priority: u32,
    /// How the leader keeps reads linearizable. A lease saves a round trip, but requires clock
    /// rates within 10% of each other and delays failover by up to one election timeout
    #[arg(long, env = "RAFTKV_READ_MODE", value_enum, default_value_t, value_name = "MODE")]
    pub read_mode: ReadMode,
    /// Recover from a corrupt or missing log or snapshot: quarantine the damaged files and
    /// resynchronise from the leader. An intact log is kept. An empty data directory is treated as
    /// a lost disk, so never use this flag to create a cluster
    #[arg(long, env = "RAFTKV_REPAIR", value_parser = FalseyValueParser::new())]
    pub repair: bool,
    /// Format of the log lines on standard error
    #[arg(long, env = "RAFTKV_LOG_FORMAT", value_enum, default_value_t, value_name = "FORMAT")]
    pub log_format: LogFormat,
    /// Log level (off, error, warn, info, debug), or a filter such as raftkv=debug,h2=warn
    #[arg(long, env = "RAFTKV_LOG", default_value = "info", value_name = "FILTER")]
    pub log: String,
    /// Stop when standard input closes, for example because the parent process exited
    #[arg(long, hide = true)]
    pub stop_on_stdin_end: bool,
}

/// The default of `--snapshot-log-bytes`. A node with less than 512 MiB of memory lowers it.
const SNAPSHOT_LOG_BYTES: u64 = 32 << 20;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl ServeArgs {
    /// Checks all flags, each alone and all together.
    pub fn check(mut self) -> Result<Config, ConfigError> {
        let mut security = self.operations.security(self.common.users.check()?)?;
        security.check_exposure(&self.host, self.insecure_listen)?;
        let grpc = self.group_peers()?;
        let resp = parse_peers("--resp-peers", &self.resp_peers, parse_host_port)?;
        let resp_port_is_automatic;
        (self.resp_port, resp_port_is_automatic) = self.choose_resp_port(&grpc, &resp);
        self.check_ports()?;
        if self.grpc_port == 0 && !grpc.is_empty() && !self.operations.joins() {
            return Err(invalid(
                "--grpc-port",
                "must not be 0: the other founders need to know it",
            ));
        }
        let mut peers = grpc.clone();
        // This node's entry may name another port than --grpc-port, which NAT maps to it.
        if peers.remove(&self.node_id).is_some_and(|(_, port)| port != self.grpc_port) {
            check_distinct("--grpc-peers", grpc.iter())?;
        }
        let own_entry = grpc.get(&self.node_id).map(host_port);
        let membership = self.operations.membership(own_entry, &security)?;
        let shards = self.operations.shards.check()?;
        let shard = shards.as_ref().map(|config| config.shard);
        let backups = self.operations.backups(shard)?;
        let own_grpc = (self.host.clone(), self.grpc_port);
        check_distinct("--grpc-peers", peers.iter().chain([(&self.node_id, &own_grpc)]))?;
        let mut members = self.members(&grpc, resp)?;
        for member in &mut members {
            member.http_url = with_https(&member.http_url, security.requires_tls());
        }
        let limits = Limits::of_values(self.max_value_bytes);
        let wal_segment_bytes = segment_bytes(self.wal_segment_bytes, limits)?;
        let limits =
            self.common.apply_to(limits.within_segment(wal_segment_bytes), wal_segment_bytes);
        let snapshot_log_bytes = match self.snapshot_log_bytes {
            SNAPSHOT_LOG_BYTES => SNAPSHOT_LOG_BYTES.min(limits.log_bytes() as u64),
            given => given,
        };
        Ok(Config {
            node: self.node_id,
            host: self.host.clone(),
            grpc_port: self.grpc_port,
            http_port: self.http_port,
            resp_port: self.resp_port,
            data_dir: self.data_dir,
            members,
            clients: self.common.into_client_config(
                resp_port_is_automatic,
                shards.is_some(),
                limits,
            ),
            membership,
            shards,
            backups,
            archive: self.operations.archive.check(shard)?,
            security,
            priority: self.priority,
            peers: peers.iter().map(|(id, address)| (*id, host_port(address))).collect(),
            limits,
            wal_segment_bytes,
            snapshot_log_bytes: to_usize("--snapshot-log-bytes", snapshot_log_bytes)?,
            election_timeout_ms: self.election_timeout_ms,
            read_mode: self.read_mode,
            repair: self.repair,
        })
    }

    /// Returns the gRPC addresses of this node's Raft group.
    fn group_peers(&self) -> Result<HostPorts, ConfigError> {
        let mut peers = parse_peers("--grpc-peers", &self.grpc_peers, parse_host_port)?;
        if let Some(shards) = self.operations.shards.check()? {
            self.common.check_sharded()?;
            if peers.is_empty() && !self.operations.joins() {
                peers = parse_peers("--shard-peers", &shards.own_peers(), parse_host_port)?;
            }
            peers.keys().chain([&self.node_id]).try_for_each(|id| shards.check_member(*id))?;
        }
        Ok(peers)
    }

    fn check_ports(&self) -> Result<(), ConfigError> {
        let ports = [self.grpc_port, self.http_port, self.resp_port];
        // Only the builder allows port 0, for which the OS picks a free port.
        if (0..2).any(|at| ports[at] != 0 && ports[at + 1..].contains(&ports[at])) {
            let reason = "the three ports --grpc-port, --http-port and --resp-port must differ";
            return Err(invalid("--resp-port", reason));
        }
        if self.common.sentinel_port().is_some_and(|port| ports.contains(&port)) {
            let reason = "must differ from --grpc-port, --http-port and --resp-port";
            return Err(invalid("--sentinel-port", reason));
        }
        Ok(())
    }

    /// Returns the RESP port to listen on, and whether another may be used if that one is taken.
    fn choose_resp_port(&self, peers: &HostPorts, resp: &HostPorts) -> (u16, bool) {
        if !self.operations.defaulted.resp_port {
            return (self.resp_port, false);
        }
        let is_default =
            |(host, port): &(String, u16)| *port == self.resp_port && self.shares_host_with(host);
        match resp.get(&self.node_id) {
            // The advertised port may be a proxy's, unless the default port is another node's.
            Some((_, port)) if resp.values().any(is_default) => (*port, false),
            Some(_) => (self.resp_port, false),
            None => {
                // Nodes on one host take consecutive ports, in whichever order they start.
                let before = peers.range(..self.node_id).filter(|(id, (host, _))| {
                    !resp.contains_key(id) && self.shares_host_with(host)
                });
                let taken =
                    [Some(self.grpc_port), Some(self.http_port), self.common.sentinel_port()];
                let mut ports =
                    (self.resp_port..u16::MAX).filter(|port| !taken.contains(&Some(*port)));
                (ports.nth(before.count()).unwrap_or(self.resp_port), true)
            }
        }
    }

    fn shares_host_with(&self, host: &str) -> bool {
        let is_local = |host: &str| ["localhost", "127.0.0.1"].contains(&host) || is_wildcard(host);
        host == self.host || is_local(host) && is_local(&self.host)
    }

    /// Completes this node's client addresses. `--advertise-host` overrides an entry in the lists,
    /// unless that has another port than the listener and so belongs to a proxy.
    fn add_own_addresses(&self, http: &mut BTreeMap<NodeId, String>, resp: &mut HostPorts) {
        let advertised = self.operations.advertise_host.as_ref();
        let host = advertised.unwrap_or(&self.host);
        let port = format!(":{}", self.http_port);
        if http.get(&self.node_id).is_none_or(|url| advertised.is_some() && url.ends_with(&port)) {
            http.insert(self.node_id, format!("http://{}{port}", url_host(host)));
        }
        let given_port = resp.get(&self.node_id).map(|(_, port)| *port);
        if given_port.is_none_or(|port| advertised.is_some() && port == self.resp_port) {
            resp.insert(self.node_id, (host.clone(), self.resp_port));
        }
    }

    /// Returns all members. A peer's address that no flag gives stays empty until the peer reports
    /// it. `grpc` may include this node.
    fn members(&self, grpc: &HostPorts, mut resp: HostPorts) -> Result<Vec<Member>, ConfigError> {
        let mut http = parse_peers("--http-peers", &self.http_peers, parse_url)?;
        self.add_own_addresses(&mut http, &mut resp);
        let ids: BTreeSet<NodeId> = grpc.keys().copied().chain([self.node_id]).collect();
        // All shards may share one list. A node uses only the entries of its own group.
        let (mut known, mut source) = (ids.clone(), "--grpc-peers");
        if let Some(shards) = self.operations.shards.check()? {
            known.extend(shards.peers.iter().flat_map(BTreeMap::keys));
            source = "--shard-peers";
        }
        check_list("--resp-peers", &resp, &known, source)?;
        check_list("--http-peers", &http, &known, source)?;
        let member = |id| {
            let (resp_host, resp_port) = resp.remove(&id).unwrap_or_default();
            let http_url = http.remove(&id).unwrap_or_default();
            let mut member =
                Member { id, resp_host, resp_port, http_url, live: id == self.node_id };
            // This node's wildcard address stays if it has no better one: the frontends then show
            // each client the address that it connected to.
            if let Some((host, _)) = grpc.get(&id)
                && (id != self.node_id || !is_wildcard(host))
            {
                member.replace_wildcard(host);
            }
            member
        };
        Ok(ids.into_iter().map(member).collect())
    }
}

/// Reads `--max-value-bytes`. `auto` becomes zero.
pub fn value_bytes() -> impl TypedValueParser<Value = u32> {
    size_or_auto(Limits::VALUE_BYTES_MIN.into()..=Limits::VALUE_BYTES_MAX.into())
        .try_map(u32::try_from)
}

fn host_port((host, port): &(String, u16)) -> String {
    format!("{}:{port}", url_host(host))
}

/// Checks `--wal-segment-bytes`, or returns its default.
fn segment_bytes(flag: Option<u64>, limits: Limits) -> Result<usize, ConfigError> {
    let least = limits.segment_bytes_min();
    let Some(bytes) = flag else { return Ok(limits.segment_bytes_default()) };
    let bytes = to_usize("--wal-segment-bytes", bytes)?;
    if bytes < least {
        let reason =
            format!("values of {} bytes need at least {least}", limits.base().value_bytes());
        return Err(invalid("--wal-segment-bytes", reason));
    }
    Ok(bytes)
}

fn to_usize(flag: &'static str, bytes: u64) -> Result<usize, ConfigError> {
    usize::try_from(bytes).map_err(|_| invalid(flag, "too large for this machine"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ServeArgs,
    }

    fn check(flags: &str) -> Result<Config, String> {
        let base = "raftkv --node-id A --data-dir d";
        let flags = base.split(' ').chain(flags.split_whitespace());
        let command = Command::try_parse_from(flags).map_err(|error| error.to_string())?;
        command.args.check().map_err(|error| error.to_string())
    }

    const THREE: &str = "--grpc-peers B=127.0.0.1:9002,C=127.0.0.1:9003 \
        --http-peers A=http://127.0.0.1:8001,B=http://127.0.0.1:8002,C=http://127.0.0.1:8003/ \
        --resp-peers A=127.0.0.1:7001,B=127.0.0.1:7002,C=[::1]:7003";

    #[test]
    fn a_cluster_of_one_needs_no_peers() {
        let config = check("").unwrap();
        assert!(config.peers.is_empty());
        assert_eq!(config.members.len(), 1);
        assert_eq!(config.members[0].http_url, "http://127.0.0.1:8001");
    }

    #[test]
    fn three_nodes_name_each_other() {
        let config = check(THREE).unwrap();
        assert_eq!(config.peers.len(), 2);
        let c = &config.members[2];
        assert_eq!((c.resp_host.as_str(), c.resp_port), ("::1", 7003));
        assert_eq!(c.http_url, "http://127.0.0.1:8003");
    }

    #[test]
    fn default_resp_port_depends_on_the_other_nodes_of_the_host() {
        let cases = [
            ("", 7001, true),
            ("--resp-port 7001", 7001, false),
            ("--http-port 7001", 7002, true),
            ("--sentinel-port 7001", 7002, true),
            ("--grpc-peers 1=localhost:1,2=127.0.0.1:2,B=127.0.0.1:3", 7003, true),
            ("--grpc-peers 1=other:1", 7001, true),
            ("--resp-peers A=127.0.0.1:6379", 7001, false),
            ("--grpc-peers B=x:1 --resp-peers A=localhost:7002,B=localhost:7001", 7002, false),
        ];
        for (flags, port, is_automatic) in cases {
            let config = check(flags).unwrap();
            let chosen = (config.resp_port, config.clients.resp_port_is_automatic);
            assert_eq!(chosen, (port, is_automatic), "{flags}");
        }
    }

    #[test]
    fn advertised_host_replaces_own_addresses_except_a_proxy() {
        let flags = "--advertise-host [::1] --http-peers A=http://old:8001 --resp-peers A=proxy:1";
        let own = check(flags).unwrap().members.remove(0);
        assert_eq!((&*own.http_url, &*own.resp_host), ("http://[::1]:8001", "proxy"));
    }

    #[test]
    fn join_takes_a_list_with_optional_schemes() {
        let config = check("--join a:1,HTTP://[::1]:2/ --join c --repair").unwrap();
        assert_eq!(config.membership.join, ["http://a:1", "http://[::1]:2", "http://c"]);
    }

    const TLS: &str = "--tls-cert-file c --tls-key-file k --tls-ca-cert-file ca";

    #[test]
    fn public_address_needs_authenticated_peers_and_clients() {
        for (tls, flags, expected) in [
            (TLS, "--requirepass p", Ok(true)),
            (TLS, "--aclfile f", Ok(true)),
            (TLS, "--join a:1 --password p", Ok(true)),
            (TLS, "--tls-auth-clients yes", Ok(false)),
            (TLS, "--requirepass p --insecure-listen", Ok(false)),
            (TLS, "--join a:1", Err("clients are not authenticated")),
            (TLS, "--requirepass p --tls-mode mixed", Err("peers are not authenticated")),
            ("", "--requirepass p", Err("peers are not authenticated")),
        ] {
            match (check(&format!("--host 0.0.0.0 {tls} {flags}")), expected) {
                (Ok(config), Ok(expected)) => {
                    assert_eq!(config.security.users.is_protected, expected)
                }
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
                (other, _) => panic!("{flags}: {other:?}"),
            }
        }
    }

    #[test]
    fn join_falls_back_on_requirepass_and_debug_hides_it() {
        let config = check("--join a:1 --requirepass -hunter2").unwrap();
        let credentials = config.security.join_credentials.as_ref().unwrap();
        assert_eq!(
            (&*credentials.user, credentials.password.expose()),
            ("default", &b"-hunter2"[..])
        );
        assert!(!config.security.users.is_protected && !format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn urls_use_https_once_tls_is_required() {
        for (mode, scheme) in [("required", "https://"), ("mixed", "http://")] {
            let config = check(&format!("{THREE} {TLS} --tls-mode {mode} --join a:1")).unwrap();
            assert!(config.members.iter().all(|member| member.http_url.starts_with(scheme)));
            assert_eq!(config.membership.join, [format!("{scheme}a:1")]);
        }
    }

    #[test]
    fn each_contradiction_names_its_flag() {
        let cases = [
            ("--host 0.0.0.0", "--host 0.0.0.0 is not a loopback address"),
            ("--host example.com", "--host example.com is not a loopback address"),
            ("--http-port 7001 --resp-port 7001", "must differ"),
            ("--grpc-peers B", "--grpc-peers: \"B\" is not of the form ID=ADDRESS"),
            ("--grpc-peers B=:5", "--grpc-peers: \":5\" is not of the form HOST:PORT"),
            ("--grpc-peers B=x:70000", "not of the form HOST:PORT"),
            ("--grpc-peers B=::1:5", "IPv6 needs brackets"),
            ("--grpc-peers B=x:1,B=y:2", "--grpc-peers: names B twice"),
            (
                "--grpc-peers B=127.0.0.1:9001 --http-peers B=http://x --resp-peers B=x:1",
                "--grpc-peers: B and A have the same address",
            ),
            ("--grpc-peers A=x:9,B=x:9", "A and B have the same address"),
            ("--http-peers Z=http://x", "--http-peers: names Z, which --grpc-peers does not"),
            ("--http-peers A=ftp://x", "is not an http:// URL"),
            ("--http-peers A=http://[bad", "is not an http:// URL"),
            ("--http-peers A=http://", "is not an http:// URL"),
            ("--sentinel-port 8001", "--sentinel-port: must differ"),
            ("--sentinel-master-name=", "--sentinel-master-name"),
            ("--learner", "--learner: needs --join"),
            ("--replace-dead-after 1m", "--replace-dead-after: needs --learner"),
            ("--join=", "--join"),
            ("--join ftp://a:1", "is not an http:// URL"),
            ("--join https://a:1", "--join: an https:// URL needs --tls-cert-file"),
            ("--join a:1 --user u", "--user: needs --password"),
            ("--password p", "--password: is only used by --join"),
            ("--auto-join --password p", "to make clients authenticate, use --requirepass"),
            ("--requirepass=", "--requirepass: is empty"),
            ("--requirepass p --requirepass-file f", "cannot be used with --requirepass-file"),
            ("--tls-key-file k", "needs --tls-cert-file and --tls-ca-cert-file"),
            ("--tls-auth-clients yes", "--tls-auth-clients: needs --tls-cert-file"),
            ("--join a:1,b:70000", "is not of the form http://HOST:PORT"),
            ("--advertise-host 0.0.0.0", "wildcard"),
            ("--advertise-host a:1", "without a scheme or port"),
            ("--backup-interval 1h", "--backup-interval: needs --backup-dir"),
            ("--backup-dir b --backup-interval 0s", "must be from 10ms to 1year"),
            ("--backup-dir b --backup-retain 0", "--backup-retain"),
            ("--routing proxy", "--routing"),
            ("--script-time-limit-ms 0", "--script-time-limit-ms"),
            ("--script-memory-limit 1kb", "--script-memory-limit"),
            ("--grpc-port 0", "--grpc-port"),
            ("--resp-peers a/b=x:1", "invalid node id"),
            ("--max-value-bytes 1048575", "--max-value-bytes"),
            ("--max-value-bytes 268435457", "--max-value-bytes"),
            (
                "--max-value-bytes 104857600 --wal-segment-bytes 67108864",
                "--wal-segment-bytes: values of 104857600 bytes need",
            ),
        ];
        for (flags, expected) in cases {
            let error = check(flags).expect_err(flags);
            assert!(error.contains(expected), "{flags}: {error}");
        }
        assert!(check("--host 0.0.0.0 --insecure-listen").is_ok());
        assert!(check("--host ::1").is_ok());
        let segment_bytes = |flags| check(flags).map(|config| config.wal_segment_bytes);
        assert_eq!(segment_bytes(""), Ok(64 << 20));
        let longest = segment_bytes("--max-value-bytes 268435456").expect("a limit");
        assert!((536 << 20..=1 << 30).contains(&longest), "{longest}");
    }
}
