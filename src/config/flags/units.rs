//! Parsers for flags that take a size or a time with a unit.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::builder::TypedValueParser;
use humantime::{format_duration, parse_duration};
use raftkv_storage::keyspace::memory::parse_size;

/// Reads Redis' units, and also the binary ones as Kubernetes (`Mi`) and IEC (`MiB`) write them.
/// A fraction needs a unit, and is rounded down to whole bytes.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor = match unit {
        "ki" | "kib" => Some(1 << 10),
        "mi" | "mib" => Some(1 << 20),
        "gi" | "gib" => Some(1 << 30),
        "ti" | "tib" | "tb" => Some(1 << 40),
        _ => parse_size(format!("1{unit}").as_bytes()),
    };
    factor
        .and_then(|factor| multiply(number.trim_end(), factor))
        .filter(|bytes| *bytes < 1 << 63)
        .ok_or("expected a whole number of bytes, or a size such as 500mb or 1.5GiB")
}

/// Multiplies a decimal number by a unit, without the rounding errors of floating point.
fn multiply(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) || factor == 1 && number.contains('.') {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits.checked_mul(factor.into())? / scale).try_into().ok()
}

pub fn size_in(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| checked_size(text, &range)
}

/// As [`size_in`], but also reads `auto`, as zero.
pub(crate) fn size_or_auto(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| match text.trim().eq_ignore_ascii_case("auto") {
        true => Ok(0),
        false => checked_size(text, &range),
    }
}

fn checked_size(text: &str, range: &RangeInclusive<u64>) -> Result<u64, String> {
    match size(text)? {
        bytes if range.contains(&bytes) => Ok(bytes),
        _ => Err(format!("must be from {} to {} bytes", range.start(), range.end())),
    }
}

/// Returns the parser of a time within a range. Both are in milliseconds. A number without a unit
/// is multiplied by `plain_unit_ms`.
pub fn time_in(
    range: RangeInclusive<u64>,
    plain_unit_ms: u64,
) -> impl TypedValueParser<Value = u64> {
    move |text: &str| checked_time(time_ms(text, plain_unit_ms)?, &range)
}

/// As [`time_in`], for a time after which data is deleted or a member is removed. Refuses a value
/// whose unit would be a guess.
pub(crate) fn time_with_unit(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| checked_time(explicit_time_ms(text)?, &range)
}

/// As [`time_with_unit`], for a retention period, in which a small number of `m` may be months.
pub(crate) fn retention(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| match text.trim().strip_suffix('m').map(|it| it.trim_end().parse::<u64>()) {
        Some(Ok(1..=24)) => Err(MINUTES_OR_MONTHS.to_owned()),
        _ => checked_time(explicit_time_ms(text)?, &range),
    }
}

const MINUTES_OR_MONTHS: &str = "the unit could be minutes or months; write min or months";

fn explicit_time_ms(text: &str) -> Result<u64, String> {
    if let Ok(number) = text.trim().parse::<u64>() {
        return Err(format!("needs a unit: write {number}s, {number}min, {number}h or {number}d"));
    }
    if text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
        return Err(MINUTES_OR_MONTHS.to_owned());
    }
    Ok(time_ms(text, 1)?)
}

fn checked_time(ms: u64, range: &RangeInclusive<u64>) -> Result<u64, String> {
    let shown = |ms: &u64| format_duration(Duration::from_millis(*ms));
    match range.contains(&ms) {
        true => Ok(ms),
        false => Err(format!("must be from {} to {}", shown(range.start()), shown(range.end()))),
    }
}

fn time_ms(text: &str, plain_unit_ms: u64) -> Result<u64, &'static str> {
    if let Ok(number) = text.trim().parse::<u64>() {
        return Ok(number.saturating_mul(plain_unit_ms));
    }
    // In upper case, `5M` would be five months.
    let time = parse_duration(&text.to_ascii_lowercase())
        .map_err(|_| "expected a time such as 400ms, 2s, 5m or 1h")?;
    if time.subsec_nanos() % 1_000_000 != 0 {
        return Err("must be a whole number of milliseconds");
    }
    Ok(time.as_millis().try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_take_redis_and_binary_units() {
        for text in ["2097152", "+2097152", "2mb", "2MB", "2Mi", "2MiB", "2 MiB", "2048kb"] {
            assert_eq!(size(text), Ok(2 << 20), "{text}");
        }
        assert_eq!((size("0"), size("2m"), size("1TiB")), (Ok(0), Ok(2_000_000), Ok(1 << 40)));
        for text in ["1.5 GB", "1.5gb", "1.50GiB", "1536.0 mb"] {
            assert_eq!(size(text), Ok(3 << 29), "{text}");
        }
        assert_eq!((size(".5k"), size("0.1kb")), (Ok(500), Ok(102)));
        for text in ["1.5", "1,5gb", ".gb", "1.2.3gb", ".+5gb", "-0.5gb", "1e3mb"] {
            assert!(size(text).is_err(), "{text}");
        }
        for text in ["", "mb", "-1", "2i", "2s", "50%", "99999999999gb", "1 2"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_that_delete_data_need_an_unambiguous_unit() {
        for text in ["7", " 7 ", "+7", "3600", "6M", "1h 6 M", "1.5"] {
            assert!(explicit_time_ms(text).is_err(), "{text}");
        }
        for text in ["6m", "6min", "6MIN", "360S", "360000MS"] {
            assert_eq!(explicit_time_ms(text), Ok(360_000), "{text}");
        }
        assert!(explicit_time_ms("6months").unwrap() > 180 * 86_400_000);
    }

    #[test]
    fn times_take_units_and_plain_numbers_keep_theirs() {
        for text in ["90", "90s", "90 s", "90000ms", "1m30s", "1.5m", "1M 30S"] {
            assert_eq!(time_ms(text, 1_000), Ok(90_000), "{text}");
        }
        for text in ["", "ms", "-1s", "1.5", "1500us", "2mb", "99999999999999999999h"] {
            assert!(time_ms(text, 1).is_err(), "{text}");
        }
    }
}
