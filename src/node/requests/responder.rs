//! The destinations of a request's outcome.

use std::task::{Context, Poll, Waker};
use std::time::Instant;

use raftkv_frontends::backend::SlotSender;
use raftkv_replica::Outcome;
use raftkv_replica::event_loop::{DepartedClients, MergedOutcome};
use raftkv_replica::router::{JobId, Router, Withdrawal};
use raftkv_storage::keyspace::command::{Batch, Position};
use tokio::sync::{mpsc, oneshot};

use crate::process::io_threads::ThreadIndex;

/// A client's slot, and its I/O thread.
pub(crate) type Recipient = (SlotSender, Option<ThreadIndex>);

#[derive(Debug)]
pub(crate) enum Responder {
    /// The client of a batch, or one client for each command of a merged batch.
    Slots(Vec<Recipient>, DepartedClients),
    /// A blocked client or an operator.
    Client(oneshot::Sender<Outcome>),
    /// The router. The ID is boxed to keep all other requests small.
    Job(Box<JobId>, mpsc::UnboundedSender<(JobId, Outcome)>),
}

impl Responder {
    pub(crate) fn of_client(recipient: Recipient) -> Self {
        Self::Slots(vec![recipient], DepartedClients::default())
    }

    /// Sends the outcome. It is discarded if the client has disconnected or the node is stopping.
    pub(crate) fn send(self, outcome: Outcome) {
        self.send_with(outcome, |_, waker| waker.wake());
    }

    /// As [`Responder::send`], but leaves it to `wake` to wake the owners of slots.
    pub(crate) fn send_with(
        self,
        outcome: Outcome,
        mut wake: impl FnMut(Option<ThreadIndex>, Waker),
    ) {
        let (recipients, departed) = match self {
            Self::Slots(recipients, departed) => (recipients, departed),
            Self::Client(client) => return drop(client.send(outcome)),
            Self::Job(job, router) => return drop(router.send((*job, outcome))),
        };
        let now = Instant::now();
        let mut outcome = MergedOutcome::without(outcome, recipients.len(), &departed);
        for (slot, thread) in recipients {
            if let Some(waker) = slot.send(outcome.take_next(), now) {
                wake(thread, waker);
            }
        }
    }

    /// See [`SlotSender::place`].
    pub(crate) fn place(&self, position: Position, from: Instant) {
        if let Self::Slots(recipients, _) = self {
            recipients.iter().for_each(|(slot, _)| slot.place(position, from));
        }
    }

    pub(crate) fn is_job(&self) -> bool {
        matches!(self, Self::Job(..))
    }

    /// Returns the part of a batch that must not start, if more of its clients have left since the
    /// last call.
    #[inline]
    pub(crate) fn take_withdrawal(&mut self, router: &Router) -> Option<Withdrawal> {
        match self {
            Self::Slots(recipients, departed) => {
                let has_left = |client: usize| recipients[client].0.is_withdrawn();
                (0..recipients.len()).any(has_left).then_some(())?;
                departed.update(recipients.len(), has_left)
            }
            Self::Client(_) => None,
            Self::Job(job, _) => router.is_withdrawn(**job).then_some(Withdrawal::Whole),
        }
    }

    /// For a batch that has not been submitted, removes the commands of the clients that have left.
    /// Returns true if no client remains.
    #[inline]
    pub(crate) fn withdraw_from(&mut self, batch: &mut Batch, router: &Router) -> bool {
        let withdrawal = self.take_withdrawal(router);
        if let Some(Withdrawal::Commands(positions)) = &withdrawal {
            batch.remove_merged(positions);
        }
        withdrawal == Some(Withdrawal::Whole)
    }

    /// Returns whether a client has sent all its earlier replies, and waits for this outcome.
    pub(crate) fn is_awaited(&self) -> bool {
        let Self::Slots(recipients, _) = self else { return true };
        recipients.iter().any(|(slot, _)| slot.is_awaited())
    }

    /// Returns whether the clients have disconnected. A job always needs its outcome.
    pub(crate) fn is_closed(&self) -> bool {
        self.has_left(Waker::noop())
    }

    /// As [`Responder::is_closed`], and wakes the task when that changes.
    pub(crate) fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Client(client) => client.poll_closed(context),
            _ if self.has_left(context.waker()) => Poll::Ready(()),
            _ => Poll::Pending,
        }
    }

    fn has_left(&self, waker: &Waker) -> bool {
        match self {
            Self::Slots(recipients, _) => recipients.iter().all(|(slot, _)| slot.is_closed(waker)),
            Self::Client(client) => client.is_closed(),
            Self::Job(..) => false,
        }
    }
}
