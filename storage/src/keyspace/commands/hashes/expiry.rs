//! Hash field expiry: the HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL.
//!
//! A relative TTL counts from log time. A deadline that has already passed deletes the field at
//! once. As in Redis, all commands but HSETEX check the key's type before their arguments.

use super::options::{self, FieldCommand, FieldOptions};
use super::{FieldPart, notify_deleted, published_deletions};
use crate::keyspace::commands::events::Expiry;
use crate::keyspace::commands::expire::{Ttl, Unit};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::sequence::Sharer;

pub(crate) const SPECS: &[Spec] = &[
    setter(Spec::write(176, "hexpire", -6, |writer, args| HEXPIRE.apply(writer, args))),
    setter(Spec::write(177, "hpexpire", -6, |writer, args| HPEXPIRE.apply(writer, args))),
    setter(Spec::write(178, "hexpireat", -6, |writer, args| HEXPIREAT.apply(writer, args))),
    setter(Spec::write(179, "hpexpireat", -6, |writer, args| HPEXPIREAT.apply(writer, args))),
    common(Spec::read(180, "httl", -5, httl).demand(demand::PART_EACH), "7.4.0")
        .tips(&["nondeterministic_output"]),
    common(Spec::read(181, "hpttl", -5, hpttl).demand(demand::PART_EACH), "7.4.0")
        .tips(&["nondeterministic_output"]),
    common(Spec::read(182, "hexpiretime", -5, hexpiretime).demand(demand::PART_EACH), "7.4.0"),
    common(Spec::read(183, "hpexpiretime", -5, hpexpiretime).demand(demand::PART_EACH), "7.4.0"),
    common(Spec::write(184, "hpersist", -5, hpersist), "7.4.0").dry_run_if(ANY),
    common(Spec::write(185, "hgetex", -5, hgetex), "8.0.0")
        .grows(Growth::Bookkeeping)
        .key_flags(&["RW access update"])
        .key_notes("Changes the TTL but not the value")
        .dry_run_if(ANY),
    common(Spec::write(186, "hsetex", -6, hsetex), "8.0.0")
        .with(&[F::DENYOOM])
        .dry_run_if(may_have_condition),
    common(Spec::write(187, "hgetdel", -5, hgetdel), "8.0.0")
        .key_flags(&["RW access delete"])
        .dry_run_if(ANY),
];

const fn common(spec: Spec, since: &'static str) -> Spec {
    spec.with(&[F::FAST, F::CAT_HASH])
        .keys_at(1, 1, 1)
        .doc("hash", since)
        .gated(|_| FeatureLevel::V4)
}

/// Completes the spec of HEXPIRE or a variant. A deadline stores copies of its field's name.
const fn setter(spec: Spec) -> Spec {
    common(spec, "7.4.0").grows(Growth::Bookkeeping).dry_run_if(ANY)
}

/// Returns whether HSETEX may have a condition in the usual position, before its fields.
fn may_have_condition(args: &[&[u8]]) -> bool {
    let is_condition = |word: &[u8]| {
        ["FNX", "FXX", "NX", "XX"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    };
    args.iter().skip(1).take(3).any(|word| is_condition(word))
}

/// A command's effect on one field. The numbers are the replies of HEXPIRE and HPERSIST.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldOutcome {
    NoField = -2,
    NoDeadline = -1,
    Skipped = 0,
    Changed = 1,
    Deleted = 2,
}

impl FieldOutcome {
    fn is_change(self) -> bool {
        matches!(self, Self::Changed | Self::Deleted)
    }

    fn replies(outcomes: Vec<Self>) -> Reply {
        Reply::Array(outcomes.into_iter().map(|it| Reply::Integer(it as i64)).collect())
    }
}

