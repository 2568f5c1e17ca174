//! Tells a shard's [former owners](raftkv_replica::timeline::owners) of this group's claim.

use std::sync::Arc;

use futures_util::future::join_all;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::time::{sleep, timeout};

use super::INTERVAL;
use super::poll::TIMEOUT;
use super::report::proto::Poll;
use super::report::proto::shard_map_client::ShardMapClient;
use super::report::{Report, own_report};
use super::state::ShardState;
use crate::peers::contacts::endpoint;

pub(super) async fn run(state: Arc<ShardState>) {
    loop {
        sleep(INTERVAL).await;
        let Some((claim, timeline)) = state.record().zip(state.timeline()) else { continue };
        let mut nodes = state.history.borrow().replaced_by(&claim);
        // The timeline's own polls fence the old nodes that the roster has.
        nodes.retain(|it| {
            !(timeline.replaces.contains(&it.0)
                && state.shared.contacts.borrow().fenced.contains(it))
        });
        let calls = Vec::from_iter(
            nodes.iter().map(|it| timeout(TIMEOUT, tell(&state, it.0, it.1, &it.2))),
        );
        join_all(calls).await;
    }
}

/// The first poll carries no claim, because another group may have taken over the address.
async fn tell(state: &ShardState, former: ClusterId, id: NodeId, grpc: &str) -> Option<()> {
    let own = state.report();
    if own.grpc.values().any(|it| it == grpc) {
        return None;
    }
    let (at, tls) = (endpoint(grpc)?, state.shared.tls.clone());
    let connector = Connector::new(id, at, tls, Arc::default(), Traffic::Calls(TIMEOUT));
    let mut client = ShardMapClient::new(connector.new_channel());
    let poll = |own: Report| Poll { caller: Some(own.encode()), ..Poll::default() };
    let answer = client.poll_map(poll(Report { record: None, ..own })).await;
    let map = answer.inspect_err(|_| _ = connector.log_in()).ok()?.into_inner();
    // An empty group accepts clients only once it has the users.
    let serves = state.shards.is_serving() && !state.shared.access.is_locked();
    if own_report(&map)?.cluster.cluster == Some(former) && serves {
        client.poll_map(poll(state.report())).await.ok()?;
    }
    Some(())
}
