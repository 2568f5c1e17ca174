//! The record of a request, from its arrival to its outcome.

use core::fmt::Debug;
use core::time::Duration;

use raftkv_storage::keyspace::command::{Batch, Merger, Position};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::outcome::{Error, Unavailable};

use super::merged::{DepartedClients, MergedOutcome};
use crate::event_loop::Time;
use crate::router::{JobId, Router, Withdrawal, Work};
use crate::state_machine::{Outcome, Replica};

/// The sender of a request, who waits for its outcome.
pub trait Client: Debug {
    type Time: Time;

    /// Returns whether its batch must not start, because it has left.
    fn is_withdrawn(&self) -> bool;

    /// Returns whether it has disconnected, and needs no outcome.
    fn is_closed(&self) -> bool;

    /// Tells it the position of its batch, and the earliest time for its next one.
    fn place(&self, position: Position, from: Self::Time);

    /// Tells it that the first attempt of its blocking command has found nothing.
    fn notify_blocked(&mut self);
}

/// Counts a request against a limit of the host, until it is dropped.
pub type Permit = Box<dyn Debug + Send>;

/// Returns the error for a request that timed out. A write may still commit. A read on the leader
/// would have failed with the loss of leadership, so it is waiting behind earlier requests.
#[must_use]
pub fn timeout_error(is_write: bool, is_leader: bool) -> Error {
    match (is_write, is_leader) {
        (true, _) => Error::Unknown,
        (false, true) => Error::Unavailable(Unavailable::Busy),
        (false, false) => Error::NoLeader,
    }
}

/// An item of group commit's queue.
#[derive(Debug)]
pub enum Arrival<C: Client> {
    Request(Box<Request<C>>),
    /// Cancels a blocking command or an attempt. It never overtakes a blocking command.
    Cancel(Ticket),
}

/// Identifies a request so that it can be cancelled. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ticket {
    /// A client's blocking command.
    Client(u64),
    Job(JobId),
}

/// The batch of group commit with which a request was released, and its number of clients.
#[derive(Clone, Copy, Debug)]
pub struct BatchId {
    pub(super) is_write: bool,
    pub(super) number: u64,
    pub(super) clients: usize,
}

/// How far a request has come, in the order of the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Arrived,
    AwaitsMemory,
    /// The router has it, and runs no attempt under the request's own ID.
    Routed,
    AwaitsCapacity,
    Submitted {
        on_leader: bool,
    },
}

/// A request of local clients, or an attempt that the router runs on this node. A routed request is
/// also its own first attempt, if that runs here.
#[derive(Debug)]
pub struct Request<C: Client> {
    /// The commands, until the replica or the router has them.
    pub(super) work: Option<Work>,
    /// One client, or one for each command of a merged batch.
    clients: Vec<C>,
    departed: DepartedClients,
    /// The attempt whose outcome the router awaits. It is boxed to keep other requests small.
    pub(super) job: Option<Box<JobId>>,
    /// Whether the router decides the clients' outcome.
    pub(super) is_routed: bool,
    pub(super) is_write: bool,
    /// The size of a batch. `None` marks a blocking command or an operator's request.
    pub(super) bytes: Option<usize>,
    /// Present for a blocking command.
    pub(super) ticket: Option<Box<Ticket>>,
    /// Whether a blocking command was cancelled while it waited for memory.
    pub(super) is_cancelled: bool,
    pub(super) stage: Stage,
    /// When it has reached that stage.
    pub(super) since: Option<C::Time>,
    pub batch: Option<BatchId>,
    /// The earliest time for its clients' next batches. Without one, they wait for the outcome.
    pub next_at: Option<C::Time>,
    pub permit: Option<Permit>,
    /// Keeps the working memory reserved, also for a client that has no share in it or has left.
    pub reservation: Option<Reservation>,
}

impl<C: Client> Request<C> {
    fn new(work: Option<Work>, clients: Vec<C>) -> Box<Self> {
        let (is_write, bytes, reservation) = match &work {
            Some(Work::Batch(it)) => (it.has_writes(), Some(it.size()), it.reservation().cloned()),
            Some(Work::Blocking(blocked, _)) => (blocked.call.spec.is_write(), None, None),
            None => (false, None, None),
        };
        Box::new(Self {
            work,
            clients,
            departed: DepartedClients::default(),
            job: None,
            is_routed: false,
            is_write,
            bytes,
            ticket: None,
            is_cancelled: false,
            stage: Stage::Arrived,
            since: None,
            batch: None,
            next_at: None,
            permit: None,
            reservation,
        })
    }

    pub fn of_batch(batch: Batch, client: C) -> Box<Self> {
        Self::new(Some(Work::Batch(batch)), vec![client])
    }

    /// Creates a blocking command, which [`Ticket::Client`] with this `number` cancels. With
    /// `is_routed`, it is routed also in redirect mode.
    pub fn of_blocking(
        (call, origin): (BlockedCall, u64),
        number: u64,
        is_routed: bool,
        client: C,
    ) -> Box<Self> {
        let mut request = Self::new(Some(Work::Blocking(Box::new(call), origin)), vec![client]);
        (request.ticket, request.is_routed) = (Some(Ticket::Client(number).into()), is_routed);
        request
    }

