//! The dispatcher's part of a proxy's request: its ID, the fence, and the notices at its end.

use std::io;
use std::time::{Duration, Instant};

use raftkv_proxy::protocol::{Greeting, Notice};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::{DedupId, NOT_RUN};
use raftkv_storage::outcome::Error;

use super::{Dispatcher, Flow};
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::proxied::ProxiedRequest;
use crate::resp::dispatch::sink::Sink;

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
        if greeting.is_remote {
            self.session.login.restart_as_remote();
            self.session.refresh_login(shared, client);
            self.session.publish_login(shared, client);
        }
        self.executor.set_proxied(greeting);
        sink.put_notice(&Notice::Ready);
        Flow::Attached
    }

    /// Returns the current request of a proxy.
    pub(crate) fn proxied(&mut self) -> &mut ProxiedRequest {
        self.executor.proxied().expect("the connection is a proxy's")
    }

    /// Begins a request of a proxy. Without a login it has no ID, and no command will run.
    pub(crate) fn begin_proxied(&mut self, id: Option<DedupId>, waited_ms: u64) {
        self.session.refresh_login(self.context.shared, self.context.client);
        self.begin_requests();
        self.executor.end_pipeline();
        let user = self.session.login.caller().map(|caller| caller.name());
        let request = self.executor.proxied().expect("the connection is a proxy's");
        request.begin(id.zip(user), waited_ms, self.session.is_open());
    }

    /// Returns whether a command would run by itself, and not be queued or change the session.
    pub(crate) fn runs_in_store(&self, command: Option<Command>) -> bool {
        command.is_some_and(|it| self.is_batched(&it))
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

    /// Sends the recorded replies of data commands, in place of running them.
    pub(crate) async fn send_recorded(
        &mut self,
        sink: &mut impl Sink,
        replies: Vec<Reply>,
    ) -> io::Result<()> {
        self.session.caching.tracks_next(None, &self.session.transaction);
        for reply in replies {
            if !self.session.is_silent_next() {
                sink.put(reply, self.session.protocol);
                sink.make_room().await?;
            }
        }
        Ok(())
    }

    /// Ends a request whose replies are in the sink.
    pub(crate) fn end_proxied(&mut self, sink: &mut impl Sink, answered: usize, is_session: bool) {
        if is_session || self.proxied().was_open {
            let state = self.session.describe(self.context.shared, self.context.client);
            sink.put_notice(&Notice::State(state));
        }
        sink.put_notice(&Notice::End(answered));
    }
}
