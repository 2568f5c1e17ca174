//! Marker files in the data directory, which keep a node out of service across restarts.

pub(super) mod diverged;
mod file;
pub(super) mod incarnation;
pub(super) mod removed;
pub(super) mod restored;
