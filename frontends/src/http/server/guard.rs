//! Stream wrapper beneath hyper that adds timeouts, rejects URL fragments and intercepts hyper's
//! own error responses.
//!
//! - The header timeout runs from the first byte of a request until its head is complete, so a
//!   slowly sent head is cut off long before an idle connection. The write timeout runs while the
//!   client reads nothing of a response.
//! - A `#` in the request target is an error. Hyper would drop it and all that follows, so `PUT
//!   /kv/user#1` would write the wrong key. Of pipelined requests only the first is checked,
//!   because hyper has already buffered the others.
//! - Hyper answers a malformed request with a bare status. Anything written while no request is
//!   being handled is such a response, and the connection's last. It is suppressed and its status
//!   recorded, so that the server can send a JSON error instead.
//! - The end of the input reaches hyper only once it [may cancel](Departure) the active request.

use std::io::{self, Error, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::http::departure::Departure;

/// How a HEAD request begins.
const HEAD: &[u8] = b"HEAD ";

/// A bidirectional byte stream.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}
impl<C: AsyncRead + AsyncWrite + Unpin + Send> Transport for C {}
/// A boxed transport.
pub(crate) type Stream = Box<dyn Transport>;

/// A stream with a header timeout and a write timeout.
pub(crate) struct Guard {
    stream: Stream,
    phases: Phases,
    /// `None` if the stream is not a client's connection to a node.
    departure: Option<Departure>,
    /// The phase number at the last read.
    last_phase: usize,
    head: Timeout,
    stall: Timeout,
    /// Whether the head that is being read is one of a HEAD request.
    is_head: bool,
    /// The position in the request line after the last read.
    line: Line,
    /// The status of hyper's intercepted error response.
    hyper_status: Option<StatusCode>,
}

/// The state of the scan of a request line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    /// Empty lines may stand before it (RFC 9112, section 2.2).
    Begins,
    Method,
    Target,
    /// A `#` was in the target.
    Fragment,
    /// After the target, or in input that is not a request.
    Over,
}

impl Line {
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Begins, b'\r' | b'\n') => Self::Begins,
            (Self::Begins | Self::Method, b'A'..=b'Z') => Self::Method,
            (Self::Method, b' ') => Self::Target,
            (Self::Target, b'#') => Self::Fragment,
            (Self::Target, byte) if byte != b' ' && byte != b'\n' => Self::Target,
            (Self::Fragment, _) => Self::Fragment,
            _ => Self::Over,
        }
    }
}

/// The facts about a connection's end that decide its last response.
#[derive(Debug)]
pub(crate) struct End {
    /// The request head timed out.
    pub(crate) head_timed_out: bool,
    /// The request target contained a `#`.
    pub(crate) has_fragment: bool,
    /// Hyper rejected the request with this status.
    pub(crate) hyper_status: Option<StatusCode>,
    /// Whether the input began as a HEAD request, whose response has no body.
    pub(crate) is_head: bool,
}

/// Tracks whether a connection is waiting for a request head or handling a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Phases(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// Even while waiting for a head, odd while handling a request.
    begun: AtomicUsize,
    /// The value of `begun` when all responses were last flushed.
    settled: AtomicUsize,
}

/// Marks a request as active, from its complete head until hyper has taken the whole response.
#[derive(Debug)]
pub(crate) struct ActiveRequest(Phases);

impl Phases {
    /// A head is complete.
    pub(crate) fn begin(&self) -> ActiveRequest {
        self.0.begun.fetch_add(1, Ordering::Relaxed);
        ActiveRequest(self.clone())
    }

    /// Returns the number of phase changes, which is zero before the first request.
    pub(crate) fn count(&self) -> usize {
        self.0.begun.load(Ordering::Relaxed)
    }

    /// Records that all output has been flushed.
    fn settle(&self) {
        let count = self.count();
        if count.is_multiple_of(2) {
            self.0.settled.store(count, Ordering::Relaxed);
        }
    }

    /// Returns whether every request has been answered, to the last byte.
    pub(crate) fn is_settled(&self) -> bool {
        self.count() == self.0.settled.load(Ordering::Relaxed)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.0.begun.fetch_add(1, Ordering::Relaxed);
    }
}

/// A response body that ends the active request when hyper has consumed and dropped it.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    body: Body,
    _active: ActiveRequest,
}

