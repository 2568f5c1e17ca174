//! SET, MSETEX, GETEX, SETEX and PSETEX, with their options.

use super::compare::Comparison;
use crate::keyspace::commands::events::{self, Expiry};
use crate::keyspace::commands::expire::{ANY_TIME, Ttl, Unit, deadline};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX, bulk_or_null};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::value::Str;

/// The options of SET, MSETEX and GETEX.
#[derive(Default)]
struct SetOptions<'a> {
    if_absent: bool,
    if_present: bool,
    comparison: Option<(Comparison, &'a [u8])>,
    get: bool,
    keep_ttl: bool,
    persist: bool,
    ttl: Option<Ttl<'a>>,
}

/// The command whose options are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCommand {
    Set(FeatureLevel),
    Msetex,
    Getex,
}

impl<'a> SetOptions<'a> {
    #[inline(always)]
    fn parse(args: &[&'a [u8]], command: SetCommand) -> Result<Self, Reply> {
        if args.is_empty() { Ok(Self::default()) } else { Self::parse_each(args, command) }
    }

    fn parse_each(args: &[&'a [u8]], command: SetCommand) -> Result<Self, Reply> {
        let writes = command != SetCommand::Getex;
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(option) = args.next() {
            let (has_ttl, compares) = (options.ttl.is_some(), options.comparison.is_some());
            match (upper(option, &mut [0; 16]), command) {
                (b"NX", _) if writes && !options.if_present && !compares => {
                    options.if_absent = true
                }
                (b"XX", _) if writes && !options.if_absent && !compares => {
                    options.if_present = true
                }
                (b"GET", SetCommand::Set(_)) => options.get = true,
                (b"KEEPTTL", _) if writes && !has_ttl => options.keep_ttl = true,
                (b"PERSIST", SetCommand::Getex) if !has_ttl => options.persist = true,
                (name @ [b'I', b'F', ..], SetCommand::Set(level)) => {
                    options.parse_comparison(name, args.next().copied(), level)?;
                }
                (name, _) => options.parse_ttl(name, args.next().copied())?,
            }
        }
        Ok(options)
    }

    /// Reads IFEQ, IFNE, IFDEQ or IFDNE. Below level 4 only IFEQ exists, and cannot be repeated.
    fn parse_comparison(
        &mut self,
        name: &[u8],
        argument: Option<&'a [u8]>,
        level: FeatureLevel,
    ) -> Result<(), Reply> {
        let (comparison, argument) = Comparison::parse(name).zip(argument).ok_or(SYNTAX)?;
        let is_allowed = match self.comparison {
            None => level.follows_redis_8_4() || comparison == Comparison::IFEQ,
            Some((earlier, _)) => level.follows_redis_8_4() && comparison == earlier,
        };
        if !is_allowed || self.if_absent || self.if_present {
            return Err(SYNTAX);
        }
        self.comparison = Some((comparison, argument));
        Ok(())
    }

    /// Returns whether the conditions hold for a key. A missing key differs from every value.
    #[inline(always)]
    fn allow(&self, writer: &Writer<'_>, key: &[u8]) -> Result<bool, Reply> {
        if let Some((comparison, argument)) = self.comparison {
            let holds = |string: Str<'_>| comparison.holds(string.as_bytes(), argument);
            return writer.string(key)?.map_or(Ok(!comparison.wants_equal), holds);
        }
        Ok(self.if_absent == self.if_present || self.if_present == writer.get(key).is_some())
    }

    fn write(&self, writer: &mut Writer<'_>, key: &[u8], value: &[u8], deadline: Option<Deadline>) {
        let deadline = if self.keep_ttl { Expiry::Keep } else { Expiry::Replace(deadline) };
        events::set_with(writer, key, value, deadline);
    }

    /// Parses EX, PX, EXAT or PXAT. A repeat of the same option overrides it; a different one is an
    /// error.
    fn parse_ttl(&mut self, name: &[u8], amount: Option<&'a [u8]>) -> Result<(), Reply> {
        let (unit, is_absolute) = match name {
            b"EX" => (Unit::Seconds, false),
            b"PX" => (Unit::Milliseconds, false),
            b"EXAT" => (Unit::Seconds, true),
            b"PXAT" => (Unit::Milliseconds, true),
            _ => return Err(SYNTAX),
        };
        let amount = amount.ok_or(SYNTAX)?;
        let is_other = |ttl: &Ttl<'_>| ttl.unit != unit || ttl.is_absolute != is_absolute;
        if self.keep_ttl || self.persist || self.ttl.as_ref().is_some_and(is_other) {
            return Err(SYNTAX);
        }
        self.ttl = Some(Ttl { unit, is_absolute, amount });
        Ok(())
    }
}

/// Returns whether SET or MSETEX may have a condition.
pub(super) fn has_condition(args: &[&[u8]]) -> bool {
    let is_condition = |option: &&[u8]| {
        matches!(upper(option, &mut [0; 16]), b"NX" | b"XX") || Comparison::parse(option).is_some()
    };
    from(args, 2).iter().any(is_condition)
}

/// Returns whether SET may reply with the old value.
pub(super) fn has_get_option(args: &[&[u8]]) -> bool {
    from(args, 2).iter().any(|option| option.eq_ignore_ascii_case(b"get"))
}

/// Reads the options of SET, and the deadline that they ask for.
#[inline(always)]
fn set_options<'a>(
    args: &[&'a [u8]],
    now: u64,
    level: FeatureLevel,
) -> Result<(SetOptions<'a>, Option<Deadline>), Reply> {
    let options = SetOptions::parse(from(args, 2), SetCommand::Set(level))?;
    let deadline = options.ttl.map(|ttl| deadline(ttl, now, "set")).transpose()?;
    Ok((options, deadline))
}

pub(super) fn validate_set(args: &[&[u8]]) -> Result<(), Reply> {
    set_options(args, ANY_TIME, FeatureLevel::LATEST).map(drop)
}

pub(super) fn set(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, level) = (args.at(0), writer.database.cluster().level);
    let (options, deadline) = set_options(args.from(0), writer.now, level)?;
    let old = if options.get { writer.string(key)?.map(Str::to_bytes) } else { None };
    let is_wanted = options.allow(writer, key)?;
    if is_wanted {
        options.write(writer, key, args.at(1), deadline);
    }
    Ok(match (options.get, is_wanted) {
        (true, _) => bulk_or_null(old),
        (false, true) => Reply::Ok,
        (false, false) => Reply::Null,
    })
}

struct Msetex<'s, 'a> {
    pairs: &'s [[&'a [u8]; 2]],
    options: SetOptions<'a>,
    deadline: Option<Deadline>,
}

