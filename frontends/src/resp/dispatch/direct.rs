//! Direct calls of the dispatcher, for HTTP requests and for scripts.
//!
//! A request differs from a connection in three ways. Replies are collected instead of encoded. The
//! first batch that fails ends the request. And all commands are present from the start, so batch
//! boundaries do not depend on how input arrives, which an idempotency key relies on.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use raftkv_storage::keyspace::acl::NO_AUTH;
use raftkv_storage::keyspace::command::{Flags, Spec};
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::Error;

use super::collector::Collector;
use super::context::ClientContext;
use super::deferred::MUST_CLOSE;
use super::direct_request::{DirectRequest, HALTED};
use super::dispatcher::{Dispatcher, Flow};
use super::pipeline::PipelineBatch;
use super::relay;
use super::request::Call;
use super::sink::{REQUEST_COST_BYTES, Sink};
use crate::backend::command_request::{CommandOutcome, CommandRequest, Commands, Halt, Purpose};
use crate::login::Login;
use crate::resp::codec::encode::Protocol;
use crate::resp::commands::{self, classify};
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

/// Runs a request, and sends the outcome of each command. Dropping the future cancels it.
pub(crate) async fn run(shared: &ServerState, client: &Arc<Client>, request: CommandRequest) {
    let CommandRequest { commands, purpose, db, key, outcomes, is_standalone, .. } = request;
    let context = ClientContext { shared, client };
    let mut login = Login::resume(request.peer, request.caller);
    login.has_node_token = request.has_node_token;
    let protocol = if request.wants_resp2 { Protocol::Resp2 } else { Protocol::Resp3 };
    let session = Session { login, db, protocol, is_standalone, ..Session::default() };
    let mut runner = Runner {
        context,
        has_key: key.is_some(),
        is_transaction: matches!(purpose, Purpose::Transaction),
        sink: Collector::new(context, outcomes),
        dispatcher: Dispatcher::new(context, session)
            .for_direct(DirectRequest::new(key, request.capacity)),
        pipeline: PipelineBatch::collecting(),
    };
    if shared.backend.services.has_strict_slots && db != DbIndex::ZERO {
        let error = Reply::error("ERR only database 0 exists with --shards or --strict-slots");
        let refused = CommandOutcome::Halted(Halt::Refused(error));
        return runner.finish(1, Some(refused), commands.len()).await;
    }
    runner.dispatcher.begin_requests();
    let (dispatched, last) = runner.dispatch_all(&commands).await;
    runner.dispatcher.end_requests(dispatched as u64, Instant::now());
    match purpose {
        Purpose::Subscription(messages) if last.is_none() && runner.has_subscribed() => {
            runner.sink.report(vec![CommandOutcome::Reply(Reply::Ok)]).await;
            relay::run(context, messages).await;
        }
        _ => runner.finish(dispatched, last, commands.len()).await,
    }
}

/// Runs a session command that a script has called, in a session of its own. The script engine
/// has already authorized and counted it.
pub(crate) async fn run_for_script(
    shared: &ServerState,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Reply {
    if let Err(error) = classify::Command::new(spec, args).check_arity(args) {
        return error;
    }
    if classify::resolve(spec, args).unwrap_or(spec).flags.contains(Flags::NOSCRIPT) {
        return Reply::error("ERR This Redis command is not allowed from script");
    }
    let client = Client::new(0, String::new(), String::new());
    // Like a transaction, a script never waits.
    let mut session = Session { in_exec: Some(1), ..Session::default() };
    commands::run(&mut session, shared, &client, spec, args).await.into_element(shared)
}

struct Runner<'a> {
    context: ClientContext<'a>,
    has_key: bool,
    is_transaction: bool,
    sink: Collector<'a>,
    dispatcher: Dispatcher<'a>,
    pipeline: PipelineBatch,
}

