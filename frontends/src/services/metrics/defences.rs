//! Defences: the mechanisms with which a node delays, drops or moves its clients' requests, to
//! limit the harm of a fault. None acts on a healthy cluster, so each action is counted and logged.

use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::counter::Counter;

/// Each defence logs at most one line in this time. The line has the total count.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A kind of defence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defence {
    /// The node holds all writes for a moment, so that it can learn which clients have left.
    Hold,
    /// The leader makes a follower repeat a forwarded write that may have been delayed for long.
    Repeat,
    /// A client has left while its request waited, so the request is dropped unless it has started.
    Withdraw,
    /// The leader stops handing out the jobs of a queue at `maxmemory`.
    Withhold,
    /// A request waits for the disk, for a snapshot or for working memory.
    Throttle,
    /// A leader that is unfit or slow gives up its leadership.
    HandOver,
    /// The node closes its clients' connections, so that they move to another node.
    Disconnect,
}

impl Defence {
    /// The values of the metric's label, in the order of the variants.
    const NAMES: [&str; 7] =
        ["hold", "repeat", "withdraw", "withhold", "throttle", "hand_over", "disconnect"];
}

/// How often each defence has acted on this node.
#[derive(Debug, Default)]
pub struct Defences([Record; Defence::NAMES.len()]);

#[derive(Debug, Default)]
struct Record {
    count: Counter,
    logged_at: Mutex<Option<Instant>>,
}

impl Defences {
    /// Counts one action of a defence. `action` is the log message, and says what was done and why.
    #[cold]
    pub fn record(&self, defence: Defence, action: &dyn Display) {
        let Record { count, logged_at } = &self.0[defence as usize];
        count.add(1);
        let mut logged_at = logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            warn!(defence = Defence::NAMES[defence as usize], total = count.total(), "{action}");
        }
    }

    /// Returns each defence's name and count.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Defence::NAMES.into_iter().zip(self.0.iter().map(|record| record.count.total()))
    }
}
