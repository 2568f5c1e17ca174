//! `raftkv proxy`: checks the flags, sets up the process, and runs the proxy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::builder::{FalseyValueParser, RangedU64ValueParser};
use futures_util::future::join_all;
use raftkv_config::addresses::parse_host_port;
use raftkv_config::flags::units::{size_in, time_in};
use raftkv_config::{ConfigError, LogFormat, invalid};
use raftkv_proxy_server::{Address, Options, PLAINTEXT_REFUSAL};
use raftkv_storage::platform;
use raftkv_support::address::bind;
use raftkv_support::resolver;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ClientConfig;
use tokio::net::{TcpListener, lookup_host};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{log, runtime};

const BACKLOG: u32 = 4096;
/// The descriptors that clients cannot take: listeners, probes and HTTP connections.
const OWN_FILES: u64 = 256;
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long the start waits for the addresses of a node's name. Each connection checks them again.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    /// Redis address of a node: HOST:PORT, redis://HOST:PORT, or rediss://HOST:PORT for TLS. One is
    /// enough, because the proxy learns the addresses that the others advertise
    #[arg(value_name = "NODE", value_delimiter = ',')]
    node: Vec<String>,
    /// The same as NODE, for a configuration file or a variable. NODE overrides it
    #[arg(long, env = "RAFTKV_PROXY_NODES", value_name = "NODE,…", value_delimiter = ',')]
    nodes: Vec<String>,
    /// Address for the application's Redis clients. A port alone is on 127.0.0.1
    #[arg(long, env = "RAFTKV_PROXY_LISTEN", value_name = "ADDRESS", value_parser = listen_address)]
    #[arg(default_value = "127.0.0.1:6379")]
    listen: (String, u16),
    /// Address for /livez, /readyz and /metrics [default: none]
    #[arg(long, env = "RAFTKV_PROXY_HTTP_LISTEN", value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    http_listen: Option<(String, u16)>,
    /// Allow plaintext beyond loopback: a --listen address that other hosts can reach, and nodes on
    /// other hosts without TLS. Anyone on the network can then read passwords and data
    #[arg(long, env = "RAFTKV_PROXY_INSECURE_LISTEN", value_parser = FalseyValueParser::new())]
    insecure_listen: bool,
    /// How long a client waits for a node that can serve it, before it is disconnected
    #[arg(long, env = "RAFTKV_PROXY_TIMEOUT", value_name = "TIME", default_value = "10s")]
    #[arg(value_parser = time_in(1_000..=3_600_000, 1_000))]
    timeout: u64,
    /// Most client connections
    #[arg(long, env = "RAFTKV_PROXY_MAX_CLIENTS", value_name = "COUNT")]
    #[arg(default_value_t = Options::MAX_CLIENTS)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=65_000))]
    max_clients: usize,
    /// Limit on the commands and replies that the proxy holds for all clients
    #[arg(long, env = "RAFTKV_PROXY_MAX_MEMORY", value_name = "SIZE", default_value = "512MiB")]
    #[arg(value_parser = size_in(1 << 20..=1 << 40))]
    max_memory: u64,
    /// CA certificate of the nodes, which turns TLS on [default for rediss://: the system's CAs]
    #[arg(long, env = "RAFTKV_TLS_CA_CERT_FILE", value_name = "FILE", alias = "cacert")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate, for nodes that require one
    #[arg(long, env = "RAFTKV_PROXY_TLS_CERT_FILE", value_name = "FILE", alias = "cert")]
    #[arg(requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, env = "RAFTKV_PROXY_TLS_KEY_FILE", value_name = "FILE", alias = "key")]
    #[arg(requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Format of the log lines on standard error
    #[arg(long, env = "RAFTKV_LOG_FORMAT", value_enum, default_value_t, value_name = "FORMAT")]
    log_format: LogFormat,
    /// Log level (off, error, warn, info, debug)
    #[arg(long, env = "RAFTKV_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
}

/// A node as the operator has named it.
#[derive(Debug, PartialEq, Eq)]
struct Seed {
    address: Address,
    /// `None` if it has no scheme.
    uses_tls: Option<bool>,
    /// Whether its URL has a login or a database, which are the clients' to send.
    has_client_settings: bool,
}

