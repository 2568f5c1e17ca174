//! The founding gate: lets parts of the node keep it from founding a cluster, and shows them the
//! state of the replica's founding guard.

use tokio::sync::watch;

use crate::raft::Raft;
use crate::replica::Outlook;

/// The outcome of the search for an existing cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// All founders run and are empty, no member of a cluster has called, and this node has the
    /// least id. Only a hold keeps them from founding a cluster.
    First,
    /// This node has a cluster, or has found one.
    Never,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Loading,
    Empty(Outlook),
    HasLog,
}

#[derive(Debug, Default)]
pub(crate) struct Gate {
    hold: watch::Sender<Option<String>>,
    state: watch::Sender<State>,
    /// See [`Admin::may_found`](raftkv_frontends::backend::Admin::may_found).
    offer: watch::Sender<Option<bool>>,
}

impl Gate {
    /// Keeps this node, and those that name it, from founding a cluster. It still joins one. Call
    /// it before the log is loaded. Anyone can read the reason from `/readyz`.
    pub(crate) fn hold(&self, reason: String) {
        self.hold.send_replace(Some(reason));
    }

    pub(crate) fn release(&self) {
        self.hold.send_replace(None);
    }

    /// Waits until this node is the first founder, or will found nothing.
    pub(crate) async fn due(&self) -> Due {
        self.wait_for(|state| match state {
            State::Empty(outlook) if outlook.is_first_founder => Some(Due::First),
            State::Empty(outlook) if outlook.is_blank => None,
            State::Loading => None,
            State::Empty(_) | State::HasLog => Some(Due::Never),
        })
        .await
    }
}

impl Gate {
    pub(super) fn reason(&self) -> Option<String> {
        self.hold.borrow().clone()
    }

    /// Waits until the node has loaded. Returns `None` if it has a log.
    pub(super) async fn outlook(&self) -> Option<Outlook> {
        self.wait_for(|state| match state {
            State::Loading => None,
            State::Empty(outlook) => Some(Some(outlook.clone())),
            State::HasLog => Some(None),
        })
        .await
    }

    async fn wait_for<T>(&self, pick: impl Fn(&State) -> Option<T>) -> T {
        let mut states = self.state.subscribe();
        let state = states.wait_for(|state| pick(state).is_some()).await;
        state.ok().and_then(|state| pick(&state)).expect("the sender is alive and has a result")
    }

    pub(super) fn offer(&self) -> Option<bool> {
        *self.offer.borrow()
    }

    pub(super) fn set_offer(&self, offer: Option<bool>) {
        self.offer.send_replace(offer);
    }

    /// Takes the replica's outlook after a tick.
    pub(super) fn publish(&self, outlook: Option<Outlook>, raft: &Raft) {
        if self.offer().is_some() && (outlook.is_none() || raft.is_recovering()) {
            self.set_offer(None);
        }
        let new = outlook.map_or(State::HasLog, State::Empty);
        if *self.state.borrow() == new {
            return;
        }
        if let State::Empty(Outlook { is_blank: true, silent, .. }) = self.state.send_replace(new)
            && !silent.is_empty()
            && raft.term() > 0
            && !raft.is_recovering()
        {
            tracing::warn!(
                missing = ?silent,
                "founding a cluster with a majority of --grpc-peers; if a missing node has data, \
                 this is a second cluster, which --auto-join prevents"
            );
        }
    }
}
