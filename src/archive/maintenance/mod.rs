//! Upkeep of an archive: verification on demand, background scrubbing, retention, and the search
//! for other writers.

pub(crate) mod audit;
pub(crate) mod relatives;
pub(crate) mod retention;
pub(crate) mod scrub;
