//! Grisu2: short decimal digits that parse back to the same `f64` (Loitsch, PLDI 2010, §6).
//!
//! Redis uses this algorithm. For about one number in a thousand its digits are not the shortest or
//! the closest, so an exact algorithm such as Rust's own would give different replies.

use std::sync::LazyLock;

use num_bigint::BigUint;

/// The number `significand · 2^exponent`.
#[derive(Clone, Copy)]
struct Binary {
    significand: u64,
    exponent: i32,
}

/// The lowest binary exponent of a scaled number: α in the paper.
const ALPHA: i32 = -60;

/// Every eighth power of ten that scaling can need, with its decimal exponent.
static POWERS: LazyLock<Vec<(i32, Binary)>> =
    LazyLock::new(|| (-348..=340).step_by(8).map(|power| (power, power_of_ten(power))).collect());

/// Returns a power of ten, rounded to 64 bits.
fn power_of_ten(power: i32) -> Binary {
    const SCALE: i32 = 1280;
    let (one, magnitude) = (BigUint::from(1u8), BigUint::from(10u8).pow(power.unsigned_abs()));
    let scaled = if power < 0 { (one << SCALE) / magnitude } else { magnitude << SCALE };
    let dropped = scaled.bits() as i32 - 64;
    let rounded = ((scaled >> (dropped - 1)) + 1u8) >> 1u8;
    let significand = u64::try_from(rounded).expect("no power of ten rounds up to 2^64");
    Binary { significand, exponent: dropped - SCALE }
}

/// Returns the lower boundary, the value and the upper boundary of a positive number, with their
/// common binary exponent. A boundary is halfway to the next `f64`.
fn boundaries(value: f64) -> ([u64; 3], i32) {
    let (fraction, biased) = (value.to_bits() & ((1 << 52) - 1), (value.to_bits() >> 52) as i32);
    let significand = if biased == 0 { fraction } else { fraction | 1 << 52 };
    let quarters = significand << 2;
    let lower = quarters - if fraction == 0 { 1 } else { 2 };
    let shift = (quarters + 2).leading_zeros();
    ([lower, quarters, quarters + 2].map(|it| it << shift), biased.max(1) - 1077 - shift as i32)
}

/// Returns `(digits, exponent)` such that `digits · 10^exponent` parses to a positive finite value.
pub(crate) fn decimal(value: f64) -> (u64, i32) {
    let (points, exponent) = boundaries(value);
    let scaled_exponent = |power: &Binary| exponent + power.exponent + 64;
    let (power, factor) = POWERS[POWERS.partition_point(|(_, it)| scaled_exponent(it) < ALPHA)];
    let scale = |point| (u128::from(point) * u128::from(factor.significand) + (1 << 63)) >> 64;
    let [lower, middle, upper] = points.map(|point| scale(point) as u64);
    // Scaling is exact only to one unit, so the interval shrinks by that much at each end.
    let (mut width, mut distance) = (upper - lower - 2, upper - 1 - middle);
    let fraction_bits = -scaled_exponent(&factor);

    // Takes digits of the upper boundary until the remainder lies within the interval. At most 60
    // bits are fractional, so ten times a fraction does not overflow.
    let (mut digits, mut remainder) = (0, upper - 1);
    let mut position = (remainder >> fraction_bits).ilog10() as i32;
    let mut power_of_ten = 10_u64.pow(position as u32);
    let mut unit;
    loop {
        let whole = remainder >> fraction_bits;
        let digit = if position > 0 { whole / power_of_ten } else { whole };
        unit = power_of_ten << fraction_bits;
        digits = digits * 10 + digit;
        remainder -= digit * unit;
        if remainder < width || remainder == width && position >= 0 {
            break;
        }
        if position > 0 {
            power_of_ten /= 10;
        } else {
            (remainder, width, distance) = (remainder * 10, width * 10, distance * 10);
        }
        position -= 1;
    }
    // Lowers the last digit while that stays within the interval and gets closer to the value.
    while width - remainder >= unit
        && (remainder + unit).abs_diff(distance) < remainder.abs_diff(distance)
    {
        digits -= 1;
        remainder += unit;
    }
    (digits, position - power)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::*;

    #[test]
    fn digits_parse_back_to_the_same_number() {
        let round_trip = |bits| {
            let (digits, exponent) = decimal(f64::from_bits(bits));
            prop_assert_eq!(format!("{digits}e{exponent}").parse(), Ok(f64::from_bits(bits)));
            Ok(())
        };
        let powers_of_two = (0..52).map(|bit| 1 << bit).chain((1..2047).map(|it| it << 52));
        powers_of_two.chain([f64::MAX.to_bits()]).for_each(|bits| round_trip(bits).unwrap());
        TestRunner::deterministic().run(&(1..f64::MAX.to_bits()), round_trip).unwrap();
    }
}
