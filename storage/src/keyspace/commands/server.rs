//! Server commands on whole databases: DBSIZE, FLUSHALL, FLUSHDB and SWAPDB.

use super::internal::import::check_whole_databases;
use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::database::SWAPPED_KEYS_MAX;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::number::{self, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

pub(super) const SPECS: &[Spec] = &[
    Spec::write(82, "swapdb", 3, swapdb)
        .in_cluster(|_| Err(Reply::error("ERR SWAPDB is not allowed in cluster mode")))
        .moves_values()
        .extra_work(swap_work)
        .audited_at_apply(|args, _| Some(Audited::new("SWAPDB", args)))
        .with(&[F::FAST, F::CAT_KEYSPACE, F::CAT_DANGEROUS])
        .doc("server", "4.0.0"),
    Spec::read(112, "dbsize", 1, dbsize)
        .with(&[F::FAST, F::CAT_KEYSPACE])
        .doc("server", "1.0.0")
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"]),
    Spec::write(113, "flushall", -1, flushall)
        .audited_at_apply(|_, _| Some(Audited::new("FLUSHALL", &[])))
        .with(&[F::CAT_KEYSPACE, F::CAT_DANGEROUS])
        .doc("server", "1.0.0")
        .validated_by(validate_flush)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::write(114, "flushdb", -1, flushdb)
        .audited_at_apply(|_, db| Some(Audited::new("FLUSHDB", &[]).in_db(db)))
        .with(&[F::CAT_KEYSPACE, F::CAT_DANGEROUS])
        .doc("server", "1.0.0")
        .validated_by(validate_flush)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
];

/// Refuses MOVE, SWAPDB and COPY to another database below feature level 3. Older releases refuse
/// them at apply too, so they need no gate in their specs, which would fail the whole batch.
pub(super) fn require_databases(writer: &Writer<'_>) -> Result<(), Reply> {
    writer.database.cluster().level.require(FeatureLevel::V3)
}

/// Estimates SWAPDB, which rebuilds both cache indexes if the databases' cache filters differ.
fn swap_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let db = |place: usize| DbIndex::parse(args.get(place)?).ok();
    let keys = reader.tables.keys();
    let keeps_indexes = reader.tables.have_same_filter(db(0)?, db(1)?);
    Some(if keeps_indexes { keys.min(2 * SWAPPED_KEYS_MAX) / 4 } else { keys })
}

fn swapdb(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    require_databases(writer)?;
    for (text, ordinal) in args.from(0).iter().zip(["first", "second"]) {
        if parse_i64(text).is_none_or(|number| i32::try_from(number).is_err()) {
            return Err(Reply::error(format!("ERR invalid {ordinal} DB index")));
        }
    }
    let (one, other) = (DbIndex::parse(args.at(0))?, DbIndex::parse(args.at(1))?);
    check_whole_databases(writer, [one, other].into_iter())?;
    writer.database.change().ok_or(Reply::Null)?.swap(one, other, writer.index);
    Ok(Reply::Ok)
}

/// As in Redis, expired keys count until they are removed.
fn dbsize(reader: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(reader.store.len()))
}

/// ASYNC and SYNC are the same: the keys disappear at once, and another thread frees their memory.
fn flushall(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    validate_flush(args.from(0))?;
    check_whole_databases(writer, DbIndex::all())?;
    record_flush(writer, None, writer.reader().tables.keys());
    if let Some(database) = writer.database.change() {
        database.clear();
    }
    Ok(Reply::Ok)
}

fn flushdb(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    validate_flush(args.from(0))?;
    check_whole_databases(writer, std::iter::once(writer.db))?;
    record_flush(writer, Some(writer.db), writer.reader().store.len());
    writer.database.change().ok_or(Reply::Null)?.clear_one(writer.db);
    Ok(Reply::Ok)
}

/// Records a flush that is about to delete `keys` keys from one database, or from all.
fn record_flush(writer: &mut Writer<'_>, db: Option<DbIndex>, keys: usize) {
    let Some(database) = writer.database.change() else { return };
    database.audit_flush(db, writer.now, writer.log_index);
    if keys > 0 && database.cluster().level.records_flushes() {
        database.cluster_mut().flushed_at = writer.index;
    }
}

fn validate_flush(args: &[&[u8]]) -> Result<(), Reply> {
    let is_mode =
        |mode: &&[u8]| mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync");
    if args.len() > 1 || !args.iter().all(is_mode) {
        return Err(SYNTAX);
    }
    Ok(())
}
