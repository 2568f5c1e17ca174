//! The destinations of a request's outcome.

use std::task::{Context, Poll, Waker};

use raftkv_frontends::backend::SlotSender;
use raftkv_replica::router::JobId;
use raftkv_replica::{Outcome, requests};
use raftkv_storage::keyspace::command::Position;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::process::io_threads::ThreadIndex;

pub(crate) type Request = requests::Request<Client>;
pub(crate) type Arrival = requests::Arrival<Client>;

#[derive(Debug)]
pub(crate) enum Client {
    /// The client of a batch, and its I/O thread.
    Slot(SlotSender, Option<ThreadIndex>),
    /// A blocked client or an operator. The second sender tells the former that it is blocked.
    Channel(oneshot::Sender<Outcome>, Option<oneshot::Sender<()>>),
}

impl Client {
    /// Sends the outcome, which is discarded if the client has disconnected. Returns the waker of a
    /// slot's owner, which the caller must wake, and that owner's thread.
    #[inline(always)]
    pub(crate) fn send(
        self,
        outcome: Outcome,
        now: Instant,
    ) -> Option<(Waker, Option<ThreadIndex>)> {
        match self {
            Self::Slot(slot, thread) => Some((slot.send(outcome, now.into_std())?, thread)),
            Self::Channel(channel, _) => channel.send(outcome).ok().and(None),
        }
    }

    /// Returns whether it has sent all its earlier replies, and waits for this outcome.
    pub(crate) fn is_waiting(&self) -> bool {
        !matches!(self, Self::Slot(slot, _) if !slot.is_awaited())
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> bool {
        match self {
            Self::Slot(slot, _) => slot.is_closed(context.waker()),
            Self::Channel(channel, _) => channel.poll_closed(context).is_ready(),
        }
    }
}

impl requests::Client for Client {
    type Time = Instant;

    #[inline]
    fn is_withdrawn(&self) -> bool {
        matches!(self, Self::Slot(slot, _) if slot.is_withdrawn())
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Slot(slot, _) => slot.is_closed(Waker::noop()),
            Self::Channel(channel, _) => channel.is_closed(),
        }
    }

    #[inline]
    fn place(&self, position: Position, from: Instant) {
        if let Self::Slot(slot, _) = self {
            slot.place(position, from.into_std());
        }
    }

    fn notify_blocked(&mut self) {
        if let Self::Channel(_, blocked) = self {
            blocked.take().into_iter().for_each(|blocked| _ = blocked.send(()));
        }
    }
}

/// Answers a request, and wakes its clients at once.
pub(crate) fn answer(request: &mut Request, outcome: Outcome) {
    let now = Instant::now();
    request.reply(outcome, |client, outcome| {
        client.send(outcome, now).into_iter().for_each(|(waker, _)| waker.wake());
    });
}

/// A request that a worker thread finishes, and the way to the router if it is one of its jobs.
#[derive(Debug)]
pub(crate) struct Responder(
    pub(crate) Box<Request>,
    pub(crate) mpsc::UnboundedSender<(JobId, Outcome)>,
);

impl Responder {
    pub(crate) fn send(mut self, outcome: Outcome) {
        self.0.permit = None;
        match self.0.job() {
            Some(job) => drop(self.1.send((job, outcome))),
            None => answer(&mut self.0, outcome),
        }
    }

    /// Is ready once its clients have disconnected. A job always needs its outcome.
    pub(crate) fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let clients = self.0.clients_mut();
        let is_closed = !clients.is_empty() && clients.iter_mut().all(|it| it.poll_closed(context));
        if is_closed { Poll::Ready(()) } else { Poll::Pending }
    }
}
