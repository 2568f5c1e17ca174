//! Retries a write to a full socket on a timer, so that a slow reader's progress shows.
//!
//! Linux reports a socket as writable only once a third of its send buffer is free, which may be
//! more than 1 MiB. A client that reads less than that during a write timeout would look like one
//! that reads nothing. The kernel accepts a write as soon as any space is free.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// Far below the write timeouts. It exceeds the time for which a stalled client may keep memory
/// that others need, so that reading a trickle does not extend that time.
const INTERVAL: Duration = Duration::from_secs(5);

/// The timer of one socket. It exists only while writes are pending.
#[derive(Debug, Default)]
pub(super) struct WriteRetry(Option<Pin<Box<Sleep>>>);

impl WriteRetry {
    /// Returns the result of an ordinary write, unless that is pending and a retry is due. `write`
    /// then writes to the socket regardless of its readiness.
    #[inline]
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
        socket: &TcpStream,
        write: impl FnOnce(&Socket) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.0 = None;
            return polled;
        }
        // The timer stays elapsed until the socket is full again.
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep(INTERVAL)));
        ready!(timer.as_mut().poll(context));
        match write(&SockRef::from(socket)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                *timer = Box::pin(sleep(INTERVAL));
                // The next poll starts the new timer.
                context.waker().wake_by_ref();
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    }
}
