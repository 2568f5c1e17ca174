//! DUMP and RESTORE. The payload format is in [`rdb`](crate::keyspace::rdb).

use super::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::rdb::payload::{serialize, verify};
use crate::keyspace::rdb::restore::deserialize;
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::work::WHOLE;

pub(super) const SPECS: &[Spec] = &Family::new("generic", &[F::CAT_KEYSPACE]).of([
    Spec::read_key(79, "dump", 2, dump)
        .demand(Demand::Estimated(demand::copy))
        .since("2.6.0")
        .tips(&["nondeterministic_output"])
        .work(WHOLE),
    Spec::write_key(80, "restore", -4, restore)
        .limited_if(|_| true)
        .with(&[F::DENYOOM, F::CAT_DANGEROUS])
        .grows(Growth::Derived)
        .key_flags(&["OW update"])
        .work(|args, _| at(args, 2).len() / BYTES_PER_ELEMENT)
        .since("2.6.0")
        .validated_by(validate),
]);
/// This many payload bytes count as one element of work.
const BYTES_PER_ELEMENT: usize = 16;

fn dump(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let Some(item) = reader.get(args.at(0)) else { return Ok(Reply::Null) };
    Ok(Reply::Bulk(serialize(item.value(), reader.expiry_time, reader.cluster.level)?.into()))
}

fn restore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let options = RestoreOptions::parse(args.from(0))?;
    if !options.replace && writer.get(key).is_some() {
        return Err(Reply::error("BUSYKEY Target key name already exists."));
    }
    let ttl = ttl(args.from(0))?;
    let cluster = writer.database.cluster();
    let value = deserialize(args.at(2), cluster, writer.value_bytes_max, writer.expiry_time)?;
    let deadline = match ttl {
        0 => None,
        _ if options.is_absolute => Some(ttl),
        // As in Redis, an overflowing deadline wraps around into the past.
        _ => Some(ttl.wrapping_add(writer.now.cast_signed())),
    };
    let deadline =
        deadline.map(|ms| Deadline::new(u64::try_from(ms).unwrap_or(0), options.is_absolute));
    let is_live = deadline.is_none_or(|deadline| deadline.ms() > writer.expiry_time);
    if let Some(value) = value.filter(|_| is_live) {
        let replaced = events::recreate(writer, key, value.as_value(), deadline);
        writer.notify(EventClasses::GENERIC, "restore", key);
        replaced.notify(writer, key);
    } else {
        events::delete(writer, key);
    }
    Ok(Reply::Ok)
}

/// Rejects invalid options. With REPLACE, where an existing key is no error, also rejects an
/// invalid TTL and a corrupt payload.
fn validate(args: &[&[u8]]) -> Result<(), Reply> {
    if !RestoreOptions::parse(args)?.replace {
        return Ok(());
    }
    ttl(args)?;
    verify(at(args, 2), FeatureLevel::LATEST).map(drop)
}

fn ttl(args: &[&[u8]]) -> Result<i64, Reply> {
    let ttl = integer(at(args, 1))?;
    let error = Reply::error("ERR Invalid TTL value, must be >= 0");
    if ttl < 0 { Err(error) } else { Ok(ttl) }
}

/// The options of RESTORE. IDLETIME and FREQ are validated and ignored, because keys are never
/// evicted.
#[derive(Debug, Default)]
struct RestoreOptions {
    replace: bool,
    is_absolute: bool,
}

impl RestoreOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut options = Self::default();
        let (mut has_idle_time, mut has_frequency) = (false, false);
        let mut args = from(args, 3);
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            match upper(name, &mut [0; 16]) {
                b"REPLACE" => options.replace = true,
                b"ABSTTL" => options.is_absolute = true,
                b"IDLETIME" if !has_frequency => {
                    if integer(value()?)? < 0 {
                        return Err(Reply::error("ERR Invalid IDLETIME value, must be >= 0"));
                    }
                    has_idle_time = true;
                }
                b"FREQ" if !has_idle_time => {
                    if !(0..=255).contains(&integer(value()?)?) {
                        let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
                        return Err(Reply::error(text));
                    }
                    has_frequency = true;
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }
}
