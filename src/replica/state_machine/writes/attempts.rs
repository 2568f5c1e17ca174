//! Fencing of first attempts: keeps a routed write out of the log if its retry may be there.
//!
//! Only retries are checked at apply for a dropped deduplication record. A first attempt that was
//! logged after its own retry could therefore run a second time. The router refuses the attempts
//! that the network has delayed. This fence refuses those that have waited inside this node, for
//! example in group commit or for memory. Their sender retries them if it still needs them.

use std::collections::BTreeMap;
use std::ops::Range;

use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::Term;

/// Beyond this number of sessions, the router rebuilds the fence from its unfinished jobs.
const SESSIONS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct AttemptFence {
    /// The term in which the router has built the fence. `None` if the replica has no router.
    term: Option<Term>,
    /// For each session, the highest sequence number whose first attempt is refused.
    sequences: BTreeMap<u64, u64>,
    /// This node's earlier sessions, in which every first attempt is refused.
    retired: Range<u64>,
}

impl AttemptFence {
    pub(crate) fn needs_rebuild(&self, term: Term) -> bool {
        self.term != Some(term) || self.sequences.len() > SESSIONS_MAX
    }

    /// Refuses the first attempts of the `unfinished` requests, and earlier ones of their sessions.
    /// In the `retired` sessions, refuses all first attempts.
    pub(crate) fn rebuild(
        &mut self,
        term: Term,
        retired: Range<u64>,
        unfinished: impl Iterator<Item = DedupId>,
    ) {
        *self = Self { term: Some(term), sequences: BTreeMap::new(), retired };
        unfinished.for_each(|id| self.raise(id));
    }

    /// Returns whether a write may be logged in `term`. A retry fences its first attempt.
    pub(crate) fn admit(&mut self, id: Option<DedupId>, term: Term) -> bool {
        let (Some(id), Some(built_in)) = (id, self.term) else { return true };
        if id.attempt > 0 {
            self.raise(id);
            return true;
        }
        built_in == term
            && !self.retired.contains(&id.session)
            && self.sequences.get(&id.session) < Some(&id.sequence)
    }

    fn raise(&mut self, id: DedupId) {
        let sequence = self.sequences.entry(id.session).or_default();
        *sequence = id.sequence.max(*sequence);
    }
}
