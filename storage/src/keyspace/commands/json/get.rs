//! JSON.GET, JSON.MGET and JSON.RESP: the reads that return values.

use std::collections::BTreeSet;

use super::errors::{ROOT, missing_path};
use super::inspect::Query;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::{self, ALWAYS_ALLOWED, PART};
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::{Args, from, upper};
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::Budget;
use crate::keyspace::values::json::path::Path;
use crate::keyspace::values::json::text::{Layout, Printer};
use crate::keyspace::values::json::value::Json;

/// The most paths of one JSON.GET.
const PATHS_MAX: usize = 1 << 10;
/// The largest reply of any JSON read.
const OUTPUT_BYTES_MAX: usize = 1 << 30;

/// Returns the largest reply about one document. Repeated matches and indentation could otherwise
/// turn a small one into gigabytes.
pub(super) fn output_bytes_max(root: &Json) -> usize {
    ((16 << 20) + 8 * root.footprint()).min(OUTPUT_BYTES_MAX)
}

/// Builds the parts of a reply within its limit and the working memory.
pub(super) struct ReplyBuilder {
    used: usize,
    bytes_max: usize,
    memory_left: usize,
}

impl ReplyBuilder {
    pub(super) fn new(reader: &Reader<'_>, root: &Json) -> Self {
        Self::within(reader, output_bytes_max(root))
    }

    fn within(reader: &Reader<'_>, bytes_max: usize) -> Self {
        Self { used: 0, bytes_max, memory_left: reader.memory_left.max(ALWAYS_ALLOWED) }
    }

    fn count(&mut self, bytes: usize) -> Result<(), Reply> {
        self.used += bytes;
        if self.used > self.memory_left {
            return Err(scratch::read_too_large(self.used, self.memory_left));
        }
        if self.used > self.bytes_max {
            return Err(JsonError::OutputTooLarge(self.bytes_max).into());
        }
        Ok(())
    }

    pub(super) fn string(&mut self, text: &str) -> Result<Reply, Reply> {
        self.count(PART + text.len()).map(|()| Reply::bulk(text))
    }

    fn text(
        &mut self,
        layout: Layout<'_>,
        print: impl FnOnce(&mut Printer<'_>) -> Result<(), JsonError>,
    ) -> Result<Reply, Reply> {
        let left = self.bytes_max.min(self.memory_left).saturating_sub(self.used);
        let mut printer = Printer::new(layout, left);
        if let Err(error) = print(&mut printer) {
            return self.count(left + 1).and(Err(error.into()));
        }
        let text = printer.finish();
        self.count(text.len()).map(|()| Reply::Bulk(text.into()))
    }

    /// Converts a value for JSON.RESP.
    fn resp(&mut self, value: &Json) -> Result<Reply, Reply> {
        self.count(PART)?;
        Ok(match value {
            Json::Null => Reply::Null,
            Json::Bool(flag) => Reply::Simple(if *flag { "true" } else { "false" }),
            Json::Int(integer) => Reply::Integer(*integer),
            Json::Uint(integer) => Reply::Double(*integer as f64),
            Json::Float(float) => Reply::Double(*float),
            Json::Str(text) => self.string(text)?,
            Json::Array(array) => {
                let mut parts = vec![Reply::Simple("[")];
                for element in array.iter() {
                    parts.push(self.resp(element)?);
                }
                Reply::Array(parts)
            }
            Json::Object(object) => {
                let mut parts = vec![Reply::Simple("{")];
                for (name, value) in object.iter() {
                    parts.extend([self.string(name)?, self.resp(value)?]);
                }
                Reply::Array(parts)
            }
        })
    }
}

/// The arguments of JSON.GET after its key. Options and paths may come in any order.
pub(super) struct GetOptions<'a> {
    layout: Layout<'a>,
    /// At least one.
    pub(super) paths: Vec<&'a [u8]>,
}

