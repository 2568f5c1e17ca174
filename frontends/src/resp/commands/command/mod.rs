//! COMMAND subcommands: introspection of the command table.

pub mod differences;
mod docs;
mod info;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{self as table, Spec};
use raftkv_storage::keyspace::glob;
use raftkv_storage::keyspace::reply::TOO_MANY_STEPS;

use super::classify;
use super::help::help;
use crate::resp::errors;

/// The most names that INFO and DOCS take at once: more than there are commands and subcommands.
const NAMES_MAX: usize = 512;

/// Runs COMMAND. `args` begin with the name of the subcommand, if there is one. `is_served` tells
/// whether the client's port (Redis or Sentinel) offers a command.
pub(crate) fn run(subcommand: Option<&str>, args: &[&[u8]], is_served: fn(&str) -> bool) -> Reply {
    let all = || table::all().iter().filter(|spec| is_served(spec.name));
    let find =
        |name: &[u8]| find(name).filter(|it| it.name.split('|').next().is_some_and(is_served));
    let names = args.get(1..).unwrap_or_default();
    match subcommand {
        // Limit the count, because each short name produces a long reply.
        Some("info" | "docs") if names.len() > NAMES_MAX => {
            Reply::error(format!("ERR too many command names: the limit is {NAMES_MAX}"))
        }
        None => Reply::Array(all().map(info::entry).collect()),
        Some("info") if names.is_empty() => Reply::Array(all().map(info::entry).collect()),
        Some("info") => {
            let one = |name: &&[u8]| find(name).map_or(Reply::Null, info::entry);
            Reply::Array(names.iter().map(one).collect())
        }
        Some("docs") if names.is_empty() => Reply::Map(all().map(docs::entry).collect()),
        Some("docs") => {
            Reply::Map(names.iter().filter_map(|name| find(name)).map(docs::entry).collect())
        }
        Some("count") => Reply::Integer(all().count() as i64),
        Some("list") => list(names, is_served),
        Some("getkeys") => with_keys(names, |key, _| Reply::bulk(key)),
        Some("getkeysandflags") => with_keys(names, |key, flags| {
            Reply::Array(vec![Reply::bulk(key), info::flag_set(flags)])
        }),
        Some("help") => help(HELP),
        Some(other) => Reply::unknown_subcommand("command", other.as_bytes()),
    }
}

/// Finds a command spec by name. A subcommand is written `container|name`.
fn find(name: &[u8]) -> Option<&'static Spec> {
    match name.iter().position(|byte| *byte == b'|') {
        None => table::lookup(name),
        Some(bar) => table::lookup(&name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

/// COMMAND LIST. Subcommands are filtered independently of their container.
fn list(options: &[&[u8]], is_served: fn(&str) -> bool) -> Reply {
    let names = |is_in: &mut dyn FnMut(&Spec) -> bool| {
        let served = table::all().iter().filter(|spec| is_served(spec.name));
        let specs = served.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let specs = specs.filter(|spec| is_in(spec));
        Reply::Array(specs.map(|spec| Reply::bulk(spec.name)).collect())
    };
    let [filter, by, value] = options else {
        return if options.is_empty() { names(&mut |_| true) } else { errors::syntax() };
    };
    if !filter.eq_ignore_ascii_case(b"filterby") {
        return errors::syntax();
    }
    if by.eq_ignore_ascii_case(b"module") {
        names(&mut |_| false)
    } else if by.eq_ignore_ascii_case(b"pattern") {
        let (pattern, mut steps) = (value.to_ascii_lowercase(), glob::STEPS_MAX);
        let fitting = names(&mut |spec| glob::matches(&pattern, spec.name.as_bytes(), &mut steps));
        if steps == 0 { TOO_MANY_STEPS } else { fitting }
    } else if by.eq_ignore_ascii_case(b"aclcat") {
        let is_wanted = |name: &str| name.as_bytes()[1..].eq_ignore_ascii_case(value);
        names(&mut |spec| spec.categories().any(is_wanted))
    } else {
        errors::syntax()
    }
}

/// Lists the keys of a call. `show` formats a key and its flags.
fn with_keys(call: &[&[u8]], show: impl Fn(&[u8], &'static str) -> Reply) -> Reply {
    let Some((resolved, args)) = call
        .split_first()
        .and_then(|(name, args)| Some((classify::resolve(table::lookup(name)?, args)?, args)))
    else {
        return Reply::error("ERR Invalid command specified");
    };
    if !resolved.takes_keys() {
        return Reply::error("ERR The command has no key arguments");
    }
    if !resolved.accepts(args.len()) {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    let shown: Vec<Reply> = resolved
        .flagged_keys(args)
        .filter_map(|(position, flags)| {
            let flags = resolved.variable_key_flags(args).unwrap_or(flags);
            Some(show(args.get(position)?, flags))
        })
        .collect();
    if shown.is_empty() || !resolved.has_required_keys(args) {
        if resolved.has_optional_keys() {
            return Reply::Array(Vec::new());
        }
        return Reply::error("ERR Invalid arguments specified for command");
    }
    Reply::Array(shown)
}

const HELP: &[&str] = &[
    "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
    "HELP",
    "    Print this help.",
];
