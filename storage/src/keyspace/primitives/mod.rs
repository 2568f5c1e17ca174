//! Primitives: replies, number parsing, hashing and byte encodings. They know no stored data.

pub(super) mod db_index;
pub(super) mod deadline;
pub(super) mod digest;
pub(super) mod encoding;
pub(super) mod event_classes;
pub(super) mod float;
pub(super) mod geohash;
pub mod glob;
pub(super) mod hash;
pub(super) mod hash_slot;
pub(super) mod number;
pub mod panics;
pub(super) mod random;
pub mod reply;
pub mod reply_codec;
pub mod resp;
pub(super) mod supervisor;
pub(super) mod timeout;
pub(super) mod varint;
