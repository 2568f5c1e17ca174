//! Calls that concern the clients of the other members: CLIENT PAUSE, UNPAUSE, KILL and UNBLOCK.
//!
//! A pause is not in the log, so a node that starts asks the other members whether there is one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use raftkv_frontends::Error;
use raftkv_frontends::backend::PeerOutcome;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use tokio::time::timeout;
use tracing::info;

use super::Handle;

/// How long a start waits to learn of a pause. The other members may be starting too.
const START_DELAY_MAX: Duration = Duration::from_millis(200);

/// Runs a subcommand of CLIENT on the other members.
pub(super) async fn control(node: &Handle, words: Vec<Bytes>, needs_all: bool) -> PeerOutcome {
    let peers = other_members(node);
    let links = join_all(peers.iter().map(|id| node.connect(*id))).await;
    let unreachable = peers.iter().zip(&links).filter(|(_, link)| link.is_err());
    let missing = Vec::from_iter(unreachable.map(|(id, _)| *id));
    if needs_all && !missing.is_empty() {
        return PeerOutcome { clients: 0, missing, is_cancelled: true };
    }
    let (deadline, words) = (node.shared.request_timeout(), &words);
    let calls = links.into_iter().map(|link| async move {
        timeout(deadline, link.ok()?.control_clients(words.clone())).await.ok()?
    });
    let mut outcome = PeerOutcome::default();
    for (id, count) in peers.into_iter().zip(join_all(calls).await) {
        match count {
            Some(count) => outcome.clients = outcome.clients.saturating_add(count),
            None => outcome.missing.push(id),
        }
    }
    outcome
}

impl Handle {
    /// Takes over the cluster's CLIENT PAUSE, if there is one. Call it before the node serves.
    /// Every running member has such a pause, so the first answer decides.
    pub(crate) async fn take_over_pause(&self) {
        let (node, has_cluster) = (self.clone(), self.cluster.borrow().cluster.is_some());
        let asking = task::spawn(async move {
            if let Ok(Some(words)) = timeout(node.shared.request_timeout(), ask(&node)).await
                && let Some(calls) = node.session_calls()
            {
                info!("CLIENT PAUSE is in effect in the cluster; pausing this node's clients too");
                calls.control_clients(words).await;
            }
        });
        // An empty node takes no write until it has been brought up to date, which takes longer.
        if has_cluster {
            let _ = timeout(START_DELAY_MAX, asking).await;
        }
    }
}

/// Returns the words of the pause that the first member to answer has, if any.
async fn ask(node: &Handle) -> Option<Vec<Bytes>> {
    let peers = node.shared.contacts.borrow().endpoints();
    let calls = Vec::from_iter(peers.into_keys().map(|id| {
        Box::pin(async move { node.connect(id).await?.pause().await.ok_or(Error::NoLeader) })
    }));
    if calls.is_empty() {
        return None;
    }
    Some(select_ok(calls).await.ok()?.0).filter(|words| !words.is_empty())
}

pub(super) fn other_members(node: &Handle) -> Vec<NodeId> {
    let cluster = node.cluster.borrow();
    cluster.members.iter().map(|member| member.id).filter(|id| *id != cluster.node).collect()
}
