//! RESP connection: reads requests, passes them to the dispatcher, and sends the replies in one
//! write.
//!
//! Nothing is read while a batch executes, which provides backpressure. While replies wait for the
//! client or a command blocks, input is read ahead up to the client buffer limit.

pub(super) mod input;
pub(super) mod output;
mod socket;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use tokio::time::{Duration, Instant, timeout_at};

use input::Reader;
use output::Writer;
use socket::Socket;

use super::codec::cross_protocol::is_foreign_line;
use super::codec::inline;
use super::codec::scanner::{ProtocolError, Request};
use super::dispatch::context::Context;
use super::dispatch::deferred::CLIENT_LEFT;
use super::dispatch::dispatcher::{Dispatcher, Flow};
use super::dispatch::pipeline::Pipeline;
use super::dispatch::request::Call;
use super::dispatch::sink::{REQUEST_COST_BYTES, Sink};
use super::session::Session;
use super::shared::Shared;
use super::shared::registry::Client;
use crate::{large, login};

/// Requests with up to this many arguments are dispatched without an allocation.
const STACK_ARGS_MAX: usize = 12;
/// Clients write a long pipeline in pieces. After refusing at least this much input, the connection
/// waits this long for another piece.
const PIECE_BYTES_MIN: usize = 4096;
const PIECE_TIMEOUT: Duration = Duration::from_millis(20);
/// A refusal covers new input for at most this long, because a shared connection may never pause.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(2);

