//! One pass of the memory profiler over one database: its sums, and their extrapolation.

use std::cmp::Reverse;

use super::prefixes::{Prefixes, Tally};
use super::report::{Histogram, LargeKey, Usage};
use crate::keyspace::db::item::Item;
use crate::keyspace::db::trie::range::RangeView;
use crate::keyspace::primitives::hash;
use crate::keyspace::users::user::User;
use crate::keyspace::values::value::Value;

/// The end of the range of positions.
pub(super) const END: u64 = 1 << hash::BITS;
const LARGEST_KEYS_MAX: usize = 100;
/// A longer name of a large key is cut.
const NAME_BYTES_MAX: usize = 256;
/// A key with more than 1/1000 of its database's bytes is an outlier: one in a sample does not
/// suggest that there are more.
const OUTLIER_DIVISOR: u64 = 1000;
/// The types for which Redis keeps a histogram.
const HISTOGRAM_TYPES: [&str; 5] = ["string", "list", "set", "zset", "hash"];

#[derive(Debug, Default)]
pub(super) struct Pass {
    /// All keys below this position have been measured.
    pub(super) position: u64,
    /// The exact size of the database at the first step, and at the latest.
    pub(super) first_size: Usage,
    pub(super) size: Usage,
    /// The number of keys so far, including those that the user may not see.
    visited: u64,
    pub(super) visible: Tally,
    prefixes: Prefixes,
    /// Largest first.
    largest: Vec<LargeKey>,
    /// For each of [`HISTOGRAM_TYPES`], the number of keys by the bit width of their length.
    bins: [Vec<u64>; HISTOGRAM_TYPES.len()],
}

impl Pass {
    pub(super) fn new(size: Usage) -> Self {
        Self { first_size: size, size, ..Self::default() }
    }

    pub(super) fn measure(&mut self, size: Usage, keys: RangeView, user: Option<&User>) {
        (self.size, self.position) = (size, keys.positions.end);
        keys.visit(|item| {
            self.visited += 1;
            if user.is_none_or(|user| user.may_see(item.key())) {
                self.add(item);
            }
        });
    }

    fn add(&mut self, item: &Item) {
        let (key, value, bytes) = (item.key(), item.value(), item.footprint() as u64);
        let tally = Tally::of_key(bytes, bytes > self.size.bytes / OUTLIER_DIVISOR);
        self.visible += tally;
        self.prefixes.add(key, tally);
        let type_name = value.type_name();
        let length = match value {
            Value::Str(string) => string.len(),
            Value::Collection(collection) => collection.content().len(),
        } as u64;
        if let Some(kind) = HISTOGRAM_TYPES.iter().position(|name| *name == type_name) {
            let (bins, bin) = (&mut self.bins[kind], (u64::BITS - length.leading_zeros()) as usize);
            if bins.len() <= bin {
                bins.resize(bin + 1, 0);
            }
            bins[bin] += 1;
        }
        if self.largest.get(LARGEST_KEYS_MAX - 1).is_none_or(|last| bytes > last.bytes) {
            let name = key[..key.len().min(NAME_BYTES_MAX)].to_vec();
            let (is_cut, position) = (name.len() < key.len(), item.position);
            self.largest.truncate(LARGEST_KEYS_MAX - 1);
            let rank = self.largest.partition_point(|other| other.bytes >= bytes);
            self.largest
                .insert(rank, LargeKey { name, is_cut, type_name, length, bytes, position });
        }
    }

    /// Extrapolates a sum over the visited keys to the whole database.
    fn scale(&self, sum: u64) -> u64 {
        if self.position == END || self.visited == 0 {
            return sum;
        }
        let scaled = u128::from(sum) * u128::from(self.size.keys) / u128::from(self.visited);
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }

    pub(super) fn estimate(&self, Tally { ordinary, outliers }: Tally) -> Usage {
        Usage {
            keys: self.scale(ordinary.keys) + outliers.keys,
            bytes: self.scale(ordinary.bytes) + outliers.bytes,
        }
    }

    pub(super) fn prefixes(&self) -> Vec<(Vec<u8>, Usage)> {
        let groups = self.prefixes.groups().into_iter();
        groups.map(|(prefix, tally)| (prefix.to_vec(), self.estimate(tally))).collect()
    }

    /// Returns the largest keys. Those at positions that this pass has not reached come from the
    /// previous one.
    pub(super) fn largest_keys(&self, previous: Option<&Self>) -> Vec<LargeKey> {
        let earlier = previous.into_iter().flat_map(|pass| &pass.largest);
        let mut keys = self.largest.clone();
        keys.extend(earlier.filter(|key| key.position >= self.position).cloned());
        keys.sort_by_key(|key| Reverse(key.bytes));
        keys.truncate(LARGEST_KEYS_MAX);
        keys
    }

    pub(super) fn histograms(&self) -> Vec<Histogram> {
        let used = HISTOGRAM_TYPES.into_iter().zip(&self.bins).filter(|(_, it)| !it.is_empty());
        let histograms = used.map(|(type_name, counts)| {
            let bins = counts.iter().enumerate().filter(|(_, keys)| **keys > 0);
            let bins = bins.map(|(bin, keys)| ((1 << bin) >> 1, self.scale(*keys))).collect();
            Histogram { type_name, bins }
        });
        histograms.collect()
    }
}
