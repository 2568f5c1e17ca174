//! `raftkv proxy`: checks the flags, sets up the process, and runs the proxy.

mod signals;

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::builder::{FalseyValueParser, RangedU64ValueParser};
use futures_util::future::join_all;
use raftkv_config::addresses::parse_host_port;
use raftkv_config::flags::units::{size_in, time_in};
use raftkv_config::{ConfigError, LogFormat, invalid};
use raftkv_proxy_server::{
    Address, Endpoint, Handover, Listener, Options, PLAINTEXT_REFUSAL, Role, Wanted,
    keep_in_service_manager, serve,
};
use raftkv_storage::platform;
use raftkv_support::resolver;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ClientConfig;
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use crate::restart::without_signals;
use crate::{log, runtime};
use signals::Signals;

const DEFAULT_PORT: u16 = 6379;
/// The descriptors that clients cannot take: listeners, links, probes and HTTP connections. They
/// are a quarter of all, within these bounds.
const OWN_FILES_MIN: u64 = 32;
const OWN_FILES_MAX: u64 = 256;
/// How long a start waits for systemd to close a socket that the settings no longer name.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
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
    /// Check the configuration and the files that it names, print any warnings, and exit: with
    /// status 0 if it is valid, or else 2. Opens no port
    #[arg(long)]
    check: bool,
    /// Addresses for the application's Redis clients: HOST:PORT, or the path of a Unix socket.
    /// localhost, or a port alone, means 127.0.0.1 and ::1 [default: localhost:6379, unless systemd
    /// passes sockets]
    #[arg(long, env = "RAFTKV_PROXY_LISTEN", value_name = "ADDRESS,…", value_delimiter = ',')]
    #[arg(value_parser = listen_address)]
    listen: Vec<Endpoint>,
    /// Permissions of a Unix socket, in octal. Whoever may write to it can connect
    #[arg(long, env = "RAFTKV_PROXY_SOCKET_MODE", value_name = "MODE", default_value = "660")]
    #[arg(value_parser = socket_mode)]
    socket_mode: u32,
    /// Address for /livez, /readyz and /metrics [default: none]
    #[arg(long, env = "RAFTKV_PROXY_HTTP_LISTEN", value_name = "ADDRESS")]
    #[arg(value_parser = listen_address)]
    http_listen: Option<Endpoint>,
    /// Allow plaintext beyond loopback: a --listen address that other hosts can reach, and nodes on
    /// other hosts without TLS. Anyone on the network can then read passwords and data
    #[arg(long, env = "RAFTKV_PROXY_INSECURE_LISTEN", value_parser = FalseyValueParser::new())]
    insecure_listen: bool,
    /// How long a client waits for a node that can serve it, before it is disconnected. After an
    /// outage of this length, new clients are turned away at once
    #[arg(long, env = "RAFTKV_PROXY_TIMEOUT", value_name = "TIME", default_value = "10s")]
    #[arg(value_parser = time_in(1_000..=3_600_000, 1_000))]
    timeout: u64,
    /// How long the proxy goes on serving after SIGTERM, for an application that is stopped at the
    /// same moment. A second signal ends the delay
    #[arg(long, env = "RAFTKV_PROXY_STOP_DELAY", value_name = "TIME", default_value = "0s")]
    #[arg(value_parser = time_in(0..=3_600_000, 1_000))]
    stop_delay: u64,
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

fn listen_address(text: &str) -> Result<Endpoint, String> {
    let text = text.trim();
    let path = text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:"));
    if let Some(path) = path.filter(|path| !path.is_empty()) {
        return Ok(Endpoint::Unix(path.into()));
    }
    match text.trim_start_matches(':').parse() {
        Ok(port) if !text.starts_with("::") => Ok(Endpoint::Tcp("localhost".to_owned(), port)),
        _ if text.contains('/') && !text.contains("://") => Ok(Endpoint::Unix(text.into())),
        _ if !text.contains(':') => {
            Err(format!("{text:?} is not a port, HOST:PORT, or a path such as ./redis.sock"))
        }
        _ => parse_host_port(text).map(|(host, port)| Endpoint::Tcp(host, port)),
    }
}

