//! The functions of expressions. An argument of the wrong type makes the result null.

use std::ops::RangeInclusive;

use memchr::memmem;

use super::value::Value;
use crate::keyspace::primitives::geohash::Point;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::words::unsupported;
use crate::keyspace::search::{geo, terms};

/// In seconds.
const DAY: f64 = 86_400.0;

#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    Exists,
    Case,
    Numeric(fn(f64) -> f64),
    /// A function of a Unix time in seconds.
    Calendar(fn(Date) -> i64),
    /// A function of one text.
    Textual(fn(&[u8]) -> Value<'static>),
    StartsWith,
    Contains,
    Substring,
    Format,
    Split,
    Distance,
}

impl Function {
    /// Looks up a function by its lower-case name. Also returns how many arguments it accepts.
    pub(super) fn find(name: &str) -> Result<(Self, RangeInclusive<usize>), Reply> {
        let numeric = |function: fn(f64) -> f64| (Self::Numeric(function), 1..=1);
        let calendar = |function: fn(Date) -> i64| (Self::Calendar(function), 1..=1);
        let textual = |function: fn(&[u8]) -> Value<'static>| (Self::Textual(function), 1..=1);
        Ok(match name {
            "exists" => (Self::Exists, 1..=1),
            "case" => (Self::Case, 3..=3),
            "abs" => numeric(f64::abs),
            "ceil" => numeric(f64::ceil),
            "floor" => numeric(f64::floor),
            "sqrt" => numeric(f64::sqrt),
            "exp" => numeric(libm::exp),
            "log" => numeric(libm::log),
            "log2" => numeric(libm::log2),
            "minute" => numeric(|seconds| (seconds / 60.0).floor() * 60.0),
            "hour" => numeric(|seconds| (seconds / 3600.0).floor() * 3600.0),
            "day" => numeric(|seconds| (seconds / DAY).floor() * DAY),
            "month" => calendar(|date| (date.days - date.day_of_month) * DAY as i64),
            "year" => calendar(|date| date.year),
            "monthofyear" => calendar(|date| date.month),
            "dayofyear" => calendar(|date| date.day_of_year),
            "dayofmonth" => calendar(|date| date.day_of_month + 1),
            "dayofweek" => calendar(|date| (date.days + 4).rem_euclid(7)),
            "lower" => textual(|text| terms::fold(text).into_owned().into()),
            "upper" => textual(|text| terms::upper_case(text).into()),
            "strlen" => textual(|text| (text.len() as f64).into()),
            "startswith" => (Self::StartsWith, 2..=2),
            "contains" => (Self::Contains, 2..=2),
            "substr" => (Self::Substring, 3..=3),
            "format" => (Self::Format, 1..=usize::MAX),
            "split" => (Self::Split, 1..=3),
            "geodistance" => (Self::Distance, 2..=4),
            _ => return Err(unsupported(&format!("the function {name}"))),
        })
    }

    /// Estimates the most working memory that the result needs, without computing it.
    pub(super) fn result_bytes(self, args: &[Value<'_>]) -> usize {
        match (self, args) {
            (Self::Split, [Value::Text(text), ..]) => {
                let separators = byte_set(args.get(1), b",").unwrap_or([false; 256]);
                let parts = 1 + text.iter().filter(|byte| separators[usize::from(**byte)]).count();
                text.len() + parts * Value::Null.bytes()
            }
            _ => args.iter().map(Value::bytes).sum(),
        }
    }

    pub(super) fn call<'a>(self, args: &[Value<'a>]) -> Value<'a> {
        self.try_call(args).unwrap_or(Value::Null)
    }

    fn try_call<'a>(self, args: &[Value<'a>]) -> Option<Value<'a>> {
        let text = |at: usize| args[at].text();
        Some(match self {
            Self::Exists => (args[0] != Value::Null).into(),
            Self::Case => args[if args[0].is_true() { 1 } else { 2 }].clone(),
            Self::Numeric(function) => function(args[0].number()?).into(),
            Self::Calendar(function) => (function(Date::of(args[0].number()?)?) as f64).into(),
            Self::Textual(function) => function(&text(0)?),
            Self::StartsWith => text(0)?.starts_with(&text(1)?).into(),
            Self::Contains => (memmem::find_iter(&text(0)?, &text(1)?).count() as f64).into(),
            Self::Substring => substring(&text(0)?, args[1].number()?, args[2].number()?).into(),
            Self::Format => format(&text(0)?, &args[1..])?.into(),
            Self::Split => split(&text(0)?, args)?,
            Self::Distance => {
                let mut rest = args;
                let (one, other) = (take_point(&mut rest)?, take_point(&mut rest)?);
                rest.is_empty().then(|| one.distance(other)).into()
            }
        })
    }
}

