//! Writes replies without deadlocking a client that sends its whole pipeline before it reads.
//!
//! While the socket accepts no replies, input is read into the backlog. Commands keep running as
//! long as the unsent replies are smaller than that backlog. So a pipeline holds at most about
//! twice the smaller of its requests and its replies: little for a bulk load, little for a bulk
//! read. An empty backlog implies that a flush leaves nothing unsent.
//!
//! At the client buffer limit reading stops, which only slows down a client that also reads. One
//! that reads nothing for [`STALL_TIME`] is deadlocked, and is closed.

use std::future::{poll_fn, ready};
use std::io;
use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until};

use super::Connection;
use super::intake::{READ_BYTES_MAX, STALL_TIME};

/// The most bytes in one write. Other tasks run between two writes, so that hundreds of clients
/// fetching large values cannot delay heartbeats.
const PIECE_BYTES: usize = 16 << 10;

impl Connection<'_> {
    /// Sends the output buffer, or queues it if there is a larger backlog to work on.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            self.server.stats.output_bytes.add(self.output.len() as u64);
            let written = if self.unsent.bytes() == 0 { self.try_write().await } else { 0 };
            if written < self.output.len() {
                self.unsent.push(Bytes::copy_from_slice(&self.output[written..]));
            }
            self.output.clear();
        }
        if self.unsent.bytes() == 0 { Ok(()) } else { self.write_unsent(false).await }
    }

    /// Sends every reply so far. Needed before a long wait and before closing.
    pub(super) async fn flush_all(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.write_unsent(true).await
    }

    /// Sends or queues a large value without copying it. The output buffer must be flushed.
    pub(super) async fn write_large(&mut self, value: Bytes) -> io::Result<()> {
        self.server.stats.output_bytes.add(value.len() as u64);
        self.unsent.push(value);
        self.write_unsent(false).await
    }

    /// Writes as much of the output buffer as the socket accepts now, and returns how much.
    async fn try_write(&mut self) -> usize {
        let mut written = 0;
        while written < self.output.len() {
            if written > 0 {
                tokio::task::yield_now().await;
            }
            let piece = &self.output[written..self.output.len().min(written + PIECE_BYTES)];
            let mut writer = Pin::new(&mut self.writer);
            match poll_fn(|context| Poll::Ready(writer.as_mut().poll_write(context, piece))).await {
                Poll::Ready(Ok(count @ 1..)) => written += count,
                // A broken stream fails again when the queued rest is written.
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
        written
    }

    /// Writes queued replies, and reads ahead while the socket accepts none.
    async fn write_unsent(&mut self, must_finish: bool) -> io::Result<()> {
        let timeout = self.server.options.write_timeout;
        let mut deadline = None;
        let mut received = 0;
        while self.unsent.bytes() > 0 {
            let may_return = !must_finish && self.unsent.bytes() <= self.backlog.bytes();
            let may_read = self.may_read();
            tokio::select! {
                biased;
                written = self.writer.write(self.unsent.front(PIECE_BYTES)) => {
                    match written? {
                        0 => return Err(io::ErrorKind::WriteZero.into()),
                        written => self.unsent.advance(written),
                    }
                    self.note_held();
                    deadline = None;
                    if self.unsent.bytes() > 0 {
                        tokio::task::yield_now().await;
                    }
                }
                () = ready(()), if may_return => break,
                read = self.backlog.read_from(&mut self.reader), if may_read => {
                    received += self.note_read_ahead(read?).await?;
                    // An upload in progress restarts the timeout; a trickle of bytes does not.
                    if received >= READ_BYTES_MAX && !self.has_overflowed {
                        (received, deadline) = (0, None);
                    }
                }
                () = async { sleep(STALL_TIME).await }, if !may_read && !self.is_at_end => {
                    self.check_overflow();
                }
                () = async {
                    sleep_until(*deadline.get_or_insert_with(|| Instant::now() + timeout)).await;
                } => {
                    let client = &self.client.peer;
                    tracing::warn!(%client, ?timeout, "closing a client that reads no replies");
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        Ok(())
    }
}
