//! Decides whether a command becomes a step of its pipeline, and adds it as a [`Deferred`] command.

use std::time::Duration;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::sizes;

use super::context::ClientContext;
use super::deferred::{Deferred, DeferredKind};
use super::executor::Executor;
use super::gate::Gate;
use super::pipeline::PipelineBatch;
use super::recorder::Recorder;
use super::request::Call;
use super::sink::Sink;
use super::transaction;
use crate::resp::commands::classify;
use crate::resp::errors::Failure;
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::resp::session::command_queue::CommandQueue;
use crate::services::metrics::commands::CallStatus;

/// Returns whether the pipeline may have several steps.
pub(super) fn can_join(executor: &Executor<'_>, pipeline: &PipelineBatch) -> bool {
    executor.can_join() && !pipeline.is_forwarded()
}

/// One call, and the parts of a connection that deferring it changes.
pub(super) struct Joiner<'a, 'c> {
    pub(super) context: ClientContext<'c>,
    pub(super) session: &'a mut Session,
    pub(super) gate: &'a mut Gate<'c>,
    pub(super) executor: &'a Executor<'c>,
    pub(super) pipeline: &'a mut PipelineBatch,
    pub(super) call: &'a Call<'a>,
}

impl Joiner<'_, '_> {
    /// Returns whether the call may be deferred, and has a neighbour to share a sync with.
    fn can_defer(&self) -> bool {
        let Self { context, executor, pipeline, call, .. } = self;
        (call.has_successor || pipeline.has_batch())
            && can_join(executor, pipeline)
            && pipeline.has_capacity(1, call.size(), &context.shared.options)
    }

    /// Returns whether [`Joiner::defer_session_call`] leaves the call to run when its reply is due.
    pub(super) fn runs_late(&self) -> bool {
        let (spec, args) = (self.call.command.spec, &self.call.args[1..]);
        let is_deferrable = if classify::counts_keys(spec, args) {
            // At the end of a pipeline it needs no step.
            self.call.has_successor
        } else {
            classify::is_deferrable(self.session, spec, args)
        };
        is_deferrable
            && self.pipeline.has_batch()
            && !self.session.transaction.queues(self.call.command.kind)
            && self.can_defer()
    }

    /// Defers a session command, if that is possible. Returns whether it has.
    pub(super) async fn defer_session_call(
        mut self,
        sink: &mut impl Sink,
        is_silent: bool,
    ) -> bool {
        let (spec, args) = (self.call.command.spec, &self.call.args[1..]);
        if self.call.command.kind == CallKind::Exec && self.can_defer() {
            return Box::pin(self.defer_exec(sink, is_silent)).await;
        } else if self.call.command.kind == CallKind::Watch && self.can_defer() {
            let built = transaction::watch_batch(self.context, self.session, args);
            let Ok((batch, slot)) = built else { return false };
            let step = self.pipeline.end_batch();
            self.session.transaction.deferred_watch.get_or_insert(step);
            self.add(DeferredKind::Watch { step }, batch, Some(slot), is_silent);
        } else if !self.runs_late() {
            return false;
        } else if classify::counts_keys(spec, args) {
            let mut batch = sizes::count();
            self.session.login.attach_caller(&mut batch);
            self.add(DeferredKind::Info, batch, None, is_silent);
        } else {
            self.add(DeferredKind::Session, Batch::new(), None, is_silent);
        }
        true
    }

    /// Makes a transaction a step, unless it needs a guard: its WATCH must be a step too.
    async fn defer_exec(&mut self, sink: &mut impl Sink, is_silent: bool) -> bool {
        let Self { context, session, gate, pipeline, call, .. } = self;
        let spec = call.command.spec;
        let (options, state) = (&context.shared.options, &session.transaction);
        let watch = state.deferred_watch;
        let is_step = |queue: &CommandQueue| {
            pipeline.has_capacity(queue.len(), queue.bytes(), options)
                && transaction::is_deferrable(session, queue)
                && state.watched() == 0
                && watch.is_none_or(|watch| pipeline.can_bind_from(watch))
                // Only the reply to a data command can tell that a watched key has changed.
                && (watch.is_none() || transaction::data_commands(queue).next().is_some())
        };
        if !state.is_invalid() && !state.commands().is_some_and(is_step) {
            return false;
        }
        let ended = match gate.authorize_queue(session, sink).await {
            Ok(()) => session.transaction.end().inspect_err(|_| {
                Recorder(*context).record(
                    session.db,
                    call.words(spec),
                    CallStatus::Failed,
                    Duration::ZERO,
                );
                pipeline.show(*context, session.db, call);
            }),
            Err(Failure::Command(error)) => {
                session.transaction.discard();
                Recorder(*context).reject(spec);
                Err(error)
            }
            // A store error: do not join. The gate reports it after the earlier commands have run.
            Err(_) => return false,
        };
        match ended {
            Ok((queue, watched)) => {
                let (batch, slot) = transaction::build_batch(session, &queue, &watched).await;
                if let Some(watch) = watch {
                    pipeline.bind_from(watch);
                }
                let kind = DeferredKind::Exec { queue, commands: batch.len() };
                self.add(kind, batch, Some(slot), is_silent);
            }
            Err(error) => pipeline.add_reply(*context, session, error, is_silent),
        }
        true
    }

    /// Makes the first attempt of a blocking command a step, if that is possible.
    pub(super) fn defer_blocking(mut self, kind: DeferredKind, slot: u16, is_silent: bool) -> bool {
        // A wait cannot be part of a WATCH block, whose steps share one entry.
        if !self.can_defer() || self.session.transaction.deferred_watch.is_some() {
            return false;
        }
        let mut batch = Batch::new();
        self.session.login.attach_caller(&mut batch);
        batch.select(self.session.db);
        batch.push(self.call.command.spec, &self.call.args[1..]);
        self.add(kind, batch, Some(slot), is_silent);
        true
    }

    fn add(&mut self, kind: DeferredKind, batch: Batch, slot: Option<u16>, is_silent: bool) {
        let Self { context, session, pipeline, call, .. } = self;
        // Monitors see a transaction only once it has run.
        if !matches!(kind, DeferredKind::Exec { .. }) {
            pipeline.show(*context, session.db, call);
        }
        let mut deferred = Deferred::new(call.command.spec, call.args, session.db, is_silent, kind);
        deferred.slot = slot.unwrap_or(deferred.slot);
        pipeline.add_deferred(deferred, batch);
    }
}
