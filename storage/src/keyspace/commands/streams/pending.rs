//! XACK and XPENDING.

use std::ops::Range;

use super::common::{ids, no_group};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::work::probed;
use crate::keyspace::values::sequence::Sequence;
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::id::{self, Id};
use crate::keyspace::values::stream::{Stream, search};

pub(super) fn xack(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    if writer.kind::<Stream>(key)?.and_then(|stream| stream.group(name)).is_none() {
        return Ok(Reply::Integer(0));
    }
    let ids = ids(args.from(2))?;
    let is_no_op = |stream: &Stream| {
        let group = stream.group(name);
        group.is_none_or(|group| ids.iter().all(|id| group.delivery(*id).is_none()))
    };
    let acknowledged = writer.edit_unless(key, is_no_op, |stream| {
        let Some((mut group, _)) = stream.group_mut(name) else { return (0, false) };
        (ids.iter().filter(|id| group.acknowledge(**id)).count(), false)
    })?;
    Ok(number::reply(acknowledged))
}

/// Which pending entries XPENDING lists.
struct PendingFilter<'a> {
    idle: i64,
    start: Id,
    end: Id,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingFilter<'a> {
    /// Parses the arguments after the key and the group.
    fn parse(args: &[&'a [u8]]) -> Result<Option<Self>, Reply> {
        let (idle, rest) = match args {
            [] => return Ok(None),
            [_] | [_, _] => return Err(SYNTAX),
            [word, idle, rest @ ..] if word.eq_ignore_ascii_case(b"idle") => (integer(idle)?, rest),
            rest => (0, rest),
        };
        let [start, end, count, consumer @ ..] = rest else { return Err(SYNTAX) };
        let count = integer(count)?.max(0);
        Ok(Some(Self {
            idle,
            start: id::parse_start(start)?,
            end: id::parse_end(end)?,
            count: usize::try_from(count).unwrap_or(usize::MAX),
            consumer: consumer.first().copied(),
        }))
    }

    /// Returns the pending list to search, unless the consumer does not exist.
    fn list<'g>(&self, group: &'g Group) -> Option<&'g Sequence> {
        match self.consumer {
            None => Some(group.pending()),
            Some(name) => Some(group.consumer(name)?.pending()),
        }
    }

    /// Returns the positions in that list that are between the two IDs.
    fn places(&self, group: &Group) -> Range<usize> {
        self.list(group).map_or(0..0, |list| search::places(list, self.start, self.end))
    }

    /// Returns the entries to list, among the first `visited` that are between the two IDs.
    fn deliveries(
        &self,
        group: &Group,
        now: u64,
        visited: usize,
    ) -> impl Iterator<Item = Delivery> {
        let places = self.places(group);
        let pieces =
            self.list(group).into_iter().flat_map(move |list| list.iter_from(places.start));
        let all = pieces.take(places.len().min(visited)).filter_map(|piece| {
            let entry = piece.as_bytes();
            match self.consumer {
                None => Some(Delivery::of(entry)),
                Some(_) => group.delivery(Id::of(entry)),
            }
        });
        all.filter(move |delivery| delivery.is_idle_for(self.idle, now)).take(self.count)
    }
}

/// The working memory of one pending entry or one consumer in a reply.
pub(super) const LISTED: usize = 6 * PART;

/// Returns the consumers or the pending entries that XPENDING visits.
pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let group = reader.kind::<Stream>(args.first()?).ok()??.group(args.get(1)?)?;
    Some(match PendingFilter::parse(args.get(2..)?).ok()? {
        None => group.consumers_len(),
        Some(PendingFilter { idle: ..=0, count, .. }) => count.min(group.pending().len()),
        Some(listing) => {
            let pending = listing.places(group).len();
            probed(pending, pending, |visited| {
                listing.deliveries(group, reader.clock, visited).count() == listing.count
            })
        }
    })
}

/// Returns the most working memory that XPENDING needs.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let group = reader.kind::<Stream>(args.first()?).ok()??.group(args.get(1)?)?;
    let count =
        PendingFilter::parse(args.get(2..)?).ok()?.map_or(group.consumers_len(), |it| it.count);
    Some(count.min(group.pending().len()) * LISTED)
}

pub(super) fn xpending(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    if args.len() > 8 {
        return Err(SYNTAX);
    }
    let listing = PendingFilter::parse(args.from(2))?;
    let group = reader.kind::<Stream>(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_group(key, name, ""))?;
    Ok(match listing {
        None => summary(group),
        Some(listing) => Reply::Array(list(reader, group, &listing)?),
    })
}

fn summary(group: &Group) -> Reply {
    let pending = group.pending();
    let id = |place| pending.get(place).map(|piece| Id::of(piece.as_bytes()).reply());
    let Some((first, last)) = id(0).zip(id(pending.len().saturating_sub(1))) else {
        return Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]);
    };
    let consumers = group.consumers().filter(|consumer| !consumer.pending().is_empty());
    let consumers = consumers.map(|consumer| {
        let pending = consumer.pending().len().to_string();
        Reply::Array(vec![Reply::Bulk(consumer.name.clone()), Reply::Bulk(pending.into())])
    });
    Reply::Array(vec![number::reply(pending.len()), first, last, Reply::Array(consumers.collect())])
}

fn list(
    reader: &Reader<'_>,
    group: &Group,
    listing: &PendingFilter<'_>,
) -> Result<Vec<Reply>, Reply> {
    let now = reader.clock;
    let reply = |delivery: Delivery| {
        let consumer = group.numbered(delivery.consumer).map(|consumer| consumer.name.clone());
        Reply::Array(vec![
            delivery.id.reply(),
            Reply::Bulk(consumer.unwrap_or_default()),
            Reply::Integer(if delivery.is_released() { -1 } else { delivery.idle(now) }),
            Reply::Integer(delivery.count),
        ])
    };
    reader.collect(|| listing.deliveries(group, now, usize::MAX), |_| LISTED, reply)
}
