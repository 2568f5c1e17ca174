//! Backups in a store: single objects, scheduled series, and sets that cover all shards.

pub(crate) mod flushes;
pub(crate) mod object;
pub(crate) mod rotation;
pub(crate) mod series;
pub(crate) mod set;
