//! The `bit` library: operations on signed 32-bit integers, with the API of Lua BitOp.

use super::native::{Call, Library, Result};

type Operator = fn(i32, i32) -> i32;

pub(super) fn register(library: &Library<'_>) -> mlua::Result<()> {
    library.define("tobit", |call| operand(call, 1))?;
    library.define("bnot", |call| Ok(!operand(call, 1)?))?;
    library.define("bswap", |call| Ok(operand(call, 1)?.swap_bytes()))?;
    library.define("tohex", to_hex)?;

    let folds: [(_, Operator); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operator) in folds {
        library.define(name, move |call| {
            // The order decides which of several bad arguments is reported.
            let mut others = (2..=call.args.len()).rev();
            others.try_fold(operand(call, 1)?, |bits, at| Ok(operator(bits, operand(call, at)?)))
        })?;
    }

    let shifts: [(_, Operator); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| (bits.cast_unsigned() >> by).cast_signed()),
        ("arshift", |bits, by| bits >> by),
        ("rol", |bits, by| bits.rotate_left(by.cast_unsigned())),
        ("ror", |bits, by| bits.rotate_right(by.cast_unsigned())),
    ];
    for (name, shift) in shifts {
        library.define(name, move |call| Ok(shift(operand(call, 1)?, operand(call, 2)? & 31)))?;
    }
    Ok(())
}

/// Rounds an argument to the nearest integer, modulo 2^32.
fn operand(call: &Call<'_>, position: usize) -> Result<i32> {
    // Adding 1.5 * 2^52 moves the integer part into the low bits of the mantissa.
    const BIAS: f64 = (3_u64 << 51) as f64;
    Ok((call.number(position)? + BIAS).to_bits() as i32)
}

/// `bit.tohex(x [, digits])`. A negative number of digits selects upper case.
fn to_hex(call: &Call<'_>) -> Result<String> {
    let bits = operand(call, 1)?;
    let digits = if call.args.len() < 2 { 8 } else { operand(call, 2)? };
    let mut hex = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    Ok(hex.split_off(hex.len().saturating_sub(digits.unsigned_abs() as usize)))
}
