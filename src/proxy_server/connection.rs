//! One client's socket, and its current stream to a node. One task polls both.
//!
//! Memory is bounded by backpressure: the proxy stops reading from a node whose client is behind,
//! and from a client whose node is. A client that sends a whole pipeline before it reads would
//! deadlock, so its input is read ahead, up to the memory limit of all connections.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftkv_frontends::resp::encode::{Protocol, encode};
use raftkv_frontends::resp::link::Halves;
use raftkv_proxy::protocol::Greeting;
use raftkv_proxy::{Address, Conversation, Ending, Rank, Route, StreamAction};
use raftkv_storage::keyspace::Reply;
use raftkv_support::task::BoxFuture;
use raftkv_support::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep_until, timeout};
use tracing::{debug, warn};

use crate::client_input::ClientInput;
use crate::shared::Shared;

const READ_BYTES: usize = 64 << 10;
/// Commands are read ahead up to this size while the client reads its replies.
const QUEUED_BYTES_MAX: usize = 2 << 20;
/// A connection may hold this much at the memory limit, so that one client cannot stop the others.
const OWN_BYTES: usize = 64 << 10;
/// A client is closed if it can make no progress at the memory limit for this long.
const STALL_MS: u64 = 2_000;
/// A client is closed if it reads none of its replies for this long. At the memory limit the time
/// is shorter, so that such a client goes before one that waits for its memory.
const WRITE_TIMEOUT_MS: u64 = 60_000;
const UNREAD_MS: u64 = STALL_MS / 2;
const MEMORY_POLL_MS: u64 = 20;
/// The delay before a stream grows by this much for each one that has failed, up to the maximum.
const BACKOFF_STEP_MS: u64 = 10;
const BACKOFF_MS_MAX: u64 = 250;
/// A stream that has lasted this long does not count as a failure, even if it has answered nothing.
const GOOD_STREAM_MS: u64 = 1_000;
/// Closing with unread input would reset the connection, and could destroy the last replies.
const LINGER_TIME: Duration = Duration::from_secs(1);

enum NodeStream {
    Down { retry_ms: u64 },
    Dialing(BoxFuture<'static, io::Result<Halves>>),
    Open { halves: Halves, since_ms: u64, must_shut_down: bool, was_up: bool },
}

pub(crate) struct Connection {
    shared: Arc<Shared>,
    client: Stream,
    peer: SocketAddr,
    /// `None` once no further commands are read.
    input: Option<ClientInput>,
    /// The error that follows the replies to all earlier commands.
    last_reply: Option<Reply>,
    conversation: Conversation,
    stream: NodeStream,
    /// The node of the current stream.
    node: Option<Address>,
    failures: usize,
    has_been_up: bool,
    route: Arc<Route>,
    /// The value of [`Shared::changes`] for `route`, and the wait for the next.
    changes: u64,
    next_change: Option<BoxFuture<'static, ()>>,
    timer: Option<(u64, Pin<Box<Sleep>>)>,
    /// Since when the client has read nothing, and since when it has waited for memory.
    blocked_ms: Option<u64>,
    starved_ms: Option<u64>,
    memory_bytes: usize,
}

impl Connection {
    pub(crate) async fn serve(shared: Arc<Shared>, client: TcpStream, peer: SocketAddr) {
        let Some(client) = Box::pin(shared.open_client(client)).await else { return };
        let Some(id) = shared.slots().acquire() else { return };
        shared.metrics.clients.fetch_add(1, Ordering::Relaxed);
        let timeout_ms = shared.options.timeout.as_millis() as u64;
        let mut connection = Self {
            input: Some(ClientInput::new(shared.options.max_memory_bytes)),
            conversation: Conversation::new(id, timeout_ms, shared.now_ms()),
            shared,
            client,
            peer,
            last_reply: None,
            stream: NodeStream::Down { retry_ms: 0 },
            node: None,
            failures: 0,
            has_been_up: false,
            route: Arc::default(),
            changes: 0,
            next_change: None,
            timer: None,
            blocked_ms: None,
            starved_ms: None,
            memory_bytes: 0,
        };
        poll_fn(|context| connection.poll(context)).await;
        if let Some(Ending::Broken(reason)) = connection.conversation.ending() {
            connection.shared.metrics.broken.fetch_add(1, Ordering::Relaxed);
            match connection.shared.may_warn() {
                true => warn!(client = %peer, reason, "disconnecting a client"),
                false => debug!(client = %peer, reason, "disconnecting a client"),
            }
        }
        let linger = async {
            connection.client.shutdown().await?;
            tokio::io::copy(&mut connection.client, &mut tokio::io::sink()).await
        };
        let _ = Box::pin(timeout(LINGER_TIME, linger)).await;
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let now_ms = self.shared.now_ms();
            if self.changes != self.shared.changes.load(Ordering::Acquire) {
                self.follow_route(context, now_ms);
            }
            let has_read = self.read_client(context, now_ms) | self.read_node(context, now_ms);
            let was_congested = self.conversation.is_congested();
            let commit_index = self.shared.commit_index.load(Ordering::Relaxed);
            let action = self.conversation.advance(commit_index, now_ms);
            let is_stream_new = self.write_node(context, action, now_ms);
            let is_client_new = self.write_client(context, now_ms);
            self.count_memory();
            if self.conversation.ending().is_some() && self.conversation.to_client.is_empty() {
                return Poll::Ready(());
            }
            let is_relieved = was_congested && !self.conversation.is_congested();
            if !(has_read
                || is_stream_new
                || is_client_new
                || is_relieved
                || self.poll_timer(context, now_ms))
            {
                self.conversation.shrink();
                return Poll::Pending;
            }
        }
    }

