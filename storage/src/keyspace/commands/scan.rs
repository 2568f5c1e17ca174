//! Key iteration: KEYS, SCAN and RANDOMKEY, and the shared parts of HSCAN, SSCAN and ZSCAN.
//!
//! Keys are visited in hash order, and a cursor is the top bits of the next hash. Inserts and
//! deletes do not reorder other keys, so a scan returns each key that exists throughout exactly
//! once. Cursors only grow, so every scan ends.

use std::cell::Cell;

use super::elements::Elements;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::{self, COPIED_PART, PART};
use crate::keyspace::primitives::number::{integer, parse_cursor, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX, TOO_MANY_STEPS};
use crate::keyspace::primitives::supervisor::Watchdog;
use crate::keyspace::primitives::{glob, hash};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::members;
use crate::keyspace::values::sequence::{Piece, Sequence};

/// The low hash bits that a cursor omits. Many clients store a cursor in a JavaScript number, which
/// is exact only up to 2^53, and would otherwise skip keys.
const LEFT_OUT_BITS: u32 = hash::BITS - 52;
/// The default COUNT of SCAN.
const COUNT: usize = 10;
/// The cap on COUNT, because SCAN runs on the event loop.
const COUNT_MAX: usize = 1024;
/// The most expired keys that RANDOMKEY skips before it gives up.
const RANDOM_TRIES_MAX: usize = 8 * 1024;
/// The budget of KEYS in glob steps: about ten seconds of CPU. Ordinary patterns take a few steps
/// per key.
const KEYS_STEPS_MAX: u64 = 1 << 32;
/// A SCAN returns early after this many glob steps.
const SCAN_STEPS_MAX: u64 = glob::STEPS_MAX;
/// A small value is returned whole, so its scan is refused beyond this many steps. RANDOMKEY also
/// gives up after this many.
const SMALL_STEPS_MAX: u64 = 8 * SCAN_STEPS_MAX;

pub(super) fn keys(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (steps_left, is_live) = (Cell::new(KEYS_STEPS_MAX), reader.live_filter());
    let watchdog = Watchdog::new(reader.supervisor);
    let matches = |item: &&Item| {
        let mut left = steps_left.get();
        let is_match = is_live(item)
            && reader.shows(item.key())
            && glob::matches_while(args.at(0), item.key(), &mut left, |it| watchdog.tick(it));
        steps_left.set(left);
        is_match
    };
    let items = || reader.store.iter().take_while(|item| watchdog.tick(1 + item.key().len()));
    let found = key_replies(reader, || items().filter(matches))?;
    watchdog.check()?;
    if steps_left.get() == 0 {
        return Err(TOO_MANY_STEPS);
    }
    Ok(found)
}

/// Returns the most work of KEYS, in elements. With so many keys that looking at them would be slow
/// too, it returns `None`. A match may compare each byte of a pattern with each byte of a key.
pub(super) fn keys_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    const KEYS_MAX: usize = 4096;
    const STEPS_PER_ELEMENT: u64 = 32;
    let pattern_bytes = args.first().filter(|_| reader.store.len() <= KEYS_MAX)?.len() as u64;
    let steps_to_show = reader.steps_to_show();
    let steps = reader.store.iter().map(Item::key).try_fold(0_u64, |steps, key| {
        let own = pattern_bytes * (1 + key.len() as u64) + STEPS_PER_ELEMENT;
        steps.checked_add(own)?.checked_add(steps_to_show(key))
    });
    usize::try_from(steps? / STEPS_PER_ELEMENT).ok()
}

/// Returns the keys of some items as an array, if it fits into working memory.
pub(super) fn key_replies<'a, I: Iterator<Item = &'a Item>>(
    reader: &Reader<'_>,
    items: impl Fn() -> I,
) -> Result<Reply, Reply> {
    let cost = |item: &&Item| scratch::copied(item.key().len());
    reader.collect(items, cost, |item| Reply::Bulk(item.key_bytes())).map(Reply::Array)
}

