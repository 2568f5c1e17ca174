//! Upkeep of an archive: verification on demand, background scrubbing, and retention.

pub(crate) mod audit;
pub(crate) mod retention;
pub(crate) mod scrub;
