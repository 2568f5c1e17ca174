//! One Raft group of `raftkv dev`: the nodes' flags, their state as their logs report it, and the
//! status table.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::process::ExitStatus;

use raftkv_api_client::Endpoint;
use raftkv_frontends::http::hash_tag;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::NodeId;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::announce::Elected;
use super::app_port;
use super::layout::{Layout, node_id};
use super::playground::{Playground, View};
use super::preflight::Data;
use super::process::{Action, Launcher, Node, ProcessState};
use super::{DevArgs, restart};
use crate::output::{print_line, quoted};

const AUTO_JOIN: &str = "--auto-join";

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
    /// Set in the line that says that the node has left the cluster.
    #[serde(default)]
    removed: bool,
    #[serde(flatten)]
    other_fields: BTreeMap<String, Value>,
}

impl LogLine {
    /// Returns whether this is the line that ends the start-up. Only that has the node's ports.
    fn ends_start_up(&self) -> bool {
        let has_port = |name| self.other_fields.get(name).is_some_and(Value::is_u64);
        ["grpc", "http", "resp"].into_iter().all(has_port)
    }
}

impl fmt::Display for LogLine {
    /// Writes the message, and the fields that say what it is about, such as the peer.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(error) = &self.error {
            write!(f, ": {error}")?;
        }
        for (name, value) in &self.other_fields {
            match value.as_str() {
                _ if ["timestamp", "target", "span", "spans"].contains(&name.as_str()) => {}
                Some(text) if !text.contains(char::is_whitespace) => write!(f, " {name}={text}")?,
                _ => write!(f, " {name}={value}")?,
            }
        }
        Ok(())
    }
}

/// The nodes, and who leads them.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The leader of the newest term that any node has told of.
    leader: Option<String>,
    term: u64,
    /// Set once the group can be announced: when its first node, which has the highest priority,
    /// leads. If that node has exited, any leader will do.
    pub(super) elected: Option<Elected>,
    /// Whether a member has exited with an error or was killed.
    pub(super) has_failures: bool,
    /// Whether nodes without data have yet to be started. They wait until a node with data serves,
    /// because that data may have been created with another `--nodes`.
    pub(super) defers_new_nodes: bool,
    shard: Option<Shard>,
    launcher: Launcher,
    view: watch::Sender<View>,
}

