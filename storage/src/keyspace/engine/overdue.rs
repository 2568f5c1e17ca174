//! Finds the reads that would see an *overdue* key or hash field: one whose deadline has passed on
//! the node's clock, but not yet in log time.
//!
//! Such a read cannot simply hide the key. An entry in flight may still extend its TTL, and a later
//! leader's clock may be behind, so the key could return. The read must wait for the log instead.

use super::batch::Batch;
use super::blame::estimate_or;
use super::cost::Cost;
use super::entry::{Commands, EntryHeader};
use super::execute;
use super::keyspace::Keyspace;
use super::reads::Reads;
use crate::keyspace::commands::internal::users::DENY_READ;
use crate::keyspace::commands::table::by_id;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::users::selector::literal_prefix;
use crate::keyspace::values::hash::Hash;

/// The most comparisons of overdue keys with key prefixes for one batch. Beyond that, a listing or
/// a search is assumed to cover one of those keys.
const COMPARISONS_MAX: usize = 1 << 16;
/// The same for a check that only predicts whether a read will wait.
const PREDICTION_COMPARISONS_MAX: usize = 64;

const REFUSAL: &[u8] = b"TRYAGAIN A key or field is past its deadline, but cannot expire until \
    the cluster can write again";

/// Returns whether a reply is the refusal of a read that would have seen an overdue key.
#[inline]
#[must_use]
pub fn is_overdue_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if **text == *REFUSAL)
}

impl Keyspace {
    /// Returns whether any key or field may be overdue at `time_ms`, in O(1).
    #[inline]
    #[must_use]
    pub fn may_have_overdue(&self, time_ms: u64) -> bool {
        self.now < time_ms && self.has_deadline_by(time_ms)
    }

    /// Returns whether the leading reads of a batch may name or cover a key that is overdue at
    /// `time_ms`, or a hash with such a field.
    #[inline]
    #[must_use]
    pub fn touches_overdue(&self, batch: &Batch, time_ms: u64) -> bool {
        let mut comparisons = COMPARISONS_MAX - PREDICTION_COMPARISONS_MAX;
        self.may_have_overdue(time_ms)
            && touches(self.reader(), batch.commands()[0].clone(), time_ms, &mut comparisons)
    }

    /// Returns the original batches of a merged one, if one of its reads touches an overdue key.
    #[must_use]
    pub fn unmerge_overdue(&self, merged: &Batch, time_ms: u64) -> Option<Vec<Batch>> {
        self.touches_overdue(merged, time_ms).then(|| merged.split_reads())
    }

    /// Returns whether the replies to reads would change if log time advanced to `time_ms`. Adds
    /// the elements that this check visits to `cost`. If that would exceed `cost_max`, the reads
    /// count if they touch an overdue key at all.
    pub fn sees_overdue(
        &self,
        reads: &Reads,
        time_ms: u64,
        cost: &mut usize,
        cost_max: usize,
    ) -> bool {
        if !touches(self.reader(), reads.commands(), time_ms, cost) {
            return false;
        }
        let Cost::Light(elements) = self.estimate_cost(reads, cost_max.saturating_sub(*cost))
        else {
            return true;
        };
        *cost += 2 * elements.max(1);
        let replies_at =
            |expiry_time| execute::reads(Reader { expiry_time, ..self.reader() }, reads, time_ms).0;
        replies_at(self.now) != replies_at(time_ms)
    }

    /// Replaces each read that [sees an overdue key](Keyspace::sees_overdue) by an error, because
    /// the others may belong to other users of a shared connection. Returns `None` for a
    /// transaction or an internal command, which must fail as a whole.
    pub fn refuse_overdue(
        &self,
        reads: &Reads,
        time_ms: u64,
        cost: &mut usize,
        cost_max: usize,
    ) -> Option<Reads> {
        let template = Reads { bytes: Vec::new(), ..reads.clone() };
        let encode = |batch: Batch| Reads {
            bytes: batch.into_parts(EntryHeader::new(0, 0)).0.bytes,
            ..template.clone()
        };
        let (mut commands, mut args, mut checked) =
            (reads.commands(), Args::default(), Batch::new());
        let mut seed = reads.seed;
        while let Some(spec) = commands.next(&mut args).ok()? {
            if reads.is_atomic || spec.flags.contains(Flags::INTERNAL) {
                return None;
            }
            let mut single = Batch::new();
            single.select(commands.db());
            single.push(spec, args.from(0));
            checked.select(commands.db());
            if self.sees_overdue(&Reads { seed, ..encode(single) }, time_ms, cost, cost_max) {
                checked.push(by_id(DENY_READ)?, &[REFUSAL]);
            } else {
                checked.push(spec, args.from(0));
            }
            seed = execute::next_seed(seed);
        }
        Some(encode(checked))
    }
}

fn touches(reader: Reader<'_>, reads: Commands<'_>, time_ms: u64, comparisons: &mut usize) -> bool {
    estimate_or(
        false,
        || [reads.clone()],
        || find_touch(reader, reads.clone(), time_ms, comparisons),
    )
}

fn find_touch(
    reader: Reader<'_>,
    mut reads: Commands<'_>,
    time_ms: u64,
    comparisons: &mut usize,
) -> bool {
    let mut args = Args::default();
    while let Ok(Some(spec)) = reads.next(&mut args) {
        let (reader, args) = (reader.select(reads.db()), args.from(0));
        if !spec.accepts(args.len()) {
            continue;
        }
        let is_overdue = |key: &[u8]| is_overdue(&reader, key, time_ms);
        let is_touched = match covered_prefixes(&reader, spec, args) {
            None => spec.keys(args).filter_map(|at| args.get(at).copied()).any(is_overdue),
            Some(prefixes) => due_keys(&reader, time_ms).any(|key| {
                *comparisons += prefixes.len().max(1);
                *comparisons > COMPARISONS_MAX
                    || prefixes.iter().any(|prefix| key.starts_with(prefix)) && is_overdue(key)
            }),
        };
        if is_touched {
            return true;
        }
    }
    false
}

/// Returns the prefixes of the keys that a call may read, or `None` if it names all of them.
fn covered_prefixes(reader: &Reader<'_>, spec: &Spec, args: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
    if let Some(of_index) = spec.access.prefixes {
        return of_index(&reader.cluster.indexes, reader.db, args).map(|prefixes| prefixes.all);
    }
    if spec.lists_matching_keys {
        return Some(vec![literal_prefix(args.first()?).to_vec()]);
    }
    let derives_keys = spec.access.reads_any_key.is_some_and(|option| option(args).is_some());
    (derives_keys || spec.keys(args).next().is_none()).then(|| vec![Vec::new()])
}

/// Returns the keys of the selected database that may be overdue, or have an overdue field.
fn due_keys<'a>(reader: &Reader<'a>, time_ms: u64) -> impl Iterator<Item = &'a [u8]> {
    let table = reader.tables.get(reader.db);
    // A hash is indexed by its earliest field, which may have expired and await removal.
    table
        .deadlines
        .due_between(reader.now, time_ms)
        .chain(table.field_deadlines.due_between(0, time_ms))
}

fn is_overdue(reader: &Reader<'_>, key: &[u8], time_ms: u64) -> bool {
    let loses_fields = |hash: &Hash| hash.count_expired(time_ms) > hash.count_expired(reader.now);
    reader.get(key).is_some_and(|item| {
        !item.is_before_deadline(time_ms) || item.value().as_kind().is_ok_and(loses_fields)
    })
}
