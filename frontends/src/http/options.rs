//! Limits and timeouts of the HTTP frontend.

use std::time::Duration;

/// The limits of the HTTP frontend. Nothing a client does goes beyond them.
#[derive(Clone, Debug)]
pub struct Options {
    /// Open connections. Further ones get 503 and are closed.
    pub max_connections: usize,
    /// Concurrent requests for data. Further ones get 503 immediately.
    pub max_in_flight: usize,
    /// The longest value. A longer one is answered 413.
    pub max_value_bytes: usize,
    /// Bytes of bodies held in memory over all connections, in both directions. A request that
    /// would need more is answered 503. Never taken as less than the longest body a request
    /// may have.
    pub max_buffered_bytes: usize,
    /// How many bytes of JSON a page of a listing takes before it ends early, with the link to the
    /// next one.
    pub max_page_bytes: usize,
    /// From the first byte of a request's head to its last.
    pub header_timeout: Duration,
    /// From the head of a request to the last byte of its body.
    pub body_timeout: Duration,
    /// How long a connection may wait for its next request.
    pub idle_timeout: Duration,
    /// How long a client may leave a response unread without taking a single byte of it.
    pub write_timeout: Duration,
    /// How long the node may take to answer a probe before `/livez` calls it stalled.
    pub probe_timeout: Duration,
    /// How long requests in progress may take to finish at shutdown.
    pub stop_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_connections: 1_000,
            max_in_flight: 1_024,
            max_value_bytes: 8 << 20,
            max_buffered_bytes: 256 << 20,
            max_page_bytes: 8 << 20,
            header_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(30),
            probe_timeout: Duration::from_secs(5),
            stop_timeout: Duration::from_secs(5),
        }
    }
}

impl Options {
    /// Returns the largest request body: a maximum-size value in base64, plus 64 KiB for other
    /// JSON.
    pub(super) fn max_body_bytes(&self) -> usize {
        let base64 = self.max_value_bytes.saturating_add(2) / 3;
        base64.saturating_mul(4).saturating_add(64 << 10)
    }

    /// Returns the largest response of `POST /command`. It leaves half of the budget to others.
    pub(super) fn max_results_bytes(&self) -> usize {
        (self.max_buffered_bytes / 2).max(self.max_body_bytes())
    }

    /// Returns how many requests may wait in a blocking command. Each occupies a connection.
    pub(super) fn max_waiting(&self) -> usize {
        self.max_connections.div_ceil(2)
    }

    /// Returns the largest body of a transaction, which may compare and write several large values.
    pub(super) fn max_transaction_bytes(&self) -> usize {
        self.max_buffered_bytes.min(32 << 20).max(self.max_body_bytes())
    }
}
