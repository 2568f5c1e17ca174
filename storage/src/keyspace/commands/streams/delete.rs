//! XDEL, XDELEX and XACKDEL.

use super::common::{ids, references};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, from};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::id::Id;
use crate::keyspace::values::stream::trim::References;

/// The replies of XDELEX and XACKDEL for one ID.
const MISSING: Reply = Reply::Integer(-1);
const DELETED: Reply = Reply::Integer(1);
const STILL_REFERENCED: Reply = Reply::Integer(2);

pub(super) fn xdel(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    if writer.kind::<Stream>(key)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let ids = ids(args.from(1))?;
    let is_no_op = |stream: &Stream| ids.iter().all(|id| !stream.contains(*id));
    let removed = writer.edit_unless(key, is_no_op, |stream| {
        let removed = ids.iter().filter(|id| stream.remove(**id)).count();
        (removed, removed > 0)
    })?;
    if removed > 0 {
        writer.notify(EventClasses::STREAM, "xdel", key);
    }
    Ok(number::reply(removed))
}

/// The options of XDELEX and XACKDEL.
struct DeleteOptions<'s, 'a> {
    references: References,
    ids: &'s [&'a [u8]],
}

impl<'s, 'a> DeleteOptions<'s, 'a> {
    fn parse(mut args: &'s [&'a [u8]]) -> Result<Self, Reply> {
        let (mut given, mut ids) = (None, None);
        while let [option, rest @ ..] = args {
            if let Some(references) = references(option).filter(|_| given.is_none()) {
                (given, args) = (Some(references), rest);
                continue;
            }
            let count = rest.first().filter(|_| option.eq_ignore_ascii_case(b"ids"));
            let count = parse_i64(count.ok_or(SYNTAX)?).filter(|count| *count > 0);
            let count =
                count.ok_or(Reply::error("ERR Number of IDs must be a positive integer"))?;
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            let (listed, rest) = from(rest, 1).split_at_checked(count).ok_or(Reply::error(
                "ERR The `numids` parameter must match the number of arguments",
            ))?;
            (ids, args) = (Some(listed), rest);
        }
        let ids = ids.ok_or(Reply::error("ERR IDS option is required"))?;
        Ok(Self { references: given.unwrap_or_default(), ids })
    }

    fn all_missing(&self) -> Reply {
        Reply::Array(vec![MISSING; self.ids.len()])
    }

    /// Replies with the result of `delete` for each ID.
    fn run(
        &self,
        writer: &mut Writer<'_>,
        key: &[u8],
        mut delete: impl FnMut(&mut Stream, Id) -> Reply,
    ) -> Result<Reply, Reply> {
        let ids = ids(self.ids)?;
        let (replies, has_deleted) = writer.edit(key, |stream: &mut Stream| {
            let before = stream.len();
            let replies = ids.into_iter().map(|id| delete(stream, id)).collect();
            let has_deleted = stream.len() < before;
            ((replies, has_deleted), has_deleted)
        })?;
        if has_deleted {
            writer.notify(EventClasses::STREAM, "xdel", key);
        }
        Ok(Reply::Array(replies))
    }
}

pub(super) fn xdelex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let exists = writer.kind::<Stream>(key)?.is_some();
    let call = DeleteOptions::parse(args.from(1))?;
    if !exists {
        return Ok(call.all_missing());
    }
    call.run(writer, key, |stream, id| {
        if !stream.release(id, call.references) {
            STILL_REFERENCED
        } else if stream.remove(id) {
            DELETED
        } else {
            MISSING
        }
    })
}

pub(super) fn xackdel(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    let exists = writer.kind::<Stream>(key)?.is_some_and(|stream| stream.group(name).is_some());
    let call = DeleteOptions::parse(args.from(2))?;
    if !exists {
        return Ok(call.all_missing());
    }
    call.run(writer, key, |stream, id| {
        if !stream.group_mut(name).is_some_and(|(mut group, _)| group.acknowledge(id)) {
            MISSING
        } else if stream.release(id, call.references) {
            stream.remove(id);
            DELETED
        } else {
            STILL_REFERENCED
        }
    })
}
