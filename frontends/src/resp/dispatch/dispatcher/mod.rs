//! Command dispatch: rejects a command, queues it in a transaction, runs it as a session command,
//! or adds it to the pipeline batch for the store.
//!
//! Replies must keep request order. So the pending batch is executed before any command that writes
//! its reply directly, depends on earlier commands, or changes how replies are encoded. Where it
//! can, the dispatcher [defers](super::deferred) such a command instead.

mod admission;
mod cursors;
mod data;
mod proxied;
mod slots;

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use raftkv_proxy::protocol::SET_VERSIONS;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::outcome::Error;
use tokio::time::Instant;

use super::context::ClientContext;
use super::departure::Doubts;
use super::direct_request::DirectRequest;
use super::executor::Executor;
use super::gate::Gate;
use super::joiner::Joiner;
use super::pipeline::PipelineBatch;
use super::recorder::Recorder;
use super::request::Call;
use super::sink::{REQUEST_COST_BYTES, Sink};
use super::subscription::Verb;
use super::{follower, transaction};
use crate::backend::command_request::Halt;
use crate::resp::codec::cross_protocol::is_http_word;
use crate::resp::codec::encode::Protocol;
use crate::resp::commands::classify::Command;
use crate::resp::commands::outcome::Outcome;
use crate::resp::errors::Failure;
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::resp::shared::rediscovery::Referral;
use crate::resp::{commands, errors};
use crate::services::metrics::commands::CallStatus;
use crate::services::metrics::slowlog::Words;

pub(crate) use proxied::Settled;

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
    /// A proxy's client has been killed. The proxy is told at once, and no reply follows.
    Dismissed,
    /// The client is a proxy, and the rest of the input is the frames of a link.
    Link,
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
    context: ClientContext<'a>,
    session: Session,
    gate: Gate<'a>,
    executor: Executor<'a>,
    referral: Referral,
    direct_failure: Option<Box<Failure>>,
    /// The last command whose checks have begun. A panic is reported under its name.
    latest: Option<&'static Spec>,
}

impl<'a> Dispatcher<'a> {
    pub(crate) fn new(context: ClientContext<'a>, mut session: Session) -> Self {
        session.publish_login(context.shared, context.client);
        let gate = Gate::new(context, &mut session);
        let executor = Executor::new(context, session.is_standalone);
        Self {
            context,
            session,
            gate,
            executor,
            referral: Referral::default(),
            direct_failure: None,
            latest: None,
        }
    }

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