impl<'a> GetOptions<'a> {
    pub(super) fn parse(args: &[&'a [u8]]) -> Result<Self, Reply> {
        let (mut layout, mut paths) = (Layout::default(), Vec::new());
        let mut words = from(args, 1).iter().copied();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| wrong_arity("json.get"));
            match upper(word, &mut [0; 16]) {
                b"INDENT" => layout.indent = value()?,
                b"NEWLINE" => layout.newline = value()?,
                b"SPACE" => layout.space = value()?,
                // Redis ignores this option of its first version.
                b"NOESCAPE" => {}
                _ if paths.len() == PATHS_MAX => {
                    return Err(Reply::error(format!(
                        "ERR JSON.GET takes at most {PATHS_MAX} paths"
                    )));
                }
                _ => paths.push(word),
            }
        }
        if paths.is_empty() {
            paths.push(ROOT);
        }
        Ok(Self { layout, paths })
    }

    /// Estimates the bytes of white space per value, at a typical depth.
    pub(super) fn space_per_value(&self) -> usize {
        self.layout.newline.len() + self.layout.space.len() + 8 * self.layout.indent.len()
    }
}

/// Prints the first match of a legacy path, or else an array of all.
fn print(printer: &mut Printer<'_>, matches: &[&Json], is_legacy: bool) -> Result<(), JsonError> {
    match matches.first().filter(|_| is_legacy) {
        Some(first) => printer.value(first),
        None => printer.array(matches.iter().copied()),
    }
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path …]`. Several paths give an object
/// with a member for each. One JSONPath among them makes all of them JSONPaths.
pub(crate) fn get(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let GetOptions { layout, mut paths } = GetOptions::parse(args.from(0))?;
    let Some(document) = reader.kind::<Document>(args.at(0))? else { return Ok(Reply::Null) };
    let has_several = paths.len() > 1;
    if has_several {
        let mut seen = BTreeSet::new();
        paths.retain(|path| seen.insert(*path));
    }
    let (mut budget, mut is_legacy, mut found) = (Budget::default(), true, Vec::new());
    for text in paths {
        let path = Path::parse_within(text, &mut budget)?;
        is_legacy &= path.is_legacy();
        found.push((text, path.select_within(document.root(), &mut budget)?));
    }
    if let Some((text, _)) = found.iter().find(|(_, matches)| is_legacy && matches.is_empty()) {
        return Err(missing_path(text));
    }
    ReplyBuilder::new(reader, document.root()).text(layout, |printer| {
        if !has_several {
            return print(printer, &found[0].1, is_legacy);
        }
        let name = |text| str::from_utf8(text).expect("a valid path is UTF-8");
        let members = found.iter().map(|(text, matches)| (name(text), matches));
        printer.object(members, |printer, matches| print(printer, matches, is_legacy))
    })
}

/// `JSON.MGET key [key …] path`. Another type, or a legacy path without a match, gives null.
pub(super) fn mget(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (path, keys) = args.from(0).split_last().ok_or_else(|| wrong_arity("json.mget"))?;
    let (path, mut budget) = (Path::parse(path)?, Budget::default());
    let mut output = ReplyBuilder::within(reader, keys.len() * PART);
    output.count(keys.len() * PART)?;
    let each = |key: &&[u8]| {
        let Ok(Some(document)) = reader.kind::<Document>(key) else { return Ok(Reply::Null) };
        let matches = path.select_within(document.root(), &mut budget)?;
        if path.is_legacy() && matches.is_empty() {
            return Ok(Reply::Null);
        }
        output.bytes_max = (output.used + output_bytes_max(document.root())).min(OUTPUT_BYTES_MAX);
        output.text(Layout::default(), |printer| print(printer, &matches, path.is_legacy()))
    };
    keys.iter().map(each).collect::<Result<_, _>>().map(Reply::Array)
}

/// `JSON.RESP key [path]`
pub(super) fn resp(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let query = Query::of(reader, "json.resp", args)?;
    let Some(root) = query.root else { return Ok(Reply::Null) };
    let mut output = ReplyBuilder::new(reader, root);
    query.reply("", |_, value| output.resp(value).map(Some))
}
