//! Judges the nodes by the proxy's own probes, learns the members from them, and ranks them.
//!
//! A command's duration says nothing about its node, because commands may block. A needless move is
//! safe, so a node is given up quickly, but only if another one answers.

use std::collections::BTreeMap;
use std::fmt;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::proxy_protocol::NodeReport;
use raftkv_storage::types::{ClusterId, Index};

/// A node hangs if a probe takes this long, and this many times its usual latency.
const HANG_MS: u64 = 500;
const HANG_LATENCIES: u64 = 4;
/// A node is slow from this latency above three times the lowest, and recovers below half of that.
const SLOW_MARGIN_MS: u64 = 50;
/// A new cluster raises its feature level within this time.
const REFUSAL_DELAY_MS: u64 = 1_000;
/// The most addresses that are learned from a report. It is twice the limit of members.
const MEMBERS_MAX: usize = 128;

/// The Redis address of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
}

impl Route {
    /// Returns the node for a connection's next link, after so many have failed in a row.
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

#[derive(Debug, Default)]
struct Node {
    /// The last report, unless the node has failed since.
    report: Option<NodeReport>,
    failure: Option<String>,
    /// Why the proxy cannot use such a node at all, and since when.
    refusal: Option<(String, u64)>,
    /// When the unanswered probe was sent.
    asked_ms: Option<u64>,
    /// The moving average of the probes' round trips.
    latency_ms: u64,
    is_slow: bool,
    /// Whether it has been in the proxy's cluster, and whether it has only ever served another one
    /// beside it. The proxy must not turn to such a node when its own cluster is down.
    was_member: bool,
    is_foreign: bool,
}

impl Node {
    fn hangs(&self, now_ms: u64) -> bool {
        let limit_ms = HANG_MS.max(HANG_LATENCIES * self.latency_ms);
        self.asked_ms.is_some_and(|asked_ms| now_ms - asked_ms > limit_ms)
    }

    /// Returns the last report, if the node answers and the proxy can work with it.
    fn answer(&self, now_ms: u64) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| self.refusal.is_none() && !self.hangs(now_ms))
    }
}

/// All known nodes.
#[derive(Debug)]
pub struct Nodes {
    /// The addresses that the operator has given, in order.
    seeds: Vec<Address>,
    nodes: BTreeMap<Address, Node>,
    route: Route,
    commit_index: Index,
    /// When a node of the cluster could last serve.
    served_ms: u64,
    timeout_ms: u64,
}