    #[cold]
    fn follow_route(&mut self, context: &mut Context<'_>, now_ms: u64) {
        let mut updates = self.shared.route.subscribe();
        let route = updates.borrow_and_update();
        self.changes = self.shared.changes.load(Ordering::Acquire);
        let before = std::mem::replace(&mut self.route, Arc::clone(&route));
        drop(route);
        let next_change =
            self.next_change.insert(Box::pin(async move { _ = updates.changed().await }));
        if next_change.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        if self.shared.is_stopping() {
            self.input = None;
            self.conversation.stop();
        }
        if self.has_been_up && before.cluster != self.route.cluster {
            self.conversation.end(Ending::Broken("the cluster has been restored or replaced"));
        }
        self.conversation.note_service(self.route.serving > 0, now_ms);
        if let Some(rank) = self.node.as_ref().and_then(|node| self.route.rank(node))
            && (rank == Rank::Best || matches!(self.stream, NodeStream::Open { .. }))
        {
            return self.conversation.plan_move(rank, now_ms);
        }
        self.close_stream(now_ms);
        (self.stream, self.failures) = (NodeStream::Down { retry_ms: now_ms }, 0);
    }

    fn close_stream(&mut self, now_ms: u64) {
        let was_good = matches!(self.stream, NodeStream::Open { since_ms, was_up: true, .. }
            if self.conversation.has_answered()
                || now_ms - since_ms >= GOOD_STREAM_MS
                || self.node.as_ref() != self.route.nodes.first());
        self.failures = if was_good { 0 } else { self.failures + 1 };
        let backoff_ms = BACKOFF_MS_MAX.min(BACKOFF_STEP_MS * self.failures as u64);
        (self.stream, self.node) = (NodeStream::Down { retry_ms: now_ms + backoff_ms }, None);
        self.conversation.disconnect(now_ms);
    }

