//! `--join`: asks a cluster to add this node, and checks that it is still a member there.
//!
//! A node that knows its cluster id never waits for the `--join` nodes, which may be long gone.
//! Only a leader's view can make it exit, so the remains of a lost cluster cannot. Nor can another
//! cluster at those addresses, once the node's log lists other members.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use raftkv_api_client as api_client;
use raftkv_api_client::responses::{self, Health};
use raftkv_api_client::{Access, Endpoint, Trust};
use raftkv_config::Config;
use raftkv_config::flags::credentials::Credentials;
use raftkv_frontends::backend::{Admin, Store};
use raftkv_replica::timeline::startup::REMOVED_ADVICE;
use raftkv_replica::{explain_shortage, holds};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Addresses, ClusterStatus, Incarnation, MemberStatus};
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_tls::node::NodeTls;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::restoration::Restart;
use crate::disk::markers;
use crate::handle::Handle;
use crate::peers::advertise;
use crate::peers::reports::{checked_addresses, parse_cluster_id};
use crate::requests::control::Control;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a node takes to answer without its leader. It can delay a restart.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The interval between log lines about a lasting problem.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// This node as a client of the `--join` nodes.
pub(crate) struct Joiner {
    node: NodeId,
    data_dir: PathBuf,
    endpoints: Vec<Endpoint>,
    access: Access,
    tls: Option<Arc<NodeTls>>,
    stays_learner: bool,
    maxmemory: u64,
    shard: Option<Shard>,
    grpc_port: u16,
    /// The gRPC address of a wildcard host is empty until a join is accepted.
    addresses: Addresses,
    /// Whether `--join` may be outdated: a site was promoted, or this node's cluster has called it.
    pub(super) may_name_old_site: bool,
    has_logged_other_cluster: bool,
    /// When [`Joiner::join_if_absent`] may log a problem again.
    log_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    Empty,
    /// It lists no other member.
    Alone,
    WithPeers,
}

impl Log {
    /// Classifies a log by the number of members that it lists, or `None` if it is empty.
    pub(super) fn with_members(count: Option<usize>) -> Self {
        match count {
            None => Self::Empty,
            Some(0 | 1) => Self::Alone,
            Some(_) => Self::WithPeers,
        }
    }
}

impl Joiner {
    /// Returns `None` without `--join`.
    pub(super) fn new(config: &Config, tls: Option<Arc<NodeTls>>) -> anyhow::Result<Option<Self>> {
        let mut joiner = Self::without_endpoints(config, tls);
        joiner.set_endpoints(&config.membership.join)?;
        Ok(Some(joiner).filter(|joiner| !joiner.endpoints.is_empty()))
    }

    pub(super) fn without_endpoints(config: &Config, tls: Option<Arc<NodeTls>>) -> Self {
        let default_user =
            || config.security.users.requirepass.clone().map(Credentials::of_default_user);
        let credentials = config.security.join_credentials.clone().or_else(default_user);
        Self {
            node: config.node,
            data_dir: config.data_dir.clone(),
            endpoints: Vec::new(),
            access: Access { credentials, trust: tls.clone().map(Trust::Node) },
            tls,
            stays_learner: config.membership.stays_learner,
            maxmemory: config.limits.maxmemory(),
            shard: config.shards.as_ref().map(|shards| shards.shard),
            grpc_port: config.grpc_port,
            addresses: advertise::own(config),
            may_name_old_site: false,
            has_logged_other_cluster: false,
            log_at: Instant::now(),
        }
    }

    pub(super) fn set_endpoints(&mut self, urls: &[String]) -> anyhow::Result<()> {
        let endpoint =
            |url: &String| url.parse().map(|it: Endpoint| it.with_access(self.access.clone()));
        let endpoints: Result<_, _> = urls.iter().map(endpoint).collect();
        self.endpoints = endpoints.map_err(|reason| anyhow!("--join: {reason}"))?;
        Ok(())
    }

    pub(super) fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    pub(super) fn addresses(&self) -> Addresses {
        self.addresses.clone()
    }

