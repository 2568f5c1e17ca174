//! Data commands: adds them to the pipeline's batch, and starts that batch.

use std::io;
use std::time::Instant;

use raftkv_storage::keyspace::command::{Flags, Pieces, Position, Spec};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::keyspace::{Reply, waits};
use raftkv_storage::outcome::Error;

use super::admission::SlowCheck;
use super::{CallFlags, Dispatcher, Flow};
use crate::backend::Slot;
use crate::large;
use crate::resp::dispatch::blocking::{self, BlockingCall};
use crate::resp::dispatch::deferred::DeferredKind;
use crate::resp::dispatch::joiner;
use crate::resp::dispatch::pipeline::{Batched, PipelineBatch, Started};
use crate::resp::dispatch::request::Call;
use crate::resp::dispatch::sink::Sink;
use crate::resp::shared::cursors::Paging;

/// Where an admitted data command runs.
enum Placement {
    /// Outside the batch, with this timeout in milliseconds.
    Blocking(u64),
    /// Outside the batch, because it opens a cursor.
    Cursor(Paging),
    Batch(BatchPlace),
}

/// How a command goes into a batch.
struct BatchPlace {
    /// The spec for the call's arguments.
    spec: &'static Spec,
    bytes: usize,
    /// Whether it needs a batch of its own.
    is_alone: bool,
    /// Whether the pending batch must end first.
    ends_batch: bool,
}

impl Dispatcher<'_> {
    /// Adds a data command to the batch, if that needs no wait. Otherwise returns false, and leaves
    /// the call to [`Dispatcher::dispatch`].
    #[inline]
    pub(crate) fn try_add(&mut self, pipeline: &mut PipelineBatch, call: &Call<'_>) -> bool {
        self.latest = Some(call.command.resolved);
        let mut is_forwarded = false;
        if self.is_batched(&call.command)
            && self.check(call, SlowCheck::Start, true, &mut is_forwarded).is_ok()
            && let Placement::Batch(place) = self.place(pipeline, call, is_forwarded)
            && let BatchPlace { spec, bytes, is_alone: false, ends_batch: false } = place
            && bytes <= Pieces::BYTES
        {
            let flags = self.begin_call(&call.command);
            let batched = self.announce(pipeline, call, flags, is_forwarded);
            pipeline.add_command(spec, &call.args[1..], batched, bytes);
            return true;
        }
        false
    }

    /// Runs an admitted data command. Unlike [`Dispatcher::try_add`], it may wait.
    pub(super) async fn data_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        flags: CallFlags,
        is_forwarded: bool,
    ) -> io::Result<Flow> {
        let placement = self.place(pipeline, call, is_forwarded);
        let BatchPlace { spec, bytes, is_alone, ends_batch } = match placement {
            Placement::Blocking(timeout_ms) => {
                return self.blocking_command(sink, pipeline, call, timeout_ms, flags).await;
            }
            Placement::Cursor(paging) => {
                let opened = self.open_cursor(sink, pipeline, call, paging, flags.is_silent);
                return Box::pin(opened).await;
            }
            Placement::Batch(place) => place,
        };
        // SCRIPT KILL must not wait for the script thread, which runs joined batches. And the
        // leader cannot take a heavy command out of a WATCH block.
        let cannot_join = call.command.resolved.flags.contains(Flags::ALLOW_BUSY)
            || spec.is_heavy() && self.session.transaction.deferred_watch.is_some();
        let is_joinable = !(is_alone && cannot_join);
        if ends_batch {
            let fits = self.fits(pipeline, bytes, is_forwarded);
            self.end_batch(sink, pipeline, call, fits && is_joinable).await?;
        }
        let batched = self.announce(pipeline, call, flags, is_forwarded);
        if let Some(pieces) = pipeline.add_command(spec, &call.args[1..], batched, bytes) {
            large::push(pieces).await;
        }
        if is_alone {
            self.end_batch(sink, pipeline, call, is_joinable).await?;
        }
        Ok(Flow::Continue)
    }

    /// Decides where an admitted data command runs, for both paths.
    #[inline(always)]
    fn place(&self, pipeline: &PipelineBatch, call: &Call<'_>, is_forwarded: bool) -> Placement {
        let (spec, args) = (call.command.spec, &call.args[1..]);
        if let Some(timeout_ms) = spec.block_timeout_ms(args) {
            return Placement::Blocking(timeout_ms);
        }
        if let Some(options) = spec.cursor_options(args) {
            return Placement::Cursor(Paging::default().with(options));
        }
        let (spec, bytes) = (spec.in_effect(args), call.size());
        let is_watching = || self.session.transaction.deferred_watch.is_some();
        let is_alone = spec.is_heavy() && (spec.is_always_heavy() || is_watching())
            || spec.is_alone() && spec.runs_alone(args);
        let ends_batch = pipeline.has_batch()
            && (is_alone
                || !self.fits(pipeline, bytes, is_forwarded)
                || !pipeline.can_add(spec, args));
        Placement::Batch(BatchPlace { spec, bytes, is_alone, ends_batch })
    }

    #[inline]
    fn fits(&self, pipeline: &PipelineBatch, bytes: usize, is_forwarded: bool) -> bool {
        pipeline.is_forwarded() == is_forwarded
            && pipeline.has_capacity(1, bytes, &self.context.shared.options)
    }

    /// Prepares the batch for a command, and shows the command to MONITOR clients.
    #[inline]
    fn announce(
        &self,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        CallFlags { is_silent, is_tracked }: CallFlags,
        is_forwarded: bool,
    ) -> Batched {
        let Self { context, session, .. } = self;
        if call.command.spec.is_scripting()
            && session.login.caller().is_some_and(|it| !it.user().is_unrestricted())
        {
            // Update the client's details, which ACL LOG shows if the script is denied a call.
            session.publish(context.client);
        }
        pipeline.set_target(session, is_forwarded);
        if !self.executor.is_direct() {
            pipeline.encode_reads_in(session.protocol);
        }
        pipeline.show(*context, session.db, call);
        let spec = call.command.resolved;
        Batched { spec, start: call.start, db: session.db, is_silent, is_tracked }
    }

    /// Queues the pending batch to be joined with the next if allowed, or else executes it.
    async fn end_batch(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        is_joinable: bool,
    ) -> io::Result<()> {
        if is_joinable && joiner::can_join(&self.executor, pipeline) {
            pipeline.end_batch();
            return Ok(());
        }
        self.execute(sink, pipeline, call.input).await
    }

    async fn blocking_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        timeout_ms: u64,
        CallFlags { is_silent, is_tracked }: CallFlags,
    ) -> io::Result<Flow> {
        let (spec, args, db) = (call.command.spec, &call.args[1..], self.session.db);
        let slot = call.slot();
        let kind = DeferredKind::Blocking { timeout_ms, is_tracked };
        if self.joiner(pipeline, call).defer_blocking(kind, slot, is_silent) {
            return Ok(Flow::Continue);
        }
        self.execute(sink, pipeline, call.input).await?;
        let (words, call) = (call.words(spec), waits::Call::new(spec, args));
        self.recorder().show(db, words);
        let call = BlockingCall { words, call, timeout_ms, slot, is_tracked };
        let Self { context, session, executor, .. } = self;
        let reply = blocking::run(*context, session, executor, sink, call).await?;
        let Some(reply) = reply else { return Ok(Flow::Close) };
        let flow = self.send_reply(sink, reply, is_silent).await;
        sink.release_replies().await;
        flow
    }
}

