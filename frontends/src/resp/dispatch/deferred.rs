//! Deferred commands: EXEC, WATCH, blocking commands and some session commands inside a pipeline.
//!
//! On their own, these wait for the pending batch and then call the store themselves. Deferred,
//! their data commands become a step of the pipeline, and the rest of their work is done when their
//! reply is due. So the commands on both sides of them can share a sync.

use std::io;
use std::time::Instant;

use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::waits::{self, is_nothing};
use raftkv_storage::keyspace::{DbIndex, Reply, sizes};
use raftkv_support::task::out_of_line;

use super::blocking::{self, BlockingCall};
use super::context::ClientContext;
use super::executor::Executor;
use super::gate::Gate;
use super::recorder::Recorder;
use super::sink::Sink;
use super::submitter::Submitter;
use super::transaction;
use crate::resp::commands::{self, classify, info};
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::resp::session::command_queue::CommandQueue;
use crate::services::metrics::commands::CallStatus;
use crate::services::metrics::slowlog::Words;

/// The error that ends a pipeline and its connection, after the replies so far: the client has left
/// during a blocking command, or the node [hangs up](Sink::hang_up).
pub(crate) const MUST_CLOSE: io::ErrorKind = io::ErrorKind::ConnectionAborted;

/// A dispatched command, with the part of the session that later commands may change.
#[derive(Debug)]
pub(super) struct Deferred {
    name: Vec<u8>,
    call: waits::Call,
    db: DbIndex,
    /// The slot of the first key, for a MOVED redirect.
    pub(super) slot: u16,
    is_silent: bool,
    pub(super) kind: DeferredKind,
}

#[derive(Debug)]
pub(super) enum DeferredKind {
    /// `commands` is the number of data commands in the queue.
    Exec {
        queue: CommandQueue,
        commands: usize,
    },
    /// `step` is its position among the steps.
    Watch {
        step: usize,
    },
    Blocking {
        timeout_ms: u64,
        is_tracked: bool,
    },
    /// INFO with the key counts, which its step reads.
    Info,
    Session,
}

/// The parts of a connection that a deferred command uses.
pub(super) struct Replier<'a, 'e, 'g, S> {
    pub(super) context: ClientContext<'a>,
    pub(super) session: &'a mut Session,
    /// Present if the pipeline may block, so that permissions must be checked again.
    pub(super) gate: Option<&'a mut Gate<'g>>,
    pub(super) executor: &'a mut Executor<'e>,
    pub(super) submitter: &'a mut Submitter,
    pub(super) sink: &'a mut S,
}

impl Deferred {
    /// `words` begin with the command's name.
    pub(super) fn new(
        spec: &'static Spec,
        words: &[&[u8]],
        db: DbIndex,
        is_silent: bool,
        kind: DeferredKind,
    ) -> Self {
        let (name, call) = (words[0].to_vec(), waits::Call::new(spec, &words[1..]));
        Self { name, call, db, slot: errors::NO_KEY_SLOT, is_silent, kind }
    }

    /// Returns how many replies of the store belong to the command.
    pub(super) fn store_replies(&self) -> usize {
        match self.kind {
            DeferredKind::Exec { commands, .. } => commands,
            DeferredKind::Watch { .. } | DeferredKind::Blocking { .. } | DeferredKind::Info => 1,
            DeferredKind::Session => 0,
        }
    }

    /// Adds, for each of those commands, whether its keys are tracked.
    pub(super) fn list_tracked(&self, flags: &mut Vec<bool>) {
        match &self.kind {
            DeferredKind::Exec { queue, .. } => {
                flags.extend(transaction::data_commands(queue).map(|queued| queued.is_tracked));
            }
            DeferredKind::Blocking { is_tracked, .. } => flags.push(*is_tracked),
            DeferredKind::Watch { .. } | DeferredKind::Info => flags.push(false),
            DeferredKind::Session => {}
        }
    }

    pub(super) fn may_write(&self) -> bool {
        match &self.kind {
            DeferredKind::Exec { queue, .. } => queue.specs().any(Spec::is_write),
            _ => self.call.spec.is_write(),
        }
    }

    /// Returns whether completing the command may wait for another client or node.
    pub(super) fn may_block(&self) -> bool {
        matches!(self.kind, DeferredKind::Blocking { .. })
            || matches!(self.call.spec.name, "wait" | "waitaof")
    }

    /// Returns the size of the arguments that it holds.
    pub(super) fn bytes(&self) -> usize {
        match &self.kind {
            DeferredKind::Exec { queue, .. } => queue.bytes(),
            _ => self.call.size(),
        }
    }
}

