//! XINFO: reports on a stream, its consumer groups and their consumers.

use super::common::{check_entries, cost_from, work_of};
use super::common::{entry_reply, is_v4, no_such_group};
use super::pending::LISTED;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{NO_SUCH_KEY, Reply};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::args::at;
use crate::keyspace::spec::args::upper;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::container;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::group::{Consumer, Delivery, Group, NEVER_ACTIVE};
use crate::keyspace::values::stream::history::History;
use crate::keyspace::values::stream::id::Id;
use crate::keyspace::values::stream::trim::NODE_ENTRIES;

/// The subcommands of XINFO.
pub(super) const XINFO: &[Spec] = &Family::new("stream", &[F::CAT_STREAM]).of([
    Spec::session("xinfo|consumers", 4)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .key_flags(&["RO access"])
        .since("5.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("xinfo|groups", 3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .key_flags(&["RO access"])
        .since("5.0.0"),
    Spec::session("xinfo|help", 2).with(&[F::LOADING, F::STALE]).since("5.0.0"),
    Spec::session("xinfo|stream", -3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .key_flags(&["RO access"])
        .since("5.0.0"),
]);

/// The default COUNT of FULL, for entries and for each list of pending entries.
const COUNT: usize = 10;
/// The working memory of the description of a group or a consumer.
const DESCRIBED: usize = 18 * PART;

pub(super) fn xinfo(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let spec = container::subcommand("xinfo", XINFO, args.from(0))?;
    let (key, name) = (args.at(1), args.at(2));
    let stream = reader.kind::<Stream>(key)?.ok_or(NO_SUCH_KEY)?;
    let is_v4 = is_v4(reader.cluster);
    let history = History { is_v4, ..stream.history() };
    Ok(match spec.short_name() {
        "consumers" => {
            let group = stream.group(name).ok_or_else(|| no_such_group(key, name))?;
            let shown = group.consumers().map(|one| consumer_info(one, reader.clock, is_v4));
            Reply::Array(shown.collect())
        }
        "groups" => {
            let shown = stream.groups().iter().map(|(name, group)| {
                map([
                    ("name", Reply::Bulk(name.clone())),
                    ("consumers", number::reply(group.consumers_len())),
                    ("pending", number::reply(group.pending().len())),
                    ("last-delivered-id", group.last_id.reply()),
                    ("entries-read", number_or_null(group.entries_read)),
                    ("lag", number_or_null(history.lag(group.entries_read, group.last_id))),
                ])
            });
            Reply::Array(shown.collect())
        }
        _ => match args.from(2) {
            [] => outline(reader, stream),
            _ => {
                let count = full_count(args.from(0))?;
                let places = stream.places(Id::MIN, Id::MAX);
                check_entries(reader, [(stream, 0..count.min(places.len()))].into_iter())?;
                in_full(reader, stream, &history, count)
            }
        },
    })
}

/// Parses `STREAM key FULL [COUNT count]`, and returns the count.
fn full_count(args: &[&[u8]]) -> Result<usize, Reply> {
    match args {
        [_, _, full] if full.eq_ignore_ascii_case(b"full") => Ok(COUNT),
        [_, _, full, word, count]
            if full.eq_ignore_ascii_case(b"full") && word.eq_ignore_ascii_case(b"count") =>
        {
            Ok(match integer(count)? {
                ..0 => COUNT,
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(usize::MAX),
            })
        }
        _ => Err(Reply::unknown_subcommand_or_arity("xinfo", at(args, 0))),
    }
}

/// Returns the most parts that the reply has. For FULL, that is an estimate.
pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    const PARTS_EACH: usize = DESCRIBED / PART;
    let stream = reader.kind::<Stream>(args.get(1)?).ok()??;
    match upper(at(args, 0), &mut [0; 16]) {
        b"CONSUMERS" => Some(stream.group(args.get(2)?)?.consumers_len() * PARTS_EACH),
        b"GROUPS" => Some(stream.groups().len() * PARTS_EACH),
        _ if args.len() > 2 => {
            let entries = full_count(args).ok()?.min(stream.len());
            Some(cost(reader, args)? / PART + work_of(stream, entries))
        }
        _ => {
            let all = 0..stream.len();
            let ends = [stream.iter(all.clone()).next(), stream.iter_back(all).next()];
            // A field takes at least one byte of its entry, for its name and its value.
            Some(ends.iter().flatten().map(|entry| 2 * entry.stored_bytes()).sum())
        }
    }
}

/// Estimates the working memory of XINFO.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let stream = reader.kind::<Stream>(args.get(1)?).ok()??;
    if at(args, 0).eq_ignore_ascii_case(b"consumers") {
        return Some(stream.group(args.get(2)?)?.consumers_len() * DESCRIBED);
    }
    if args.len() == 2 {
        return Some(stream.groups().len() * DESCRIBED + cost_from(stream, Id::MIN, 2));
    }
    let count = full_count(args).ok()?;
    let of_group = |group: &Group| {
        let (pending, consumers) = (group.pending().len(), group.consumers_len());
        let listed = pending.min(count) + pending.min(count.saturating_mul(consumers));
        (1 + consumers) * DESCRIBED + listed * LISTED
    };
    Some(cost_from(stream, Id::MIN, count) + stream.groups().values().map(of_group).sum::<usize>())
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::Bulk(name.into()), value)).collect())
}

