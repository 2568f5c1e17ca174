//! The leading reads of a batch, which never reach the log.

use std::num::NonZeroU64;
use std::sync::Arc;

use super::entry::{Commands, EntryHeader};
use crate::keyspace::primitives::resp::Protocol;
use crate::keyspace::users::caller::Caller;

/// Encoded read commands, in order.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    pub(super) bytes: Vec<u8>,
    pub(super) is_heavy: bool,
    /// Whether one of them may iterate over a large value.
    pub(super) may_walk: bool,
    pub(super) is_isolated: bool,
    /// Whether they must run together, and with the writes that follow them.
    pub(super) is_atomic: bool,
    /// The working memory that they may use, if the node has made a reservation for them.
    pub(super) memory_limit: Option<usize>,
    pub(super) seed: u64,
    /// The timestamp of the committed entry that is applied right after them, if there is one.
    pub(super) next_entry_ms: Option<NonZeroU64>,
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) wants_report: bool,
    /// The protocol in which replies may be encoded.
    pub(super) protocol: Option<Protocol>,
}

impl Reads {
    /// Returns whether there are no reads.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether one of them may be slow (`KEYS`, `LCS`, a listing), so that they may have to
    /// run on a view, on a worker thread.
    #[must_use]
    pub fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    /// Returns whether they [may have aborted](super::batch::Batch::isolate_reads) another node.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// Declares that they run just before the committed entry with this header is applied. They
    /// then do not see the keys that this entry expires.
    pub fn precede(&mut self, entry: EntryHeader) {
        self.next_entry_ms = NonZeroU64::new(entry.time_ms);
    }

    /// Makes a [`View`](super::view::View) append a read report to the replies.
    pub fn ask_for_report(&mut self) {
        self.wants_report = true;
    }

    pub(super) fn commands(&self) -> Commands<'_> {
        Commands::new(&self.bytes)
    }
}
