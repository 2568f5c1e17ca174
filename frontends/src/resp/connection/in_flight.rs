//! A connection's batches in flight.
//!
//! A batch starts once the store has given the previous one a [`Position`], and the store runs them
//! in that order. If a batch fails, all later ones in flight fail too, so that no command overtakes
//! one that the client will resend.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::task::{self, Poll, ready};
use std::time::Instant;

use raftkv_proxy::protocol::Header;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::outcome::Error;
use raftkv_support::task::out_of_line;
use tokio::time::{sleep, sleep_until};

use super::{Connection, InputBatch, Stop};
use crate::resp::dispatch::departure::{self, LONG_WAIT};
use crate::resp::dispatch::pipeline::Started;
use crate::resp::dispatch::sink::Sink;

/// The most batches in flight. `max_batch_commands` limits their commands in total.
const BATCHES_MAX: usize = 32;

/// The outcome of a batch, and the time at which the store produced it.
type TimedOutcome = (Result<Vec<Reply>, Error>, Instant);

impl Connection<'_> {
    /// Starts the batch being filled, if that needs no wait. Returns whether it has started.
    pub(super) fn start(&mut self, predecessor: Option<Position>) -> bool {
        let Some(part) = self.open.as_mut().filter(|it| it.pipeline.single_batch_len().is_some())
        else {
            return false;
        };
        let (InputBatch { pipeline, slot, uncounted, .. }, now) = (&mut **part, Instant::now());
        let Some(started) = self.dispatcher.try_start(pipeline, slot, predecessor, now) else {
            return false;
        };
        self.dispatcher.end_requests(std::mem::take(uncounted), now);
        self.in_flight.push_back((self.open.take().expect("it has just started"), started));
        true
    }

    /// Waits for the outcome of the oldest batch, and starts further ones meanwhile. Returns `None`
    /// if the wait must go on in [`Connection::watch_departure`].
    pub(super) fn poll_in_flight(
        &mut self,
        context: &mut task::Context<'_>,
    ) -> Poll<Option<TimedOutcome>> {
        let ended = self.in_flight[0].0.slot.poll(context);
        if ended.is_pending() {
            // Returning `Pending` yields to other tasks, so reset the work since the last yield.
            *self.socket.work_bytes() = 0;
            if self.socket.poll_more(context) {
                self.note_input();
            }
            if self.socket.is_at_eof()
                || self.socket.has_stopped_reading() && self.poll_long_wait(context)
            {
                return Poll::Ready(None);
            }
            // Another thread may have killed the client before it sent these requests.
            if self.has_requests() && !self.context.client.is_killed() {
                let _ = self.poll_next_batch(context);
            }
        }
        ended.map(Some)
    }

    /// Returns whether the connection has read nothing for [`LONG_WAIT`], without any outcome.
    #[inline(never)]
    fn poll_long_wait(&mut self, context: &mut task::Context<'_>) -> bool {
        let timer = self.read_ahead_timer.get_or_insert_with(|| Box::pin(sleep(LONG_WAIT)));
        timer.as_mut().poll(context).is_ready()
    }

    /// Waits for the outcome of the oldest batch, and withdraws all writes if the client leaves.
    pub(super) async fn watch_departure(&mut self) -> TimedOutcome {
        let Self { context, socket, in_flight, .. } = self;
        let (oldest, Started { at, .. }) = &in_flight[0];
        let watch = async {
            departure::wait(*context, socket, at.elapsed()).await;
            let writes = in_flight.iter().rev().filter(|(_, it)| it.has_writes || it.has_scripts);
            writes.for_each(|(part, _)| part.slot.withdraw());
            pending().await
        };
        tokio::select! {
            biased;
            outcome = poll_fn(|context| oldest.slot.poll(context)) => outcome,
            never = watch => never,
        }
    }

    /// Dispatches new requests, and starts their batch at the time that the store has asked for. A
    /// batch that cannot start now runs after those in flight have finished.
    #[inline(never)]
    fn poll_next_batch(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        self.dispatch_ready();
        if matches!(self.stop, Stop::More) {
            // Input remains: polling `yield_now` once makes the runtime poll this task again.
            return pin!(tokio::task::yield_now()).poll(context);
        }
        let earlier: usize = self.in_flight.iter().map(|(_, started)| started.commands).sum();
        let commands = self.open.as_ref().and_then(|open| open.pipeline.single_batch_len());
        let fits = !self.has_large_replies
            && commands
                .is_some_and(|it| earlier + it <= self.context.shared.options.max_batch_commands);
        // Start nothing if the next request has to wait: another batch would delay it further.
        if fits && matches!(self.stop, Stop::End) && self.in_flight.len() < BATCHES_MAX {
            let (last, _) = self.in_flight.back().expect("a batch is in flight");
            let (position, from) = ready!(last.slot.poll_position(context));
            if from > Instant::now() {
                ready!(
                    self.timer.insert(Box::pin(sleep_until(from.into()))).as_mut().poll(context)
                );
            }
            self.timer = None;
            self.start(Some(position));
        }
        Poll::Pending
    }

    /// Sends the replies of the oldest batch.
    pub(super) async fn reply(&mut self, mut ended: TimedOutcome) -> io::Result<()> {
        if let Err(error) = ended.0 {
            ended.0 = Err(out_of_line(|| self.covering_error(error)).await);
        }
        let (error, at) = (ended.0.as_ref().err().cloned(), ended.1);
        let input_bytes = self.socket.input().0.len();
        self.read_ahead_timer = None;
        while let Some((mut part, started)) = self.in_flight.pop_front() {
            let held =
                self.dispatcher.accept(&mut part.pipeline, self.socket.input().0, started, ended);
            self.socket.hold_replies(held.or_else(|| self.last_reservation()));
            let is_sent = self.dispatcher.send_ready(&mut part.pipeline, &mut self.socket);
            self.has_large_replies = self.socket.is_full();
            if !is_sent {
                out_of_line(|| self.execute(&mut part.pipeline)).await?;
            }
            self.socket.consume(std::mem::take(&mut part.bytes));
            self.open.get_or_insert(part);
            let Some(error) = &error else { break };
            ended = (Err(error.clone()), at);
        }
        self.socket.hold_replies(self.last_reservation());
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to(1);
            self.timer = None;
            if self.context.client.is_proxied() {
                // The replies share a write with the end of the request.
                self.end_proxied(self.header.map_or(0, Header::commands));
            } else if self.dispatcher.is_refusing() {
                // The end of the refused pipeline must be found before its replies are flushed.
                self.refused.get_or_insert((tokio::time::Instant::now(), input_bytes));
                self.note_input();
                return Ok(());
            }
        }
        if !poll_fn(|context| Poll::Ready(self.socket.try_flush(context))).await {
            out_of_line(|| self.socket.flush()).await?;
        }
        self.socket.shrink();
        Ok(())
    }

    /// Returns the working memory of the newest batch, the only one that can hold any.
    fn last_reservation(&self) -> Option<Reservation> {
        self.in_flight.back()?.1.reservation.clone()
    }

    /// Returns the error to report for all batches in flight, given the oldest one's error. It
    /// becomes `Error::Unknown` if a later batch may have written.
    async fn covering_error(&mut self, mut error: Error) -> Error {
        for (part, started) in self.in_flight.iter().skip(1) {
            let (outcome, _) = poll_fn(|context| part.slot.poll(context)).await;
            if started.has_writes && matches!(outcome, Ok(_) | Err(Error::Unknown)) {
                error = Error::Unknown;
            }
        }
        self.dispatcher.redirect(&mut self.socket, error).await
    }
}
