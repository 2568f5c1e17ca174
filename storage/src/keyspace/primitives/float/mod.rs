//! Software x87 80-bit floating point, for INCRBYFLOAT and blocking timeouts.
//!
//! Redis adds `long double` values and prints 17 decimal places, so replies depend on all 64 bits
//! of the significand. Replicas must also agree on any processor. Parsing, addition and formatting
//! therefore use integer arithmetic, each correctly rounded, half to even.

pub(crate) mod double;
mod grisu;
pub(super) mod text;

use std::cmp::Ordering;

use num_bigint::BigUint;

use super::reply::{NOT_A_FLOAT, Reply};

/// The longest text that Redis parses as a number.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The bits of a significand.
const PRECISION: i32 = 64;
/// The exponent of the lowest bit of the smallest subnormal number.
const EXPONENT_MIN: i32 = -16_445;
/// Numbers of at least two to this power are infinite.
const EXPONENT_END: i32 = 16_384;
/// Decimal exponents beyond these always give infinity or zero.
const DECIMAL_MAX: i64 = 4_940;
const DECIMAL_MIN: i64 = -4_970;
/// The digits printed after the decimal point.
const FRACTION_DIGITS: usize = 17;
const FRACTION_ONE: u128 = 100_000_000_000_000_000;

/// An 80-bit floating-point number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Extended {
    /// `± significand · 2^exponent`, the highest bit of the significand set unless it is zero.
    Finite { is_negative: bool, significand: u64, exponent: i32 },
    /// Infinity. It can be parsed, but any sum with it is an error.
    Infinite,
}

impl Extended {
    /// Zero.
    pub(crate) const ZERO: Self = Self::Finite { is_negative: false, significand: 0, exponent: 0 };
    /// The largest finite number.
    pub(crate) const MAX: Self = Self::Finite {
        is_negative: false,
        significand: u64::MAX,
        exponent: EXPONENT_END - PRECISION,
    };

    /// Returns the number with the opposite sign.
    pub(crate) fn negated(&self) -> Self {
        let &Self::Finite { is_negative, significand, exponent } = self else {
            return Self::Infinite;
        };
        Self::Finite { is_negative: !is_negative, significand, exponent }
    }

    /// Parses a whole text in the syntax of C's `strtold`: decimal, hexadecimal or infinity.
    /// Returns `None` on overflow, or underflow to zero.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (is_negative, digits) = split_sign(text);
        if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") {
            return Some(Self::Infinite);
        }
        match digits {
            [b'0', b'x' | b'X', digits @ ..] => parse_hexadecimal(is_negative, digits),
            digits => parse_decimal(is_negative, digits),
        }
    }

    /// Returns the sum, if it is finite.
    pub(crate) fn add(&self, other: &Self) -> Option<Self> {
        let (
            &Self::Finite { is_negative: a_negative, significand: a, exponent: a_exponent },
            &Self::Finite { is_negative: b_negative, significand: b, exponent: b_exponent },
        ) = (self, other)
        else {
            return None;
        };
        if a == 0 || b == 0 {
            return Some(if a == 0 { other.clone() } else { self.clone() });
        }
        if a_exponent < b_exponent {
            return other.add(self);
        }
        // One high bit is kept for the carry, and 63 guard bits below. The last is a sticky bit.
        const GUARD: i32 = 63;
        let large = u128::from(a) << GUARD;
        let small = shift_right(u128::from(b) << GUARD, a_exponent - b_exponent);
        let exponent = a_exponent - GUARD;
        if a_negative == b_negative {
            return round(a_negative, large + small, exponent);
        }
        match large.cmp(&small) {
            Ordering::Equal => Some(Self::ZERO),
            Ordering::Greater => round(a_negative, large - small, exponent),
            Ordering::Less => round(b_negative, small - large, exponent),
        }
    }
}

impl Extended {
    /// Returns the product, if it is finite.
    pub(crate) fn times(&self, factor: u32) -> Option<Self> {
        let &Self::Finite { is_negative, significand, exponent } = self else { return None };
        round(is_negative, u128::from(significand) * u128::from(factor), exponent)
    }

    /// Returns the ceiling, if it fits an `i64`.
    pub(crate) fn ceil(&self) -> Option<i64> {
        let &Self::Finite { is_negative, significand, exponent } = self else { return None };
        if exponent >= 0 {
            // The top bit of a non-zero significand is set, so the value overflows an `i64`.
            return (significand == 0).then_some(0);
        }
        let shift = exponent.unsigned_abs();
        let whole = significand.checked_shr(shift).unwrap_or(0);
        let has_rest = whole.checked_shl(shift) != Some(significand);
        let magnitude = i64::try_from(whole).ok()?;
        if is_negative { Some(-magnitude) } else { magnitude.checked_add(i64::from(has_rest)) }
    }
}

