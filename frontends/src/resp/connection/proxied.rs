//! The requests on the stream of a proxy, after its greeting; see docs/internals/proxy.md.
//!
//! A request is a header and some commands. They pass the same dispatch as those of any other
//! connection, but only up to their first use of the store.

use std::io;

use raftkv_proxy::protocol::{Header, MessagePosition, Notice, ProxyReport};

use super::requests::word;
use super::{Connection, InputBatch, Stop};
use crate::resp::codec::scanner::Request;
use crate::resp::dispatch::deferred::MUST_CLOSE;
use crate::resp::dispatch::dispatcher::{Flow, Settled};
use crate::resp::dispatch::proxied::REQUEST_ENDED;
use crate::resp::dispatch::sink::Sink;
use crate::resp::session::call_kind::CONTROL_ARGS_MAX;

impl Connection<'_> {
    /// Takes the next header, and starts its commands if they form one batch and need no wait.
    /// Returns false if [`Connection::drain_proxied`] must follow.
    #[inline(never)]
    pub(super) fn try_start_proxied(&mut self) -> bool {
        let (input, scanner) = self.socket.input();
        let length = match scanner.scan(input) {
            Ok(Some(Request::Inline(length))) => length,
            Ok(None) => {
                self.stop = Stop::End;
                return true;
            }
            Ok(Some(Request::Array(_))) | Err(_) => 0,
        };
        self.header = Header::parse(&input[..length]);
        if self.header == Some(Header::Probe) {
            match ProxyReport::parse(&input[..length]) {
                Some(report) => self.context.shared.note_probe(self.context.client, report),
                // A proxy that does not describe itself is too old, so its probe is malformed.
                None => self.header = None,
            }
        }
        (self.part().bytes, self.stop) = (length, Stop::More);
        let Some(header @ Header::Run { commands, .. }) = self.header else { return false };
        self.batched_max = self.dispatcher.begin_proxied(header) as u64;
        self.dispatch_ready();
        let has_started = self.part().uncounted as usize == commands && self.start(None);
        if has_started {
            self.batched_max = 0;
        }
        has_started
    }

    /// Runs a request that has not started at once, and flushes its replies.
    pub(super) async fn drain_proxied(&mut self) -> io::Result<Flow> {
        let Some(header) = self.header else { return Ok(Flow::Malformed) };
        let flow = self.run_request(header).await?;
        if flow == Flow::Continue {
            let consumed = std::mem::take(&mut self.part().bytes);
            self.socket.consume(consumed);
            self.stop = Stop::More;
            self.socket.flush_all().await?;
            self.socket.shrink();
        }
        Ok(flow)
    }

    /// Waits for input. Returns false if the connection must close.
    async fn read_more(&mut self) -> io::Result<bool> {
        Ok(self.fill().await? && self.accept_input())
    }

    fn part(&mut self) -> &mut InputBatch {
        self.open.get_or_insert_default()
    }

    async fn run_request(&mut self, header: Header) -> io::Result<Flow> {
        let mut wanted = match header {
            Header::Probe => {
                let (shared, client) = (self.context.shared, self.context.client);
                let mut report = Box::pin(shared.proxy_reports.make(&shared.backend, client)).await;
                report.is_full = shared.clients.len() >= shared.options.max_connections;
                self.socket.put_notice(&Notice::Report(Box::new(report)));
                return Ok(Flow::Continue);
            }
            Header::Run { .. } => self.batched_max as usize,
            Header::Settle { .. } | Header::Restore { .. } => self.dispatcher.begin_proxied(header),
        };
        if let Header::Settle { .. } = header {
            match Box::pin(self.dispatcher.settle()).await {
                Settled::NotRun => wanted = 0,
                Settled::Done(replies) => self.dispatcher.proxied().recorded = Some(replies),
                Settled::Unavailable => return Err(self.hang_up()),
                Settled::Lost => return Ok(Flow::Close),
            }
        }
        let client = self.context.client;
        client.set_replaying(matches!(header, Header::Settle { .. } | Header::Restore { .. }));
        let (flow, dispatched) = self.run_prefix(header.commands(), wanted).await?;
        client.set_replaying(false);
        if flow == Flow::Continue {
            let from = if let Header::Restore { from, .. } = header { from } else { None };
            self.place_messages(from).await?;
            self.end_proxied(dispatched);
        }
        Ok(flow)
    }

    /// Runs the commands that a request takes, and returns their number.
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

    /// Continues the subscriptions of a restored session at `from`, or tells the proxy where new
    /// ones begin.
    async fn place_messages(&mut self, from: Option<MessagePosition>) -> io::Result<()> {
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
        Ok(())
    }

    /// Ends a request whose replies are in the output, after so many dispatched commands.
    pub(super) fn end_proxied(&mut self, dispatched: usize) {
        self.dispatcher.end_proxied(&mut self.socket, dispatched);
        self.stop = if self.socket.input().0.is_empty() { Stop::End } else { Stop::More };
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
