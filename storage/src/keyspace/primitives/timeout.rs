//! Timeout parsing for blocking commands: fractional seconds, at Redis' `long double` precision.

use super::float::Extended;
use super::reply::{Reply, error};

const MILLISECONDS: u32 = 1000;
/// The digits of a `u32`. A longer text may exceed the length that Redis accepts for a float.
const WHOLE_SECONDS_DIGITS_MAX: usize = 10;
pub(crate) const NEGATIVE: Reply = error("ERR timeout is negative");

/// Parses a timeout into milliseconds, rounded up. Zero means no timeout. As in Redis, an overflow
/// in either direction counts as negative.
pub(crate) fn timeout_ms(text: &[u8]) -> Result<u64, Reply> {
    // Most timeouts are whole seconds, which need no slow extended-precision arithmetic.
    if text.len() <= WHOLE_SECONDS_DIGITS_MAX
        && let Some(seconds) = str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok())
    {
        return Ok(u64::from(seconds) * u64::from(MILLISECONDS));
    }
    let not_a_float = Reply::error("ERR timeout is not a float or out of range");
    let seconds = Extended::parse(text).ok_or(not_a_float)?;
    let milliseconds = seconds.times(MILLISECONDS).and_then(|amount| amount.ceil());
    milliseconds.and_then(|amount| u64::try_from(amount).ok()).ok_or(NEGATIVE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_become_milliseconds_rounded_up() {
        for (text, milliseconds) in [
            ("0", 0),
            ("-0", 0),
            ("1", 1000),
            ("+010", 10_000),
            ("4294967295", 4_294_967_295_000),
            ("4294967296", 4_294_967_296_000),
            ("-0.0001", 0),
            ("-0.000999", 0),
            ("0.00000001", 1),
            ("1e-4900", 1),
            ("0.001", 1),
            ("0.0010001", 2),
            ("0.1", 100),
            ("1.001", 1001),
            ("2.5", 2500),
            ("1e2", 100_000),
            ("0x10", 16_000),
            ("9223372036854775.807", i64::MAX as u64),
        ] {
            assert_eq!(timeout_ms(text.as_bytes()), Ok(milliseconds), "{text}");
        }
    }

    #[test]
    fn invalid_timeouts_get_specific_errors() {
        let negative = Reply::error("ERR timeout is negative");
        for text in
            ["-1", "-0.00100001", "1e19", "-1e300", "1e4932", "inf", "-inf", "9223372036854775.808"]
        {
            assert_eq!(timeout_ms(text.as_bytes()), Err(negative.clone()), "{text}");
        }
        let not_a_float = Reply::error("ERR timeout is not a float or out of range");
        for text in ["", "+", "x", &"0".repeat(10_000), " 1", "1 ", "nan", "1e5000", "1e-5000"] {
            assert_eq!(timeout_ms(text.as_bytes()), Err(not_a_float.clone()), "{text}");
        }
    }
}
