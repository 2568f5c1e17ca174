//! Arguments of a library call, with the coercions and messages of Lua's auxiliary library.

use mlua::{BorrowedBytes, Lua, LuaString, MultiValue, Table, Value};
use raftkv_storage::keyspace::panics::{self, Point};

use super::error::{Error, Result};
use crate::budget::Budget;
use crate::vm::stack;

/// The deepest nesting of tables that is converted. Each level takes native stack, and up to three
/// of the 8,000 slots of a Lua stack frame, which also holds the arguments.
pub(crate) const MAX_DEPTH: usize = 2_000;

/// The cost of moving one value between Lua and Rust, in steps of the budget.
pub(crate) const STEPS_PER_VALUE: usize = 64;

/// One call of a library function. Argument positions start at 1.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) budget: &'a Budget,
    /// The table that the function was bound to.
    pub(crate) state: Option<Table>,
    pub(crate) args: MultiValue,
}

impl Call<'_> {
    /// Returns an argument, unless it is missing or nil.
    pub(crate) fn optional(&self, position: usize) -> Option<&Value> {
        self.args.get(position - 1).filter(|value| !value.is_nil())
    }

    /// Returns a string argument. A number is converted.
    pub(crate) fn string(&self, position: usize) -> Result<LuaString> {
        let value = self.optional(position).cloned().unwrap_or(Value::Nil);
        self.lua.coerce_string(value)?.ok_or_else(|| self.type_error(position, "string"))
    }

    /// Returns the contents of a string argument.
    pub(crate) fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        let bytes = self.string(position)?.as_bytes();
        panics::probe(Point::Library, "", &[&bytes[..]]);
        Ok(bytes)
    }

    /// Returns a number argument. A numeric string is converted.
    pub(crate) fn number(&self, position: usize) -> Result<f64> {
        let number = match self.optional(position) {
            Some(value @ Value::String(text)) => {
                self.budget.spend(text.as_bytes().len())?;
                self.lua.coerce_number(value.clone())?
            }
            other => other.and_then(as_number),
        };
        number.ok_or_else(|| self.type_error(position, "number"))
    }

    pub(crate) fn integer(&self, position: usize) -> Result<i64> {
        self.number(position).map(truncate)
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        self.optional(position).map_or(Ok(default), |_| self.integer(position))
    }

    /// Creates a Lua string, and accounts for the copy.
    pub(crate) fn new_string(&self, bytes: &[u8]) -> Result<Value> {
        self.budget.spend(STEPS_PER_VALUE + bytes.len())?;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    pub(crate) fn type_error(&self, position: usize, expected: &str) -> Error {
        let found = self.args.get(position - 1).map_or("no value", type_name);
        Error::argument(position, format!("{expected} expected, got {found}"))
    }
}

/// Returns the value of a number. Lua 5.1 has only doubles, but mlua reports some as integers.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(integer) => Some(integer as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// Returns a table's key, if it is an integer from 1 to `max`.
pub(crate) fn as_index(key: stack::Value<'_>, max: u32) -> Option<u32> {
    let stack::Value::Number(number) = key else { return None };
    Some(number as u32).filter(|index| f64::from(*index) == number && (1..=max).contains(index))
}

/// Converts like a C cast on x86-64: NaN and values out of range give `i64::MIN`.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Returns the part of a string that a C function would see.
pub(crate) fn until_nul(bytes: &[u8]) -> &[u8] {
    std::ffi::CStr::from_bytes_until_nul(bytes).map_or(bytes, std::ffi::CStr::to_bytes)
}
