//! `cmsgpack.unpack` and its variants: reads MessagePack into Lua values.

use mlua::{MultiValue, Value};
use rmp::Marker;

use crate::libraries::native::{Call, Error, MAX_DEPTH, MAX_VALUES, Result, STEPS_PER_VALUE};
use crate::vm::stack::{self, Slot, Stack};

const TOO_MANY_VALUES: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";

/// Reads up to `limit` values at `offset` of the first argument. They follow the next offset, or
/// -1 at the end of the input. If `limit` and `offset` are both 0, returns only the values: all.
pub(super) fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.bytes(1)?;
    let (length, shown_offset) = (input.len(), offset as i32);
    let (Ok(limit), Ok(offset)) = (usize::try_from(limit), usize::try_from(offset)) else {
        // Redis prints the input's length as the limit.
        return Err(Error::message(format!(
            "Invalid request to unpack with offset of {shown_offset} and limit of {length}."
        )));
    };
    let rest = input.get(offset..).ok_or_else(|| {
        Error::message(format!("Start offset {shown_offset} greater than input length {length}."))
    })?;
    let is_partial = limit > 0 || offset > 0;
    let mut reader = MsgpackReader { call, rest };
    let mut values = MultiValue::new();
    while !reader.rest.is_empty() && (!is_partial || values.len() < limit) {
        if values.len() == MAX_VALUES {
            return Err(Error::Limit(TOO_MANY_VALUES.into()));
        }
        values.push_back(Stack::convert(call.lua, &Value::Nil, |stack| reader.value(stack, 0))?);
    }
    if is_partial {
        let next = if reader.rest.is_empty() { -1.0 } else { (length - reader.rest.len()) as f64 };
        values.push_front(Value::Number(next));
    }
    Ok(values)
}

struct MsgpackReader<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

/// A scalar, or the type and length of the value that follows.
enum Header {
    Nil,
    Boolean(bool),
    Number(f64),
    String(u32),
    Array(u32),
    Map(u32),
}

impl MsgpackReader<'_> {
    /// Pushes the next value.
    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        self.call.budget.spend(STEPS_PER_VALUE)?;
        match self.header()? {
            Header::Nil => stack.push_nil(),
            Header::Boolean(boolean) => stack.push_boolean(boolean),
            Header::Number(number) => stack.push_number(number),
            Header::String(length) => {
                let bytes = self.rest.split_off(..length as usize).ok_or_else(truncated)?;
                self.call.budget.spend(STEPS_PER_VALUE + bytes.len())?;
                stack.push_string(bytes);
            }
            Header::Array(length) => self.array(stack, length, depth + 1)?,
            Header::Map(length) => self.map(stack, length, depth + 1)?,
        }
        Ok(())
    }

    fn header(&mut self) -> Result<Header> {
        let [marker] = self.take()?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Header::Nil,
            Marker::True => Header::Boolean(true),
            Marker::False => Header::Boolean(false),
            Marker::FixPos(number) => Header::Number(number.into()),
            Marker::FixNeg(number) => Header::Number(number.into()),
            Marker::U8 => Header::Number(u8::from_be_bytes(self.take()?).into()),
            Marker::U16 => Header::Number(u16::from_be_bytes(self.take()?).into()),
            Marker::U32 => Header::Number(u32::from_be_bytes(self.take()?).into()),
            Marker::I8 => Header::Number(i8::from_be_bytes(self.take()?).into()),
            Marker::I16 => Header::Number(i16::from_be_bytes(self.take()?).into()),
            Marker::I32 => Header::Number(i32::from_be_bytes(self.take()?).into()),
            // Redis reads both as signed.
            Marker::U64 | Marker::I64 => Header::Number(i64::from_be_bytes(self.take()?) as f64),
            Marker::F32 => Header::Number(f32::from_be_bytes(self.take()?).into()),
            Marker::F64 => Header::Number(f64::from_be_bytes(self.take()?)),
            Marker::FixStr(length) => Header::String(length.into()),
            Marker::Str8 => Header::String(u8::from_be_bytes(self.take()?).into()),
            Marker::Str16 => Header::String(u16::from_be_bytes(self.take()?).into()),
            Marker::Str32 => Header::String(u32::from_be_bytes(self.take()?)),
            Marker::FixArray(length) => Header::Array(length.into()),
            Marker::Array16 => Header::Array(u16::from_be_bytes(self.take()?).into()),
            Marker::Array32 => Header::Array(u32::from_be_bytes(self.take()?)),
            Marker::FixMap(length) => Header::Map(length.into()),
            Marker::Map16 => Header::Map(u16::from_be_bytes(self.take()?).into()),
            Marker::Map32 => Header::Map(u32::from_be_bytes(self.take()?)),
            _ => return Err(Error::message("Bad data format in input.")),
        })
    }

    fn array(&mut self, stack: &mut Stack<'_>, length: u32, depth: usize) -> Result<()> {
        let table = new_table(stack, depth)?;
        // The input ends before an index overflows, because each value takes a byte of it.
        for index in 1..=length {
            self.value(stack, depth)?;
            stack.set_item(table, index as i32);
        }
        Ok(())
    }

    fn map(&mut self, stack: &mut Stack<'_>, length: u32, depth: usize) -> Result<()> {
        let table = new_table(stack, depth)?;
        for _ in 0..length {
            self.value(stack, depth)?;
            self.value(stack, depth)?;
            let problem = match stack.get(-2) {
                stack::Value::Nil => b"table index is nil",
                stack::Value::Number(key) if key.is_nan() => b"table index is NaN",
                _ => {
                    stack.set(table);
                    continue;
                }
            };
            return Err(Error::Value(self.call.new_string(problem)?));
        }
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }
}

/// Pushes a table. Tables start without capacity, as in Redis. Their growth decides the order of
/// `pairs`, and the length of an array that contains nil.
fn new_table(stack: &mut Stack<'_>, depth: usize) -> Result<Slot> {
    if depth > MAX_DEPTH {
        return Err(Error::Limit(format!("Input is nested deeper than {MAX_DEPTH} levels.")));
    }
    // The table, a key and a value. The frame also holds the call's arguments, however many.
    if !stack.has_room(3) {
        return Err(Error::Limit("stack overflow (too many arguments for this nesting)".into()));
    }
    stack.push_table(0);
    Ok(stack.top())
}

fn truncated() -> Error {
    Error::message("Missing bytes in input.")
}