/// Shifts right, and sets the lowest (sticky) bit if any set bit is lost, so that later rounding is
/// correct.
fn shift_right(value: u128, bits: i32) -> u128 {
    match u32::try_from(bits) {
        Ok(bits @ 0..128) => {
            let shifted = value >> bits;
            shifted | u128::from(shifted << bits != value)
        }
        _ => u128::from(value != 0),
    }
}

/// Rounds `value · 2^exponent` to a number, half to even. `None` if it is too large.
fn round(is_negative: bool, value: u128, exponent: i32) -> Option<Extended> {
    let length = 128 - value.leading_zeros() as i32;
    let drop = (length - PRECISION).max(EXPONENT_MIN - exponent).max(0);
    normalized(is_negative, half_even(value, drop), exponent + drop)
}

/// Shifts right, rounding half to even.
fn half_even(value: u128, drop: i32) -> u128 {
    let kept = if drop < 128 { value >> drop } else { 0 };
    let half = if (1..=128).contains(&drop) { 1u128 << (drop - 1) } else { 0 };
    let lost = if drop < 128 { value - (kept << drop) } else { value };
    let is_up = drop <= 128 && drop > 0 && (lost > half || (lost == half && kept & 1 == 1));
    kept + u128::from(is_up)
}

fn normalized(is_negative: bool, value: u128, exponent: i32) -> Option<Extended> {
    if value == 0 {
        return Some(Extended::Finite { is_negative, significand: 0, exponent: 0 });
    }
    let length = 128 - value.leading_zeros() as i32;
    if exponent + length > EXPONENT_END {
        return None;
    }
    let shift = PRECISION - length;
    let significand = if shift >= 0 { value << shift } else { value >> -shift };
    let significand = u64::try_from(significand).expect("a normalised significand has 64 bits");
    Some(Extended::Finite { is_negative, significand, exponent: exponent - shift })
}

/// A parsed number: its digits, the position of the point, and an exponent.
struct Digits {
    /// The digit values, without leading zeros.
    digits: Vec<u8>,
    /// The number of digits after the point.
    behind: i64,
    exponent: i64,
}

/// Parses a whole text as digits in `base`, with an optional exponent after `marker`.
fn digits(text: &[u8], base: u32, marker: u8) -> Option<Digits> {
    let mut found = Digits { digits: Vec::new(), behind: 0, exponent: 0 };
    let (mut is_behind, mut count) = (false, 0);
    for (at, byte) in text.iter().enumerate() {
        if let Some(digit) = char::from(*byte).to_digit(base) {
            count += 1;
            found.behind += i64::from(is_behind);
            if digit != 0 || !found.digits.is_empty() {
                found.digits.push(digit as u8);
            }
        } else if *byte == b'.' && !is_behind {
            is_behind = true;
        } else if byte.eq_ignore_ascii_case(&marker) && count > 0 {
            found.exponent = exponent(&text[at + 1..])?;
            break;
        } else {
            return None;
        }
    }
    (count > 0).then_some(found)
}

/// Returns whether a number has a minus sign, and its text without the sign.
fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', unsigned @ ..] => (true, unsigned),
        [b'+', unsigned @ ..] | unsigned => (false, unsigned),
    }
}

/// Parses an exponent, saturating on overflow.
fn exponent(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = split_sign(text);
    let sign = if is_negative { -1 } else { 1 };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let add = |sum: i64, digit: &u8| (sum * 10 + i64::from(digit - b'0')).min(1_000_000);
    Some(sign * digits.iter().fold(0, add))
}

fn parse_decimal(is_negative: bool, text: &[u8]) -> Option<Extended> {
    let Digits { digits, behind, exponent } = digits(text, 10, b'e')?;
    if digits.is_empty() {
        return Some(Extended::Finite { is_negative, significand: 0, exponent: 0 });
    }
    let power = exponent - behind;
    let magnitude = digits.len() as i64 + power;
    if !(DECIMAL_MIN..=DECIMAL_MAX).contains(&magnitude) {
        return None;
    }
    let number = BigUint::from_radix_be(&digits, 10)?;
    let scale = BigUint::from(10u32).pow(u32::try_from(power.abs()).ok()?);
    if power >= 0 {
        let (top, exponent) = top_bits(&(number * scale))?;
        return nonzero(round(is_negative, top, exponent)?);
    }
    // The quotient has two or more extra bits. A remainder sets the last (sticky) one.
    let shift = scale.bits() as i64 - number.bits() as i64 + i64::from(PRECISION) + 2;
    let (dividend, divisor) = (number << shift.max(0), scale << (-shift).max(0));
    let quotient = u128::try_from(&dividend / &divisor).ok()?;
    let quotient = quotient | u128::from(divisor * quotient != dividend);
    nonzero(round(is_negative, quotient, i32::try_from(-shift).ok()?)?)
}

