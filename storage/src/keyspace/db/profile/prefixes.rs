//! Sums of keys by prefix, in bounded memory.
//!
//! A prefix consists of *segments*: names that each end with a separator. It stops before an ID.
//! Most IDs are recognised by their digits. The others, such as user names, are recognised in the
//! sums: there are many of them at one place, and each has a small share.

use std::collections::BTreeMap;
use std::iter::{Sum, successors};
use std::ops::AddAssign;

use super::report::Usage;

const PREFIX_BYTES_MAX: usize = 128;
const SEGMENTS_MAX: usize = 4;
/// A prefix has more segments than this only if they tell groups of keys apart.
const SEGMENTS_PREFERRED: usize = 2;
/// When there are more sums, the smaller ones are added to those of shorter prefixes.
const SUMS_MAX: usize = 2048;
/// If more different segments follow a prefix, those with a small share are taken for IDs.
const NAMES_MAX: u64 = 32;
/// The same for first segments, which are rarely IDs.
const FIRST_NAMES_MAX: u64 = 500;

/// The sum of some keys. The outliers are kept apart, because they must not be extrapolated.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) ordinary: Usage,
    pub(super) outliers: Usage,
}

impl Tally {
    pub(super) fn of_key(bytes: u64, is_outlier: bool) -> Self {
        let (key, none) = (Usage { keys: 1, bytes }, Usage::default());
        let (ordinary, outliers) = if is_outlier { (none, key) } else { (key, none) };
        Self { ordinary, outliers }
    }

    pub(super) fn measured(self) -> Usage {
        let Self { ordinary, outliers } = self;
        Usage { keys: ordinary.keys + outliers.keys, bytes: ordinary.bytes + outliers.bytes }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.ordinary.keys += other.ordinary.keys;
        self.ordinary.bytes += other.ordinary.bytes;
        self.outliers.keys += other.outliers.keys;
        self.outliers.bytes += other.outliers.bytes;
    }
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        let mut sum = Self::default();
        tallies.for_each(|tally| sum += tally);
        sum
    }
}

type Group<'a> = (&'a [u8], Tally);

/// The sums of keys by their longest prefix.
#[derive(Debug, Default)]
pub(super) struct Prefixes(BTreeMap<Box<[u8]>, Tally>);

impl Prefixes {
    pub(super) fn add(&mut self, key: &[u8], tally: Tally) {
        let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let length = segment_ends(key).last().or_else(|| words_before_id(key)).unwrap_or(0);
        self.add_to(&key[..length], tally);
        if self.0.len() > SUMS_MAX {
            self.shrink();
        }
    }

    fn add_to(&mut self, prefix: &[u8], tally: Tally) {
        match self.0.get_mut(prefix) {
            Some(sum) => *sum += tally,
            None => drop(self.0.insert(prefix.into(), tally)),
        }
    }

    /// Shortens the prefixes with the fewest bytes, until at most half of the capacity is in use.
    fn shrink(&mut self) {
        while self.0.len() > SUMS_MAX / 2 {
            let mut sums = Vec::from_iter(std::mem::take(&mut self.0));
            let small = sums.len() - SUMS_MAX / 8;
            sums.select_nth_unstable_by_key(small, |(_, tally)| tally.measured().bytes);
            self.0.extend(sums.drain(small..));
            for (prefix, tally) in sums {
                let parent = segment_ends(&prefix).filter(|end| *end < prefix.len()).last();
                self.add_to(&prefix[..parent.unwrap_or(0)], tally);
            }
        }
    }

    /// Returns the prefixes to show. Each key counts toward exactly one.
    pub(super) fn groups(&self) -> Vec<Group<'_>> {
        let sums: Vec<_> = self.0.iter().map(|(prefix, tally)| (&**prefix, *tally)).collect();
        let mut groups = Vec::new();
        divide(b"", 0, &sums, &mut groups);
        groups
    }
}

/// Divides the sorted sums below a prefix of `depth` segments into groups.
fn divide<'a>(prefix: &'a [u8], depth: usize, sums: &[Group<'a>], groups: &mut Vec<Group<'a>>) {
    let total = |sums: &[Group<'_>]| sums.iter().map(|(_, tally)| *tally).sum::<Tally>();
    let child = |name: &'a [u8]| &name[..segment_end(name, prefix.len()).unwrap_or(name.len())];
    let children: Vec<_> = sums.chunk_by(|one, next| child(one.0) == child(next.0)).collect();
    let names_max = if depth == 0 { FIRST_NAMES_MAX } else { NAMES_MAX };
    let all = total(sums).measured();
    // The prefix's own sum includes the children that `shrink` has removed.
    let own_keys = sums.first().filter(|it| it.0 == prefix).map_or(0, |it| it.1.measured().keys);
    let has_many = children.len() as u64 > NAMES_MAX || own_keys > all.keys / NAMES_MAX;
    let (first, mut own) = (groups.len(), Tally::default());
    for sums in children {
        let (name, tally) = (child(sums[0].0), total(sums));
        let Usage { keys, bytes } = tally.measured();
        let is_minor = has_many && bytes < all.bytes / names_max && keys <= all.keys / names_max;
        // A digit that nearly all keys share is a version, as in Django's `site:1:`.
        let is_number =
            matches!(name[prefix.len()..], [b'0'..=b'9', _]) && keys < all.keys * 9 / 10;
        if name == prefix || is_minor || is_number || (depth > 0 && keys == 1) {
            own += tally;
        } else {
            divide(name, depth + 1, sums, groups);
        }
    }
    if own.measured().keys > 0 {
        groups.push((prefix, own));
    } else if depth >= SEGMENTS_PREFERRED
        && let [only] = &mut groups[first..]
    {
        only.0 = prefix;
    }
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b':' | b'/' | b'.' | b'|' | b'#')
}

fn segment_ends(key: &[u8]) -> impl Iterator<Item = usize> {
    successors(segment_end(key, 0), |end| segment_end(key, *end)).take(SEGMENTS_MAX)
}

/// Returns the end of the segment at `start`, unless an ID or the last part of the key is there.
fn segment_end(key: &[u8], start: usize) -> Option<usize> {
    let start = start + key[start..].iter().position(|byte| !is_separator(*byte))?;
    let end = start + key[start..].iter().position(|byte| is_separator(*byte))?;
    (end - start == 1 || !is_id(&key[start..end])).then_some(end + 1)
}

/// Returns whether a name looks like a number, a hash, a token or an address. `v2` does not.
fn is_id(name: &[u8]) -> bool {
    let digits = name.iter().filter(|byte| byte.is_ascii_digit()).count();
    let is_token = name.len() >= 16 && name.iter().all(u8::is_ascii_alphanumeric);
    digits >= 3 || (digits > 0 && (digits == name.len() || is_token)) || name.contains(&b'@')
}

/// Returns the length of the words before an ID, in a key such as `celery-task-meta-ID`.
fn words_before_id(key: &[u8]) -> Option<usize> {
    let mut length = 0;
    for word in key.split(|byte| is_separator(*byte)).next()?.split(|byte| b"-_".contains(byte)) {
        if is_id(word) {
            return Some(length);
        }
        length += word.len() + 1;
    }
    None
}
