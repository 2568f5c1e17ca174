//! One client's socket, and its current stream to a node. One task polls both.
//!
//! This file only moves bytes. [`Conversation`] decides what to send, [`Backpressure`] when to
//! read, and [`Redial`] when to open a stream.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use raftkv_frontends::resp::encode::{Protocol, encode};
use raftkv_frontends::resp::link::Halves;
use raftkv_proxy::protocol::Greeting;
use raftkv_proxy::{Backpressure, Conversation, Ending, Reading, Redial, Route, StreamAction};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::ClusterId;
use raftkv_support::task::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Sleep, sleep_until, timeout};
use tracing::{debug, warn};

use crate::Order;
use crate::client_input::ClientInput;
use crate::descriptor::Descriptor;
use crate::handover::SuspendedClient;
use crate::listeners::{Accepted, ClientSocket};
use crate::shared::Shared;

const READ_BYTES: usize = 64 << 10;
/// Closing with unread input would reset the connection, and could destroy the last replies.
const LINGER_TIME: Duration = Duration::from_secs(1);
/// The proxy's exit waits only this long for a client that sends nothing more.
const IDLE_LINGER_TIME: Duration = Duration::from_millis(100);

enum NodeStream {
    Down,
    Dialing(BoxFuture<'static, io::Result<Halves>>),
    Open { halves: Halves, must_shut_down: bool },
}

pub(crate) struct Connection {
    shared: Arc<Shared>,
    client: Box<dyn ClientSocket>,
    peer: SocketAddr,
    input: ClientInput,
    /// The error that follows the replies to all earlier commands.
    last_reply: Option<Vec<u8>>,
    conversation: Conversation,
    backpressure: Backpressure,
    redial: Redial,
    stream: NodeStream,
    route: Arc<Route>,
    /// The value of [`Shared::changes`] for `route`, and the wait for the next.
    changes: u64,
    next_change: Option<BoxFuture<'static, ()>>,
    timer: Option<(u64, Pin<Box<Sleep>>)>,
    /// Whether the proxy's next program has taken over its slot.
    is_suspended: bool,
}

impl Connection {
    /// Serves a new client until its connection closes, or is suspended for a reload.
    pub(crate) async fn serve(shared: Arc<Shared>, client: Accepted) -> Option<SuspendedClient> {
        let peer = client.peer();
        let client = Box::pin(shared.open_client(client)).await?;
        let (id, timeout_ms) = (shared.slots().acquire()?, shared.options.timeout.as_millis());
        let conversation = Conversation::new(id, timeout_ms as u64, shared.now_ms());
        Self::new(shared, (client, peer), conversation, Redial::default()).run().await
    }

    /// Continues with a client of the proxy before a reload.
    pub(crate) async fn resume(
        shared: Arc<Shared>,
        old: SuspendedClient,
    ) -> Option<SuspendedClient> {
        let client = Accepted::resume(old.socket, old.peer).ok()?.into_plain();
        let (timeout_ms, now_ms) = (shared.options.timeout.as_millis() as u64, shared.now_ms());
        let conversation = Conversation::resume(old.conversation, timeout_ms, now_ms);
        let redial = Redial::resume(old.cluster.map(ClusterId));
        let mut connection = Self::new(shared, (client, old.peer), conversation, redial);
        old.failure.inspect(|reason| connection.note_broken(reason));
        connection.last_reply = old.last_reply;
        connection.take_input(&old.partial);
        connection.run().await
    }

    fn new(
        shared: Arc<Shared>,
        (client, peer): (Box<dyn ClientSocket>, SocketAddr),
        conversation: Conversation,
        redial: Redial,
    ) -> Self {
        shared.metrics.clients.fetch_add(1, Ordering::Relaxed);
        Self {
            input: ClientInput::new(shared.options.max_memory_bytes),
            conversation,
            shared,
            client,
            peer,
            last_reply: None,
            backpressure: Backpressure::default(),
            redial,
            stream: NodeStream::Down,
            route: Arc::default(),
            changes: 0,
            next_change: None,
            timer: None,
            is_suspended: false,
        }
    }

    async fn run(&mut self) -> Option<SuspendedClient> {
        poll_fn(|context| self.poll(context)).await;
        if !self.has_ended() {
            return self.suspend();
        }
        if let Some(Ending::Broken(reason)) = self.conversation.ending() {
            self.note_broken(reason);
        }
        let _ = Box::pin(timeout(LINGER_TIME, self.linger())).await;
        None
    }

