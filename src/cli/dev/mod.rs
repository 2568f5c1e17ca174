//! `raftkv dev`: runs a local cluster in one terminal.
//!
//! Each node is a separate `raftkv serve` process, so it can be killed to try out failover. The
//! status table is built from the nodes' JSON log lines. A node that exits is restarted only from
//! the playground. Its command line is printed, and later tables probe its port to detect a manual
//! restart. This process serves the console, which therefore outlives every node.

mod playground;
mod preflight;
mod process;
mod recording;
mod security;

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::builder::FalseyValueParser;
use raftkv_frontends::http;
use raftkv_storage::types::NodeId;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::cluster::Change;
use super::output::{print_line, quoted};
use crate::api_client::{self, Endpoint};
use crate::config::environment::port_variable;
use crate::config::{CommonArgs, ReadMode, value_bytes};
use crate::limits::Limits;
use playground::{Playground, View};
use preflight::Data;
use process::{Event, Launcher, Node, State};
use recording::Recording;
use security::Security;

/// How long the nodes may take to stop before they are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// The wait after an upgrade that failed, mostly because a node is still loading.
const UPGRADE_RETRY: Duration = Duration::from_secs(1);
/// After this long without a first leader, a hint is printed.
const SLOW_START: Duration = Duration::from_secs(5);
/// The default port of the console.
const CONSOLE_PORT: u16 = 8750;

