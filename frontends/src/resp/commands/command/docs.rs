//! COMMAND DOCS: human-readable command documentation.
//!
//! Versions, complexities and argument syntax are those of Redis 8.8; the wording is our own. The
//! files in the `docs` folder beside this module have one paragraph per command, sorted by name:
//! the name, the fields, then one line per argument. Nested arguments are indented.
//!
//! ```text
//! persist
//! summary: Clear a key's expiry
//! complexity: O(1)
//! - key key key=0             name and type; then display=, key= (index of the key spec), token=,
//!                             since=, deprecated=; then flags: optional, multiple, …
//! ```
//!
//! The group and version come from the command spec. The `differences` field is an extension.

use std::collections::HashMap;
use std::iter::Peekable;
use std::sync::LazyLock;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

use super::differences;
use super::info::flag_set;

/// A new data type adds its file here.
const TEXTS: [&str; 13] = [
    include_str!("docs/general.txt"),
    include_str!("docs/hashes.txt"),
    include_str!("docs/lists.txt"),
    include_str!("docs/sets.txt"),
    include_str!("docs/zsets.txt"),
    include_str!("docs/streams.txt"),
    include_str!("docs/bitmaps.txt"),
    include_str!("docs/hyperloglog.txt"),
    include_str!("docs/geo.txt"),
    include_str!("docs/json.txt"),
    include_str!("docs/search.txt"),
    include_str!("docs/pubsub.txt"),
    include_str!("docs/scripting.txt"),
];

/// The paragraphs of all files, by command name.
static PARAGRAPHS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let paragraphs = TEXTS.iter().flat_map(|text| text.split("\n\n"));
    paragraphs.filter_map(|paragraph| paragraph.split_once('\n')).collect()
});

/// Returns a command's name and its documentation.
pub(super) fn entry(spec: &'static Spec) -> (Reply, Reply) {
    let paragraph = PARAGRAPHS.get(spec.name).copied().unwrap_or_default();
    let texts = |name: &'static str| {
        let of = move |line: &'static str| line.strip_prefix(name)?.strip_prefix(": ");
        paragraph.lines().filter_map(of)
    };
    let field = |name: &'static str, text: &str| (Reply::bulk(name), Reply::bulk(text));
    let fields_of = |name| texts(name).map(move |text| field(name, text));

    let mut fields: Vec<_> = fields_of("summary").collect();
    fields.extend([field("since", spec.since), field("group", spec.group)]);
    fields.extend(fields_of("complexity"));
    if texts("deprecated_since").next().is_some() {
        fields.push((Reply::bulk("doc_flags"), flag_set("deprecated")));
    }
    fields.extend(texts("doc_flags").map(|flags| (Reply::bulk("doc_flags"), flag_set(flags))));
    fields.extend(fields_of("deprecated_since"));
    fields.extend(fields_of("replaced_by"));
    let history: Vec<_> = texts("history").map(change).collect();
    if !history.is_empty() {
        fields.push((Reply::bulk("history"), Reply::Set(history)));
    }
    fields.extend(differences::of(spec.name).map(|text| field("differences", text)));
    let arguments = arguments(&mut paragraph.lines().filter_map(argument_line).peekable(), 0);
    if !arguments.is_empty() {
        fields.push((Reply::bulk("arguments"), Reply::Array(arguments)));
    }
    if !spec.subcommands.is_empty() {
        let specs = spec.subcommands.iter().map(entry).collect();
        fields.push((Reply::bulk("subcommands"), Reply::Map(specs)));
    }
    (Reply::bulk(spec.name), Reply::Map(fields))
}

/// A history entry: a version and its change.
fn change(text: &str) -> Reply {
    let (version, what) = text.split_once(' ').unwrap_or((text, ""));
    Reply::Array(vec![Reply::bulk(version), Reply::bulk(what)])
}

/// Returns how deep an argument is indented, and its words.
fn argument_line(line: &'static str) -> Option<(usize, &'static str)> {
    let text = line.trim_start();
    Some((line.len() - text.len(), text.strip_prefix("- ")?))
}

/// Parses the arguments at one indentation level, with their nested arguments.
fn arguments(
    lines: &mut Peekable<impl Iterator<Item = (usize, &'static str)>>,
    indent: usize,
) -> Vec<Reply> {
    let mut arguments = Vec::new();
    while let Some((_, text)) = lines.next_if(|(here, _)| *here == indent) {
        let mut fields = argument(text);
        let below = lines.peek().map(|(deeper, _)| *deeper).filter(|deeper| *deeper > indent);
        if let Some(deeper) = below {
            let parts = self::arguments(lines, deeper);
            fields.push((Reply::bulk("arguments"), Reply::Array(parts)));
        }
        arguments.push(Reply::Map(fields));
    }
    arguments
}

fn argument(text: &'static str) -> Vec<(Reply, Reply)> {
    let mut fields = Vec::new();
    let mut flags = Vec::new();
    for (position, word) in text.split(' ').enumerate() {
        let (name, value) = match (position, word.split_once('=')) {
            (0, _) => ("name", word),
            (1, _) => ("type", word),
            (_, Some(("key", number))) => ("key_spec_index", number),
            (_, Some(("display", text))) => ("display_text", text),
            (_, Some(("deprecated", version))) => ("deprecated_since", version),
            (_, Some(pair)) => pair,
            (_, None) => {
                flags.push(Reply::Simple(word));
                continue;
            }
        };
        let value = match value.parse() {
            Ok(number) if name == "key_spec_index" => Reply::Integer(number),
            _ => Reply::bulk(value),
        };
        fields.push((Reply::bulk(name), value));
    }
    let is_group = text.split(' ').nth(1).is_some_and(|kind| matches!(kind, "oneof" | "block"));
    if !is_group && !text.contains(" display=") {
        fields.insert(2, (Reply::bulk("display_text"), fields[0].1.clone()));
    }
    if !flags.is_empty() {
        fields.push((Reply::bulk("flags"), Reply::Set(flags)));
    }
    fields
}
