//! Command dispatch: rejects a command, queues it in a transaction, runs it as a session command,
//! or adds it to the pipeline batch for the store.
//!
//! Replies must keep request order. So the pending batch is executed before any command that writes
//! its reply directly, depends on earlier commands, or changes how replies are encoded. Where it
//! can, the dispatcher [defers](super::deferred) such a command instead.

use std::io;
use std::time::Duration;

use raftkv_storage::keyspace::command::{self, Flags, Spec};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply, waits};
use raftkv_storage::outcome::Error;
use tokio::time::Instant;

use super::blocking::{self, BlockingCall};
use super::context::Context;
use super::deferred::Kind;
use super::executor::{DirectRequest, Executor};
use super::gate::Gate;
use super::joiner::{self, Joiner};
use super::pipeline::{Batched, Pipeline};
use super::recorder::Recorder;
use super::request::{self, Call};
use super::sink::{REQUEST_COST_BYTES, Sink};
use super::subscription::Verb;
use super::{follower, transaction};
use crate::command_request::Halt;
use crate::metrics::commands::CallStatus;
use crate::metrics::slowlog::Words;
use crate::resp::codec::cross_protocol::is_http_word;
use crate::resp::codec::encode::Protocol;
use crate::resp::commands::outcome::Outcome;
use crate::resp::commands::{self, classify, scripting};
use crate::resp::errors;
use crate::resp::session::Session;

/// Whether the connection stays open after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// Send the pending replies, then close.
    Close,
    /// As `Close`, but the client may still be sending: let it read the error first.
    Malformed,
    /// As `Malformed`, for well-formed input over a size limit: much more of it may follow.
    Oversized,
}

/// The effect of CLIENT REPLY and CLIENT TRACKING on one command.
#[derive(Clone, Copy, Debug)]
struct CallFlags {
    /// Whether the reply is suppressed.
    is_silent: bool,
    /// Whether the command's keys are tracked for client-side caching.
    is_tracked: bool,
}

/// Routes the commands of one connection.
pub(crate) struct Dispatcher<'a> {
    context: Context<'a>,
    session: Session,
    gate: Gate<'a>,
    executor: Executor<'a>,
}

impl<'a> Dispatcher<'a> {
    pub(crate) fn new(context: Context<'a>, mut session: Session) -> Self {
        session.publish_login(context.shared, context.client);
        let gate = Gate::new(context, &mut session);
        let executor = Executor::new(context, session.is_standalone);
        Self { context, session, gate, executor }
    }

    /// Makes this the dispatcher of a direct request.
    pub(super) fn for_direct(mut self, request: DirectRequest) -> Self {
        self.executor.set_direct(request);
        self
    }

    /// Returns the error that has ended a direct request.
    pub(super) fn halt(&self) -> Option<&Halt> {
        self.executor.halt()
    }

    /// Returns when the connection must close, if the client has no login.
    #[inline]
    pub(crate) fn login_deadline(&mut self) -> Option<Instant> {
        self.session.refresh_login(self.context.shared, self.context.client);
        self.session.login.deadline()
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.session.protocol
    }

    /// Returns the memory of queued commands and watched keys.
    pub(crate) fn transaction_bytes(&self) -> usize {
        self.session.transaction.bytes()
    }

    /// Prepares for the requests of one read.
    pub(crate) fn begin_requests(&mut self) {
        self.gate.begin_requests();
        self.executor.begin_requests();
    }

    /// Returns whether the cluster has refused a command of the current pipeline.
    pub(crate) fn is_refusing(&self) -> bool {
        self.executor.failure().is_some()
    }

    /// Lets commands run again after a refusal.
    pub(crate) fn end_pipeline(&mut self) {
        self.executor.end_pipeline();
    }

    /// Updates INFO and CLIENT LIST after the `count` requests of one read.
    pub(crate) fn end_requests(&self, count: u64) {
        self.context.shared.stats.commands_processed.add(count);
        self.context.client.commands.add(count);
        if count > 0 {
            self.session.publish(self.context.client);
        }
    }

    /// Executes the pending batch, and moves all pending replies to the sink.
    pub(crate) fn execute(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
    ) -> impl Future<Output = io::Result<()>> {
        pipeline.execute(self.context, &mut self.session, &mut self.gate, &mut self.executor, sink)
    }

