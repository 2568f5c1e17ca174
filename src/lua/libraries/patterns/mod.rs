//! Interruptible `string.find`, `match`, `gmatch` and `gsub`, with the semantics of Lua 5.1.
//!
//! Lua's own matcher can take exponential time without reaching the instruction hook, and a long
//! pattern overflows its native stack.

mod byte_set;
mod gsub;
mod matcher;
mod parser;

use mlua::{Function, IntoLuaMulti, LuaString, MultiValue, Value};

use self::gsub::Gsub;
use self::matcher::{Matcher, Syntax};
use super::native::{Call, Callback, Library, Result, until_nul};

// Slots of the table that holds the state of a `gmatch` iterator.
const SUBJECT: usize = 1;
const PATTERN: usize = 2;
const OFFSET: usize = 3;

pub(super) fn register(library: &Library<'_>) -> mlua::Result<()> {
    library.define("find", find)?;
    library.define("match", first_match)?;
    let gsub = Gsub::new(library.lua)?;
    library.define("gsub", move |call| gsub.run(call))?;
    let iterator = library.callback(Box::new(next_match))?;
    library.define("gmatch", move |call| gmatch(call, &iterator))?;
    library.table.raw_set("gfind", library.table.raw_get::<Function>("gmatch")?)
}

/// `string.find(subject, pattern [, position [, plain]])`.
fn find(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let start = start_offset(call, subject.len())?;
    let is_plain = !matches!(call.optional(4), None | Some(Value::Boolean(false)))
        || !until_nul(&pattern).iter().copied().any(parser::is_special);
    let syntax = if is_plain { Syntax::Plain } else { Syntax::Pattern };
    let mut matcher = Matcher::new(call, &subject, &pattern, syntax)?;
    let Some(found) = matcher.find(start)? else { return Ok(no_match()) };
    let captures = if matcher.has_captures() { matcher.captures()? } else { MultiValue::new() };
    Ok((found.start + 1, found.end, captures).into_lua_multi(call.lua)?)
}

/// `string.match(subject, pattern [, position])`.
fn first_match(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let start = start_offset(call, subject.len())?;
    let mut matcher = Matcher::new(call, &subject, &pattern, Syntax::Pattern)?;
    if matcher.find(start)?.is_some() { matcher.captures() } else { Ok(no_match()) }
}

/// `string.gmatch(subject, pattern)`.
fn gmatch(call: &Call<'_>, iterator: &Callback) -> Result<Function> {
    let state = call.lua.create_table_with_capacity(OFFSET, 0)?;
    state.raw_seti(SUBJECT, call.string(1)?)?;
    state.raw_seti(PATTERN, call.string(2)?)?;
    state.raw_seti(OFFSET, 0)?;
    Ok(iterator.bind(call.lua, Some(&state))?)
}

/// Advances a `gmatch` iterator.
fn next_match(call: &Call<'_>) -> Result<MultiValue> {
    let state = call.state.as_ref().expect("gmatch binds its iterator");
    let subject = state.raw_get::<LuaString>(SUBJECT)?.as_bytes();
    let pattern = state.raw_get::<LuaString>(PATTERN)?.as_bytes();
    let mut matcher = Matcher::new(call, &subject, &pattern, Syntax::Unanchored)?;
    if matcher.find(state.raw_get(OFFSET)?)?.is_none() {
        return Ok(MultiValue::new());
    }
    state.raw_seti(OFFSET, matcher.resume_offset())?;
    matcher.captures()
}

/// Converts the position argument, which counts from the end if it is negative, to an offset.
fn start_offset(call: &Call<'_>, length: usize) -> Result<usize> {
    let (position, length) = (call.integer_or(3, 1)?, length as i64);
    let offset = if position < 0 { length + position } else { position - 1 };
    Ok(offset.clamp(0, length) as usize)
}

fn no_match() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}