impl<'s, 'a> Msetex<'s, 'a> {
    fn parse(args: &'s [&'a [u8]], now: u64) -> Result<Self, Reply> {
        let count = parse_i64(at(args, 0)).filter(|count| (1..=i32::MAX.into()).contains(count));
        let count = count.ok_or(Reply::error("ERR invalid numkeys value"))? as usize;
        let Some((pairs, options)) = from(args, 1).split_at_checked(2 * count) else {
            return Err(Reply::error("ERR wrong number of key-value pairs"));
        };
        let options = SetOptions::parse(options, SetCommand::Msetex)?;
        let deadline = options.ttl.map(|ttl| deadline(ttl, now, "msetex")).transpose()?;
        Ok(Self { pairs: pairs.as_chunks().0, options, deadline })
    }
}

pub(super) fn validate_msetex(args: &[&[u8]]) -> Result<(), Reply> {
    Msetex::parse(args, ANY_TIME).map(drop)
}

/// Writes all keys, or none if NX or XX fails for one of them.
pub(super) fn msetex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let Msetex { pairs, options, deadline } = Msetex::parse(args.from(0), writer.now)?;
    for [key, _] in pairs {
        if !options.allow(writer, key)? {
            return Ok(Reply::Integer(0));
        }
    }
    for [key, value] in pairs {
        options.write(writer, key, value, deadline);
    }
    Ok(Reply::Integer(1))
}

/// SETEX or PSETEX.
pub(super) struct SetFor {
    unit: Unit,
    name: &'static str,
}

pub(super) const SETEX: SetFor = SetFor { unit: Unit::Seconds, name: "setex" };
pub(super) const PSETEX: SetFor = SetFor { unit: Unit::Milliseconds, name: "psetex" };

impl SetFor {
    fn deadline(&self, args: &[&[u8]], now: u64) -> Result<Deadline, Reply> {
        let ttl = Ttl { unit: self.unit, is_absolute: false, amount: at(args, 1) };
        deadline(ttl, now, self.name)
    }

    pub(super) fn validate(&self, args: &[&[u8]]) -> Result<(), Reply> {
        self.deadline(args, ANY_TIME).map(drop)
    }

    pub(super) fn apply(&self, writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
        let deadline = self.deadline(args.from(0), writer.now)?;
        events::set(writer, args.at(0), args.at(2), Some(deadline));
        Ok(Reply::Ok)
    }
}

/// Parses the options of GETEX. Redis checks the TTL value only after it has found the key.
fn getex_options<'a>(args: &[&'a [u8]]) -> Result<SetOptions<'a>, Reply> {
    SetOptions::parse(from(args, 1), SetCommand::Getex)
}

pub(super) fn validate_getex(args: &[&[u8]]) -> Result<(), Reply> {
    getex_options(args).map(drop)
}

pub(super) fn getex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let options = getex_options(args.from(0))?;
    let Some(value) = writer.string(key)?.map(Str::to_bytes) else { return Ok(Reply::Null) };
    if let Some(ttl) = options.ttl {
        let deadline = deadline(ttl, writer.now, "getex")?;
        events::expire(writer, key, deadline);
    } else if options.persist {
        if writer.get(key).is_some_and(|item| item.deadline().is_some()) {
            writer.notify(EventClasses::GENERIC, "persist", key);
        }
        writer.set_deadline(key, None);
    }
    Ok(Reply::Bulk(value))
}

/// SET reads its key only if the old value matters.
pub(super) fn key_flags(args: &[&[u8]]) -> &'static str {
    let reads = |arg: &&[u8]| arg.eq_ignore_ascii_case(b"get") || Comparison::parse(arg).is_some();
    if args.iter().skip(2).any(reads) { "RW access update" } else { "OW update" }
}