fn listen_address(text: &str) -> Result<(String, u16), String> {
    match text.trim_start_matches(':').parse() {
        Ok(port) => Ok(("127.0.0.1".to_owned(), port)),
        Err(_) => parse_host_port(text),
    }
}

/// Parses NODE. An error never quotes the part that may be a password.
fn parse_seed(text: &str) -> Result<Seed, String> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
    let uses_tls = match scheme.to_ascii_lowercase().as_str() {
        "" => None,
        "redis" | "valkey" => Some(false),
        "rediss" | "valkeys" => Some(true),
        _ => return Err("needs a node's Redis address, such as redis://10.0.0.1:7001".to_owned()),
    };
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let (host, port) = match uses_tls {
        Some(_) if !has_port => parse_host_port(&format!("{authority}:6379"))?,
        _ => parse_host_port(authority)?,
    };
    let has_client_settings = !login.is_empty() || !matches!(path, "" | "/" | "/0");
    Ok(Seed { address: Address { host, port }, uses_tls, has_client_settings })
}

impl ProxyArgs {
    fn seeds(&self) -> anyhow::Result<Vec<Seed>> {
        let texts = if self.node.is_empty() { &self.nodes } else { &self.node };
        let seeds: Result<Vec<_>, _> = texts.iter().map(|text| parse_seed(text)).collect();
        let seeds = seeds.map_err(|error| invalid("NODE", error))?;
        let missing = "name at least one node, as in 'raftkv proxy 10.0.0.1:7001'";
        ensure!(!seeds.is_empty(), invalid("NODE", missing));
        let has = |uses_tls| seeds.iter().any(|seed| seed.uses_tls == Some(uses_tls));
        let has_files = self.tls_ca_cert_file.is_some() || self.tls_cert_file.is_some();
        let mixed = "redis:// has no TLS; with rediss:// or a certificate, use rediss:// for all";
        ensure!(!(has(false) && (has(true) || has_files)), invalid("NODE", mixed));
        let ignored = "the proxy uses no login, database or option from a node's URL; remove them \
                       here, and put them in the URL with which the application connects";
        ensure!(!seeds.iter().any(|seed| seed.has_client_settings), invalid("NODE", ignored));
        Ok(seeds)
    }

    /// Refuses plaintext beyond loopback, from clients and to the seeds.
    async fn check_exposure(&self, options: &Options) -> Result<(), ConfigError> {
        if self.insecure_listen {
            return Ok(());
        }
        let host = &self.listen.0;
        if host != "localhost" && !resolver::literal(host).is_some_and(|ip| ip.is_loopback()) {
            let reason = format!(
                "{host} is not a loopback address, and clients send their passwords and data to \
                 the proxy in plaintext; run a proxy on each application's host, or pass \
                 --insecure-listen to allow this"
            );
            return Err(invalid("--listen", reason));
        }
        let seeds = options.seeds.iter().filter(|_| options.tls.is_none());
        let lookups = seeds.map(|seed| async move {
            let found = timeout(LOOKUP_TIMEOUT, resolver::resolve(&seed.host, seed.port)).await;
            let is_remote = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
            found.ok()?.ok()?.iter().any(is_remote).then_some(seed)
        });
        match join_all(lookups).await.into_iter().flatten().next() {
            Some(seed) => Err(invalid("NODE", format!("{seed} {PLAINTEXT_REFUSAL}"))),
            None => Ok(()),
        }
    }

    fn load_tls(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let identity = self.tls_cert_file.as_deref().zip(self.tls_key_file.as_deref());
        match &self.tls_ca_cert_file {
            Some(authority) => raftkv_tls::client::load(authority, identity),
            None => raftkv_tls::client::for_source(&[], None, identity, true),
        }
    }

    /// Reads the TLS files again from time to time, so that a renewal needs no restart.
    async fn reload_tls(self, config: watch::Sender<Arc<ClientConfig>>) {
        let mut has_failed = false;
        while self.tls_ca_cert_file.is_some() || self.tls_cert_file.is_some() {
            tokio::time::sleep(TLS_RELOAD_INTERVAL).await;
            let args = self.clone();
            let Ok(loaded) = tokio::task::spawn_blocking(move || args.load_tls()).await else {
                return;
            };
            let error = loaded.map(|loaded| config.send_replace(loaded)).err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                warn!("keeping the previous TLS settings: {error:#}");
            }
            has_failed = error.is_some();
        }
    }
}