/// One client connection.
pub(super) struct Connection<'a> {
    context: Context<'a>,
    socket: Socket<'a>,
    dispatcher: Dispatcher<'a>,
    /// When the current pipeline was first refused, and the size of its largest read since then.
    refused: Option<(Instant, usize)>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        client: &'a Arc<Client>,
        session: Session,
        reader: Reader,
        writer: Writer,
    ) -> Self {
        shared.runtimes.register();
        let context = Context { shared, client };
        let socket = Socket::new(context, reader, writer);
        Self { context, socket, dispatcher: Dispatcher::new(context, session), refused: None }
    }

    /// Serves requests until the client disconnects, breaks the protocol or exceeds a limit, or the
    /// server stops.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let mut flow = Flow::Continue;
        while flow == Flow::Continue && self.fill().await? {
            if self.socket.has_overflowed() || self.socket.grew_past_limit() {
                self.socket.overflow();
                break;
            }
            flow = self.drain().await?;
        }
        if self.socket.has_overflowed() {
            let error = self.context.buffer_limit_error("too much input is held by all clients");
            self.socket.send(error, self.dispatcher.protocol(), false).await?;
            flow = Flow::Oversized;
        }
        let limits = &self.context.shared.linger;
        let linger = match flow {
            Flow::Malformed => Some(&limits.malformed),
            Flow::Oversized => Some(&limits.oversized),
            Flow::Continue | Flow::Close => None,
        };
        // Closing can take long, so free an open transaction first.
        drop(self.dispatcher);
        self.socket.close(linger).await
    }

    /// Waits for input. Returns false at its end, or if the client takes too long to authenticate.
    async fn fill(&mut self) -> io::Result<bool> {
        let protocol = self.dispatcher.protocol();
        while let Some(deadline) = self.dispatcher.login_deadline() {
            if deadline <= Instant::now() {
                return Ok(false);
            }
            if let Ok(filled) = timeout_at(deadline, Box::pin(self.socket.fill(protocol))).await {
                return filled;
            }
        }
        self.context.client.idle.set_waiting(true);
        let filled = self.socket.fill(protocol).await;
        self.context.client.idle.set_waiting(false);
        if self.socket.may_have_more() {
            Box::pin(self.socket.fill_more()).await;
        }
        filled
    }

    /// Runs every complete request in the input buffer, and flushes the replies.
    async fn drain(&mut self) -> io::Result<Flow> {
        if self.dispatcher.login_deadline().is_some() {
            // The limits for parsing depend on the users.
            Box::pin(login::wait_until_unlocked(&self.context.shared.access)).await;
        }
        let input = self.socket.take_input();
        let mut pipeline = Pipeline::new(&input);
        let (flow, consumed) = match self.run_requests(&mut pipeline).await {
            Err(error) if error.kind() == CLIENT_LEFT => (Flow::Close, input.len()),
            result => result?,
        };
        drop(pipeline);
        if self.dispatcher.is_refusing()
            && !Box::pin(self.pipeline_continues(input.len(), consumed)).await
        {
            self.refused = None;
            self.dispatcher.end_pipeline();
        }
        self.socket.flush().await?;
        self.socket.return_input(input, consumed);
        Ok(flow)
    }

    /// Returns whether the next input belongs to the refused pipeline. RESP does not mark its end,
    /// but a client that waits for the replies sends nothing else before they are flushed.
    async fn pipeline_continues(&mut self, input_bytes: usize, consumed: usize) -> bool {
        let (since, largest) = self.refused.get_or_insert_with(|| (Instant::now(), 0));
        *largest = input_bytes.max(*largest);
        if since.elapsed() < REFUSAL_TIME_MAX {
            if consumed < input_bytes {
                return true;
            }
            self.socket.probe_input((*largest >= PIECE_BYTES_MIN).then_some(PIECE_TIMEOUT)).await;
        }
        self.socket.has_backlog()
    }

    /// Parses and executes requests. Also returns how many bytes of input they took.
    async fn run_requests(&mut self, pipeline: &mut Pipeline<'_>) -> io::Result<(Flow, usize)> {
        let (mut start, mut count) = (0, 0);
        self.dispatcher.begin_requests();
        let flow = loop {
            let frame = &pipeline.input()[start..];
            let limits = &self.context.shared.client_limits;
            self.socket.scanner().set_sizes(limits.bulk_bytes(), limits.request_bytes());
            self.socket.scanner().set_anonymous(self.dispatcher.login_deadline().is_some());
            let (flow, length) = match self.socket.scanner().scan(frame) {
                Ok(None) => break Flow::Continue,
                Ok(Some(Request::Array(length))) => {
                    (self.run_array(&frame[..length], start, pipeline).await?, length)
                }
                Ok(Some(Request::Inline(length))) => {
                    (self.run_inline(&frame[..length], start, pipeline).await?, length)
                }
                Err(error) => break self.reject(error, pipeline),
            };
            self.socket.set_transaction_bytes(self.dispatcher.transaction_bytes());
            start += length;
            count += 1;
            if flow != Flow::Continue {
                break flow;
            }
            // Local replies can be much larger than their requests, so they must not pile up.
            if pipeline.local_bytes() >= self.context.shared.options.max_output_bytes {
                self.dispatcher.execute(&mut self.socket, pipeline).await?;
            }
            self.socket.maybe_yield(length + REQUEST_COST_BYTES).await;
        };
        self.dispatcher.end_requests(count);
        self.dispatcher.execute(&mut self.socket, pipeline).await?;
        Ok((flow, start))
    }

    /// Dispatches the array that the scanner has just found at offset `start` of the input.
    async fn run_array(
        &mut self,
        frame: &[u8],
        start: usize,
        pipeline: &mut Pipeline<'_>,
    ) -> io::Result<Flow> {
        let at = |range: &Range<u32>| &frame[range.start as usize..range.end as usize];
        // The scanner is idle until this request is done, and then gets its list back for reuse.
        let ranges = self.socket.scanner().take_arguments();
        let mut on_stack: [&[u8]; STACK_ARGS_MAX] = [&[]; STACK_ARGS_MAX];
        let mut on_heap: Vec<&[u8]>;
        let args = if ranges.len() <= STACK_ARGS_MAX {
            for (arg, range) in on_stack.iter_mut().zip(&ranges) {
                *arg = at(range);
            }
            &on_stack[..ranges.len()]
        } else {
            on_heap = Vec::with_capacity(ranges.len());
            for ranges in ranges.chunks(large::ITEMS_AT_ONCE) {
                on_heap.extend(ranges.iter().map(at));
                self.socket.maybe_yield(ranges.len()).await;
            }
            &on_heap
        };
        let has_successor = start + frame.len() < pipeline.input().len();
        let call = Call { args, start, ranges: Some(&ranges), has_successor };
        let flow = self.dispatcher.dispatch(&mut self.socket, pipeline, &call).await;
        self.socket.scanner().put_arguments(ranges);
        flow
    }

    async fn run_inline(
        &mut self,
        line: &[u8],
        start: usize,
        pipeline: &mut Pipeline<'_>,
    ) -> io::Result<Flow> {
        let words = match inline::split(line) {
            Ok(words) => words,
            Err(error) => return Ok(self.reject(error, pipeline)),
        };
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if is_foreign_line(&args) {
            let client = &self.context.client.peer;
            tracing::warn!(%client, "closing a client that sent HTTP or binary data to the Redis port");
            return Ok(Flow::Close);
        }
        let has_successor = start + line.len() < pipeline.input().len();
        let call = Call { args: &args, start, ranges: None, has_successor };
        self.dispatcher.dispatch(&mut self.socket, pipeline, &call).await
    }

    /// Reports a protocol error. The connection must close, because the framing is lost.
    fn reject(&mut self, error: ProtocolError, pipeline: &mut Pipeline<'_>) -> Flow {
        let scanner = self.socket.scanner();
        self.dispatcher.reject(pipeline, scanner.explain(error));
        if scanner.is_oversized(error) { Flow::Oversized } else { Flow::Malformed }
    }
}
