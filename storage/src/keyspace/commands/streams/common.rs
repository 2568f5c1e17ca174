//! Shared parts of the stream commands: group errors, entry replies and their memory estimates.

use std::ops::Range;

use crate::keyspace::commands::elements::Element;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::reply::{Reply, until_nul};
use crate::keyspace::spec::args::upper;
use crate::keyspace::spec::work::BYTES_PER_ELEMENT;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::entries::Entry;
use crate::keyspace::values::stream::id::{self, Id};
use crate::keyspace::values::stream::trim::References;

/// Returns whether streams behave as in Redis 8.4, and not as in 7.0.
pub(super) fn is_v4(cluster: &ClusterState) -> bool {
    cluster.level.follows_redis_8_4()
}

/// Returns a delivery count after one more delivery. From level 6 on it stays at the maximum, which
/// XNACK FATAL sets.
pub(super) fn count_again(count: i64, level: FeatureLevel) -> i64 {
    if level.follows_redis_8_8() { count.saturating_add(1) } else { count.wrapping_add(1) }
}

/// Returns whether an import replays the command. Its source has run it already, so the command
/// must reproduce that server's state.
pub(super) fn is_replay(writer: &Writer<'_>) -> bool {
    writer.expiry_time < writer.now
}

/// Parses KEEPREF, DELREF or ACKED.
pub(super) fn references(word: &[u8]) -> Option<References> {
    match upper(word, &mut [0; 16]) {
        b"KEEPREF" => Some(References::Keep),
        b"DELREF" => Some(References::Delete),
        b"ACKED" => Some(References::Acknowledged),
        _ => None,
    }
}

/// Returns an error that quotes two names.
fn quoting(parts: [&str; 3], names: [&[u8]; 2]) -> Reply {
    let names = names.map(until_nul);
    let [first, second, third] = parts.map(str::as_bytes);
    Reply::Error([first, names[0], second, names[1], third].concat().into())
}

/// Returns the error for a missing key or group.
pub(super) fn no_group(key: &[u8], group: &[u8], after: &str) -> Reply {
    let after = format!("'{after}");
    quoting(["NOGROUP No such key '", "' or consumer group '", &after], [key, group])
}

/// Returns the error for a missing group of an existing key.
pub(super) fn no_such_group(key: &[u8], group: &[u8]) -> Reply {
    quoting(["NOGROUP No such consumer group '", "' for key name '", "'"], [group, key])
}

/// Changes the metadata of an existing stream. WATCH does not see this as a modification.
pub(super) fn edit_metadata<R>(
    writer: &mut Writer<'_>,
    key: &[u8],
    change: impl FnOnce(&mut Stream) -> R,
) -> Result<R, Reply> {
    writer.edit(key, |stream: &mut Stream| (change(stream), false))
}

/// As [`edit_metadata`], and publishes `xgroup-createconsumer` if the group gains a consumer.
pub(super) fn edit_group<R>(
    writer: &mut Writer<'_>,
    key: &[u8],
    group: &[u8],
    change: impl FnOnce(&mut Stream) -> R,
) -> Result<R, Reply> {
    let consumers =
        |writer: &Writer<'_>| Some(writer.kind::<Stream>(key).ok()??.group(group)?.consumers_len());
    let before = writer.notifies(EventClasses::STREAM).then(|| consumers(writer));
    let result = edit_metadata(writer, key, change)?;
    if before.is_some_and(|before| consumers(writer) > before) {
        writer.notify(EventClasses::STREAM, "xgroup-createconsumer", key);
    }
    Ok(result)
}

/// Parses entry IDs. One invalid ID fails them all.
pub(super) fn ids(args: &[&[u8]]) -> Result<Vec<Id>, Reply> {
    args.iter().map(|text| id::parse(text, 0)).collect()
}

/// Returns the reply for an entry: its ID, then its fields and values.
pub(super) fn entry_reply(entry: &Entry<'_>, sharer: &mut Sharer) -> Reply {
    entry.share(sharer)
}

/// Returns the working memory that delivering an entry takes: its reply and its pending record.
pub(super) fn cost(entry: &Entry<'_>) -> usize {
    (6 + entry.texts().count()) * PART
}

/// Estimates that for `count` entries, from a sample that starts at `start`.
pub(super) fn cost_from(stream: &Stream, start: Id, count: usize) -> usize {
    let places = stream.places(start, Id::MAX);
    let count = count.min(places.len());
    let sample = count.min(8);
    let sum: usize = stream.iter(places).take(sample).map(|entry| cost(&entry)).sum();
    sum / sample.max(1) * count
}

/// Returns the work of reading `count` entries. In a stream of long entries, each counts several
/// times.
pub(super) fn work_of(stream: &Stream, count: usize) -> usize {
    count * (stream.footprint() / stream.len().max(1) / BYTES_PER_ELEMENT).max(1)
}

/// Refuses a read of entries that do not fit into working memory. [`cost_from`] is too low if later
/// entries have more fields than its sample.
pub(super) fn check_entries<'a>(
    reader: &Reader<'_>,
    ranges: impl Iterator<Item = (&'a Stream, Range<usize>)> + Clone,
) -> Result<(), Reply> {
    // A field takes at least one byte of its stream.
    let stored =
        ranges.clone().map(|(stream, _)| stream.footprint()).fold(0, usize::saturating_add);
    if stored.saturating_mul(PART) <= reader.memory_left {
        return Ok(());
    }
    let mut entries = ranges.flat_map(|(stream, places)| stream.iter(places));
    let add = |sum: usize, entry: Entry<'_>| {
        let sum = sum + cost(&entry);
        reader.check_memory(sum).map(|()| sum)
    };
    entries.try_fold(0, add).map(drop)
}
