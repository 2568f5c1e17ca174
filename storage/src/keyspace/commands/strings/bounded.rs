//! INCREX: an increment with bounds and a TTL, for rate limiters.
//!
//! A result beyond a bound changes nothing, unless SATURATE replaces it by the bound. The reply is
//! the value and the increment that was applied.

use crate::keyspace::commands::events;
use crate::keyspace::commands::expire::{ANY_TIME, Ttl, Unit, deadline};
use crate::keyspace::db::item::Item;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::{Extended, extended};
use crate::keyspace::primitives::number::{integer, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, from, upper};

enum Increment {
    Integer(i64),
    Float(Extended),
}

/// The options, before their numbers are checked against each other.
#[derive(Default)]
struct IncrementOptions<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    ttl: Option<Ttl<'a>>,
    persists: bool,
    /// ENX: a key that has a TTL keeps it.
    keeps_ttl: bool,
}

impl<'a> IncrementOptions<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, Reply> {
        let (mut options, mut args) = (Self::default(), args.iter().copied());
        while let Some(option) = args.next() {
            let mut value = || args.next().ok_or(SYNTAX);
            let may_expire = options.ttl.is_none() && !options.persists;
            match upper(option, &mut [0; 16]) {
                b"BYINT" if options.increment.is_none() => {
                    options.increment = Some(Increment::Integer(whole(value()?, "Increment")?));
                }
                b"BYFLOAT" if options.increment.is_none() => {
                    let amount = Real::parse(value()?, "Increment")?.value;
                    if amount == Extended::Infinite {
                        return Err(Reply::error("ERR BYFLOAT increment cannot be Infinity"));
                    }
                    options.increment = Some(Increment::Float(amount));
                }
                b"LBOUND" if options.lower.is_none() => options.lower = Some(value()?),
                b"UBOUND" if options.upper.is_none() => options.upper = Some(value()?),
                b"SATURATE" if !options.saturates => options.saturates = true,
                b"ENX" if !options.keeps_ttl && !options.persists => options.keeps_ttl = true,
                b"PERSIST" if may_expire && !options.keeps_ttl => options.persists = true,
                name @ (b"EX" | b"PX" | b"EXAT" | b"PXAT") if may_expire => {
                    let unit = if name[0] == b'E' { Unit::Seconds } else { Unit::Milliseconds };
                    options.ttl = Some(Ttl { unit, is_absolute: name.len() > 2, amount: value()? });
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// Checks the bounds and the TTL.
    fn resolve(&self, now: u64) -> Result<(Addition, Option<Deadline>), Reply> {
        let addition = match self.increment.as_ref().unwrap_or(&Increment::Integer(1)) {
            Increment::Integer(amount) => Addition::Integer {
                amount: *amount,
                lower: self.lower.map_or(Ok(i64::MIN), |text| whole(text, "LBOUND"))?,
                upper: self.upper.map_or(Ok(i64::MAX), |text| whole(text, "UBOUND"))?,
            },
            Increment::Float(amount) => {
                let (least, most) = (Real::of(Extended::MAX.negated()), Real::of(Extended::MAX));
                Addition::Float {
                    amount: amount.clone(),
                    lower: self.lower.map_or(Ok(least), |text| Real::parse(text, "LBOUND"))?,
                    upper: self.upper.map_or(Ok(most), |text| Real::parse(text, "UBOUND"))?,
                }
            }
        };
        if addition.has_inverted_bounds() {
            return Err(Reply::error("ERR LBOUND can't be greater than UBOUND"));
        }
        if self.keeps_ttl && self.ttl.is_none() {
            return Err(Reply::error("ERR ENX flag requires an expiration"));
        }
        Ok((addition, self.ttl.map(|ttl| deadline(ttl, now, "increx")).transpose()?))
    }
}

fn whole(text: &[u8], name: &str) -> Result<i64, Reply> {
    let error = || Reply::error(format!("ERR {name} is not an integer or out of range"));
    parse_i64(text).ok_or_else(error)
}

/// A floating-point number or a signed infinity.
struct Real {
    value: Extended,
    /// Orders the numbers: a class by sign, then the exponent and the significand.
    rank: (i8, i32, i128),
}

impl Real {
    fn of(value: Extended) -> Self {
        let rank = match value {
            Extended::Finite { significand: 0, .. } => (0, 0, 0),
            Extended::Finite { is_negative: true, significand, exponent } => {
                (-1, -exponent, -i128::from(significand))
            }
            Extended::Finite { significand, exponent, .. } => (1, exponent, significand.into()),
            Extended::Infinite => (2, 0, 0),
        };
        Self { value, rank }
    }

    fn parse(text: &[u8], name: &str) -> Result<Self, Reply> {
        match Extended::parse(text) {
            None => Err(Reply::error(format!("ERR {name} is not a valid float"))),
            Some(value @ Extended::Infinite) if text.starts_with(b"-") => {
                Ok(Self { value, rank: (-2, 0, 0) })
            }
            Some(value) => Ok(Self::of(value)),
        }
    }
}

/// An increment, and the bounds of its result.
enum Addition {
    Integer { amount: i64, lower: i64, upper: i64 },
    Float { amount: Extended, lower: Real, upper: Real },
}

impl Addition {
    fn has_inverted_bounds(&self) -> bool {
        match self {
            Self::Integer { lower, upper, .. } => lower > upper,
            Self::Float { lower, upper, .. } => lower.rank > upper.rank,
        }
    }

    /// Returns the string to store, or `None` if the result is out of bounds; and the reply.
    fn apply(&self, old: &[u8], saturates: bool) -> Result<(Option<String>, [Reply; 2]), Reply> {
        match self {
            &Self::Integer { amount, lower, upper } => {
                let old = integer(old)?;
                let new = old.saturating_add(amount).clamp(lower, upper);
                if !saturates && old.checked_add(amount) != Some(new) {
                    return Ok((None, [old, 0].map(Reply::Integer)));
                }
                let overflow = Reply::error("ERR applied increment would overflow");
                let applied = new.checked_sub(old).ok_or(overflow)?;
                Ok((Some(new.to_string()), [new, applied].map(Reply::Integer)))
            }
            Self::Float { amount, lower, upper } => {
                let old = extended(old)?;
                if old == Extended::Infinite {
                    return Err(Reply::error("ERR value cannot be Infinity"));
                }
                let (new, is_bound) = match old.add(amount).map(Real::of) {
                    Some(sum) if sum.rank < lower.rank => (lower.value.clone(), true),
                    Some(sum) if sum.rank > upper.rank => (upper.value.clone(), true),
                    Some(sum) => (sum.value, false),
                    None if Real::of(amount.clone()).rank.0 < 0 => (lower.value.clone(), true),
                    None => (upper.value.clone(), true),
                };
                if is_bound && !saturates {
                    return Ok((None, [&old, &Extended::ZERO].map(float_reply)));
                }
                let infinite = Reply::error("ERR applied increment would be Infinity");
                let applied = new.add(&old.negated()).ok_or(infinite)?;
                Ok((Some(new.to_string()), [&new, &applied].map(float_reply)))
            }
        }
    }
}

/// Returns the nearest double, or the digits of a number that is too large for one.
fn float_reply(value: &Extended) -> Reply {
    let text = value.to_string();
    let double = text.parse().ok().filter(|double: &f64| double.is_finite());
    double.map_or_else(|| Reply::bulk(&text), Reply::Double)
}

pub(super) fn validate(args: &[&[u8]]) -> Result<(), Reply> {
    IncrementOptions::parse(from(args, 1))?.resolve(ANY_TIME).map(drop)
}

/// Returns whether a call has a bound. A rate limiter's refusals then need no log entry.
pub(super) fn has_bound(args: &[&[u8]]) -> bool {
    from(args, 1).iter().any(|word| matches!(upper(word, &mut [0; 16]), b"LBOUND" | b"UBOUND"))
}

pub(super) fn increx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, options) = (args.at(0), IncrementOptions::parse(args.from(1))?);
    let (addition, deadline) = options.resolve(writer.now)?;
    let old = writer.string(key)?;
    let old = old.as_ref().map_or(&b"0"[..], |old| old.as_bytes());
    let (new, reply) = addition.apply(old, options.saturates)?;
    let reply = Reply::Array(reply.into());
    let Some(new) = new else { return Ok(reply) };
    let old_deadline = writer.get(key).and_then(Item::stored_deadline);
    let deadline = deadline.filter(|_| !options.keeps_ttl || old_deadline.is_none());
    if deadline.is_some_and(|deadline| deadline.ms() <= writer.expiry_time) {
        events::delete(writer, key);
        return Ok(reply);
    }
    writer.put(key, new.as_bytes().into(), deadline.or(old_deadline).filter(|_| !options.persists));
    let is_float = matches!(addition, Addition::Float { .. });
    writer.notify(EventClasses::STRING, if is_float { "incrbyfloat" } else { "incrby" }, key);
    if deadline.is_some() {
        writer.notify(EventClasses::GENERIC, "expire", key);
    } else if options.persists && old_deadline.is_some() {
        writer.notify(EventClasses::GENERIC, "persist", key);
    }
    Ok(reply)
}