    /// Replies to a request that could not be parsed.
    pub(crate) fn reject(&mut self, pipeline: &mut Pipeline<'_>, error: Reply) {
        let is_silent = self.session.is_silent_next();
        self.queue_reply(pipeline, error, is_silent);
    }

    /// Looks up the command of a request, and routes it.
    pub(crate) async fn dispatch(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        call: &Call<'_>,
    ) -> io::Result<Flow> {
        let Some((name, args)) = call.args.split_first() else { return Ok(Flow::Continue) };
        let spec = command::lookup(name);
        // Only this node checks a session command's permission, which may be revoked during a wait.
        if let Some(spec) = spec.filter(|_| pipeline.may_block())
            && classify::follows_waits(spec, args)
            && !self.joiner(pipeline, spec, call).runs_late()
        {
            self.execute(sink, pipeline).await?;
        }
        if !self.gate.admit(&mut self.session) {
            return Ok(Flow::Malformed);
        }
        let is_silent = self.session.is_silent_next();
        let is_tracked = self.session.caching.tracks_next(spec, &self.session.transaction);
        let flags = CallFlags { is_silent, is_tracked };
        if let Some(spec) = spec {
            return self.route(sink, pipeline, spec, call, flags).await;
        }
        if is_http_word(name) && !self.executor.is_direct() {
            return Ok(Flow::Close);
        }
        self.session.transaction.fail();
        self.queue_reply(pipeline, errors::unknown_command(name, args), is_silent);
        Ok(Flow::Continue)
    }

    async fn route(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        flags: CallFlags,
    ) -> io::Result<Flow> {
        let args = &call.args[1..];
        let CallFlags { is_silent, is_tracked } = flags;
        self.session.last_command = spec;
        let mut checked = classify::check_arity(spec, args);
        if checked.is_ok() && !self.gate.permits(&self.session, spec, args) {
            checked = Box::pin(self.authorize(sink, pipeline, spec, args)).await?;
        }
        if checked.is_ok() {
            checked = request::check(self.context.shared, &self.session, spec, args);
        }
        if checked.is_ok() {
            self.executor.poll_other_threads(spec).await;
        }
        let is_queued = self.session.transaction.queues(spec);
        if checked.is_ok() && (is_queued || spec.is_session()) {
            checked = self.check_level(spec, args).await;
        }
        let reply = if let Err(error) = checked {
            if let Some(resolved) = classify::resolve(spec, args) {
                self.recorder().reject(resolved);
            }
            self.session.transaction.refuse(spec, error)
        } else if is_queued {
            if let Some(error) = self.redirect_of_queued(spec, args) {
                return Box::pin(self.refuse(sink, pipeline, (spec, call), error, is_silent)).await;
            }
            self.session.caching.note_queued(spec, args);
            let max_bytes = self.context.shared.client_limits.request_bytes();
            self.session.transaction.queue(spec, call.args, is_tracked, max_bytes).await
        } else if spec.is_session()
            && self.joiner(pipeline, spec, call).defer_session_call(sink, is_silent).await
        {
            return Ok(Flow::Continue);
        } else if spec.name == "exec" {
            self.execute(sink, pipeline).await?;
            return self.exec(sink, call.words(spec), is_silent).await;
        } else if spec.name == "watch" {
            self.execute(sink, pipeline).await?;
            let session = &mut self.session;
            let reply =
                transaction::watch(self.context, session, &mut self.executor, sink, args).await;
            let duration = self.executor.take_submitted().duration;
            self.finish_local(pipeline, (spec, call), CallStatus::of(&reply), duration);
            reply
        } else if let Some(verb) = Verb::of(spec) {
            if pipeline.has_batch() {
                self.execute(sink, pipeline).await?;
            }
            let started = Instant::now();
            let error = self.subscription_command(sink, pipeline, verb, args).await?;
            let status = error.as_ref().map_or(CallStatus::Done, CallStatus::of);
            self.finish_local(pipeline, (spec, call), status, started.elapsed());
            let Some(error) = error else { return Ok(Flow::Continue) };
            error
        } else if classify::is_session_call(spec, args) {
            return self.session_command(sink, pipeline, spec, call, is_silent).await;
        } else {
            return self.data_command(sink, pipeline, spec, call, flags).await;
        };
        self.queue_reply(pipeline, reply, is_silent);
        Ok(Flow::Continue)
    }

