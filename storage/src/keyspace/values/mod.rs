//! Value types: strings, hashes, lists, sets, sorted sets, streams, HyperLogLogs and JSON.
//!
//! Collections are copy-on-write trees, most of them a [`sequence`], so a clone is O(1). This layer
//! knows no keys.

pub(super) mod collection;
pub(super) mod content;
pub(super) mod copies;
pub(super) mod cow_map;
pub(super) mod deadlines;
pub(super) mod footprint;
pub(super) mod hash;
pub(super) mod hyperloglog;
pub(super) mod json;
pub(super) mod list;
pub(super) mod long_str;
pub(super) mod members;
pub(super) mod patched_str;
pub(super) mod relocation;
pub(super) mod sequence;
pub(super) mod set;
pub(super) mod stream;
pub(super) mod value;
pub(super) mod zset;
