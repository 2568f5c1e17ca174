//! The commands with which a log entry serves blocked clients.
//!
//! The `serve` marker opens an entry that has blocked clients or is a transaction. Its arguments
//! are the number of blocked calls that follow, and `end` for a transaction. The engine interprets
//! the marker, so its handler does nothing.
//!
//! `serve.call key dedup-id command-id args…` is one blocked call among the effects of a pipeline.
//! The engine runs it where it stands. Its deduplication ID may be empty.
//!
//! `serve.fence` stands in for a proxy's request whose outcome is unknown. Like a blocked call that
//! finds nothing, it is recorded as not done, which fences the earlier attempts.

use crate::keyspace::db::dedup::NOT_RUN;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

/// The commands that only the replica calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::write(SERVE, "serve", -2, |_, _| Ok(Reply::Null)).with(&[F::INTERNAL]),
    Spec::write_key(CALL, "serve.call", -4, |_, _| Ok(Reply::Null))
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V6),
    Spec::write(FENCE, "serve.fence", 1, |_, _| Ok(NOT_RUN))
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V10),
];
pub(crate) const SERVE: u16 = 136;
pub(crate) const CALL: u16 = 149;
pub(crate) const FENCE: u16 = 153;

/// `serve 0 end`, encoded: a transaction without blocked clients. Valid at every feature level.
pub(crate) const TRANSACTION_MARKER: &[u8] = b"\x88\x00\x02\x010\x03end";
