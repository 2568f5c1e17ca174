//! Write half of a connection: the reply encoder, its buffer and the queue of unsent bytes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{self, Poll};

use bytes::{Buf, Bytes, BytesMut};
use raftkv_proxy::protocol::Notice;
use raftkv_storage::keyspace::Reply;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::resp::codec::encode::{self, Encoder, Protocol, Step};
use crate::resp::shared::mailbox::Frame;

/// The most bytes of replies in one write, unless there are few connections. Other tasks run
/// between two writes, so that hundreds of clients fetching large values cannot delay heartbeats.
const WRITE_BYTES_MAX: usize = 16 << 10;
/// The largest buffer that an idle connection keeps. There may be ten thousand of them.
const IDLE_CAPACITY_MAX: usize = 16 << 10;

/// The write half of any transport.
pub(crate) type Writer = Box<dyn AsyncWrite + Unpin + Send>;

/// Replies that have not been written yet.
pub(super) struct Output {
    writer: Writer,
    encoder: Encoder,
    /// Set while the last reply is not completely encoded.
    unfinished: Option<(Step, Protocol)>,
    /// Whether the bytes so far may end within a reply. Unlike `unfinished`, it survives a panic.
    pub(super) is_within_reply: bool,
    buffer: BytesMut,
    /// The size at which `buffer` must be flushed.
    limit_bytes: usize,
    /// The most bytes in one write.
    quantum_bytes: usize,
    /// Replies that precede `buffer`.
    unsent: Unsent,
    /// False while the writer holds bytes that it has accepted, as TLS does on a full socket.
    is_flushed: bool,
}

impl Output {
    pub(super) fn new(writer: Writer, limit_bytes: usize) -> Self {
        Self {
            writer,
            encoder: Encoder::default(),
            unfinished: None,
            is_within_reply: false,
            buffer: BytesMut::new(),
            limit_bytes,
            quantum_bytes: WRITE_BYTES_MAX,
            unsent: Unsent::default(),
            is_flushed: true,
        }
    }

    pub(super) fn into_writer(self) -> Writer {
        self.writer
    }

    /// Allows larger writes until [`Output::shrink`], and returns their size.
    pub(super) fn raise_quantum(&mut self, bytes: usize) -> usize {
        self.quantum_bytes = bytes.max(WRITE_BYTES_MAX);
        self.quantum_bytes
    }

    /// Raises the write size to this connection's share of 2 MiB, so that one write by every
    /// connection does not delay a heartbeat. A system call costs as much as copying tens of KiB.
    pub(super) fn share_writes_with(&mut self, connections: usize) {
        const ALL_WRITES_BYTES: usize = 2 << 20;
        const CONNECTIONS_MIN: usize = 4;
        self.raise_quantum(ALL_WRITES_BYTES / connections.max(CONNECTIONS_MIN));
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Drops the buffered replies to MULTI and the queued commands, if they are the last ones.
    /// ioredis repeats a transaction only if it has got none of its replies.
    pub(super) fn discard_open_transaction(&mut self) {
        let mut rest = &self.buffer[..];
        while let Some(earlier) = rest.strip_suffix(b"+QUEUED\r\n") {
            rest = earlier;
        }
        if let Some(earlier) =
            rest.strip_suffix(b"+OK\r\n").filter(|_| rest.len() < self.buffer.len())
        {
            self.buffer.truncate(earlier.len());
        }
    }

    /// Returns the queued bytes. Any that the writer holds count as one.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.bytes + usize::from(!self.is_flushed)
    }

    /// Returns the bytes that count against the client buffer limit.
    pub(super) fn held_bytes(&self) -> usize {
        self.unsent.held_bytes()
    }

    pub(super) fn is_full(&self) -> bool {
        self.unfinished.is_some() || self.buffer.len() >= self.limit_bytes
    }

    /// Encodes a reply until it is complete or the buffer must be flushed.
    #[inline]
    pub(super) fn start_reply(&mut self, reply: Reply, protocol: Protocol) {
        self.is_within_reply = true;
        match self.encoder.start(reply, protocol, &mut self.buffer, self.limit_bytes) {
            Step::Done => self.is_within_reply = false,
            step => self.unfinished = Some((step, protocol)),
        }
    }

    pub(super) fn take_unfinished(&mut self) -> Option<(Step, Protocol)> {
        self.unfinished.take()
    }

    /// Continues an incomplete reply after a flush.
    pub(super) fn resume_reply(&mut self, protocol: Protocol) {
        let step = self.encoder.resume(protocol, &mut self.buffer, self.limit_bytes);
        self.is_within_reply = step != Step::Done;
        self.unfinished = self.is_within_reply.then_some((step, protocol));
    }

    pub(super) fn begin_array(&mut self, length: usize) {
        encode::length(b'*', length, &mut self.buffer);
    }

