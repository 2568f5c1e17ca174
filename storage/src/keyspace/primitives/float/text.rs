//! Decimal text of doubles, in the notations of Redis and of C's `%g`.

use std::fmt::Write;

use arrayvec::ArrayString;

use super::grisu;

/// The text of a number, which needs no allocation.
pub type NumberText = ArrayString<32>;

/// The significant digits that distinguish any two doubles.
const DIGITS_MAX: usize = 17;

/// Formats a number as Redis does since 7.2: with few digits that parse back to the same value.
#[must_use]
pub fn shortest(value: f64) -> NumberText {
    const INTEGER_MAX: u64 = 1 << 62;
    formatted(value, INTEGER_MAX, |text, magnitude| {
        let (digits, exponent) = grisu::decimal(magnitude);
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(digits);
        // The number of digits before the decimal point.
        let point = exponent + digits.len() as i32;
        if exponent >= 8 || exponent <= -7 && (point - 1).abs() >= 4 {
            push_scientific(text, digits, point - 1, 1);
        } else {
            push_positional(text, digits, point);
        }
    })
}

/// As [`shortest`], in a string.
#[must_use]
pub fn shortest_text(value: f64) -> String {
    shortest(value).as_str().to_owned()
}

/// Formats a number as C's `%.17g`, which Redis 7.0 uses.
#[must_use]
pub fn double(value: f64) -> NumberText {
    significant(value, DIGITS_MAX)
}

/// As [`double`], in a string.
#[must_use]
pub fn double_text(value: f64) -> String {
    double(value).as_str().to_owned()
}

/// Formats a number as C's `%g` with a precision from 1 to 17. NaN has no sign.
#[must_use]
pub fn significant(value: f64, precision: usize) -> NumberText {
    formatted(value, 10_u64.pow(precision as u32) - 1, |text, magnitude| {
        // The notation depends on the exponent after rounding.
        let mut rounded = NumberText::new();
        write!(rounded, "{magnitude:.*e}", precision - 1).expect("17 digits and an exponent fit");
        let (mantissa, exponent) = rounded.split_once('e').expect("the notation has an exponent");
        let exponent: i32 = exponent.parse().expect("the exponent is an integer");
        let mut digits = NumberText::new();
        digits.push_str(&mantissa[..1]);
        digits.push_str(mantissa.get(2..).unwrap_or_default().trim_end_matches('0'));
        if (-4..precision as i32).contains(&exponent) {
            push_positional(text, &digits, exponent + 1);
        } else {
            push_scientific(text, &digits, exponent, 2);
        }
    })
}

/// Formats the sign, the special values, and the integers up to `integer_max`. `push_other` appends
/// any other magnitude.
#[inline]
fn formatted(
    value: f64,
    integer_max: u64,
    push_other: impl FnOnce(&mut NumberText, f64),
) -> NumberText {
    let (mut text, magnitude) = (NumberText::new(), value.abs());
    if value.is_sign_negative() && !value.is_nan() {
        text.push('-');
    }
    let integer = magnitude as u64;
    if integer as f64 == magnitude && integer <= integer_max {
        text.push_str(itoa::Buffer::new().format(integer));
    } else if magnitude.is_finite() {
        push_other(&mut text, magnitude);
    } else {
        text.push_str(if value.is_nan() { "nan" } else { "inf" });
    }
    text
}

/// Appends digits of which `point` precede the decimal point, with zeros where it lies beyond them.
fn push_positional(text: &mut NumberText, digits: &str, point: i32) {
    let push_zeros = |text: &mut NumberText, count: i32| (0..count).for_each(|_| text.push('0'));
    if point <= 0 {
        text.push_str("0.");
        push_zeros(text, -point);
        return text.push_str(digits);
    }
    let (whole, fraction) = digits.split_at(digits.len().min(point as usize));
    text.push_str(whole);
    push_zeros(text, point - whole.len() as i32);
    if !fraction.is_empty() {
        text.push('.');
        text.push_str(fraction);
    }
}

/// Appends digits with a point behind the first, and a signed exponent of at least `width` digits.
fn push_scientific(text: &mut NumberText, digits: &str, exponent: i32, width: usize) {
    push_positional(text, digits, 1);
    write!(text, "e{exponent:+0width$}", width = width + 1).expect("an exponent fits");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::*;

    #[test]
    fn notations_change_where_those_of_redis_and_c_do() {
        for (value, short, fourteen) in [
            (-0.0, "-0", "-0"),
            (-f64::NAN, "nan", "nan"),
            (f64::NEG_INFINITY, "-inf", "-inf"),
            (1200.5, "1200.5", "1200.5"),
            (0.000_125, "0.000125", "0.000125"),
            (0.000_012_5, "1.25e-5", "1.25e-05"),
            (99_999_999_999_999.0, "99999999999999", "99999999999999"),
            (99_999_999_999_999.9, "99999999999999.9", "1e+14"),
            (1_200.000_000_000_000_2, "1200.0000000000002", "1200"),
            (1e19, "1e+19", "1e+19"),
            (1.234_567_890_123_4e20, "123456789012340000000", "1.2345678901234e+20"),
            (-f64::MAX, "-1.7976931348623157e+308", "-1.7976931348623e+308"),
        ] {
            assert_eq!((&*shortest(value), &*significant(value, 14)), (short, fourteen));
        }
    }

    #[test]
    fn texts_parse_back_to_the_same_number() {
        let round_trip = |value: f64| {
            for text in [shortest(value), significant(value, DIGITS_MAX)] {
                prop_assert_eq!(text.parse(), Ok(value));
            }
            Ok(())
        };
        let usual = (-1.0..1.0, -12..30).prop_map(|(it, power): (f64, i32)| it * 10f64.powi(power));
        TestRunner::deterministic().run(&prop_oneof![any::<f64>(), usual], round_trip).unwrap();
    }
}