impl Cluster {
    /// Prepares the nodes of Raft group number `index`, without starting them.
    pub(super) fn new(args: &DevArgs, layout: Layout, index: u16, launcher: Launcher) -> Self {
        let (shard, positions) = (Shard::new(index, layout.shards), layout.positions(index));
        let security = &launcher.security;
        let addresses = positions.clone().map(|at| {
            let resp = format!("127.0.0.1:{}", args.resp_port + at);
            let http = format!("{}://127.0.0.1:{}", security.scheme(), args.http_port + at);
            let grpc = format!("127.0.0.1:{}", args.grpc_port + at);
            (node_id(at), [resp, http, grpc])
        });
        let addresses: BTreeMap<NodeId, [String; 3]> = addresses.collect();
        let list = |kind: usize, without: Option<NodeId>| {
            let others = addresses.iter().filter(|(id, _)| Some(**id) != without);
            let peers = others.map(|(id, address)| format!("{id}={}", address[kind]));
            Vec::from_iter(peers).join(",")
        };
        let nodes = positions.clone().zip(&addresses).map(|(at, (id, own))| {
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
                ("--priority", u8::from(at == positions.start).to_string()),
                ("--read-mode", args.read_mode.to_string()),
            ];
            let value_bytes = Some(args.max_value_bytes).filter(|bytes| *bytes > 0);
            let value_bytes = value_bytes.map(|bytes| ("--max-value-bytes", bytes.to_string()));
            let flags = flags.into_iter().chain(value_bytes);
            let flags = flags.chain(args.common.flags_for(at, layout.total() as u8));
            let flags = flags.chain(security.flags_for(*id));
            let flags =
                flags.chain(shard.iter().flat_map(|it| layout.flags_for(*it, args.grpc_port)));
            let mut flags = Vec::from_iter(flags.flat_map(|(flag, it)| [flag.to_owned(), it]));
            // The nodes share one machine, so no other leader would be faster for long.
            flags.push("--keep-slow-leader".to_owned());
            flags.extend(args.common.strict_slots.then(|| "--strict-slots".to_owned()));
            // A restored shard has only its first node as a member.
            if shard.is_some() && at != positions.start {
                flags.push(AUTO_JOIN.to_owned());
            }
            let sentinel_port = args.common.sentinel_port().map(|first| first + at);
            (*id, Node::new(flags, own.clone(), sentinel_port, data_dir))
        });
        let nodes = BTreeMap::from_iter(nodes);
        Self {
            defers_new_nodes: nodes.values().any(|node| node.data == Data::Stored),
            nodes,
            leader: None,
            term: 0,
            elected: None,
            has_failures: false,
            shard,
            launcher,
            view: watch::Sender::default(),
        }
    }

    pub(super) async fn start(&mut self, is_due: impl Fn(Data) -> bool) -> anyhow::Result<()> {
        for (id, node) in &mut self.nodes {
            if is_due(node.data) && !node.is_running() {
                node.start(*id, &self.launcher).await?;
            }
        }
        Ok(())
    }

    /// Handles the end of a node's start-up, which may follow a self-restart.
    async fn handle_serving(&mut self, id: NodeId) -> anyhow::Result<()> {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.is_removed = false;
            node.send_settings(&self.launcher).await;
        }
        if std::mem::take(&mut self.defers_new_nodes) {
            self.start(|data| data == Data::Absent).await?;
        }
        Ok(())
    }

    pub(super) async fn control(&mut self, id: NodeId, action: Action) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).ok_or_else(|| format!("there is no node {id}"))?;
        node.control(id, action, &self.launcher).await
    }

    /// Starts each node again that has stopped, unless it was removed or runs elsewhere.
    pub(super) async fn restart_stopped(&mut self) {
        for (id, node) in self.nodes.iter_mut().filter(|(_, node)| node.has_exited()) {
            match node.control(*id, Action::Restart, &self.launcher).await {
                Ok(()) => {
                    let pid = node.state.pid.unwrap_or_default();
                    print_line(format_args!("node {id} starts again, with the pid {pid}"));
                }
                Err(reason) => print_line(reason),
            }
        }
    }

    pub(super) fn serve_app_port(&self, listener: TcpListener) -> anyhow::Result<SocketAddr> {
        let address = |node: &Node| node.addresses[0].parse().expect("it is an IPv4 address");
        app_port::spawn(listener, self.nodes.values().map(address), &self.launcher.security)
    }

    pub(super) fn playground(&self) -> Playground {
        let tag = self.shard.map(hash_tag).unwrap_or_default();
        Playground::new(self.endpoints(), self.view.subscribe(), &self.launcher, &tag)
    }

    pub(super) fn publish(&self) {
        self.launcher.recording.set_faults(self.faults());
        self.view.send_replace(View {
            states: self.nodes.iter().map(|(id, node)| (*id, node.state)).collect(),
            leader: self.leader.as_ref().and_then(|id| id.parse().ok()),
            removed: self.nodes.iter().filter(|it| it.1.is_removed).map(|it| *it.0).collect(),
        });
    }

    /// Describes the faults for the playground's diagram.
    fn faults(&self) -> Value {
        let ids = |has: fn(ProcessState) -> bool| {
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

    fn endpoints(&self) -> BTreeMap<NodeId, Endpoint> {
        let security = &self.launcher.security;
        self.nodes.iter().map(|(id, node)| (*id, security.endpoint(&node.addresses[1]))).collect()
    }

    pub(super) async fn handle_line(&mut self, id: NodeId, line: &str) -> anyhow::Result<()> {
        let Ok(parsed) = serde_json::from_str::<LogLine>(line) else {
            print_line(format_args!("{id} | {line}"));
            return Ok(());
        };
        if let Some(node) = self.nodes.get_mut(&id).filter(|_| parsed.removed) {
            (node.is_removed, node.role) = (true, "removed".to_owned());
        } else if parsed.ends_start_up() {
            self.handle_serving(id).await?;
        } else if let (Some(role), Some(term)) = (parsed.role.clone(), parsed.term) {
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
            print_line(format_args!("{id} | {parsed}"));
        }
        Ok(())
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
        self.check_elected();
    }

    /// Sets `elected` once the first node leads, or any other if the first has exited.
    fn check_elected(&mut self) {
        let Some(leader) = self.leader.clone().filter(|_| self.elected.is_none()) else { return };
        let has_first = self.nodes.values().next().is_some_and(Node::is_running);
        let running = || self.nodes.iter().filter(|(_, node)| node.is_running());
        let leading = running().find(|(id, _)| id.as_str() == leader);
        if let Some((_, node)) = leading.or(running().next())
            && (!has_first || self.nodes.keys().next().is_some_and(|id| id.as_str() == leader))
        {
            self.elected = Some(Elected {
                leader,
                addresses: node.addresses.clone(),
                console_url: self.launcher.console_url.clone(),
                nodes: self.endpoints(),
                view: self.view.subscribe(),
            });
        }
    }

    /// Says so when the leader no longer leads.
    fn note_leader_lost(&mut self) {
        self.leader = None;
        let scope = self.shard.map(|shard| format!(" in {shard}")).unwrap_or_default();
        print_line(format_args!("\nthere is no leader{scope}; waiting for an election"));
    }

    pub(super) fn handle_exit(&mut self, id: NodeId, status: ExitStatus) {
        let has_peers = self.nodes.len() > 1;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.note_exit();
        // A node that was removed in an earlier run refuses to start, and logs nothing.
        let has_marker = Marker::Removed.read(&node.data_dir).is_ok_and(|text| text.is_some());
        node.is_removed |= has_marker && status.code().is_some();
        if node.is_removed {
            node.role = "removed".to_owned();
            print_line(format_args!("\nnode {id} was removed from the cluster, and has stopped"));
        } else {
            node.role = "stopped".to_owned();
            self.has_failures |= !status.success() && !node.state.is_killed;
            let needs_password = self.launcher.security.needs_password_variable();
            let note = if needs_password { ", with RAFTKV_REQUIREPASS set" } else { "" };
            print_line(format_args!(
                "\nnode {id} stopped ({status}); to start it again, {}\n\
                 or run it apart from raftkv dev{note}:",
                restart::instruction()
            ));
            let program = std::env::args().next().unwrap_or_else(|| "raftkv".to_owned());
            let words = [program, "serve".to_owned()].into_iter().chain(node.flags.iter().cloned());
            let mut words: Vec<_> = words.map(|word| quoted(&word)).collect();
            // Outside of `raftkv dev`, a node with peers warns if it lacks this flag.
            if has_peers && !node.flags.iter().any(|flag| flag == AUTO_JOIN) {
                words.push(AUTO_JOIN.to_owned());
            }
            print_line(format_args!("  {}", words.join(" ")));
        }
        if self.leader.as_deref() == Some(id.as_str()) {
            self.note_leader_lost();
        }
        self.check_elected();
    }

    /// Explains a cluster that has no leader long after its start.
    pub(super) fn explain_slow_start(&self) {
        let running = self.nodes.values().find(|node| node.is_running());
        if let Some(node) = running.filter(|_| self.elected.is_none() && self.leader.is_none()) {
            print_line(format_args!(
                "\nno leader yet: nodes may still be loading, and any that were added with --join \
                 must be started separately; see 'raftkv cluster status --endpoint {}'",
                node.addresses[1]
            ));
        }
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(shard) = self.shard {
            writeln!(f, "{shard}, slots {}-{}", shard.slots().start(), shard.slots().end())?;
        }
        let line = ["node", "role", "redis-cli -p", "curl", "peers", "pid"];
        let [node, role, resp, http, grpc, pid] = line;
        let has_sentinel = self.nodes.values().any(|node| node.sentinel_port.is_some());
        let width = self.launcher.security.scheme().len() + 18;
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
