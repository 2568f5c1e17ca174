//! The format of stored objects: names, compression, encryption and encoded log entries.

pub(crate) mod clock;
pub(crate) mod container;
pub(crate) mod entries;
pub(crate) mod keys;
pub(crate) mod names;
