//! Read half of a connection: the request buffer, its parser state and the read-ahead backlog.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{self, Poll};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::{Duration, timeout};

use crate::large;
use crate::resp::codec::scanner::Scanner;
use crate::resp::options::Options;
use crate::resp::shared::linger::Allowance;

/// The size of one read starts here, and adapts up to [`READ_BYTES_MAX`].
const READ_BYTES_MIN: usize = 4 * 1024;
pub(super) const READ_BYTES_MAX: usize = 64 * 1024;
/// Memory per parsed argument: its range, and its slice once the request is complete.
const ARGUMENT_BYTES: usize = 24;
/// A lingering close ends when the client sends nothing for this long.
const LINGER_IDLE_TIME: Duration = Duration::from_secs(1);

/// The read half of any transport.
pub(crate) type Reader = Box<dyn AsyncRead + Unpin + Send>;

/// Bytes that have been received and not yet executed.
pub(super) struct Input {
    reader: Reader,
    buffer: Vec<u8>,
    /// The parser's position in the first request of `buffer`.
    scanner: Scanner,
    /// Input that follows `buffer`.
    backlog: Backlog,
    /// The size of the next read.
    read_bytes: usize,
    /// Whether the last read was so large that it has raised that size.
    has_grown: bool,
}

impl Input {
    pub(super) fn new(reader: Reader, options: &Options) -> Self {
        Self {
            reader,
            buffer: Vec::new(),
            scanner: Scanner::new(options.limits()),
            backlog: Backlog::default(),
            read_bytes: READ_BYTES_MIN,
            has_grown: false,
        }
    }

    pub(super) fn into_reader(self) -> Reader {
        self.reader
    }