impl Runner<'_> {
    /// Dispatches commands until the request ends. Returns their number, and the outcome of the
    /// last one if it has ended the request without a reply of its own.
    async fn dispatch_all(&mut self, commands: &Commands) -> (usize, Option<CommandOutcome>) {
        for position in 0..commands.len() {
            let ((start, args), input) = (commands.get(position), &commands.input[..]);
            let has_successor = position + 1 < commands.len();
            let Self { dispatcher, sink, pipeline, .. } = self;
            let call = |command| Call { command, args: &args, input, start, has_successor };
            let flow = match classify::Command::find(&args).map(call) {
                Some(call) if dispatcher.try_add(pipeline, &call) => Ok(Flow::Continue),
                Some(call) => dispatcher.dispatch(sink, pipeline, &call).await,
                None => Ok(dispatcher.reject_unknown(pipeline, &args)),
            };
            match flow {
                Ok(Flow::Continue) if self.dispatcher.halt().is_none() => {}
                Ok(Flow::Continue) => return (position + 1, None),
                Err(error) => return (position + 1, self.interrupted_by(&error)),
                Ok(_) if self.dispatcher.login_deadline().is_some() => {
                    return (position + 1, Some(CommandOutcome::Halted(Halt::Refused(NO_AUTH))));
                }
                // A RESP client sees the success of SHUTDOWN as a closed connection.
                Ok(_) => return (position + 1, Some(CommandOutcome::Reply(Reply::Ok))),
            }
            let failure = self.dispatcher.take_failure();
            if let Some(halt) = self.pipeline.last_reply().and_then(|it| self.halt_for(it, failure))
            {
                self.pipeline.remove_last();
                return (position + 1, Some(CommandOutcome::Halted(halt)));
            }
            let is_full =
                self.pipeline.local_bytes() >= self.context.shared.options.max_output_bytes;
            if (is_full || !has_successor)
                && let Err(error) =
                    self.dispatcher.execute(&mut self.sink, &mut self.pipeline, input).await
            {
                return (position + 1, self.interrupted_by(&error));
            }
            self.sink.report_replies().await;
            self.sink.maybe_yield(args.len() + REQUEST_COST_BYTES).await;
        }
        (commands.len(), None)
    }

    /// Returns the outcome of the command at which the pipeline's execution has ended, if it has no
    /// reply: a blocking command whose user was deleted.
    fn interrupted_by(&mut self, error: &io::Error) -> Option<CommandOutcome> {
        // The replies so far are in the sink, and the other commands have not run.
        drop(self.pipeline.abandon());
        (error.kind() == MUST_CLOSE).then_some(CommandOutcome::Halted(Halt::Refused(NO_AUTH)))
    }

    /// Returns the reason if a reply of this node, as opposed to the store's, ends the request.
    fn halt_for(&self, reply: &Reply, failure: Option<Failure>) -> Option<Halt> {
        let Reply::Error(text) = reply else { return None };
        let backend = &self.context.shared.backend;
        match failure {
            Some(Failure::Store(error, _) | Failure::Local(error)) => {
                return Some(Halt::Store(error));
            }
            Some(Failure::Shard(_) | Failure::Locked) => return Some(Halt::Refused(reply.clone())),
            // A redirect to another shard fails only this command, not the rest of the request.
            Some(Failure::Moved(..)) if backend.services.shards.is_none() => {
                let error = errors::refusal(&backend.cluster()).unwrap_or(Error::NoLeader);
                return Some(Halt::Store(error));
            }
            _ => {}
        }
        let is_refusal = match text.split(|byte| *byte == b' ').next()? {
            b"BUSY" | b"LOADING" | b"NOAUTH" => true,
            // A repeat may have the permission, and its batches would then differ from these.
            b"NOPERM" if self.has_key => true,
            b"EXECABORT" => self.is_transaction,
            // After a denied MULTI, the commands would otherwise run one by one.
            _ if self.is_transaction => {
                let text = [b"EXECABORT Transaction discarded because of: ", &text[..]].concat();
                return Some(Halt::Refused(Reply::Error(text.into())));
            }
            _ => false,
        };
        is_refusal.then(|| Halt::Refused(reply.clone()))
    }

    /// Returns whether a subscription command has ended without an error.
    fn has_subscribed(&self) -> bool {
        self.sink.reported() == 0
            && self.dispatcher.halt().is_none()
            && self.context.client.info().is_subscribed()
    }

    /// Reports all remaining commands. A batch that is still pending does not run.
    async fn finish(&mut self, dispatched: usize, last: Option<CommandOutcome>, count: usize) {
        let halt = self.dispatcher.halt();
        let collector = &mut self.sink;
        let collected = collector.take().into_iter().map(Some);
        let outcome = |reply| match (reply, halt) {
            (Some(reply), Some(halt)) if reply == HALTED => CommandOutcome::Halted(halt.clone()),
            (Some(reply), _) => CommandOutcome::Reply(reply),
            (None, _) => CommandOutcome::NotRun,
        };
        let mut rest: Vec<_> = collected.chain(self.pipeline.abandon()).map(outcome).collect();
        rest.extend(last.filter(|_| collector.reported() + rest.len() < dispatched));
        rest.resize_with(count - collector.reported(), || CommandOutcome::NotRun);
        collector.report(rest).await;
    }
}
