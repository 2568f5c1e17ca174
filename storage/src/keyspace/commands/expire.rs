//! Expiry commands: the EXPIRE and TTL families, and PERSIST.
//!
//! A relative TTL counts from log time, so every replica computes the same deadline. A deadline
//! that has already passed deletes the key at once.

use super::events;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;

pub(super) const SPECS: &[Spec] = &Family::new("generic", &[F::FAST, F::CAT_KEYSPACE]).of([
    Spec::write_key(96, "expire", -3, |writer, args| EXPIRE.apply(writer, args))
        .since("1.0.0")
        .validated_by(|args| EXPIRE.validate(args))
        .dry_run_if(ANY),
    Spec::write_key(97, "pexpire", -3, |writer, args| PEXPIRE.apply(writer, args))
        .since("2.6.0")
        .validated_by(|args| PEXPIRE.validate(args))
        .dry_run_if(ANY),
    Spec::write_key(98, "expireat", -3, |writer, args| EXPIREAT.apply(writer, args))
        .since("1.2.0")
        .validated_by(|args| EXPIREAT.validate(args))
        .dry_run_if(ANY),
    Spec::write_key(99, "pexpireat", -3, |writer, args| PEXPIREAT.apply(writer, args))
        .since("2.6.0")
        .validated_by(|args| PEXPIREAT.validate(args))
        .dry_run_if(ANY),
    Spec::read_key(100, "ttl", 2, ttl)
        .only_inspects()
        .since("1.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::read_key(101, "pttl", 2, pttl)
        .only_inspects()
        .since("2.6.0")
        .tips(&["nondeterministic_output"]),
    Spec::read_key(102, "expiretime", 2, expiretime).only_inspects().since("7.0.0"),
    Spec::read_key(103, "pexpiretime", 2, pexpiretime).only_inspects().since("7.0.0"),
    Spec::write_key(104, "persist", 2, persist).since("2.2.0").dry_run_if(ANY),
]);

/// The time used for validation. A TTL that is invalid at time zero is also invalid at any later
/// time.
pub(super) const ANY_TIME: u64 = 0;

/// The unit of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// A TTL option, such as `EX 10`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ttl<'a> {
    /// The unit of the amount.
    pub(super) unit: Unit,
    /// Whether it is a Unix time rather than relative to now.
    pub(super) is_absolute: bool,
    /// The number, as text.
    pub(super) amount: &'a [u8],
}

/// Returns the deadline for a TTL option of SET and similar commands. As in Redis, it must be
/// positive.
pub(super) fn deadline(ttl: Ttl<'_>, now: u64, command: &str) -> Result<Deadline, Reply> {
    let amount = integer(ttl.amount)?;
    let deadline = if amount > 0 { instant(amount, ttl.unit, ttl.is_absolute, now) } else { None };
    let time_ms = deadline.and_then(|at| u64::try_from(at).ok());
    Ok(Deadline::new(time_ms.ok_or_else(|| invalid_expire(command))?, ttl.is_absolute))
}

pub(super) fn invalid_expire(command: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{command}' command"))
}

/// Converts a time argument to Unix milliseconds. Returns `None` on overflow.
pub(super) fn instant(amount: i64, unit: Unit, is_absolute: bool, now: u64) -> Option<i64> {
    let milliseconds = match unit {
        Unit::Seconds => amount.checked_mul(1000)?,
        Unit::Milliseconds => amount,
    };
    let base = if is_absolute { 0 } else { i64::try_from(now).ok()? };
    milliseconds.checked_add(base)
}

/// EXPIRE or one of its variants.
pub(super) struct Expire {
    unit: Unit,
    is_absolute: bool,
    name: &'static str,
}

const EXPIRE: Expire = Expire { unit: Unit::Seconds, is_absolute: false, name: "expire" };
pub(super) const PEXPIRE: Expire =
    Expire { unit: Unit::Milliseconds, is_absolute: false, name: "pexpire" };
