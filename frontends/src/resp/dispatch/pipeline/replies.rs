//! Runs a pipeline: submits its batches, and writes its replies in request order.

use std::io;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::outcome::Error;

use super::{Batched, PipelineBatch, ReplySource};
use crate::backend::Slot;
use crate::large;
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::context::ClientContext;
use crate::resp::dispatch::deferred::Replier;
use crate::resp::dispatch::executor::Executor;
use crate::resp::dispatch::follower;
use crate::resp::dispatch::gate::Gate;
use crate::resp::dispatch::proxied::REQUEST_ENDED;
use crate::resp::dispatch::recorder::{Finished, Recorder, Submitted};
use crate::resp::dispatch::reparse::reparse;
use crate::resp::dispatch::request::first_slot;
use crate::resp::dispatch::sink::Sink;
use crate::resp::dispatch::submitter::remainder;
use crate::resp::errors;
use crate::resp::session::Session;
use crate::resp::shared::in_flight::Due;
use crate::resp::shared::tracking::TrackedRequest;
use crate::services::metrics::commands::CallStatus;

/// An idle connection keeps buffer capacity for at most this many commands.
const KEPT_COMMANDS_MAX: usize = 16;

/// The details of a batch that the store is running.
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) at: Instant,
    pub(crate) commands: usize,
    pub(crate) has_writes: bool,
    pub(crate) has_scripts: bool,
    pub(crate) reservation: Option<Reservation>,
    /// See [`Batch::divisible`].
    copy: Option<Box<Batch>>,
}

impl PipelineBatch {
    /// Returns the number of commands, if there is just one batch and no deferred command.
    pub(crate) fn single_batch_len(&self) -> Option<usize> {
        let is_single = self.earlier_commands == 0 && self.subscription_change.is_none();
        Some(self.batch.len()).filter(|commands| is_single && *commands > 0)
    }

    /// Submits the single batch behind a predecessor, if that needs no wait. Its outcome must be
    /// passed to [`PipelineBatch::accept`].
    #[inline]
    pub(in crate::resp::dispatch) fn try_start(
        &mut self,
        executor: &mut Executor<'_>,
        slot: &Slot,
        predecessor: Option<Position>,
        at: Instant,
    ) -> Option<Started> {
        let (commands, batch) = (self.single_batch_len()?, &mut self.batch);
        // Leave a long read to `Executor::submit`, which cancels it if the client disconnects.
        if batch.is_interruptible() {
            return None;
        }
        let reservation = executor.prepare(batch);
        if predecessor.is_some_and(|position| !batch.can_follow(position)) {
            return None;
        }
        // Dispatch has already redirected the commands that a follower must not serve.
        batch.allow_follower_read();
        executor.allow_prefix(batch);
        let (has_writes, copy) = (batch.has_writes(), batch.divisible().map(Box::new));
        let has_scripts = batch.is_speculative();
        batch.follow(predecessor);
        if !executor.try_start(batch, slot, at) {
            batch.follow(None);
            return None;
        }
        (self.deliveries, self.is_forwarded) = (0, false);
        Some(Started { at, commands, has_writes, has_scripts, reservation, copy })
    }

