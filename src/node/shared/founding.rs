//! The state that start-up shares with the event loop and the frontends.

use raftkv_replica::Replica;
use raftkv_replica::timeline::startup::Outlook;
use raftkv_storage::health::{NotReady, Problem};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Why neither this node nor the nodes that list it as a peer may found a cluster.
    pub(crate) hold: watch::Sender<Option<String>>,
    /// Whether an operator has run `raftkv force-start`.
    pub(crate) is_forced: watch::Sender<bool>,
    /// Whether the node is past all waits that this command ends.
    pub(crate) has_started: watch::Sender<bool>,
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

    /// Takes the replica's state after a tick.
    pub(crate) fn publish(&self, replica: &Replica) {
        let outlook = replica.outlook();
        if self.offer.borrow().is_some() && (outlook.is_none() || replica.raft().is_recovering()) {
            self.offer.send_replace(None);
        }
        if !*self.has_started.borrow() && !replica.may_await_nodes() {
            self.has_started.send_replace(true);
        }
        if *self.outlook.borrow() != outlook {
            self.outlook.send_replace(outlook);
        }
    }
}