/// The arguments of `raftkv dev`.
#[derive(Clone, Debug, clap::Args)]
pub struct DevArgs {
    /// Number of nodes (1 to 9), named A, B, C, …
    #[arg(long, env = "RAFTKV_DEV_NODES", default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Parent of the nodes' data directories. Existing data is reused
    #[arg(long, env = "RAFTKV_DATA_DIR", default_value = "data", value_name = "DIR")]
    data_dir: PathBuf,
    /// gRPC port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_GRPC_PORT"))]
    #[arg(default_value_t = 9001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    grpc_port: u16,
    /// HTTP port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_HTTP_PORT"))]
    #[arg(default_value_t = 8001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    http_port: u16,
    /// Redis port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_RESP_PORT"))]
    #[arg(default_value_t = 7001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    resp_port: u16,
    /// Port of the console and playground [default: 8750, or any free port if that is taken]
    #[arg(long, env = port_variable("RAFTKV_DEV_CONSOLE_PORT"), value_name = "PORT")]
    console_port: Option<u16>,
    /// How the leader keeps reads linearizable; see `raftkv serve --help`
    #[arg(long, env = "RAFTKV_READ_MODE", value_enum, default_value_t, value_name = "MODE")]
    read_mode: ReadMode,
    /// Maximum size of a value (1MiB to 256MiB, or auto)
    #[arg(long, env = "RAFTKV_MAX_VALUE_BYTES", value_name = "BYTES")]
    #[arg(default_value = "auto", value_parser = value_bytes())]
    max_value_bytes: u32,
    /// Use TLS on the nodes' ports, with certificates created in the data directory's tls folder
    #[arg(long, env = "RAFTKV_DEV_TLS", value_parser = FalseyValueParser::new())]
    tls: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Signals that come closer together are one wish to stop: some programs send it to a process and
/// to its group.
const SIGNALS_APART: Duration = Duration::from_millis(500);

/// A line of a node's log, as far as it is understood.
#[derive(Debug, Deserialize)]
struct LogLine {
    #[serde(default)]
    level: String,
    #[serde(default)]
    message: String,
    role: Option<String>,
    term: Option<u64>,
    leader: Option<String>,
    error: Option<String>,
    isolated: Option<bool>,
}

/// Runs the cluster until Ctrl-C, or until no node is left.
pub fn run(args: DevArgs) -> anyhow::Result<()> {
    super::runtime::start()?.block_on(run_cluster(&args))
}

async fn run_cluster(args: &DevArgs) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find the path of the raftkv binary")?;
    let (sender, mut events) = mpsc::channel(1024);
    let ports = check_ports(args)?;
    let listener = listen_for_console(args.console_port, &ports).await?;
    let console_url = format!("http://{}/ui", listener.local_addr()?);
    let mut cluster = Cluster::new(args, console_url.clone())?;
    let data: Vec<_> = cluster.nodes.values().map(|node| node.data).collect();
    preflight::check(&args.data_dir, &data, &ports)?;
    let (security, console_url) = (&cluster.security.clone(), &console_url);
    let (program, recording) = (&program, &Recording::default());
    let launcher = Launcher { program, security, console_url, events: &sender, recording };
    // New nodes wait until a node has accepted its data, which may be of another number of nodes.
    let mut has_waiting = data.contains(&Data::Stored);
    cluster.start(&launcher, |data| !has_waiting || data != Data::Absent).await?;
    let (view, published) = watch::channel(cluster.view());
    recording.set_faults(cluster.faults());
    let api = Playground::new(cluster.endpoints(), published, sender.clone(), recording.clone());
    serve_console(listener, api, args);
    print_line(format_args!("{cluster}"));
    print_line(format_args!("Ctrl-C stops all nodes."));
    send_timer_and_signals(sender.clone());
    while let Some(event) = events.recv().await {
        match event {
            Event::Line(id, line) => {
                if let Some(members) = preflight::stored_members(&line).filter(|_| has_waiting) {
                    cluster.stop(&mut events).await;
                    return Err(preflight::other_size(&args.data_dir, members, args.nodes));
                }
                cluster.handle_line(id, &line);
                if has_waiting && line.contains(r#""message":"serving""#) {
                    has_waiting = false;
                    cluster.start(&launcher, |data| data == Data::Absent).await?;
                }
            }
            Event::Exited(id, status) => {
                cluster.handle_exit(id, status);
                if !cluster.nodes.values().any(|node| node.is_running() || node.state.is_killed) {
                    if cluster.is_announced && cluster.print_external_nodes()
                        || !cluster.has_failures
                    {
                        return Ok(());
                    }
                    bail!("all nodes have exited; see their errors above");
                }
            }
            Event::Control(id, action, reply) => {
                if let Some(node) = cluster.nodes.get_mut(&id) {
                    let _ = reply.send(node.control(id, action, &launcher).await);
                }
            }
            Event::Link(ends, is_cut, reply) => {
                let _ = reply.send(cluster.set_cut(ends, is_cut).await);
            }
            Event::SlowStart => cluster.explain_slow_start(),
            Event::Interrupted => break,
        }
        recording.set_faults(cluster.faults());
        view.send_replace(cluster.view());
    }
    let is_clean = cluster.stop(&mut events).await;
    cluster.print_external_nodes();
    if !is_clean {
        bail!("some nodes did not stop in time and were killed");
    }
    Ok(())
}

fn serve_console(listener: TcpListener, playground: Playground, args: &DevArgs) {
    let max_value_bytes = Limits::of_values(args.max_value_bytes).value_bytes() as usize;
    let options = http::Options { max_value_bytes, ..http::Options::default() };
    tokio::spawn(http::serve_playground(listener, Arc::new(playground), options));
}

fn send_timer_and_signals(sender: mpsc::Sender<Event>) {
    let reminder = sender.clone();
    tokio::spawn(async move {
        tokio::time::sleep(SLOW_START).await;
        reminder.send(Event::SlowStart).await
    });
    tokio::spawn(async move {
        if wait_for_signal().await.is_err() || sender.send(Event::Interrupted).await.is_err() {
            return;
        }
        // A second Ctrl-C skips the graceful stop. Duplicates of the first signal are ignored.
        tokio::time::sleep(SIGNALS_APART).await;
        if tokio::signal::ctrl_c().await.is_ok() {
            let _ = sender.send(Event::Interrupted).await;
        }
    });
}

async fn wait_for_signal() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = tokio::signal::ctrl_c() => result,
        _ = terminate.recv() => Ok(()),
    }
}

