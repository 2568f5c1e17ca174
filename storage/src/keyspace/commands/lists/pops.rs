//! List pops: LPOP, RPOP, LMPOP, and one non-blocking attempt of BLPOP, BRPOP and BLMPOP.
//!
//! An attempt that finds nothing replies as Redis does inside MULTI. The engine repeats it for a
//! blocked client when data arrives.

use crate::keyspace::commands::events;
use crate::keyspace::commands::timeout::check_timeout;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{NOT_A_COUNT, count_option, natural};
use crate::keyspace::primitives::reply::{Reply, SYNTAX, wrong_arity};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::spec::keys::counted;
use crate::keyspace::values::list::{End, List};

pub(super) fn lpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop(writer, args, End::Left, "lpop")
}

pub(super) fn rpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop(writer, args, End::Right, "rpop")
}

fn pop(writer: &mut Writer<'_>, args: &Args<'_>, end: End, name: &str) -> Result<Reply, Reply> {
    let key = args.at(0);
    let count = pop_count(args.from(0), name)?;
    let exists = writer.kind::<List>(key)?.is_some();
    match count {
        None if exists => Ok(take(writer, key, end, 1)?.pop().unwrap_or(Reply::Null)),
        None => Ok(Reply::Null),
        Some(0) if exists => Ok(Reply::Array(Vec::new())),
        Some(count) if exists => Ok(Reply::Array(take(writer, key, end, count)?)),
        Some(_) => Ok(Reply::NullArray),
    }
}

/// Parses the optional count of LPOP or RPOP.
pub(super) fn pop_count(args: &[&[u8]], name: &str) -> Result<Option<usize>, Reply> {
    match from(args, 1) {
        [] => Ok(None),
        [count] => natural(count, 0, NOT_A_COUNT).map(Some),
        _ => Err(wrong_arity(name)),
    }
}

/// Pops elements from the list at a key.
fn take(writer: &mut Writer<'_>, key: &[u8], end: End, count: usize) -> Result<Vec<Reply>, Reply> {
    let taken = writer.edit(key, |list: &mut List| {
        let taken = list.take(end, count);
        let has_changed = !taken.is_empty();
        (taken, has_changed)
    })?;
    events::notify_removal(writer, EventClasses::LIST, end.pop_event(), key);
    Ok(taken.into_iter().map(Reply::Bulk).collect())
}

/// The arguments of LMPOP: the keys, the end and the count.
pub(super) struct FirstOf<'s, 'a> {
    keys: &'s [&'a [u8]],
    end: End,
    count: usize,
}

impl<'s, 'a> FirstOf<'s, 'a> {
    /// Reads the arguments of LMPOP.
    pub(super) fn parse(args: &'s [&'a [u8]]) -> Result<Self, Reply> {
        let (keys, rest) = counted(args)?;
        let [end, options @ ..] = rest else { return Err(SYNTAX) };
        Ok(Self { keys, end: End::parse(end)?, count: count_option(options)? })
    }

    /// Pops from the first existing list, and returns its key and the elements.
    fn take(&self, writer: &mut Writer<'_>) -> Result<Option<(Reply, Vec<Reply>)>, Reply> {
        for key in self.keys {
            if writer.kind::<List>(key)?.is_some() {
                let taken = take(writer, key, self.end, self.count)?;
                return Ok(Some((Reply::bulk(key), taken)));
            }
        }
        Ok(None)
    }

    fn take_as_array(&self, writer: &mut Writer<'_>) -> Result<Reply, Reply> {
        let taken = self.take(writer)?;
        let array = |(key, taken)| Reply::Array(vec![key, Reply::Array(taken)]);
        Ok(taken.map_or(Reply::NullArray, array))
    }
}

pub(super) fn lmpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    FirstOf::parse(args.from(0))?.take_as_array(writer)
}

pub(super) fn blmpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    blocking_first_of(args.from(0), writer.database.cluster().level)?.take_as_array(writer)
}

/// Reads the arguments of BLMPOP.
pub(super) fn blocking_first_of<'s, 'a>(
    args: &'s [&'a [u8]],
    level: FeatureLevel,
) -> Result<FirstOf<'s, 'a>, Reply> {
    let first_of = FirstOf::parse(from(args, 1))?;
    check_timeout(at(args, 0), level)?;
    Ok(first_of)
}

pub(super) fn blpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_one(writer, args, End::Left)
}

pub(super) fn brpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_one(writer, args, End::Right)
}

fn pop_one(writer: &mut Writer<'_>, args: &Args<'_>, end: End) -> Result<Reply, Reply> {
    let keys = blocking_keys(args.from(0), writer.database.cluster().level)?;
    let taken = FirstOf { keys, end, count: 1 }.take(writer)?;
    let array = |(key, taken)| Reply::Array(std::iter::once(key).chain(taken).collect());
    Ok(taken.map_or(Reply::NullArray, array))
}

/// Reads the arguments of BLPOP and BRPOP.
pub(super) fn blocking_keys<'s, 'a>(
    args: &'s [&'a [u8]],
    level: FeatureLevel,
) -> Result<&'s [&'a [u8]], Reply> {
    let Some((timeout, keys)) = args.split_last() else { return Ok(&[]) };
    check_timeout(timeout, level)?;
    Ok(keys)
}