/// A day of the Gregorian calendar in UTC. All parts but the year count from zero.
pub(super) struct Date {
    /// Days since 1970-01-01.
    days: i64,
    year: i64,
    month: i64,
    day_of_year: i64,
    day_of_month: i64,
}

impl Date {
    fn of(seconds: f64) -> Option<Self> {
        let days =
            Some(seconds).filter(|it| it.abs() < 1e15).map(|it| (it / DAY).floor() as i64)?;
        let leap_years =
            |last: i64| last.div_euclid(4) - last.div_euclid(100) + last.div_euclid(400);
        let start = |year: i64| 365 * (year - 1970) + leap_years(year - 1) - leap_years(1969);
        // 400 years have 146,097 days.
        let guess = 1970 + (days * 400).div_euclid(146_097);
        let year = (guess - 1..=guess + 1).rfind(|year| start(*year) <= days)?;
        let (day_of_year, february) = (days - start(year), start(year + 1) - start(year) - 337);
        let (mut month, mut day_of_month) = (0, day_of_year);
        for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
            if day_of_month < length {
                break;
            }
            (month, day_of_month) = (month + 1, day_of_month - length);
        }
        Some(Self { days, year, month, day_of_year, day_of_month })
    }
}

/// A negative offset counts from the end. A count of -1 takes the rest, and -2 one byte less.
fn substring(text: &[u8], offset: f64, count: f64) -> Vec<u8> {
    let length = text.len() as f64;
    let start = if offset < 0.0 { length + offset.trunc() } else { offset };
    let rest = &text[(start as usize).min(text.len())..];
    let count = if count < 0.0 { rest.len() as f64 + 1.0 + count.trunc() } else { count };
    rest[..(count as usize).min(rest.len())].to_vec()
}

/// Replaces each `%s` by the next argument, and `%%` by `%`.
fn format(mut template: &[u8], mut args: &[Value<'_>]) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    while let Some(byte) = template.split_off_first() {
        match (byte, template.first()) {
            (b'%', Some(b's')) => output.extend_from_slice(&args.split_off_first()?.text()?),
            (b'%', Some(b'%')) => output.push(b'%'),
            (b'%', _) => return None,
            _ => output.push(*byte),
        }
        template = &template[usize::from(*byte == b'%')..];
    }
    Some(output)
}

/// Splits at any byte of the second argument, strips those of the third, and drops empty parts.
fn split<'a>(text: &[u8], args: &[Value<'_>]) -> Option<Value<'a>> {
    let (separators, stripped) = (byte_set(args.get(1), b",")?, byte_set(args.get(2), b" ")?);
    let is_kept = |byte: &u8| !stripped[usize::from(*byte)];
    let parts = text.split(|byte| separators[usize::from(*byte)]).filter_map(|part| {
        Some(part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?].to_vec().into())
    });
    Some(Value::List(parts.collect()))
}

fn byte_set(argument: Option<&Value<'_>>, default: &[u8]) -> Option<[bool; 256]> {
    let mut set = [false; 256];
    let bytes = argument.map_or(Some(default.into()), Value::text)?;
    bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
    Some(set)
}

/// Takes a location, or a longitude and a latitude.
fn take_point(args: &mut &[Value<'_>]) -> Option<Point> {
    let first = args.split_off_first()?;
    let Some(longitude) = first.number() else { return geo::point(&first.text()?) };
    Some(Point { longitude, latitude: args.split_off_first()?.number()? })
        .filter(|it| it.is_valid())
}
