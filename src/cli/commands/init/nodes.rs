//! Checks the nodes of `raftkv init` against its directory, and gives each its address and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use raftkv_config::addresses::{is_wildcard, parse_host_port, parse_peers, url_host};
use raftkv_storage::members::MEMBERS_MAX;
use raftkv_storage::types::NodeId;

use super::{ADMIN, CERTS, InitArgs, NODE_FILE};
use crate::commands::certs::Subject;
use crate::output::CodedError;
use crate::tool_config::ToolConfig;

/// The keys of a node's ports, and their defaults.
const PORTS: [(&str, u16); 3] = [("resp-port", 7001), ("http-port", 8001), ("grpc-port", 9001)];

/// The host and the gRPC port of each node.
type Peers = BTreeMap<NodeId, (String, u16)>;

pub(super) struct Node {
    pub(super) id: NodeId,
    /// An IP address without brackets, or a name.
    pub(super) host: String,
    /// For Redis clients, for HTTP, and for gRPC.
    pub(super) ports: [u16; 3],
}

impl Node {
    pub(super) fn http_url(&self) -> String {
        format!("https://{}:{}", url_host(&self.host), self.ports[1])
    }
}

pub(super) struct Cluster {
    /// An absolute path.
    pub(super) out: PathBuf,
    pub(super) is_local: bool,
    /// All nodes, including the added ones.
    pub(super) peers: Peers,
    /// The HTTP addresses of all nodes.
    pub(super) endpoints: Vec<String>,
    pub(super) added: Vec<Node>,
}

pub(super) fn peers_in(admin: &ToolConfig) -> anyhow::Result<Peers> {
    let list = admin.get("grpc-peers").context("it has no grpc-peers; give another --out")?;
    Ok(parse_peers("grpc-peers", list, parse_host_port)?)
}

/// Returns the only address on which a node listens, or `None` if it listens on all.
pub(super) fn listen_address(host: &str) -> Option<IpAddr> {
    let is_loopback = host.eq_ignore_ascii_case("localhost");
    if is_loopback {
        Some([127, 0, 0, 1].into())
    } else {
        host.trim_matches(['[', ']']).parse().ok()
    }
}

impl Cluster {
    /// Decides on everything, and writes nothing.
    pub(super) fn plan(args: &InitArgs, out: PathBuf) -> anyhow::Result<Self> {
        let (peers, endpoints, added) = Default::default();
        let mut cluster = Self { out, is_local: args.local, peers, endpoints, added };
        let sibling = if cluster.out.join(ADMIN).exists() { cluster.read()? } else { None };
        if cluster.is_new() {
            [CERTS, ADMIN].iter().try_for_each(|name| check_missing(&cluster.out.join(name)))?;
        }
        let given = [args.resp_port, args.http_port, args.grpc_port];
        let ports: [u16; 3] = std::array::from_fn(|at| {
            let (key, default) = PORTS[at];
            given[at].or_else(|| sibling.as_ref()?.get(key)?.parse().ok()).unwrap_or(default)
        });
        for subject in &args.nodes {
            cluster.check_id(subject.name)?;
            let node = cluster.place(subject, ports).map_err(CodedError::usage)?;
            cluster.peers.insert(node.id, (node.host.clone(), node.ports[2]));
            cluster.endpoints.push(node.http_url());
            cluster.added.push(node);
        }
        if cluster.is_new() {
            check_missing(&cluster.proxy_dir())?;
        }
        let too_many = format!("a cluster has at most {MEMBERS_MAX} nodes");
        ensure!(cluster.peers.len() <= MEMBERS_MAX, CodedError::usage(too_many));
        Ok(cluster)
    }

    /// Reads the nodes of an earlier run. Returns the file of the first that still has one.
    fn read(&mut self) -> anyhow::Result<Option<ToolConfig>> {
        let path = self.out.join(ADMIN);
        let admin = ToolConfig::load(&path)?;
        self.peers =
            peers_in(&admin).with_context(|| format!("cannot add to {}", path.display()))?;
        self.endpoints
            .extend(admin.get("endpoint").iter().flat_map(|it| it.split(',')).map(String::from));
        for path in ["ca.pem", "ca.key"].map(|name| self.out.join(CERTS).join(name)) {
            ensure!(path.exists(), "adding a node needs the cluster's {}", path.display());
        }
        let mut ids = Vec::from_iter(self.peers.iter().map(|(id, (_, port))| (*port, *id)));
        ids.sort_unstable();
        let sibling = ids.into_iter().find_map(|(_, id)| self.load_file(id));
        let data_dir = sibling.as_ref().and_then(|it| it.get("data-dir"));
        let is_local = data_dir.map(|dir| Path::new(dir).starts_with(&self.out));
        ensure!(
            !self.is_local || is_local != Some(false),
            "--local: the cluster in {} is no rehearsal; give another --out",
            self.out.display()
        );
        self.is_local |= is_local == Some(true);
        Ok(sibling)
    }