    /// Returns whether anything has changed, as do the other steps.
    fn read_client(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let queued = self.conversation.queued_bytes();
        let wants_input = self.conversation.ending().is_none()
            && (queued < QUEUED_BYTES_MAX || self.blocked_ms.is_some());
        let Some(input) = self.input.as_mut().filter(|_| wants_input) else { return false };
        if queued + input.memory_bytes() > OWN_BYTES && !self.shared.has_memory() {
            return self.wait_for_memory(queued == 0 || self.blocked_ms.is_some(), now_ms);
        }
        self.starved_ms = None;
        let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut scratch);
        let Poll::Ready(read) = Pin::new(&mut self.client).poll_read(context, &mut buffer) else {
            return false;
        };
        match read.map(|()| buffer.filled()) {
            Ok([]) => self.conversation.end_input(now_ms),
            Err(_) => {
                self.conversation.note_unreachable();
                self.conversation.end_input(now_ms);
            }
            Ok(bytes) => match input.push(bytes, &mut self.conversation) {
                Ok(commands) => {
                    self.shared.metrics.commands.fetch_add(commands, Ordering::Relaxed);
                    return true;
                }
                Err(error) => {
                    self.last_reply = Some(error);
                    self.conversation.finish_input();
                }
            },
        }
        self.input = None;
        true
    }

    /// `is_stuck` means that the client's own memory cannot shrink unless the proxy reads more.
    #[cold]
    fn wait_for_memory(&mut self, is_stuck: bool, now_ms: u64) -> bool {
        let since_ms = self.starved_ms.filter(|_| is_stuck).unwrap_or(now_ms);
        self.starved_ms = Some(since_ms);
        if now_ms - since_ms < STALL_MS {
            return false;
        }
        let limit = self.shared.options.max_memory_bytes;
        let error = format!("ERR the proxy's clients hold more than {limit} bytes (--max-memory)");
        (self.input, self.starved_ms, self.last_reply) = (None, None, Some(Reply::error(error)));
        self.conversation.end(Ending::Broken("the proxy has reached --max-memory"));
        if self.blocked_ms.is_some() {
            self.conversation.drop_output();
        }
        true
    }

    fn read_node(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let stream = match &mut self.stream {
            _ if self.conversation.ending().is_some() => return false,
            NodeStream::Open { halves: (reader, _), .. } => reader,
            NodeStream::Down { retry_ms } => return *retry_ms <= now_ms && self.dial(),
            NodeStream::Dialing(dialing) => {
                let Poll::Ready(dialled) = dialing.as_mut().poll(context) else { return false };
                self.open_stream(dialled, now_ms);
                return true;
            }
        };
        let has_memory = self.shared.has_memory();
        if self.conversation.is_congested() || !has_memory && self.blocked_ms.is_some() {
            return false;
        }
        let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut scratch);
        let Poll::Ready(read) = Pin::new(stream).poll_read(context, &mut buffer) else {
            return false;
        };
        if read.is_err() || buffer.filled().is_empty() {
            self.close_stream(now_ms);
            return true;
        }
        let held_max = if has_memory { self.shared.options.max_memory_bytes / 8 } else { 0 };
        self.conversation.receive(buffer.filled(), held_max.max(OWN_BYTES), now_ms);
        if let NodeStream::Open { was_up: was_up @ false, .. } = &mut self.stream
            && self.conversation.is_up()
        {
            let has_moved = std::mem::replace(&mut self.has_been_up, true);
            self.shared.metrics.resumed.fetch_add(has_moved.into(), Ordering::Relaxed);
            *was_up = true;
        }
        true
    }

    #[cold]
    fn dial(&mut self) -> bool {
        let Some(node) = self.route.candidate(self.failures).cloned() else { return false };
        let (shared, address, client) = (Arc::clone(&self.shared), node.clone(), self.peer);
        let opening = async move { shared.links.open_stream(&shared, &address, client).await };
        self.stream = NodeStream::Dialing(Box::pin(opening));
        self.node = Some(node);
        true
    }

    #[cold]
    fn open_stream(&mut self, dialled: io::Result<Halves>, now_ms: u64) {
        let Ok(halves) = dialled else { return self.close_stream(now_ms) };
        self.stream =
            NodeStream::Open { halves, since_ms: now_ms, must_shut_down: false, was_up: false };
        let greeting = Greeting {
            cluster: self.route.cluster,
            is_remote: !self.peer.ip().to_canonical().is_loopback(),
            shows_cluster: self.shared.options.shows_cluster,
            ..Greeting::default()
        };
        self.conversation.connect(greeting, now_ms);
    }

    fn write_node(&mut self, context: &mut Context<'_>, action: StreamAction, now_ms: u64) -> bool {
        let NodeStream::Open { halves: (_, stream), must_shut_down, .. } = &mut self.stream else {
            return false;
        };
        *must_shut_down |= action == StreamAction::HalfClose;
        if action == StreamAction::Close {
            self.close_stream(now_ms);
            return true;
        }
        // After a write error the node's last notice may still be unread. The read will fail next.
        match write(stream, &mut self.conversation.to_node, context) {
            Poll::Ready(Err(_)) => self.conversation.to_node.clear(),
            Poll::Ready(Ok(())) if *must_shut_down => {
                *must_shut_down = Pin::new(stream).poll_shutdown(context).is_pending();
            }
            _ => {}
        }
        false
    }

    fn write_client(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let conversation = &mut self.conversation;
        if conversation.ending().is_some()
            && let Some(error) = self.last_reply.take().filter(|_| conversation.has_whole_output())
        {
            encode(error, Protocol::Resp2, &mut conversation.to_client);
        }
        let before = conversation.to_client.len();
        let written = write(&mut self.client, &mut conversation.to_client, context);
        let since_ms = self.blocked_ms.filter(|_| conversation.to_client.len() == before);
        let was_blocked = self.blocked_ms.is_some();
        self.blocked_ms = written.is_pending().then(|| since_ms.unwrap_or(now_ms));
        let blocked_for_ms = self.blocked_ms.map_or(0, |since_ms| now_ms - since_ms);
        if blocked_for_ms >= WRITE_TIMEOUT_MS {
            conversation.end(Ending::Broken("it reads no replies"));
        } else if blocked_for_ms >= UNREAD_MS
            && self.memory_bytes > OWN_BYTES
            && !self.shared.has_memory()
        {
            conversation
                .end(Ending::Broken("it reads no replies, and the proxy is at --max-memory"));
        } else if matches!(written, Poll::Ready(Err(_))) {
            // The input is still read to its end. A flush may fail again without any new output.
            conversation.note_unreachable();
            return before > 0;
        } else {
            return was_blocked != self.blocked_ms.is_some();
        }
        conversation.drop_output();
        conversation.abandon();
        (self.input, self.blocked_ms) = (None, None);
        true
    }

    fn count_memory(&mut self) {
        if self.memory_bytes > OWN_BYTES && self.shared.is_half_full() {
            self.conversation.limit_session(OWN_BYTES / 4);
        }
        let input = self.input.as_ref().map_or(0, ClientInput::memory_bytes);
        let bytes = input + self.conversation.memory_bytes();
        // The output's buffer keeps its size until the client has read all of it.
        let is_draining = !self.conversation.to_client.is_empty();
        self.set_memory(if is_draining { bytes.max(self.memory_bytes) } else { bytes });
    }

    fn set_memory(&mut self, bytes: usize) {
        let growth = bytes.wrapping_sub(std::mem::replace(&mut self.memory_bytes, bytes));
        if growth != 0 {
            self.shared.metrics.memory_bytes.fetch_add(growth, Ordering::Relaxed);
        }
    }

    /// Returns whether the earliest deadline has passed.
    fn poll_timer(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let retry_ms =
            if let NodeStream::Down { retry_ms } = self.stream { Some(retry_ms) } else { None };
        let times = [
            retry_ms.filter(|at_ms| *at_ms > now_ms),
            self.conversation.wake_at_ms(now_ms),
            self.blocked_ms.map(|_| (now_ms + 1).next_multiple_of(UNREAD_MS / 4)),
            self.starved_ms.map(|_| now_ms + MEMORY_POLL_MS),
        ];
        let Some(at_ms) = times.into_iter().flatten().min() else {
            self.timer = None;
            return false;
        };
        self.timer.take_if(|(set_ms, _)| *set_ms != at_ms);
        let deadline = self.shared.started + Duration::from_millis(at_ms);
        let (_, timer) = self.timer.get_or_insert_with(|| (at_ms, Box::pin(sleep_until(deadline))));
        timer.as_mut().poll(context).is_ready()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.set_memory(0);
        self.shared.metrics.clients.fetch_sub(1, Ordering::Relaxed);
        self.shared.slots().release(self.conversation.last_id());
    }
}

/// Writes a buffer, and removes what the stream has accepted.
fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    buffer: &mut BytesMut,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while !buffer.is_empty() {
        match std::task::ready!(Pin::new(&mut *stream).poll_write(context, buffer))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => buffer.advance(written),
        }
    }
    Pin::new(stream).poll_flush(context)
}
