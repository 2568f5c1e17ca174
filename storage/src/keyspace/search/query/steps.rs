//! The step limit of a search.
//!
//! The postings are estimated in advance. Work that depends on the length of a value or a term is
//! counted as it happens. The outcome does not depend on the order of the documents, so it is the
//! same on every node. Outside the log, a [`Watchdog`] may also end the search.

use std::cell::Cell;

use super::Node;
use crate::keyspace::primitives::glob;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::Watchdog;
use crate::keyspace::search::words::check_limit;

/// The most steps of one search: tens of seconds.
pub(crate) const STEPS_MAX: usize = 4_000_000_000;

/// The approximate cost, in steps, of looking up a document by key and reading one of its values.
pub(crate) const DOCUMENT_STEPS: usize = 64;

/// The steps of one search. Beyond the limit, evaluation stops early with a meaningless result.
#[derive(Debug)]
pub(crate) struct Steps<'a> {
    pub(crate) watchdog: Watchdog<'a>,
    spent: Cell<usize>,
    /// The number of conditions in the query that may each scan the same text.
    scans: Cell<usize>,
}

impl<'a> Steps<'a> {
    pub(crate) fn new(watchdog: Watchdog<'a>) -> Self {
        Self { watchdog, spent: Cell::new(0), scans: Cell::new(0) }
    }

    /// Starts the evaluation of a filter with its estimated steps.
    pub(crate) fn begin(&self, filter: &Node, estimate: usize) -> Result<(), Reply> {
        self.spent.set(estimate);
        self.scans.set(filter.scans());
        self.check()
    }

    /// Counts work that is about to be done.
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Reply> {
        self.spent.update(|spent| spent.saturating_add(steps));
        if self.tick(steps) { Ok(()) } else { self.check() }
    }

    pub(crate) fn check(&self) -> Result<(), Reply> {
        self.watchdog.check()?;
        check_limit("the work of the query in steps", self.spent.get(), STEPS_MAX)
    }

    /// Reports work that does not count toward the limit, because the estimate covers it. Returns
    /// whether the search goes on.
    pub(crate) fn tick(&self, steps: usize) -> bool {
        self.spent.get() <= STEPS_MAX && self.watchdog.tick(steps)
    }

    /// As [`Steps::tick`], before work that may read whole posting lists.
    pub(crate) fn is_exhausted(&self) -> bool {
        !self.tick(usize::MAX)
    }

    /// Counts the reading of a text, and returns whether it may begin. If this text alone could
    /// take the query beyond the limit, the search fails at once.
    pub(super) fn scan(&self, steps: usize) -> bool {
        let repeated = steps.saturating_mul(self.scans.get());
        let counted = if repeated > STEPS_MAX { repeated } else { steps };
        self.spent.update(|spent| spent.saturating_add(counted));
        self.tick(steps)
    }

    pub(super) fn match_glob(&self, pattern: &[u8], text: &[u8]) -> bool {
        let allowed = (STEPS_MAX + 1).saturating_sub(self.spent.get()) as u64;
        let mut left = allowed;
        let is_match = glob::matches_while(pattern, text, &mut left, |it| self.watchdog.tick(it));
        self.scan((allowed - left) as usize) && is_match
    }
}
