//! Pattern subscribers, indexed by literal prefix so that PUBLISH tests few of the patterns.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use raftkv_storage::keyspace::glob;

/// Only this much of a prefix is indexed, which bounds the look-ups for one channel.
const PREFIX_BYTES_MAX: usize = 128;

/// The subscribers of each pattern, summed over all nodes.
#[derive(Debug, Default)]
pub(super) struct PatternIndex {
    by_prefix: BTreeMap<Box<[u8]>, BTreeMap<Bytes, usize>>,
    len: usize,
    /// The length of the longest pattern since the index was last empty.
    longest: usize,
}

impl PatternIndex {
    /// Records that one node's count for a pattern has changed from `old` to `new`.
    pub(super) fn adjust(&mut self, pattern: &Bytes, old: u32, new: u32) {
        let literal = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte));
        let prefix = &pattern[..literal.take(PREFIX_BYTES_MAX).count()];
        let group = self.by_prefix.entry(prefix.into()).or_default();
        self.len -= group.len();
        let total = group.remove(pattern).unwrap_or(0) - old as usize + new as usize;
        if total > 0 {
            group.insert(pattern.clone(), total);
        }
        self.len += group.len();
        self.longest = if self.len == 0 { 0 } else { self.longest.max(pattern.len()) };
        if group.is_empty() {
            self.by_prefix.remove(prefix);
        }
    }

    /// Returns the number of distinct patterns.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Counts the subscribers whose pattern matches. Stops counting after [`glob::STEPS_MAX`].
    pub(super) fn subscribers(&self, channel: &[u8]) -> usize {
        let (mut total, mut steps) = (0, glob::STEPS_MAX);
        for (pattern, subscribers) in self.candidates(channel).flatten() {
            // The matcher does not charge for stars.
            steps = steps.saturating_sub(pattern.len() as u64);
            if steps == 0 {
                break;
            }
            if glob::matches(pattern, channel, &mut steps) {
                total += subscribers;
            }
        }
        total
    }

    /// Returns an upper bound on the steps of [`PatternIndex::subscribers`].
    pub(super) fn steps(&self, channel: &[u8]) -> usize {
        let patterns: usize = self.candidates(channel).map(BTreeMap::len).sum();
        (patterns * self.longest).saturating_mul(channel.len() + 1).min(glob::STEPS_MAX as usize)
    }

    /// Returns the groups whose prefix starts the channel, longest prefix first.
    fn candidates(&self, channel: &[u8]) -> impl Iterator<Item = &BTreeMap<Bytes, usize>> {
        let mut end = Bound::Included(channel);
        std::iter::from_fn(move || {
            loop {
                let mut below = self.by_prefix.range::<[u8], _>((Bound::Unbounded, end));
                let (prefix, group) = below.next_back()?;
                let common = prefix.iter().zip(channel).take_while(|(a, b)| a == b).count();
                if common == prefix.len() {
                    end = Bound::Excluded(&channel[..common]);
                    return Some(group);
                }
                end = Bound::Included(&channel[..common]);
            }
        })
    }
}
