//! Tree listing for the console: one page of the keys and folders directly under a prefix.
//!
//! A folder stands for the keys that are equal up to the first separator after the prefix. The
//! [ordered index](crate::keyspace::db::ordered) counts an unfiltered folder in O(log n); like
//! DBSIZE, that count includes expired keys that are not removed yet. The index has no types, so
//! for a rare type the listing scans the store, which costs less than looking up every key.

use std::collections::BTreeMap;

use crate::keyspace::db::item::Item;
use crate::keyspace::db::ordered::OrderedKeys;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::{glob, number};
use crate::keyspace::users::selector::{literal_prefix, matches};

const PAGE_ENTRIES: usize = 100;
/// A page ends after the entry with which its names reach this size.
const PAGE_BYTES: usize = 256 << 10;
/// The count of a folder stops here if each of its keys has to be checked.
const FILTERED_COUNT_MAX: usize = 100;
/// A walk of the index looks up at most this many keys, and one in `WALK_SHARE` of all.
const WALK_KEYS: usize = 4 * PAGE_ENTRIES;
const WALK_SHARE: usize = 64;
/// The matching steps that each byte of a checked key adds to the listing's budget.
const STEPS_PER_BYTE: u64 = 32;
const MARKER: &[u8] = b"tree";

/// The grouping and the filters of a tree listing.
#[derive(Clone, Debug, Default)]
pub struct TreeOptions<'a> {
    /// Each of these bytes ends a folder's name. Without any, the listing is flat.
    pub separators: &'a [u8],
    /// The type of the keys, as TYPE names it; empty for all.
    pub type_name: &'a [u8],
    /// A glob pattern for the keys; empty for all.
    pub pattern: &'a [u8],
    /// ACL key patterns, of which a key must match one.
    pub permitted: Vec<&'a [u8]>,
}

impl<'a> TreeOptions<'a> {
    /// Encodes the options as `tree`, followed by each string with a 64-bit length.
    pub(crate) fn to_arg(&self) -> Vec<u8> {
        let mut arg = MARKER.to_vec();
        for part in [self.separators, self.type_name, self.pattern].iter().chain(&self.permitted) {
            arg.extend((part.len() as u64).to_le_bytes());
            arg.extend_from_slice(part);
        }
        arg
    }

    pub(super) fn from_arg(arg: &'a [u8]) -> Option<Self> {
        let mut rest = arg.strip_prefix(MARKER)?;
        let mut parts = std::iter::from_fn(|| {
            let (length, tail) = rest.split_first_chunk::<8>()?;
            let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
            let (part, tail) = tail.split_at_checked(length)?;
            rest = tail;
            Some(part)
        });
        let (separators, type_name, pattern) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Self { separators, type_name, pattern, permitted: parts.collect() })
    }

    fn admits_type(&self, item: &Item) -> bool {
        self.type_name.is_empty() || item.value().type_name().as_bytes() == self.type_name
    }

    /// Returns whether every key with this prefix passes the filters.
    fn admits_all(&self, prefix: &[u8]) -> bool {
        let covers = |pattern: &&[u8]| {
            let literal = literal_prefix(pattern);
            &pattern[literal.len()..] == b"*" && prefix.starts_with(literal)
        };
        self.type_name.is_empty() && self.pattern.is_empty() && self.permitted.iter().any(covers)
    }
}

/// One key and the number of all keys, by the name of their folder or key. One more entry than
/// fits tells where the next page starts.
type Entries<'a> = BTreeMap<&'a [u8], (&'a Item, usize)>;

struct TreeListing<'a> {
    reader: Reader<'a>,
    prefix: &'a [u8],
    start: &'a [u8],
    options: &'a TreeOptions<'a>,
    /// The remaining matching steps. Once zero, they stay zero.
    steps: u64,
    /// The stars in the pattern, for which the matcher counts no steps.
    stars: u64,
}

