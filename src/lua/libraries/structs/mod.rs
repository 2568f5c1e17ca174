//! The `struct` library: packs Lua values into binary records and unpacks them.

mod format;
mod numeric;

use mlua::{MultiValue, Value};

use self::format::{FieldKind, Format};
use self::numeric::{MAX_INTEGER_BYTES, integer_bits};
use super::native::{Call, Error, Library, MAX_VALUES, Output, Result, until_nul};

pub(super) fn register(library: &Library<'_>) -> mlua::Result<()> {
    library.define("pack", pack)?;
    library.define("unpack", unpack)?;
    library.define("size", size)
}

fn pack(call: &Call<'_>) -> Result<Value> {
    let text = call.bytes(1)?;
    let mut format = Format::new(&text, call.budget)?;
    let mut out = Output::new(call);
    let mut position = 1;
    let mut next_position = |expected: &str| {
        position += 1;
        // Redis reports a missing value as nil here.
        let missing = || Error::argument(position, format!("{expected} expected, got nil"));
        call.optional(position).map(|_| position).ok_or_else(missing)
    };
    while let Some(field) = format.next_field(out.len())? {
        match field.kind {
            FieldKind::Number(numeric) => {
                let number = call.number(next_position("number")?)?;
                let bytes = &mut [0; 2 * MAX_INTEGER_BYTES][..field.gap + field.size];
                numeric.write(number, &mut bytes[field.gap..], field.is_big_endian);
                out.push(bytes)?;
            }
            FieldKind::FixedString => {
                let position = next_position("string")?;
                let too_short = || Error::argument(position + 1, "string too short");
                out.push(call.bytes(position)?.get(..field.size).ok_or_else(too_short)?)?;
            }
            FieldKind::CountedString => out.push(&call.bytes(next_position("string")?)?)?,
            FieldKind::TerminatedString => {
                out.push(&call.string(next_position("string")?)?.as_bytes_with_nul())?;
            }
            FieldKind::Padding => out.push(&[0])?,
            FieldKind::Control => {}
            FieldKind::Unknown(option) => return Err(invalid_option(option)),
        }
    }
    out.finish()
}

/// `struct.unpack(format, data [, position])`. The last result is the next position.
fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let (text, data) = (call.bytes(1)?, call.bytes(2)?);
    let mut format = Format::new(&text, call.budget)?;
    // A negative position becomes an offset beyond any data.
    let Some(mut offset) = (call.integer_or(3, 1)? as usize).checked_sub(1) else {
        return Err(Error::argument(3, "offset must be 1 or greater"));
    };
    let too_short = || Error::argument(2, "data string too short");
    let mut values = MultiValue::new();
    while let Some(field) = format.next_field(offset)? {
        let mut rest = data.get(offset.saturating_add(field.gap)..).ok_or_else(too_short)?;
        let bytes = rest.split_off(..field.size).ok_or_else(too_short)?;
        let value = match field.kind {
            FieldKind::Number(numeric) => {
                Some(Value::Number(numeric.read(bytes, field.is_big_endian)))
            }
            FieldKind::FixedString => Some(call.new_string(bytes)?),
            FieldKind::CountedString => {
                let count = call.lua.coerce_number(values.pop_back().unwrap_or(Value::Nil))?;
                let count =
                    count.ok_or_else(|| Error::message("format 'c0' needs a previous size"))?;
                let string = rest.split_off(..integer_bits(count) as usize);
                Some(call.new_string(string.ok_or_else(too_short)?)?)
            }
            FieldKind::TerminatedString => {
                let string = until_nul(rest);
                call.budget.spend(string.len())?;
                let unfinished = || Error::message("unfinished string in data");
                rest = rest.get(string.len() + 1..).ok_or_else(unfinished)?;
                Some(call.new_string(string)?)
            }
            FieldKind::Padding | FieldKind::Control => None,
            FieldKind::Unknown(option) => return Err(invalid_option(option)),
        };
        values.extend(value);
        if values.len() > MAX_VALUES {
            return Err(Error::Limit("stack overflow (too many results)".into()));
        }
        offset = data.len() - rest.len();
    }
    values.push_back(Value::Number((offset + 1).cast_signed() as f64));
    Ok(values)
}

fn size(call: &Call<'_>) -> Result<usize> {
    let text = call.bytes(1)?;
    let mut format = Format::new(&text, call.budget)?;
    let variable = |option| Error::argument(1, format!("option '{option}' has no fixed size"));
    let mut size = 0_usize;
    while let Some(field) = format.next_field(size)? {
        match field.kind {
            FieldKind::TerminatedString => return Err(variable("s")),
            FieldKind::CountedString => return Err(variable("c0")),
            // Redis ignores unknown letters and digits here.
            FieldKind::Unknown(option) if !option.is_ascii_alphanumeric() => {
                return Err(invalid_option(option));
            }
            _ => size = size.saturating_add(field.gap + field.size),
        }
    }
    Ok(size)
}

fn invalid_option(option: u8) -> Error {
    Error::argument(1, [b"invalid format option '".as_slice(), &[option, b'\'']].concat())
}