    /// Checks a call against the latest users, which may take a round trip to the leader.
    async fn authorize(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> io::Result<Result<(), Reply>> {
        // Later writes on this node must not overtake a subscription during that round trip.
        let caller = self.session.login.caller().filter(|_| Verb::of(spec).is_some());
        if caller.is_some_and(|it| it.user().authorize(spec, args).is_ok()) {
            pipeline.begin_subscription_change(self.context);
        }
        let checked = self.gate.authorize(&mut self.session, spec, args).await;
        if let Some(error) = checked.as_ref().err().and_then(|it| self.executor.error_behind(it)) {
            self.stop_pipeline(sink, pipeline, &error).await?;
        }
        Ok(checked)
    }

    /// Notes a refusal at dispatch. The commands before it still run, except in a direct request.
    async fn stop_pipeline(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        error: &Error,
    ) -> io::Result<()> {
        if pipeline.has_batch() && !self.executor.is_direct() {
            self.execute(sink, pipeline).await?;
        }
        self.executor.note_refusal(error);
        Ok(())
    }

    /// Answers a command with the cluster's refusal, which also fails an open transaction.
    async fn refuse(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        (spec, call): (&'static Spec, &Call<'_>),
        error: Error,
        is_silent: bool,
    ) -> io::Result<Flow> {
        self.stop_pipeline(sink, pipeline, &error).await?;
        self.session.transaction.fail();
        self.recorder().reject(classify::resolve(spec, &call.args[1..]).unwrap_or(spec));
        let error = self.executor.failure().unwrap_or(error);
        let reply = self.executor.error_reply(&error, call.first_key(spec).slot(pipeline.input()));
        self.queue_reply(pipeline, reply, is_silent);
        Ok(Flow::Continue)
    }

    /// Returns the redirect for a command of a transaction. Redis Cluster sends it in place of
    /// QUEUED, and some clients look for it only there.
    fn redirect_of_queued(&self, spec: &'static Spec, args: &[&[u8]]) -> Option<Error> {
        self.executor.known_refusal().filter(|error| {
            matches!(error, Error::NotLeader { .. })
                && !self.executor.is_direct()
                && !classify::is_session_call(spec, args)
                && !self.serves_as_follower(spec, args)
                // ioredis would resend such a transaction without its WATCH.
                && self.session.transaction.watched() == 0
        })
    }

    fn serves_as_follower(&self, spec: &'static Spec, args: &[&[u8]]) -> bool {
        self.executor.is_serving_follower()
            && follower::serves(self.context, &self.session, spec, args)
    }

    async fn session_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        is_silent: bool,
    ) -> io::Result<Flow> {
        if !classify::is_independent(spec, &call.args[1..]) {
            self.execute(sink, pipeline).await?;
        }
        let Context { shared, client } = self.context;
        let (args, started) = (&call.args[1..], Instant::now());
        if let Some(error) = self.executor.failure().filter(|_| classify::uses_store(spec, args)) {
            return Box::pin(self.refuse(sink, pipeline, (spec, call), error, is_silent)).await;
        }
        let outcome = commands::run(&mut self.session, shared, client, spec, args).await;
        if classify::describes_keys(spec) {
            sink.send_invalidations(self.session.protocol);
        }
        let (reply, is_silent, flow) = match outcome {
            Outcome::Reply(reply) => (reply, is_silent, Flow::Continue),
            Outcome::Always(reply) => (reply, false, Flow::Continue),
            Outcome::NoReply => (Reply::Ok, true, Flow::Continue),
            Outcome::Close(reply) => (reply, is_silent, Flow::Close),
            Outcome::Disconnect => (Reply::Ok, true, Flow::Close),
            Outcome::File { chunks, mark } => {
                Box::pin(sink.send_file(chunks, mark.as_deref())).await?;
                (Reply::Ok, true, Flow::Close)
            }
        };
        self.finish_local(pipeline, (spec, call), CallStatus::of(&reply), started.elapsed());
        if let Some(error) = self.executor.error_behind(&reply) {
            Box::pin(self.stop_pipeline(sink, pipeline, &error)).await?;
        }
        // Building the reply was work, even if it is suppressed.
        sink.maybe_yield(reply.bytes()).await;
        self.queue_reply(pipeline, reply, is_silent);
        Ok(flow)
    }

