//! Shard discovery: from any node, finds an [`Endpoint`] for each shard of the deployment.
//!
//! Each discovered endpoint inherits the given node's credentials and TLS settings. It adds
//! `?shard=N` to the routes that accept that parameter, also after a redirect.

use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::{join_all, select_ok};
use raftkv_frontends::http::{ShardGroup, ShardMap};
use raftkv_storage::keyspace::slots::Shard;
use serde_json::Value;
use tokio::time::sleep;

use crate::responses::decode_shards;
use crate::retry::retry;
use crate::{Endpoint, Error};

/// The delay between starting the probes of successive members of a shard.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The prefixes of the routes that take `?shard=`.
const SHARD_ROUTES: [&str; 4] = ["/backup", "/export", "/import", "/cluster/"];

/// Returns an endpoint for each shard, in order. Fails if no node of some shard answers.
///
/// For an unsharded cluster the result is `node` alone, and its [`Endpoint::shard`] is `None`.
pub async fn discover(node: &Endpoint) -> Result<Vec<Endpoint>, Error> {
    match Deployment::of(node).await? {
        Some(deployment) => deployment.endpoints().await,
        None => Ok(vec![node.clone()]),
    }
}

/// A sharded deployment, as one node has described it.
#[derive(Clone, Debug)]
pub struct Deployment {
    via: Endpoint,
    /// The shard of the node `via`, which supplied the map.
    pub own: Shard,
    /// One group for each shard. Its strings are untrusted: escape them with `printable`.
    pub map: ShardMap,
}

impl Deployment {
    /// Fetches a node's shard map. Returns `None` if it is unsharded.
    pub async fn of(node: &Endpoint) -> Result<Option<Self>, Error> {
        let ask = |node: Endpoint| async move { Self::parse(&node, node.get("/shards").await?) };
        Box::pin(retry(node, ask)).await
    }

    fn parse(node: &Endpoint, answer: Value) -> Result<Option<Self>, Error> {
        let map = decode_shards(&answer).filter(|map| {
            map.shard < map.count
                && map.count <= Shard::COUNT_MAX
                && map.shards.iter().map(|group| group.shard).eq(0..map.count)
        });
        let map = map.ok_or_else(|| node.no_answer(anyhow!("the JSON is not a list of shards")))?;
        Ok(Shard::new(map.shard, map.count).map(|own| Self { via: node.clone(), own, map }))
    }

    /// Returns the group of one of this deployment's shards.
    pub fn group(&self, shard: Shard) -> &ShardGroup {
        &self.map.shards[usize::from(shard.index())]
    }

    /// Returns an endpoint for each shard, in order.
    pub async fn endpoints(&self) -> Result<Vec<Endpoint>, Error> {
        join_all(self.own.all().map(|shard| self.endpoint(shard))).await.into_iter().collect()
    }

    /// Returns a node that answers as a member of one of this deployment's shards.
    pub async fn endpoint(&self, shard: Shard) -> Result<Endpoint, Error> {
        let via = Endpoint { shard: Some(shard), ..self.via.clone() };
        let group = self.group(shard);
        let mut members = Vec::from_iter(&group.members);
        // Prefer the leader, then the members in the site of `via`, which is known to be reachable.
        members.sort_by_key(|it| {
            (group.leader.as_ref() != Some(&it.id), it.site != self.map.site, !it.live)
        });
        let nodes = Vec::from_iter(members.iter().filter_map(|it| via.redirect(&it.http)));
        if shard == self.own && nodes.iter().any(|node| node.uri == via.uri) {
            return Ok(via);
        }
        // The given address comes last, because it may be a load balancer for all shards.
        let nodes = nodes.into_iter().chain((shard == self.own).then_some(via));
        let probe = |(at, node)| Box::pin(self.probe(node, PROBE_INTERVAL * at));
        let probes = Vec::from_iter((0_u32..).zip(nodes).map(probe));
        let unreachable = |cause| Error::Connect { node: format!("any node of {shard}"), cause };
        if probes.is_empty() {
            return Err(unreachable(anyhow!("{} has not heard from that shard", self.via)));
        }
        match select_ok(probes).await {
            Ok((node, _)) => Ok(node),
            Err(Error::Connect { node, cause } | Error::NoAnswer { node, cause }) => {
                Err(unreachable(cause.context(node)))
            }
            Err(error) => Err(error),
        }
    }

    /// Checks a node's shard: an address in the map may have passed to another node.
    async fn probe(&self, node: Endpoint, delay: Duration) -> Result<Endpoint, Error> {
        sleep(delay).await;
        let is_member = Self::parse(&node, node.get("/shards").await?)?.is_some_and(|other| {
            let ids = other.map.deployment.as_ref().zip(self.map.deployment.as_ref());
            Some(other.own) == node.shard && ids.is_none_or(|(theirs, ours)| theirs == ours)
        });
        match is_member {
            true => Ok(node),
            false => Err(node.no_answer(anyhow!("it belongs to another shard or deployment"))),
        }
    }
}

impl Endpoint {
    /// Returns the shard for which discovery has found this endpoint.
    pub fn shard(&self) -> Option<Shard> {
        self.shard
    }

    /// Returns the text to append to a request's path and query.
    pub(crate) fn shard_parameter(&self, path: &str) -> String {
        let separator = if path.contains('?') { '&' } else { '?' };
        let shard = self.shard.filter(|_| SHARD_ROUTES.iter().any(|it| path.starts_with(it)));
        shard.map(|shard| format!("{separator}shard={}", shard.index())).unwrap_or_default()
    }
}