/// Runs the proxy until SIGTERM or SIGINT.
pub(crate) fn run(args: &ProxyArgs) -> anyhow::Result<()> {
    let seeds = args.seeds()?;
    let _flush = log::init(&args.log, args.log_format)?;
    platform::process().disable_huge_pages();
    let uses_tls = seeds.iter().any(|seed| seed.uses_tls == Some(true))
        || args.tls_ca_cert_file.is_some()
        || args.tls_cert_file.is_some();
    let tls = uses_tls.then(|| args.load_tls()).transpose()?.map(watch::Sender::new);
    let options = Options {
        tls: tls.as_ref().map(watch::Sender::subscribe),
        timeout: Duration::from_millis(args.timeout),
        max_clients: fit_open_files(args.max_clients)?,
        allows_plaintext: args.insecure_listen,
        max_memory_bytes: usize::try_from(args.max_memory).unwrap_or(usize::MAX),
        ..Options::new(seeds.into_iter().map(|seed| seed.address).collect())
    };
    let runtime = runtime::start()?;
    let result = runtime.block_on(async {
        let stop = runtime::stop_signal()?;
        // With a handler, SIGHUP does not end the process.
        let _hangups = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
        args.check_exposure(&options).await?;
        let listener = listen(&args.listen, "--listen").await?;
        let http = match &args.http_listen {
            Some(address) => Some(listen(address, "--http-listen").await?),
            None => None,
        };
        let address = listener.local_addr()?;
        info!(%address, tls = uses_tls, "the proxy listens for Redis clients");
        tls.into_iter().for_each(|config| _ = tokio::spawn(args.clone().reload_tls(config)));
        Box::pin(raftkv_proxy_server::serve(listener, http, options, stop)).await
    });
    // A DNS lookup may still be running.
    runtime.shutdown_background();
    result
}

async fn listen((host, port): &(String, u16), flag: &str) -> anyhow::Result<TcpListener> {
    let binding = async {
        // Clients that are given `localhost` all try 127.0.0.1, but only some try ::1.
        let address = lookup_host((host.as_str(), *port)).await?.min_by_key(SocketAddr::is_ipv6);
        bind(address.ok_or(std::io::ErrorKind::AddrNotAvailable)?)?.listen(BACKLOG)
    };
    binding.await.with_context(|| format!("cannot listen on {host}:{port} ({flag})"))
}

/// Raises the limit on open files, and returns the clients that it allows. Each takes two. Only
/// the default of `--max-clients` is lowered to fit.
fn fit_open_files(clients: usize) -> Result<usize, ConfigError> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let limits = [maximum, platform::process().open_files_max()].into_iter().flatten();
    let wanted = limits.fold(2 * clients as u64 + OWN_FILES, u64::min);
    let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok();
    let files = current.filter(|current| *current < wanted && !raise()).unwrap_or(wanted);
    let allowed = (files.saturating_sub(OWN_FILES) / 2).max(1) as usize;
    if allowed < clients && clients != Options::MAX_CLIENTS {
        let reason = format!(
            "the limit of {files} open files allows only {allowed} clients; raise it with \
             'ulimit -n' or LimitNOFILE=, or lower this flag"
        );
        return Err(invalid("--max-clients", reason));
    }
    if allowed < clients {
        warn!(clients = allowed, files, "the open file limit (ulimit -n) lowers --max-clients");
    }
    Ok(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_an_address_or_a_url_and_errors_hide_its_password() {
        for (text, address, uses_tls, has_client_settings) in [
            ("10.0.0.1:7001", "10.0.0.1:7001", None, false),
            (" REDIS://a.example/0", "a.example:6379", Some(false), false),
            ("rediss://app:p@ss/word@[::1]:7001/2?x=1", "[::1]:7001", Some(true), true),
            ("rediss://[::1]", "[::1]:6379", Some(true), false),
        ] {
            let seed = parse_seed(text).unwrap();
            let parsed = (seed.address.to_string(), seed.uses_tls, seed.has_client_settings);
            assert_eq!(parsed, (address.to_owned(), uses_tls, has_client_settings), "{text}");
        }
        for text in ["http://u:secret@a:8001", "redis://:secret@a:port", "a", ""] {
            assert!(!parse_seed(text).unwrap_err().contains("secret"), "{text}");
        }
    }
}
