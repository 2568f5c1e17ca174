//! XNACK: takes pending entries from their consumers, so that any consumer can claim them at once.

use super::common::{edit_metadata, ids, is_replay, no_group};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::{self, integer, parse_i64};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::id::Id;

/// The change to a released entry's delivery count.
#[derive(Clone, Copy)]
enum Count {
    Decrement,
    Keep,
    Set(i64),
}

impl Count {
    fn after(self, before: i64) -> i64 {
        match self {
            Self::Decrement => before.saturating_sub(1).max(0),
            Self::Keep => before,
            Self::Set(count) => count,
        }
    }
}

/// The arguments after the key and the group.
struct ReleaseArgs {
    count: Count,
    ids: Vec<Id>,
    /// FORCE: entries that are not pending become pending.
    is_forced: bool,
}

impl ReleaseArgs {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut count = match upper(at(args, 0), &mut [0; 16]) {
            b"SILENT" => Count::Decrement,
            b"FAIL" => Count::Keep,
            b"FATAL" => Count::Set(i64::MAX),
            _ => return Err(Reply::error("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut args, mut listed, mut is_forced) = (from(args, 1), None, false);
        while let [option, rest @ ..] = args {
            args = match (upper(option, &mut [0; 16]), rest) {
                (b"FORCE", _) => {
                    is_forced = true;
                    rest
                }
                (b"RETRYCOUNT", [value, rest @ ..]) => {
                    let negative = Reply::error("ERR Invalid RETRYCOUNT value, must be >= 0");
                    count =
                        Count::Set(Some(integer(value)?).filter(|it| *it >= 0).ok_or(negative)?);
                    rest
                }
                (b"IDS", [number, rest @ ..]) => {
                    let number = parse_i64(number).filter(|it| (1..=i32::MAX.into()).contains(it));
                    let number =
                        number.ok_or(Reply::error("ERR numids must be a positive integer"))?;
                    let (ids, rest) = rest
                        .split_at_checked(usize::try_from(number).unwrap_or(usize::MAX))
                        .ok_or(Reply::error("ERR number of IDs doesn't match numids"))?;
                    listed = Some(ids);
                    rest
                }
                _ => {
                    return Err(Reply::error_quoting(
                        "ERR Unrecognized XNACK option '",
                        option,
                        "'",
                    ));
                }
            };
        }
        let listed = listed.ok_or(Reply::error("ERR syntax error, expected IDS keyword"))?;
        Ok(Self { count, ids: ids(listed)?, is_forced })
    }
}

pub(super) fn xnack(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    if writer.kind::<Stream>(key)?.and_then(|stream| stream.group(name)).is_none() {
        return Err(no_group(key, name, ""));
    }
    let (call, is_replay) = (ReleaseArgs::parse(args.from(2))?, is_replay(writer));
    edit_metadata(writer, key, |stream| {
        let (mut group, entries) = stream.group_mut(name).expect("the group was just found");
        let mut released = 0_usize;
        for id in call.ids {
            let before = match group.delivery(id) {
                Some(delivery) => delivery.count,
                // A rewritten AOF also lists the pending IDs whose entry is deleted.
                None if call.is_forced && (is_replay || entries.place(id).is_ok()) => 0,
                None => continue,
            };
            group.release(id, call.count.after(before));
            released += 1;
        }
        number::reply(released)
    })
}
