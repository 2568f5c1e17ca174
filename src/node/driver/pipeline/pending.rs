//! Pending requests: assigns request ids, submits to the replica and routes each outcome back.
//!
//! Clients cannot choose request ids, so the maps need no collision-resistant hash.

use raftkv_frontends::{Error, Unavailable};
use raftkv_raft::Role;
use raftkv_replica::event_loop::QueuedWrite;
use raftkv_replica::router::{JobId, Router, Withdrawal};
use raftkv_replica::{Input, OffloadedReads, Outcome, Replica, RequestId};
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::memory::Reservation;
use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Duration, Instant};

use super::blocked::BlockedClients;
use super::replies::Replies;
use crate::driver::workers::Workers;
use crate::requests::group_commit::BatchId;
use crate::requests::request::{BlockedClient, Ticket, timeout_error};
use crate::requests::responder::Responder;

/// A batch that has not reached the replica yet.
#[derive(Debug)]
pub(super) struct Submission {
    pub(super) batch: Batch,
    pub(super) reply: Responder,
    pub(super) permit: Option<OwnedSemaphorePermit>,
    pub(super) batch_id: BatchId,
}

impl QueuedWrite for Submission {
    fn reject(self, reason: Unavailable) {
        self.reply.send(Err(Error::Unavailable(reason)));
    }

    fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }
}

#[derive(Debug)]
struct InFlight {
    reply: Responder,
    timeout_error: Error,
    bytes: usize,
    since: Instant,
    batch_id: BatchId,
    permit: Option<OwnedSemaphorePermit>,
    /// Keeps the working memory reserved, also for a client that has no share in it or has left.
    reservation: Option<Reservation>,
}

impl InFlight {
    /// Allows two more seconds per MiB of the request: a million members take seconds to apply.
    fn timeout(&self, base: Duration) -> Duration {
        base + Duration::from_secs(2 * (self.bytes >> 20) as u64)
    }
}

/// The requests for which the replica has not yet produced an outcome.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    last_id: u64,
    batches: FxHashMap<RequestId, InFlight>,
    blocked: BlockedClients,
    admin: FxHashMap<RequestId, Responder>,
}

impl PendingRequests {
    pub(super) fn submit(&mut self, replica: &mut Replica, submission: Submission, now: Instant) {
        let Submission { batch, reply, permit, batch_id } = submission;
        let id = self.next_id();
        let is_leader = replica.raft().role() == Role::Leader;
        let timeout_error = timeout_error(batch.has_writes(), is_leader);
        let (bytes, reservation) = (batch.size(), batch.reservation().cloned());
        replica.submit(id, batch);
        self.batches.insert(
            id,
            InFlight { reply, timeout_error, bytes, since: now, batch_id, permit, reservation },
        );
    }

    /// Registers a blocking command, and returns the id under which to submit it.
    pub(super) fn register_blocking(&mut self, client: BlockedClient) -> RequestId {
        let id = self.next_id();
        self.blocked.insert(id, client);
        id
    }

    /// Registers an operator's request, and returns the id under which to submit it.
    pub(super) fn register_admin(&mut self, reply: oneshot::Sender<Outcome>) -> RequestId {
        let id = self.next_id();
        self.admin.insert(id, Responder::Client(reply));
        id
    }

    /// Tells a client that the first attempt of its blocking command found nothing. If the command
    /// is a job, returns it so that the caller can tell the router.
    pub(super) fn notify_blocked(&mut self, id: RequestId) -> Option<JobId> {
        self.blocked.notify_blocked(id);
        self.blocked.job(id)
    }

    /// Cancels a blocking command, or a job that has not started. It stays pending until the
    /// replica reports its outcome.
    pub(super) fn unblock(&self, replica: &mut Replica, ticket: Ticket) {
        let Some(id) = self.blocked.request(ticket).or_else(|| self.batch_of(ticket)) else {
            return;
        };
        replica.handle(Input::Unblock(id));
    }

    fn batch_of(&self, ticket: Ticket) -> Option<RequestId> {
        let Ticket::Job(job) = ticket else { return None };
        let is_it = |batch: &InFlight| matches!(&batch.reply, Responder::Job(it, _) if **it == job);
        self.batches.iter().find(|(_, batch)| is_it(batch)).map(|(id, _)| *id)
    }

    /// Returns whether a batch has been waiting since before `time`.
    pub(super) fn has_older(&self, time: Instant) -> bool {
        self.batches.values().any(|batch| batch.since < time)
    }

    /// Withdraws the commands of clients that have left, unless they have started. The router does
    /// so for its jobs.
    pub(super) fn withdraw(&mut self, replica: &mut Replica, router: &Router) {
        for (id, InFlight { reply, .. }) in
            self.batches.iter_mut().filter(|it| !it.1.reply.is_job())
        {
            match reply.take_withdrawal(router) {
                Some(Withdrawal::Whole) => replica.handle(Input::Unblock(*id)),
                Some(Withdrawal::Commands(positions)) => replica.remove_merged(*id, &positions),
                None => {}
            }
        }
    }

    /// Reports a batch's position in the execution order, so that its clients can send the next.
    pub(super) fn place(&self, id: RequestId, position: Position) {
        if let Some(InFlight { reply, batch_id, .. }) = self.batches.get(&id) {
            batch_id.place(reply, position);
        }
    }

    pub(super) fn complete(&mut self, id: RequestId, outcome: Outcome, replies: &mut Replies) {
        if let Some(InFlight { reply, batch_id, .. }) = self.batches.remove(&id) {
            replies.send(reply, outcome, batch_id);
        } else if let Some(reply) = self.blocked.remove(id).or_else(|| self.admin.remove(&id)) {
            reply.send(outcome);
        }
    }

    /// Completes a request by running its expensive reads on a worker thread.
    pub(super) fn offload(
        &mut self,
        offloaded: OffloadedReads,
        workers: &Workers,
        replies: &mut Replies,
    ) {
        let batch =
            self.batches.remove(&offloaded.request).inspect(|it| replies.record(it.batch_id));
        let batch = batch.map(|batch| (batch.reply, (batch.permit, batch.reservation)));
        let blocked = || {
            let reservation = self.blocked.take_reservation(offloaded.request);
            self.blocked.remove(offloaded.request).map(|reply| (reply, (None, reservation)))
        };
        let Some((reply, (permit, reservation))) = batch.or_else(blocked) else { return };
        workers.read_keys(reply, offloaded, permit, reservation);
    }

    /// Fails the batches that have timed out. Their entries may still commit.
    pub(super) fn expire(&mut self, now: Instant, timeout: Duration) {
        for (_, batch) in
            self.batches.extract_if(|_, batch| now - batch.since > batch.timeout(timeout))
        {
            batch.reply.send(Err(batch.timeout_error));
        }
    }

    fn next_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }
}