/// Estimates the working memory of SCAN. One call needs little, but a batch has many.
pub(super) fn keys_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let options = ScanOptions::parse(from(args, 1), ScanTarget::Keys, reader.cluster.level).ok()?;
    Some(options.count * (COPIED_PART + usize::from(options.with_types) * PART))
}

/// Estimates the working memory of HSCAN, SSCAN or ZSCAN. A small value is returned whole.
pub(super) fn members_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let elements = reader.elements(at(args, 0))?;
    let count = match ScanOptions::parse(from(args, 2), ScanTarget::Hash, reader.cluster.level) {
        Ok(options) if elements > COUNT_MAX => options.count,
        _ => elements.min(COUNT_MAX),
    };
    Some(count * 3 * PART)
}

/// Starts at a random hash position, and returns the next live key.
pub(super) fn randomkey(reader: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    let start = hash::position(&reader.seed.to_le_bytes());
    // After a mass expiry, or for a user with a tiny share of the keys, it may find no key in time.
    // It then replies null.
    let round = reader.store.iter_from(start).chain(reader.store.iter());
    let mut steps = 0;
    for item in round.take(RANDOM_TRIES_MAX) {
        if item.is_live(reader.expiry_time) && reader.shows_counting(item.key(), &mut steps) {
            return Ok(Reply::Bulk(item.key_bytes()));
        } else if steps > SMALL_STEPS_MAX {
            break;
        }
    }
    Ok(Reply::Null)
}

/// What a scan iterates over. It decides which options are valid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanTarget {
    Keys,
    Hash,
    Set,
    Zset,
}

/// The options of SCAN, HSCAN, SSCAN and ZSCAN.
pub(super) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    pub(super) count: usize,
    type_name: Option<Vec<u8>>,
    /// Upstash's WITHTYPE of SCAN: each key is followed by its type.
    with_types: bool,
    /// NOVALUES of HSCAN, or Valkey's NOSCORES of ZSCAN.
    pub(super) names_only: bool,
}

