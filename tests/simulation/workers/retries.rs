//! Idempotency workload: repeats each keyed write until it is answered, on whichever node the
//! client reaches, and repeats old ones later. Each must apply once, and keep its first reply.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::dedup::{IdempotencyKey, KEY_REUSED};
use raftkv_test_support::random::Random;

use super::{Heard, Tally};
use crate::check::violation;
use crate::commands::{Commands, words};

/// Write `2n` increments a counter to `n + 1`. Write `2n + 1` adds a new member to a set, so its
/// repeat would be a no-op write. Both therefore have a reply that is known in advance.
#[derive(Debug)]
pub(crate) struct Retrier {
    random: Random,
    client: u64,
    /// The number of writes that have been answered.
    answered: u64,
    /// The write in flight, and whether it has the fingerprint of another request.
    asked: (u64, bool),
    /// Whether the next unanswered write has had an unknown outcome.
    is_in_doubt: bool,
    pub(crate) tally: Tally,
}

impl Retrier {
    pub(crate) fn new(random: Random, client: u64) -> Self {
        let tally = Tally::default();
        Self { random, client, answered: 0, asked: (0, false), is_in_doubt: false, tally }
    }

    pub(crate) fn next(&mut self) -> Commands {
        self.asked = match self.answered > 0 && self.random.one_in(3) {
            true => (self.random.below_u64(self.answered), self.random.one_in(4)),
            false => (self.answered, false),
        };
        let ((write, is_misused), client) = (self.asked, self.client);
        let commands = vec![words(&match write % 2 {
            0 => format!("INCR retried:count{client}"),
            _ => format!("SADD retried:set{client} {write}"),
        })];
        let commands = match write % 3 {
            0 => Commands::Transaction { seen: Vec::new(), commands },
            _ => Commands::Pipeline(commands),
        };
        let id = (u128::from(client) << 64 | u128::from(write)).to_le_bytes();
        let key = IdempotencyKey { id, part: 0, fingerprint: [is_misused.into(); 16] };
        Commands::Keyed(key, Box::new(commands))
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let (write, is_misused) = self.asked;
        let is_new = write == self.answered;
        let Heard::Done(replies) = heard else {
            self.is_in_doubt |= is_new && matches!(heard, Heard::Unknown);
            return;
        };
        let expected = match write % 2 {
            _ if is_misused => KEY_REUSED,
            0 => Reply::Integer((write / 2 + 1).cast_signed()),
            _ => Reply::Integer(1),
        };
        if *replies != std::slice::from_ref(&expected) {
            violation!("idempotency", "{replies:?} to write {write}, instead of {expected:?}");
        }
        if is_new {
            self.answered += 1;
            self.tally.retried_keys += u64::from(std::mem::take(&mut self.is_in_doubt));
        }
    }
}
