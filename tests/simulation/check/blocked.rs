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
    round_began_at: u64,
}

impl Liveness {
    /// The leader has taken a turn, and has not served this client. What is there tells what has
    /// not changed since the last look. A round lasts at least `round_time`.
    pub(crate) fn sees(
        &mut self,
        there: Vec<Reply>,
        applied: Index,
        last: Index,
        (now, round_time): (u64, u64),
    ) {
        if there.is_empty() || there != self.there {
            *self = Self { there, rounds: 0, last, round_began_at: now };
        } else if applied >= self.last && now >= self.round_began_at + round_time {
            (self.rounds, self.last, self.round_began_at) = (self.rounds + 1, last, now);
        }
        if self.rounds > ROUNDS_MAX {
            violation!("waiting", "a client waits at {applied} beside {:?}", self.there);
        }
    }
}
