//! The key counts of all databases, read at their place in a pipeline for `INFO keyspace`.

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;

/// The command that only the RESP frontend calls.
pub(crate) const SPECS: &[Spec] =
    &[Spec::read(150, "db.sizes", 1, sizes).with(&[F::INTERNAL]).needs(Needs::Command("info"))];

/// Returns four numbers for each non-empty database: its index, its keys, those with a TTL, and the
/// hashes with field TTLs.
fn sizes(reader: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    let tables = reader.tables.iter().filter(|(_, table)| table.store.len() > 0);
    let numbers = tables.flat_map(|(db, table)| {
        [db.get().into(), table.store.len(), table.deadlines.len(), table.field_deadlines.len()]
    });
    Ok(Reply::Array(numbers.map(number::reply).collect()))
}
