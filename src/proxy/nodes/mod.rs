//! Judges the nodes by the proxy's own probes, learns the members from them, and ranks them.
//!
//! A command's duration says nothing about its node, because commands may block. A needless move is
//! safe, so a node is given up quickly, but only if another one answers.
//!
//! All times here are those of a [`RunningClock`].

mod delays;
mod locator;

use std::collections::BTreeMap;
use std::fmt;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::{ClusterId, Index};
use serde::{Deserialize, Serialize};

use crate::protocol::NodeReport;
use delays::Delays;
pub use delays::RunningClock;
pub use locator::Locator;

/// A new cluster raises its feature level within this time.
const REFUSAL_DELAY_MS: u64 = 1_000;
/// A former member's cluster is not a restored one, if both clusters have served for this long.
const FOREIGN_AFTER_MS: u64 = 2_000;
/// The most addresses that are learned from a report. It is twice the limit of members.
const MEMBERS_MAX: usize = 128;
/// The rating of a node of the proxy's cluster that has a leader.
const SERVING: u8 = 3;

/// The Redis address of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// A name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(formatter, "[{}]:{}", self.host, self.port),
            false => write!(formatter, "{}:{}", self.host.escape_debug(), self.port),
        }
    }
}

/// Where client connections go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// A connection that has begun in another cluster must end.
    pub cluster: Option<ClusterId>,
    /// The nodes that answer, best first. A connection to any other must leave it at once.
    pub nodes: Vec<Address>,
    /// How many of them can serve.
    pub serving: usize,
    /// How many of those are ready, and answer promptly.
    pub fit: usize,
}

/// The place of a node that answers in a [`Route`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    Best,
    /// It works as well as the best one, but does not lead.
    Fit,
    Unfit,
}

impl Route {
    /// Returns `None` if the node does not answer.
    #[must_use]
    pub fn rank(&self, node: &Address) -> Option<Rank> {
        Some(match self.nodes.iter().position(|it| it == node)? {
            0 => Rank::Best,
            place if place < self.fit => Rank::Fit,
            _ => Rank::Unfit,
        })
    }

    /// Returns the node for a connection's next stream, after so many have failed in a row.
    #[must_use]
    pub fn candidate(&self, failures: usize) -> Option<&Address> {
        let count = if self.serving > 0 { self.serving } else { self.nodes.len() };
        self.nodes.get(failures.checked_rem(count)?)
    }
}

/// A change of the best node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub from: Option<Address>,
    pub to: Option<Address>,
    pub reason: String,
}

/// The cluster ID and the node addresses that a proxy keeps through a reload.
#[derive(Debug, Serialize, Deserialize)]
pub struct KnownNodes {
    seeds: Vec<Address>,
    cluster: Option<u128>,
    members: Vec<Address>,
    foreign: Vec<Address>,
}

#[derive(Debug, Default)]
struct Node {
    /// The last report, unless the node has failed since.
    report: Option<NodeReport>,
    failure: Option<String>,
    /// Why the proxy cannot use such a node at all, and since when.
    refusal: Option<(String, u64)>,
    delays: Delays,
    /// Whether it has ever been in the proxy's cluster.
    was_member: bool,
    /// Since when it has served another cluster beside the proxy's.
    left_ms: Option<u64>,
    /// Whether that other cluster is unrelated. The proxy must not turn to it when its own is down.
    is_foreign: bool,
}

impl Node {
    /// Returns whether its first probe may still be answered.
    fn is_awaited(&self) -> bool {
        self.report.is_none() && self.failure.is_none() && !self.delays.hangs
    }

    /// Returns the last report, if the node answers and the proxy can work with it.
    fn answer(&self) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| self.refusal.is_none() && !self.delays.hangs)
    }
}

