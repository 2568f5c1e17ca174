//! `string.gsub`: replaces matches by a template, a table's entries or a function's results.

use mlua::{BorrowedBytes, Function, IntoLuaMulti, Lua, Table, Value};

use super::matcher::{Matcher, Syntax};
use crate::budget::Exhausted;
use crate::libraries::native::{Call, Error, Output, Result, type_name};

enum Replacement<'a> {
    Template(BorrowedBytes),
    Table(&'a Table),
    Function(&'a Function),
}

/// The Lua functions through which `gsub` runs a script's code.
pub(super) struct Gsub {
    /// Keeps the value of an error, which mlua would convert to text.
    pcall: Function,
    /// Indexes a table, with metamethods.
    index: Function,
}

impl Gsub {
    pub(super) fn new(lua: &Lua) -> mlua::Result<Self> {
        let index = lua.load("local table, key = ... return table[key]").set_name("=gsub");
        Ok(Self { pcall: lua.globals().raw_get("pcall")?, index: index.into_function()? })
    }

    /// `string.gsub(subject, pattern, replacement [, limit])`.
    pub(super) fn run(&self, call: &Call<'_>) -> Result<(Value, i32)> {
        let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
        let limit = call.integer_or(4, i32::MAX.into())? as i32;
        let replacement = match call.optional(3) {
            Some(Value::Table(table)) => Replacement::Table(table),
            Some(Value::Function(function)) => Replacement::Function(function),
            Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => {
                Replacement::Template(call.bytes(3)?)
            }
            _ => return Err(Error::argument(3, "string/function/table expected")),
        };
        let mut matcher = Matcher::new(call, &subject, &pattern, Syntax::Pattern)?;
        let limit = if matcher.is_anchored() { limit.min(1) } else { limit };
        let mut out = Output::new(call);
        let (mut count, mut copied, mut offset) = (0, 0, 0);
        while count < limit
            && let Some(found) = matcher.find(offset)?
        {
            out.push(&subject[copied..found.start])?;
            self.replace(call, &matcher, &replacement, &mut out)?;
            (count, copied, offset) = (count + 1, found.end, matcher.resume_offset());
        }
        out.push(&subject[copied..])?;
        Ok((out.finish()?, count))
    }

    fn replace(
        &self,
        call: &Call<'_>,
        matcher: &Matcher<'_>,
        replacement: &Replacement<'_>,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let value = match *replacement {
            Replacement::Template(ref template) => return expand(call, matcher, template, out),
            Replacement::Table(table) if table.metatable().is_none() => {
                table.raw_get(matcher.capture(0)?)?
            }
            Replacement::Table(table) => self.invoke((&self.index, table, matcher.capture(0)?))?,
            Replacement::Function(function) => self.invoke((function, matcher.captures()?))?,
        };
        match value {
            Value::Nil | Value::Boolean(false) => out.push(matcher.matched_text()),
            value => append(call, value, out),
        }
    }

    fn invoke(&self, function_and_args: impl IntoLuaMulti) -> Result<Value> {
        match self.pcall.call(function_and_args)? {
            (true, result) => Ok(result),
            // `pcall` reports a failed allocation only by this message.
            (false, Value::String(text)) if text == Exhausted::Memory.to_string() => {
                Err(Exhausted::Memory.into())
            }
            (false, error) => Err(Error::Value(error)),
        }
    }
}

/// Writes a template, in which `%0` stands for the match and `%1` to `%9` for its captures.
fn expand(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    mut template: &[u8],
    out: &mut Output<'_>,
) -> Result<()> {
    call.budget.spend(template.len())?;
    while let Some(at) = template.iter().position(|byte| *byte == b'%') {
        out.push(&template[..at])?;
        // In Lua 5.1, a final `%` escapes the string's terminator.
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => out.push(matcher.matched_text())?,
            digit @ b'1'..=b'9' => append(call, matcher.capture((digit - b'1').into())?, out)?,
            byte => out.push(&[byte])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    out.push(template)
}

fn append(call: &Call<'_>, value: Value, out: &mut Output<'_>) -> Result<()> {
    let type_name = type_name(&value);
    match call.lua.coerce_string(value)? {
        Some(text) => out.push(&text.as_bytes()),
        None => Err(Error::message(format!("invalid replacement value (a {type_name})"))),
    }
}