    fn has_ended(&self) -> bool {
        self.conversation.ending().is_some() && self.conversation.to_client.is_empty()
    }

    fn note_broken(&self, reason: &str) {
        self.shared.metrics.broken.fetch_add(1, Ordering::Relaxed);
        match self.shared.may_warn() {
            true => warn!(client = %self.peer, reason, "disconnecting a client"),
            false => debug!(client = %self.peer, reason, "disconnecting a client"),
        }
    }

    /// Ends the output, and discards the input until the client closes. A reload does not wait for
    /// that, and a stop waits only for a client that still sends.
    async fn linger(&mut self) -> io::Result<()> {
        self.client.shutdown().await?;
        let (shared, mut updates) = (&self.shared, self.shared.route.subscribe());
        let (mut scratch, mut has_sent) = (vec![0; 4 << 10], false);
        loop {
            let is_too_late = async {
                drop(updates.wait_for(|_| shared.order().is_some()).await);
                if shared.order() == Some(Order::Stop) {
                    tokio::time::sleep(if has_sent { LINGER_TIME } else { IDLE_LINGER_TIME }).await;
                }
            };
            tokio::select! {
                biased;
                read = self.client.read(&mut scratch) => if read? == 0 {
                    return Ok(());
                },
                () = is_too_late => return Ok(()),
            }
            has_sent = true;
        }
    }

    fn suspend(&mut self) -> Option<SuspendedClient> {
        let socket = self.client.as_fd().try_clone_to_owned();
        let socket = socket.inspect_err(|error| self.note_broken(&error.to_string())).ok()?;
        let conversation = self.conversation.suspend(self.shared.now_ms());
        self.is_suspended = true;
        Some(SuspendedClient {
            socket: Descriptor(socket),
            peer: self.peer,
            conversation,
            cluster: self.redial.served_by().map(|id| id.0),
            partial: self.input.partial().to_vec(),
            last_reply: self.last_reply.take(),
            failure: match self.conversation.ending() {
                Some(Ending::Broken(reason)) => Some(reason.to_owned()),
                _ => None,
            },
        })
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
            if self.has_ended() || self.conversation.may_suspend(now_ms) {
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
        self.route = Arc::clone(&route);
        drop(route);
        let next_change =
            self.next_change.insert(Box::pin(async move { _ = updates.changed().await }));
        if next_change.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        match self.shared.order() {
            Some(Order::Stop) => self.conversation.stop(),
            Some(Order::Suspend) => self.conversation.prepare_to_suspend(now_ms),
            None => {}
        }
        if !self.redial.follow(&mut self.conversation, &self.route, now_ms) {
            self.stream = NodeStream::Down;
        }
    }

    fn close_stream(&mut self, now_ms: u64) {
        self.stream = NodeStream::Down;
        self.redial.note_closed(&mut self.conversation, &self.route, now_ms);
    }

    /// Returns whether anything has changed, as do the other steps.
    fn read_client(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let Self { conversation, input, shared, .. } = self;
        let memory = shared.memory();
        match self.backpressure.read_client(conversation, input.memory_bytes(), memory, now_ms) {
            Reading::Now => {}
            Reading::Later => return false,
            Reading::OutOfMemory => {
                self.set_last_reply(Reply::error(format!(
                    "ERR the proxy's clients hold more than {} bytes (--max-memory)",
                    memory.limit_bytes
                )));
                return true;
            }
        }
        let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut scratch);
        let Poll::Ready(read) = Pin::new(&mut self.client).poll_read(context, &mut buffer) else {
            return false;
        };
        match read.map(|()| buffer.filled()) {
            Ok([]) => conversation.end_input(now_ms),
            Err(_) => {
                conversation.note_unreachable();
                conversation.end_input(now_ms);
            }
            Ok(bytes) => self.take_input(bytes),
        }
        true
    }

    fn take_input(&mut self, bytes: &[u8]) {
        match self.input.push(bytes, &mut self.conversation) {
            Ok(commands) => _ = self.shared.metrics.commands.fetch_add(commands, Ordering::Relaxed),
            Err(error) => {
                self.set_last_reply(error);
                self.conversation.finish_input();
            }
        }
    }

    #[cold]
    fn set_last_reply(&mut self, error: Reply) {
        let mut encoded = BytesMut::new();
        encode(error, Protocol::Resp2, &mut encoded);
        self.last_reply = Some(encoded.into());
    }

