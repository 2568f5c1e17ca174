//! Polls the [other owners of this group's shard](raftkv_replica::timeline::owners): tells the
//! former ones of this group's claim, and finds out whether those in earlier copies serve.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use raftkv_replica::timeline::owners::{Owner, contender_serves};
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tracing::warn;

use super::INTERVAL;
use super::poll::TIMEOUT;
use super::report::proto::shard_map_client::ShardMapClient;
use super::report::proto::{Map, Poll};
use super::report::{Report, all_owners, as_owner, groups, own_report};
use super::state::ShardState;
use crate::peers::contacts::endpoint;

/// A node, with its cluster and its gRPC address.
type Target = (ClusterId, NodeId, String);

pub(super) async fn run(state: Arc<ShardState>) {
    tokio::join!(tell_former_owners(&state), watch_contenders(&state));
}

async fn tell_former_owners(state: &ShardState) {
    loop {
        sleep(INTERVAL).await;
        let Some((claim, timeline)) = state.record().zip(state.timeline()) else { continue };
        let mut nodes = BTreeSet::from_iter(state.shared.contacts.borrow().fenced.clone());
        nodes.retain(|it| timeline.replaces.contains(&it.0));
        let fenced = nodes.clone();
        nodes.extend(state.history.borrow().replaced_by(&claim).flat_map(Owner::nodes));
        let calls = Vec::from_iter(
            nodes.iter().map(|it| timeout(TIMEOUT, tell(state, it, fenced.contains(it)))),
        );
        join_all(calls).await;
    }
}

/// Sends the claim to a former owner's node, unless the timeline's own polls supersede it.
async fn tell(state: &ShardState, node: &Target, is_fenced: bool) -> Option<()> {
    let (mut client, map) = ask(state, node).await?;
    // An empty group accepts clients only once it has the users.
    if state.shards.is_serving() && !state.shared.access.is_locked() {
        let claim = state.record()?;
        state.history.send_if_modified(|it| it.merge(&claim, all_owners(&map)));
        if !is_fenced {
            let poll = Poll { caller: Some(state.report().encode()), ..Poll::default() };
            client.poll_map(poll).await.ok()?;
        }
    }
    Some(())
}

async fn watch_contenders(state: &ShardState) {
    let mut logged = BTreeSet::new();
    loop {
        let nodes = BTreeSet::from_iter(state.contenders().iter().flat_map(Owner::nodes));
        for (group, peer, address) in nodes.difference(&logged) {
            warn!(%group, %peer, address, "another shard has named a second owner of this shard");
        }
        let calls = Vec::from_iter(nodes.iter().map(|it| timeout(TIMEOUT, check(state, it))));
        let serving = Some(join_all(calls).await.into_iter().flatten().flatten().collect());
        // An answer may have named a successor, which the next round must poll first.
        let is_polled = |node: Target| nodes.iter().any(|it| it.0 == node.0);
        let is_complete = state.contenders().iter().flat_map(Owner::nodes).all(is_polled);
        if is_complete && *state.serving_contenders.borrow() != serving {
            state.serving_contenders.send_replace(serving);
        }
        logged = nodes;
        sleep(INTERVAL).await;
    }
}

/// Returns a contender's ID if its node's answer shows that it serves.
async fn check(state: &ShardState, node: &Target) -> Option<ClusterId> {
    let (map, claim) = (ask(state, node).await?.1, state.record()?);
    let report = own_report(&map)?;
    let (party, group) = (report.group_info(), report.into_group()?);
    let polled = (group.cluster.leader == Some(node.1)).then(|| as_owner(&group));
    state.history.send_if_modified(|it| it.hear_contender(&claim, polled, all_owners(&map)));
    let owners = groups(&map).map(|it| it.record);
    if !contender_serves(node.0, &party, group.cluster.leader.is_some(), owners) {
        return None;
    }
    // The round may still wait for a silent node.
    state.serving_contenders.send_if_modified(|it| it.get_or_insert_default().insert(node.0));
    Some(node.0)
}

/// Asks a node which owners it knows. The poll carries no claim, because another group may have
/// taken the address. In that case the result is `None`.
async fn ask(
    state: &ShardState,
    (cluster, id, grpc): &Target,
) -> Option<(ShardMapClient<Channel>, Map)> {
    let own = state.report();
    if own.grpc.values().any(|it| it == grpc) {
        return None;
    }
    let (at, tls) = (endpoint(grpc)?, state.shared.tls.clone());
    let network = state.shared.host.network.for_other_cluster();
    let connector = Connector::new(*id, at, tls, network, Traffic::Calls(TIMEOUT));
    let wanted = (0..own.shard.count().into()).collect();
    let caller = Some(Report { record: None, ..own }.encode());
    let poll = Poll { caller, wanted, seen: None };
    let mut client = ShardMapClient::new(connector.new_channel());
    let mut answer = client.poll_map(poll.clone()).await;
    // Without a second attempt, a restarted node would take a contender for down.
    if answer.is_err() {
        connector.log_in()?.await.ok()?;
        client = ShardMapClient::new(connector.new_channel());
        answer = client.poll_map(poll).await;
    }
    let map = answer.ok()?.into_inner();
    (own_report(&map)?.cluster.cluster == Some(*cluster)).then_some((client, map))
}
