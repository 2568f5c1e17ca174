//! Reads that describe the matches of a path: their types, lengths, names and sizes.
//!
//! As in Redis, each has its own reply to a missing key, and to a legacy path without a match.

use super::DEBUG;
use super::errors::{ROOT, missing_key, missing_path, missing_path_or, optional_path, wrong_type};
use super::get::ReplyBuilder;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::container;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::limits::Budget;
use crate::keyspace::values::json::path::Path;
use crate::keyspace::values::json::value::Json;

const NOT_AN_OBJECT: &str = "not an object";

/// The matches of a path in one key.
pub(super) struct Query<'a> {
    /// `None` if the key is missing.
    pub(super) root: Option<&'a Json>,
    /// At most one for a legacy path.
    matches: Vec<&'a Json>,
    path: &'a [u8],
    is_legacy: bool,
    budget: Budget,
}

impl<'a> Query<'a> {
    pub(super) fn new(reader: &Reader<'a>, key: &[u8], text: &'a [u8]) -> Result<Self, Reply> {
        let (path, mut budget) = (Path::parse(text)?, Budget::default());
        let root = reader.kind::<Document>(key)?.map(Document::root);
        let matches = root.map(|root| path.select_within(root, &mut budget)).transpose()?;
        let mut matches = matches.unwrap_or_default();
        matches.truncate(if path.is_legacy() { 1 } else { usize::MAX });
        reader.check_memory(matches.len() * 2 * PART)?;
        Ok(Self { root, matches, path: text, is_legacy: path.is_legacy(), budget })
    }

    /// Parses `key [path]`.
    pub(super) fn of(reader: &Reader<'a>, command: &str, args: &Args<'a>) -> Result<Self, Reply> {
        Self::new(reader, args.at(0), optional_path(command, args)?)
    }

    /// Returns whether a legacy path has no match, or no key.
    fn is_unmatched(&self) -> bool {
        self.is_legacy && self.matches.is_empty()
    }

    /// Replies for each match. `describe` returns `None` if it is not of the `expected` type.
    pub(super) fn reply(
        mut self,
        expected: &str,
        mut describe: impl FnMut(&mut Budget, &Json) -> Result<Option<Reply>, Reply>,
    ) -> Result<Reply, Reply> {
        if self.is_legacy {
            let value = self.matches.first().ok_or_else(|| missing_path(self.path))?;
            return describe(&mut self.budget, value)?.ok_or_else(|| wrong_type(expected, value));
        }
        let each = |value| Ok(describe(&mut self.budget, value)?.unwrap_or(Reply::Null));
        self.matches.into_iter().map(each).collect::<Result<_, _>>().map(Reply::Array)
    }

    /// Replies with a length for each match, as JSON.STRLEN and JSON.ARRLEN do.
    fn lengths(self, expected: &str, len: fn(&Json) -> Option<usize>) -> Result<Reply, Reply> {
        match self.root {
            None if self.is_legacy => Ok(Reply::Null),
            None => Err(missing_key()),
            Some(_) => self.reply(expected, |_, value| Ok(len(value).map(number::reply))),
        }
    }
}

/// `JSON.TYPE key [path]`. RESP3 has one more array around the reply.
pub(super) fn type_name(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let query = Query::of(reader, "json.type", args)?;
    let name = |value: &Json| Reply::Bulk(value.type_name().into());
    let reply = match query.root.is_none() || query.is_unmatched() {
        true => Reply::Null,
        false => query.reply("", |_, value| Ok(Some(name(value))))?,
    };
    Ok(Reply::by_protocol(reply.clone(), Reply::Array(vec![reply])))
}

/// `JSON.STRLEN key [path]`. Lengths are in bytes.
pub(super) fn strlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Query::of(reader, "json.strlen", args)?.lengths("string", |value| value.as_str().map(str::len))
}

/// `JSON.ARRLEN key [path]`
pub(super) fn arrlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let len = |value: &Json| if let Json::Array(array) = value { Some(array.len()) } else { None };
    Query::of(reader, "json.arrlen", args)?.lengths("array", len)
}

/// `JSON.OBJLEN key [path]`
pub(super) fn objlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let query = Query::of(reader, "json.objlen", args)?;
    match query.root {
        _ if query.is_unmatched() => Ok(Reply::Null),
        None => Err(missing_path_or(query.path, NOT_AN_OBJECT)),
        Some(_) => query.lengths("object", |value| {
            if let Json::Object(object) = value { Some(object.len()) } else { None }
        }),
    }
}

/// `JSON.OBJKEYS key [path]`
pub(super) fn objkeys(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let query = Query::of(reader, "json.objkeys", args)?;
    if query.is_unmatched() {
        return Ok(Reply::Null);
    }
    let mut output = ReplyBuilder::new(reader, query.root.ok_or_else(missing_key)?);
    if query.is_legacy && !matches!(query.matches[..], [Json::Object(_)]) {
        return Err(missing_path_or(query.path, NOT_AN_OBJECT));
    }
    query.reply("object", |_, value| {
        let Json::Object(object) = value else { return Ok(None) };
        let names = object.iter().map(|(name, _)| output.string(name));
        names.collect::<Result<_, _>>().map(|names| Some(Reply::Array(names)))
    })
}

/// `JSON.DEBUG MEMORY key [path]`: the bytes that count toward the memory limit.
pub(super) fn debug(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let spec = container::subcommand("json.debug", DEBUG, args.from(0))?;
    let query = match args.from(2) {
        [] => Query::new(reader, args.at(1), ROOT)?,
        [path] => Query::new(reader, args.at(1), path)?,
        _ => return Err(wrong_arity(spec.name)),
    };
    if query.root.is_none() && query.is_legacy {
        return Ok(Reply::Integer(0));
    }
    query.reply("", |_, value| Ok(Some(number::reply(value.footprint()))))
}