/// Binds the console's port. `taken` has the nodes' ports, which are not bound yet.
async fn listen_for_console(
    port: Option<u16>,
    taken: &BTreeMap<u16, &str>,
) -> anyhow::Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let Some(port) = port.filter(|port| *port != 0) {
        if let Some(flag) = taken.get(&port) {
            bail!("{flag} and --console-port overlap at port {port}");
        }
        return bind(port).await.with_context(|| format!("cannot listen on --console-port {port}"));
    }
    if port.is_none()
        && !taken.contains_key(&CONSOLE_PORT)
        && let Ok(listener) = bind(CONSOLE_PORT).await
    {
        return Ok(listener);
    }
    // Unsuitable ports stay bound, so that the system offers another.
    let mut unsuitable = Vec::new();
    loop {
        let listener = bind(0).await.context("cannot listen for the console")?;
        if !taken.contains_key(&listener.local_addr()?.port()) {
            return Ok(listener);
        }
        unsuitable.push(listener);
    }
}

/// Returns the nodes' ports and the flags that set them. Fails if two overlap.
fn check_ports(args: &DevArgs) -> anyhow::Result<BTreeMap<u16, &'static str>> {
    let mut taken = BTreeMap::new();
    let firsts = [
        ("--grpc-port", args.grpc_port),
        ("--http-port", args.http_port),
        ("--resp-port", args.resp_port),
    ];
    let sentinel = args.common.sentinel_port().map(|port| ("--sentinel-port", port));
    for (flag, first) in firsts.into_iter().chain(sentinel) {
        let Some(last) = first.checked_add(u16::from(args.nodes) - 1) else {
            bail!("{flag} {first} leaves too few ports for {} nodes", args.nodes);
        };
        for port in first..=last {
            if let Some(other) = taken.insert(port, flag) {
                bail!(
                    "{other} and {flag} overlap at port {port}; set them at least {} apart",
                    args.nodes
                );
            }
        }
    }
    Ok(taken)
}

/// The nodes, and who leads them.
struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    /// The leader of the newest term that any node has told of.
    leader: Option<String>,
    term: u64,
    /// Whether the `ready` line is printed. It waits for the first node, which has the highest
    /// priority.
    is_announced: bool,
    /// Whether a member has exited with an error or was killed.
    has_failures: bool,
    security: Security,
    console_url: String,
}

impl Cluster {
    fn new(args: &DevArgs, console_url: String) -> anyhow::Result<Self> {
        let ids: Vec<NodeId> = (b'A'..b'A' + args.nodes)
            .map(|letter| char::from(letter).to_string().parse())
            .collect::<Result<_, _>>()?;
        let tls_dir = args.tls.then(|| args.data_dir.join("tls"));
        let security = Security::prepare(&args.common.users, tls_dir, &ids)?;
        let addresses = (0..).zip(&ids).map(|(at, id)| {
            let resp = format!("127.0.0.1:{}", args.resp_port + at);
            let http = format!("{}://127.0.0.1:{}", security.scheme(), args.http_port + at);
            let grpc = format!("127.0.0.1:{}", args.grpc_port + at);
            (*id, [resp, http, grpc])
        });
        let addresses: BTreeMap<NodeId, [String; 3]> = addresses.collect();
        let list = |kind: usize, without: Option<NodeId>| {
            let others = addresses.iter().filter(|(id, _)| Some(**id) != without);
            others
                .map(|(id, address)| format!("{id}={}", address[kind]))
                .collect::<Vec<_>>()
                .join(",")
        };
        let nodes = (0..).zip(&addresses).map(|(at, (id, own))| {
            let data_dir = args.data_dir.join(id.as_str());
            let flags = [
                ("--node-id", id.to_string()),
                ("--host", "127.0.0.1".to_owned()),
                ("--grpc-port", (args.grpc_port + at).to_string()),
                ("--http-port", (args.http_port + at).to_string()),
                ("--resp-port", (args.resp_port + at).to_string()),
                ("--data-dir", data_dir.display().to_string()),
                ("--grpc-peers", list(2, Some(*id))),
                ("--http-peers", list(1, None)),
                ("--resp-peers", list(0, None)),
                ("--priority", u8::from(at == 0).to_string()),
                ("--read-mode", args.read_mode.to_string()),
            ];
            let value_bytes = Some(args.max_value_bytes).filter(|bytes| *bytes > 0);
            let value_bytes = value_bytes.map(|bytes| ("--max-value-bytes", bytes.to_string()));
            let flags = flags.into_iter().chain(value_bytes);
            let flags = flags.chain(args.common.flags_for(at, args.nodes));
            let flags = flags.chain(security.flags_for(*id));
            let flags = flags.flat_map(|(flag, value)| [flag.to_owned(), value]);
            let sentinel_port = args.common.sentinel_port().map(|first| first + at);
            (*id, Node::new(flags.collect(), own.clone(), sentinel_port, Data::of(&data_dir)))
        });
        Ok(Self {
            nodes: nodes.collect(),
            leader: None,
            term: 0,
            is_announced: false,
            has_failures: false,
            security,
            console_url,
        })
    }

