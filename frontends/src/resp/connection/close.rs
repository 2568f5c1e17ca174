//! Lingering close. Closing a socket with unread input resets the connection, and a client that is
//! still sending would never see its error. So its input is discarded first, within a rate limit.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll};

use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::time::{Duration, Instant, timeout};

use super::intake::READ_BYTES_MAX;
use super::{Connection, Flow};
use crate::pace::Pace;
use crate::resp::transaction::Transaction;

/// Lingering ends when the client sends nothing for this long.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// How much input is discarded, over all clients.
#[derive(Debug)]
pub(in crate::resp) struct Lingering {
    malformed: Allowance,
    /// Covers the largest argument that Redis accepts.
    pub(super) oversized: Allowance,
}

impl Default for Lingering {
    fn default() -> Self {
        let allowance = |bytes_per_second, burst_bytes, seconds| Allowance {
            pace: Mutex::new(Pace::new(bytes_per_second, burst_bytes)),
            time: Duration::from_secs(seconds),
        };
        Self {
            malformed: allowance(4 << 20, 16 << 20, 1),
            oversized: allowance(32 << 20, 512 << 20, 30),
        }
    }
}

/// A shared rate limit on discarded bytes, and how long one connection may linger.
#[derive(Debug)]
pub(super) struct Allowance {
    pace: Mutex<Pace>,
    time: Duration,
}

impl Allowance {
    fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_spent(&self) -> bool {
        self.pace().wait(Instant::now()).is_some()
    }

    pub(super) fn spend(&self, bytes: usize) {
        let _ = self.pace().note(u32::try_from(bytes).unwrap_or(u32::MAX), Instant::now());
    }
}

impl Connection<'_> {
    /// Sends the remaining replies and ends the stream.
    pub(super) async fn close(mut self, flow: Flow) -> io::Result<()> {
        // Other clients need not wait for this memory.
        self.input = Vec::new();
        self.session.transaction = Transaction::default();
        drop(self.scanner.take_arguments());
        self.note_held();
        self.flush_all().await?;
        self.backlog.clear();
        self.note_held();
        timeout(self.server.options.write_timeout, self.writer.shutdown()).await??;
        let allowance = match flow {
            Flow::Reject => &self.server.lingering.malformed,
            Flow::Oversized => &self.server.lingering.oversized,
            Flow::More | Flow::Close => return Ok(()),
        };
        let linger = async {
            let mut scratch = vec![0; READ_BYTES_MAX];
            // The allowance is checked on every wake-up: many connections may be waiting.
            let mut discard = poll_fn(|context| {
                if allowance.is_spent() {
                    return Poll::Ready(0);
                }
                let mut buffer = ReadBuf::new(&mut scratch);
                let read = task::ready!(Pin::new(&mut self.reader).poll_read(context, &mut buffer));
                let bytes = read.map_or(0, |()| buffer.filled().len());
                allowance.spend(bytes);
                Poll::Ready(bytes)
            });
            while let Ok(1..) = timeout(IDLE_TIME, &mut discard).await {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = timeout(allowance.time, linger) => {}
            () = self.client.asked_to_stop() => {}
        }
        Ok(())
    }
}
