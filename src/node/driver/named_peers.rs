//! The I/O of the split guard: polling the `--grpc-peers` that are not members, writing the marker
//! files, and restarting after this node has adopted another cluster.

use std::collections::BTreeMap;

use raftkv_replica::{Replica, Sighting};
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::watch;

use crate::disk::markers::MarkerState;
use crate::peers::address_book::Route;
use crate::peers::contacts::{Caller, Contacts};
use crate::peers::reports::PollResult;
use crate::shared::{NodeShared, StopRequest};

#[derive(Debug)]
pub(crate) struct NamedPeers {
    /// The addresses in `--grpc-peers`.
    addresses: BTreeMap<NodeId, String>,
    marks: watch::Sender<MarkerState>,
}

impl NamedPeers {
    pub(crate) fn new(
        addresses: BTreeMap<NodeId, String>,
        marks: watch::Sender<MarkerState>,
    ) -> Self {
        Self { addresses, marks }
    }

    pub(super) fn tick(&self, replica: &Replica, cluster: Option<ClusterId>, shared: &NodeShared) {
        let guard = replica.split_guard();
        if !shared.awaited.borrow().routes.keys().eq(guard.awaited()) {
            shared.awaited.send_replace(self.contacts(replica, shared));
        }
        let marks =
            MarkerState { cluster, diverged_at: replica.diverged_at(), guard: guard.state() };
        self.marks.send_if_modified(|stored| std::mem::replace(stored, marks) != marks);
        if let Some(origin) = guard.adopted() {
            shared.request_stop(StopRequest::Adopt(origin));
        }
    }

    fn contacts(&self, replica: &Replica, shared: &NodeShared) -> Contacts {
        let route = |at: &String| Route { current: at.clone(), probe: at.clone() };
        let former = |id: &NodeId| Some(&replica.roster().former(*id)?.addresses.grpc);
        let address = |id| Some((id, former(id).or(self.addresses.get(id))?));
        let awaited = replica.split_guard().awaited().iter().filter_map(address);
        // A poll from a reconfigured cluster would tell the recipient that it is a member.
        let caller = shared.contacts.borrow().caller.clone();
        let caller = caller.map(|own| Caller { is_reconfigured: false, ..own });
        let routes = awaited.map(|(id, at)| (*id, route(at))).collect();
        Contacts { caller, routes, ..Contacts::default() }
    }
}

/// Returns the guard's view of a poll. Another node's answer counts as none.
pub(super) fn sighting(peer: NodeId, result: &PollResult) -> Option<Sighting> {
    let answer = result.as_ref().ok().filter(|answer| answer.node == peer)?;
    Some(Sighting {
        cluster: answer.cluster,
        members: answer.report.members.clone(),
        addresses: answer.report.addresses.clone(),
        standing: answer.standing.clone(),
    })
}
