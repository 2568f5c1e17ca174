//! The `serve` marker, which opens a log entry that has blocked clients or is a transaction.
//!
//! Its arguments are the number of blocked calls that follow, and `end` for a transaction. The
//! engine interprets the marker, so its handler does nothing.

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

/// The command that only the replica calls.
pub(crate) const SPECS: &[Spec] =
    &[Spec::write(SERVE, "serve", -2, |_, _| Ok(Reply::Null)).with(&[F::INTERNAL])];
pub(crate) const SERVE: u16 = 136;

/// `serve 0 end`, encoded: a transaction without blocked clients. Valid at every feature level.
pub(crate) const TRANSACTION_MARKER: &[u8] = b"\x88\x00\x02\x010\x03end";
