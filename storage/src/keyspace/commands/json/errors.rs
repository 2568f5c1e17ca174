//! The error replies of JSON commands, in Redis' wording, and the arguments that most share.

use crate::keyspace::primitives::reply::{Reply, SHOWN_BYTES, wrong_arity};
use crate::keyspace::spec::args::Args;
use crate::keyspace::values::json::path::Path;
use crate::keyspace::values::json::value::Json;

/// The default path, in RESP3 too.
pub(super) const ROOT: &[u8] = b".";

/// Returns the path of `key [path]`.
pub(super) fn optional_path<'a>(command: &str, args: &Args<'a>) -> Result<&'a [u8], Reply> {
    match args.from(1) {
        [] => Ok(ROOT),
        [path] => Ok(path),
        _ => Err(wrong_arity(command)),
    }
}

pub(super) fn written_path(text: &[u8]) -> Result<Path, Reply> {
    let path = Path::parse(text)?;
    if path.has_regex() {
        return Err(Reply::error(
            "ERR the filter operator =~ works only in reads; find the values with JSON.GET, and \
             select them with ==",
        ));
    }
    Ok(path)
}

pub(super) fn missing_key() -> Reply {
    Reply::error("ERR could not perform this operation on a key that doesn't exist")
}

pub(super) fn out_of_bounds() -> Reply {
    Reply::error("ERR index out of bounds")
}

pub(super) fn missing_path(path: &[u8]) -> Reply {
    missing_path_or(path, "")
}

/// As [`missing_path`], with another possible reason. It shows a legacy path as a JSONPath.
pub(super) fn missing_path_or(path: &[u8], reason: &str) -> Reply {
    let (prefix, path) = match path {
        b"." => ("$", &b""[..]),
        [b'$'] | [b'$', b'.' | b'[', ..] => ("", path),
        [b'.', ..] => ("$", path),
        _ => ("$.", path),
    };
    let or = if reason.is_empty() { "" } else { " or " };
    let (before, after) = (format!("ERR Path '{prefix}"), format!("' does not exist{or}{reason}"));
    Reply::error_quoting(&before, &path[..path.len().min(SHOWN_BYTES)], &after)
}

pub(super) fn wrong_type(expected: &str, found: &Json) -> Reply {
    let found = found.type_name();
    Reply::error(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}