/// Gives the named fields a new deadline, or none, where `is_allowed` holds for the old one. Then
/// publishes the notifications. The key must be a hash or missing.
fn change_deadlines(
    writer: &mut Writer<'_>,
    key: &[u8],
    names: &[&[u8]],
    new: Option<Deadline>,
    is_allowed: impl Fn(Option<u64>) -> bool,
) -> Result<Vec<FieldOutcome>, Reply> {
    writer.remove_expired_fields(key, names.iter().copied());
    let has_passed = new.is_some_and(|new| new.ms() <= writer.expiry_time);
    let decide = |hash: &Hash, name: &[u8]| match hash.get(name).map(|field| field.deadline()) {
        None => FieldOutcome::NoField,
        Some(None) if new.is_none() => FieldOutcome::NoDeadline,
        Some(old) if !is_allowed(old) => FieldOutcome::Skipped,
        Some(_) if has_passed => FieldOutcome::Deleted,
        Some(_) => FieldOutcome::Changed,
    };
    if writer.kind::<Hash>(key)?.is_none() {
        return Ok(vec![FieldOutcome::NoField; names.len()]);
    }
    let is_no_op = |hash: &Hash| !names.iter().any(|name| decide(hash, name).is_change());
    let outcomes = writer.edit_unless(key, is_no_op, |hash| {
        let apply = |name: &&[u8]| {
            let outcome = decide(hash, name);
            match outcome {
                FieldOutcome::Changed => _ = hash.set_deadline(name, new),
                FieldOutcome::Deleted => _ = hash.remove(name),
                _ => {}
            }
            outcome
        };
        let outcomes: Vec<FieldOutcome> = names.iter().map(apply).collect();
        let has_changed = outcomes.iter().any(|outcome| outcome.is_change());
        (outcomes, has_changed)
    })?;
    let changed = names.iter().zip(&outcomes).filter(|(_, it)| it.is_change()).map(|(it, _)| *it);
    match changed.clone().next() {
        None => {}
        Some(_) if has_passed => notify_deleted_by_deadline(writer, key, changed),
        Some(_) => writer.notify_hash(new.map_or("hpersist", |_| "hexpire"), key, changed),
    }
    Ok(outcomes)
}

/// Redis counts a field whose new deadline has passed as expired, but publishes `hdel` for it.
fn notify_deleted_by_deadline<'n>(
    writer: &mut Writer<'_>,
    key: &[u8],
    names: impl Iterator<Item = &'n [u8]> + Clone,
) {
    if let Some(database) = writer.database.change() {
        database.recorder.expired_fields += names.clone().count() as u64;
    }
    notify_deleted(writer, key, names);
}

/// HEXPIRE or one of its variants.
struct Hexpire {
    unit: Unit,
    is_absolute: bool,
    name: &'static str,
}

const HEXPIRE: Hexpire = Hexpire { unit: Unit::Seconds, is_absolute: false, name: "hexpire" };
const HPEXPIRE: Hexpire = Hexpire { unit: Unit::Milliseconds, name: "hpexpire", ..HEXPIRE };
const HEXPIREAT: Hexpire = Hexpire { is_absolute: true, name: "hexpireat", ..HEXPIRE };
const HPEXPIREAT: Hexpire = Hexpire { is_absolute: true, name: "hpexpireat", ..HPEXPIRE };

impl Hexpire {
    fn apply(&self, writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
        writer.kind::<Hash>(args.at(0))?;
        let ttl = Ttl { unit: self.unit, is_absolute: self.is_absolute, amount: args.at(1) };
        let deadline = options::deadline(ttl, writer, self.name)?;
        let (condition, names) = options::expire(args.from(2))?;
        let is_allowed = |old| condition.holds(old, deadline.ms().cast_signed());
        change_deadlines(writer, args.at(0), names, Some(deadline), is_allowed)
            .map(FieldOutcome::replies)
    }
}

fn hpersist(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    writer.kind::<Hash>(args.at(0))?;
    let names = options::only_fields(args.from(1))?;
    change_deadlines(writer, args.at(0), names, None, |_| true).map(FieldOutcome::replies)
}

/// Unlike TTL, this rounds up.
fn httl(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    times(reader, args, |deadline| reader.left(deadline).div_ceil(1000))
}

fn hpttl(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    times(reader, args, |deadline| reader.left(deadline))
}

fn hexpiretime(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    times(reader, args, |deadline| deadline.div_ceil(1000))
}

fn hpexpiretime(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    times(reader, args, |deadline| deadline)
}

