//! Array commands. A negative index counts from the end.

use std::ops::Range;

use super::cost::target;
use super::editor::{EditCall, Editor};
use super::errors::{ROOT, missing_path, out_of_bounds};
use super::inspect::Query;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::values::json::array::Array;
use crate::keyspace::values::json::parse::parse_within;
use crate::keyspace::values::json::path::from_start;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::json::value::Json;

const NOT_AN_ARRAY: &str = "not an array";

fn is_array(value: &Json) -> bool {
    matches!(value, Json::Array(_))
}

/// Returns the position of the element that is nearest to an index.
fn nearest(index: i64, array: &Array) -> usize {
    (from_start(index, array).max(0) as usize).min(array.len().saturating_sub(1))
}

/// `JSON.ARRAPPEND key path value [value …]`
pub(super) fn arrappend(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let call = EditCall::new(args.at(0), args.at(1), "json.arrappend", NOT_AN_ARRAY);
    insert(writer, call, None, args.from(2))
}

/// `JSON.ARRINSERT key path index value [value …]`
pub(super) fn arrinsert(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let call = EditCall::new(args.at(0), args.at(1), "json.arrinsert", NOT_AN_ARRAY);
    insert(writer, call, Some(integer(args.at(2))?), args.from(3))
}

fn insert(
    writer: &mut Writer<'_>,
    call: EditCall<'_>,
    index: Option<i64>,
    texts: &[&[u8]],
) -> Result<Reply, Reply> {
    let mut editor = Editor::new(writer);
    let elements = texts.iter().map(|text| editor.parse(text)).collect::<Result<Vec<_>, _>>()?;
    editor.nest("");
    let results = editor.each(writer, call, is_array, |editor, value| {
        let Json::Array(array) = value else { return Ok(None) };
        editor.budget.spend(elements.len())?;
        let first = index.map_or(Ok(array.len()), |index| from_start(index, array).try_into());
        let first = first.ok().filter(|first| *first <= array.len()).ok_or_else(out_of_bounds)?;
        for (position, element) in (first..).zip(&elements) {
            array.insert(position, element.clone());
        }
        Ok(Some(array.len()))
    })?;
    Ok(results.reply(number::reply))
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn arrpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (path, index) = match args.from(1) {
        [] => (ROOT, -1),
        [path] => (*path, -1),
        [path, index] => (*path, integer(index)?),
        _ => return Err(wrong_arity("json.arrpop")),
    };
    let call = EditCall {
        changes: |array| array.children().next().is_some(),
        ..EditCall::new(args.at(0), path, "json.arrpop", NOT_AN_ARRAY)
    };
    let results = Editor::new(writer).each(writer, call, is_array, |_, value| {
        let Json::Array(array) = value else { return Ok(None) };
        Ok((array.len() > 0).then(|| array.remove(nearest(index, array))))
    })?;
    Ok(results.reply(|element| Reply::Bulk(to_text(&element).into())))
}

/// Counts the values that JSON.ARRPOP prints.
pub(super) fn popped_values(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let Json::Array(array) = target(reader, args)? else { return Some(0) };
    let index = integer(at(args, 2)).unwrap_or(-1);
    Some(array.get(nearest(index, array)).map_or(0, Json::weight))
}

/// Returns the elements that JSON.ARRTRIM keeps.
fn kept(array: &Array, start: i64, stop: i64) -> Range<usize> {
    let kept = from_start(start, array).max(0) as usize..nearest(stop, array) + 1;
    if kept.is_empty() || array.len() == 0 { 0..0 } else { kept }
}

/// `JSON.ARRTRIM key path start stop`
pub(super) fn arrtrim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (start, stop) = (integer(args.at(2))?, integer(args.at(3))?);
    let call = EditCall::new(args.at(0), args.at(1), "json.arrtrim", NOT_AN_ARRAY);
    let results = Editor::new(writer).each(writer, call, is_array, |editor, value| {
        let Json::Array(array) = value else { return Ok(None) };
        array.trim(kept(array, start, stop), |removed| editor.discard(removed));
        Ok(Some(array.len()))
    })?;
    Ok(results.reply(number::reply))
}

/// Counts the elements that JSON.ARRTRIM copies or removes one by one.
pub(super) fn moved_elements(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let Json::Array(array) = target(reader, args)? else { return Some(0) };
    let kept = kept(array, integer(at(args, 2)).ok()?, integer(at(args, 3)).ok()?).len();
    Some(kept.min(array.len() - kept))
}

/// `JSON.ARRINDEX key path value [start [stop]]`. `stop` is exclusive, and zero means the end.
pub(super) fn arrindex(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (start, stop) = match args.from(3) {
        [] => (0, 0),
        [start] => (integer(start)?, 0),
        [start, stop] => (integer(start)?, integer(stop)?),
        _ => return Err(wrong_arity("json.arrindex")),
    };
    let sought = parse_within(args.at(2), reader.cluster.working_memory())?;
    let query = Query::new(reader, args.at(0), args.at(1))?;
    if query.root.is_none() {
        return Err(missing_path(args.at(1)));
    }
    query.reply("array", |budget, value| {
        let Json::Array(array) = value else { return Ok(None) };
        let end = if stop == 0 { array.len() } else { from_start(stop, array).max(0) as usize };
        let first = nearest(start, array);
        for (position, element) in (first..end).zip(array.iter_from(first)) {
            budget.spend(element.weight().min(sought.weight()))?;
            if *element == sought {
                return Ok(Some(number::reply(position)));
            }
        }
        Ok(Some(Reply::Integer(-1)))
    })
}