/// The owner must keep its access. That also refuses TOML's `0o660`, which arrives here as 432.
fn socket_mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o600..=0o777).contains(mode));
    mode.ok_or("expected three octal digits from 600 to 777, without a prefix, such as 660")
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

    /// Returns the addresses to listen on, beside the sockets of the service manager.
    fn endpoints(&self, existing: &[Listener]) -> Vec<(Endpoint, Role)> {
        let has_own = existing.iter().any(|it| it.is_activated && it.role == Role::Redis);
        let default = (self.listen.is_empty() && !has_own)
            .then(|| Endpoint::Tcp("localhost".to_owned(), DEFAULT_PORT));
        let redis = self.listen.iter().cloned().chain(default).map(|it| (it, Role::Redis));
        redis.chain(self.http_listen.clone().map(|it| (it, Role::Http))).collect()
    }

    /// Refuses plaintext from clients beyond loopback.
    fn check_listener(&self, endpoint: &Endpoint) -> Result<(), ConfigError> {
        let Endpoint::Tcp(host, _) = endpoint else { return Ok(()) };
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || resolver::literal(host).is_some_and(|ip| ip.is_loopback());
        if is_loopback || self.insecure_listen {
            return Ok(());
        }
        let reason = format!(
            "{host} is not a loopback address, and clients send their passwords and data to the \
             proxy in plaintext; run a proxy on each application's host, or pass --insecure-listen \
             to allow this"
        );
        Err(invalid("--listen", reason))
    }

    /// Refuses plaintext beyond loopback, from clients and to the seeds.
    async fn check_exposure(&self, options: &Options) -> Result<(), ConfigError> {
        self.listen.iter().try_for_each(|endpoint| self.check_listener(endpoint))?;
        let seeds = options.seeds.iter().filter(|_| options.tls.is_none() && !self.insecure_listen);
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

/// The steps of a start.
impl ProxyArgs {
    /// Returns the settings, and the channel for renewed TLS files.
    fn options(&self) -> anyhow::Result<(Options, Option<watch::Sender<Arc<ClientConfig>>>)> {
        let seeds = self.seeds()?;
        let uses_tls = seeds.iter().any(|seed| seed.uses_tls == Some(true))
            || self.tls_ca_cert_file.is_some()
            || self.tls_cert_file.is_some();
        let tls = uses_tls.then(|| self.load_tls()).transpose()?.map(watch::Sender::new);
        let options = Options {
            tls: tls.as_ref().map(watch::Sender::subscribe),
            timeout: Duration::from_millis(self.timeout),
            max_clients: fit_open_files(self.max_clients)?,
            allows_plaintext: self.insecure_listen,
            max_memory_bytes: usize::try_from(self.max_memory).unwrap_or(usize::MAX),
            ..Options::new(seeds.into_iter().map(|seed| seed.address).collect())
        };
        Ok((options, tls))
    }

    /// Makes the checks of a start that need no port.
    async fn check_settings(&self, options: &Options) -> anyhow::Result<()> {
        Handover::check()?;
        self.check_exposure(options).await?;
        for (endpoint, role) in self.endpoints(&[]) {
            let flag = if role == Role::Http { "--http-listen" } else { "--listen" };
            let Endpoint::Unix(path) = &endpoint else { continue };
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir());
            ensure!(
                dir.is_none(),
                invalid(flag, format!("the directory of {endpoint} is missing"))
            );
            let is_other = path.metadata().is_ok_and(|it| !it.file_type().is_socket());
            ensure!(!is_other, invalid(flag, format!("{endpoint} exists, and is not a socket")));
            let resolved = Wanted::resolve(&[(endpoint, role)]).await;
            resolved.map_err(|error| invalid(flag, error.root_cause().to_string()))?;
        }
        Ok(())
    }

    /// Opens the sockets of a first start, with those of the service manager.
    async fn listen(&self) -> anyhow::Result<Vec<Listener>> {
        let mut existing = Listener::from_service_manager()?;
        for listener in existing.iter().filter(|it| it.is_activated && it.role == Role::Redis) {
            self.check_listener(&listener.endpoint()?)?;
        }
        let wanted = Wanted::resolve(&self.endpoints(&existing)).await?;
        if existing.extract_if(.., |listener| !wanted.includes(listener)).count() > 0 {
            // An old socket may have the port of a new one, and systemd takes a moment to close it.
            keep_in_service_manager(&existing)?;
            let deadline = Instant::now() + RELEASE_TIMEOUT;
            while Instant::now() < deadline {
                match wanted.open(&existing, self.socket_mode) {
                    Ok(listeners) => return Ok(listeners),
                    Err(_) => sleep(RELEASE_TIMEOUT / 40).await,
                }
            }
        }
        wanted.open(&existing, self.socket_mode)
    }

    /// Adapts the sockets to the settings after a reload. A failure must not end the process.
    async fn listen_again(&self, listeners: &mut Vec<Listener>) {
        let endpoints = self.endpoints(listeners);
        // All clients wait meanwhile.
        let wanted = timeout(LOOKUP_TIMEOUT, Wanted::resolve(&endpoints)).await;
        let wanted = wanted.context("cannot look up the host of a listener").flatten();
        match wanted.and_then(|wanted| wanted.open(listeners, self.socket_mode)) {
            Ok(opened) => *listeners = opened,
            Err(error) => error!("the proxy keeps its old addresses until a restart: {error:#}"),
        }
    }

    async fn start(&self, old: Option<Handover>, options: &Options) -> anyhow::Result<Handover> {
        let start = match old {
            Some(mut old) => {
                info!(version = env!("CARGO_PKG_VERSION"), "the proxy has reloaded");
                self.listen_again(&mut old.listeners).await;
                old
            }
            None => {
                self.check_settings(options).await?;
                Handover::new(self.listen().await?)
            }
        };
        for listener in start.listeners.iter().filter(|it| it.role == Role::Redis) {
            let (address, tls) = (listener.endpoint()?, options.tls.is_some());
            info!(%address, tls, "the proxy listens for Redis clients");
        }
        let kept = keep_in_service_manager(&start.listeners);
        if let Err(error) = kept.and(sd_notify::notify(&[NotifyState::Ready])) {
            warn!(%error, "cannot notify the service manager (NOTIFY_SOCKET)");
        }
        Ok(start)
    }
}

