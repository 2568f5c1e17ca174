//! A connection between nodes, with an inactivity timeout.
//!
//! Any received byte shows that the peer is alive. An idle connection carries HTTP/2 pings. During
//! a one-way transfer, where pings queue behind the data, the listener sends progress frames back.

use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raftkv_support::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Timers are aligned to multiples of `GRID` from this instant, so one wake-up checks all sockets.
static GRID_START: LazyLock<Instant> = LazyLock::new(Instant::now);
const GRID: Duration = Duration::from_millis(500);

/// A stream whose blocked reads and writes fail once nothing has arrived for `silence`.
pub(crate) struct Socket {
    stream: Stream,
    silence: Duration,
    heard: Instant,
    /// The bytes in the kernel's receive queue when the timer last fired.
    queued: u64,
    /// Moved only when it fires, which keeps timer updates off the request path.
    timer: Pin<Box<Sleep>>,
}

impl Socket {
    pub(crate) fn new(stream: Stream, silence: Duration) -> Self {
        let timer = Box::pin(tokio::time::sleep(silence));
        Self { stream, silence, heard: Instant::now(), queued: 0, timer }
    }

    fn or_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            // Bytes may have arrived unread: HTTP/2 stops reading while it cannot write a control
            // frame, and this process may have been paused.
            let queued = rustix::io::ioctl_fionread(self.stream.tcp())?;
            if queued > std::mem::replace(&mut self.queued, queued) {
                self.heard = Instant::now();
            }
            if self.heard.elapsed() >= self.silence {
                let reason =
                    format!("nothing received for {:?} (see --election-timeout-ms)", self.silence);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
            let deadline = self.heard + self.silence;
            let phase_ns = (deadline - *GRID_START).subsec_nanos() % GRID.subsec_nanos();
            let early = deadline - Duration::new(0, phase_ns);
            self.timer.as_mut().reset(if early > Instant::now() { early } else { deadline });
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            (self.heard, self.queued) = (Instant::now(), 0);
        }
        self.or_timeout(context, read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.or_timeout(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.or_timeout(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.or_timeout(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.or_timeout(context, closed)
    }
}