impl<S: Sink> Replier<'_, '_, '_, S> {
    /// Completes a command, and writes its reply. All earlier replies must be in the sink.
    pub(super) async fn reply(mut self, deferred: &Deferred) -> io::Result<()> {
        let (spec, args) = (deferred.call.spec, deferred.call.args());
        let resolved = classify::resolve(spec, &args).unwrap_or(spec);
        let words = Words { spec: resolved, name: &deferred.name, args: &args };
        let db = std::mem::replace(&mut self.session.db, deferred.db);
        let last_command = std::mem::replace(&mut self.session.last_command, spec);
        let reply = match &deferred.kind {
            DeferredKind::Exec { queue, .. } => {
                self.exec(deferred, words, queue).await.map(|()| None)?
            }
            DeferredKind::Watch { step } => Some(self.watch(deferred, words, *step).await),
            DeferredKind::Blocking { timeout_ms, is_tracked } => {
                Some(self.block(deferred, words, *timeout_ms, *is_tracked).await?)
            }
            DeferredKind::Session
                if classify::Command::new(spec, &args).kind == CallKind::Wait
                    && let Some(error) = self.executor.take_error_for_wait() =>
            {
                Recorder(self.context).reject(resolved);
                Some(self.executor.error_reply(&error, deferred.slot))
            }
            DeferredKind::Info | DeferredKind::Session => {
                Some(out_of_line(|| self.run_locally(deferred, words)).await)
            }
        };
        (self.session.db, self.session.last_command) = (db, last_command);
        if let Some(reply) = reply {
            self.context.shared.stats.note_reply(&reply);
            self.sink.send(reply, self.session.protocol, deferred.is_silent).await?;
        }
        // No reservation covers the replies of session commands, so they must not accumulate.
        if self.executor.halt().is_none() {
            self.sink.pass_on().await;
        }
        Ok(())
    }

    async fn exec(
        &mut self,
        deferred: &Deferred,
        words: Words<'_>,
        queue: &CommandQueue,
    ) -> io::Result<()> {
        let Self { context, session, executor, submitter, sink, .. } = self;
        let committed = match submitter.take_many(deferred.store_replies()) {
            Ok(replies) => transaction::check_replies(replies, 0).map(|replies| (queue, replies)),
            Err(error) => {
                Err((executor.error_reply(error, deferred.slot), CallStatus::of_error(error)))
            }
        };
        let (submitted, is_silent) = (submitter.share_submitted(), deferred.is_silent);
        transaction::reply(*context, session, *sink, words, (committed, submitted), is_silent)
            .await
            .map(drop)
    }

    async fn watch(&mut self, deferred: &Deferred, words: Words<'_>, step: usize) -> Reply {
        let Self { context, session, executor, submitter, sink, .. } = self;
        let keys = if submitter.is_open_watch(step) { words.args } else { &[] };
        let reply = match submitter.take() {
            Ok(versions) => {
                transaction::keep_versions(*context, session, *sink, keys, Some(versions)).await
            }
            Err(error) => executor.error_reply(error, deferred.slot),
        };
        let submitted = submitter.share_submitted();
        Recorder(*context).record_shared(deferred.db, words, CallStatus::of(&reply), submitted);
        reply
    }

    /// Takes the reply to the first attempt, if that was joined. Blocks unless it has found data.
    async fn block(
        &mut self,
        deferred: &Deferred,
        words: Words<'_>,
        timeout_ms: u64,
        is_tracked: bool,
    ) -> io::Result<Reply> {
        let Self { context, session, executor, submitter, sink, .. } = self;
        let attempt = if submitter.is_drained() {
            submitter.skip_step();
            None
        } else {
            match submitter.take() {
                Ok(reply) if is_nothing(&reply) => None,
                Ok(reply) => Some((CallStatus::of(&reply), reply)),
                Err(error) => {
                    Some((CallStatus::of_error(error), executor.error_reply(error, deferred.slot)))
                }
            }
        };
        if let Some((status, reply)) = attempt {
            Recorder(*context).record_shared(
                deferred.db,
                words,
                status,
                submitter.share_submitted(),
            );
            return Ok(reply);
        }
        sink.release_replies().await;
        // The wait must not hold back the invalidations for earlier replies.
        context.finish_tracking(session);
        sink.send_invalidations(session.protocol);
        let (call, slot) = (deferred.call.clone(), deferred.slot);
        let call = BlockingCall { words, call, timeout_ms, slot, is_tracked };
        let reply = out_of_line(|| blocking::run(*context, session, executor, *sink, call)).await?;
        sink.send_invalidations(session.protocol);
        // The later commands were dispatched before the wait; see `Executor::poll_other_threads`.
        context.shared.runtimes.poll_others().await;
        reply.ok_or_else(|| MUST_CLOSE.into())
    }

    async fn run_locally(&mut self, deferred: &Deferred, words: Words<'_>) -> Reply {
        let (context @ ClientContext { shared, client }, spec) = (self.context, deferred.call.spec);
        // Without the counts of its step, INFO shows those of this node, as it does on its own.
        let counts =
            matches!(deferred.kind, DeferredKind::Info).then(|| self.submitter.take().ok());
        let counts = counts.flatten().as_ref().and_then(sizes::counted);
        // An open transaction belongs to later commands.
        let transaction = std::mem::take(&mut self.session.transaction);
        let reply = if let Err(failure) = self.authorize(spec, words.args).await {
            Recorder(context).reject(words.spec);
            shared.encode(failure)
        } else {
            let started = Instant::now();
            let reply = match counts {
                Some(counts) => info::with_counts(shared, counts, words.args).await,
                None => commands::run(self.session, shared, client, spec, words.args)
                    .await
                    .into_element(shared),
            };
            let duration = started.elapsed();
            self.executor.note_wait(duration);
            Recorder(context).record(deferred.db, words, CallStatus::of(&reply), duration);
            reply
        };
        self.session.transaction = transaction;
        self.sink.maybe_yield(reply.bytes()).await;
        reply
    }

    /// Checks a session command again, since its permission may have been revoked during a wait.
    async fn authorize(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Failure> {
        let Some(gate) = &mut self.gate else { return Ok(()) };
        self.session.refresh_login(self.context.shared, self.context.client);
        let command = classify::Command::new(spec, args);
        if gate.permits(self.session, &command, args) {
            return Ok(());
        }
        gate.authorize(self.session, &command, args).await
    }
}
