//! Withdrawals: the removal of writes that have not started, because their clients have left.

use raftkv_storage::outcome::{Error, Unavailable};

/// The outcome of a request that was withdrawn before it started.
pub const WITHDRAWN: Error = Error::Unavailable(Unavailable::Busy);

/// The part of a batch that must not start, because its clients have left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    Whole,
    /// The positions of commands in a merged batch, after all earlier withdrawals.
    Commands(Vec<usize>),
}
