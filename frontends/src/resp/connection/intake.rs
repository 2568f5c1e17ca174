//! Reads requests, and accounts buffered bytes against the client buffer limit.

use std::io;
use std::time::Duration;

use bytes::BufMut;
use raftkv_storage::keyspace::Reply;
use tokio::io::AsyncReadExt;

use super::Connection;
use crate::large;

/// What is read at once to begin with; doubled while it is not enough.
pub(super) const READ_BYTES_MIN: usize = 4 * 1024;
pub(super) const READ_BYTES_MAX: usize = 64 * 1024;
/// Bytes per connection that do not count against the client buffer limit.
const FREE_BYTES: usize = 2 * READ_BYTES_MAX;
/// Memory per parsed argument: its range, and its slice once the request is complete.
const ARGUMENT_BYTES: usize = 24;
/// How long a connection may make no progress at the client buffer limit before it is closed.
pub(super) const STALL_TIME: Duration = Duration::from_secs(2);
/// After so much work it is the turn of others, in bytes that are read or understood. Else a client
/// that sends faster than it is served would have the loop to itself, also for what costs nothing.
const TURN_BYTES: usize = 16 * 1024;

impl Connection<'_> {
    /// Reads what there is; false if there will be no more.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        let read = loop {
            if self.backlog.bytes() > 0 || self.has_overflowed {
                self.take_backlog().await;
                return Ok(true);
            }
            if self.is_at_end || self.client.is_stopping() {
                return Ok(false);
            }
            if self.take_pushes() {
                self.flush().await?;
                // The flush may have read ahead.
                if self.backlog.bytes() > 0 || self.has_overflowed {
                    continue;
                }
            }
            self.reserve_input(self.read_bytes).await;
            // The space may be more: a large request has it before it comes.
            let mut space = (&mut self.input).limit(self.read_bytes);
            tokio::select! {
                biased;
                read = self.reader.read_buf(&mut space) => break read?,
                () = self.client.nudged() => {}
            }
        };
        // What happened before the requests came is told before they are answered.
        self.take_pushes();
        self.server.stats.input_bytes.add(read as u64);
        // As much as is asked for comes: ask for more next time. Little comes: do not hold memory
        // for more.
        if read >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        } else if read < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
        self.give_way(read).await;
        Ok(read > 0)
    }

    /// Moves about one batch of requests from the backlog to the input buffer.
    async fn take_backlog(&mut self) {
        let options = &self.server.options;
        let wanted = (options.max_held_bytes / 256).min(options.max_batch_bytes as u64);
        let mut taken = 0;
        while taken as u64 <= wanted
            && let Some(chunk) = self.backlog.pop()
        {
            self.reserve_input(chunk.len()).await;
            self.input.extend_from_slice(&chunk);
            taken += chunk.len();
        }
        self.give_way(taken).await;
    }

    /// Reserves input capacity for `bytes` more, or for the rest of a large argument.
    async fn reserve_input(&mut self, bytes: usize) {
        let (length, capacity) = (self.input.len(), self.input.capacity());
        let needed = match large::room(length, self.scanner.missing(length)) {
            // One read more, or the last read would grow the buffer again.
            rest if rest > READ_BYTES_MAX => rest + READ_BYTES_MAX,
            _ => bytes,
        };
        if needed > capacity - length {
            // Capacity counts against the limit, so doubling stops at a fraction of it.
            let step = (self.server.options.max_held_bytes / 16).min(capacity as u64);
            large::grow(&mut self.input, needed.max(capacity - length + step as usize)).await;
        }
    }

    /// Takes note of work that was done, and lets others do theirs when it is their turn.
    pub(super) async fn give_way(&mut self, worked_bytes: usize) {
        self.worked_bytes += worked_bytes;
        if self.worked_bytes >= TURN_BYTES {
            self.worked_bytes = 0;
            tokio::task::yield_now().await;
        }
    }

    /// Returns whether this request has grown when all together are too large already.
    pub(super) fn is_too_much(&mut self) -> bool {
        self.note_held() && self.server.held.bytes() > self.server.options.max_held_bytes
    }

    /// Takes note of how much is held of requests; returns whether that has grown.
    pub(super) fn note_held(&mut self) -> bool {
        let parsing = self.input.capacity() + self.scanner.arguments().len() * ARGUMENT_BYTES;
        let queued = self.backlog.bytes() + self.unsent.held_bytes();
        let held = parsing + queued + self.under_way + self.session.transaction.bytes();
        self.share.set(held.saturating_sub(FREE_BYTES))
    }

    /// A command that has waited is held no longer.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.under_way -= bytes;
        self.note_held();
    }

    /// Returns whether the backlog may grow. An eighth of the limit is left for requests in
    /// progress, so that one long pipeline does not get other clients closed.
    pub(super) fn may_read(&self) -> bool {
        let limit = self.server.options.max_held_bytes;
        let has_capacity = self.server.held.bytes() < limit - limit / 8;
        !self.is_at_end && (has_capacity || self.backlog.bytes() < READ_BYTES_MAX)
    }

    /// Accounts for a read into the backlog, and returns its length.
    pub(super) async fn note_read_ahead(&mut self, read: usize) -> io::Result<usize> {
        self.is_at_end = read == 0;
        self.server.stats.input_bytes.add(read as u64);
        if self.has_overflowed {
            self.backlog.clear();
            let allowance = &self.server.lingering.oversized;
            allowance.spend(read);
            if allowance.is_spent() {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
        }
        self.note_held();
        self.give_way(read).await;
        Ok(read)
    }

    /// Gives up after [`STALL_TIME`] at the limit, unless other clients have released memory.
    pub(super) fn check_overflow(&mut self) {
        if !self.may_read() {
            self.overflow();
        }
    }

    /// Drops the backlog and all later input. Commands that have run still get their replies.
    pub(super) fn overflow(&mut self) {
        if !std::mem::replace(&mut self.has_overflowed, true) {
            tracing::warn!(
                client = %self.client.peer,
                limit_bytes = self.server.options.max_held_bytes,
                held_by_all_bytes = self.server.held.bytes(),
                pipeline_bytes = self.backlog.bytes() + self.unsent.bytes(),
                "closing a client: the client buffer limit is reached; send smaller pipelines or \
                 requests, or raise --node-memory"
            );
        }
        self.backlog.clear();
        self.note_held();
    }

    /// Returns an error that names the client buffer limit.
    pub(super) fn buffer_limit_error(&self, cause: &str) -> Reply {
        let limit = self.server.options.max_held_bytes;
        Reply::error(format!(
            "ERR {cause}: the client buffer limit is {limit} bytes (grows with --node-memory)"
        ))
    }
}
