//! HyperLogLog commands: approximate distinct counts in 12 KiB.
//!
//! The value is a string with the same bytes as in Redis, so it can move between the two. Unlike in
//! Redis, PFCOUNT is a pure read: each node caches the count beside the value, not in it. A count
//! that Redis cached is trusted until a write marks it stale.

use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::work::WHOLE;
use crate::keyspace::values::hyperloglog::estimate::place_of;
use crate::keyspace::values::hyperloglog::{self, Registers, View};
use crate::keyspace::values::value::Str;

pub(super) const SPECS: &[Spec] = &Family::new("hyperloglog", &[F::CAT_HYPERLOGLOG]).of([
    Spec::write_key(368, "pfadd", -2, pfadd).inserts().since("2.8.9").dry_run_if(ANY),
    Spec::read(369, "pfcount", -2, pfcount)
        .keys_at(1, -1, 1)
        .key_flags(&["RW access"])
        .key_notes("Marked RW to match Redis, which caches the count in the value")
        .work(WHOLE)
        .since("2.8.9"),
    Spec::write(370, "pfdebug", 3, pfdebug)
        .with(&[F::DENYOOM, F::ADMIN])
        .keys_at(2, 2, 1)
        .key_flags(&["RW access"])
        .since("2.8.9"),
    Spec::write(371, "pfmerge", -2, pfmerge)
        .with(&[F::DENYOOM])
        .keys_at(1, -1, 1)
        .key_flags(&["RW access insert", "RO access"])
        .work(WHOLE)
        .reports_misses_if(ANY)
        .since("2.8.9"),
    Spec::read(372, "pfselftest", 1, pfselftest).flags_only(&[F::ADMIN, F::HEAVY]).since("2.8.9"),
]);

/// Returns the HyperLogLog at a key, `None` if the key is missing, or an error for any other value.
fn view<'a>(string: Result<Option<Str<'a>>, Reply>) -> Result<Option<View<'a>>, Reply> {
    string?.map(|string| View::of(string.as_bytes())).transpose()
}

fn pfadd(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let places: Vec<_> = args.from(1).iter().map(|element| place_of(element)).collect();
    let first = match view(writer.string(key))? {
        // As in Redis, PFADD without elements does not detect corruption.
        Some(_) if places.is_empty() => None,
        Some(view) => {
            view.check()?;
            places.iter().position(|(index, rank)| view.register(*index) < *rank)
        }
        None => Some(0),
    };
    // The elements before the first new one change nothing.
    let Some(first) = first else { return Ok(Reply::Integer(0)) };
    writer.edit_str(key, |bytes| hyperloglog::raise(bytes, places[first..].iter().copied()));
    writer.notify(EventClasses::STRING, "pfadd", key);
    Ok(Reply::Integer(1))
}

fn pfcount(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if let [key] = args.from(0) {
        let Some(view) = view(reader.string(key))? else { return Ok(Reply::Integer(0)) };
        let count = match (view.cached_count(), reader.get(key).and_then(Item::long_str)) {
            (Some(count), _) => count,
            (None, Some(string)) => string.cardinality(|| view.estimate())?,
            (None, None) => view.estimate()?,
        };
        return Ok(number::reply(count));
    }
    let mut registers = Registers::default();
    for key in args.from(0) {
        if let Some(view) = view(reader.string(key))? {
            registers.join(&view)?;
        }
    }
    Ok(number::reply(registers.estimate()))
}

fn pfmerge(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut registers = Registers::default();
    let mut is_dense = false;
    // The destination is merged too, which validates it before it is written.
    for key in args.from(0) {
        if let Some(view) = view(writer.string(key))? {
            is_dense |= view.is_dense();
            registers.join(&view)?;
        }
    }
    writer.edit_str(args.at(0), |bytes| registers.store(bytes, is_dense));
    writer.notify(EventClasses::STRING, "pfadd", args.at(0));
    Ok(Reply::Ok)
}

/// GETREG makes the value dense too, as in Redis.
fn pfdebug(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (name, key) = (args.at(0), args.at(1));
    let is = |subcommand: &[u8]| name.eq_ignore_ascii_case(subcommand);
    let missing = Reply::error("ERR The specified key does not exist");
    let view = view(writer.string(key))?.ok_or(missing)?;
    if is(b"encoding") {
        return Ok(Reply::Simple(if view.is_dense() { "dense" } else { "sparse" }));
    }
    if is(b"decode") {
        return view.opcodes().map(Reply::bulk);
    }
    let is_getreg = is(b"getreg");
    if !is_getreg && !is(b"todense") {
        return Err(Reply::error_quoting("ERR Unknown PFDEBUG subcommand '", name, "'"));
    }
    let mut registers = Registers::default();
    registers.join(&view)?;
    let is_change = !view.is_dense();
    if is_change {
        writer.edit_str(key, hyperloglog::make_dense);
    }
    Ok(if is_getreg {
        Reply::Array(registers.iter().map(|rank| Reply::Integer(rank.into())).collect())
    } else {
        Reply::Integer(is_change.into())
    })
}

/// Adds integers to a HyperLogLog, and compares its estimate with the true count.
fn pfselftest(_: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    /// Four times the standard error, in thousandths: 1.04 divided by the square root of 16,384.
    const TOLERANCE: u64 = 33;
    let mut bytes = bytes::BytesMut::new();
    let mut added = 0u64;
    for count in [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000] {
        hyperloglog::raise(
            &mut bytes,
            (added..count).map(|number| place_of(&number.to_le_bytes())),
        );
        added = count;
        let mut registers = Registers::default();
        registers.join(&View::of(&bytes)?)?;
        let estimate = registers.estimate();
        if estimate.abs_diff(count) * 1000 > count * TOLERANCE {
            let text = format!("ERR TESTFAILED estimated {estimate} elements, expected {count}");
            return Err(Reply::error(text));
        }
    }
    Ok(Reply::Ok)
}
