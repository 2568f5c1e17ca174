//! Tells a shard's former owners of the claim that has replaced theirs. They normally learn it from
//! the other shards, but those may be down, and `--replace-shard` puts no old node in the roster.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use raftkv_frontends::shards::Group;
use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::types::NodeId;
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::time::{sleep, timeout};

use super::INTERVAL;
use super::poll::TIMEOUT;
use super::report::proto::shard_map_client::ShardMapClient;
use super::report::proto::{self, Poll};
use super::report::{Report, groups, own_report};
use super::state::ShardState;
use crate::peers::contacts::endpoint;

const OWNERS_PER_SHARD_MAX: usize = 8;

/// The latest former owners, by shard and epoch. Every shard stores them, and names them to the
/// present owner, whose nodes may have started empty.
#[derive(Debug, Default)]
pub(super) struct FormerOwners(BTreeMap<u16, BTreeMap<u64, Group>>);

impl FormerOwners {
    pub(super) fn add(&mut self, group: Group) {
        let owners = self.0.entry(group.record.shard.index()).or_default();
        owners.entry(group.record.epoch).or_insert(group);
        if owners.len() > OWNERS_PER_SHARD_MAX {
            owners.pop_first();
        }
    }

    pub(super) fn merge(&mut self, map: &proto::Map, shards: u16) {
        let groups = map.former.iter().filter_map(|it| Report::decode(it)?.into_group());
        groups.filter(|it| it.record.shard.count() == shards).for_each(|group| self.add(group));
    }

    fn of(&self, index: u16) -> impl Iterator<Item = &Group> {
        self.0.get(&index).into_iter().flat_map(BTreeMap::values)
    }

    pub(super) fn encode(&self, shards: impl IntoIterator<Item = u16>) -> Vec<proto::Report> {
        shards.into_iter().flat_map(|it| self.of(it)).map(|it| Report::of(it).encode()).collect()
    }
}

pub(super) async fn run(state: Arc<ShardState>) {
    loop {
        sleep(INTERVAL).await;
        let groups = Vec::from_iter(state.former.borrow().of(state.config.shard.index()).cloned());
        let nodes = groups.iter().flat_map(|it| it.grpc.iter().map(|node| (it.record, node)));
        let calls = Vec::from_iter(
            nodes.map(|(claim, (id, grpc))| timeout(TIMEOUT, tell(&state, claim, *id, grpc))),
        );
        join_all(calls).await;
    }
}

/// The first poll carries no claim. Its answer must come from the former owner, and name the other
/// owners that this node knows. Otherwise this node may be in a copy of a live deployment.
async fn tell(state: &ShardState, former: ShardRecord, id: NodeId, grpc: &str) -> Option<()> {
    let timeline = state.shared.contacts.borrow().caller.as_ref()?.standing.timeline.clone()?;
    let own = state.report();
    if timeline.replaces.contains(&former.owner?) || own.grpc.values().any(|it| it == grpc) {
        return None;
    }
    let (at, tls) = (endpoint(grpc)?, state.shared.tls.clone());
    let connector = Connector::new(id, at, tls, Arc::default(), Traffic::Calls(TIMEOUT));
    let mut client = ShardMapClient::new(connector.new_channel());
    let poll = |own: Report, wanted| Poll { caller: Some(own.encode()), wanted, ..Poll::default() };
    let all = Vec::from_iter(0..own.shard.count().into());
    let answer = client.poll_map(poll(Report { record: None, ..own }, all)).await;
    let map = answer.inspect_err(|_| connector.log_in()).ok()?.into_inner();
    let agrees = groups(&map).filter(|it| it.record.shard != former.shard).all(
        |Group { record, .. }| {
            state
                .shards
                .group(record.shard.index())
                .is_some_and(|it| it.record.owner == record.owner)
        },
    );
    if own_report(&map)?.cluster.cluster == former.owner && agrees && state.shards.is_serving() {
        client.poll_map(poll(state.report(), Vec::new())).await.ok()?;
    }
    Some(())
}
