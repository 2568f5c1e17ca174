//! Tells a shard's [former owners](raftkv_replica::timeline::owners) of this group's claim.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::time::{sleep, timeout};

use super::INTERVAL;
use super::poll::TIMEOUT;
use super::report::proto::Poll;
use super::report::proto::shard_map_client::ShardMapClient;
use super::report::{Report, all_owners, own_report};
use super::state::ShardState;
use crate::peers::contacts::endpoint;

pub(super) async fn run(state: Arc<ShardState>) {
    loop {
        sleep(INTERVAL).await;
        let Some((claim, timeline)) = state.record().zip(state.timeline()) else { continue };
        let mut nodes = BTreeSet::from_iter(state.shared.contacts.borrow().fenced.clone());
        nodes.retain(|it| timeline.replaces.contains(&it.0));
        let fenced = nodes.clone();
        nodes.extend(state.history.borrow().replaced_by(&claim));
        let calls = Vec::from_iter(
            nodes.iter().map(|it| timeout(TIMEOUT, tell(&state, it, fenced.contains(it)))),
        );
        join_all(calls).await;
    }
}

/// Asks a node which owners it knows, and then sends it the claim, unless the timeline's own polls
/// fence it. The first poll carries no claim, because another group may have taken the address.
async fn tell(
    state: &ShardState,
    (former, id, grpc): &(ClusterId, NodeId, String),
    is_fenced: bool,
) -> Option<()> {
    let own = state.report();
    if own.grpc.values().any(|it| it == grpc) {
        return None;
    }
    let (at, tls) = (endpoint(grpc)?, state.shared.tls.clone());
    let connector = Connector::new(*id, at, tls, Arc::default(), Traffic::Calls(TIMEOUT));
    let mut client = ShardMapClient::new(connector.new_channel());
    let poll = |own: Report| Poll { caller: Some(own.encode()), ..Poll::default() };
    let wanted = (0..own.shard.count().into()).collect();
    let question = Poll { wanted, wants_history: true, ..poll(Report { record: None, ..own }) };
    let answer = client.poll_map(question).await;
    let map = answer.inspect_err(|_| _ = connector.log_in()).ok()?.into_inner();
    // An empty group accepts clients only once it has the users.
    let serves = state.shards.is_serving() && !state.shared.access.is_locked();
    if own_report(&map)?.cluster.cluster == Some(*former) && serves {
        let claim = state.record()?;
        state.history.send_if_modified(|it| it.merge(&claim, all_owners(&map)));
        if !is_fenced {
            client.poll_map(poll(state.report())).await.ok()?;
        }
    }
    Some(())
}
