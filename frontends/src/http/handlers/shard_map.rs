//! `GET /shards`: the shards and their members, as this node knows them. It needs no leader.

use std::sync::Arc;

use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Uri, header};
use axum::response::Response;
use raftkv_storage::keyspace::slots::{Shard, slot_of};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::admin::ok;
use super::status::resp_address;
use crate::backend::topology::Topology;
use crate::cluster::sites::Sites;
use crate::cluster::{Cluster, Member};
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::params;

/// The shards of a deployment. An unsharded cluster has one.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardMap {
    /// The number of shards.
    pub count: u16,
    /// The shard of the node that answers, counted from 0.
    pub shard: u16,
    /// The ID that the shards share. Null without shards, and until they have been founded.
    pub deployment: Option<String>,
    /// The site of the node that answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// All shards, in order.
    pub shards: Vec<ShardGroup>,
}

/// A shard and its Raft group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardGroup {
    /// The shard's number.
    pub shard: u16,
    /// Its first and its last hash slot.
    pub slots: [u16; 2],
    /// The group's cluster ID, if known.
    pub cluster: Option<String>,
    /// The leader's ID, if known.
    pub leader: Option<String>,
    /// Empty until the node has learnt of the group.
    pub members: Vec<ShardMember>,
}

/// A member of a shard's group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardMember {
    /// The node's ID.
    pub id: String,
    /// The base URL of its HTTP API; empty while unknown.
    pub http: String,
    /// Its address for Redis clients; empty while unknown.
    pub resp: String,
    /// Whether it has responded recently.
    pub live: bool,
    /// Its `--site`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Whether its site has no voter of this shard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

impl ShardGroup {
    /// `host` replaces wildcard addresses.
    fn new(shard: Option<Shard>, view: Option<(&Cluster, &Sites)>, host: &str) -> Self {
        let (cluster, sites) = view.unzip();
        let describe = |mut member: Member| {
            member.replace_wildcard(host);
            let resp = if member.resp_port == 0 { String::new() } else { resp_address(&member) };
            let id = member.id.to_string();
            let site = sites.and_then(|it| it.of(member.id)).map(|site| site.to_string());
            let standby = sites.is_some_and(|it| it.standby.contains(&member.id));
            ShardMember { id, http: member.http_url, resp, live: member.live, site, standby }
        };
        Self {
            shard: shard.map_or(0, Shard::index),
            slots: shard.map_or([0, 16_383], |shard| shard.slots().into_inner().into()),
            cluster: cluster.and_then(|it| it.cluster).map(|id| id.to_string()),
            leader: cluster.and_then(|it| it.leader).map(|id| id.to_string()),
            members: cluster.iter().flat_map(|it| &it.members).cloned().map(describe).collect(),
        }
    }
}

/// List the shards
#[utoipa::path(
    get, path = "/shards", tag = "cluster", operation_id = "list_shards",
    responses((status = 200, description = "This node's view of all shards", body = ShardMap))
)]
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let [] = params::query(&uri, [])?;
    ok(&shard_map(&app, &headers))
}

pub(super) fn shard_map(app: &App, headers: &HeaderMap) -> ShardMap {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse().ok());
    let host = host.as_ref().map_or("localhost", Authority::host);
    let local: &Cluster = &app.backend.cluster();
    let sites = &app.backend.services.sites.borrow().clone();
    let own_site = |sites: &Sites| sites.of(local.node).map(|site| site.to_string());
    let Some(map) = &app.backend.services.shards else {
        let shards = vec![ShardGroup::new(None, Some((local, sites)), host)];
        return ShardMap { count: 1, shard: 0, deployment: None, site: own_site(sites), shards };
    };
    let (own, groups) = (map.own, map.groups.borrow().clone());
    let reported = Topology::new(&app.backend.services, local).own_with_reported_leader();
    let describe = |shard: Shard| {
        if let Some(own) = reported.as_ref().filter(|_| shard == own) {
            let leader = own.cluster.leader.map(|id| id.to_string());
            return ShardGroup {
                leader,
                ..ShardGroup::new(Some(shard), Some((local, sites)), host)
            };
        }
        let polled = groups.get(&shard.index()).map(|group| (&group.cluster, &group.sites));
        // If another group has taken over this node's shard, list that group instead of ours.
        let is_local = shard == own && polled.is_none_or(|it| it.0.cluster == local.cluster);
        // A restarted standby without a leader knows its members only from the stored shard map.
        let is_stored = local.leader.is_none() && polled.is_some_and(|it| !it.1.standby.is_empty());
        ShardGroup::new(
            Some(shard),
            if is_local && !is_stored { Some((local, sites)) } else { polled },
            host,
        )
    };
    let known = groups.get(&own.index()).or(groups.values().next());
    let deployment = known.map(|group| group.record.deployment.to_string());
    let shards = own.all().map(describe).collect();
    let site = own_site(sites).or_else(|| own_site(&known?.sites));
    ShardMap { count: own.count(), shard: own.index(), deployment, site, shards }
}

/// Returns a hash tag that puts a key into a shard, for the keys of the playground.
#[must_use]
pub fn hash_tag(shard: Shard) -> String {
    let mut tags = (0..u16::MAX).map(|number| format!("{{{number}}}"));
    tags.find(|tag| shard.owner(slot_of(tag.as_bytes())) == shard).unwrap_or_default()
}
