//! Skip entries: the replicas' agreement not to execute some commands of an earlier entry.
//!
//! ```text
//! log      … 7   8: SET a, XADD s, SET b   9: effects   10: INCR n   11: skip command 1 of entry 8
//! applied  … 7   8: SET a, error,  SET b   9: nothing   10: INCR n   11: nothing
//! ```
//!
//! The *range* of a skip is from the entry that it names up to, but not including, the skip entry.
//! Effects in the range are dropped too, because their scripts saw the skipped commands' writes.
//!
//! The result depends only on the log, so it is the same in a release in which the command works.
//! But whoever applies the log must look ahead: [`Skips`] must know a skip entry before the first
//! entry of its range is applied. A snapshot inside a range is therefore never taken.
//!
//! A *hold* is the same command with only an index. It changes no entry. With it, a leader promises
//! not to apply that entry before it has committed a skip entry for it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::listing::{self, Role};
use crate::keyspace::commands::internal::admin::SKIP;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::entry::decode;
use crate::keyspace::primitives::panics::{NOT_EXECUTED, TRANSACTION_NOT_EXECUTED};
use crate::keyspace::spec::args::Args;
use crate::types::{Entry, Index, Payload};

/// The content of a skip entry. It is the only argument of the command `cluster.skip`:
///
/// ```text
/// skip = entry u64 | is_transaction u8 | (start u32 | end u32)*      integers are little-endian
/// hold = entry u64
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skip {
    pub(super) entry: Index,
    /// Whether the request's commands get the error of a discarded transaction.
    pub(super) is_transaction: bool,
    /// The positions of the commands in that entry, counted from zero, with `serve` markers.
    pub(super) commands: Vec<Range<u32>>,
}

impl Skip {
    /// Returns the batch to propose. Its reply is the index of the entry that it names.
    #[must_use]
    pub fn batch(&self) -> Batch {
        let mut argument = self.entry.to_le_bytes().to_vec();
        argument.push(self.is_transaction.into());
        let bounds = self.commands.iter().flat_map(|range| [range.start, range.end]);
        argument.extend(bounds.flat_map(u32::to_le_bytes));
        Batch::of_id(SKIP, &[&argument])
    }

    /// Returns the batch of a hold on an entry.
    #[must_use]
    pub fn hold(entry: Index) -> Batch {
        Batch::of_id(SKIP, &[&entry.to_le_bytes()])
    }

    /// Returns the index that a hold names, or `None` for any other entry.
    #[must_use]
    pub fn held_by(entry: &Entry) -> Option<Index> {
        Some(Index::from_le_bytes(argument(entry)?.try_into().ok()?))
    }

    #[inline]
    fn decode(entry: &Entry) -> Option<Self> {
        let (entry, rest) = argument(entry)?.split_first_chunk()?;
        let (is_transaction, bounds) = rest.split_first()?;
        let (pairs, _) = bounds.as_chunks().0.as_chunks();
        let range =
            |&[start, end]: &[[u8; 4]; 2]| u32::from_le_bytes(start)..u32::from_le_bytes(end);
        let commands = pairs.iter().map(range).collect();
        Some(Self {
            entry: Index::from_le_bytes(*entry),
            is_transaction: *is_transaction != 0,
            commands,
        })
    }

    /// Returns the payload of the named entry, with errors in place of the skipped commands.
    pub(super) fn rewrite(&self, payload: &[u8]) -> Bytes {
        listing::replace(payload, &listing::list(payload), |position, role| {
            let is_skipped = self.commands.iter().any(|it| it.contains(&(position as u32)));
            is_skipped.then_some(match role {
                Role::Own if self.is_transaction => TRANSACTION_NOT_EXECUTED,
                _ => NOT_EXECUTED,
            })
        })
    }
}

/// Returns the argument of an entry's `cluster.skip`, if it has that command.
#[inline]
fn argument(entry: &Entry) -> Option<&[u8]> {
    let Payload::Command(payload) = &entry.payload else { return None };
    let (_, mut commands) = decode(payload).ok()?;
    commands.peek_id().filter(|id| *id == SKIP)?;
    let mut args = Args::default();
    commands.next(&mut args).ok()?;
    Some(args.at(0))
}

/// An entry as the skips have changed it.
#[derive(Debug)]
pub struct Resolved {
    /// The entry to apply.
    pub entry: Entry,
    /// Whether it held effects. None of its requests is then executed.
    pub has_lost_effects: bool,
}

/// The known skip entries of a log, by their index.
///
/// A leader proposes a skip only for the next entry that it has to apply, so a later skip entry
/// never names an earlier entry.
#[derive(Clone, Debug, Default)]
pub struct Skips(BTreeMap<Index, Skip>);

impl Skips {
    /// Records an entry if it is a new skip entry, and then returns the start of its range.
    #[inline]
    pub fn note(&mut self, entry: &Entry) -> Option<Index> {
        let skip = Skip::decode(entry).filter(|it| (1..entry.id.index).contains(&it.entry))?;
        let start = skip.entry;
        self.0.insert(entry.id.index, skip).is_none().then_some(start)
    }

    /// Returns whether no skip entry is known.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the entry at this index is a skip entry.
    #[must_use]
    pub fn contains(&self, index: Index) -> bool {
        self.0.contains_key(&index)
    }

    /// Returns the index of the last skip entry, or zero.
    #[must_use]
    pub fn last(&self) -> Index {
        self.0.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Forgets the skip entries from this index on, because Raft has replaced them.
    pub fn truncate(&mut self, from: Index) {
        self.0.split_off(&from);
    }

    /// Forgets the oldest skip entries up to `through`, while more than `count_max` are known.
    pub fn prune(&mut self, through: Index, count_max: usize) {
        while self.0.len() > count_max && self.0.keys().next().is_some_and(|it| *it <= through) {
            self.0.pop_first();
        }
    }

    /// Returns the ranges that contain an entry, in order. Each ends at its skip entry.
    pub fn ranges_with(&self, index: Index) -> impl Iterator<Item = Range<Index>> {
        let later = self.0.range(index.saturating_add(1)..).map(|(end, skip)| skip.entry..*end);
        later.take_while(move |range| range.start <= index)
    }

    /// Returns the highest index up to `index` that is in no range.
    #[must_use]
    pub fn outside_ranges(&self, mut index: Index) -> Index {
        while let Some(range) = self.ranges_with(index).next() {
            index = range.start - 1;
        }
        index
    }

    /// Returns what to apply in place of an entry, or `None` if no skip changes it.
    #[must_use]
    pub fn resolve(&self, entry: &Entry) -> Option<Resolved> {
        let (Payload::Command(original), index) = (&entry.payload, entry.id.index) else {
            return None;
        };
        self.ranges_with(index).next()?;
        let has_lost_effects = listing::has_effects(original);
        let mut payload = has_lost_effects.then(|| listing::without_effects(original));
        for range in self.ranges_with(index).filter(|it| it.start == index && !has_lost_effects) {
            payload = Some(self.0[&range.end].rewrite(payload.as_ref().unwrap_or(original)));
        }
        let entry = Entry { id: entry.id, payload: Payload::Command(payload?) };
        Some(Resolved { entry, has_lost_effects })
    }
}
