//! RESP connection: reads requests, passes them to the dispatcher, and sends the replies in one
//! write.
//!
//! Data commands that arrive while a batch runs form the next batch, which may start before the
//! first has ended. Any other request waits for the batches in flight. These batches hold at most
//! one read's worth of input, which provides backpressure. While replies wait for the client or a
//! command blocks, input is read ahead up to the client buffer limit.
//!
//! After a panic, the session and the pending replies cannot be trusted. The client then gets one
//! error, which says that the outcome is unknown, and the connection closes.

mod in_flight;
pub(super) mod input;
pub(super) mod output;
mod proxied;
mod requests;
mod socket;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use raftkv_proxy::protocol::Header;
use raftkv_storage::keyspace::panics::Panic;
use raftkv_support::contain::{catching, contained};
use raftkv_support::task::out_of_line;
use tokio::time::{Duration, Instant, Sleep, timeout_at};

use input::Reader;
use output::Writer;
use socket::Socket;

use super::codec::scanner::{ProtocolError, Request};
use super::commands::classify::Command;
use super::dispatch::context::ClientContext;
use super::dispatch::deferred::MUST_CLOSE;
use super::dispatch::dispatcher::{Dispatcher, Flow};
use super::dispatch::pipeline::{PipelineBatch, Started};
use super::dispatch::proxied::REQUEST_ENDED;
use super::dispatch::sink::Sink;
use super::errors;
use super::session::Session;
use super::shared::ServerState;
use super::shared::registry::Client;
use crate::backend::Slot;
use crate::login;

/// The name under which a panic is reported if no command is known.
const NAME: &str = "RESP connection";
/// Clients write a long pipeline in pieces. After refusing at least `PIECE_BYTES_MIN` of input, the
/// connection waits up to `PIECE_TIMEOUT` for another piece.
const PIECE_BYTES_MIN: usize = 4096;
const PIECE_TIMEOUT: Duration = Duration::from_millis(20);
/// After a refusal, later input counts as the same pipeline for at most this long: a connection
/// that many threads share may never pause.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(2);

/// Consecutive requests that run as one batch. Reused once their replies are sent.
#[derive(Debug, Default)]
struct InputBatch {
    pipeline: PipelineBatch,
    slot: Slot,
    /// The input bytes of the requests that have been dispatched.
    bytes: usize,
    /// The number of requests not yet added to the statistics.
    uncounted: u64,
}

/// The reason why dispatch has stopped.
#[derive(Clone, Copy, Debug)]
enum Stop {
    /// No further request is complete.
    End,
    /// There is input to parse.
    More,
    /// The scanner has found a request that may have to wait. Its command may be resolved already.
    Request(Request, Option<Command>),
    Error(ProtocolError),
}