/// Runs the proxy until SIGTERM or SIGINT. SIGHUP reloads it.
pub(crate) fn run(args: &ProxyArgs) -> anyhow::Result<()> {
    let old = if args.check { None } else { Handover::receive()? };
    log::parse_filter(&args.log)?;
    let filter = if args.check { "warn" } else { &args.log };
    let flush = without_signals(|| log::init(filter, args.log_format))?;
    platform::process().disable_huge_pages();
    let ((options, tls), runtime) = (args.options()?, runtime::start()?);
    let result = runtime.block_on(Box::pin(async {
        if args.check {
            args.check_settings(&options).await?;
            drop(flush);
            let _ = writeln!(std::io::stdout(), "the configuration of the proxy is valid");
            return Ok(());
        }
        let mut signals = Signals::install(Duration::from_millis(args.stop_delay))?;
        let mut start = args.start(old, &options).await?;
        tls.into_iter().for_each(|config| _ = tokio::spawn(args.clone().reload_tls(config)));
        while let Some(suspended) = serve(start, options.clone(), signals.next_order()).await? {
            signals.reload(&suspended).await?;
            start = suspended;
        }
        Ok(())
    }));
    // A DNS lookup may still be running.
    runtime.shutdown_background();
    result
}

/// Raises the limit on open files, and returns the clients that it allows. Only the default of
/// `--max-clients` is lowered to fit. A client takes one file.
fn fit_open_files(clients: usize) -> Result<usize, ConfigError> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let limits = [maximum, platform::process().open_files_max()].into_iter().flatten();
    let wanted = limits.fold(clients as u64 + OWN_FILES_MAX, u64::min);
    let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok();
    let files = current.filter(|current| *current < wanted && !raise()).unwrap_or(wanted);
    let own = (files / 4).clamp(OWN_FILES_MIN, OWN_FILES_MAX);
    let allowed = clients.min(files.saturating_sub(own) as usize);
    if allowed == 0 || allowed < clients && clients != Options::MAX_CLIENTS {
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
