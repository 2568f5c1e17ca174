//! Edits of numbers, booleans and strings.

use super::editor::{EditCall, Editor, Results};
use super::errors::{ROOT, wrong_type};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::Args;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::json::value::Json;

/// An arithmetic operation: exact for two integers, and otherwise on floats.
struct Arithmetic {
    event: &'static str,
    integers: fn(i128, i128) -> Option<i128>,
    floats: fn(f64, f64) -> f64,
}

/// `JSON.NUMINCRBY key path number`
pub(super) fn numincrby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Arithmetic { event: "json.numincrby", integers: i128::checked_add, floats: |a, b| a + b }
        .run(writer, args)
}

/// `JSON.NUMMULTBY key path number`
pub(super) fn nummultby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Arithmetic { event: "json.nummultby", integers: i128::checked_mul, floats: |a, b| a * b }
        .run(writer, args)
}

impl Arithmetic {
    fn run(&self, writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
        let mut editor = Editor::new(writer);
        let operand = editor.parse(args.at(2))?;
        operand.as_f64().ok_or(Reply::error("ERR bad input number"))?;
        let call = EditCall::new(args.at(0), args.at(1), self.event, "does not contains a number");
        let is_number = |value: &Json| value.as_f64().is_some();
        let results = editor.each(writer, call, is_number, |_, value| {
            *value = self.apply(value, &operand)?;
            Ok(Some(value.clone()))
        })?;
        Ok(number_reply(&results))
    }

    fn apply(&self, value: &Json, operand: &Json) -> Result<Json, Reply> {
        let (Some(one), Some(other)) = (value.as_integer(), operand.as_integer()) else {
            let floats = value.as_f64().zip(operand.as_f64());
            let result = floats.and_then(|(one, other)| Json::float((self.floats)(one, other)));
            return result.ok_or(Reply::error("ERR result is not a number"));
        };
        // Two signed integers never give an unsigned one, which RESP could not carry.
        let is_unsigned = one.max(other) > i64::MAX.into();
        let result = (self.integers)(one, other).and_then(|result| match i64::try_from(result) {
            Ok(signed) => Some(Json::Int(signed)),
            Err(_) => u64::try_from(result).ok().filter(|_| is_unsigned).map(Json::Uint),
        });
        result.ok_or(Reply::error("ERR numeric overflow"))
    }
}

/// RESP2 has JSON text, and RESP3 an array of numbers even for a legacy path.
fn number_reply(results: &Results<Json>) -> Reply {
    let text = match results.each.iter().flatten().next_back().filter(|_| results.is_legacy) {
        Some(last) => to_text(last),
        None => {
            let all = results.each.iter().map(|result| result.clone().unwrap_or_default());
            to_text(&Json::Array(all.collect()))
        }
    };
    let numbers = results.each.iter().map(|result| match result {
        Some(Json::Int(integer)) => Reply::Integer(*integer),
        other => other.as_ref().and_then(Json::as_f64).map_or(Reply::Null, Reply::Double),
    });
    Reply::by_protocol(Reply::Bulk(text.into()), Reply::Array(numbers.collect()))
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let call = EditCall::new(args.at(0), args.at(1), "json.toggle", "not a bool");
    let is_bool = |value: &Json| matches!(value, Json::Bool(_));
    let results = Editor::new(writer).each(writer, call, is_bool, |_, value| {
        let Json::Bool(flag) = value else { return Ok(None) };
        *flag = !*flag;
        Ok(Some(*flag))
    })?;
    Ok(match results.is_legacy {
        true => results.reply(|flag| Reply::bulk(flag.to_string())),
        false => results.reply(|flag| Reply::Integer(flag.into())),
    })
}

/// `JSON.STRAPPEND key [path] string`. Lengths are in bytes.
pub(super) fn strappend(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (path, suffix) = match args.from(1) {
        [suffix] => (ROOT, suffix),
        [path, suffix] => (*path, suffix),
        _ => return Err(wrong_arity("json.strappend")),
    };
    let mut editor = Editor::new(writer);
    let suffix = editor.parse(suffix)?;
    let suffix = suffix.as_str().ok_or_else(|| wrong_type("string", &suffix))?;
    editor.gain_each = suffix.len();
    let call = EditCall::new(args.at(0), path, "json.strappend", "not a string");
    let is_string = |value: &Json| value.as_str().is_some();
    let results = editor.each(writer, call, is_string, |_, value| {
        let Json::Str(text) = value else { return Ok(None) };
        text.push_str(suffix);
        Ok(Some(text.len()))
    })?;
    Ok(results.reply(number::reply))
}