    /// Starts the nodes whose data is due.
    async fn start(
        &mut self,
        launcher: &Launcher<'_>,
        is_due: impl Fn(Data) -> bool,
    ) -> anyhow::Result<()> {
        for (id, node) in &mut self.nodes {
            if is_due(node.data) && !node.is_running() {
                node.start(*id, launcher).await?;
            }
        }
        Ok(())
    }

    fn view(&self) -> View {
        let states = self.nodes.iter().map(|(id, node)| (*id, node.state)).collect();
        View { states, leader: self.leader.as_ref().and_then(|id| id.parse().ok()) }
    }

    /// Describes the faults for the playground's diagram.
    fn faults(&self) -> Value {
        let ids = |has: fn(State) -> bool| {
            let nodes = self.nodes.iter().filter(|(_, node)| has(node.state));
            Vec::from_iter(nodes.map(|(id, _)| id.as_str()))
        };
        let cut = self.nodes.iter().flat_map(|(id, node)| {
            node.cut.range(*id..).map(move |peer| [id.as_str(), peer.as_str()])
        });
        json!({
            "stopped": ids(|state| state.pid.is_none()),
            "paused": ids(|state| state.is_paused),
            "isolated": ids(|state| state.is_isolated),
            "cut": Vec::from_iter(cut),
        })
    }