    async fn data_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        flags @ CallFlags { is_silent, is_tracked }: CallFlags,
    ) -> io::Result<Flow> {
        let Context { shared, client } = self.context;
        let args = &call.args[1..];
        let key = call.first_key(spec);
        let resolved = classify::resolve(spec, args).unwrap_or(spec);
        if self.executor.will_wait_for_leader() && !self.executor.has_key() {
            self.execute(sink, pipeline).await?;
        }
        let refusal = self.executor.leadership_error(sink).await;
        let is_forwarded = refusal.is_some() && follower::forwards(self.context, spec);
        if let Some(error) = refusal.filter(|_| !self.serves_as_follower(spec, args)) {
            return Box::pin(self.refuse(sink, pipeline, (spec, call), error, is_silent)).await;
        }
        // Invalid options cost no log entry, and are reported even without a quorum.
        let mut early = spec.validate(args).err();
        if early.is_none() && (spec.is_scripting() || spec.required_level(args) > FeatureLevel::V1)
        {
            early = self.reply_by_level(spec, args).await;
        }
        if let Some(reply) = early {
            self.finish_local(pipeline, (spec, call), CallStatus::of(&reply), Duration::ZERO);
            self.queue_reply(pipeline, reply, is_silent);
            return Ok(Flow::Continue);
        }
        if let Some(timeout_ms) = spec.block_timeout_ms(args) {
            return self.blocking_command(sink, pipeline, spec, call, timeout_ms, flags).await;
        }
        if spec.is_scripting()
            && self.session.login.caller().is_some_and(|it| !it.user().is_unrestricted())
        {
            // ACL LOG shows the client if the script is denied a call.
            self.session.publish(client);
        }
        let (named, spec) = (spec, spec.in_effect(args));
        let is_alone = spec.is_heavy() || spec.runs_alone(args);
        // SCRIPT KILL must not wait for the script thread, which runs joined batches. And the
        // leader cannot take a heavy command out of a WATCH block.
        let cannot_join = resolved.flags.contains(Flags::ALLOW_BUSY)
            || spec.is_heavy() && self.session.transaction.deferred_watch.is_some();
        let is_joinable = !(is_alone && cannot_join);
        if pipeline.has_batch() {
            let fits = pipeline.is_forwarded() == is_forwarded
                && pipeline.has_capacity(1, call.size(), &shared.options);
            if !fits || is_alone || !pipeline.can_add(spec, args) {
                self.end_batch(sink, pipeline, fits && is_joinable).await?;
            }
        }
        pipeline.set_target(&self.session, is_forwarded);
        pipeline.show(self.context, self.session.db, named, call.args);
        let batched = Batched { spec: resolved, start: call.start, key, is_silent, is_tracked };
        pipeline.add_command(spec, args, batched).await;
        if is_alone {
            self.end_batch(sink, pipeline, is_joinable).await?;
        }
        Ok(Flow::Continue)
    }

    /// Makes the pending batch a step if it may be joined with the next, and otherwise executes it.
    async fn end_batch(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        is_joinable: bool,
    ) -> io::Result<()> {
        if is_joinable && joiner::can_join(&self.executor, pipeline) {
            pipeline.end_batch();
            return Ok(());
        }
        self.execute(sink, pipeline).await
    }

    fn joiner<'j, 'p>(
        &'j mut self,
        pipeline: &'j mut Pipeline<'p>,
        spec: &'static Spec,
        call: &'j Call<'j>,
    ) -> Joiner<'j, 'a, 'p> {
        let Self { context, session, gate, executor } = self;
        Joiner { context: *context, session, gate, executor, pipeline, spec, call }
    }

    async fn blocking_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        timeout_ms: u64,
        CallFlags { is_silent, is_tracked }: CallFlags,
    ) -> io::Result<Flow> {
        let (args, db) = (&call.args[1..], self.session.db);
        let slot = call.first_key(spec).slot(pipeline.input());
        let kind = Kind::Blocking { timeout_ms, is_tracked };
        if self.joiner(pipeline, spec, call).defer_blocking(kind, slot, is_silent) {
            return Ok(Flow::Continue);
        }
        self.execute(sink, pipeline).await?;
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

    async fn exec(
        &mut self,
        sink: &mut impl Sink,
        exec: Words<'_>,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let Self { context, session, gate, executor } = self;
        if let Err(error) = gate.authorize_queue(session, sink).await {
            if let Some(refusal) = executor.error_behind(&error) {
                executor.note_refusal(&refusal);
            }
            session.transaction.discard();
            Recorder(*context).reject(exec.spec);
            return self.send_reply(sink, error, is_silent).await;
        }
        let stays_open =
            transaction::exec(*context, session, executor, sink, exec, is_silent).await?;
        // No message may follow the end of the last subscription.
        if !session.is_subscribed && !session.is_monitor {
            context.client.mailbox.clear();
        }
        context.finish_tracking(session);
        sink.send_pushes(session.protocol).await?;
        Ok(if stays_open { Flow::Continue } else { Flow::Close })
    }

    /// Runs a subscription command and returns its error, if any. CLIENT REPLY does not suppress
    /// confirmations. No batch may be pending.
    async fn subscription_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut Pipeline<'_>,
        verb: Verb,
        args: &[&[u8]],
    ) -> io::Result<Option<Reply>> {
        let Context { shared, client } = self.context;
        pipeline.begin_subscription_change(self.context);
        if let Err(error) = verb.prepare(self.context, &mut self.executor, args).await {
            return Ok(Some(error));
        }
        for name in verb.names(self.context, args) {
            let confirmation = match verb.apply(self.context, &mut self.session, name) {
                Ok(confirmation) => confirmation,
                Err(error) => return Ok(Some(error)),
            };
            // A subscription's messages go between its two confirmations.
            let after = client.mailbox.end().filter(|_| !verb.subscribes);
            pipeline.add_confirmation(&confirmation, after);
            if pipeline.local_bytes() >= shared.options.max_output_bytes {
                self.execute(sink, pipeline).await?;
                pipeline.begin_subscription_change(self.context);
            }
            sink.maybe_yield(confirmation.len() + REQUEST_COST_BYTES).await;
        }
        Ok(None)
    }

    /// Refuses a call that needs a higher feature level. The store would refuse its whole batch.
    async fn check_level(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let required = match classify::selected_database(spec, args) {
            Some(db) if db != DbIndex::ZERO => FeatureLevel::V3,
            _ => spec.required_level(args),
        };
        if required == FeatureLevel::V1 {
            return Ok(());
        }
        self.executor.level_error(required).await.map_or(Ok(()), Err)
    }

    /// Returns the reply to a data command if the feature level alone decides it.
    async fn reply_by_level(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Option<Reply> {
        match scripting::without_libraries(classify::resolve(spec, args)?, args) {
            Some(reply) => self.executor.level_error(FeatureLevel::V3).await.and(Some(reply)),
            None => self.check_level(spec, args).await.err(),
        }
    }

    fn recorder(&self) -> Recorder<'a> {
        Recorder(self.context)
    }

    /// Records a command that has run outside a batch, and shows it to monitors.
    fn finish_local(
        &self,
        pipeline: &mut Pipeline<'_>,
        (spec, call): (&'static Spec, &Call<'_>),
        status: CallStatus,
        duration: Duration,
    ) {
        let resolved = classify::resolve(spec, &call.args[1..]).unwrap_or(spec);
        self.recorder().record(call.words(resolved), status, duration);
        pipeline.show(self.context, self.session.db, spec, call.args);
    }

    fn queue_reply(&self, pipeline: &mut Pipeline<'_>, reply: Reply, is_silent: bool) {
        pipeline.add_reply(self.context, &self.session, reply, is_silent);
    }

    /// Writes a reply directly to the sink. The pipeline must be empty.
    async fn send_reply(
        &self,
        sink: &mut impl Sink,
        reply: Reply,
        is_silent: bool,
    ) -> io::Result<Flow> {
        self.context.shared.stats.note_reply(&reply);
        sink.send_invalidations(self.session.protocol);
        sink.send(reply, self.session.protocol, is_silent).await?;
        self.context.finish_tracking(&self.session);
        sink.send_pushes(self.session.protocol).await?;
        Ok(Flow::Continue)
    }
}