    /// Returns the name of the command that is being dispatched, or else of the last one.
    pub(crate) fn latest_command(&self) -> Option<&'static str> {
        self.latest.map(|spec| spec.name)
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
        self.executor.is_refusing()
    }

    pub(crate) fn doubts(&mut self) -> &mut Doubts {
        self.executor.doubts()
    }

    /// Lets commands run again after a refusal.
    pub(crate) fn end_pipeline(&mut self) {
        let is_redirected = !self.session.is_standalone && !self.context.shared.is_standalone();
        if let Some(error) = self.executor.failure().filter(|_| is_redirected) {
            self.referral.end_pipeline(&self.context.shared.backend, self.context.client, &error);
        }
        self.executor.end_pipeline();
    }

    /// Updates INFO and CLIENT LIST after the `count` requests of one read.
    pub(crate) fn end_requests(&self, count: u64, now: std::time::Instant) {
        self.context.shared.stats.commands_processed.add(count);
        self.context.client.commands.add(count);
        if count > 0 {
            self.session.publish_at(self.context.client, now);
        }
    }

    /// Executes the pending batch, and moves all pending replies to the sink.
    pub(crate) fn execute(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        input: &[u8],
    ) -> impl Future<Output = io::Result<()>> {
        pipeline.execute(
            (self.context, input),
            &mut self.session,
            &mut self.gate,
            &mut self.executor,
            sink,
        )
    }

    /// Replies to a request that could not be parsed.
    pub(crate) fn reject(&mut self, pipeline: &mut PipelineBatch, error: Reply) {
        let is_silent = self.session.is_silent_next();
        self.queue_reply(pipeline, error, is_silent);
    }

    /// Replies to a request whose command does not exist.
    pub(crate) fn reject_unknown(&mut self, pipeline: &mut PipelineBatch, words: &[&[u8]]) -> Flow {
        let Some((name, args)) = words.split_first() else { return Flow::Continue };
        self.session.refresh_login(self.context.shared, self.context.client);
        if !self.session.login.admit() {
            return Flow::Malformed;
        }
        if is_http_word(name) && !self.executor.is_direct() {
            return Flow::Close;
        }
        if *name == SET_VERSIONS.as_bytes()
            && self.executor.proxied().is_some_and(|it| it.is_restore)
        {
            self.session.transaction.set_versions(self.session.db, args);
            return Flow::Continue;
        }
        self.session.caching.tracks_next(None, &self.session.transaction);
        self.session.transaction.fail();
        self.reject(pipeline, errors::unknown_command(name, args));
        Flow::Continue
    }

    #[inline]
    fn begin_call(&mut self, command: &Command) -> CallFlags {
        self.session.last_command = command.spec;
        let next = Some((command.spec, command.kind));
        let is_tracked = self.session.caching.tracks_next(next, &self.session.transaction);
        CallFlags { is_silent: self.session.is_silent_next(), is_tracked }
    }

    /// Routes a call, and waits for whatever that needs.
    pub(crate) async fn dispatch(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
    ) -> io::Result<Flow> {
        let (Command { spec, kind, .. }, args) = (call.command, &call.args[1..]);
        self.latest = Some(call.command.resolved);
        // Only this node checks a session command's permission, which may be revoked during a wait.
        if pipeline.may_block() && kind.follows_waits() && !self.joiner(pipeline, call).runs_late()
        {
            self.execute(sink, pipeline, call.input).await?;
        }
        let flags @ CallFlags { is_silent, is_tracked } = self.begin_call(&call.command);
        let is_forwarded = match self.admit(sink, pipeline, call, is_silent).await? {
            ControlFlow::Continue(is_forwarded) => is_forwarded,
            ControlFlow::Break(flow) => return Ok(flow),
        };
        let reply = if self.session.transaction.queues(kind) {
            if let Some(error) = self.redirect_of_queued(call) {
                return Box::pin(self.refuse(sink, pipeline, call, error, is_silent)).await;
            }
            self.session.caching.note_queued(spec, args);
            let max_bytes = self.context.shared.client_limits.request_bytes();
            self.session.transaction.queue(spec, call.args, is_tracked, max_bytes).await
        } else if spec.is_session()
            && self.joiner(pipeline, call).defer_session_call(sink, is_silent).await
        {
            return Ok(Flow::Continue);
        } else if kind == CallKind::Exec {
            self.execute(sink, pipeline, call.input).await?;
            return self.exec(sink, call.words(spec), is_silent).await;
        } else if kind == CallKind::Watch {
            self.execute(sink, pipeline, call.input).await?;
            let session = &mut self.session;
            let watched =
                transaction::watch(self.context, session, &mut self.executor, sink, args).await;
            let reply = watched.unwrap_or_else(|failure| self.encode(failure, call));
            let duration = self.executor.take_submitted().duration;
            self.finish_local(pipeline, call, CallStatus::of(&reply), duration);
            reply
        } else if let Some(verb) = Verb::of(call.command) {
            if pipeline.has_batch() {
                self.execute(sink, pipeline, call.input).await?;
            }
            let started = Instant::now();
            let failure = self.subscription_command(sink, pipeline, verb, call).await?;
            let error = failure.map(|failure| self.encode(failure, call));
            let status = error.as_ref().map_or(CallStatus::Done, CallStatus::of);
            self.finish_local(pipeline, call, status, started.elapsed());
            let Some(error) = error else { return Ok(Flow::Continue) };
            error
        } else if kind != CallKind::Data {
            return self.session_command(sink, pipeline, call, is_silent).await;
        } else {
            return self.data_command(sink, pipeline, call, flags, is_forwarded).await;
        };
        self.queue_reply(pipeline, reply, is_silent);
        Ok(Flow::Continue)
    }

    /// Refuses the rest of the pipeline. Earlier commands still run, except in a direct request.
    async fn stop_pipeline(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        error: &Error,
    ) -> io::Result<()> {
        if pipeline.has_batch() && !self.executor.is_direct() {
            self.execute(sink, pipeline, call.input).await?;
        }
        self.executor.note_refusal(error);
        Ok(())
    }

    /// Answers a command with the cluster's refusal, which also fails an open transaction.
    async fn refuse(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        error: Error,
        is_silent: bool,
    ) -> io::Result<Flow> {
        self.stop_pipeline(sink, pipeline, call, &error).await?;
        self.session.transaction.fail();
        self.recorder().reject(call.command.resolved);
        let error = self.executor.failure().unwrap_or(error);
        let failure = self.executor.fail(&error, call.slot());
        let reply = self.encode(failure, call);
        self.queue_reply(pipeline, reply, is_silent);
        Ok(Flow::Continue)
    }

    /// Takes the failure of a command outside a batch, and returns it as the client must see it. If
    /// the client may resend the command, the rest of the pipeline is refused.
    async fn fail(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        failure: Failure,
    ) -> io::Result<Failure> {
        if let Some(error) = failure.refusal() {
            self.stop_pipeline(sink, pipeline, call, &error).await?;
        }
        if self.executor.is_direct() {
            self.direct_failure = Some(Box::new(failure.clone()));
        }
        let shared = self.context.shared;
        Ok(shared.locate(failure, &shared.backend.cluster()))
    }

    /// Encodes a failure. CLUSTERDOWN becomes a redirect, if the client is due for a [`Referral`].
    fn encode(&mut self, failure: Failure, call: &Call<'_>) -> Reply {
        let ClientContext { shared, client } = self.context;
        match failure.is_outage().then(|| self.referral.target(&shared.backend, client)).flatten() {
            Some(member) => errors::moved(shared.own_slot(call.slot()), &member),
            None => failure.into_reply(&shared.backend.cluster()),
        }
    }

    /// Takes the failure of a direct request's last command, if that has failed outside a batch.
    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.direct_failure.take().map(|failure| *failure)
    }

    /// Returns the redirect for a command of a transaction. Redis Cluster sends it in place of
    /// QUEUED, and some clients look for it only there.
    fn redirect_of_queued(&self, call: &Call<'_>) -> Option<Error> {
        let backend = &self.context.shared.backend;
        self.executor.known_refusal().filter(|error| {
            (matches!(error, Error::NotLeader { .. }) || self.referral.is_due(backend))
                && !self.executor.is_direct()
                && call.command.kind == CallKind::Data
                && !self.serves_as_follower(call)
                // ioredis would resend a redirected transaction without its WATCH.
                && self.session.transaction.watched() == 0
        })
    }

    #[inline(never)]
    fn serves_as_follower(&self, call: &Call<'_>) -> bool {
        let (spec, args) = (call.command.spec, &call.args[1..]);
        if self.executor.failure().is_some_and(|error| self.executor.redirects(&error)) {
            return self.session.transaction.queued().is_none()
                && follower::is_never_redirected(spec, args);
        }
        self.executor.is_serving_follower()
            && follower::serves(self.context, &self.session, spec, args)
    }

    async fn session_command(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let Command { spec, kind, .. } = call.command;
        if !kind.is_independent() {
            self.execute(sink, pipeline, call.input).await?;
        }
        let ClientContext { shared, client } = self.context;
        let (args, started) = (&call.args[1..], Instant::now());
        let refusal = match kind {
            CallKind::Wait => self.executor.take_error_for_wait(),
            CallKind::UsesStore { describes_keys } => self
                .executor
                .failure()
                .filter(|it| !(describes_keys && self.executor.redirects(it))),
            _ => None,
        };
        if let Some(error) = refusal {
            return Box::pin(self.refuse(sink, pipeline, call, error, is_silent)).await;
        }
        let outcome = commands::run(&mut self.session, shared, client, spec, args).await;
        if let CallKind::UsesStore { describes_keys } | CallKind::Other { describes_keys } = kind
            && describes_keys
        {
            sink.send_invalidations(self.session.protocol);
        }
        let (reply, is_silent, flow) = match outcome {
            Outcome::Reply(reply) => (reply, is_silent, Flow::Continue),
            Outcome::Failed(failure) => {
                let failure = Box::pin(self.fail(sink, pipeline, call, failure)).await?;
                (failure.into_reply(&shared.backend.cluster()), is_silent, Flow::Continue)
            }
            Outcome::Large(reply) => {
                self.finish_local(pipeline, call, CallStatus::of(&reply), started.elapsed());
                return Box::pin(self.send_page(sink, reply, is_silent)).await;
            }
            Outcome::Always(reply) => (reply, false, Flow::Continue),
            Outcome::NoReply => (Reply::Ok, true, Flow::Continue),
            Outcome::Close(reply) => (reply, is_silent, Flow::Close),
            Outcome::Disconnect => (Reply::Ok, true, Flow::Close),
            Outcome::File { chunks, mark } => {
                Box::pin(sink.send_file(chunks, mark.as_deref())).await?;
                (Reply::Ok, true, Flow::Close)
            }
        };
        self.finish_local(pipeline, call, CallStatus::of(&reply), started.elapsed());
        // Building the reply was work, even if it is suppressed.
        sink.maybe_yield(reply.bytes()).await;
        self.queue_reply(pipeline, reply, is_silent);
        Ok(flow)
    }

    fn joiner<'j>(
        &'j mut self,
        pipeline: &'j mut PipelineBatch,
        call: &'j Call<'j>,
    ) -> Joiner<'j, 'a> {
        let Self { context, session, gate, executor, .. } = self;
        Joiner { context: *context, session, gate, executor, pipeline, call }
    }

    async fn exec(
        &mut self,
        sink: &mut impl Sink,
        exec: Words<'_>,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let Self { context, session, gate, executor, .. } = self;
        if let Err(failure) = gate.authorize_queue(session, sink).await {
            failure.refusal().iter().for_each(|refusal| executor.note_refusal(refusal));
            let error = context.shared.encode(failure);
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
        pipeline: &mut PipelineBatch,
        verb: Verb,
        call: &Call<'_>,
    ) -> io::Result<Option<Failure>> {
        let (ClientContext { shared, client }, args) = (self.context, &call.args[1..]);
        pipeline.begin_subscription_change(self.context);
        if let Err(error) = verb.prepare(&mut self.executor, args).await {
            return Ok(Some(error));
        }
        for name in verb.names(self.context, args) {
            let confirmation = match verb.apply(self.context, &mut self.session, name) {
                Ok(confirmation) => confirmation,
                Err(error) => return Ok(Some(error.into())),
            };
            // A subscription's messages go between its two confirmations.
            let after = client.mailbox.end().filter(|_| !verb.subscribes);
            pipeline.add_confirmation(&confirmation, after);
            if pipeline.local_bytes() >= shared.options.max_output_bytes {
                self.execute(sink, pipeline, call.input).await?;
                pipeline.begin_subscription_change(self.context);
            }
            sink.maybe_yield(confirmation.len() + REQUEST_COST_BYTES).await;
        }
        Ok(None)
    }

    fn recorder(&self) -> Recorder<'a> {
        Recorder(self.context)
    }

    /// Records a command that has run outside a batch, and shows it to monitors.
    fn finish_local(
        &mut self,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        status: CallStatus,
        duration: Duration,
    ) {
        self.executor.note_wait(duration);
        self.recorder().record(
            self.session.db,
            call.words(call.command.resolved),
            status,
            duration,
        );
        pipeline.show(self.context, self.session.db, call);
    }

    fn queue_reply(&self, pipeline: &mut PipelineBatch, reply: Reply, is_silent: bool) {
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