fn number_or_null(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

fn consumer_info(consumer: &Consumer, now: u64, is_v4: bool) -> Reply {
    let inactive = match consumer.active {
        NEVER_ACTIVE => Reply::Integer(-1),
        active => number::reply(now.saturating_sub(active)),
    };
    let fields = [
        ("name", Reply::Bulk(consumer.name.clone())),
        ("pending", number::reply(consumer.pending().len())),
        ("idle", number::reply(now.saturating_sub(consumer.seen))),
    ];
    map(fields.into_iter().chain(is_v4.then_some(("inactive", inactive))))
}

/// Returns the fields that both forms of the reply share. There is no radix tree, so its figures
/// are those that Redis would have with full nodes.
fn head(reader: &Reader<'_>, stream: &Stream) -> Vec<(&'static str, Reply)> {
    let History { added, left, first, last, max_deleted, .. } = stream.history();
    let nodes = left.div_ceil(NODE_ENTRIES as u64);
    let mut fields = vec![
        ("length", number::reply(left)),
        ("radix-tree-keys", number::reply(nodes)),
        ("radix-tree-nodes", number::reply(nodes + 1)),
        ("last-generated-id", last.reply()),
        ("max-deleted-entry-id", max_deleted.reply()),
        // Redis reports it as a signed number.
        ("entries-added", Reply::Integer(added as i64)),
        ("recorded-first-entry-id", first.reply()),
    ];
    if reader.cluster.level.follows_redis_8_8() {
        let producers = stream.producers().cloned().unwrap_or_default();
        let [tracked_producers, tracked_messages] = producers.tracked(reader.clock);
        fields.extend([
            ("idmp-duration", number::reply(producers.window().duration_s)),
            ("idmp-maxsize", number::reply(producers.window().size)),
            ("pids-tracked", number::reply(tracked_producers)),
            ("iids-tracked", number::reply(tracked_messages)),
            ("iids-added", number::reply(producers.added)),
            ("iids-duplicates", number::reply(producers.duplicates)),
        ]);
    }
    fields
}

fn outline(reader: &Reader<'_>, stream: &Stream) -> Reply {
    let (all, mut sharer) = (stream.places(Id::MIN, Id::MAX), Sharer::default());
    let first = stream.iter(all.clone()).next().map(|entry| entry_reply(&entry, &mut sharer));
    let last = stream.iter_back(all).next().map(|entry| entry_reply(&entry, &mut sharer));
    map(head(reader, stream).into_iter().chain([
        ("groups", number::reply(stream.groups().len())),
        ("first-entry", first.unwrap_or(Reply::Null)),
        ("last-entry", last.unwrap_or(Reply::Null)),
    ]))
}

fn in_full(reader: &Reader<'_>, stream: &Stream, history: &History, count: usize) -> Reply {
    let (all, mut sharer) = (stream.places(Id::MIN, Id::MAX), Sharer::default());
    let entries =
        stream.iter(all).take(count).map(|entry| entry_reply(&entry, &mut sharer)).collect();
    let groups = stream.groups().iter().map(|(name, group)| {
        let mut fields = vec![
            ("name", Reply::Bulk(name.clone())),
            ("last-delivered-id", group.last_id.reply()),
            ("entries-read", number_or_null(group.entries_read)),
            ("lag", number_or_null(history.lag(group.entries_read, group.last_id))),
            ("pel-count", number::reply(group.pending().len())),
        ];
        if reader.cluster.level.follows_redis_8_8() {
            fields.push(("nacked-count", number::reply(group.released_len())));
        }
        fields.push(("pending", pending(group, count)));
        fields.push(("consumers", Reply::Array(consumers(group, count, history.is_v4))));
        map(fields)
    });
    let groups = groups.collect();
    map(head(reader, stream)
        .into_iter()
        .chain([("entries", Reply::Array(entries)), ("groups", Reply::Array(groups))]))
}

fn pending(group: &Group, count: usize) -> Reply {
    let shown = group.pending().iter().take(count).map(|piece| {
        let delivery = Delivery::of(piece.as_bytes());
        let consumer = group.numbered(delivery.consumer).map(|consumer| consumer.name.clone());
        Reply::Array(vec![
            delivery.id.reply(),
            Reply::Bulk(consumer.unwrap_or_default()),
            number::reply(delivery.time),
            Reply::Integer(delivery.count),
        ])
    });
    Reply::Array(shown.collect())
}

fn consumers(group: &Group, count: usize, is_v4: bool) -> Vec<Reply> {
    let of_one = |consumer: &Consumer| {
        let ids = consumer.pending().iter().take(count);
        let deliveries = ids.filter_map(|piece| group.delivery(Id::of(piece.as_bytes())));
        let shown = deliveries.map(|delivery| {
            Reply::Array(vec![
                delivery.id.reply(),
                number::reply(delivery.time),
                Reply::Integer(delivery.count),
            ])
        });
        let mut fields = vec![
            ("name", Reply::Bulk(consumer.name.clone())),
            ("seen-time", number::reply(consumer.seen)),
        ];
        if is_v4 {
            fields.push(("active-time", Reply::Integer(consumer.active.cast_signed())));
        }
        fields.push(("pel-count", number::reply(consumer.pending().len())));
        fields.push(("pending", Reply::Array(shown.collect())));
        map(fields)
    };
    group.consumers().map(of_one).collect()
}