const EXPIREAT: Expire = Expire { unit: Unit::Seconds, is_absolute: true, name: "expireat" };
const PEXPIREAT: Expire = Expire { unit: Unit::Milliseconds, is_absolute: true, name: "pexpireat" };

impl Expire {
    /// Parses the condition and the new deadline.
    fn parse(&self, args: &[&[u8]], now: u64) -> Result<(Condition, i64), Reply> {
        let condition = Condition::parse(from(args, 2))?;
        let amount = integer(at(args, 1))?;
        let deadline = instant(amount, self.unit, self.is_absolute, now);
        Ok((condition, deadline.ok_or_else(|| invalid_expire(self.name))?))
    }

    fn validate(&self, args: &[&[u8]]) -> Result<(), Reply> {
        self.parse(args, ANY_TIME).map(drop)
    }

    pub(super) fn apply(&self, writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
        let (condition, deadline) = self.parse(args.from(0), writer.now)?;
        let Some(item) = writer.get(args.at(0)) else { return Ok(Reply::Integer(0)) };
        if !condition.holds(item.deadline(), deadline) {
            return Ok(Reply::Integer(0));
        }
        // A negative deadline has passed, just like zero.
        let deadline = Deadline::new(u64::try_from(deadline).unwrap_or(0), self.is_absolute);
        events::expire(writer, args.at(0), deadline);
        Ok(Reply::Integer(1))
    }
}

/// The NX, XX, GT and LT options of EXPIRE.
#[derive(Default)]
pub(super) struct Condition {
    if_none: bool,
    if_some: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Condition {
    pub(super) fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut condition = Self::default();
        for option in args {
            match upper(option, &mut [0; 16]) {
                b"NX" => condition.if_none = true,
                b"XX" => condition.if_some = true,
                b"GT" => condition.if_later = true,
                b"LT" => condition.if_earlier = true,
                _ => return Err(Reply::error_quoting("ERR Unsupported option ", option, "")),
            }
        }
        let Self { if_none, if_some, if_later, if_earlier } = condition;
        if if_none && (if_some || if_later || if_earlier) {
            let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(Reply::error(text));
        }
        if if_later && if_earlier {
            let text = "ERR GT and LT options at the same time are not compatible";
            return Err(Reply::error(text));
        }
        Ok(condition)
    }

    /// Returns whether to replace a deadline by a new one. A missing deadline counts as infinite.
    pub(super) fn holds(&self, old: Option<u64>, new: i64) -> bool {
        let old = old.map(|old| i64::try_from(old).unwrap_or(i64::MAX));
        (!self.if_none || old.is_none())
            && (!self.if_some || old.is_some())
            && (!self.if_later || old.is_some_and(|old| new > old))
            && (!self.if_earlier || old.is_none_or(|old| new < old))
    }
}

fn persist(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let has_deadline = writer.get(args.at(0)).is_some_and(|item| item.deadline().is_some());
    if has_deadline {
        writer.set_deadline(args.at(0), None);
        writer.notify(EventClasses::GENERIC, "persist", args.at(0));
    }
    Ok(Reply::Integer(i64::from(has_deadline)))
}

fn ttl(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(time_of(reader, args.at(0), |deadline| rounded_seconds(reader.left(deadline))))
}

fn pttl(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(time_of(reader, args.at(0), |deadline| reader.left(deadline)))
}

fn expiretime(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(time_of(reader, args.at(0), rounded_seconds))
}

fn pexpiretime(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(time_of(reader, args.at(0), |deadline| deadline))
}

/// Replies -2 for a missing key, and -1 for a key without a deadline.
fn time_of(reader: &Reader<'_>, key: &[u8], time: impl FnOnce(u64) -> u64) -> Reply {
    match reader.get(key).map(Item::deadline) {
        None => Reply::Integer(-2),
        Some(None) => Reply::Integer(-1),
        Some(Some(deadline)) => number::reply(time(deadline)),
    }
}

fn rounded_seconds(milliseconds: u64) -> u64 {
    milliseconds.saturating_add(500) / 1000
}