fn times(reader: &Reader<'_>, args: &Args<'_>, time: impl Fn(u64) -> u64) -> Result<Reply, Reply> {
    let hash = reader.hash(args.at(0))?;
    let reply = |name: &&[u8]| match hash.and_then(|hash| hash.get(name)).map(|it| it.deadline()) {
        None => Reply::Integer(FieldOutcome::NoField as i64),
        Some(None) => Reply::Integer(FieldOutcome::NoDeadline as i64),
        Some(Some(deadline)) => number::reply(time(deadline)),
    };
    Ok(Reply::Array(options::only_fields(args.from(1))?.iter().map(reply).collect()))
}

fn hgetex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, reader) = (args.at(0), writer.reader());
    let hash = reader.hash(key)?;
    let FieldOptions { fields: names, expiry, .. } =
        FieldOptions::parse(FieldCommand::Hgetex, args.from(1), writer)?;
    let mut values: Vec<Reply> = names.iter().map(|it| super::value_or_null(hash, it)).collect();
    let Some(Expiry::Replace(new)) = expiry else { return Ok(Reply::Array(values)) };
    let outcomes = change_deadlines(writer, key, names, new, |_| true)?;
    for (value, outcome) in values.iter_mut().zip(outcomes) {
        // A repeated name finds no field if its first occurrence has deleted it.
        if outcome == FieldOutcome::NoField {
            *value = Reply::Null;
        }
    }
    Ok(Reply::Array(values))
}

fn hgetdel(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    writer.kind::<Hash>(key)?;
    let names = options::only_fields(args.from(1))?;
    writer.remove_expired_fields(key, names.iter().copied());
    let hash = writer.kind::<Hash>(key)?;
    if !hash.is_some_and(|hash| names.iter().any(|name| hash.get(name).is_some())) {
        return Ok(Reply::Array(vec![Reply::Null; names.len()]));
    }
    let published = published_deletions(writer, key, names);
    let values = writer.edit(key, |hash: &mut Hash| {
        let take = |name: &&[u8]| {
            let value =
                hash.get(name).map(|field| FieldPart::Value.of(&field, &mut Sharer::default()));
            hash.remove(name);
            value.unwrap_or(Reply::Null)
        };
        (names.iter().map(take).collect(), true)
    })?;
    notify_deleted(writer, key, published);
    Ok(Reply::Array(values))
}

fn hsetex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let options = FieldOptions::parse(FieldCommand::Hsetex, args.from(1), writer)?;
    let (pairs, _) = options.fields.as_chunks::<2>();
    writer.remove_expired_fields(key, pairs.iter().map(|[name, _]| *name));
    let hash = writer.kind::<Hash>(key)?;
    let (is_new, has) = (hash.is_none(), |name| hash.is_some_and(|hash| hash.get(name).is_some()));
    if options.if_key_exists == Some(is_new)
        || options.if_fields_exist.is_some_and(|it| pairs.iter().any(|[name, _]| has(name) != it))
    {
        return Ok(Reply::Integer(0));
    }
    let expiry = options.expiry.unwrap_or(Expiry::Replace(None));
    let has_passed =
        matches!(expiry, Expiry::Replace(Some(deadline)) if deadline.ms() <= writer.expiry_time);
    writer.edit(key, |hash: &mut Hash| {
        for [name, value] in pairs {
            match expiry {
                Expiry::Keep => hash.set_keeping_deadline(name, value),
                Expiry::Replace(deadline) => hash.set_with_deadline(name, value, deadline),
            };
            if has_passed {
                hash.remove(name);
            }
        }
        ((), true)
    })?;
    if has_passed && is_new {
        // The key is never stored, but subscribers see it created and then deleted.
        writer.notify(EventClasses::NEW, "new", key);
    }
    let names = pairs.iter().map(|[name, _]| *name);
    writer.notify_hash("hset", key, names.clone());
    if has_passed {
        notify_deleted_by_deadline(writer, key, names);
    } else if let Expiry::Replace(Some(_)) = expiry {
        writer.notify_hash("hexpire", key, names);
    }
    Ok(Reply::Integer(1))
}