/// Batches that run while the connection goes on reading.
impl Dispatcher<'_> {
    /// See [`PipelineBatch::try_start`]. Not for a tracking or subscribed client: its push messages
    /// can be ordered relative to the replies of only one batch at a time.
    #[inline]
    pub(crate) fn try_start(
        &mut self,
        pipeline: &mut PipelineBatch,
        slot: &Slot,
        predecessor: Option<Position>,
        now: Instant,
    ) -> Option<Started> {
        if self.session.caching.is_on() || self.session.is_subscribed {
            return None;
        }
        // A client with many watched keys cannot move, so this node must retry for it.
        if self.executor.leaves_retries_to_proxy() && self.session.transaction.watched() == 0 {
            pipeline.keep_reads_local();
        }
        pipeline.try_start(&mut self.executor, slot, predecessor, now)
    }

    /// See [`PipelineBatch::accept`].
    #[inline]
    pub(crate) fn accept(
        &mut self,
        pipeline: &mut PipelineBatch,
        input: &[u8],
        started: Started,
        (outcome, ended): (Result<Vec<Reply>, Error>, Instant),
    ) -> Option<Reservation> {
        let duration = ended.duration_since(started.at);
        self.executor.note_answer(&outcome, duration, started.has_scripts);
        pipeline.accept((self.context, &self.session), input, started, (outcome, duration))
    }

    /// See [`PipelineBatch::send_ready`].
    #[inline]
    pub(crate) fn send_ready(&self, pipeline: &mut PipelineBatch, sink: &mut impl Sink) -> bool {
        pipeline.send_ready(self.context, &self.session, sink)
    }

    /// Turns the lack of a leader into a redirect, if one is elected in time.
    pub(crate) async fn redirect(&mut self, sink: &mut impl Sink, error: Error) -> Error {
        let Err(error) = self
            .executor
            .redirect_after_election::<std::convert::Infallible>(sink, Err(error))
            .await;
        error
    }
}
