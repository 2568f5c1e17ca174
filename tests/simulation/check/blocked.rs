//! Liveness check for blocked clients: once data is available, a retry must be proposed promptly
//! and answered when it is applied.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::Index;

use super::violation;

/// So often all that was in the log may be applied meanwhile. Once is for entries that were under
/// way, once for the attempt; an attempt at another key may have come between.
const ROUNDS_MAX: u32 = 8;

/// Tracks how long a client has stayed blocked while data was available.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// What has been there, unchanged, at keys that are waited on.
    there: Vec<Reply>,
    /// How often the log has been applied since.
    rounds: u32,
    /// The end of the log as it was then.
    last: Index,
}

impl Liveness {
    /// The leader has taken a turn, and has not served this client. What is there tells what has
    /// not changed since the last look.
    pub(crate) fn sees(&mut self, there: Vec<Reply>, applied: Index, last: Index) {
        if there.is_empty() || there != self.there {
            *self = Self { there, rounds: 0, last };
        } else if applied >= self.last {
            (self.rounds, self.last) = (self.rounds + 1, last);
        }
        if self.rounds > ROUNDS_MAX {
            violation!("waiting", "a client waits at {applied} beside {:?}", self.there);
        }
    }
}