    /// Takes the outcome of a started batch. Returns the working memory that its replies hold.
    #[inline]
    pub(in crate::resp::dispatch) fn accept(
        &mut self,
        (context, session): (ClientContext<'_>, &Session),
        input: &[u8],
        started: Started,
        (outcome, duration): (Result<Vec<Reply>, Error>, Duration),
    ) -> Option<Reservation> {
        let Started { commands, has_writes, reservation, copy, .. } = started;
        if let Ok(replies) = &outcome
            && replies.len() != commands
        {
            self.batch = remainder(copy.map(|batch| *batch), replies.len());
        }
        let held = reservation.inspect(|it| it.hold(outcome.as_deref().unwrap_or_default()));
        let is_read = !has_writes && outcome.is_ok();
        self.submitter.accept(
            session,
            outcome,
            Submitted { duration, is_read, ..Submitted::default() },
        );
        self.record(context, input);
        held.filter(|it| !it.is_empty())
    }

    /// Writes the replies that need no wait. Returns true if that has left the pipeline empty.
    pub(in crate::resp::dispatch) fn send_ready(
        &mut self,
        context: ClientContext<'_>,
        session: &Session,
        sink: &mut impl Sink,
    ) -> bool {
        while !sink.is_full() {
            match self.order.get(self.sent) {
                Some(&ReplySource::Store(Batched { spec, is_silent, .. })) => {
                    let Some(reply) = self.submitter.try_take() else { break };
                    self.send_invalidations(context, session, sink, spec.is_write());
                    context.shared.stats.note_reply(&reply);
                    if is_silent {
                        large::discard(reply)
                    } else {
                        sink.put(reply, session.protocol)
                    }
                }
                Some(ReplySource::Local(length)) => {
                    sink.put_encoded(&self.local[self.sent_bytes..][..*length]);
                    self.sent_bytes += length;
                }
                Some(ReplySource::Unencoded) => {
                    let reply = self.unencoded.as_mut().and_then(|local| local.replies.pop_front());
                    sink.put(reply.expect("it was added"), session.protocol);
                }
                Some(ReplySource::Monitor(line)) => line.show(Recorder(context)),
                Some(ReplySource::Boundary(_)) => {}
                Some(ReplySource::Deferred(_) | ReplySource::Messages(_) | ReplySource::HangUp) => {
                    break;
                }
                None => {
                    self.clear();
                    return true;
                }
            }
            self.sent += 1;
        }
        false
    }

    /// Executes the batches and writes all replies to the sink. Leaves the pipeline empty.
    /// For a direct request it also fails if the batch does. For a proxy's request it fails with
    /// [`REQUEST_ENDED`] if it has used the store.
    pub(in crate::resp::dispatch) async fn execute(
        &mut self,
        (context, input): (ClientContext<'_>, &[u8]),
        session: &mut Session,
        gate: &mut Gate<'_>,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) -> io::Result<()> {
        if let Some(_change) = self.subscription_change.take() {
            Box::pin(context.shared.directory.synced()).await;
        }
        let ends_request = self.uses_store() && executor.proxied().is_some();
        self.end_batch();
        self.submitter
            .load(std::mem::take(&mut self.steps), session.transaction.deferred_watch.take());
        (self.earlier_commands, self.earlier_bytes, self.holds_lines) = (0, 0, false);
        let may_block = std::mem::take(&mut self.may_block);
        let has_deferred = self.order.iter().any(|it| matches!(it, ReplySource::Deferred(_)));
        if ends_request {
            Box::pin(self.answer_prefix((context, input), session, executor, sink)).await?;
        } else if let Some(request) = executor.proxied() {
            request.pipeline_start = request.latest;
        }
        while !self.send_ready(context, session, sink) {
            if sink.is_full() {
                sink.make_room().await?;
            } else if executor.halt().is_some() && !self.submitter.has_failed_commands() {
                // A direct request ends with the request that has failed. Nothing later has run.
                self.clear();
            } else if self.order[self.sent].awaits(&self.submitter) {
                self.submit_next((context, input), session, executor, sink).await;
            } else {
                let gate = may_block.then_some(&mut *gate);
                Box::pin(self.complete_next((context, input), session, gate, executor, sink))
                    .await?;
            }
        }
        let is_done = std::mem::take(&mut self.submitter).is_done() || executor.halt().is_some();
        assert!(is_done, "every batched command must have been replied to");
        sink.release_replies().await;
        if has_deferred {
            session.publish(context.client);
        }
        context.finish_tracking(session);
        sink.send_pushes(session.protocol).await?;
        let has_ended = ends_request || executor.halt().is_some();
        if has_ended { Err(REQUEST_ENDED.into()) } else { Ok(()) }
    }

    /// Submits the next request, and records its commands.
    pub(super) async fn submit_next(
        &mut self,
        (context, input): (ClientContext<'_>, &[u8]),
        session: &Session,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) {
        if session.caching.is_on() {
            executor.track_next(Box::pin(self.tracked_request()).await);
        }
        self.submitter.submit(session, executor, sink).await;
        self.record(context, input);
        self.is_after_write = false;
    }

    /// Writes the reply to a deferred or failed command, or the messages that are due.
    async fn complete_next(
        &mut self,
        (context, input): (ClientContext<'_>, &[u8]),
        session: &mut Session,
        gate: Option<&mut Gate<'_>>,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) -> io::Result<()> {
        let source = std::mem::replace(&mut self.order[self.sent], ReplySource::Local(0));
        self.sent += 1;
        match source {
            ReplySource::Store(batched) => {
                self.send_invalidations(context, session, sink, batched.spec.is_write());
                let reply = match self.submitter.take() {
                    Ok(reply) => reply,
                    Err(error) => {
                        let failed = (&batched, &input[batched.start..], error);
                        reply_to_failed(context, session, executor, sink, failed).await
                    }
                };
                context.shared.stats.note_reply(&reply);
                sink.send(reply, session.protocol, batched.is_silent).await
            }
            ReplySource::Deferred(deferred) => {
                self.send_invalidations(context, session, sink, deferred.may_write());
                let submitter = &mut self.submitter;
                Replier { context, session, gate, executor, submitter, sink }.reply(&deferred).await
            }
            ReplySource::Messages(end) => sink.send_messages(end, session.protocol).await,
            ReplySource::HangUp => {
                sink.hang_up();
                sink.make_room().await
            }
            _ => unreachable!("the other replies need no wait"),
        }
    }

    /// Writes the invalidations that precede the store's reply to a command.
    #[inline]
    fn send_invalidations(
        &mut self,
        context: ClientContext<'_>,
        session: &Session,
        sink: &mut impl Sink,
        is_write: bool,
    ) {
        if std::mem::replace(&mut self.is_after_write, is_write) {
            context.release_invalidations(session, Due::AfterWrite);
        }
        sink.send_invalidations(session.protocol);
    }

    #[inline]
    fn clear(&mut self) {
        self.order.clear();
        if self.order.capacity() > KEPT_COMMANDS_MAX {
            self.order = Vec::new();
        }
        if !self.local.is_empty() {
            self.local = BytesMut::new();
        }
        self.unencoded.as_mut().map(std::mem::take);
        self.submitter.shrink();
        (self.sent, self.sent_bytes, self.is_after_write, self.has_error) = (0, 0, false, false);
    }

    /// Returns the commands of the next request, for client-side caching.
    async fn tracked_request(&self) -> TrackedRequest {
        let (position, submitter) = (self.sent, &self.submitter);
        let batches = submitter.next_batches();
        let (mut flags, count) = (Vec::new(), batches.iter().map(|batch| batch.len()).sum());
        for source in &self.order[position..] {
            if flags.len() >= count {
                break;
            }
            source.list_tracked(&mut flags);
        }
        let (mut flags, mut request) = (flags.into_iter(), TrackedRequest::default());
        for batch in batches {
            request.add_batch(batch, &mut flags).await;
        }
        request
    }

    /// Records the batched commands that the store has just answered or failed.
    fn record(&self, context: ClientContext<'_>, input: &[u8]) {
        let (position, submitter) = (self.sent, &self.submitter);
        let result = submitter.result();
        let answered = result.map_or(usize::MAX, <[Reply]>::len);
        let sources = self.order[position..].iter().scan(0, |next, source| {
            let at = *next;
            *next += source.store_replies();
            (at < answered).then_some((source, at))
        });
        let batched = sources.filter_map(|(source, at)| match source {
            ReplySource::Store(batched) => Some((batched, at)),
            _ => None,
        });
        let count = result.map_or_else(|_| batched.clone().count(), <[Reply]>::len);
        let commands = batched.map(|(batched, at)| Finished {
            spec: batched.spec,
            db: batched.db,
            status: result.map_or_else(CallStatus::of_error, |all| CallStatus::of(&all[at])),
            request: &input[batched.start..],
        });
        Recorder(context).record_batch(submitter.submitted(), count, commands);
    }
}

/// Returns the reply to a command whose batch has failed. A read that must not be redirected runs
/// again, on its own.
async fn reply_to_failed(
    context: ClientContext<'_>,
    session: &Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    (&Batched { spec, db, .. }, request, error): (&Batched, &[u8], &Error),
) -> Reply {
    let (slot, read) = reparse(request, usize::MAX, |words, _| {
        let args = words.get(1..).unwrap_or_default();
        let command = Command::find(words).filter(|command| {
            executor.redirects(error) && follower::is_never_redirected(command.spec, args)
        });
        let read = command.map(|command| {
            let mut batch = Batch::new();
            batch.select(db);
            session.login.attach_caller(&mut batch);
            batch.push(command.spec.in_effect(args), args);
            batch
        });
        (first_slot(spec, args).unwrap_or(errors::NO_KEY_SLOT), read)
    });
    let Some(read) = read else { return executor.error_reply(error, slot) };
    executor.note_refusal(error);
    let result = executor.read_despite_refusal(sink, read).await;
    let reply = result.map(|mut replies| replies.pop().expect("the store must reply to a command"));
    let status = reply.as_ref().map_or_else(CallStatus::of_error, CallStatus::of);
    let finished = std::iter::once(Finished { spec, status, db, request });
    Recorder(context).record_batch(executor.take_submitted(), 1, finished);
    reply.unwrap_or_else(|error| executor.error_reply(&error, slot))
}
