//! Optimistic locking: the internal commands behind WATCH and EXEC.
//!
//! A key's WATCH version is the index of its last write plus its deadline, or empty if the key is
//! missing. `watch.see` reads versions, and `watch.guard` skips the rest of its log entry if one
//! differs.
//!
//! From feature level 7, `watch.start` adds a position in the log of
//! [touches](crate::keyspace::db::touches), so that the guard notices a change that was undone.
//!
//! ```text
//! token = version | touches so far u64 | 1 u8          its length is odd, unlike a version's
//! ```

use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::touches::Touch;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::hash;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::values::hash::Hash;

/// The commands that only the RESP frontend calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::read(134, "watch.see", -2, see_command).with(&[F::INTERNAL]).needs(Needs::Login),
    Spec::write(135, "watch.guard", -3, guard_command)
        .internal(Needs::Login)
        .dry_run_if(ANY)
        .extra_work(guard_work)
        .guards_entry(),
    Spec::read(152, "watch.start", -2, start_command).internal(Needs::Login),
];

/// Returns a key's WATCH version, with a relative deadline moved by `shift_ms`.
fn watch_version(reader: &Reader<'_>, key: &[u8], shift_ms: i64) -> Vec<u8> {
    let Some(item) = reader.get(key) else { return Vec::new() };
    let deadline = item.stored_deadline().map_or(0, |deadline| deadline.shifted(shift_ms).ms());
    // Keys in two databases can have the same version, so SWAPDB counts as a write to all.
    let version = item.version().max(reader.cluster.swapped_at[usize::from(reader.db.get())]);
    let mut bytes = [version.to_le_bytes(), deadline.to_le_bytes()].concat();
    // The removal of expired fields changes the version, but it can lag behind their expiry.
    let hash = item.value().as_kind::<Hash>();
    if let expired @ 1.. = hash.map_or(0, |hash| hash.count_expired(reader.expiry_time)) {
        bytes.extend((expired as u64).to_le_bytes());
    }
    bytes
}

/// Returns a key's WATCH version without the clock offset, so that a clock step leaves it equal.
fn steady_version(reader: &Reader<'_>, key: &[u8]) -> Vec<u8> {
    watch_version(reader, key, reader.cluster.clock_offset_ms.saturating_neg())
}

pub(crate) fn token(reader: &Reader<'_>, key: &[u8]) -> Vec<u8> {
    [&steady_version(reader, key)[..], &reader.cluster.touches.count().to_le_bytes(), &[1]].concat()
}

/// Returns the parts of a token, or `None` for a plain version.
fn split_token(token: &[u8]) -> Option<(&[u8], u64)> {
    let (version, count) = token.strip_suffix(&[1])?.split_last_chunk()?;
    version.len().is_multiple_of(2).then(|| (version, u64::from_le_bytes(*count)))
}

/// Returns whether no key has changed since its token or version was read. From level 11, returns
/// false if the log of touches cannot tell.
pub(crate) fn is_unchanged(reader: &Reader<'_>, seen: &[[&[u8]; 2]]) -> bool {
    let (mut watched, touches) = (Vec::new(), &reader.cluster.touches);
    let fails_in_doubt = reader.cluster.level.fails_watch_in_doubt();
    for &[key, token] in seen {
        match split_token(token) {
            Some((_, count)) if fails_in_doubt && !touches.is_complete_since(count) => {
                return false;
            }
            Some((version, count)) if steady_version(reader, key) == version => {
                watched.push((Touch::of_key(reader.db, hash::position(key)), count));
                watched.push((Touch::of_unlisted_keys(reader.db), count));
                if !version.is_empty() || was_swapped_out(reader, key) {
                    watched.push((Touch::of_database(reader.db), count));
                }
            }
            None if watch_version(reader, key, 0) == token => {}
            _ => return false,
        }
    }
    watched.sort_unstable();
    watched.dedup_by_key(|(touch, _)| *touch);
    let Some(oldest) = watched.iter().map(|(_, count)| *count).min() else { return true };
    !touches.since(oldest).any(|(number, touch)| {
        let found = watched.binary_search_by_key(&touch, |(touch, _)| *touch);
        found.is_ok_and(|at| watched[at].1 <= number)
    })
}

/// Returns whether the last SWAPDB of the selected database has taken this key out of it.
fn was_swapped_out(reader: &Reader<'_>, key: &[u8]) -> bool {
    let swapped_at = &reader.cluster.swapped_at;
    let index = swapped_at[usize::from(reader.db.get())];
    let mut others = reader.tables.iter().zip(swapped_at).filter(|(_, at)| **at == index);
    index > 0
        && others
            .any(|((db, _), _)| reader.select(db).get(key).is_some_and(|it| it.version() < index))
}

fn see_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let keys = args.from(0).iter();
    Ok(Reply::Array(keys.map(|key| Reply::bulk(watch_version(reader, key, 0))).collect()))
}

fn start_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(Reply::Array(args.from(0).iter().map(|key| Reply::bulk(token(reader, key))).collect()))
}

fn guard_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (reader, (seen, _)) = (writer.reader(), args.from(0).as_chunks());
    // Below level 7 a token must fail, as in older releases, which compare it as a plain version.
    let is_understood = reader.cluster.level.has_touch_log()
        || seen.iter().all(|[_, token]| split_token(token).is_none());
    let is_same = is_understood && is_unchanged(&reader, seen);
    Ok(if is_same { Reply::Ok } else { Reply::Null })
}

/// Estimates the work of scanning the log of touches. The first key has the oldest token.
fn guard_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    const TOUCHES_PER_ELEMENT: usize = 16;
    Some(reader.cluster.touches.len_since(split_token(args.get(1)?)?.1) / TOUCHES_PER_ELEMENT)
}
