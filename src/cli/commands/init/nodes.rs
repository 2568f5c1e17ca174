//! Checks the nodes of `raftkv init` against its directory, and gives each its address and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use raftkv_config::addresses::{is_wildcard, parse_host_port, parse_peers, url_host};
use raftkv_storage::members::MEMBERS_MAX;
use raftkv_storage::types::NodeId;

use super::texts::PACKAGE_DIRS;
use super::{ADMIN, CA, CERTS, InitArgs, NODE_FILE};
use crate::commands::cert_directory::{self, Subject};
use crate::output::CodedError;
use crate::tool_config::ToolConfig;

/// The keys of a node's ports, and their defaults.
const PORTS: [(&str, u16); 3] = [("resp-port", 7001), ("http-port", 8001), ("grpc-port", 9001)];

/// The host and the gRPC port of each node.
pub(super) type Peers = BTreeMap<NodeId, (String, u16)>;

pub(super) struct Node {
    pub(super) id: NodeId,
    /// An IP address without brackets, or a name.
    pub(super) host: String,
    /// For Redis clients, for HTTP, and for gRPC.
    pub(super) ports: [u16; 3],
}

impl Node {
    /// Returns the URL of the port with this index in `ports`.
    pub(super) fn url(&self, scheme: &str, port: usize) -> String {
        format!("{scheme}://{}:{}", url_host(&self.host), self.ports[port])
    }

    fn is_on(&self, host: &str) -> bool {
        self.host.eq_ignore_ascii_case(host.trim_matches(['[', ']']))
    }

    fn as_peer(&self) -> (NodeId, (String, u16)) {
        (self.id, (self.host.clone(), self.ports[2]))
    }
}

/// The nodes of a directory, and how this run changes them. A moved node is both retired, with its
/// old address, and added.
#[derive(Default)]
pub(super) struct Cluster {
    /// An absolute path.
    pub(super) out: PathBuf,
    pub(super) is_local: bool,
    /// Whether this run creates the cluster.
    pub(super) is_new: bool,
    /// Whether the added nodes keep the data of the retired ones.
    pub(super) is_move: bool,
    pub(super) kept: Vec<Node>,
    pub(super) retired: Vec<Node>,
    pub(super) added: Vec<Node>,
    /// What the certificates of the added nodes name, in the same order.
    pub(super) subjects: Vec<Subject>,
    /// The log archive of the nodes that get a new file.
    pub(super) archive: Option<String>,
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
    pub(super) fn empty(out: PathBuf) -> Self {
        Self { out, is_new: true, ..Self::default() }
    }

    /// Reads the nodes of an earlier run.
    pub(super) fn read(out: PathBuf) -> anyhow::Result<Self> {
        let path = out.join(ADMIN);
        ensure!(
            path.exists(),
            "{} does not exist; give --out the directory that 'raftkv init' has written for this \
             cluster",
            path.display()
        );
        let peers = peers_in(&ToolConfig::load(&path)?);
        let peers = peers.with_context(|| format!("cannot update {}", path.display()))?;
        let mut cluster = Self { out, ..Self::default() };
        for (id, (host, grpc)) in peers {
            let file = cluster.load_file(id);
            let port = |(key, default)| {
                file.as_ref().and_then(|it| it.get(key)?.parse().ok()).unwrap_or(default)
            };
            let data_dir = file.as_ref().and_then(|it| it.get("data-dir"));
            cluster.is_local |= data_dir.is_some_and(|it| Path::new(it).starts_with(&cluster.out));
            let host = host.trim_matches(['[', ']']).to_owned();
            cluster.kept.push(Node { id, host, ports: [port(PORTS[0]), port(PORTS[1]), grpc] });
        }
        Ok(cluster)
    }

    /// Decides on everything, and writes nothing.
    pub(super) fn plan(mut self, args: &InitArgs) -> anyhow::Result<Self> {
        self.check_directory(args)?;
        (self.is_local, self.is_move) = (self.is_local || args.local, args.moves);
        let siblings = self.kept.iter().filter(|node| self.load_file(node.id).is_some());
        let usual = siblings.map(|node| node.ports).min_by_key(|ports| ports[2]);
        let moved = args.nodes.iter().filter(|_| args.moves).map(|subject| subject.name);
        moved.chain(args.retired()).try_for_each(|id| self.retire(id))?;
        self.archive = self.choose_archive(args)?;
        let given = [args.resp_port, args.http_port, args.grpc_port];
        for subject in &args.nodes {
            self.check_id(subject.name)?;
            let known = self.predecessor(subject.name).map(|node| node.ports).or(usual);
            let ports = std::array::from_fn(|at| {
                given[at].or(known.map(|ports| ports[at])).unwrap_or(PORTS[at].1)
            });
            let subject = self.with_earlier_names(subject);
            self.added.push(self.place(&subject, ports).map_err(CodedError::usage)?);
            self.subjects.push(subject);
        }
        if self.is_new {
            check_missing(&self.proxy_dir())?;
        }
        let too_many = format!("a cluster has at most {MEMBERS_MAX} nodes");
        ensure!(self.nodes().count() <= MEMBERS_MAX, CodedError::usage(too_many));
        if let Some(last) = self.retired.first().filter(|_| self.kept.is_empty() && !self.is_move) {
            ensure!(
                !self.added.is_empty() && !self.is_in_the_way(last),
                "node {} is the only node, and its data would be lost; replace it with a node that \
                 has another id and address, or give it a new address with --move",
                last.id
            );
        }
        Ok(self)
    }

