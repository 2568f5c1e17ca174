//! The I/O of the split guard: polls of the named peers that are not members, the `RESTORED` file,
//! and the restart after an adoption.

use std::collections::BTreeMap;

use raftkv_storage::types::{ClusterId, NodeId};
use tokio::task::JoinSet;

use crate::node::markers::restored;
use crate::node::peers::address_book::Route;
use crate::node::peers::contacts::{Caller, Contacts};
use crate::node::peers::reports::PollResult;
use crate::node::shared::{Shared, StopRequest};
use crate::replica::{Restoration, Sighting, SplitGuard};

#[derive(Debug)]
pub(crate) struct NamedPeers {
    /// The addresses in `--grpc-peers`.
    addresses: BTreeMap<NodeId, String>,
    stored: Restoration,
    /// At most one write of the file.
    storing: JoinSet<()>,
}

impl NamedPeers {
    pub(crate) fn new(addresses: BTreeMap<NodeId, String>, guard: &SplitGuard) -> Self {
        Self { addresses, stored: guard.state(), storing: JoinSet::new() }
    }

    pub(super) fn tick(&mut self, guard: &SplitGuard, cluster: Option<ClusterId>, shared: &Shared) {
        if !shared.awaited.borrow().routes.keys().eq(guard.awaited()) {
            shared.awaited.send_replace(self.contacts(guard, shared));
        }
        if let Some(cluster) = cluster.filter(|_| guard.state() != self.stored) {
            self.store(cluster, guard.state(), shared);
        }
        if let Some(origin) = guard.adopted() {
            shared.request_stop(StopRequest::Adopt(origin));
        }
    }

    fn contacts(&self, guard: &SplitGuard, shared: &Shared) -> Contacts {
        let route = |at: &String| Route { current: at.clone(), probe: at.clone() };
        let awaited = self.addresses.iter().filter(|(id, _)| guard.awaited().contains(id));
        // A poll from a reconfigured cluster would tell the recipient that it is a member.
        let caller = shared.contacts.borrow().caller.clone();
        let caller = caller.map(|own| Caller { is_reconfigured: false, ..own });
        let routes = awaited.map(|(id, at)| (*id, route(at))).collect();
        Contacts { caller, routes, ..Contacts::default() }
    }

    /// A lost update is harmless: the guard derives it again from the log and the polls.
    fn store(&mut self, cluster: ClusterId, state: Restoration, shared: &Shared) {
        self.storing.try_join_next();
        if self.storing.is_empty() {
            self.stored = state;
            let data_dir = shared.data_dir.clone();
            self.storing.spawn_blocking(move || {
                if let Err(error) = restored::store(&data_dir, cluster, state) {
                    tracing::error!(%error, "cannot write the RESTORED file");
                }
            });
        }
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
