//! Data commands that open a cursor: runs them outside the pipeline's batch, and sends their pages.

use std::io;
use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use tokio::time::Instant;

use super::{Dispatcher, Flow};
use crate::resp::dispatch::pipeline::PipelineBatch;
use crate::resp::dispatch::request::Call;
use crate::resp::dispatch::sink::Sink;
use crate::resp::shared::cursors::Paging;
use crate::services::metrics::commands::CallStatus;

impl Dispatcher<'_> {
    /// Runs a call after all earlier ones, in a batch that only reads, and so is not logged.
    pub(super) async fn open_cursor(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        paging: Paging,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let (spec, args) = (call.command.spec, &call.args[1..]);
        // Capture the caller as authorized now. The store checks again if the users change.
        let owner = self.session.cursor_owner(args[0]);
        self.execute(sink, pipeline, call.input).await?;
        let owner = match owner {
            Ok(owner) => owner,
            Err(error) => return self.send_reply(sink, error, is_silent).await,
        };
        let mut batch = Batch::new();
        batch.set_caller(Arc::clone(&owner.caller));
        batch.select(owner.db);
        batch.push(spec, args);
        // Cluster clients send FT.CURSOR to the node that they asked first, even after a redirect.
        batch.set_forwardable();
        batch.allow_follower_read();
        let started = Instant::now();
        let (status, reply) = match self.executor.submit(sink, batch).await {
            Ok(mut replies) => {
                self.session.login.note_replies(&replies);
                let all = replies.pop().expect("the store must reply to each command");
                let shared = self.context.shared;
                let command = (spec, shared.access.indexes());
                let page =
                    shared.cursors.open(owner, command, all, paging, self.session.protocol).await;
                let reply = page.unwrap_or_else(|error| error);
                (CallStatus::of(&reply), reply)
            }
            Err(error) => {
                (CallStatus::of_error(&error), self.executor.error_reply(&error, call.slot()))
            }
        };
        self.executor.take_submitted();
        self.finish_local(pipeline, call, status, started.elapsed());
        self.send_page(sink, reply, is_silent).await
    }

    /// Writes a reply that holds working memory until it is sent. The pipeline must be empty.
    pub(super) async fn send_page(
        &self,
        sink: &mut impl Sink,
        page: Reply,
        is_silent: bool,
    ) -> io::Result<Flow> {
        let reservation = self.context.new_reservation();
        let held = reservation.inspect(|it| it.hold(std::slice::from_ref(&page)));
        sink.hold_replies(held.filter(|it| !it.is_empty()));
        sink.maybe_yield(page.bytes()).await;
        let flow = self.send_reply(sink, page, is_silent).await;
        sink.release_replies().await;
        flow
    }
}