    pub(super) fn scanner(&mut self) -> &mut Scanner {
        &mut self.scanner
    }

    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.bytes
    }

    /// Returns the bytes that count against the client buffer limit.
    pub(super) fn held_bytes(&self) -> usize {
        let arguments = self.scanner.arguments().len() * ARGUMENT_BYTES;
        self.buffer.capacity() + arguments + self.backlog.bytes
    }

    /// Reserves capacity for the next read. Growing a large buffer yields, and cancelling that
    /// would waste the copy, so it is a separate step.
    pub(super) fn prepare_read(&mut self, options: &Options) -> impl Future<Output = ()> {
        self.reserve(self.read_bytes, options)
    }

    /// Returns whether [`Input::prepare_read`] has nothing to do.
    pub(super) fn is_prepared(&self) -> bool {
        self.buffer.is_empty() && self.buffer.capacity() >= self.read_bytes
    }

    pub(super) fn parts(&mut self) -> (&[u8], &mut Scanner) {
        (&self.buffer, &mut self.scanner)
    }

    fn poll_append(
        &mut self,
        context: &mut task::Context<'_>,
        bytes_max: usize,
    ) -> Poll<io::Result<usize>> {
        pin!(self.reader.read_buf(&mut (&mut self.buffer).limit(bytes_max))).poll(context)
    }

    /// Returns whether [`Input::poll_more`] reads nothing.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.buffer.len() >= READ_BYTES_MAX || self.backlog.bytes > 0
    }

    /// Appends input after the requests in flight, until the buffer holds `READ_BYTES_MAX`.
    pub(super) fn poll_more(&mut self, context: &mut task::Context<'_>) -> Poll<io::Result<usize>> {
        let length = self.buffer.len();
        if self.is_full() {
            return Poll::Pending;
        }
        if length == self.buffer.capacity() {
            self.buffer.reserve_exact(length.max(READ_BYTES_MIN).min(READ_BYTES_MAX - length));
        }
        self.poll_append(context, READ_BYTES_MAX - length)
    }

    /// Reads into the buffer and returns the length, zero at the end of the stream.
    pub(super) fn poll_read(&mut self, context: &mut task::Context<'_>) -> Poll<io::Result<usize>> {
        // The spare capacity may be far more than one read if a large argument is arriving.
        let read = task::ready!(self.poll_append(context, self.read_bytes))?;
        self.has_grown = read >= self.read_bytes && self.read_bytes < READ_BYTES_MAX;
        // A short read may be the tail of input that needs the current size to arrive in one read.
        let is_size_needed = (self.read_bytes / 2..self.read_bytes).contains(&self.buffer.len());
        if read >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        } else if read < self.read_bytes / 8 && !is_size_needed {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
        Poll::Ready(Ok(read))
    }

    /// Returns whether the last read was cut short by a size that has been raised since.
    pub(super) fn has_grown(&self) -> bool {
        self.has_grown
    }

    /// Reads, but returns zero instead of waiting or failing. An error recurs at the
    /// next read, at least as the end of the stream.
    pub(super) async fn read_available(&mut self) -> usize {
        self.has_grown = false;
        tokio::select! {
            biased;
            read = poll_fn(|context| self.poll_read(context)) => read.unwrap_or(0),
            () = std::future::ready(()) => 0,
        }
    }

    /// As [`Input::poll_read`], into the backlog.
    pub(super) async fn read_ahead(&mut self) -> io::Result<usize> {
        self.backlog.read_from(&mut self.reader).await
    }

    /// Moves about one batch of requests from the backlog to the buffer, and returns their size.
    pub(super) async fn refill_from_backlog(&mut self, options: &Options) -> usize {
        let wanted = (options.max_held_bytes / 256).min(options.max_batch_bytes as u64);
        let mut moved = 0;
        while moved as u64 <= wanted
            && let Some(chunk) = self.backlog.pop()
        {
            self.reserve(chunk.len(), options).await;
            self.buffer.extend_from_slice(&chunk);
            moved += chunk.len();
        }
        moved
    }

    /// Reserves capacity for `bytes` more, or for the rest of a large argument.
    async fn reserve(&mut self, bytes: usize, options: &Options) {
        let (length, capacity) = (self.buffer.len(), self.buffer.capacity());
        let needed = match large::bytes_to_reserve(length, self.scanner.missing(length)) {
            // One read more, or the last read would grow the buffer again.
            rest if rest > READ_BYTES_MAX => rest + READ_BYTES_MAX,
            _ => bytes,
        };
        if needed > capacity - length {
            // Capacity counts against the limit, so doubling stops at a fraction of it.
            let step = (options.max_held_bytes / 16).min(capacity as u64);
            large::grow(&mut self.buffer, needed.max(capacity - length + step as usize)).await;
        }
    }

    pub(super) fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    pub(super) fn return_buffer(&mut self, buffer: Vec<u8>) {
        self.buffer = buffer;
    }

    /// Removes the first bytes of the buffer, and frees excess memory.
    pub(super) fn consume(&mut self, bytes: usize) {
        if bytes < self.buffer.len() {
            self.buffer.drain(..bytes);
        } else if self.buffer.capacity() > self.read_bytes {
            self.buffer = Vec::new();
        } else {
            self.buffer.clear();
        }
        if self.backlog.bytes == 0 && !self.backlog.chunks.is_empty() {
            self.backlog.clear();
        }
    }

    /// Frees the buffer and any partly parsed request. No request can be read afterwards.
    pub(super) fn clear_buffer(&mut self) {
        self.buffer = Vec::new();
        drop(self.scanner.take_arguments());
    }

    pub(super) fn clear_backlog(&mut self) {
        self.backlog.clear();
    }

    /// Reads and drops input until the client closes or goes idle, or the allowance is spent.
    pub(super) async fn discard(&mut self, allowance: &Allowance) {
        // The allowance is checked on every wake-up: many connections may be waiting.
        let mut discard = poll_fn(|context| {
            if allowance.is_spent() {
                return Poll::Ready(0);
            }
            let mut scratch = [MaybeUninit::uninit(); READ_BYTES_MAX];
            let mut buffer = ReadBuf::uninit(&mut scratch);
            let read = task::ready!(Pin::new(&mut self.reader).poll_read(context, &mut buffer));
            let bytes = read.map_or(0, |()| buffer.filled().len());
            allowance.spend(bytes);
            Poll::Ready(bytes)
        });
        while let Ok(1..) = timeout(LINGER_IDLE_TIME, &mut discard).await {
            tokio::task::yield_now().await;
        }
    }
}

/// Input that was read while the connection waited for something else.
///
/// It is a list of chunks, so growing copies nothing and memory is released as it drains.
#[derive(Debug, Default)]
struct Backlog {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Backlog {
    /// Appends one read and returns its length, zero at the end of the stream. Cancel safe.
    async fn read_from(&mut self, reader: &mut Reader) -> io::Result<usize> {
        if self.chunks.back().is_none_or(|last| last.len() == last.capacity()) {
            let capacity = self.bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
            self.chunks.push_back(Vec::with_capacity(capacity));
        }
        let last = self.chunks.back_mut().expect("a chunk with spare capacity was just ensured");
        let read = reader.read_buf(last).await?;
        self.bytes += read;
        Ok(read)
    }

    /// Removes the oldest chunk.
    fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        if self.bytes == 0 {
            self.clear();
        }
        Some(chunk)
    }

    #[cold]
    fn clear(&mut self) {
        *self = Self::default();
    }
}
