//! SLOWLOG subcommands, for this node's log or for the merged log of all members.
//!
//! Agents find new entries by their rising IDs. In the merged log, an ID is the entry's
//! [number](SlowLog::number_after), with the member's position in the low bits. It is the same
//! whichever member is asked. A read first learns the highest number of any member, and each member
//! then numbers its new entries above that. So the IDs rise even if the members' clocks differ.

use std::cmp::Reverse;

use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::integer;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::metrics::slowlog::{Entry, SlowLog};

/// The members that IDs tell apart. With 16, IDs are exact as JavaScript numbers until 2042.
const ID_POSITIONS: u64 = 16;

/// Runs a subcommand on this node's log. `args` begin with the subcommand.
pub(super) fn run(log: &SlowLog, subcommand: &str, args: &[&[u8]]) -> Reply {
    match (subcommand, &args[1..]) {
        ("get", count @ ([] | [_])) => match parse_count(count) {
            Ok(count) => Reply::Array(log.newest(count).iter().map(|it| show(it, it.id)).collect()),
            Err(error) => error,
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

/// Runs a subcommand on the merged log, which has at most `slowlog-max-len` entries.
pub(super) async fn run_on_all(
    shared: &ServerState,
    client: &Client,
    subcommand: &str,
    args: &[&[u8]],
) -> Reply {
    let ServerState { peers, backend, metrics, .. } = shared;
    let log = &metrics.slowlog;
    match (subcommand, &args[1..]) {
        ("get", count @ ([] | [_])) => {
            let count = match parse_count(count) {
                Ok(count) => count.min(log.capacity()),
                Err(error) => return error,
            };
            let query = ("slowlog", &[&b"last-number"[..]][..]);
            let numbers = peers.gather(backend, client, query, decode_number).await;
            let floor = log.last_number(numbers.into_iter().max().unwrap_or(0));
            let [floor_text, count_text] = [floor.to_string(), count.to_string()];
            let query = ("slowlog", &[b"get", floor_text.as_bytes(), count_text.as_bytes()][..]);
            let parts = peers.gather(backend, client, query, decode_entries).await;
            let mut entries = Vec::from_iter(parts.into_iter().flatten());
            entries.extend(own_entries(shared, floor, count));
            entries.sort_by_key(|entry| Reverse(id_of(entry)));
            entries.truncate(count);
            // The member that has the highest number may fail before the next read.
            log.last_number(entries.first().and_then(id_of).unwrap_or(0) / ID_POSITIONS);
            Reply::Array(entries)
        }
        ("len", _) => {
            let lengths =
                peers.gather(backend, client, ("slowlog", &[b"len"]), decode_number).await;
            let total = lengths.into_iter().fold(log.len() as u64, u64::saturating_add);
            integer(total.min(log.capacity() as u64))
        }
        ("reset", _) => {
            log.clear();
            let confirm = |reply| (reply == Reply::Ok).then_some(());
            peers.gather(backend, client, ("slowlog", &[b"reset"]), confirm).await;
            Reply::Ok
        }
        _ => run(log, subcommand, args),
    }
}

/// Runs this node's part of another member's [`run_on_all`].
pub(super) fn run_for_peer(shared: &ServerState, args: &[&[u8]]) -> Reply {
    match args {
        [b"last-number"] => integer(shared.metrics.slowlog.last_number(0)),
        [b"get", floor, count] => match (scanner::integer(floor), parse_count(&[count])) {
            (Some(floor @ 0..), Ok(count)) => {
                Reply::Array(own_entries(shared, floor.cast_unsigned(), count))
            }
            _ => errors::syntax(),
        },
        [b"len"] => run(&shared.metrics.slowlog, "len", args),
        [b"reset"] => run(&shared.metrics.slowlog, "reset", args),
        _ => errors::syntax(),
    }
}

fn parse_count(args: &[&[u8]]) -> Result<usize, Reply> {
    match args.first().map_or(Some(10), |count| scanner::integer(count)) {
        Some(count @ -1..) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(Reply::error("ERR count should be greater than or equal to -1")),
    }
}

/// Returns this node's newest entries, with the IDs of the merged log. New entries get numbers
/// above `floor`.
fn own_entries(shared: &ServerState, floor: u64, count: usize) -> Vec<Reply> {
    let cluster = shared.backend.cluster();
    let position = cluster.members.iter().position(|member| member.id == cluster.node);
    let low_bits = position.unwrap_or(0) as u64 % ID_POSITIONS;
    let entries = shared.metrics.slowlog.number_after(floor, count);
    let id = |number: u64| number.saturating_mul(ID_POSITIONS) | low_bits;
    entries.iter().map(|(number, entry)| show(entry, id(*number))).collect()
}

fn id_of(entry: &Reply) -> Option<u64> {
    let Reply::Array(fields) = entry else { return None };
    decode_number(fields.first()?.clone())
}

fn decode_number(reply: Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { number.try_into().ok() } else { None }
}

fn decode_entries(reply: Reply) -> Option<Vec<Reply>> {
    let Reply::Array(entries) = reply else { return None };
    entries.iter().all(|entry| id_of(entry).is_some()).then_some(entries)
}

fn show(entry: &Entry, id: u64) -> Reply {
    Reply::Array(vec![
        integer(id),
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
    "    List the newest slow commands: 10 by default, or all for -1. An entry has",
    "    an id, a Unix time, microseconds, the command, and the client's address and name.",
    "LEN",
    "    Count the entries.",
    "RESET",
    "    Delete the entries.",
    "HELP",
    "    Prints this help.",
];
