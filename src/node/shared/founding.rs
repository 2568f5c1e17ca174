//! The state that start-up shares with the event loop and the frontends.

use raftkv_raft::Raft;
use raftkv_replica::timeline::startup::Outlook;
use raftkv_storage::health::{NotReady, Problem};
use raftkv_storage::log::warn;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Why neither this node nor the nodes that list it as a peer may found a cluster.
    pub(crate) hold: watch::Sender<Option<&'static str>>,
    /// The reason why the node does not run Raft yet.
    pub(crate) wait: watch::Sender<Option<NotReady>>,
    has_join_flag: bool,
    /// See [`Admin::may_found`](raftkv_frontends::backend::Admin::may_found).
    pub(crate) offer: watch::Sender<Option<bool>>,
    /// This node's knowledge of the other founders; `None` once it has a log.
    pub(crate) outlook: watch::Sender<Option<Outlook>>,
}

impl Gate {
    pub(crate) fn new(has_join_flag: bool) -> Self {
        Self { has_join_flag, ..Self::default() }
    }

    /// See [`Admin::start_up_wait`](raftkv_frontends::backend::Admin::start_up_wait).
    pub(crate) fn start_up_wait(&self) -> Option<NotReady> {
        let mut reason = self.wait.borrow().clone()?;
        // With `--join`, a node that has data waits only if it was removed.
        if self.has_join_flag && reason.code == "loading" {
            reason.detail = Problem::AWAITS_JOIN;
        }
        Some(reason)
    }

    /// Takes the replica's outlook after a tick.
    pub(crate) fn publish(&self, outlook: Option<Outlook>, raft: &Raft) {
        if self.offer.borrow().is_some() && (outlook.is_none() || raft.is_recovering()) {
            self.offer.send_replace(None);
        }
        if *self.outlook.borrow() == outlook {
            return;
        }
        if let Some(Outlook { is_blank: true, silent, .. }) = self.outlook.send_replace(outlook)
            && !silent.is_empty()
            && raft.term() > 0
            && !raft.is_recovering()
        {
            warn!(
                missing = ?silent,
                "founding a cluster with a majority of --grpc-peers; if a missing node has data, \
                 this is a second cluster, which --auto-join prevents"
            );
        }
    }
}
