//! Parses a connection's input, and passes each request to the dispatcher.

use std::io;
use std::ops::Range;

use raftkv_proxy::protocol::{Greeting, LINK_GREETING, Notice};
use raftkv_support::inline;
use tracing::warn;

use super::{Connection, InputBatch, Stop};
use crate::large;
use crate::resp::codec::cross_protocol::is_foreign_line;
use crate::resp::codec::scanner::{LIST_CAPACITY_MAX, ProtocolError, Request};
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::dispatcher::Flow;
use crate::resp::dispatch::pipeline::PipelineBatch;
use crate::resp::dispatch::request::Call;
use crate::resp::dispatch::sink::{REQUEST_COST_BYTES, Sink, YIELD_BYTES};

/// Requests with up to this many arguments are batched without an allocation.
const STACK_ARGS_MAX: usize = 12;

pub(super) fn word<'a>(frame: &'a [u8], range: &Range<u32>) -> &'a [u8] {
    &frame[range.start as usize..range.end as usize]
}

impl Connection<'_> {
    /// Adds requests to the open batch, until one may have to wait or the task should yield.
    pub(super) fn dispatch_ready(&mut self) {
        if !matches!(self.stop, Stop::More) {
            return;
        }
        let (part, mut work) = (self.open.get_or_insert_default(), *self.socket.work_bytes());
        let (input, scanner) = self.socket.input();
        let input = &input[self.in_flight.iter().map(|(part, _)| part.bytes).sum::<usize>()..];
        let limits = &self.context.shared.client_limits;
        scanner.set_sizes(limits.bulk_bytes(), limits.request_bytes());
        scanner.set_anonymous(self.dispatcher.login_deadline().is_some());
        let (mut on_stack, mut on_heap) = ([&[][..]; STACK_ARGS_MAX], Vec::new());
        self.stop = loop {
            let (start, frame) = (part.bytes, &input[part.bytes..]);
            if frame.is_empty() {
                break Stop::End;
            } else if work >= YIELD_BYTES {
                break Stop::More;
            }
            let length = match scanner.scan(frame) {
                Ok(Some(Request::Array(length)))
                    if scanner.arguments().len() <= LIST_CAPACITY_MAX =>
                {
                    length
                }
                Ok(Some(request)) => break Stop::Request(request, None),
                Ok(None) => break Stop::End,
                Err(error) => break Stop::Error(error),
            };
            let words = scanner.arguments().iter().map(|range| word(frame, range));
            let args = if let Some(args) = on_stack.get_mut(..words.len()) {
                args.iter_mut().zip(words).for_each(|(arg, word)| *arg = word);
                &*args
            } else {
                on_heap.clear();
                on_heap.extend(words);
                &on_heap
            };
            let (command, has_successor) = (Command::find(args), length < frame.len());
            let call = command.map(|command| Call { command, args, input, start, has_successor });
            let call = call.filter(|_| part.uncounted < self.batched_max);
            if !call.is_some_and(|call| self.dispatcher.try_add(&mut part.pipeline, &call)) {
                break Stop::Request(Request::Array(length), command);
            }
            part.bytes += length;
            part.uncounted += 1;
            work += length + REQUEST_COST_BYTES;
        };
        *self.socket.work_bytes() = work;
    }

    /// Dispatches all complete requests. Nothing may be in flight.
    pub(super) async fn dispatch_all(&mut self) -> io::Result<Flow> {
        loop {
            self.socket.maybe_yield(0).await;
            self.dispatch_ready();
            let flow = match self.stop {
                Stop::End => return Ok(Flow::Continue),
                Stop::More => continue,
                Stop::Request(..) | Stop::Error(_) => self.dispatch_found().await?,
            };
            // After a proxy's greeting, the input continues with a header.
            if flow != Flow::Continue || self.context.client.is_proxied() {
                return Ok(flow);
            }
        }
    }

    /// Handles the request or the error at which [`Connection::dispatch_ready`] has stopped.
    pub(super) async fn dispatch_found(&mut self) -> io::Result<Flow> {
        let (mut part, input) = (self.open.take().unwrap_or_default(), self.socket.take_input());
        let flow = match self.stop {
            Stop::Request(request, command) => {
                self.dispatch(&mut part, &input, request, command).await
            }
            Stop::Error(error) => Ok(self.reject(error, &mut part.pipeline)),
            Stop::End | Stop::More => Ok(Flow::Continue),
        };
        self.socket.return_input(input);
        (self.open, self.stop) = (Some(part), Stop::More);
        flow
    }

    /// Dispatches the request that the scanner has just found.
    async fn dispatch(
        &mut self,
        InputBatch { pipeline, bytes, uncounted, .. }: &mut InputBatch,
        input: &[u8],
        request: Request,
        command: Option<Command>,
    ) -> io::Result<Flow> {
        let (Request::Array(length) | Request::Inline(length)) = request;
        let (start, frame) = (*bytes, &input[*bytes..][..length]);
        (*bytes, *uncounted) = (start + length, *uncounted + 1);
        let is_first = || start == 0 && self.context.client.commands.total() == 0;
        let (words, mut args): (Vec<Vec<u8>>, Vec<&[u8]>);
        if let Request::Array(_) = request {
            let ranges = self.socket.scanner().take_arguments();
            args = Vec::with_capacity(ranges.len());
            for ranges in ranges.chunks(large::ITEMS_AT_ONCE) {
                args.extend(ranges.iter().map(|range| word(frame, range)));
                self.socket.maybe_yield(ranges.len()).await;
            }
            self.socket.scanner().put_arguments(ranges);
        } else if let Some(greeting) = Greeting::parse(frame).filter(|_| is_first()) {
            *uncounted = 0;
            return Ok(self.dispatcher.attach(greeting, &mut self.socket));
        } else if frame == LINK_GREETING && is_first() {
            *uncounted = 0;
            self.socket.put_notice(&Notice::Ready);
            return Ok(Flow::Link);
        } else {
            words = match inline::split(frame) {
                Ok(words) => words,
                Err(error) => return Ok(self.reject(error.into(), pipeline)),
            };
            args = words.iter().map(Vec::as_slice).collect();
            if is_foreign_line(&args) {
                let client = &self.context.client.peer;
                warn!(%client, "closing a client that sent HTTP or binary data to the Redis port");
                return Ok(Flow::Close);
            }
        }
        let Self { context, socket, dispatcher, batched_max, .. } = self;
        // A node that settles a proxy's request must form the same steps, however it has arrived.
        let has_successor = match context.client.is_proxied() {
            true => *uncounted < *batched_max,
            false => start + length < input.len(),
        };
        let flow = match command.or_else(|| Command::find(&args)) {
            Some(command) => {
                let call = Call { command, args: &args, input, start, has_successor };
                dispatcher.dispatch(socket, pipeline, &call).await?
            }
            None => dispatcher.reject_unknown(pipeline, &args),
        };
        dispatcher.mark_proxied(pipeline, *uncounted as usize);
        socket.set_transaction_bytes(dispatcher.transaction_bytes());
        *socket.work_bytes() += length + REQUEST_COST_BYTES;
        // Local replies can be much larger than their requests, so they must not pile up.
        if pipeline.local_bytes() >= context.shared.options.max_output_bytes {
            dispatcher.execute(socket, pipeline, input).await?;
        }
        Ok(flow)
    }

    /// Reports a protocol error. The connection must close, because the framing is lost.
    fn reject(&mut self, error: ProtocolError, pipeline: &mut PipelineBatch) -> Flow {
        let scanner = self.socket.scanner();
        self.dispatcher.reject(pipeline, scanner.explain(error));
        if scanner.is_oversized(error) { Flow::Oversized } else { Flow::Malformed }
    }
}
