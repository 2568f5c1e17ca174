//! Leadership transfer: before shutdown, to a node of higher priority, or for an operator.
//!
//! Client requests stay queued during a transfer. They are redirected to the new leader if it
//! succeeds, and executed here if it fails.
//!
//! When the voters move to another site, Raft may begin a transfer at any moment, even during a
//! script job. The `NoLeader` errors of requests that were already submitted are then held too.

use std::time::Duration;

use raftkv_frontends::Error;
use raftkv_raft::{Raft, Role};
use raftkv_replica::{Outcome, Replica, RequestId};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::info;

/// How long requests stay queued after this node has stepped down, if it hears of no new leader.
const ELECTION_WAIT: Duration = Duration::from_secs(1);
/// The longest transfer before a shutdown, whatever the election timeout. A transfer takes up to
/// three round trips.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct LeadershipTransfer {
    attempt: Option<Attempt>,
    is_stopping: bool,
    /// The requests that were not executed, and wait for a leader to be redirected to.
    refused: Vec<RequestId>,
}

#[derive(Debug)]
struct Attempt {
    /// Dropping this wakes the shutdown task.
    _done: Option<oneshot::Sender<()>>,
    requested_at: Instant,
    /// When Raft was last seen transferring. Raft itself limits that part of the attempt.
    transferring_at: Instant,
    has_started: bool,
}

impl Attempt {
    fn new(done: Option<oneshot::Sender<()>>, now: Instant) -> Self {
        Self { has_started: done.is_none(), _done: done, requested_at: now, transferring_at: now }
    }
}

impl LeadershipTransfer {
    /// Returns whether a transfer is requested or in progress.
    pub(super) fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    /// Returns whether the node is shutting down, so that leadership must not be transferred back.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Requests a transfer. It starts after the other requests of this iteration are submitted.
    pub(super) fn request_for_shutdown(&mut self, done: oneshot::Sender<()>) {
        self.is_stopping = true;
        self.attempt = Some(Attempt::new(Some(done), Instant::now()));
    }

    pub(super) fn start_if_requested(&mut self, replica: &mut Replica) {
        if let Some(attempt) = &mut self.attempt
            && !std::mem::replace(&mut attempt.has_started, true)
        {
            match replica.transfer_leadership() {
                Some(to) => {
                    info!(%to, "transferring leadership before shutdown")
                }
                None => self.attempt = None,
            }
        }
    }

    /// Starts a transfer if a node of higher priority is ready to lead.
    pub(super) fn start_if_outranked(&mut self, replica: &mut Replica, now: Instant) {
        if self.attempt.is_none()
            && let Some(to) = replica.transfer_to_preferred()
        {
            info!(%to, "transferring leadership to a node of higher priority");
            self.attempt = Some(Attempt::new(None, now));
        }
    }

    /// Holds client requests during a transfer that the replica has begun by itself.
    pub(super) fn follow(&mut self, raft: &Raft, now: Instant) {
        if !raft.is_transferring() {
            return;
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.transferring_at = now;
        } else if !self.is_stopping {
            info!("transferring leadership");
            self.attempt = Some(Attempt::new(None, now));
        }
    }

    /// While a membership change transfers leadership, removes `NoLeader` errors from `outcomes`.
    /// Adds them back when the transfer ends, as redirects if there is a new leader.
    pub(super) fn hold_refusals(
        &mut self,
        outcomes: &mut Vec<(RequestId, Outcome)>,
        raft: &Raft,
        now: Instant,
    ) {
        self.follow(raft, now);
        if self.is_active() && raft.is_changing_members() && !self.is_stopping {
            let refused = outcomes.extract_if(.., |(_, it)| matches!(it, Err(Error::NoLeader)));
            self.refused.extend(refused.map(|(request, _)| request));
        }
        if !self.refused.is_empty() && (!self.is_active() || self.has_ended(raft)) {
            let leader = raft.leader().filter(|leader| *leader != raft.id());
            let error = leader.map_or(Error::NoLeader, |leader| Error::NotLeader { leader });
            outcomes.extend(self.refused.drain(..).map(|request| (request, Err(error.clone()))));
        }
    }

    /// Returns whether the active transfer has succeeded, failed or timed out.
    pub(super) fn has_ended(&self, raft: &Raft) -> bool {
        let Some(attempt) = &self.attempt else { return false };
        let is_decided = match raft.role() {
            Role::Leader => !raft.is_transferring(),
            _ => raft.leader().is_some(),
        };
        is_decided
            || attempt.transferring_at.elapsed() > ELECTION_WAIT
            || self.is_stopping && attempt.requested_at.elapsed() > SHUTDOWN_TIMEOUT
    }

    /// Clears the transfer, which resumes client requests and wakes the shutdown task.
    pub(super) fn finish(&mut self) {
        self.attempt = None;
    }
}