    /// An added node takes the archive of the others, which would have a gap whenever it leads.
    fn choose_archive(&self, args: &InitArgs) -> anyhow::Result<Option<String>> {
        let Some(location) = &args.archive else {
            let of_node = |node: &Node| Some(self.load_file(node.id)?.get("archive")?.to_owned());
            return Ok(self.kept.iter().find_map(of_node).filter(|_| self.retired.is_empty()));
        };
        ensure!(
            self.is_new,
            "--archive: {} has a cluster; add the key archive to each node's {NODE_FILE}, and \
             restart the nodes one at a time",
            self.out.display()
        );
        let Some(path) = location.as_path() else { return Ok(Some(location.to_string())) };
        let relative =
            "--archive: give the absolute path at which every server mounts the directory";
        ensure!(self.is_local || path.is_absolute(), CodedError::usage(relative));
        let path = std::path::absolute(path).context("--archive")?;
        let text = path.to_str().filter(|it| !it.contains(char::is_control));
        Ok(Some(
            text.context("--archive: the path must be UTF-8 without control characters")?.into(),
        ))
    }

    fn check_directory(&self, args: &InitArgs) -> anyhow::Result<()> {
        if self.is_new {
            return [CERTS, ADMIN].iter().try_for_each(|name| check_missing(&self.out.join(name)));
        }
        let out = self.out.display();
        ensure!(args.backup_key.is_none(), "--backup-key: {out} has its key; give another --out");
        for path in [CA, "ca.key"].map(|name| self.out.join(CERTS).join(name)) {
            let is_missing = !args.nodes.is_empty() && !path.exists();
            ensure!(!is_missing, "a node's certificate needs the cluster's {}", path.display());
        }
        let has_file = self.kept.iter().any(|node| self.load_file(node.id).is_some());
        ensure!(
            !args.local || self.is_local || !has_file,
            "--local: the cluster in {out} is no rehearsal; give another --out"
        );
        Ok(())
    }

    fn retire(&mut self, id: NodeId) -> anyhow::Result<()> {
        let is_repeated = self.retired.iter().any(|node| node.id == id);
        ensure!(!is_repeated, CodedError::usage(format!("node {id} is given twice")));
        let at = self.kept.iter().position(|node| node.id == id).with_context(|| {
            let ids = Vec::from_iter(self.kept.iter().map(|node| node.id.as_str())).join(", ");
            format!("{} has no node {id}; its other nodes are {ids}", self.out.display())
        })?;
        self.retired.push(self.kept.remove(at));
        Ok(())
    }

    /// Returns the node whose settings an added node gets.
    pub(super) fn predecessor(&self, id: NodeId) -> Option<&Node> {
        self.retired.iter().find(|node| node.id == id).or(self.retired.first())
    }

    /// Completes a node that keeps its id. Without an address it keeps its old one, and without
    /// further names it keeps those of its old certificate.
    fn with_earlier_names(&self, subject: &Subject) -> Subject {
        let mut subject = subject.clone();
        let earlier = self.retired.iter().find(|node| node.id == subject.name);
        if let Some(earlier) = earlier.filter(|_| subject.hosts.len() <= 1) {
            subject.hosts.resize(1, earlier.host.clone());
            let names = cert_directory::hosts(&self.out.join(CERTS), &subject);
            subject.hosts.extend(names.into_iter().filter(|name| !earlier.is_on(name)));
        }
        subject
    }

