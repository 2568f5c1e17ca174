//! Memory profiler: memory by database and by key prefix, the largest keys, and size histograms.
//!
//! A *pass* measures all keys of a database in the order of their hashes, so an unfinished pass is
//! a uniform sample. It runs in steps. For each step, the event loop takes a [`Slice`] of the
//! keyspace at the profiler's [`Cursor`], and another thread gives it to [`Profiler::measure`].
//! Only the keys of that slice are shared with the live keyspace, and nothing is between steps.

mod pass;
mod prefixes;
mod report;

use super::tables::Tables;
use super::trie::range::RangeView;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::users::user::User;
use pass::{END, Pass};
pub use report::{DatabaseProfile, Histogram, LargeKey, Usage};

/// The expected number of keys of one database in a slice.
const SLICE_KEYS: u64 = 8192;

/// The place where each unfinished pass continues.
#[derive(Clone, Debug)]
pub struct Cursor(Vec<Start>);

#[derive(Clone, Copy, Debug)]
struct Start {
    db: DbIndex,
    position: u64,
    /// The pass starts over if the database no longer has about this size.
    expected: Option<Usage>,
}

/// The keys for one step, with the exact size of their databases.
#[derive(Debug)]
pub struct Slice(Vec<(DbIndex, Usage, RangeView)>);

impl Slice {
    pub(crate) fn new(tables: &Tables, cursor: &Cursor) -> Self {
        let parts = cursor.0.iter().map(|&Start { db, position, expected }| {
            let table = tables.get(db);
            let bytes = table.store.used_memory() + table.indexes.used_memory();
            let size = Usage { keys: table.store.len() as u64, bytes };
            let slices = size.keys.div_ceil(SLICE_KEYS).max(1);
            let continues = slices > 1 && expected.is_none_or(|it| it.is_close_to(size));
            let start = if continues { position } else { 0 };
            let end = (start + END.div_ceil(slices)).min(END);
            (db, size, RangeView::new(&table.store, start..end))
        });
        Self(parts.collect())
    }
}

/// The passes over all databases, for one user. Its memory does not depend on the number of keys.
#[derive(Debug)]
pub struct Profiler {
    /// The user, unless it may see all keys.
    user: Option<User>,
    /// One entry for each database.
    databases: Vec<Passes>,
}

#[derive(Debug, Default)]
struct Passes {
    current: Pass,
    /// The last finished pass, which is reported until the current one has finished.
    previous: Option<Pass>,
}

impl Profiler {
    /// Creates a profiler of the keys that `user` may see, or of all keys.
    #[must_use]
    pub fn new(user: Option<&User>) -> Self {
        let user = user.filter(|user| !user.sees_all_keys()).cloned();
        Self { user, databases: DbIndex::all().map(|_| Passes::default()).collect() }
    }

    /// Returns whether it measures the same keys as a new profiler for `user`.
    #[must_use]
    pub fn is_for(&self, user: Option<&User>) -> bool {
        match (&self.user, user.filter(|user| !user.sees_all_keys())) {
            (Some(own), Some(user)) => own.readable_patterns().eq(user.readable_patterns()),
            (own, user) => own.is_none() && user.is_none(),
        }
    }

    /// Returns the first cursor for a new report. Unfinished passes continue, unless their database
    /// has changed much. All others start over.
    #[must_use]
    pub fn resume(&self) -> Cursor {
        let starts = DbIndex::all().zip(&self.databases).map(|(db, Passes { current, .. })| {
            Start { db, position: current.position % END, expected: Some(current.first_size) }
        });
        Cursor(starts.collect())
    }

    /// Measures a slice. Returns the cursor of the next one, or `None` if all passes have finished.
    pub fn measure(&mut self, slice: Slice) -> Option<Cursor> {
        let mut starts = Vec::new();
        for (db, size, keys) in slice.0 {
            let Passes { current, previous } = &mut self.databases[usize::from(db.get())];
            if keys.positions.start == 0 {
                let last = std::mem::replace(current, Pass::new(size));
                *previous = (last.position == END).then_some(last);
            }
            current.measure(size, keys, self.user.as_ref());
            previous.take_if(|it| current.position == END || !it.size.is_close_to(size));
            if current.position < END {
                starts.push(Start { db, position: current.position, expected: None });
            }
        }
        (!starts.is_empty()).then_some(Cursor(starts))
    }

    /// Returns the best figures so far for each database that has keys.
    #[must_use]
    pub fn report(&self) -> Vec<DatabaseProfile> {
        let all = DbIndex::all().zip(&self.databases).map(|(db, Passes { current, previous })| {
            let is_estimate = current.position < END;
            let best = previous.as_ref().unwrap_or(current);
            DatabaseProfile {
                db: db.get(),
                is_estimate,
                measured_keys: best.visible.measured().keys,
                size: if self.user.is_some() { best.estimate(best.visible) } else { current.size },
                prefixes: best.prefixes(),
                largest_keys: current.largest_keys(previous.as_ref()),
                histograms: best.histograms(),
            }
        });
        all.filter(|profile| profile.size.keys > 0 || profile.is_estimate).collect()
    }
}
