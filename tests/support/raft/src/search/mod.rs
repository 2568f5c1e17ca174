//! The model of a Raft cluster that [`explore`](crate::explore) searches. The tests in
//! `src/raft/tests/search` run it on the real code, and the lab's checker on a learner's code.

mod model;
pub mod openings;
mod servers;
mod steps;
pub mod walks;

pub use model::{RaftModel, Record, World};
pub use servers::{Addressed, At, Guard, Input, MessageId, Reaction, Server, Servers, Set};
pub use steps::Step;

/// The election timeout. It is fixed, because the search chooses which server times out.
pub const TIMEOUT_TICKS: u32 = 4;

/// A kind of step. Every search also has election timeouts and partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Write,
    /// A read on a server that believes that it leads.
    Read,
    FollowerRead,
    /// One tick, on which a leader sends heartbeats and a recovering server repeats its requests.
    Tick,
    /// Enough ticks for a leader to send unacknowledged entries, or its snapshot, again.
    Retry,
    /// A crash, which loses unsynced writes, and a restart.
    Restart,
    Snapshot,
    Transfer,
    /// Any change of the voters, or the addition or removal of a learner.
    Change,
    /// The caller reports that a follower is unreachable, is eager, or is receiving a large entry.
    Hints,
    /// A disk stops syncing, syncs one write, or catches up.
    SlowDisk,
    /// A server restarts with an empty disk, or with only its term and vote.
    Wipe,
    LoseLog,
    /// A single message is lost, or a partition begins, in the middle of an exchange.
    Loss,
    /// Any earlier message is delivered, whether it was lost or delivered before.
    Delay,
    /// An action happens in the middle of another action's exchange.
    Overlap,
}
