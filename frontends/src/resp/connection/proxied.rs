//! Serves the connection of a proxy, after its greeting; see docs/internals/proxy.md.
//!
//! A request is a header and some commands, of which the node answers a prefix. That prefix is
//! either one batch of data commands, or session commands that end with their first use of the
//! store, such as EXEC. So one record in the deduplication table holds all that a later
//! [`Header::Settle`] needs to repeat the answer.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use raftkv_proxy::protocol::{Header, MessagePosition, Notice};
use raftkv_storage::keyspace::Reply;
use tokio::time::Instant;

use super::requests::word;
use super::{Connection, InputBatch, Stop};
use crate::resp::codec::scanner::Request;
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::deferred::MUST_CLOSE;
use crate::resp::dispatch::dispatcher::{Flow, Settled};
use crate::resp::dispatch::sink::Sink;

/// Which of a request's commands are dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prefix {
    /// The first command decides.
    Undecided,
    /// As `Undecided`, but the request has run elsewhere. Only a transaction is dispatched again.
    Recorded,
    /// Session commands, and those that a transaction queues.
    Session,
    All,
    /// No further ones.
    Ended,
}

/// The result of a request's dispatch.
struct Dispatched {
    flow: Flow,
    is_session: bool,
}

impl Connection<'_> {
    pub(super) async fn serve_proxy(&mut self) -> io::Result<Flow> {
        let client = self.context.client;
        tokio::select! {
            biased;
            () = client.dismissed() => {}
            flow = self.serve_headers() => return flow,
        }
        // This is the task's last poll.
        poll_fn(|context| {
            self.socket.try_say_close(context);
            Poll::Ready(())
        })
        .await;
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    async fn serve_headers(&mut self) -> io::Result<Flow> {
        loop {
            let (input, scanner) = self.socket.input();
            let header = match scanner.scan(input) {
                Ok(None) => match self.read_more().await? {
                    true => continue,
                    false => return Ok(self.flow_at_end()),
                },
                Ok(Some(Request::Inline(length))) => {
                    Header::parse(&input[..length]).zip(Some(length))
                }
                Ok(Some(Request::Array(_))) | Err(_) => None,
            };
            let Some((header, length)) = header else { return Ok(Flow::Malformed) };
            self.part().bytes = length;
            let flow = self.serve_request(header).await?;
            if flow != Flow::Continue {
                return Ok(flow);
            }
            let consumed = std::mem::take(&mut self.part().bytes);
            self.socket.consume(consumed);
            if !poll_fn(|context| Poll::Ready(self.socket.try_flush(context))).await {
                self.socket.flush_all().await?;
            }
            self.socket.shrink();
        }
    }

    /// Waits for input. Returns false if the connection must close.
    async fn read_more(&mut self) -> io::Result<bool> {
        Ok(self.fill().await? && self.accept_input())
    }

    fn part(&mut self) -> &mut InputBatch {
        self.open.get_or_insert_default()
    }

    /// Returns how to close after the end of the input. A client whose login has timed out must not
    /// continue on another node.
    fn flow_at_end(&mut self) -> Flow {
        let is_late = self.dispatcher.login_deadline().is_some_and(|at| at <= Instant::now());
        if is_late { Flow::Close } else { Flow::Continue }
    }

    async fn serve_request(&mut self, header: Header) -> io::Result<Flow> {
        let (commands, prefix) = match header {
            Header::Probe => {
                let (shared, client) = (self.context.shared, self.context.client);
                let report = Box::pin(shared.proxy_reports.make(&shared.backend, client)).await;
                self.socket.put_notice(&Notice::Report(Box::new(report)));
                return Ok(Flow::Continue);
            }
            Header::Run { commands, id, waited_ms } => {
                self.dispatcher.begin_proxied(id, waited_ms);
                (commands, Prefix::Undecided)
            }
            Header::Restore { commands, .. } => {
                self.dispatcher.begin_proxied(None, 0);
                self.dispatcher.proxied().is_restore = true;
                (commands, Prefix::All)
            }
            Header::Settle { commands, id } => {
                self.dispatcher.begin_proxied(Some(id), 0);
                match Box::pin(self.dispatcher.settle()).await {
                    Settled::NotRun => (commands, Prefix::Ended),
                    Settled::Done(replies) => {
                        self.dispatcher.proxied().recorded = Some(replies);
                        (commands, Prefix::Recorded)
                    }
                    Settled::Unavailable => return Err(self.hang_up()),
                    Settled::Lost => return Ok(Flow::Close),
                }
            }
        };
        let Dispatched { flow, is_session } = self.dispatch_prefix(commands, prefix).await?;
        let mut part = self.open.take().unwrap_or_default();
        let dispatched = std::mem::take(&mut part.uncounted);
        self.dispatcher.end_requests(dispatched, std::time::Instant::now());
        let executed = self.execute(&mut part.pipeline).await;
        self.open = Some(part);
        executed?;
        let request = self.dispatcher.proxied();
        let (mut answered, recorded) =
            (dispatched as usize - request.dropped, request.recorded.take());
        if let Some(replies) = recorded {
            answered = replies.len();
            self.repeat_replies(replies, answered <= commands && !is_session).await?;
        }
        if flow == Flow::Continue {
            let from = if let Header::Restore { from, .. } = header { from } else { None };
            self.end_request(answered, is_session, from).await?;
        }
        Ok(flow)
    }

    fn hang_up(&mut self) -> io::Error {
        self.socket.hang_up();
        MUST_CLOSE.into()
    }

    /// Sends recorded replies, if they `fit` the request. They do not if a transaction has run, but
    /// is refused here. The client must not see that refusal.
    async fn repeat_replies(&mut self, replies: Vec<Reply>, fit: bool) -> io::Result<()> {
        if !fit {
            return Err(self.hang_up());
        }
        Box::pin(self.dispatcher.send_recorded(&mut self.socket, replies)).await
    }

    async fn end_request(
        &mut self,
        answered: usize,
        is_session: bool,
        from: Option<MessagePosition>,
    ) -> io::Result<()> {
        let (broker, client) = (&self.context.shared.broker, self.context.client);
        if let Some(from) = from {
            if !Box::pin(broker.resume(client, from)).await {
                self.socket.put_notice(&Notice::Gap);
                return Err(self.hang_up());
            }
        } else if is_session && client.info().is_subscribed() {
            // A later move must not deliver what was published before a new subscription.
            broker.send_position(client);
            Box::pin(self.socket.send_pushes(self.dispatcher.protocol())).await?;
        }
        self.dispatcher.end_proxied(&mut self.socket, answered, is_session);
        Ok(())
    }

    /// Reads all commands of a request, and dispatches those of its prefix.
    async fn dispatch_prefix(
        &mut self,
        commands: usize,
        mut prefix: Prefix,
    ) -> io::Result<Dispatched> {
        let (mut skipped, mut is_session) = (0, prefix == Prefix::All);
        self.batched_max = if prefix == Prefix::Undecided { commands as u64 } else { 0 };
        self.stop = Stop::More;
        while self.part().uncounted as usize + skipped < commands {
            let flow = match self.stop {
                Stop::More => {
                    self.socket.maybe_yield(0).await;
                    self.dispatch_ready();
                    continue;
                }
                Stop::End => match self.read_more().await? {
                    true => continue,
                    false if self.socket.has_overflowed() => Flow::Oversized,
                    false => return Err(self.hang_up()),
                },
                Stop::Request(Request::Inline(_), _) => Flow::Malformed,
                Stop::Error(_) => Box::pin(self.dispatch_found()).await?,
                Stop::Request(Request::Array(length), _) => {
                    let is_first = self.part().uncounted == 0;
                    let is_data = self.is_data_command_next();
                    let has_submitted = self.dispatcher.proxied().has_submitted;
                    let (is_wanted, next) = match prefix {
                        Prefix::All => (true, prefix),
                        Prefix::Undecided if is_data => (is_first, Prefix::Ended),
                        Prefix::Undecided | Prefix::Recorded if is_first && !is_data => {
                            (true, Prefix::Session)
                        }
                        Prefix::Session if !is_data && !has_submitted => (true, prefix),
                        _ => (false, Prefix::Ended),
                    };
                    (prefix, is_session) = (next, is_session || next == Prefix::Session);
                    self.batched_max = 0;
                    if !is_wanted {
                        (skipped, self.stop) = (skipped + 1, Stop::More);
                        self.part().bytes += length;
                        continue;
                    }
                    let flow = Box::pin(self.dispatch_found()).await?;
                    // Further commands may join a batch that the first one has begun.
                    if is_data && self.part().pipeline.single_batch_len() == Some(1) {
                        self.batched_max = if prefix == Prefix::All { 0 } else { commands as u64 };
                    }
                    flow
                }
            };
            if flow != Flow::Continue {
                return Ok(Dispatched { flow, is_session });
            }
        }
        Ok(Dispatched { flow: Flow::Continue, is_session })
    }

    /// Returns whether the request that the scanner has found would run in the store by itself.
    fn is_data_command_next(&mut self) -> bool {
        let start = self.part().bytes;
        let (input, scanner) = self.socket.input();
        let ranges = scanner.arguments().iter().take(2);
        let words = Vec::from_iter(ranges.map(|range| word(&input[start..], range)));
        self.dispatcher.runs_in_store(Command::find(&words))
    }
}