impl ResponseBody {
    /// Ties `active` to the lifetime of `body`.
    pub(crate) fn new(body: Body, active: ActiveRequest) -> Self {
        Self { body, _active: active }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A restartable timeout. Its timer is created only when I/O first has to wait, because most
/// requests never do.
#[derive(Debug)]
struct Timeout {
    time: Duration,
    is_running: bool,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timeout {
    fn new(time: Duration) -> Self {
        Self { time, is_running: false, sleep: None }
    }

    fn start(&mut self) {
        self.is_running = true;
    }

    fn stop(&mut self) {
        (self.is_running, self.sleep) = (false, None);
    }

    /// Returns an error if the timeout has expired, and otherwise schedules a wake-up for it.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if !self.is_running {
            return Ok(());
        }
        let time = self.time;
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep(time)));
        match sleep.as_mut().poll(context) {
            Poll::Ready(()) => Err(Error::from(ErrorKind::TimedOut)),
            Poll::Pending => Ok(()),
        }
    }
}

impl Guard {
    /// Wraps a stream. The caller reports each request through `phases`.
    pub(super) fn new(
        stream: Stream,
        head: Duration,
        stall: Duration,
        phases: Phases,
        departure: Option<Departure>,
    ) -> Self {
        Self {
            stream,
            phases,
            departure,
            last_phase: 0,
            head: Timeout::new(head),
            stall: Timeout::new(stall),
            is_head: false,
            line: Line::Over,
            hyper_status: None,
        }
    }

    /// Returns the stream and how the connection ended. `unread` is the input that hyper did not
    /// consume.
    pub(crate) fn into_parts(self, unread: &[u8]) -> (Stream, End) {
        // Bytes read in an earlier phase belong to an earlier request.
        let is_last = self.last_phase == self.phases.count();
        let head_timed_out = is_last && self.head.sleep.is_some_and(|sleep| sleep.is_elapsed());
        let is_head = is_last && self.is_head || unread.starts_with(HEAD);
        let has_fragment = self.line == Line::Fragment;
        (
            self.stream,
            End { head_timed_out, has_fragment, hyper_status: self.hyper_status, is_head },
        )
    }

    /// Scans received bytes of a request head.
    fn scan_head(&mut self, bytes: &[u8]) {
        if !self.head.is_running {
            self.is_head = bytes.starts_with(HEAD);
            self.line = Line::Begins;
        }
        self.head.start();
        for byte in bytes {
            if matches!(self.line, Line::Over | Line::Fragment) {
                break;
            }
            self.line = self.line.after(*byte);
        }
    }

    /// Suppresses hyper's own error response, and returns whether `bytes` were one.
    fn intercept(&mut self, bytes: &[u8]) -> bool {
        if !self.phases.is_settled() {
            return false;
        }
        let status = bytes.strip_prefix(b"HTTP/1.").and_then(|rest| rest.get(2..5));
        let status = status.and_then(|digits| StatusCode::from_bytes(digits).ok());
        self.hyper_status = self.hyper_status.or(status);
        true
    }

    fn watch_write<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stall.stop();
            return written;
        }
        self.stall.start();
        self.stall.check(context)?;
        Poll::Pending
    }
}

impl AsyncRead for Guard {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A phase change since the last read means that the head was completed.
        let phases = self.phases.count();
        if phases != self.last_phase {
            self.last_phase = phases;
            self.head.stop();
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() {
            self.head.check(context)?;
        }
        let has_ended = read.is_ready() && buffer.filled().len() == before;
        if let Some(departure) = &mut self.departure
            && has_ended
            && !phases.is_multiple_of(2)
        {
            ready!(departure.poll(context));
        }
        ready!(read)?;
        if phases.is_multiple_of(2) && buffer.filled().len() > before {
            self.scan_head(&buffer.filled()[before..]);
        }
        let is_sound = self.line != Line::Fragment;
        Poll::Ready(is_sound.then_some(()).ok_or(Error::from(ErrorKind::InvalidData)))
    }
}

impl AsyncWrite for Guard {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.intercept(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.watch_write(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.intercept(pieces.first().map_or(&[], |first| first)) {
            return Poll::Ready(Ok(pieces.iter().map(|piece| piece.len()).sum()));
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.watch_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Hyper flushes when it has written everything, but TLS may still hold bytes.
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.phases.settle();
        }
        self.watch_write(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