pub(super) struct Connection<'a> {
    context: ClientContext<'a>,
    socket: Socket<'a>,
    dispatcher: Dispatcher<'a>,
    /// The batches that the store is running, oldest first. The input begins with their requests.
    in_flight: VecDeque<(Box<InputBatch>, Started)>,
    /// The batch being filled; reused when empty.
    open: Option<Box<InputBatch>>,
    stop: Stop,
    /// The header of a proxy's current request.
    header: Option<Header>,
    /// The most requests that `open` takes. Only a proxy's request has a limit.
    batched_max: u64,
    /// Whether the last batch has filled the output buffer. The next then runs alone, to bound the
    /// memory of replies.
    has_large_replies: bool,
    /// Delays the start of the batch being filled, until the time that the store has asked for.
    timer: Option<Pin<Box<Sleep>>>,
    /// Ends a wait without reading, after which the connection reads ahead.
    read_ahead_timer: Option<Pin<Box<Sleep>>>,
    /// When the current pipeline was first refused, and the size of its largest read since then.
    refused: Option<(Instant, usize)>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        shared: &'a ServerState,
        client: &'a Arc<Client>,
        session: Session,
        reader: Reader,
        writer: Writer,
    ) -> Self {
        shared.runtimes.register();
        let context = ClientContext { shared, client };
        let socket = Socket::new(context, reader, writer);
        Self {
            context,
            socket,
            dispatcher: Dispatcher::new(context, session),
            in_flight: VecDeque::with_capacity(1),
            open: None,
            stop: Stop::End,
            header: None,
            batched_max: u64::MAX,
            has_large_replies: false,
            timer: None,
            read_ahead_timer: None,
            refused: None,
        }
    }

    /// Serves requests until the client disconnects, breaks the protocol or exceeds a limit, or the
    /// server stops. If the client begins a link, passes its stream to `link` instead.
    pub(super) async fn run(mut self, link: &mut Option<(Reader, Writer)>) -> io::Result<()> {
        let client = self.context.client;
        let served = {
            let mut serving = pin!(self.serve());
            let unless_dismissed = poll_fn(|context| match client.is_dismissed() {
                true => Poll::Ready(Ok(Flow::Dismissed)),
                false => serving.as_mut().poll(context),
            });
            catching(pin!(unless_dismissed)).await
        };
        if let Ok(Ok(Flow::Dismissed)) = served {
            // This is the task's last poll.
            let say_close = poll_fn(|context| {
                self.socket.try_say_close(context);
                Poll::Ready(())
            });
            say_close.await;
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if let Ok(Ok(Flow::Link)) = served {
            *link = Some(self.socket.into_halves());
            return Ok(());
        }
        let close = move || async move {
            let flow = match served {
                Ok(Err(error)) if error.kind() == MUST_CLOSE && !self.socket.is_within_reply() => {
                    Flow::Close
                }
                Ok(flow) => flow?,
                Err(panic) => self.report(&panic)?,
            };
            self.close(flow).await
        };
        contained(NAME, pin!(out_of_line(close))).await.unwrap_or(Ok(()))
    }

    /// Reports a panic, and queues the error for the client. Fails if a reply is incomplete,
    /// because the client would take the error for a part of that reply.
    #[cold]
    fn report(&mut self, panic: &Panic) -> io::Result<Flow> {
        panic.report(self.dispatcher.latest_command().unwrap_or(NAME));
        self.in_flight.clear();
        if self.socket.is_within_reply() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.socket.put_encoded(errors::AFTER_PANIC);
        Ok(Flow::Malformed)
    }

    /// Serves requests, and returns how the connection is to be closed. Every command passes this
    /// loop, on a client's own connection and on the stream of a proxy.
    async fn serve(&mut self) -> io::Result<Flow> {
        let mut flow = Flow::Continue;
        while flow == Flow::Continue {
            // Read, unless requests are left over.
            if !(self.has_requests() || self.fill().await? && self.accept_input()) {
                return Ok(self.flow_at_end());
            }
            // Parse and check the commands, and hand their batch to the store. There it continues
            // in `Requests::start` of the replica's crate. Other commands may have to wait.
            if !self.try_start() {
                flow = out_of_line(|| self.drain()).await?;
            }
            // Wait for the outcome, and send the replies. Later batches may start meanwhile.
            while !self.in_flight.is_empty() {
                let outcome = match poll_fn(|context| self.poll_in_flight(context)).await {
                    Some(outcome) => outcome,
                    None => out_of_line(|| self.watch_departure()).await,
                };
                self.reply(outcome).await?;
            }
        }
        Ok(flow)
    }

    /// Returns how to close after the end of the input. A proxy's client whose login has timed out
    /// must not continue on another node.
    fn flow_at_end(&mut self) -> Flow {
        let is_late = self.dispatcher.login_deadline().is_some_and(|at| at <= Instant::now());
        if is_late { Flow::Close } else { Flow::Continue }
    }

    /// Takes note of new input. Returns false if it exceeds the client buffer limit.
    #[inline]
    fn accept_input(&mut self) -> bool {
        if self.socket.has_overflowed() || self.socket.grew_past_limit() {
            self.socket.overflow();
            return false;
        }
        self.note_input();
        true
    }

    async fn close(mut self, mut flow: Flow) -> io::Result<()> {
        if self.socket.has_overflowed() {
            let error = self.context.buffer_limit_error("too much input is held by all clients");
            self.socket.send(error, self.dispatcher.protocol(), false).await?;
            flow = Flow::Oversized;
        }
        if self.context.client.is_stopping() && flow != Flow::Malformed {
            self.socket.send_invalidations(self.dispatcher.protocol());
        }
        if flow != Flow::Continue {
            self.socket.say_close();
        }
        let limits = &self.context.shared.linger;
        let linger = match flow {
            Flow::Malformed => Some(&limits.malformed),
            Flow::Oversized => Some(&limits.oversized),
            Flow::Continue | Flow::Close | Flow::Dismissed | Flow::Link => None,
        };
        // Closing can take long, so free an open transaction first.
        drop(self.dispatcher);
        self.context.shared.runtimes.pace().await;
        self.socket.close(linger).await
    }

    /// Waits for input. Returns false at its end, or if the client takes too long to authenticate.
    async fn fill(&mut self) -> io::Result<bool> {
        let protocol = self.dispatcher.protocol();
        while let Some(deadline) = self.dispatcher.login_deadline() {
            if deadline <= Instant::now() {
                return Ok(false);
            }
            let fill = out_of_line(|| timeout_at(deadline, self.socket.fill(protocol)));
            if let Ok(filled) = fill.await {
                return filled;
            }
        }
        if self.dispatcher.doubts().is_late() {
            out_of_line(|| self.socket.probe_input(None)).await;
            if !self.socket.has_backlog() {
                self.dispatcher.doubts().note_idle();
            }
        }
        self.context.client.idle.set_waiting(true);
        let filled = self.socket.fill(protocol).await;
        self.context.client.idle.set_waiting(false);
        if self.socket.may_have_more() {
            out_of_line(|| self.socket.fill_more()).await;
        }
        filled
    }

    /// Returns whether requests have arrived that are neither answered nor in flight.
    fn has_requests(&self) -> bool {
        !matches!(self.stop, Stop::End) || self.open.as_ref().is_some_and(|open| open.bytes > 0)
    }

    fn note_input(&mut self) {
        self.dispatcher.begin_requests();
        if matches!(self.stop, Stop::End) {
            self.stop = Stop::More;
        }
    }

    /// Dispatches all complete requests and starts their batch, as far as that needs no wait.
    #[inline(always)]
    fn try_start(&mut self) -> bool {
        if self.context.client.is_proxied() {
            return self.try_start_proxied();
        } else if self.dispatcher.login_deadline().is_some() {
            return false;
        }
        self.dispatch_ready();
        matches!(self.stop, Stop::End) && self.start(None)
    }

    /// Runs all complete requests and flushes the replies, or returns early once the last batch has
    /// started in the background. No batch may be in flight.
    async fn drain(&mut self) -> io::Result<Flow> {
        if self.context.client.is_proxied() {
            return self.drain_proxied().await;
        } else if self.dispatcher.login_deadline().is_some() {
            // The limits for parsing depend on the users.
            Box::pin(login::wait_until_unlocked(&self.context.shared.access)).await;
        }
        self.dispatcher.begin_requests();
        let mut result = self.dispatch_all().await;
        if matches!(result, Ok(Flow::Continue)) && self.start(None) {
            return result;
        }
        let mut part = self.open.take().unwrap_or_default();
        self.dispatcher
            .end_requests(std::mem::take(&mut part.uncounted), std::time::Instant::now());
        if result.is_ok() {
            result = self.execute(&mut part.pipeline).await.and(result);
        }
        let flow = result?;
        let (input_bytes, consumed) =
            (self.socket.input().0.len(), std::mem::take(&mut part.bytes));
        self.open = Some(part);
        if self.dispatcher.is_refusing()
            && !Box::pin(self.pipeline_continues(input_bytes, consumed)).await
        {
            self.refused = None;
            self.dispatcher.end_pipeline();
        }
        self.socket.consume(consumed);
        self.socket.flush().await?;
        self.socket.shrink();
        Ok(flow)
    }

    /// Executes a pipeline. Its requests must be at the start of the input buffer.
    async fn execute(&mut self, pipeline: &mut PipelineBatch) -> io::Result<()> {
        let input = self.socket.take_input();
        let result = self.dispatcher.execute(&mut self.socket, pipeline, &input).await;
        self.socket.return_input(input);
        result.or_else(|error| if error.kind() == REQUEST_ENDED { Ok(()) } else { Err(error) })
    }

    /// Returns whether the next input belongs to the refused pipeline. RESP does not mark the end
    /// of a pipeline, but a client that waits for its replies starts no new one before the flush.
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
}