    /// Cuts or restores a link. Each end drops both directions, so one end is enough.
    async fn set_cut(&mut self, [one, other]: [NodeId; 2], is_cut: bool) -> Result<(), String> {
        if is_cut && [one, other].iter().all(|id| self.nodes.get(id).is_some_and(Node::is_external))
        {
            return Err(format!("nodes {one} and {other} were restarted outside of raftkv dev"));
        }
        for (id, peer) in [(one, other), (other, one)] {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.set_cut(peer, is_cut).await;
            }
        }
        Ok(())
    }

    fn endpoints(&self) -> BTreeMap<NodeId, Endpoint> {
        self.nodes
            .iter()
            .map(|(id, node)| (*id, endpoint(&node.addresses[1], &self.security)))
            .collect()
    }

    fn handle_line(&mut self, id: NodeId, line: &str) {
        if let Some(node) = self.nodes.get_mut(&id).filter(|_| line.contains("was removed from")) {
            node.is_removed = true;
            return;
        }
        let Ok(parsed) = serde_json::from_str::<LogLine>(line) else {
            print_line(format_args!("{id} | {line}"));
            return;
        };
        if let (Some(role), Some(term)) = (parsed.role, parsed.term) {
            if self.leader.as_deref() == Some(id.as_str()) && role != "leader" {
                self.note_leader_lost();
            }
            if let Some(node) = self.nodes.get_mut(&id) {
                node.role = role;
            }
            self.note_leader(term, parsed.leader.filter(|leader| leader != "none"));
        } else if let Some((node, is_isolated)) = self.nodes.get_mut(&id).zip(parsed.isolated) {
            node.state.is_isolated = is_isolated;
        } else if matches!(parsed.level.as_str(), "WARN" | "ERROR") {
            let error = parsed.error.map(|error| format!(": {error}")).unwrap_or_default();
            print_line(format_args!("{id} | {}{error}", parsed.message));
        }
    }

    /// Prints the table when there is another leader.
    fn note_leader(&mut self, term: u64, leader: Option<String>) {
        if term < self.term || leader.is_none() {
            return;
        }
        self.term = term;
        if leader != self.leader {
            self.leader = leader;
            print_line(format_args!("\n{self}"));
        }
        self.announce_if_ready();
    }

    /// Announces the cluster once the first node leads, or any other if the first has exited.
    fn announce_if_ready(&mut self) {
        let Some(leader) = self.leader.clone().filter(|_| !self.is_announced) else { return };
        let has_first = self.nodes.values().next().is_some_and(Node::is_running);
        let running = || self.nodes.iter().filter(|(_, node)| node.is_running());
        let leading = running().find(|(id, _)| id.as_str() == leader);
        if let Some((_, node)) = leading.or(running().next())
            && (!has_first || self.nodes.keys().next().is_some_and(|id| id.as_str() == leader))
        {
            tokio::spawn(announce(
                leader,
                node.addresses.clone(),
                self.security.clone(),
                self.console_url.clone(),
            ));
            self.is_announced = true;
        }
    }

    /// Says so when the leader no longer leads.
    fn note_leader_lost(&mut self) {
        self.leader = None;
        print_line(format_args!("\nthere is no leader; waiting for an election"));
    }

    fn handle_exit(&mut self, id: NodeId, status: ExitStatus) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.note_exit();
        if node.is_removed {
            node.role = "removed".to_owned();
            print_line(format_args!("\nnode {id} was removed from the cluster, and has stopped"));
        } else {
            node.role = "stopped".to_owned();
            self.has_failures |= !status.success() && !node.state.is_killed;
            let needs_password = self.security.needs_password_variable();
            let note = if needs_password { ", with RAFTKV_REQUIREPASS set" } else { "" };
            print_line(format_args!("\nnode {id} stopped ({status}); to start it again{note}:"));
            let program = std::env::args().next().unwrap_or_else(|| "raftkv".to_owned());
            let words = [program, "serve".to_owned()].into_iter().chain(node.flags.iter().cloned());
            let words: Vec<_> = words.map(|word| quoted(&word)).collect();
            print_line(format_args!("  {}", words.join(" ")));
        }
        if self.leader.as_deref() == Some(id.as_str()) {
            self.note_leader_lost();
        }
        self.announce_if_ready();
    }

    /// Explains a cluster that has no leader long after its start.
    fn explain_slow_start(&self) {
        let running = self.nodes.values().find(|node| node.is_running());
        if let Some(node) = running.filter(|_| !self.is_announced && self.leader.is_none()) {
            print_line(format_args!(
                "\nno leader yet: nodes may still be loading, and any that were added with --join \
                 must be started separately; see 'raftkv cluster status --endpoint {}'",
                node.addresses[1]
            ));
        }
    }

    /// Prints the nodes that were restarted manually, and returns whether there are any.
    fn print_external_nodes(&self) -> bool {
        let others = self.nodes.iter().filter(|(_, node)| node.is_external());
        let others: Vec<String> = others.map(|(id, _)| id.to_string()).collect();
        if !others.is_empty() {
            print_line(format_args!("restarted manually and still running: {}", others.join(", ")));
        }
        !others.is_empty()
    }

    /// Stops the nodes cleanly, and by force those that do not within the deadline, or before the
    /// next Ctrl-C. Returns whether no force was needed.
    async fn stop(&mut self, events: &mut mpsc::Receiver<Event>) -> bool {
        print_line(format_args!("\nstopping"));
        self.nodes.values_mut().for_each(Node::stop);
        let stopped = tokio::time::timeout(STOP_DEADLINE, self.wait_until_stopped(events));
        if stopped.await == Ok(true) {
            return true;
        }
        self.nodes.values().for_each(|node| node.signal(Signal::KILL));
        while !self.wait_until_stopped(events).await {}
        false
    }

    /// Waits until no node runs any more. Returns false when interrupted.
    async fn wait_until_stopped(&mut self, events: &mut mpsc::Receiver<Event>) -> bool {
        while self.nodes.values().any(Node::is_running) {
            match events.recv().await {
                Some(Event::Exited(id, status)) => {
                    if let Some(node) = self.nodes.get_mut(&id) {
                        node.note_exit();
                    }
                    print_line(format_args!("node {id} stopped ({status})"));
                }
                Some(Event::Interrupted) => return false,
                Some(Event::Line(..) | Event::Control(..) | Event::Link(..) | Event::SlowStart) => {
                }
                None => return true,
            }
        }
        true
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = ["node", "role", "redis-cli -p", "curl", "peers", "pid"];
        let [node, role, resp, http, grpc, pid] = line;
        let has_sentinel = self.nodes.values().any(|node| node.sentinel_port.is_some());
        let width = self.security.scheme().len() + 18;
        let sentinel = if has_sentinel { "sentinel         " } else { "" };
        write!(f, "{node:<5} {role:<10} {resp:<16} {sentinel}{http:<width$} {grpc:<16} {pid}")?;
        for (id, node) in &self.nodes {
            let is_external = node.is_external();
            let is_running = node.is_running() || is_external;
            let role = match self.leader.as_deref() == Some(id.as_str()) {
                true if is_running => "leader",
                false if is_external => "follower",
                _ => node.role.as_str(),
            };
            let [resp, http, grpc] = &node.addresses;
            let absent = if is_external { "elsewhere" } else { "-" };
            let pid = node.state.pid.map_or_else(|| absent.to_owned(), |pid| pid.to_string());
            let sentinel = node.sentinel_port.map(|port| format!("127.0.0.1:{port:<7}"));
            let sentinel = sentinel.unwrap_or_default();
            write!(f, "\n{id:<5} {role:<10} {resp:<16} {sentinel}{http:<width$} {grpc:<16} {pid}")?;
        }
        let is_ours = |leader: &&str| self.nodes.keys().any(|id| id.as_str() == *leader);
        if let Some(leader) = self.leader.as_deref().filter(|leader| !is_ours(leader)) {
            write!(f, "\n{leader:<5} leader     (added with --join; see 'raftkv cluster status')")?;
        }
        Ok(())
    }
}

