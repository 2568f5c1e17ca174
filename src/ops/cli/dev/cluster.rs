//! The nodes of `raftkv dev`: their flags, their state as their logs report it, and the status
//! table.

use std::collections::BTreeMap;
use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;

use raftkv_storage::types::NodeId;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::DevArgs;
use super::playground::View;
use super::preflight::Data;
use super::process::{Event, Launcher, Node, State};
use super::security::Security;
use crate::api_client::{self, Endpoint};
use crate::cli::cluster::Change;
use crate::cli::output::{print_line, quoted};

/// How long the nodes may take to stop before they are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// The wait after an upgrade that failed, mostly because a node is still loading.
const UPGRADE_RETRY: Duration = Duration::from_secs(1);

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

/// The nodes, and who leads them.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The leader of the newest term that any node has told of.
    leader: Option<String>,
    term: u64,
    /// Whether the `ready` line is printed. It waits for the first node, which has the highest
    /// priority.
    pub(super) is_announced: bool,
    /// Whether a member has exited with an error or was killed.
    pub(super) has_failures: bool,
    pub(super) security: Security,
    console_url: String,
}

impl Cluster {
    pub(super) fn new(args: &DevArgs, console_url: String) -> anyhow::Result<Self> {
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
    pub(super) async fn start(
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

    pub(super) fn view(&self) -> View {
        let states = self.nodes.iter().map(|(id, node)| (*id, node.state)).collect();
        View { states, leader: self.leader.as_ref().and_then(|id| id.parse().ok()) }
    }

    /// Describes the faults for the playground's diagram.
    pub(super) fn faults(&self) -> Value {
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
    pub(super) async fn set_cut(
        &mut self,
        [one, other]: [NodeId; 2],
        is_cut: bool,
    ) -> Result<(), String> {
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

    pub(super) fn endpoints(&self) -> BTreeMap<NodeId, Endpoint> {
        self.nodes
            .iter()
            .map(|(id, node)| (*id, endpoint(&node.addresses[1], &self.security)))
            .collect()
    }

    pub(super) fn handle_line(&mut self, id: NodeId, line: &str) {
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

    pub(super) fn handle_exit(&mut self, id: NodeId, status: ExitStatus) {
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
    pub(super) fn explain_slow_start(&self) {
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
    pub(super) fn print_external_nodes(&self) -> bool {
        let others = self.nodes.iter().filter(|(_, node)| node.is_external());
        let others: Vec<String> = others.map(|(id, _)| id.to_string()).collect();
        if !others.is_empty() {
            print_line(format_args!("restarted manually and still running: {}", others.join(", ")));
        }
        !others.is_empty()
    }

    /// Stops the nodes cleanly, and by force those that do not within the deadline, or before the
    /// next Ctrl-C. Returns whether no force was needed.
    pub(super) async fn stop(&mut self, events: &mut mpsc::Receiver<Event>) -> bool {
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
