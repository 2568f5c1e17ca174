//! Holds: the periods in which a node sends no writes, so that it can first learn which of its
//! clients have left.
//!
//! A library that gives up on a request closes its connection, and repeats the request on a new
//! one. The first copy must then not start. Usually the node sees the connection close in time, and
//! [abandons](super::Router::abandon) the request. There are two exceptions:
//!
//! - After a pause of the process, the node reads old requests before the end of their connections.
//! - After a change of leader, Sentinel clients are about to close their connections to the former
//!   leader, whatever they have in flight.
//!
//! Holds are timed in ticks, so they do not elapse while the process is paused.

use super::request::{Destination, Request};

/// The time that a connection gets to report that its client has left, before a blocking command
/// is retried.
pub(super) const DISCONNECT_MS: u64 = 50;
/// During a pause of this length, clients may have sent a write and given up on it.
pub const LONG_PAUSE_MS: u64 = 400;
/// The hold after such a pause. It allows for a round trip to the client, because the end of a
/// connection may wait in the client's kernel behind the requests.
const AFTER_LONG_PAUSE_MS: u64 = 300;

/// The times from which each kind of request may be sent.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// For the retry of a command that has blocked.
    retries_from_ms: u64,
    /// For every write.
    writes_from_ms: u64,
    /// For a write of which no attempt can have taken effect. The client of any other write is
    /// better served by its reply, as soon as possible.
    new_writes_from_ms: u64,
    /// The length of the hold after this node has lost leadership to another.
    pub(super) after_leading_ms: u64,
    /// Until when a write that the leader has refused waits for its next attempt.
    pub(super) refused_until_ms: u64,
    /// Whether the last known leader was this node.
    has_led: bool,
}

impl Holds {
    pub(super) fn note_pause(&mut self, paused_ms: u64, now_ms: u64) {
        // A process that is paused again and again must still serve its clients in between.
        if now_ms > self.retries_from_ms {
            self.retries_from_ms = now_ms + DISCONNECT_MS;
        }
        if paused_ms >= LONG_PAUSE_MS {
            let is_holding = now_ms < self.writes_from_ms;
            let hold_ms = if is_holding { DISCONNECT_MS } else { AFTER_LONG_PAUSE_MS };
            self.writes_from_ms = self.writes_from_ms.max(now_ms + hold_ms);
        }
    }

    pub(super) fn note_leader(&mut self, leader: Destination, now_ms: u64) {
        let leads = leader == Destination::Local;
        if std::mem::replace(&mut self.has_led, leads) != leads {
            self.new_writes_from_ms = if leads { 0 } else { now_ms + self.after_leading_ms };
        }
    }

    /// Returns the time from which a write that has not been attempted may be sent.
    pub(super) fn end_ms(&self) -> u64 {
        self.writes_from_ms.max(self.new_writes_from_ms)
    }

    /// Returns the time from which the next attempt of a request may be sent.
    pub(super) fn end_ms_for(&self, request: &Request) -> u64 {
        let from_ms = if request.is_in_doubt { self.writes_from_ms } else { self.end_ms() };
        match request {
            _ if request.has_blocked => from_ms.max(self.retries_from_ms),
            _ if request.is_write() => from_ms.max(request.not_before_ms),
            _ => 0,
        }
    }
}