    pub(super) fn of_job(job: JobId, work: Work) -> Box<Self> {
        let ticket = matches!(work, Work::Blocking(..)).then(|| Ticket::Job(job).into());
        let mut request = Self::new(Some(work), Vec::new());
        (request.job, request.ticket) = (Some(Box::new(job)), ticket);
        request
    }

    pub(super) fn of_operator(client: C) -> Box<Self> {
        Self::new(None, vec![client])
    }

    /// Returns the commands, unless they have started.
    pub fn work(&self) -> Option<&Work> {
        self.work.as_ref()
    }

    pub fn clients(&self) -> &[C] {
        &self.clients
    }

    pub fn clients_mut(&mut self) -> &mut [C] {
        &mut self.clients
    }

    pub fn job(&self) -> Option<JobId> {
        self.job.as_deref().copied()
    }

    pub fn is_blocking(&self) -> bool {
        self.ticket.is_some()
    }

    /// Returns whether its clients have disconnected. The router always needs its outcome.
    pub fn is_closed(&self) -> bool {
        !self.clients.is_empty() && self.clients.iter().all(C::is_closed)
    }

    /// Moves another client's single command into this batch. Returns the client if it cannot.
    #[inline]
    pub fn merge(&mut self, merger: &mut Merger, batch: &mut Batch, client: C) -> Result<(), C> {
        let Some(Work::Batch(group)) = &mut self.work else { return Err(client) };
        if !merger.merge(group, batch) {
            return Err(client);
        }
        self.clients.push(client);
        Ok(())
    }

    /// Splits a merged request into one per client, if they must now run separately. See
    /// [`Replica::unmerge`].
    pub(super) fn unmerge(&mut self, replica: &Replica) -> Option<Vec<Box<Self>>> {
        let Some(Work::Batch(batch)) = &self.work else { return None };
        let batches = (self.clients.len() > 1).then(|| replica.unmerge(batch))??;
        let parts = batches.into_iter().zip(self.clients.drain(..));
        Some(parts.map(|(batch, client)| Self::of_batch(batch, client)).collect())
    }

    /// Makes the request its own first attempt.
    pub(super) fn begin_attempt(&mut self, job: JobId, work: Work) {
        // A read is logged if it follows a routed write.
        self.is_write |= matches!(&work, Work::Batch(batch) if batch.has_writes());
        (self.job, self.work) = (Some(Box::new(job)), Some(work));
    }

    /// Makes the first attempt a request of its own.
    pub(super) fn take_attempt(&mut self) -> Box<Self> {
        let mut attempt = Self::new(None, Vec::new());
        (attempt.job, attempt.reservation) = (self.job.take(), self.reservation.clone());
        attempt
    }

    /// Returns the part of a batch that must not start, if more of its clients have left since the
    /// last call.
    #[inline]
    pub(super) fn take_withdrawal(&mut self) -> Option<Withdrawal> {
        self.clients.iter().any(C::is_withdrawn).then_some(())?;
        self.departed.update(self.clients.len(), |client| self.clients[client].is_withdrawn())
    }

    /// Removes the commands of the clients that have left from a batch that has not started.
    /// Returns true if no client remains. For an attempt, the router has decided that.
    #[inline]
    pub(super) fn remove_departed(&mut self, router: &Router) -> bool {
        if let Some(job) = self.job() {
            return !self.is_blocking() && router.is_withdrawn(job);
        }
        match (self.take_withdrawal(), &mut self.work) {
            (Some(Withdrawal::Commands(positions)), Some(Work::Batch(batch))) => {
                batch.remove_merged(&positions);
                false
            }
            (withdrawal, _) => withdrawal.is_some(),
        }
    }

    pub(super) fn place(&self, position: Position) {
        if let Some(from) = self.next_at {
            self.clients.iter().for_each(|client| client.place(position, from));
        }
    }

    pub(super) fn notify_blocked(&mut self) {
        self.clients.iter_mut().for_each(C::notify_blocked);
    }

    /// Returns for how long it has been at its stage.
    pub(super) fn waited(&self, now: C::Time) -> Option<Duration> {
        self.since.map(|since| now - since)
    }

    /// Returns the error of a batch that the replica has kept for too long. It gets two more
    /// seconds per MiB, because a million members take seconds to apply.
    pub(super) fn error_if_late(&self, now: C::Time, timeout: Duration) -> Option<Error> {
        let Stage::Submitted { on_leader } = self.stage else { return None };
        let timeout = timeout + Duration::from_secs(2 * (self.bytes? >> 20) as u64);
        (self.waited(now)? > timeout).then(|| timeout_error(self.is_write, on_leader))
    }

    /// Passes each client its part of the outcome.
    #[inline]
    pub fn reply(&mut self, outcome: Outcome, mut send: impl FnMut(C, Outcome)) {
        let mut outcome = MergedOutcome::new(outcome, self.clients.len(), &self.departed);
        for client in self.clients.drain(..) {
            send(client, outcome.take_next());
        }
    }
}