    /// Returns the nodes that the cluster has after this run.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.kept.iter().chain(&self.added)
    }

    pub(super) fn peers(&self) -> Peers {
        self.nodes().map(Node::as_peer).collect()
    }

    /// Returns the `grpc-peers` of an added node. If it replaces the only node, the list names
    /// that node too, because empty nodes that know no other would found a new cluster.
    pub(super) fn contacts(&self) -> Peers {
        let last = self.retired.iter().filter(|_| self.kept.is_empty());
        last.chain(self.nodes()).map(Node::as_peer).collect()
    }

    pub(super) fn is_added(&self, id: NodeId) -> bool {
        self.added.iter().any(|node| node.id == id)
    }

    /// Returns whether a retired node has the id or the server of an added one.
    pub(super) fn is_in_the_way(&self, node: &Node) -> bool {
        self.is_added(node.id) || !self.is_local && self.added.iter().any(|it| it.is_on(&node.host))
    }

    /// Returns a list of URLs without the retired nodes and with the added ones. `port` is an index
    /// in a node's `ports`.
    pub(super) fn update_urls(&self, urls: Vec<String>, scheme: &str, port: usize) -> Vec<String> {
        let is_retired = |url: &String| {
            let address = url.rsplit("://").next().unwrap_or_default().trim_end_matches('/');
            parse_host_port(address).is_ok_and(|(host, number)| {
                let has_port = |node: &Node| !self.is_local || node.ports[port] == number;
                self.retired.iter().any(|node| node.is_on(&host) && has_port(node))
            })
        };
        let added = self.added.iter().map(|node| node.url(scheme, port));
        urls.into_iter().filter(|url| !is_retired(url)).chain(added).collect()
    }

    pub(super) fn dir(&self, node: &Node) -> PathBuf {
        self.out.join(node.id.as_str())
    }

    /// Returns a node's data directory on its server.
    pub(super) fn data_dir(&self, node: &Node) -> PathBuf {
        let state = if self.is_local { self.dir(node) } else { PACKAGE_DIRS[1].into() };
        let file = self.load_file(node.id);
        state
            .join(file.as_ref().and_then(|it| it.get("data-dir")).unwrap_or("data"))
            .iter()
            .collect()
    }

    fn load_file(&self, id: NodeId) -> Option<ToolConfig> {
        ToolConfig::load(&self.out.join(id.as_str()).join(NODE_FILE)).ok()
    }

    /// Returns the proxy's directory. A node may be named `proxy`, but no id has a `+`.
    pub(super) fn proxy_dir(&self) -> PathBuf {
        let is_taken = self.nodes().any(|it| it.id.as_str().eq_ignore_ascii_case("proxy"));
        self.out.join(if is_taken || self.out.join("proxy+").exists() { "proxy+" } else { "proxy" })
    }

    /// Returns whether the operator has set `tls-auth-clients = "yes"` in a node's file.
    pub(super) fn requires_client_certificates(&self) -> bool {
        let mut files =
            self.kept.iter().chain(&self.retired).filter_map(|it| self.load_file(it.id));
        files.any(|it| it.get("tls-auth-clients").is_some_and(|it| it.eq_ignore_ascii_case("yes")))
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
            !self.kept.iter().any(|node| is_id(node.id.as_str())),
            "{} already has node {id}, and nothing is overwritten; name only the nodes to add, \
             give --move for a new address, or give --replace {id} for a new server",
            self.out.display()
        );
        if self.retired.iter().any(|node| node.id == id) {
            return Ok(());
        }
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
        if let Some(Node { id: other, .. }) = self.nodes().find(|node| node.is_on(host))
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
        // A replaced node runs until its successor has joined.
        let replaced = self.retired.iter().filter(|node| !self.is_move && node.id != id);
        let neighbours = self.nodes().chain(replaced).filter(|node| shares_ports(&node.host));
        let taken = BTreeSet::from_iter(neighbours.map(|node| node.ports[2]));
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
        let count = self.nodes().count();
        let is_loopback = |it: &Node| listen_address(&it.host).is_some_and(|it| it.is_loopback());
        let loopback = self.added.iter().find(|it| !self.is_local && is_loopback(it));
        let loopback = loopback.map(|Node { host, .. }| {
            format!("other servers cannot reach {host}; for a rehearsal, give --local")
        });
        let small = (count < 3).then(|| "fewer than three nodes survive no failure".to_owned());
        let new = (self.is_new && count < 3).then(|| {
            "this is a new cluster; to add to an existing one, give --add and that cluster's --out"
                .to_owned()
        });
        let archive = self.archive.as_ref().and_then(|url| match url.starts_with("s3://") {
            true => Some(format!(
                "each new node needs credentials for {url}; see 'raftkv serve --help'"
            )),
            false => (!self.is_local).then(|| {
                format!(
                    "every server must mount the same {url}, and name it in ReadWritePaths= in a \
                     drop-in of raftkv.service"
                )
            }),
        });
        loopback.into_iter().chain(small).chain(new).chain(archive).collect()
    }
}

fn check_missing(path: &Path) -> anyhow::Result<()> {
    let exists = path.symlink_metadata().is_ok();
    ensure!(!exists, "{} exists, and nothing is overwritten; give another --out", path.display());
    Ok(())
}
