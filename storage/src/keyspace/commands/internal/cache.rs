//! Internal commands that change [`ClusterSettings`] and evict cache keys, from feature level 7.
//!
//! ```text
//! cache.configure (name value)+          CONFIG SET
//! cache.flags     (name value)+          the flags on which the voters agree
//! cache.evict     target version ids     ids = key ID u64*, little-endian
//! ```

use std::ops::RangeInclusive;

use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::settings::ClusterSettings;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;

pub(crate) const CONFIGURE: u16 = 430;
pub(crate) const FLAGS: u16 = 431;
pub(crate) const EVICT: u16 = 432;
pub(super) const IDS: RangeInclusive<u16> = CONFIGURE..=EVICT;

pub(crate) const SPECS: &[Spec] = &[
    internal(Spec::write(CONFIGURE, "cache.configure", -3, configure))
        .gated(settings_level)
        .audited_at_apply(|args, _| Some(Audited::new("CONFIG SET", args)))
        .needs(Needs::Subcommand("config", "set"))
        .extra_work(|reader, _| Some(reader.tables.keys())),
    internal(Spec::write(FLAGS, "cache.flags", -3, follow_flags))
        .gated(settings_level)
        .extra_work(|reader, _| Some(reader.tables.keys())),
    internal(Spec::write(EVICT, "cache.evict", 4, evict)).extra_work(eviction_work),
];

const fn internal(spec: Spec) -> Spec {
    spec.with(&[F::INTERNAL]).gated(|_| FeatureLevel::V7)
}

fn settings_level(args: &[&[u8]]) -> FeatureLevel {
    ClusterSettings::level_for(args.iter().step_by(2).copied())
}

fn changed(settings: ClusterSettings, args: &Args<'_>) -> Result<ClusterSettings, Reply> {
    args.from(0).as_chunks().0.iter().try_fold(settings, |settings, [name, value]| {
        let name = String::from_utf8_lossy(name);
        settings.with(&name, value).map_err(|rule| Reply::error(format!("ERR {rule}")))
    })
}

fn configure(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut settings = writer.database.cluster().stored_settings();
    settings.values = changed(settings.values, args)?;
    writer.database.change().ok_or(Reply::Null)?.set_settings(settings);
    Ok(Reply::Ok)
}

fn follow_flags(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut settings = writer.database.cluster().stored_settings();
    settings.follow_flags(changed(ClusterSettings::default(), args)?);
    writer.database.change().ok_or(Reply::Null)?.set_settings(settings);
    Ok(Reply::Ok)
}

fn key_ids(bytes: &[u8]) -> impl ExactSizeIterator<Item = KeyId> {
    bytes.as_chunks().0.iter().map(|id| KeyId(u64::from_le_bytes(*id)))
}

/// Evicts keys in order while the data exceeds the target. The leader chose them before the entries
/// in flight were applied, so a key may have been rewritten, have left the cache, or have lost the
/// TTL that the policy asks for.
fn evict(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (target, version) = parse_u64(args.at(0)).zip(parse_u64(args.at(1))).ok_or(SYNTAX)?;
    let database = writer.database.change().ok_or(Reply::Null)?;
    let ids = Vec::from_iter(key_ids(args.at(2)));
    for (place, &id) in ids.iter().enumerate() {
        if database.tables().used_memory() <= target {
            break;
        }
        database.tables().prefetch(&ids, place);
        database.evict(id, version);
    }
    Ok(Reply::Ok)
}

fn eviction_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let indexing = |id: KeyId| {
        let table = Some(reader.tables.get(id.db())).filter(|it| !it.indexes.is_empty())?;
        Some(table.indexes.write_work(&table.store, &[reader.tables.cache_item(id)?.key()], 0))
    };
    let ids = key_ids(at(args, 2));
    Some(2 * ids.len() + ids.filter_map(indexing).sum::<usize>())
}
