//! A sharded deployment of real processes.

use std::net::SocketAddr;
use std::ops::Range;

use raftkv_storage::keyspace::slots::{Shard, slot_of};

use super::client::{Resp, http_get};
use super::{Cluster, Node, Port, wait_for, wait_until};

/// Equal groups of consecutive nodes: A, B and C form shard 0 if `size` is three.
#[derive(Debug)]
pub struct Sharded {
    /// The nodes and their directory. Its methods that assume one leader do not apply.
    pub all: Cluster,
    pub count: u16,
    pub size: usize,
}

impl Sharded {
    pub fn stopped(count: u16, size: usize, extra: &[&str]) -> Self {
        let mut sharded =
            Self { all: Cluster::stopped(usize::from(count) * size, &[]), count, size };
        sharded.connect(extra);
        sharded
    }

    pub fn ready(count: u16, size: usize, extra: &[&str]) -> Self {
        let mut sharded = Self::stopped(count, size, extra);
        sharded.start_all();
        sharded
    }

    /// Replaces the flags of all nodes. A count of one gives an unsharded cluster.
    pub fn connect(&mut self, extra: &[&str]) {
        if self.count == 1 {
            return self.all.connect_directly(extra);
        }
        let addresses = Vec::from_iter(self.all.nodes.iter().map(|node| node.address(Port::Grpc)));
        self.connect_through(extra, |at| addresses[at]);
    }

    /// Like [`Sharded::connect`], for several shards. `route` gives each node's gRPC address.
    pub fn connect_through(&mut self, extra: &[&str], route: impl Fn(usize) -> SocketAddr) {
        let (count, peers) = (format!("--shards={}", self.count), self.peers_through(route));
        for (at, node) in self.all.nodes.iter_mut().enumerate() {
            let shard = format!("--shard={}", at / self.size);
            node.set_flags(&[&[&*count, &*shard, &*peers, "--auto-join"], extra].concat());
        }
    }

    pub fn peers_flag(&self) -> String {
        self.peers_through(|at| self.all.nodes[at].address(Port::Grpc))
    }

    fn peers_through(&self, route: impl Fn(usize) -> SocketAddr) -> String {
        let item =
            |(at, node): (usize, &Node)| format!("{}:{}={}", at / self.size, node.id, route(at));
        let items = Vec::from_iter(self.all.nodes.iter().enumerate().map(item));
        format!("--shard-peers={}", items.join(","))
    }

    /// Starts the nodes that do not run, and waits until all are ready.
    pub fn start_all(&mut self) {
        self.all.start_all();
        for node in &self.all.nodes {
            let is_ready = || matches!(http_get(node.address(Port::Http), "/readyz"), Ok((200, _)));
            wait_until(&format!("node {} to be ready", node.id), is_ready);
        }
    }

    /// Returns the positions of a shard's nodes in `all.nodes`.
    pub fn members(&self, shard: u16) -> Range<usize> {
        let first = usize::from(shard) * self.size;
        first..first + self.size
    }

    /// Waits for a shard's leader, and returns its position. If the shard has several nodes, they
    /// must not require a login.
    pub fn leader(&self, shard: u16) -> usize {
        let leads = |at: &usize| self.size == 1 || self.all.nodes[*at].leads();
        wait_for("a leader of the shard", || self.members(shard).find(leads))
    }

    /// Connects to a shard's leader.
    pub fn resp(&self, shard: u16) -> Resp {
        self.all.nodes[self.leader(shard)].resp()
    }

    pub fn assert_converged(&self) {
        (0..self.count).for_each(|shard| self.all.assert_group_converged(self.members(shard)));
    }

    pub fn kill(&mut self, shard: u16) {
        self.members(shard).for_each(|at| self.all.nodes[at].kill_if_running());
    }

    pub fn owner(&self, key: &str) -> u16 {
        Shard::new(0, self.count).map_or(0, |any| any.owner(slot_of(key.as_bytes())).index())
    }

    /// Returns a key of a shard. It is a hash tag, so any suffix keeps its slot.
    pub fn key(&self, shard: u16) -> String {
        (0..u16::MAX).map(|tag| format!("{{{tag}}}")).find(|key| self.owner(key) == shard).unwrap()
    }
}
