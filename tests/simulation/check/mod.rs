//! Invariant checkers, one file per property.
//!
//! A checker panics with its name and the violation. The runner adds the seed.

pub(crate) mod blocked;
pub(crate) mod counters;
pub(crate) mod elections;
pub(crate) mod logs;
pub(crate) mod members;
pub(crate) mod progress;
pub(crate) mod queues;
pub(crate) mod replies;
pub(crate) mod states;
pub(crate) mod transactions;
pub(crate) mod ttls;
pub(crate) mod votes;
pub(crate) mod watchers;

/// Fails the run.
macro_rules! violation {
    ($checker:literal, $($text:tt)*) => {
        panic!("{}: {}", $checker, format!($($text)*))
    };
}
pub(crate) use violation;

use std::collections::BTreeMap;

use raftkv_storage::types::{EntryId, Index};

use counters::Counters;
use elections::Elections;
use logs::Logs;
use members::Members;
use progress::Progress;
use queues::Queues;
use replies::Replies;
use states::States;
use transactions::Transactions;
use ttls::Ttls;
use votes::Votes;

/// All checkers.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub(crate) elections: Elections,
    pub(crate) votes: Votes,
    pub(crate) logs: Logs,
    pub(crate) members: Members,
    pub(crate) progress: Progress,
    pub(crate) states: States,
    pub(crate) replies: Replies,
    pub(crate) counters: Counters,
    pub(crate) queues: Queues,
    pub(crate) transactions: Transactions,
    pub(crate) ttls: Ttls,
    /// The last entry that any replica has ever applied.
    pub(crate) highest_applied: Index,
    pub(crate) dropped_effects: crate::panics::DroppedEffects,
    /// The keyspace digests that scripts saw after their entries, until they are compared.
    pub(crate) tips: BTreeMap<EntryId, u128>,
    /// The same for the last entry of a job, to which the leader may still attach blocked clients.
    pub(crate) last_tip: Option<(EntryId, u128)>,
}