/// All known nodes.
#[derive(Debug)]
pub struct Nodes {
    /// The addresses that the operator has given, in order.
    seeds: Vec<Address>,
    /// The addresses that the cluster advertises.
    members: Vec<Address>,
    nodes: BTreeMap<Address, Node>,
    route: Route,
    commit_index: Index,
    /// When a node of the cluster could last serve.
    served_ms: u64,
    /// Whether a node that serves is ready, and has room for a further client.
    takes_clients: bool,
    timeout_ms: u64,
}

impl Nodes {
    /// After `timeout_ms` without service, the proxy follows its seeds to a restored cluster.
    #[must_use]
    pub fn new(seeds: Vec<Address>, timeout_ms: u64) -> Self {
        let nodes = seeds.iter().map(|seed| (seed.clone(), Node::default())).collect();
        let (members, route, takes_clients) = Default::default();
        Self {
            seeds,
            members,
            nodes,
            route,
            commit_index: 0,
            served_ms: 0,
            takes_clients,
            timeout_ms,
        }
    }

    #[must_use]
    pub fn known(&self) -> KnownNodes {
        let foreign = self.nodes.iter().filter(|(_, node)| node.is_foreign);
        KnownNodes {
            seeds: self.seeds.clone(),
            cluster: self.route.cluster.map(|id| id.0),
            members: self.members.clone(),
            foreign: foreign.map(|(address, _)| address.clone()).collect(),
        }
    }

    /// Continues with the cluster of the proxy before a reload, unless the seeds have changed.
    pub fn resume(&mut self, known: KnownNodes) {
        if known.seeds == self.seeds {
            self.route.cluster = known.cluster.map(ClusterId);
            self.learn(known.members.into_iter().map(|it| (it.host, it.port)).collect());
            self.nodes.iter_mut().for_each(|(at, it)| it.is_foreign = known.foreign.contains(at));
        }
    }

    /// Returns the number of members, as far as it is known.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns whether a node would serve a new client.
    #[must_use]
    pub fn takes_clients(&self) -> bool {
        self.takes_clients
    }

    /// Returns whether no node has served for the timeout. A new client is then turned away.
    #[must_use]
    pub fn is_down(&self, now_ms: u64) -> bool {
        self.route.serving == 0 && now_ms - self.served_ms >= self.timeout_ms
    }

    /// Returns whether a report is from the route's cluster.
    #[must_use]
    pub fn is_own(&self, report: &NodeReport) -> bool {
        self.route.cluster.is_none_or(|id| cluster_of(report) == Some(id))
    }

    /// Rates a report, for the choice among the addresses of one name. Higher is better.
    #[must_use]
    pub fn rate(&self, report: &NodeReport, now_ms: u64) -> u8 {
        match (self.is_own(report), report.has_leader) {
            (true, true) => SERVING,
            (false, true) if self.is_down(now_ms) => 2,
            (true, false) => 1,
            (false, _) => 0,
        }
    }

    /// Rates a node's last report, if it still answers.
    #[must_use]
    pub fn rating(&self, address: &Address, now_ms: u64) -> Option<u8> {
        Some(self.rate(self.nodes.get(address)?.answer()?, now_ms))
    }

    /// Returns whether a node does not serve, so that its name may have moved to another address.
    #[must_use]
    pub fn is_in_trouble(&self, address: &Address, now_ms: u64) -> bool {
        self.rating(address, now_ms) != Some(SERVING)
    }