/// Returns the page from `start` on, as [`list_tree`](crate::keyspace::http::list_tree) describes.
///
/// `ranges` are disjoint prefixes, in order, that cover the permitted keys under `prefix`.
pub(super) fn list(
    reader: &Reader<'_>,
    prefix: &[u8],
    start: &[u8],
    ranges: &[&[u8]],
    options: &TreeOptions<'_>,
) -> Result<Reply, Reply> {
    let stars = options.pattern.iter().map(|byte| u64::from(*byte == b'*')).sum();
    let mut listing =
        TreeListing { reader: *reader, prefix, start, options, steps: glob::STEPS_MAX, stars };
    let index = reader.tables.get(reader.db).ordered_keys();
    let walked = index.and_then(|index| listing.walk(index, ranges));
    let entries = walked.unwrap_or_else(|| listing.scan());
    if listing.steps == 0 {
        return Err(Reply::error("ERR the pattern takes too long to match; use a simpler one"));
    }
    let (mut page, mut bytes) = (vec![Reply::Null], 0);
    for (position, (name, (item, count))) in entries.into_iter().enumerate() {
        if position == PAGE_ENTRIES || bytes >= PAGE_BYTES {
            page[0] = Reply::bulk(name);
            break;
        }
        let (name, detail) = match count {
            1 => (item.key(), Reply::bulk(item.value().type_name())),
            FILTERED_COUNT_MAX.. if !options.admits_all(name) => {
                (name, Reply::Array(vec![number::reply(FILTERED_COUNT_MAX)]))
            }
            _ => (name, number::reply(count)),
        };
        bytes += name.len();
        page.push(Reply::Array(vec![Reply::bulk(name), detail]));
    }
    Ok(Reply::Array(page))
}

impl<'a> TreeListing<'a> {
    /// Returns the folder of a key that has the prefix.
    fn folder(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let mut rest = key.iter().skip(self.prefix.len());
        let at = rest.position(|byte| self.options.separators.contains(byte))?;
        key.get(..=self.prefix.len() + at)
    }

    fn admits_name(&mut self, key: &[u8]) -> bool {
        let TreeOptions { pattern, permitted, .. } = self.options;
        if self.steps == 0 {
            return false;
        }
        let allowance = STEPS_PER_BYTE * (key.len() as u64 + 1);
        self.steps = self.steps.saturating_add(allowance).saturating_sub(self.stars);
        (pattern.is_empty() || glob::matches(pattern, key, &mut self.steps))
            && permitted.iter().any(|pattern| matches(pattern, key))
    }

    /// Reads the page from the index. Returns `None` if a scan is cheaper.
    fn walk(&mut self, index: &'a OrderedKeys, ranges: &[&[u8]]) -> Option<Entries<'a>> {
        let (mut entries, options) = (Entries::new(), self.options);
        let mut lookups_left = WALK_KEYS + self.reader.store.len() / WALK_SHARE;
        for range in ranges {
            let ranks = index.ranks(range, self.start);
            let mut keys = index.slice(ranks.clone());
            while let Some(key) = keys.find(|key| self.admits_name(key)) {
                lookups_left = lookups_left.checked_sub(1)?;
                let Some(item) = self.reader.get(key).filter(|it| options.admits_type(it)) else {
                    continue;
                };
                let folder = self.folder(key);
                let (_, count) = entries.entry(folder.unwrap_or(key)).or_insert((item, 0));
                // A folder can span several ranges.
                if let Some(part) = folder.map(|folder| folder.max(*range))
                    && (*count >= FILTERED_COUNT_MAX || options.admits_all(part))
                {
                    let skipped = index.ranks(part, key);
                    *count += skipped.len();
                    keys = index.slice(skipped.end..ranks.end);
                } else {
                    *count += 1;
                }
                if entries.len() > PAGE_ENTRIES {
                    return Some(entries);
                }
            }
        }
        Some(entries)
    }

    /// Reads the page from all keys, in memory for one page.
    fn scan(&mut self) -> Entries<'a> {
        let (mut entries, is_live) = (Entries::new(), self.reader.live_filter());
        // The start of the next page, as far as it is known.
        let mut end: Option<&[u8]> = None;
        let options = self.options;
        for item in self.reader.store.iter().filter(|item| options.admits_type(item)) {
            let key = item.key();
            let is_in_range = key.starts_with(self.prefix)
                && key >= self.start
                && end.is_none_or(|end| key < end);
            if !(is_in_range && self.admits_name(key) && is_live(item)) {
                continue;
            }
            entries.entry(self.folder(key).unwrap_or(key)).or_insert((item, 0)).1 += 1;
            if entries.len() > PAGE_ENTRIES + 1 {
                entries.pop_last();
                end = entries.last_key_value().map(|(name, _)| *name);
            }
        }
        entries
    }
}