    fn load_file(&self, id: NodeId) -> Option<ToolConfig> {
        ToolConfig::load(&self.out.join(id.as_str()).join(NODE_FILE)).ok()
    }

    /// Returns the proxy's directory. A node may be named `proxy`, but no id has a `+`.
    pub(super) fn proxy_dir(&self) -> PathBuf {
        let is_taken = self.peers.keys().any(|id| id.as_str().eq_ignore_ascii_case("proxy"));
        self.out.join(if is_taken { "proxy+" } else { "proxy" })
    }

    /// Returns the Redis address of a node that has its file.
    pub(super) fn redis_url(&self, id: NodeId) -> Option<String> {
        let (file, (host, _)) = (self.load_file(id)?, self.peers.get(&id)?);
        let port = file.get("resp-port").and_then(|it| it.parse().ok()).unwrap_or(PORTS[0].1);
        Some(format!("rediss://{}:{port}", url_host(host.trim_matches(['[', ']']))))
    }

    /// Returns whether the operator has set `tls-auth-clients = "yes"` in a node's file.
    pub(super) fn requires_client_certificates(&self) -> bool {
        let mut files = self.peers.keys().filter_map(|id| self.load_file(*id));
        files.any(|it| it.get("tls-auth-clients").is_some_and(|it| it.eq_ignore_ascii_case("yes")))
    }

    /// Returns whether this run creates the cluster, instead of adding nodes to it.
    pub(super) fn is_new(&self) -> bool {
        self.peers.len() == self.added.len()
    }

    fn check_id(&self, id: NodeId) -> anyhow::Result<()> {
        // Some file systems ignore the case of letters.
        let is_id = |name: &str| name.eq_ignore_ascii_case(id.as_str());
        if [".", "..", CERTS, ADMIN, "backup"].into_iter().any(is_id) {
            bail!(CodedError::usage(format!("{id} cannot be a node's id, because a file has it")));
        }
        if self.added.iter().any(|node| is_id(node.id.as_str())) {
            bail!(CodedError::usage(format!("node {id} is given twice")));
        }
        ensure!(
            !self.peers.keys().any(|known| is_id(known.as_str())),
            "{} already has node {id}, and nothing is overwritten; name only the nodes to add, or \
             give another --out for another cluster",
            self.out.display()
        );
        let names = [id.to_string(), format!("{CERTS}/{id}.pem"), format!("{CERTS}/{id}.key")];
        names.iter().try_for_each(|name| check_missing(&self.out.join(name)))
    }

    fn place(&self, subject: &Subject, first_ports: [u16; 3]) -> Result<Node, String> {
        let id = subject.name;
        let host = match subject.hosts.first() {
            None if self.is_local => "127.0.0.1",
            None => {
                return Err(format!("write {id}=HOST with the node's address, or give --local"));
            }
            Some(host) if is_wildcard(host) || host.starts_with('*') => {
                return Err(format!("{id}={host}: other nodes cannot connect to a wildcard"));
            }
            Some(host) => host,
        };
        let is_same = |other: &str| other.trim_matches(['[', ']']).eq_ignore_ascii_case(host);
        if let Some((other, _)) = self.peers.iter().find(|(_, (it, _))| is_same(it))
            && !self.is_local
        {
            return Err(format!(
                "nodes {other} and {id} are both on {host}; each needs its own server, except in a \
                 rehearsal with --local"
            ));
        }
        let shares_ports = |other: &str| {
            let both = listen_address(host).zip(listen_address(other));
            self.is_local && both.is_none_or(|(own, other)| own == other)
        };
        let neighbours = self.peers.values().filter(|(other, _)| shares_ports(other));
        let taken = BTreeSet::from_iter(neighbours.map(|(_, port)| *port));
        let steps = (first_ports[2]..=u16::MAX).take_while(|port| taken.contains(port)).count();
        let ports = first_ports.map(|port| port.checked_add(steps as u16).unwrap_or(0));
        let used = self.added.iter().filter(|it| shares_ports(&it.host)).flat_map(|it| it.ports);
        let mut used = BTreeSet::from_iter(used.chain([0]));
        if !ports.iter().all(|port| used.insert(*port)) {
            return Err(format!(
                "node {id} has no free ports; choose three that are further apart"
            ));
        }
        Ok(Node { id, host: host.to_owned(), ports })
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let count = self.peers.len();
        let is_loopback = |it: &Node| listen_address(&it.host).is_some_and(|it| it.is_loopback());
        let loopback = self.added.iter().find(|it| !self.is_local && is_loopback(it));
        let loopback = loopback.map(|Node { host, .. }| {
            format!("other servers cannot reach {host}; for a rehearsal, give --local")
        });
        let small = (count < 3).then(|| "fewer than three nodes survive no failure".to_owned());
        loopback.into_iter().chain(small).collect()
    }
}

fn check_missing(path: &Path) -> anyhow::Result<()> {
    let exists = path.symlink_metadata().is_ok();
    ensure!(!exists, "{} exists, and nothing is overwritten; give another --out", path.display());
    Ok(())
}
