//! Orders a tracking client's invalidations around the replies to its request in flight.
//!
//! An invalidation must precede every reply that shows a later write, and follow every reply that
//! shows the older value. The store reports changes before it answers the requests that saw them.
//!
//! | The invalidation | Is sent |
//! |---|---|
//! | arrives before the answer | at once |
//! | arrives before the answer, and is for the client's own write | after the reply to a write |
//! | arrives after the answer, or follows from it | after all replies |

use std::collections::BTreeSet;

use bytes::Bytes;
use raftkv_storage::keyspace::changes::NOBODY;

use super::push::{Allowance, Pool};

/// The point at which an invalidation is sent. Variants are in order of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    Now,
    /// After the reply to a write.
    AfterWrite,
    /// After the replies to all commands that the store has run.
    AfterReplies,
}

/// One client's request, and the invalidations that wait for its replies.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    /// The position of the first change that has arrived after the request began.
    pub(super) since: u64,
    /// Whether a command invalidates all keys. The store reports no origin for that.
    flushes: bool,
    /// The destination of a blocking move. The store reports no origin for a served command.
    destination: Option<Bytes>,
    pub(super) is_answered: bool,
    /// Whether any invalidation has arrived for the client.
    pub(super) was_notified: bool,
    held: Vec<(Bytes, Due)>,
    allowance: Allowance,
}

impl InFlight {
    pub(super) fn new(since: u64, flushes: bool, destination: Option<Bytes>) -> Self {
        Self { since, flushes, destination, ..Self::default() }
    }

    /// Returns when to report a change that `origin` has made to a key, or to all keys.
    pub(super) fn due(&self, client: u64, key: Option<&[u8]>, origin: u64) -> Due {
        let is_expected = key.map_or(self.flushes, |key| self.destination.as_deref() == Some(key));
        if self.is_answered {
            Due::AfterReplies
        } else if origin == client || origin == NOBODY && is_expected {
            Due::AfterWrite
        } else {
            Due::Now
        }
    }

    /// Keeps a message for later. If it does not fit, drops all messages and returns false.
    pub(super) fn hold(&mut self, message: &[u8], due: Due, pool: Option<&Pool>) -> bool {
        let fits = self.allowance.try_add(message.len(), pool);
        if fits {
            self.held.push((Bytes::copy_from_slice(message), due));
        } else {
            (self.held, self.allowance) = Default::default();
        }
        fits
    }

    /// Drops these messages if they are held, because they are about to be sent at a later point.
    pub(super) fn withdraw(&mut self, messages: &BTreeSet<&[u8]>) {
        self.held.retain(|(message, _)| !messages.contains(&**message));
    }

    /// Takes the messages that are due at a point.
    pub(super) fn release(&mut self, point: Due) -> Vec<Bytes> {
        let due = self.held.extract_if(.., |(_, due)| *due <= point);
        let messages = due.map(|(message, _)| message).collect();
        if self.held.is_empty() {
            self.allowance = Allowance::default();
        }
        messages
    }
}