    /// Tries the nodes in turn until one accepts or refuses. Returns the cluster's id.
    pub(super) async fn join(&mut self) -> anyhow::Result<ClusterId> {
        info!("asking to join the cluster");
        let mut log_at = Instant::now();
        loop {
            let is_log_due = Instant::now() >= log_at;
            for endpoint in &self.endpoints {
                tokio::try_join!(self.check_shard(endpoint), self.check_memory(endpoint))?;
                match self.request(endpoint).await {
                    Ok((cluster, address)) => {
                        info!(%cluster, via = %endpoint, address, "joined the cluster");
                        self.addresses.grpc = address;
                        let view = Self::view(endpoint.clone()).await;
                        self.trust_members(view.iter());
                        // Without the view, the leader's first poll gives the incarnation.
                        if let Some(number @ 1..) = view.map(|(_, view)| self.removals(&view)) {
                            markers::set_incarnation(&self.data_dir, cluster, number)?;
                        }
                        return Ok(cluster);
                    }
                    Err(error) if error.is_refusal() => return Err(refusal(endpoint, &error)),
                    Err(error) if is_log_due => {
                        warn!(via = %endpoint, %error, "cannot join yet; retrying");
                        log_at = Instant::now() + LOG_INTERVAL;
                    }
                    Err(_) => {}
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Joins once, if the nodes that answer lead one cluster that serves and lacks this node.
    /// Returns whether it has joined.
    pub(super) async fn join_if_absent(&mut self, own: Option<ClusterId>) -> anyhow::Result<bool> {
        let mut views = self.views().await;
        views.retain(|(_, view)| is_leaders(view));
        let Some((endpoint, view)) = views.first() else {
            if let Some(via) = self.endpoints.first().filter(|_| Instant::now() >= self.log_at) {
                let answer = via.limit(CHECK_TIMEOUT, via.get("/cluster/status")).await;
                if let Ok(Err(error)) = answer
                    && error.is_about_access()
                {
                    warn!(
                        %via, code = error.code(),
                        "cannot join the cluster of --grpc-peers; give this node the cluster's CA, \
                         and its --requirepass or else an administrator's --user and \
                         --password-file, which need --join, or --auto-join and --aclfile"
                    );
                }
                self.log_at = Instant::now() + LOG_INTERVAL;
            }
            return Ok(false);
        };
        // A restored cluster that waits for its peers chooses them itself.
        let mut reasons = view.members.iter().filter_map(|row| row.not_ready.as_ref());
        if reasons.any(|reason| reason.code == "awaiting_peers")
            || views.iter().any(|(_, it)| it.cluster != view.cluster || self.own_row(it).is_some())
            || own.is_some_and(|own| cluster_of(view) != Some(own))
        {
            return Ok(false);
        }
        tokio::try_join!(self.check_shard(endpoint), self.check_memory(endpoint))?;
        match self.request(endpoint).await {
            Ok((cluster, address)) => {
                info!(%cluster, via = %endpoint, address, "joined the cluster");
                self.trust_members(views.iter());
                Ok(true)
            }
            Err(error) if error.is_refusal() => {
                Err(anyhow!("--grpc-peers: the cluster at {endpoint} refused this node: {error}"))
            }
            Err(_) => Ok(false),
        }
    }

    /// Fails if the cluster has other slots than this node's flags. Without an answer the node
    /// joins, and exits when it applies the log.
    async fn check_shard(&self, endpoint: &Endpoint) -> anyhow::Result<()> {
        let Ok(Ok(map)) = endpoint.limit(CHECK_TIMEOUT, endpoint.get("/shards")).await else {
            return Ok(());
        };
        let theirs = responses::decode_shards(&map).and_then(|it| Shard::new(it.shard, it.count));
        ensure!(
            theirs == self.shard,
            "cannot join: {endpoint} is {}; give this node the same --shards and --shard",
            theirs.map_or_else(|| "not sharded".to_owned(), |shard| format!("in {shard}"))
        );
        Ok(())
    }

    /// Fails if this node would be a new voter that cannot hold the data. Without an answer it
    /// joins, and the leader then withholds the promotion.
    async fn check_memory(&self, endpoint: &Endpoint) -> anyhow::Result<()> {
        if !self.stays_learner
            && let Some((_, view)) = Self::view(endpoint.clone()).await
            && let Some(required) = view.required_maxmemory
            && self.own_row(&view).is_none()
        {
            ensure!(
                holds(self.maxmemory, required),
                "--join: node {} cannot join as a voter: {}",
                self.node,
                explain_shortage(self.maxmemory, required)
            );
        }
        Ok(())
    }

    /// Sends one join request. Returns the cluster's id and the gRPC address that was sent.
    async fn request(&self, to: &Endpoint) -> Result<(ClusterId, String), api_client::Error> {
        let Addresses { mut grpc, http, resp } = self.addresses();
        if grpc.is_empty() {
            let local = to.connect().await?.local_addr();
            let local = local.map_err(|error| to.no_answer(error.into()))?;
            grpc = SocketAddr::new(local.ip(), self.grpc_port).to_string();
        }
        let (id, learner) = (self.node.as_str(), self.stays_learner);
        let body = json!({"id": id, "grpc": grpc, "http": http, "resp": resp, "learner": learner});
        let answer = to.post("/cluster/join", &body).await?;
        let answer = responses::decode_change(&answer).map_err(|error| to.no_answer(error))?;
        let cluster = answer.cluster.as_deref().and_then(parse_cluster_id);
        Ok((cluster.ok_or_else(|| to.no_answer(anyhow!("no cluster id")))?, grpc))
    }

    /// Fails if the `--join` nodes refuse this node, or lead another cluster while this node has no
    /// peers. Returns the views of those in the same cluster.
    pub(super) async fn check(
        &mut self,
        config: &Config,
        cluster: ClusterId,
        log: Log,
    ) -> anyhow::Result<Vec<ClusterStatus>> {
        let (ours, others): (Vec<_>, Vec<_>) =
            self.views().await.into_iter().partition(|(_, view)| cluster_of(view) == Some(cluster));
        self.trust_members(ours.iter());
        if !self.may_name_old_site
            && ours.iter().all(|(_, view)| view.reported_by == self.node.as_str())
            && let Some((endpoint, view)) = others.iter().find(|(_, view)| is_leaders(view))
            && let Some(theirs) = cluster_of(view)
        {
            let message = format!(
                "--join: {endpoint} is in another cluster ({theirs}) than this data directory \
                 ({cluster}); to keep this data, correct or omit --join; to discard it and join \
                 that cluster, start with an empty --data-dir"
            );
            ensure!(log == Log::WithPeers, message);
            if !std::mem::replace(&mut self.has_logged_other_cluster, true) {
                error!("{message}");
            }
        }
        let own = markers::incarnation(&self.data_dir, Some(cluster))?;
        // An empty node can still become the member that has its id now.
        let shows_removal = |view: &ClusterStatus| {
            self.removals(view) > own
                && (log != Log::Empty || is_leaders(view) && self.own_row(view).is_none())
        };
        if ours.iter().any(|(_, view)| shows_removal(view)) {
            markers::set_removed(&self.data_dir, Some(cluster));
            ensure!(!config.membership.auto_join, Restart);
            bail!("node {} was removed from its cluster; {REMOVED_ADVICE}", self.node);
        }
        if let Some((endpoint, view)) = ours.iter().find(|(_, view)| is_leaders(view)) {
            // Without a log this node polls no peer, so only a join can correct its address.
            let is_misplaced =
                |row: &MemberStatus| log == Log::Empty && row.addresses.grpc != self.addresses.grpc;
            // A view may be stale, but a refusal is final. Outdated credentials are no refusal: a
            // member does not need them. A change in progress may be this node's removal.
            if self.own_row(view).map_or(!view.change_in_progress, is_misplaced)
                && let Err(error) = self.request(endpoint).await
                && error.is_refusal()
                && !error.is_about_access()
            {
                return Err(refusal(endpoint, &error));
            }
        }
        Ok(ours.into_iter().map(|(_, view)| view).collect())
    }

    /// Asks all nodes at once, and returns the views that arrive in time.
    async fn views(&self) -> Vec<(Endpoint, ClusterStatus)> {
        let calls: JoinSet<_> = self.endpoints.iter().cloned().map(Self::view).collect();
        calls.join_all().await.into_iter().flatten().collect()
    }

    async fn view(endpoint: Endpoint) -> Option<(Endpoint, ClusterStatus)> {
        let view =
            endpoint.limit(CHECK_TIMEOUT, endpoint.get("/cluster/status")).await.ok()?.ok()?;
        Some((endpoint, responses::decode_cluster(&view.to_string())?))
    }

    /// Lets the members in these views connect, before the log names them.
    fn trust_members<'a>(&self, views: impl Iterator<Item = &'a (Endpoint, ClusterStatus)>) {
        if let Some(tls) = &self.tls {
            let rows = views.flat_map(|(_, view)| &view.members);
            tls.members.add(rows.filter_map(|row| row.id.parse().ok()));
        }
    }

    fn own_row<'a>(&self, view: &'a ClusterStatus) -> Option<&'a MemberStatus> {
        view.members.iter().find(|row| row.id == self.node.as_str())
    }

    fn removals(&self, view: &ClusterStatus) -> Incarnation {
        view.removals.get(self.node.as_str()).copied().unwrap_or(0)
    }

    /// Repeats the check while the node serves, until it has a log and a leader.
    pub(crate) async fn supervise(
        mut self,
        config: &Config,
        handle: &Handle,
        is_reconfigured: bool,
    ) -> anyhow::Result<()> {
        let mut log_at = Instant::now() + LOG_INTERVAL;
        loop {
            sleep(CHECK_INTERVAL).await;
            let has_log = handle.status(false).await?.status.last_log_index > 0;
            let local = handle.cluster().borrow().clone();
            // A former one-node cluster leads itself, but has not joined anything.
            if has_log && local.leader.is_some() && (is_reconfigured || local.members.len() > 1) {
                return Ok(());
            }
            let Some(cluster) = local.cluster else { continue };
            let log = Log::with_members(has_log.then_some(local.members.len()));
            let views = self.check(config, cluster, log).await?;
            for hint in views.iter().filter_map(reporter) {
                handle.notify(Control::Hint(Box::new(hint))).await;
            }
            let mut health = views.iter().filter_map(|view| self.own_row(view)).map(Health::of);
            let is_unreachable = !has_log || health.any(|it| it == Health::Unreachable);
            if is_unreachable && local.leader.is_none() && Instant::now() >= log_at {
                log_at = Instant::now() + LOG_INTERVAL;
                warn!(
                    address = self.addresses.grpc,
                    "the leader has not reached this node at its advertised gRPC address; check \
                     --advertise-host, --host and the firewall"
                );
            }
        }
    }
}

fn cluster_of(view: &ClusterStatus) -> Option<ClusterId> {
    view.cluster.as_deref().and_then(parse_cluster_id)
}

fn is_leaders(view: &ClusterStatus) -> bool {
    view.leader.as_ref() == Some(&view.reported_by)
}

/// Returns the node whose view this is, with its addresses. They are current even if it has moved.
fn reporter(view: &ClusterStatus) -> Option<(NodeId, Addresses)> {
    let row = view.members.iter().find(|row| row.id == view.reported_by)?;
    let Addresses { grpc, http, resp } = &row.addresses;
    Some((row.id.parse().ok()?, checked_addresses(grpc, http, resp)))
}

fn refusal(endpoint: &Endpoint, error: &api_client::Error) -> anyhow::Error {
    if matches!(error, api_client::Error::Tls { .. }) {
        return anyhow!("--join: {error}");
    }
    anyhow!("--join: {endpoint} refused this node: {error}")
}