impl<'a> ScanOptions<'a> {
    pub(super) fn parse(
        mut args: &[&'a [u8]],
        target: ScanTarget,
        level: FeatureLevel,
    ) -> Result<Self, Reply> {
        let mut options = Self {
            pattern: None,
            count: COUNT,
            type_name: None,
            with_types: false,
            names_only: false,
        };
        let is_redis_8_4 = level.follows_redis_8_4();
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            match (upper(name, &mut [0; 16]), target) {
                (b"COUNT", _) => {
                    let count = usize::try_from(integer(value()?)?).map_err(|_| SYNTAX)?;
                    if count == 0 {
                        return Err(SYNTAX);
                    }
                    options.count = count.min(COUNT_MAX);
                }
                (b"MATCH", _) => options.pattern = Some(value()?),
                (b"TYPE", ScanTarget::Keys) => options.type_name = Some(value()?.to_vec()),
                (b"WITHTYPE", ScanTarget::Keys) if level.has_typed_scan() => {
                    options.with_types = true;
                }
                (b"NOVALUES", ScanTarget::Hash) | (b"NOSCORES", ScanTarget::Zset)
                    if is_redis_8_4 =>
                {
                    options.names_only = true;
                }
                (b"NOVALUES", _) if is_redis_8_4 => {
                    return Err(Reply::error("ERR NOVALUES option can only be used in HSCAN"));
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// Returns whether a call has reached its COUNT or its budget of glob steps.
    pub(super) fn is_enough(&self, seen: usize, steps: u64) -> bool {
        seen >= self.count || steps >= SCAN_STEPS_MAX
    }

    fn wants(&self, item: &Item, steps: &mut u64) -> bool {
        let has_type =
            |name: &Vec<u8>| name.eq_ignore_ascii_case(item.value().type_name().as_bytes());
        self.type_name.as_ref().is_none_or(has_type) && self.wants_name(item.key(), steps)
    }

    /// Returns whether a name matches the pattern, and adds the glob steps to `steps`.
    pub(super) fn wants_name(&self, name: &[u8], steps: &mut u64) -> bool {
        self.pattern.is_none_or(|pattern| {
            let mut left = glob::STEPS_MAX;
            let is_match = glob::matches(pattern, name, &mut left);
            *steps += glob::STEPS_MAX - left;
            is_match
        })
    }
}

pub(super) fn scan(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let cursor = cursor(reader, args.at(0))?;
    let options = ScanOptions::parse(args.from(1), ScanTarget::Keys, reader.cluster.level)?;
    let mut found = Elements::new(reader, 0);
    let mut next_cursor = 0;
    let mut last = None;
    let mut steps = 0;
    let is_live = reader.live_filter();
    // SCAN never returns a cursor beyond the last position, so such a cursor ends the scan.
    let is_known = cursor >> (hash::BITS - LEFT_OUT_BITS) == 0;
    let items = is_known.then(|| reader.store.iter_from(cursor << LEFT_OUT_BITS));
    for (seen, item) in items.into_iter().flatten().enumerate() {
        // Keys with the same cursor are returned together, because no cursor can point between
        // them.
        let cursor = item.position >> LEFT_OUT_BITS;
        if options.is_enough(seen, steps) && last != Some(cursor) {
            next_cursor = cursor;
            break;
        }
        last = Some(cursor);
        if is_live(item)
            && reader.shows_counting(item.key(), &mut steps)
            && options.wants(item, &mut steps)
        {
            found.push(&item);
            found.extend(options.with_types.then(|| item.value().type_name()).into_iter());
        }
    }
    Ok(reply(next_cursor, found))
}

/// Visits all members of a small value regardless of the cursor, as Redis does. Returns cursor 0.
pub(super) fn small<M>(
    members: impl Iterator<Item = M>,
    mut visit: impl FnMut(M, &mut u64),
) -> Result<u64, Reply> {
    let mut steps = 0;
    for member in members {
        visit(member, &mut steps);
        if steps > SMALL_STEPS_MAX {
            return Err(TOO_MANY_STEPS);
        }
    }
    Ok(0)
}

/// Parses a cursor. Below feature level 4 a negative one wraps around, as in Redis 7.0.
pub(super) fn cursor(reader: &Reader<'_>, text: &[u8]) -> Result<u64, Reply> {
    let cursor = if !reader.cluster.level.follows_redis_8_4() {
        parse_cursor(text)
    } else if text.trim_ascii_start().is_empty() || parse_i64(text).is_some_and(i64::is_negative) {
        None
    } else {
        parse_cursor(text.trim_ascii_start())
    };
    cursor.ok_or(Reply::error("ERR invalid cursor"))
}

/// Returns the reply of SCAN and its relatives.
pub(super) fn reply(next_cursor: u64, found: Elements<Reply>) -> Reply {
    let cursor = Reply::bulk(itoa::Buffer::new().format(next_cursor));
    Reply::Array(vec![cursor, found.finish(Reply::Array)])
}

/// Runs one step of HSCAN, SSCAN or ZSCAN on a value in hash order, and returns the next cursor.
/// `visit` counts glob steps. Entries with equal hashes stay together, because a cursor cannot
/// point between them.
pub(super) fn large<'a>(
    entries: &'a Sequence,
    cursor: u64,
    options: &ScanOptions<'_>,
    mut visit: impl FnMut(Piece<'a>, &mut u64),
) -> u64 {
    // This cursor was never returned, so the scan ends.
    let Ok(cursor) = u32::try_from(cursor) else { return 0 };
    let start = members::count_below(entries, cursor);
    let (mut steps, mut last) = (0, None);
    for (seen, entry) in entries.iter_from(start).enumerate() {
        let head = members::hash_of(entry.as_bytes());
        if options.is_enough(seen, steps) && last != Some(head) {
            return u64::from(head);
        }
        last = Some(head);
        visit(entry, &mut steps);
    }
    0
}