    /// Returns the nodes that must be probed.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.nodes.keys()
    }

    #[must_use]
    pub fn route(&self) -> &Route {
        &self.route
    }

    /// Returns the highest index that is known to be committed in the route's cluster.
    #[must_use]
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// Reports that a probe, or the connection for it, has begun.
    pub fn note_probe(&mut self, address: &Address, now_ms: u64) {
        if let Some(node) = self.nodes.get_mut(address) {
            node.delays.asked_ms.get_or_insert(now_ms);
        }
    }

    pub fn note_report(&mut self, address: &Address, report: NodeReport, now_ms: u64) {
        let Some(node) = self.nodes.get_mut(address) else { return };
        node.delays.note_answer(now_ms);
        let since_ms = node.refusal.as_ref().map_or(now_ms, |(_, since_ms)| *since_ms);
        node.refusal = refusal(address, &report).map(|reason| (reason, since_ms));
        (node.report, node.failure) = (Some(report), None);
    }

    /// Reports that a node cannot be reached, or has not understood the probe.
    pub fn note_failure(
        &mut self,
        address: &Address,
        error: String,
        is_too_old: bool,
        now_ms: u64,
    ) {
        let Some(node) = self.nodes.get_mut(address) else { return };
        let since_ms = node.refusal.as_ref().map_or(now_ms, |(_, since_ms)| *since_ms);
        let reason = format!(
            "the server at {address} is too old for the proxy, or is not a raftkv node: update \
             every node to {} or later",
            FeatureLevel::PREVIOUS_RELEASE
        );
        node.refusal = is_too_old.then_some((reason, since_ms));
        (node.report, node.failure) = (None, Some(error));
        node.delays.end_probe();
    }

    /// Returns why the proxy cannot work with these nodes at all, if that is so.
    #[must_use]
    pub fn refusal(&self, now_ms: u64) -> Option<&str> {
        let mut refusals = self.nodes.values().filter_map(|node| node.refusal.as_ref());
        let refusal = refusals.find(|(_, since_ms)| now_ms - since_ms >= REFUSAL_DELAY_MS);
        refusal.filter(|_| self.route.nodes.is_empty()).map(|(reason, _)| reason.as_str())
    }

    /// Returns whether a member has never answered at the address that it advertises.
    #[must_use]
    pub fn has_unreached_member(&self) -> bool {
        self.members.iter().any(|address| !self.nodes[address].was_member)
    }

    /// Returns why each node that is not the best one may be unfit, for an operator.
    #[must_use]
    pub fn describe(&self, now_ms: u64) -> String {
        let line = |address| format!("{address} {}", self.condition(address, now_ms));
        Vec::from_iter(self.nodes.keys().map(line)).join("; ")
    }

    /// Updates the route. Call it after each report or failure, and every few milliseconds.
    pub fn update(&mut self, now_ms: u64) -> Option<Move> {
        self.judge_delays(now_ms);
        self.choose_cluster(now_ms);
        self.judge_clusters(now_ms);
        if self.members.is_empty() {
            let members = self.answers().next().map(|(_, report)| report.members.clone());
            self.learn(members.unwrap_or_default());
        }
        let from = self.route.nodes.first().cloned();
        let own = self.distinct_answers();
        let term = own.iter().filter(|(_, it)| it.has_leader).map(|(_, it)| it.term).max();
        // A leader that is cut off reports an earlier term than the others.
        let serves = |report: &NodeReport| report.has_leader && Some(report.term) == term;
        let mut ranked = own.clone();
        ranked.sort_by_key(|&(address, report)| {
            let (is_slow, is_current) =
                (self.nodes[address].delays.is_slow, Some(address) == from.as_ref());
            let is_fit = serves(report) && report.is_ready;
            (!serves(report), !is_fit, is_slow, !(is_fit && report.is_leader), !is_current)
        });
        // While all probes are overdue, the clients stay where they are, but no node serves.
        let is_heard = own.iter().any(|(at, _)| !self.nodes[*at].delays.is_overdue(now_ms));
        let serving = own.iter().filter(|(_, report)| is_heard && serves(report)).count();
        let has_room = own.iter().any(|(_, it)| serves(it) && it.is_ready && !it.is_full);
        let is_fit = |(address, report): &&(&Address, &NodeReport)| {
            serves(report) && report.is_ready && !self.nodes[*address].delays.is_slow
        };
        let fit = own.iter().filter(is_fit).count();
        let commit_index = own.iter().map(|(_, report)| report.commit_index).max();
        let members = ranked.first().filter(|_| serving > 0).map(|(_, it)| it.members.clone());
        let mut nodes = Vec::from_iter(ranked.into_iter().map(|(address, _)| address.clone()));
        // If all nodes hang, the cause may be this host. Leaving would gain nothing.
        let may_return = |address: &Address| {
            let node = self.nodes.get(address).filter(|it| it.report.is_some());
            node.and_then(|it| it.delays.asked_ms).is_some_and(|it| now_ms - it < self.timeout_ms)
        };
        if nodes.is_empty() {
            nodes.extend(self.route.nodes.iter().filter(|address| may_return(address)).cloned());
        }
        self.commit_index = self.commit_index.max(commit_index.unwrap_or(0));
        if serving > 0 {
            self.served_ms = now_ms;
        }
        (self.route.nodes, self.route.serving, self.route.fit) = (nodes, serving, fit);
        self.takes_clients = is_heard && has_room;
        let to = self.route.nodes.first().cloned();
        let reason = |from| format!("{from} {}", self.condition(from, now_ms));
        let change = (from != to).then(|| Move {
            reason: from.as_ref().map_or_else(|| "it answers".to_owned(), reason),
            from: from.clone(),
            to,
        });
        members.into_iter().for_each(|members| self.learn(members));
        change
    }

    /// Returns the nodes of the route's cluster that answer.
    fn answers(&self) -> impl Iterator<Item = (&Address, &NodeReport)> {
        let all = self.nodes.iter().filter_map(|(at, node)| Some((at, node.answer()?)));
        all.filter(|(_, report)| {
            cluster_of(report).is_some_and(|id| Some(id) == self.route.cluster)
        })
    }

    /// As [`Nodes::answers`], but without a seed that is a second address of a member. It may be a
    /// load balancer, which takes each client to another node than the one that the probe judges.
    fn distinct_answers(&self) -> Vec<(&Address, &NodeReport)> {
        let (mut members, others): (Vec<_>, Vec<_>) =
            self.answers().partition(|(address, _)| self.members.contains(address));
        // At the start, waiting for the leader's first answer saves a move.
        let is_awaited = |address| self.nodes[address].is_awaited();
        let has_leader = members.iter().any(|(_, report)| report.is_leader);
        if self.route.nodes.is_empty() && !has_leader && self.members.iter().any(is_awaited) {
            return Vec::new();
        }
        for (address, report) in others {
            if members.iter().all(|(_, member)| member.node != report.node) {
                members.push((address, report));
            }
        }
        members
    }

    /// Notes which nodes are in the route's cluster, and which serve another one beside it.
    fn judge_clusters(&mut self, now_ms: u64) {
        let (current, is_serving) = (self.route.cluster, self.route.serving > 0);
        for node in self.nodes.values_mut() {
            let Some(report) = node.answer() else { continue };
            if current.is_some() && cluster_of(report) == current {
                (node.was_member, node.is_foreign, node.left_ms) = (true, false, None);
            } else if report.is_ready && is_serving {
                let left_ms = *node.left_ms.get_or_insert(now_ms);
                node.is_foreign |= !node.was_member || now_ms - left_ms >= FOREIGN_AFTER_MS;
            }
        }
    }

    /// Takes the cluster that most seeds serve, at the start and after a restore. In a tie, the
    /// order of the seeds decides, so that all proxies with the same seeds make the same choice.
    fn choose_cluster(&mut self, now_ms: u64) {
        let is_gone = self.route.nodes.is_empty() || now_ms - self.served_ms >= self.timeout_ms;
        let seeds = || self.seeds.iter().map(|seed| &self.nodes[seed]);
        if self.route.serving > 0 || !is_gone || seeds().any(|seed| seed.is_awaited()) {
            return;
        }
        let choose = |needs_leader: bool| {
            let cluster_at = |node: &Node| {
                node.answer().filter(|it| it.has_leader || !needs_leader).and_then(cluster_of)
            };
            let is_trusted = |id: &ClusterId| {
                self.nodes.values().any(|node| !node.is_foreign && cluster_at(node) == Some(*id))
            };
            let named = Vec::from_iter(seeds().filter_map(cluster_at).filter(is_trusted));
            named.iter().rev().max_by_key(|id| named.iter().filter(|it| it == id).count()).copied()
        };
        // A seed that is cut off can still name the other members.
        let chosen = choose(true).or(self.route.cluster).or_else(|| choose(false));
        if chosen != self.route.cluster {
            (self.route.cluster, self.commit_index, self.members) = (chosen, 0, Vec::new());
        }
    }

    fn judge_delays(&mut self, now_ms: u64) {
        let delays = || self.answers().map(|(address, _)| (address, &self.nodes[address].delays));
        let lowest_ms = delays().map(|(_, it)| it.latency_ms).min().unwrap_or(0);
        let mut recent =
            Vec::from_iter(delays().map(|(at, it)| (it.recent_ms(now_ms), at.clone())));
        recent.sort_unstable();
        for (address, node) in &mut self.nodes {
            let fastest = recent.iter().find(|(_, at)| at != address && node.report.is_some());
            let common_ms = fastest.map_or(0, |(delay_ms, _)| *delay_ms);
            node.delays.judge_hang(common_ms, self.timeout_ms, now_ms);
            node.delays.judge_latency(lowest_ms, common_ms);
        }
    }

    /// Replaces the learned addresses by the current members. A removed node stays while it
    /// answers, so that its connections can leave it in a planned move.
    fn learn(&mut self, members: Vec<(String, u16)>) {
        let members =
            members.into_iter().take(MEMBERS_MAX).map(|(host, port)| Address { host, port });
        self.members = Vec::from_iter(members);
        let is_kept = |address: &Address| {
            [&self.seeds, &self.members, &self.route.nodes]
                .iter()
                .any(|list| list.contains(address))
        };
        self.nodes.retain(|address, _| is_kept(address));
        self.members.iter().for_each(|address| _ = self.nodes.entry(address.clone()).or_default());
    }

    fn condition(&self, address: &Address, now_ms: u64) -> String {
        let Some(node) = self.nodes.get(address) else { return "is no member".to_owned() };
        let condition = match (&node.failure, &node.refusal, &node.report) {
            (_, Some((reason, _)), _) => return format!("is refused: {reason}"),
            (Some(error), ..) => return format!("has failed: {error}"),
            (_, _, Some(report)) if !node.delays.is_overdue(now_ms) => match report {
                _ if !report.has_leader => "has no leader",
                _ if cluster_of(report) != self.route.cluster => "belongs to another cluster",
                _ if !report.is_ready => "is not ready",
                _ if report.is_full => "has reached its limit on connections",
                _ if !self.members.contains(address) => "is not the address of a member",
                _ if node.delays.is_slow => "answers slowly",
                _ if report.is_leader => "may no longer lead",
                _ => "does not lead",
            },
            _ => "does not answer",
        };
        condition.to_owned()
    }
}

fn cluster_of(report: &NodeReport) -> Option<ClusterId> {
    u128::from_str_radix(&report.cluster, 16).ok().map(ClusterId)
}

fn refusal(address: &Address, report: &NodeReport) -> Option<String> {
    let level = FeatureLevel(report.feature_level);
    if report.is_sharded {
        Some(format!(
            "the node at {address} belongs to a sharded deployment, which the proxy does not \
             support: use a Redis Cluster client"
        ))
    } else if report.is_ready && level < FeatureLevel::PREVIOUS {
        // The previous release serves at an old level, and does not raise it by itself.
        Some(format!(
            "the cluster of {address} is too old for the proxy: it is at feature level {level}, and \
             needs {}; run 'raftkv cluster upgrade'",
            FeatureLevel::PREVIOUS
        ))
    } else {
        None
    }
}
