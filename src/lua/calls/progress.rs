//! Progress detection: tells a script that works through a backlog from one that is stuck.
//!
//! A command counts as progress if it changes a key, unless it repeats an earlier command of the
//! request, with the same reply and the same size of the data afterwards. So a loop that keeps
//! setting a key to one value makes no progress. Commands are sampled, which keeps this cheap.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::{Reply, reply_codec};

/// No command is examined for this long after the start of a request, or after its last progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The progress of one request.
pub(crate) struct Progress {
    last: Instant,
    /// The hashes of the commands that have counted as progress.
    seen: BTreeSet<u64>,
}

impl Progress {
    pub(crate) fn new(started: Instant) -> Self {
        Self { last: started, seen: BTreeSet::new() }
    }

    /// Examines a command that has changed a key. Returns whether it counts as progress.
    pub(crate) fn record_change(&mut self, args: &[&[u8]], reply: &Reply, data_bytes: u64) -> bool {
        let now = Instant::now();
        if now - self.last < SAMPLE_INTERVAL {
            return false;
        }
        let mut hasher = DefaultHasher::new();
        (args, reply_codec::encode(std::slice::from_ref(reply)), data_bytes).hash(&mut hasher);
        let is_new = self.seen.insert(hasher.finish());
        if is_new {
            self.last = now;
        }
        is_new
    }
}
