//! Limits and timeouts of the RESP frontend.

use std::time::Duration;

use super::codec::scanner::{self, Limits};

/// Limits and timeouts of the RESP frontend, and the version that it reports.
#[derive(Clone, Debug)]
pub struct Options {
    /// The version of the program.
    pub version: &'static str,
    /// Open connections. Further ones get an error and are closed.
    pub max_connections: usize,
    /// Arguments of one request, the command's name among them. By default only
    /// `max_request_bytes` limits them.
    pub max_args: usize,
    /// Bytes of one argument, except the payload of RESTORE.
    pub max_bulk_bytes: usize,
    /// Bytes of one request as sent, of one transaction, and of the keys one connection watches.
    pub max_request_bytes: usize,
    /// The client buffer limit: bytes of incomplete requests, pipelines with unread replies,
    /// transactions and blocked commands over all connections, beyond 128 KiB each. A connection
    /// that needs more is closed.
    pub max_held_bytes: u64,
    /// Bytes of one key.
    pub max_key_bytes: usize,
    /// Bytes of an inline request, and of a line that announces a length.
    pub max_inline_bytes: usize,
    /// Commands in one batch. A longer pipeline becomes several batches, one after the other.
    pub max_batch_commands: usize,
    /// Bytes of commands in one batch, unless a single command has more.
    pub max_batch_bytes: usize,
    /// Size of a connection's output buffer. Encoding pauses until a full buffer is flushed.
    pub max_output_bytes: usize,
    /// How long a client may leave its replies unread before it is cut off.
    pub write_timeout: Duration,
    /// How long connections may take to finish what they read before the node stops.
    pub stop_timeout: Duration,
    /// The maximum duration of WAIT, even with timeout 0.
    pub max_wait: Duration,
    /// Leader wait timeout: how long a command waits for an election before it is rejected.
    pub leader_patience: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION"),
            max_connections: 10_000,
            max_args: i32::MAX as usize,
            max_bulk_bytes: 8 << 20,
            max_request_bytes: 60 << 20,
            max_held_bytes: 1 << 30,
            max_key_bytes: 64 << 10,
            max_inline_bytes: 64 << 10,
            max_batch_commands: 1024,
            max_batch_bytes: 1 << 20,
            max_output_bytes: 64 << 10,
            write_timeout: Duration::from_secs(60),
            stop_timeout: Duration::from_secs(5),
            max_wait: Duration::from_secs(60),
            leader_patience: Duration::ZERO,
        }
    }
}

impl Options {
    /// Returns the limits that the scanner enforces.
    #[must_use]
    pub fn limits(&self) -> Limits {
        Limits {
            args: self.max_args.min(self.max_request_bytes / scanner::ARGUMENT_BYTES_MIN),
            bulk_bytes: self.max_bulk_bytes,
            request_bytes: self.max_request_bytes,
            inline_bytes: self.max_inline_bytes,
        }
    }
}