/// Returns the top 96 bits followed by a sticky bit, and the exponent of that last bit.
fn top_bits(number: &BigUint) -> Option<(u128, i32)> {
    let dropped = number.bits().saturating_sub(96);
    let sticky = u128::from(number.trailing_zeros()? < dropped);
    let top = u128::try_from(number >> dropped).ok()?;
    Some((top << 1 | sticky, i32::try_from(dropped).ok()? - 1))
}

fn parse_hexadecimal(is_negative: bool, text: &[u8]) -> Option<Extended> {
    let Digits { digits, behind, exponent } = digits(text, 16, b'p')?;
    if digits.is_empty() {
        return Some(Extended::Finite { is_negative, significand: 0, exponent: 0 });
    }
    let (top, shift) = top_bits(&BigUint::from_radix_be(&digits, 16)?)?;
    let exponent = i32::try_from(exponent - 4 * behind).ok()?.checked_add(shift)?;
    nonzero(round(is_negative, top, exponent)?)
}

/// Rejects an underflow to zero.
fn nonzero(number: Extended) -> Option<Extended> {
    let is_zero = matches!(number, Extended::Finite { significand: 0, .. });
    (!is_zero).then_some(number)
}

/// Formats as C's `%.17Lf`, without trailing zeros.
impl std::fmt::Display for Extended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let &Self::Finite { is_negative, significand, exponent } = self else {
            return f.write_str("inf");
        };
        let sign = if is_negative && significand != 0 { "-" } else { "" };
        if let Ok(shift) = usize::try_from(exponent) {
            return write!(f, "{sign}{}", BigUint::from(significand) << shift);
        }
        let (mut whole, mut fraction) = (0, 0);
        // With 128 or more fractional bits, of which at most 64 are set, the first 17 decimals are
        // zero.
        if let shift @ ..128 = exponent.unsigned_abs() {
            whole = u128::from(significand) >> shift;
            let rest = u128::from(significand) - (whole << shift);
            fraction = half_even(rest * FRACTION_ONE, shift.cast_signed());
            whole += fraction / FRACTION_ONE;
            fraction %= FRACTION_ONE;
        }
        if fraction == 0 {
            let sign = if whole == 0 { "" } else { sign };
            return write!(f, "{sign}{whole}");
        }
        let digits = format!("{fraction:0width$}", width = FRACTION_DIGITS);
        write!(f, "{sign}{whole}.{}", digits.trim_end_matches('0'))
    }
}

/// Parses a floating-point number, or returns Redis' error.
pub(crate) fn extended(text: &[u8]) -> Result<Extended, Reply> {
    Extended::parse(text).ok_or(NOT_A_FLOAT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// INCRBYFLOAT stores its result, so every release must round alike. The last four cases are
    /// exact ties, and values just above them.
    #[test]
    fn rounding_never_changes() {
        for (text, significand, exponent) in [
            ("0.1", 0xcccc_cccc_cccc_cccd, -67),
            ("1000.1", 0xfa06_6666_6666_6666, -54),
            ("1e30", 0xc9f2_c9cd_0467_4edf, 36),
            ("1e4932", 0xd72c_b2a9_5c7e_f6cd, 16320),
            ("1e-4950", 0xc000_0000_0000_0000, -16507),
            ("18446744073709551617", 0x8000_0000_0000_0000, 1),
            ("18446744073709551617.000001", 0x8000_0000_0000_0001, 1),
            ("0x10000000000000001000000000000", 0x8000_0000_0000_0000, 49),
            ("0x10000000000000001000000000001", 0x8000_0000_0000_0001, 49),
        ] {
            let expected = Extended::Finite { is_negative: false, significand, exponent };
            assert_eq!(Extended::parse(text.as_bytes()), Some(expected), "{text}");
        }
        let large = Extended::parse(b"1e30").expect("a valid number");
        assert_eq!(large.to_string(), "1000000000000000000024696061952");
    }
}