    fn read_node(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let stream = match &mut self.stream {
            _ if self.conversation.ending().is_some() => return false,
            NodeStream::Open { halves: (reader, _), .. } => reader,
            NodeStream::Down => return self.dial(now_ms),
            NodeStream::Dialing(dialing) => {
                let Poll::Ready(dialled) = dialing.as_mut().poll(context) else { return false };
                self.open_stream(dialled, now_ms);
                return true;
            }
        };
        let Some(held_max) = self.backpressure.read_node(&self.conversation, self.shared.memory())
        else {
            return false;
        };
        let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut scratch);
        let Poll::Ready(read) = Pin::new(stream).poll_read(context, &mut buffer) else {
            return false;
        };
        if read.is_err() || buffer.filled().is_empty() {
            self.close_stream(now_ms);
            return true;
        }
        self.conversation.receive(buffer.filled(), held_max, now_ms);
        if self.redial.note_input(&self.conversation) {
            self.shared.metrics.resumed.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    #[cold]
    fn dial(&mut self, now_ms: u64) -> bool {
        let Some(node) = self.redial.due_node(&self.route, now_ms).cloned() else { return false };
        self.redial.note_dialing(node.clone());
        let (shared, client) = (Arc::clone(&self.shared), self.peer);
        let opening = async move { shared.links.open_stream(&shared, &node, client).await };
        self.stream = NodeStream::Dialing(Box::pin(opening));
        true
    }

    #[cold]
    fn open_stream(&mut self, dialled: io::Result<Halves>, now_ms: u64) {
        let Ok(halves) = dialled else { return self.close_stream(now_ms) };
        self.stream = NodeStream::Open { halves, must_shut_down: false };
        self.redial.note_open(now_ms);
        let greeting = Greeting {
            cluster: self.route.cluster,
            is_remote: !self.peer.ip().to_canonical().is_loopback(),
            shows_cluster: self.shared.options.shows_cluster,
            secret: Some(self.shared.identity.secret),
            ..Greeting::default()
        };
        self.conversation.connect(greeting, now_ms);
    }

    fn write_node(&mut self, context: &mut Context<'_>, action: StreamAction, now_ms: u64) -> bool {
        let NodeStream::Open { halves: (_, stream), must_shut_down } = &mut self.stream else {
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
            conversation.to_client.extend_from_slice(&error);
        }
        let before = conversation.to_client.len();
        let written = write(&mut self.client, &mut conversation.to_client, context);
        let progress = (written.is_pending(), conversation.to_client.len() < before);
        let has_changed =
            self.backpressure.note_write(conversation, progress, self.shared.memory(), now_ms);
        if let Poll::Ready(Err(_)) = written {
            // The input is still read to its end. A flush may fail again without any new output.
            conversation.note_unreachable();
            return before > 0;
        }
        has_changed
    }

    fn count_memory(&mut self) {
        let Self { conversation, input, shared, .. } = self;
        if !conversation.takes_input() {
            input.clear();
        }
        let growth =
            self.backpressure.count_memory(conversation, input.memory_bytes(), shared.memory());
        if growth != 0 {
            shared.metrics.memory_bytes.fetch_add(growth, Ordering::Relaxed);
        }
    }

    /// Returns whether the earliest deadline has passed.
    fn poll_timer(&mut self, context: &mut Context<'_>, now_ms: u64) -> bool {
        let times = [
            self.redial.retry_at_ms().filter(|at_ms| *at_ms > now_ms),
            self.conversation.wake_at_ms(now_ms),
            self.backpressure.wake_at_ms(now_ms),
        ];
        let Some(at_ms) = times.into_iter().flatten().min() else {
            self.timer = None;
            return false;
        };
        self.timer.take_if(|(set_ms, _)| *set_ms != at_ms);
        let deadline = self.shared.instant_of(at_ms);
        let (_, timer) = self.timer.get_or_insert_with(|| (at_ms, Box::pin(sleep_until(deadline))));
        timer.as_mut().poll(context).is_ready()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let memory_bytes = self.backpressure.memory_bytes();
        self.shared.metrics.memory_bytes.fetch_sub(memory_bytes, Ordering::Relaxed);
        self.shared.metrics.clients.fetch_sub(1, Ordering::Relaxed);
        if !self.is_suspended {
            self.shared.slots().release(self.conversation.last_id());
        }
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
