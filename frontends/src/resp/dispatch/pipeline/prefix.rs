//! Cuts the pipeline of a [proxy's request](crate::resp::dispatch::proxied) to the commands that
//! one request to the store has answered.
//!
//! ```text
//! commands   SET a 1 · SELECT 2 · MULTI INCR n EXEC · BLPOP jobs 0 · SET b 1
//! replies    OK                   1                   nothing
//! answered   ─────────────────────────────────────┘
//! ```

use std::io;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::waits::is_nothing;

use super::{PipelineBatch, ReplySource};
use crate::resp::dispatch::context::ClientContext;
use crate::resp::dispatch::deferred::{DeferredKind, MUST_CLOSE};
use crate::resp::dispatch::executor::Executor;
use crate::resp::dispatch::proxied::Boundary;
use crate::resp::dispatch::recorder::Submitted;
use crate::resp::dispatch::sink::Sink;
use crate::resp::session::Session;

impl PipelineBatch {
    /// Returns whether executing the pipeline needs the store.
    pub(crate) fn uses_store(&self) -> bool {
        !self.batch.is_empty() || !self.steps.is_empty()
    }

    pub(in crate::resp::dispatch) fn has_error(&self) -> bool {
        self.has_error
    }

    pub(in crate::resp::dispatch) fn add_boundary(&mut self, boundary: Boundary) {
        self.order.push(ReplySource::Boundary(boundary));
    }

    /// See [`Batch::keep_reads_local`](raftkv_storage::keyspace::command::Batch::keep_reads_local).
    pub(in crate::resp::dispatch) fn keep_reads_local(&mut self) {
        self.batch.keep_reads_local();
    }

    /// Makes the request's one use of the store, unless that has happened or is recorded. Then
    /// drops the commands that have no reply, and undoes their dispatch.
    pub(super) async fn answer_prefix(
        &mut self,
        (context, input): (ClientContext<'_>, &[u8]),
        session: &mut Session,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) -> io::Result<()> {
        let request = executor.proxied().expect("the connection is a proxy's");
        let start = match self.sent {
            0 => request.pipeline_start,
            // A started batch holds nothing but data commands, and some of its replies are sent.
            sent => request.pipeline_start.after_data(sent),
        };
        if let Some(replies) = request.recorded.take() {
            self.submitter.accept(session, Ok(replies), Submitted::default());
            request.has_submitted = true;
        }
        let blocks = !request.has_submitted && self.submitter.keep_lone_attempt();
        if !request.has_submitted && !blocks {
            self.submit_next((context, input), session, executor, sink).await;
        }
        let replies = if blocks { Some(&[Reply::Ok][..]) } else { self.submitter.result().ok() };
        let Some((sources, end, unused)) = self.find_end(start, replies) else {
            // The request was settled, and this node has refused one of its recorded commands.
            sink.hang_up();
            return Err(MUST_CLOSE.into());
        };
        self.order.truncate(self.sent + sources);
        if !blocks {
            self.submitter.end_early(unused);
        }
        end.rewind(session);
        let request = executor.proxied().expect("the connection is a proxy's");
        (request.answered, request.has_ended) = (Some(end.commands), true);
        Ok(())
    }

    /// Finds the last boundary that the store's `replies` cover; an error covers all commands.
    /// Returns the number of unsent sources before it, and the number of replies that are not
    /// for the client. Returns `None` if the replies do not end at a boundary.
    fn find_end(
        &self,
        start: Boundary,
        replies: Option<&[Reply]>,
    ) -> Option<(usize, Boundary, usize)> {
        let (mut current, mut end, mut used) = (start, (0, start, 0), 0);
        let mut expected = replies.map(<[Reply]>::len);
        for (at, source) in self.order[self.sent..].iter().enumerate() {
            let is_attempt = matches!(source, ReplySource::Deferred(it)
                if matches!(it.kind, DeferredKind::Blocking { .. }));
            // The command must block as the first one of the next request, which has a new ID.
            if is_attempt && replies.and_then(|it| it.get(used)).is_some_and(is_nothing) {
                expected = expected.map(|count| count - 1);
                break;
            }
            used += source.store_replies();
            current = match source {
                _ if expected.is_some_and(|count| used > count) => break,
                ReplySource::Store(_) => current.after_data(1),
                ReplySource::Boundary(boundary) => *boundary,
                _ => continue,
            };
            if !current.is_open {
                end = (at + 1, current, used);
            }
        }
        let (sources, end, used) = end;
        let unused = replies.map_or(0, |it| it.len() - used);
        expected.is_none_or(|count| count == used).then_some((sources, end, unused))
    }
}
