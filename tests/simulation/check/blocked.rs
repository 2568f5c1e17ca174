//! Liveness check for blocked clients: once data is available, a retry must be proposed promptly
//! and answered when it is applied.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::Index;

use super::violation;

/// How many rounds a client may stay blocked while its data is available. In a round, the leader
/// applies all entries that its log held when the round began. One round is for the entries in
/// flight and one for the client's retry; retries for other keys may come in between.
const ROUNDS_MAX: u32 = 8;

/// Tracks how long a client has stayed blocked while data was available.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// The state of those of the client's keys that have data. A change restarts the count.
    there: Vec<Reply>,
    /// The rounds that have been completed since that state was first seen.
    rounds: u32,
    /// The last log index when the current round began.
    last: Index,
    round_began_at: u64,
}

impl Liveness {
    /// Checks a client that is still blocked after a turn of the leader. `there` is the current
    /// state of those of its keys that have data. A round lasts at least `round_time`.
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
