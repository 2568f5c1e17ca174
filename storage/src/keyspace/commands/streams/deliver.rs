//! XREADGROUP: delivers new, pending or idle entries to a consumer.

use super::common::{
    cost, cost_from, count_again, edit_group, entry_reply, is_v4, no_group, work_of,
};
use super::read::ReadArgs;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::entries::{Entries, Entry};
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::history::History;
use crate::keyspace::values::stream::id::{self, Id};
use crate::keyspace::values::stream::search::places;

/// The entries that a consumer asks for.
#[derive(Clone, Copy)]
enum Wanted {
    /// Those not yet delivered to the group.
    New,
    /// Its own pending entries, from an ID on.
    Own(Id),
}

impl Wanted {
    fn parse(text: &[u8], is_v4: bool) -> Result<Self, Reply> {
        let meaningless = |id: char| {
            Err(Reply::error(format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {id} ID would just return an empty result set."
            )))
        };
        match text {
            b">" => Ok(Self::New),
            b"$" => meaningless('$'),
            b"+" if is_v4 => meaningless('+'),
            // Redis represents `>` as the highest ID.
            text => Ok(id::parse(text, 0)?.next().map_or(Self::New, Self::Own)),
        }
    }
}

/// Returns the error for a key that lacks the group.
pub(crate) fn missing_group(key: &[u8], group: &[u8]) -> Reply {
    no_group(key, group, " in XREADGROUP with GROUP option")
}

/// Estimates the work that CLAIM needs to find idle entries.
pub(super) fn claim_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let call = ReadArgs::parse(args, true, true).ok()?;
    let ([name, _], min_idle_ms) = (call.group?, call.min_idle_ms?);
    let latest = reader.expiry_time.saturating_sub(min_idle_ms);
    let work = |(key, _)| reader.kind::<Stream>(key).ok()??.idle_work(name, latest, call.count);
    Some(call.streams().filter_map(work).sum())
}

/// Counts the entries that XREADGROUP delivers if it has no COUNT.
pub(super) fn deliverable_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let call = ReadArgs::parse(args, true, true).ok()?;
    let [name, consumer] = call.group?;
    let work = |(key, id)| {
        let stream = reader.kind::<Stream>(key).ok()??;
        let group = stream.group(name)?;
        let count = match Wanted::parse(id, true).ok()? {
            Wanted::New => {
                let new = group.last_id.next().map_or(0, |next| stream.places(next, Id::MAX).len());
                new + call.min_idle_ms.map_or(0, |_| group.pending().len())
            }
            Wanted::Own(start) => {
                group.consumer(consumer).map_or(0, |it| places(it.pending(), start, Id::MAX).len())
            }
        };
        Some(work_of(stream, count))
    };
    call.streams().map(work).sum()
}

pub(super) fn xreadgroup(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let is_v4 = is_v4(writer.database.cluster());
    let call = ReadArgs::parse(args.from(0), true, is_v4)?;
    call.check_timeout(&writer.reader())?;
    let [name, consumer] = call.group.unwrap_or_default();
    let mut wanted = Vec::new();
    for (key, id) in call.streams() {
        if writer.kind::<Stream>(key)?.and_then(|stream| stream.group(name)).is_none() {
            return Err(missing_group(key, name));
        }
        wanted.push((key, Wanted::parse(id, is_v4)?));
    }
    let (now, level, mut found) = (writer.now, writer.database.cluster().level, Vec::new());
    // Half, so that other consumers that this log entry serves get a share.
    let budget = writer.working_memory_left() / 2 / wanted.len();
    for (key, wanted) in wanted {
        let entries = edit_group(writer, key, name, |stream| {
            let history = History { is_v4, ..stream.history() };
            let (mut group, entries) = stream.group_mut(name)?;
            let (group, call) = (&mut *group, &call);
            let reply = StreamReply { budget, ..StreamReply::default() };
            let mut reading =
                Reading { group, entries, history, call, consumer, now, level, reply };
            if is_v4 {
                reading.group.see_consumer(consumer, now);
            }
            match wanted {
                Wanted::New => {
                    reading.claim_idle();
                    reading.deliver_new();
                    Some(reading.reply.all).filter(|entries| !entries.is_empty())
                }
                Wanted::Own(start) => {
                    reading.redeliver_pending(start);
                    Some(reading.reply.all)
                }
            }
        })?;
        found.extend(entries.map(|entries| (Reply::bulk(key), Reply::Array(entries))));
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::ByKey(found) })
}