impl Nodes {
    /// After `timeout_ms` without service, the proxy follows its seeds to a restored cluster.
    #[must_use]
    pub fn new(seeds: Vec<Address>, timeout_ms: u64) -> Self {
        let nodes = seeds.iter().map(|seed| (seed.clone(), Node::default())).collect();
        Self { seeds, nodes, route: Route::default(), commit_index: 0, served_ms: 0, timeout_ms }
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
            node.asked_ms.get_or_insert(now_ms);
        }
    }

    pub fn note_report(&mut self, address: &Address, report: NodeReport, now_ms: u64) {
        let Some(node) = self.nodes.get_mut(address) else { return };
        // One long pause must not raise the limit for the next one much.
        let taken_ms = (now_ms - node.asked_ms.take().unwrap_or(now_ms)).min(HANG_MS);
        node.latency_ms = (7 * node.latency_ms + taken_ms) / 8;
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
            "the server at {address} is too old for the proxy, or is not raftkv: update every node \
             to 0.1.4 or later, then run 'raftkv cluster upgrade'"
        );
        node.refusal = is_too_old.then_some((reason, since_ms));
        (node.report, node.failure, node.asked_ms) = (None, Some(error), None);
    }

    /// Returns why the proxy cannot work with these nodes at all, if that is so.
    #[must_use]
    pub fn refusal(&self, now_ms: u64) -> Option<&str> {
        let mut refusals = self.nodes.values().filter_map(|node| node.refusal.as_ref());
        let refusal = refusals.find(|(_, since_ms)| now_ms - since_ms >= REFUSAL_DELAY_MS);
        refusal.filter(|_| self.route.nodes.is_empty()).map(|(reason, _)| reason.as_str())
    }

    /// Returns why each node that is not the best one may be unfit, for an operator.
    #[must_use]
    pub fn describe(&self, now_ms: u64) -> String {
        let line = |address| format!("{address} {}", self.condition(address, now_ms));
        Vec::from_iter(self.nodes.keys().map(line)).join("; ")
    }

    /// Updates the route. Call it after each report or failure, and every few milliseconds.
    pub fn update(&mut self, now_ms: u64) -> Option<Move> {
        self.choose_cluster(now_ms);
        self.judge_latencies(now_ms);
        let from = self.route.nodes.first().cloned();
        let own = Vec::from_iter(self.answers(now_ms));
        let term = own.iter().filter(|(_, it)| it.has_leader).map(|(_, it)| it.term).max();
        // A leader that is cut off reports an earlier term than the others.
        let serves = |report: &NodeReport| report.has_leader && Some(report.term) == term;
        let mut ranked = own.clone();
        ranked.sort_by_key(|&(address, report)| {
            let (is_slow, is_current) =
                (self.nodes[address].is_slow, Some(address) == from.as_ref());
            let is_fit = serves(report) && report.is_ready;
            (!serves(report), !is_fit, is_slow, !(is_fit && report.is_leader), !is_current)
        });
        let serving = own.iter().filter(|(_, report)| serves(report)).count();
        let commit_index = own.iter().map(|(_, report)| report.commit_index).max();
        let members = ranked.first().filter(|_| serving > 0).map(|(_, it)| it.members.clone());
        let mut nodes = Vec::from_iter(ranked.into_iter().map(|(address, _)| address.clone()));
        // If all nodes hang, the cause may be this host. Leaving would gain nothing.
        let may_return = |address: &Address| {
            let node = self.nodes.get(address).filter(|it| it.report.is_some());
            node.and_then(|it| it.asked_ms).is_some_and(|it| now_ms - it < self.timeout_ms)
        };
        if nodes.is_empty() {
            nodes.extend(self.route.nodes.iter().filter(|address| may_return(address)).cloned());
        }
        self.commit_index = self.commit_index.max(commit_index.unwrap_or(0));
        if serving > 0 {
            self.served_ms = now_ms;
        }
        (self.route.nodes, self.route.serving) = (nodes, serving);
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
    fn answers(&self, now_ms: u64) -> impl Iterator<Item = (&Address, &NodeReport)> {
        let all = self.nodes.iter().filter_map(move |(at, node)| Some((at, node.answer(now_ms)?)));
        all.filter(|(_, report)| {
            cluster_of(report).is_some_and(|id| Some(id) == self.route.cluster)
        })
    }

    /// Takes the cluster of the first seed that serves, at the start and after a restore.
    fn choose_cluster(&mut self, now_ms: u64) {
        let (current, is_serving) = (self.route.cluster, self.route.serving > 0);
        for node in self.nodes.values_mut() {
            let Some(report) = node.answer(now_ms) else { continue };
            let (is_own, serves) =
                (current.is_some() && cluster_of(report) == current, report.is_ready);
            node.was_member |= is_own;
            node.is_foreign = !node.was_member && (node.is_foreign || serves && is_serving);
        }
        let is_gone =
            self.answers(now_ms).next().is_none() || now_ms - self.served_ms >= self.timeout_ms;
        if is_serving || !is_gone {
            return;
        }
        for node in self.seeds.iter().map(|seed| &self.nodes[seed]) {
            let report = node.answer(now_ms).filter(|it| it.has_leader && !node.is_foreign);
            if let Some(cluster) = report.and_then(cluster_of) {
                if current != Some(cluster) {
                    (self.route.cluster, self.commit_index) = (Some(cluster), 0);
                }
                return;
            } else if node.report.is_none() && node.failure.is_none() && !node.hangs(now_ms) {
                // All proxies with the same seeds should make the same choice.
                return;
            }
        }
    }

    fn judge_latencies(&mut self, now_ms: u64) {
        let lowest = self.answers(now_ms).map(|(address, _)| self.nodes[address].latency_ms).min();
        let limit_ms = 3 * lowest.unwrap_or(0) + SLOW_MARGIN_MS;
        for node in self.nodes.values_mut() {
            node.is_slow = node.latency_ms > if node.is_slow { limit_ms / 2 } else { limit_ms };
        }
    }

    /// Replaces the learned addresses by the current members. A removed node stays while it
    /// answers, so that its connections can leave it in a planned move.
    fn learn(&mut self, members: Vec<(String, u16)>) {
        let members =
            members.into_iter().take(MEMBERS_MAX).map(|(host, port)| Address { host, port });
        let members = Vec::from_iter(members);
        let is_kept = |address: &Address| {
            [&self.seeds, &members, &self.route.nodes].iter().any(|list| list.contains(address))
        };
        self.nodes.retain(|address, _| is_kept(address));
        members.into_iter().for_each(|address| _ = self.nodes.entry(address).or_default());
    }

    fn condition(&self, address: &Address, now_ms: u64) -> String {
        let Some(node) = self.nodes.get(address) else { return "is no member".to_owned() };
        let condition = match (&node.failure, &node.refusal, &node.report) {
            (_, Some((reason, _)), _) => return format!("is refused: {reason}"),
            (Some(error), ..) => return format!("has failed: {error}"),
            (_, _, Some(report)) if !node.hangs(now_ms) => match report {
                _ if !report.has_leader => "has no leader",
                _ if cluster_of(report) != self.route.cluster => "belongs to another cluster",
                _ if !report.is_ready => "is not ready",
                _ if node.is_slow => "answers slowly",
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
    } else if report.is_ready && !level.has_proxies() {
        Some(format!(
            "the cluster of {address} is too old for the proxy: it is at feature level {level}, and \
             needs {}; update every node, then run 'raftkv cluster upgrade'",
            FeatureLevel::V10
        ))
    } else {
        None
    }
}
