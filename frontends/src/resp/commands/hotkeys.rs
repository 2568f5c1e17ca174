//! HOTKEYS subcommands, for this node or for all members.
//!
//! Each node records the commands of its own clients. GET adds up the nodes' reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::integer;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::metrics::activity::{KEY_BYTES_MAX, KeyTimes};

/// One node's recording.
struct Report {
    is_active: i64,
    count: i64,
    total_us: i64,
    start_ms: i64,
    length_ms: i64,
    keys: Vec<(Bytes, i64)>,
}

/// Runs a subcommand, with `covers_cluster` also on the other members. `args` follow it.
pub(super) async fn run(
    shared: &ServerState,
    client: &Client,
    covers_cluster: bool,
    subcommand: &str,
    args: &[&[u8]],
) -> Reply {
    if subcommand == "help" {
        return help(HELP);
    }
    let words = [&[subcommand.as_bytes()], args].concat();
    let mut replies = vec![run_here(shared, &words)];
    if covers_cluster && !matches!(replies[0], Reply::Error(_)) {
        let query = ("hotkeys", &words[..]);
        replies.extend(shared.peers.gather(&shared.backend, client, query, Some).await);
    }
    if subcommand == "get" {
        return show(client, &Vec::from_iter(replies.iter().filter_map(decode)));
    }
    // A member that has restarted has no recording, while the others still have theirs.
    let rank = |reply: &Reply| (!matches!(reply, Reply::Error(_)), *reply != Reply::Ok);
    replies.into_iter().min_by_key(rank).unwrap_or(Reply::Null)
}

/// Runs a subcommand on this node's recording. GET returns a [`Report`].
pub(super) fn run_here(shared: &ServerState, words: &[&[u8]]) -> Reply {
    shared.metrics.activity.hot_keys(|state, now| {
        let active = state.as_mut().filter(|times| times.is_active(now));
        match (words, active) {
            ([b"start", ..], Some(_)) => {
                Reply::error("ERR hotkey tracking session already in progress")
            }
            ([b"start", options @ ..], None) => match parse_start(options) {
                Ok(times) => {
                    *state = Some(times);
                    Reply::Ok
                }
                Err(error) => error,
            },
            ([b"stop"], Some(times)) => {
                times.stop(now);
                Reply::Ok
            }
            ([b"stop"], None) => Reply::Null,
            ([b"reset"], Some(_)) => {
                Reply::error("ERR hotkey tracking session in progress, stop tracking first")
            }
            ([b"reset"], None) => {
                *state = None;
                Reply::Ok
            }
            ([b"get"], _) => state.as_ref().map_or(Reply::Null, |times| {
                let mut fields = vec![
                    integer(u8::from(times.is_active(now))),
                    integer(times.count),
                    integer(times.total.as_micros()),
                    integer(times.start_unix.as_millis()),
                    integer(times.length(now).as_millis()),
                ];
                for (key, time) in times.heaviest() {
                    fields.extend([Reply::bulk(key), integer(time.as_micros())]);
                }
                Reply::Array(fields)
            }),
            _ => errors::syntax(),
        }
    })
}

fn parse_start(args: &[&[u8]]) -> Result<KeyTimes, Reply> {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let number = |word: &[u8], most: i64, error: &'static str| {
        let number = scanner::integer(word).filter(|number| (1..=most).contains(number));
        number.map(i64::unsigned_abs).ok_or(Reply::error(error))
    };
    let (count, rest) = match args {
        [word, count, rest @ ..] if is(word, "metrics") => (count, rest),
        _ => return Err(Reply::error("ERR METRICS parameter is required")),
    };
    let count = number(count, 2, "ERR METRICS count must be > 0 and <= 2")?;
    let (metrics, options) = rest
        .split_at_checked(count as usize)
        .ok_or(Reply::error("ERR METRICS count does not match number of metric types provided"))?;
    if !matches!(metrics, [metric] if is(metric, "cpu")) {
        return Err(Reply::error("ERR only METRICS 1 CPU is supported"));
    }
    let (mut count, mut length) = (10, None);
    for option in options.chunks(2) {
        match option {
            [name, value] if is(name, "count") => {
                count = number(value, 64, "ERR COUNT must be between 1 and 64")?;
            }
            [name, value] if is(name, "duration") => {
                let error = "ERR DURATION must be between 1 and 1000000";
                length = Some(Duration::from_secs(number(value, 1_000_000, error)?));
            }
            [name, value] if is(name, "sample") => {
                number(value, 1, "ERR only SAMPLE 1 is supported")?;
            }
            [name, _] if is(name, "slots") => {
                return Err(Reply::error("ERR SLOTS is not supported"));
            }
            _ => return Err(errors::syntax()),
        }
    }
    Ok(KeyTimes::new(count as usize, length))
}

fn decode(reply: &Reply) -> Option<Report> {
    let Reply::Array(fields) = reply else { return None };
    let number = |at| if let Reply::Integer(it) = fields.get(at)? { Some(*it) } else { None };
    let key = |pair: &[Reply]| match pair {
        [Reply::Bulk(key), Reply::Integer(us)] => Some((key.clone(), *us)),
        _ => None,
    };
    Some(Report {
        is_active: number(0)?,
        count: number(1)?,
        total_us: number(2)?,
        start_ms: number(3)?,
        length_ms: number(4)?,
        keys: fields[5..].chunks(2).filter_map(key).collect(),
    })
}

fn show(client: &Client, reports: &[Report]) -> Reply {
    let Some(first) = reports.first() else { return Reply::Null };
    let mut times = BTreeMap::<&[u8], i64>::new();
    for (key, us) in reports.iter().flat_map(|report| &report.keys) {
        let sum = times.entry(key).or_default();
        *sum = sum.saturating_add(*us);
    }
    // The start of a long key does not tell whether a pattern matches the key.
    let viewer = client.info().viewer().cloned();
    let is_visible = |key: &[u8]| {
        viewer.as_ref().is_none_or(|user| key.len() < KEY_BYTES_MAX && user.may_see(key))
    };
    let mut keys = Vec::from_iter(times.into_iter().filter(|(key, _)| is_visible(key)));
    keys.sort_by_key(|(_, us)| Reverse(*us));
    keys.truncate(first.count.try_into().unwrap_or(0));
    let keys = keys.into_iter().flat_map(|(key, us)| [Reply::bulk(key), integer(us)]);
    let total_us = reports.iter().map(|report| report.total_us).fold(0, i64::saturating_add);
    let fields = [
        ("tracking-active", integer(u8::from(reports.iter().any(|it| it.is_active == 1)))),
        ("sample-ratio", integer(1)),
        ("selected-slots", Reply::Array(vec![Reply::Array(vec![integer(0), integer(16_383)])])),
        ("all-commands-all-slots-us", integer(total_us)),
        ("collection-start-time-unix-ms", integer(first.start_ms)),
        ("collection-duration-ms", integer(first.length_ms)),
        ("by-cpu-time-us", Reply::Array(keys.collect())),
    ];
    Reply::Array(vec![Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())])
}

const HELP: &[&str] = &[
    "HOTKEYS <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "START METRICS 1 CPU [COUNT <k>] [DURATION <seconds>]",
    "    Record the time of commands by key, until STOP or the end of the duration.",
    "STOP",
    "    Stop the recording, and keep its results.",
    "GET",
    "    List the <k> keys with the most time: 10 by default.",
    "RESET",
    "    Delete the results of a recording that has stopped.",
];
