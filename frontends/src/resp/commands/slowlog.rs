//! SLOWLOG subcommands.

use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::integer;
use crate::resp::codec::scanner;
use crate::services::metrics::slowlog::{Entry, SlowLog};

/// `args` begin with the subcommand.
pub(super) fn run(log: &SlowLog, subcommand: &str, args: &[&[u8]]) -> Reply {
    match (subcommand, &args[1..]) {
        ("get", []) => get(log, 10),
        ("get", [count]) => match scanner::integer(count) {
            Some(count @ -1..) => get(log, usize::try_from(count).unwrap_or(usize::MAX)),
            _ => Reply::error("ERR count should be greater than or equal to -1"),
        },
        ("len", _) => integer(log.len()),
        ("reset", _) => {
            log.clear();
            Reply::Ok
        }
        ("help", _) => help(HELP),
        _ => Reply::unknown_subcommand_or_arity("slowlog", args[0]),
    }
}

fn get(log: &SlowLog, count: usize) -> Reply {
    Reply::Array(log.newest(count).iter().map(|entry| show(entry)).collect())
}

fn show(entry: &Entry) -> Reply {
    Reply::Array(vec![
        integer(entry.id),
        integer(entry.unix_s),
        integer(entry.duration.as_micros()),
        Reply::Array(entry.words.iter().cloned().map(Reply::Bulk).collect()),
        Reply::Bulk(entry.peer.clone()),
        Reply::Bulk(entry.client_name.clone()),
    ])
}

const HELP: &[&str] = &[
    "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET [<count>]",
    "    List this node's newest slow commands: 10 by default, or all for -1. An entry has",
    "    an id, a Unix time, microseconds, the command, and the client's address and name.",
    "LEN",
    "    Count the entries.",
    "RESET",
    "    Delete the entries.",
    "HELP",
    "    Prints this help.",
];
