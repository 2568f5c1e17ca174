//! The dispatcher's part of a proxy's request: its ID, the fence, the commands that it takes, and
//! the notices at its end.

use std::time::{Duration, Instant};

use raftkv_proxy::protocol::{Greeting, Header, Notice};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::NOT_RUN;
use raftkv_storage::outcome::Error;

use super::{Dispatcher, Flow};
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::pipeline::PipelineBatch;
use crate::resp::dispatch::proxied::{Boundary, ProxiedRequest};
use crate::resp::dispatch::sink::Sink;
use crate::resp::session::call_kind::CallKind;

/// A fence that ends as unknown within this time has not timed out: its record or replies are lost.
const QUICK_ANSWER: Duration = Duration::from_secs(2);

/// The outcome of a request that a proxy has sent to another node.
pub(crate) enum Settled {
    NotRun,
    /// The store's replies to it.
    Done(Vec<Reply>),
    /// This node cannot tell now. Another may.
    Unavailable,
    /// No node can tell.
    Lost,
}

impl Dispatcher<'_> {
    /// Makes this connection a proxy's, which is served as in forward mode.
    pub(crate) fn attach(&mut self, greeting: Greeting, sink: &mut impl Sink) -> Flow {
        let (shared, client) = (self.context.shared, self.context.client);
        let can_serve = shared.backend.services.shards.is_none()
            && greeting.cluster == shared.backend.cluster().cluster;
        // A connection without a cluster only probes. It cannot write, because it gets no ID.
        if greeting.cluster.is_some() && !can_serve {
            return Flow::Close;
        }
        client.set_proxied(greeting.shows_cluster);
        self.session.is_standalone = true;
        self.session.login.set_proxy_secret(greeting.secret);
        if greeting.is_remote {
            self.session.login.restart_as_remote();
            self.session.refresh_login(shared, client);
            self.session.publish_login(shared, client);
        }
        self.executor.set_proxied(greeting);
        sink.put_notice(&Notice::Ready);
        Flow::Continue
    }

    /// Returns the current request of a proxy.
    pub(crate) fn proxied(&mut self) -> &mut ProxiedRequest {
        self.executor.proxied().expect("the connection is a proxy's")
    }

    /// Begins a request of a proxy. Without a login it has no ID, and no command will run. Returns
    /// how many of its commands may be dispatched.
    pub(crate) fn begin_proxied(&mut self, header: Header) -> usize {
        let shared = self.context.shared;
        self.session.refresh_login(shared, self.context.client);
        self.session.login.is_restoring = matches!(header, Header::Restore { .. });
        self.begin_requests();
        self.executor.end_pipeline();
        let request = self.executor.proxied().expect("the connection is a proxy's");
        request.begin(header.id(), &self.session);
        match header {
            Header::Restore { commands, .. } => {
                (request.is_restore, request.has_session_command) = (true, true);
                return commands;
            }
            Header::Run { waited_ms, .. } => request.waited_ms = waited_ms,
            Header::Probe | Header::Settle { .. } => {}
        }
        // CLIENT CACHING and CLIENT REPLY SKIP apply to one command, which must be answered.
        let is_single = request.was_open && self.session.transaction.queued().is_none();
        header.commands().min(if is_single { 1 } else { usize::MAX })
    }

    /// Returns whether the request takes a command that the fast path has not batched, after
    /// `earlier` others. If not, the request ends before that command.
    pub(crate) fn takes_proxied(
        &mut self,
        pipeline: &PipelineBatch,
        words: &[&[u8]],
        earlier: usize,
    ) -> bool {
        let command = Command::find(words);
        let is_data = command.is_some_and(|it| self.is_batched(&it));
        let transaction = &self.session.transaction;
        let may_wait = command.is_some_and(|Command { spec, kind, .. }| {
            let args = &words[1..];
            let blocks = || spec.accepts(args.len()) && spec.block_timeout_ms(args).is_some();
            !transaction.queues(kind) && (kind == CallKind::Wait || is_data && blocks())
        });
        let request = self.executor.proxied().expect("the connection is a proxy's");
        let is_taken = if request.is_restore || earlier == 0 {
            true
        } else if pipeline.uses_store() {
            // A rewind could not bring back the watched keys that the command may drop.
            is_data || transaction.watched() == 0 && !transaction.has_failed()
        } else {
            // The proxy would hold the earlier replies during the wait.
            !may_wait
        };
        request.has_ended |= !is_taken;
        request.has_session_command |= is_taken && !is_data;
        // The reply would change if a settled write had run before it.
        let shows_data =
            command.is_some_and(|it| it.kind.shows_data() && !transaction.queues(it.kind));
        request.has_ended |= shows_data && !pipeline.uses_store() && !request.is_restore;
        is_taken
    }

    /// Returns whether the fast path may add data commands to the request.
    pub(crate) fn batches_proxied(&mut self) -> bool {
        let request = self.proxied();
        !request.has_ended && !request.is_restore
    }

    /// Marks the place after the request's first `commands`, the last of which took the slow path.
    pub(crate) fn mark_proxied(&mut self, pipeline: &mut PipelineBatch, commands: usize) {
        let Some(request) = self.executor.proxied().filter(|it| !it.is_restore) else { return };
        request.latest = Boundary::new(commands, &self.session);
        pipeline.add_boundary(request.latest);
        // The node that settles the request may accept a command that this one has refused, and
        // would then give it the recorded reply of a later one.
        let may_be_refused =
            matches!(self.session.last_command.name, "exec" | "watch") && !pipeline.uses_store();
        request.has_ended |= pipeline.has_error() || may_be_refused;
    }

    /// Fences the request that has just begun, and returns its outcome.
    pub(crate) async fn settle(&mut self) -> Settled {
        // Without a login there is no ID, although the earlier attempt may have had one.
        let Some(id) = self.proxied().id() else { return Settled::Lost };
        let (mut fence, started) = (Batch::fence(id), Instant::now());
        fence.set_forwardable();
        let (store, client) = (&self.context.shared.backend.store, self.context.client);
        match store.execute(fence).await {
            Ok(replies) if replies == [NOT_RUN] => Settled::NotRun,
            Ok(replies) => Settled::Done(replies),
            Err(Error::Unknown) if started.elapsed() < QUICK_ANSWER && !client.is_stopping() => {
                Settled::Lost
            }
            Err(_) => Settled::Unavailable,
        }
    }

    /// Returns whether the request may have changed the session.
    pub(crate) fn has_changed_session(&mut self) -> bool {
        let request = self.proxied();
        request.has_session_command || request.was_open
    }

    /// Ends a request whose replies are in the sink.
    pub(crate) fn end_proxied(&mut self, sink: &mut impl Sink, dispatched: usize) {
        let answered = self.proxied().answered.unwrap_or(dispatched);
        if self.has_changed_session() {
            let state = self.session.describe(self.context.shared, self.context.client);
            sink.put_notice(&Notice::State(state));
        }
        sink.put_notice(&Notice::End(answered));
    }
}
