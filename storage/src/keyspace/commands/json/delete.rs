//! JSON.DEL and JSON.CLEAR. A match inside another match is not counted.

use super::editor::{Editor, Targets};
use super::errors::{missing_key, optional_path, written_path};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::value::Json;

/// `JSON.DEL key [path [KEEPEMPTY]]`
pub(super) fn del(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    delete(writer, "json.del", args)
}

/// `JSON.FORGET key [path [KEEPEMPTY]]`
pub(super) fn forget(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    delete(writer, "json.forget", args)
}

/// As in Redis 8, the key goes with the last child of its root. KEEPEMPTY keeps it, which an import
/// needs for the log of Valkey or an older Redis.
fn delete(writer: &mut Writer<'_>, command: &str, args: &Args<'_>) -> Result<Reply, Reply> {
    let (path, keeps_empty) = match args.from(1) {
        [path, option] if option.eq_ignore_ascii_case(b"KEEPEMPTY") => (*path, true),
        _ => (optional_path(command, args)?, false),
    };
    let (key, path, mut editor) = (args.at(0), written_path(path)?, Editor::new(writer));
    let Some(document) = writer.kind::<Document>(key)? else { return Ok(Reply::Integer(0)) };
    if path.is_root() {
        writer.remove(key);
        writer.notify(EventClasses::MODULE, "json.del", key);
        return Ok(Reply::Integer(1));
    }
    let matches = path.locate(document.root(), &mut editor.budget)?;
    let targets = Targets::new(matches, |_| true).outermost().parents();
    editor.commit(writer, (key, "json.del"), &targets, &mut |editor, position, parent| {
        editor.discard(match parent {
            Json::Array(array) => array.remove(position),
            Json::Object(object) => object.remove(position),
            _ => unreachable!("a match has a container"),
        });
        Ok(())
    })?;
    let is_empty = |document: &Document| document.root().children().next().is_none();
    if targets.len() > 0 && !keeps_empty && writer.kind::<Document>(key)?.is_some_and(is_empty) {
        writer.remove(key);
    }
    Ok(number::reply(targets.len()))
}

/// `JSON.CLEAR key [path]`: empties arrays and objects, and sets numbers to zero.
pub(super) fn clear(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, path) = (args.at(0), written_path(optional_path("json.clear", args)?)?);
    let mut editor = Editor::new(writer);
    let root = writer.kind::<Document>(key)?.ok_or_else(missing_key)?.root();
    let changes = |value: &Json| {
        value.children().next().is_some() || value.as_f64().is_some_and(|number| number != 0.0)
    };
    let targets = Targets::new(path.locate(root, &mut editor.budget)?, changes).outermost();
    editor.commit(writer, (key, "json.clear"), &targets, &mut |editor, _, value| {
        editor.discard(match value {
            Json::Array(array) => std::mem::take(array).into(),
            Json::Object(object) => std::mem::take(object).into(),
            number => std::mem::replace(number, Json::Int(0)),
        });
        Ok(())
    })?;
    Ok(number::reply(targets.len()))
}
