//! Command dispatch: rejects a command, queues it in a transaction, runs it as a session command,
//! or adds it to the pipeline batch for the store.
//!
//! Replies must keep request order. So the pending batch is executed before any command that writes
//! its reply directly, depends on earlier commands, or changes how replies are encoded.

use std::io;

use raftkv_storage::keyspace::command::{self, Spec};
use raftkv_storage::keyspace::{Reply, waits};
use raftkv_storage::outcome::Error;

use super::blocking::{self, BlockingCall};
use super::context::Context;
use super::executor::Executor;
use super::pipeline::{Batched, Pipeline};
use super::request::{Call, check_limits, is_cross_protocol};
use super::socket::{REQUEST_COST_BYTES, Socket};
use super::{scripts, transaction};
use crate::resp::codec::encode::Protocol;
use crate::resp::commands::outcome::Outcome;
use crate::resp::commands::{self, classify};
use crate::resp::session::Session;
use crate::resp::shared::stats::CallStatus;

/// Whether the connection stays open after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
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
pub(super) struct Dispatcher<'a> {
    context: Context<'a>,
    session: Session,
    executor: Executor<'a>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(context: Context<'a>) -> Self {
        Self { context, session: Session::default(), executor: Executor::new(context) }
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.session.protocol
    }

    /// Returns the memory of queued commands and watched keys.
    pub(super) fn transaction_bytes(&self) -> usize {
        self.session.transaction.bytes()
    }

    /// Prepares for the requests of one socket read.
    pub(super) fn begin_requests(&mut self) {
        self.executor.refresh_cluster();
    }

    /// Updates INFO and CLIENT LIST after the `count` requests of one socket read.
    pub(super) fn end_requests(&self, count: u64) {
        self.context.shared.stats.commands_processed.add(count);
        if count > 0 {
            self.session.publish(self.context.client);
        }
    }

    /// Executes the pending batch, and moves all pending replies to the output buffer.
    pub(super) fn execute(
        &mut self,
        socket: &mut Socket<'_>,
        pipeline: &mut Pipeline<'_>,
    ) -> impl Future<Output = io::Result<()>> {
        pipeline.execute(self.context, &self.session, &mut self.executor, socket)
    }

    /// Replies to a request that could not be parsed.
    pub(super) fn reject(&mut self, pipeline: &mut Pipeline<'_>, error: Reply) {
        let is_silent = self.session.is_silent_next();
        self.queue_reply(pipeline, error, is_silent);
    }

    /// Looks up the command of a request, and routes it.
    pub(super) async fn dispatch(
        &mut self,
        socket: &mut Socket<'_>,
        pipeline: &mut Pipeline<'_>,
        call: &Call<'_>,
    ) -> io::Result<Flow> {
        let Some((name, args)) = call.args.split_first() else { return Ok(Flow::Continue) };
        let is_silent = self.session.is_silent_next();
        let spec = command::lookup(name);
        let is_tracked = self.session.caching.tracks_next(spec, &self.session.transaction);
        let flags = CallFlags { is_silent, is_tracked };
        if let Some(spec) = spec {
            return self.route(socket, pipeline, spec, call, flags).await;
        }
        if let Some((spec, words)) = scripts::translate(call.args) {
            let call = Call { args: &words, ranges: None };
            return self.route(socket, pipeline, spec, &call, flags).await;
        }
        if is_cross_protocol(name) {
            return Ok(Flow::Close);
        }
        self.session.transaction.fail();
        self.queue_reply(pipeline, scripts::unknown_script_or_command(name, args), is_silent);
        Ok(Flow::Continue)
    }

    async fn route(
        &mut self,
        socket: &mut Socket<'_>,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        flags: CallFlags,
    ) -> io::Result<Flow> {
        let args = &call.args[1..];
        let CallFlags { is_silent, is_tracked } = flags;
        self.session.last_command = spec;
        let options = &self.context.shared.options;
        let checked =
            classify::check_arity(spec, args).and_then(|()| check_limits(spec, args, options));
        let reply = if let Err(error) = checked {
            if let Some(resolved) = classify::resolve(spec, args) {
                self.executor.count(resolved, CallStatus::Rejected);
            }
            self.session.transaction.refuse(spec, error)
        } else if self.session.transaction.queues(spec) {
            self.session.caching.note_queued(spec, args);
            self.session.transaction.queue(spec, args, is_tracked, options.max_request_bytes).await
        } else if spec.name == "exec" {
            self.execute(socket, pipeline).await?;
            return self.exec(socket, spec, is_silent).await;
        } else if spec.name == "watch" {
            self.execute(socket, pipeline).await?;
            let state = &mut self.session.transaction;
            let reply =
                transaction::watch(self.context, state, &mut self.executor, socket, args).await;
            self.executor.count(spec, CallStatus::of(&reply));
            reply
        } else if classify::is_session_call(spec, args) {
            return self.session_command(socket, pipeline, spec, args, is_silent).await;
        } else {
            return self.data_command(socket, pipeline, spec, call, flags).await;
        };
        self.queue_reply(pipeline, reply, is_silent);
        Ok(Flow::Continue)
    }

    async fn session_command(
        &mut self,
        socket: &mut Socket<'_>,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        args: &[&[u8]],
        is_silent: bool,
    ) -> io::Result<Flow> {
        if !classify::is_independent(spec) {
            self.execute(socket, pipeline).await?;
        }
        let Context { shared, client } = self.context;
        let outcome = commands::run(&mut self.session, shared, client, spec, args).await;
        let (reply, is_silent, flow) = match outcome {
            Outcome::Reply(reply) => (reply, is_silent, Flow::Continue),
            Outcome::Always(reply) => (reply, false, Flow::Continue),
            Outcome::NoReply => (Reply::Ok, true, Flow::Continue),
            Outcome::Close(reply) => (reply, is_silent, Flow::Close),
        };
        // Building the reply was work, even if it is suppressed.
        socket.maybe_yield(reply.bytes()).await;
        self.executor.count(classify::resolve(spec, args).unwrap_or(spec), CallStatus::of(&reply));
        self.queue_reply(pipeline, reply, is_silent);
        Ok(flow)
    }

    async fn data_command(
        &mut self,
        socket: &mut Socket<'_>,
        pipeline: &mut Pipeline<'_>,
        spec: &'static Spec,
        call: &Call<'_>,
        CallFlags { is_silent, is_tracked }: CallFlags,
    ) -> io::Result<Flow> {
        let Context { shared, client } = self.context;
        let args = &call.args[1..];
        let key = call.first_key(spec);
        let resolved = classify::resolve(spec, args).unwrap_or(spec);
        if self.executor.will_wait_for_leader() {
            self.execute(socket, pipeline).await?;
        }
        if let Some(error) = self.executor.leadership_error(socket).await
            && !(matches!(error, Error::NotLeader { .. }) && self.is_follower_read(spec, args))
        {
            self.executor.count(resolved, CallStatus::Rejected);
            let reply = self.executor.error_reply(&error, key.slot(pipeline.input()));
            self.queue_reply(pipeline, reply, is_silent);
            return Ok(Flow::Continue);
        }
        // Invalid options cost no log entry, and are reported even without a quorum.
        if let Err(error) = spec.validate(args) {
            self.executor.count(resolved, CallStatus::Failed);
            self.queue_reply(pipeline, error, is_silent);
            return Ok(Flow::Continue);
        }
        if let Some(timeout_ms) = spec.patience_ms(args) {
            self.execute(socket, pipeline).await?;
            let slot = key.slot(pipeline.input());
            let call = BlockingCall { call: waits::Call::new(spec, args), timeout_ms, slot };
            let reply =
                blocking::run(self.context, &self.session, &mut self.executor, socket, call)
                    .await?;
            let Some(reply) = reply else { return Ok(Flow::Close) };
            return self.send_reply(socket, reply, is_silent).await;
        }
        let spec = spec.in_effect(args);
        let is_alone = spec.is_heavy() || spec.is_alone();
        if pipeline.has_batch() && (is_alone || !pipeline.can_add(spec, args, &shared.options)) {
            self.execute(socket, pipeline).await?;
        }
        // Not earlier: the previous batch could invalidate the keys before this command reads them.
        if is_tracked {
            shared.tracking.track_keys(client.id, spec, args).await;
        }
        pipeline.add_command(spec, args, Batched { spec: resolved, key, is_silent }).await;
        if is_alone {
            self.execute(socket, pipeline).await?;
        }
        Ok(Flow::Continue)
    }

    /// Returns whether a follower may serve a data command: a non-blocking read that the session
    /// allows. WATCH and EXEC never qualify, since a redirected transaction would lose its watches.
    fn is_follower_read(&self, spec: &'static Spec, args: &[&[u8]]) -> bool {
        self.session.allows_follower_reads(spec.keys(args).next().is_some())
            && !spec.in_effect(args).is_write()
            && spec.patience_ms(args).is_none()
    }

    /// EXEC: commits the data commands as one batch, then replies to each queued command in order.
    /// Session commands run when their reply is due, so a HELLO affects only the later replies.
    async fn exec(
        &mut self,
        socket: &mut Socket<'_>,
        exec: &'static Spec,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let Context { shared, client } = self.context;
        let state = &mut self.session.transaction;
        let committed =
            transaction::commit(self.context, state, &mut self.executor, socket, exec).await;
        let (queue, mut replies) = match committed {
            Ok(committed) => committed,
            Err(reply) => return self.send_reply(socket, reply, is_silent).await,
        };
        if !is_silent {
            socket.begin_array(queue.len());
        }
        let mut flow = Flow::Continue;
        self.session.in_exec = Some(queue.len());
        for queued in queue.iter() {
            socket.maybe_yield(REQUEST_COST_BYTES).await;
            let (spec, args) = (queued.spec, queued.args);
            let reply = if classify::is_session_call(spec, &args) {
                let outcome = commands::run(&mut self.session, shared, client, spec, &args).await;
                let reply = match outcome {
                    Outcome::Reply(reply) | Outcome::Always(reply) => reply,
                    // Redis omits the element, which breaks the framing of the array.
                    Outcome::NoReply => Reply::Null,
                    Outcome::Close(reply) => {
                        flow = Flow::Close;
                        reply
                    }
                };
                socket.maybe_yield(reply.bytes()).await;
                reply
            } else {
                replies.next().unwrap_or(Reply::Null)
            };
            let resolved = classify::resolve(spec, &args).unwrap_or(spec);
            self.executor.count(resolved, CallStatus::of(&reply));
            shared.stats.note_reply(&reply);
            socket.send(reply, self.session.protocol, is_silent).await?;
        }
        self.session.in_exec = None;
        self.session.caching.end_transaction();
        socket.append_pushes(self.session.protocol);
        Ok(flow)
    }

    /// Adds a reply behind those that the pipeline is still waiting for.
    fn queue_reply(&self, pipeline: &mut Pipeline<'_>, reply: Reply, is_silent: bool) {
        self.context.shared.stats.note_reply(&reply);
        if !is_silent {
            pipeline.add_reply(reply, self.session.protocol);
        }
    }

    /// Writes a reply directly to the output buffer. The pipeline must be empty.
    async fn send_reply(
        &self,
        socket: &mut Socket<'_>,
        reply: Reply,
        is_silent: bool,
    ) -> io::Result<Flow> {
        self.context.shared.stats.note_reply(&reply);
        socket.send(reply, self.session.protocol, is_silent).await?;
        socket.append_pushes(self.session.protocol);
        Ok(Flow::Continue)
    }
}
