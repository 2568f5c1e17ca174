//! The commands with which a log entry serves blocked clients.
//!
//! The `serve` marker opens an entry that has blocked clients or is a transaction. Its arguments
//! are the number of blocked calls that follow, and `end` for a transaction. The engine interprets
//! the marker, so its handler does nothing.
//!
//! `serve.call key dedup-id command-id args…` is one blocked call among the effects of a pipeline.
//! It runs where it stands. Its deduplication ID may be empty.

use crate::keyspace::commands::table::by_id;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::engine::blocking::waits::Call;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

/// The commands that only the replica calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::write(SERVE, "serve", -2, |_, _| Ok(Reply::Null)).with(&[F::INTERNAL]),
    Spec::write_key(CALL, "serve.call", -4, call).with(&[F::INTERNAL]).gated(|_| FeatureLevel::V6),
];
pub(crate) const SERVE: u16 = 136;
pub(crate) const CALL: u16 = 149;

/// `serve 0 end`, encoded: a transaction without blocked clients. Valid at every feature level.
pub(crate) const TRANSACTION_MARKER: &[u8] = b"\x88\x00\x02\x010\x03end";

/// Returns the arguments of `serve.call`, for a call that waits only on `key`.
pub(crate) fn call_args(key: &[u8], dedup_id: Option<DedupId>, call: &Call) -> Vec<Vec<u8>> {
    let mut args = vec![key.to_vec(), Vec::new(), call.spec.id.to_le_bytes().to_vec()];
    if let Some(id) = dedup_id {
        id.encode(&mut args[1]);
    }
    args.extend_from_slice(&call.args);
    args
}

fn call(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let dedup_id = match args.at(1) {
        [] => None,
        mut encoded => Some(DedupId::decode(&mut encoded).map_err(|_| SYNTAX)?),
    };
    let id = args.at(2).try_into().map_err(|_| SYNTAX)?;
    let spec = by_id(u16::from_le_bytes(id)).filter(|it| it.blocks_on.is_some()).ok_or(SYNTAX)?;
    Ok(writer.serve_call(&Call::new(spec, args.from(3)), dedup_id))
}