    pub(super) fn append(&mut self, encoded: &[u8]) {
        self.buffer.extend_from_slice(encoded);
    }

    pub(super) fn put_notice(&mut self, notice: &Notice) {
        notice.encode(&mut self.buffer);
    }

    /// Begins a pub/sub message or a MONITOR line. A proxy first gets the message's position.
    pub(super) fn begin_frame(&mut self, frame: &Frame, protocol: Protocol, is_proxied: bool) {
        if let Some(position) = frame.position.filter(|_| is_proxied) {
            self.put_notice(&Notice::Message(position));
        }
        self.append(&[frame.marker(protocol)]);
    }

    /// Queues a large value without copying it. The buffer must be empty.
    pub(super) fn queue_large(&mut self, value: Bytes) {
        self.unsent.push(value);
    }

    /// Empties the buffer: writes as much as the socket accepts now, and queues the remainder.
    pub(super) async fn write_or_queue(&mut self) {
        let mut written = 0;
        while self.unsent.bytes == 0 && written < self.buffer.len() {
            if written > 0 {
                tokio::task::yield_now().await;
            }
            let piece = &self.buffer[written..self.buffer.len().min(written + self.quantum_bytes)];
            let mut writer = Pin::new(&mut self.writer);
            match poll_fn(|context| Poll::Ready(writer.as_mut().poll_write(context, piece))).await {
                Poll::Ready(Ok(count @ 1..)) => written += count,
                // A broken stream fails again when the queued remainder is written.
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
        self.queue_from(written);
        self.try_flush().await;
    }

    /// Returns whether there are buffered replies that [`Output::write_once`] may write.
    pub(super) fn fits_one_write(&self) -> bool {
        self.unsent.bytes == 0 && (1..=self.quantum_bytes).contains(&self.buffer.len())
    }

    /// As [`Output::write_or_queue`], but makes a single write and so never yields.
    #[inline]
    pub(super) fn write_once(&mut self, context: &mut task::Context<'_>) {
        let written = Pin::new(&mut self.writer).poll_write(context, &self.buffer);
        self.queue_from(if let Poll::Ready(Ok(count)) = written { count } else { 0 });
        let flushed = Pin::new(&mut self.writer).poll_flush(context);
        self.is_flushed = matches!(flushed, Poll::Ready(Ok(())));
    }

    /// Empties the buffer, and queues all but its first `written` bytes.
    #[inline]
    fn queue_from(&mut self, written: usize) {
        if written < self.buffer.len() {
            self.unsent.push(Bytes::copy_from_slice(&self.buffer[written..]));
        }
        self.buffer.clear();
    }

    /// Makes one write from the queue, or flushes the writer if the queue is empty. Cancel safe.
    pub(super) async fn write_queued(&mut self) -> io::Result<()> {
        if self.unsent.bytes == 0 {
            self.writer.flush().await?;
            self.is_flushed = true;
            return Ok(());
        }
        let written = self.writer.write(self.unsent.front(self.quantum_bytes)).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.unsent.advance(written);
        self.try_flush().await;
        Ok(())
    }

    /// Flushes the writer without waiting. An error recurs in [`Output::write_queued`].
    async fn try_flush(&mut self) {
        let mut writer = Pin::new(&mut self.writer);
        let flushed = poll_fn(|context| Poll::Ready(writer.as_mut().poll_flush(context))).await;
        self.is_flushed = matches!(flushed, Poll::Ready(Ok(())));
    }

    /// Frees the buffer, which must be empty, if a large reply has grown it.
    pub(super) fn shrink(&mut self) {
        self.quantum_bytes = WRITE_BYTES_MAX;
        if self.buffer.capacity() > IDLE_CAPACITY_MAX {
            self.buffer = BytesMut::new();
        }
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.writer.shutdown().await
    }
}

/// Encoded replies that the socket has not accepted yet.
///
/// It is a list of chunks, so growing copies nothing and memory is released as it drains.
#[derive(Debug, Default)]
struct Unsent {
    chunks: VecDeque<Bytes>,
    bytes: usize,
}

impl Unsent {
    /// Returns the bytes that count against the client buffer limit. The newest chunk does not: it
    /// is one output buffer or one value, which any slow reader may hold.
    fn held_bytes(&self) -> usize {
        self.bytes - self.chunks.back().map_or(0, Bytes::len)
    }

    #[cold]
    fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.bytes += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Returns up to `max_bytes` of the oldest chunk.
    fn front(&self, max_bytes: usize) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| &chunk[..chunk.len().min(max_bytes)])
    }

    /// Removes a prefix of [`Unsent::front`].
    fn advance(&mut self, written: usize) {
        let Some(chunk) = self.chunks.front_mut() else { return };
        chunk.advance(written);
        self.bytes -= written;
        if self.bytes == 0 {
            *self = Self::default();
        } else if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}