/// Estimates the working memory of XREADGROUP if nothing but COUNT limits it.
pub(super) fn group_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let call = ReadArgs::parse(args, true, true).ok()?;
    let [name, consumer] = call.group?;
    let costs = call.streams().filter_map(|(key, id)| {
        let stream = reader.kind::<Stream>(key).ok()??;
        let group = stream.group(name)?;
        let pending = |start, count: usize| cost_from(stream, start, count.min(call.count));
        Some(match Wanted::parse(id, true).ok()? {
            Wanted::New => {
                let new = group.last_id.next().map(|next| cost_from(stream, next, call.count));
                let idle = call.min_idle_ms.map(|_| pending(Id::MIN, group.pending().len()));
                new.into_iter().chain(idle).reduce(usize::saturating_add)?
            }
            Wanted::Own(start) => pending(start, group.consumer(consumer)?.pending().len()),
        })
    });
    costs.reduce(usize::saturating_add)
}

#[derive(Default)]
struct StreamReply {
    all: Vec<Reply>,
    sharer: Sharer,
    spent: usize,
    /// Delivery ends with the entry that exceeds this much working memory.
    budget: usize,
}

impl StreamReply {
    /// Adds an entry. `claim` is its idle time and delivery count, which a read with CLAIM shows.
    fn push(&mut self, entry: &Entry<'_>, claim: Option<[i64; 2]>) {
        let mut reply = entry_reply(entry, &mut self.sharer);
        if let (Reply::Array(parts), Some(claim)) = (&mut reply, claim) {
            parts.extend(claim.map(Reply::Integer));
        }
        self.spent += cost(entry);
        self.all.push(reply);
    }
}

/// A consumer's read of one stream.
struct Reading<'a> {
    group: &'a mut Group,
    entries: &'a Entries,
    history: History,
    call: &'a ReadArgs<'a, 'a>,
    consumer: &'a [u8],
    now: u64,
    level: FeatureLevel,
    reply: StreamReply,
}

impl Reading<'_> {
    fn is_full(&self) -> bool {
        self.reply.all.len() >= self.call.count || self.reply.spent > self.reply.budget
    }

    /// Transfers the pending entries that are idle enough for CLAIM, the longest idle first.
    fn claim_idle(&mut self) {
        let Some(min_idle_ms) = self.call.min_idle_ms else { return };
        let (now, last_id) = (self.now, self.history.last);
        for delivery in self.group.idle(self.entries, last_id, now, min_idle_ms, self.call.count) {
            let Some(entry) = self.entries.find(delivery.id).filter(|_| !self.is_full()) else {
                break;
            };
            self.reply.push(&entry, Some([delivery.idle(now), delivery.count]));
            let consumer = self.group.touch_consumer(self.consumer, now);
            let count = count_again(delivery.count, self.level);
            self.group.deliver(Delivery { consumer, time: now, count, ..delivery });
        }
    }

    /// Delivers entries that are new to the group.
    fn deliver_new(&mut self) {
        let Some(next) = self.group.last_id.next() else { return };
        let (places, now) = (self.entries.places(next, Id::MAX), self.now);
        if places.is_empty() || self.is_full() {
            return;
        }
        let consumer = if self.history.is_v4 && self.call.is_acknowledged {
            self.group.see_consumer(self.consumer, now)
        } else {
            self.group.touch_consumer(self.consumer, now)
        };
        for entry in self.entries.iter_from(places.start) {
            if self.is_full() {
                break;
            }
            let id = entry.id();
            self.group.advance(id, &self.history);
            if !self.call.is_acknowledged {
                self.group.deliver(Delivery { id, consumer, time: now, count: 1 });
            }
            self.reply.push(&entry, self.call.min_idle_ms.map(|_| [0, 0]));
        }
    }

    /// Redelivers the consumer's pending entries from `start` on. Deleted ones have only an ID.
    fn redeliver_pending(&mut self, start: Id) {
        if !self.history.is_v4 {
            self.group.touch_consumer(self.consumer, self.now);
        }
        let own = self.group.consumer(self.consumer).map(|consumer| consumer.pending().clone());
        let own = own.unwrap_or_default();
        for pending in own.iter_from(places(&own, start, Id::MAX).start) {
            if self.is_full() {
                break;
            }
            let id = Id::of(pending.as_bytes());
            let Some(entry) = self.entries.find(id) else {
                self.reply.spent += 4 * PART;
                self.reply.all.push(Reply::Array(vec![id.reply(), Reply::NullArray]));
                continue;
            };
            if let Some(delivery) = self.group.delivery(id) {
                let count = count_again(delivery.count, self.level);
                self.group.deliver(Delivery { time: self.now, count, ..delivery });
            }
            self.reply.push(&entry, None);
        }
    }
}
