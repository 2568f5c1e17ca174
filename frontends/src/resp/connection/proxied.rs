//! Serves the connection of a proxy, after its greeting; see docs/internals/proxy.md.
//!
//! A request is a header and some commands. They pass the same dispatch as those of any other
//! connection, but only up to their first use of the store.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use raftkv_proxy::protocol::{Header, MessagePosition, Notice};
use tokio::time::Instant;

use super::requests::word;
use super::{Connection, InputBatch, Stop};
use crate::resp::codec::scanner::Request;
use crate::resp::dispatch::deferred::MUST_CLOSE;
use crate::resp::dispatch::dispatcher::{Flow, Settled};
use crate::resp::dispatch::proxied::REQUEST_ENDED;
use crate::resp::dispatch::sink::Sink;
use crate::resp::session::call_kind::CONTROL_ARGS_MAX;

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
        if header == Header::Probe {
            let (shared, client) = (self.context.shared, self.context.client);
            let report = Box::pin(shared.proxy_reports.make(&shared.backend, client)).await;
            self.socket.put_notice(&Notice::Report(Box::new(report)));
            return Ok(Flow::Continue);
        }
        let mut wanted = self.dispatcher.begin_proxied(header);
        if let Header::Settle { .. } = header {
            match Box::pin(self.dispatcher.settle()).await {
                Settled::NotRun => wanted = 0,
                Settled::Done(replies) => self.dispatcher.proxied().recorded = Some(replies),
                Settled::Unavailable => return Err(self.hang_up()),
                Settled::Lost => return Ok(Flow::Close),
            }
        }
        (self.batched_max, self.stop) = (wanted as u64, Stop::More);
        self.dispatch_ready();
        let mut dispatched = self.part().uncounted as usize;
        if dispatched == header.commands() && self.start(None) {
            self.batched_max = 0;
            self.finish_batches().await?;
        } else {
            let flow;
            (flow, dispatched) = Box::pin(self.run_prefix(header.commands(), wanted)).await?;
            if flow != Flow::Continue {
                return Ok(flow);
            }
        }
        let answered = self.dispatcher.proxied().answered.unwrap_or(dispatched);
        let from = if let Header::Restore { from, .. } = header { from } else { None };
        self.end_request(answered, from).await.map(|()| Flow::Continue)
    }

    /// Runs a request that does not start at once. Returns how many commands it has dispatched.
    async fn run_prefix(&mut self, commands: usize, wanted: usize) -> io::Result<(Flow, usize)> {
        let flow = self.dispatch_prefix(commands, wanted).await?;
        let mut part = self.open.take().unwrap_or_default();
        let dispatched = std::mem::take(&mut part.uncounted) as usize;
        // The request has run, but is refused here. The client must not see that refusal.
        if self.dispatcher.proxied().recorded.is_some() && !part.pipeline.uses_store() {
            return Err(self.hang_up());
        }
        let executed = self.execute(&mut part.pipeline).await;
        self.open = Some(part);
        let answered = self.dispatcher.proxied().answered.unwrap_or(dispatched);
        self.dispatcher.end_requests(answered as u64, std::time::Instant::now());
        executed.map(|()| (flow, dispatched))
    }

    fn hang_up(&mut self) -> io::Error {
        self.socket.hang_up();
        MUST_CLOSE.into()
    }

    async fn end_request(
        &mut self,
        answered: usize,
        from: Option<MessagePosition>,
    ) -> io::Result<()> {
        let (broker, client) = (&self.context.shared.broker, self.context.client);
        if let Some(from) = from {
            if !Box::pin(broker.resume(client, from)).await {
                self.socket.put_notice(&Notice::Gap);
                return Err(self.hang_up());
            }
        } else if self.dispatcher.has_changed_session() && client.info().is_subscribed() {
            // A later move must not deliver what was published before a new subscription.
            broker.send_position(client);
            Box::pin(self.socket.send_pushes(self.dispatcher.protocol())).await?;
        }
        self.dispatcher.end_proxied(&mut self.socket, answered);
        Ok(())
    }

    /// Reads all commands of a request, and dispatches those that it takes of the first `wanted`.
    async fn dispatch_prefix(&mut self, commands: usize, wanted: usize) -> io::Result<Flow> {
        let mut skipped = 0;
        while self.part().uncounted as usize + skipped < commands {
            let stop = self.stop;
            let flow = match stop {
                Stop::More => {
                    self.socket.maybe_yield(0).await;
                    let batches = skipped == 0 && self.dispatcher.batches_proxied();
                    self.batched_max = if batches { wanted as u64 } else { 0 };
                    self.dispatch_ready();
                    continue;
                }
                Stop::End => match self.read_more().await? {
                    true => continue,
                    false if self.socket.has_overflowed() => Flow::Oversized,
                    false => return Err(self.hang_up()),
                },
                Stop::Request(Request::Inline(_), _) => Flow::Malformed,
                Stop::Request(Request::Array(length), _)
                    if skipped > 0 || !self.takes_found(wanted) =>
                {
                    (skipped, self.stop) = (skipped + 1, Stop::More);
                    self.part().bytes += length;
                    continue;
                }
                Stop::Request(..) | Stop::Error(_) => {
                    self.batched_max = wanted as u64;
                    match self.dispatch_found().await {
                        Err(error) if error.kind() == REQUEST_ENDED => Flow::Continue,
                        flow => flow?,
                    }
                }
            };
            if flow != Flow::Continue {
                return Ok(flow);
            }
        }
        Ok(Flow::Continue)
    }

    /// Returns whether the request takes the command that the scanner has found.
    fn takes_found(&mut self, wanted: usize) -> bool {
        let part = self.open.get_or_insert_default();
        let earlier = part.uncounted as usize;
        let (input, scanner) = self.socket.input();
        // A longer command is no blocking one, and its first words decide what it is.
        let ranges = scanner.arguments().iter().take(CONTROL_ARGS_MAX);
        let words = Vec::from_iter(ranges.map(|range| word(&input[part.bytes..], range)));
        earlier < wanted
            && !self.dispatcher.proxied().has_ended
            && self.dispatcher.takes_proxied(&part.pipeline, &words, earlier)
    }
}