fn endpoint(url: &str, security: &Security) -> Endpoint {
    let endpoint: Endpoint = url.parse().expect("a loopback address is a valid endpoint");
    endpoint.with_access(security.access.clone())
}

/// Upgrades a cluster that an older version has created, then prints that it is ready.
async fn announce(
    leader: String,
    [resp, http, _]: [String; 3],
    security: Security,
    console_url: String,
) {
    let endpoint = endpoint(&http, &security);
    let upgrade = || Change::Upgrade.send(&endpoint);
    let is_denied = |error: &anyhow::Error| {
        error.downcast_ref().is_some_and(api_client::Error::is_about_access)
    };
    let mut upgraded = upgrade().await;
    if let Some(usage) = security.usage(&resp, &http) {
        print_line(format_args!("\n{usage}"));
    }
    let error = upgraded.as_ref().err().and_then(|it| it.downcast_ref::<api_client::Error>());
    let refusal =
        error.filter(|it| it.code() == "unauthorized").and(security.explain_refused_login());
    if let Some(refusal) = refusal {
        print_line(format_args!("\n{refusal}"));
    }
    print_line(format_args!("\nconsole and playground: {console_url}"));
    print_line(format_args!("ready: {leader} leads; Redis at {resp}, HTTP at {http}"));
    match &upgraded {
        Err(_) if refusal.is_some() => {}
        Err(error) if is_denied(error) => print_line(
            "if an older version created this data, run 'raftkv cluster upgrade' as an admin user",
        ),
        Err(error) => print_line(format_args!("the upgrade will be retried: {error:#}")),
        Ok(_) => {}
    }
    while upgraded.is_err_and(|error| !is_denied(&error)) {
        tokio::time::sleep(UPGRADE_RETRY).await;
        upgraded = upgrade().await;
    }
}
