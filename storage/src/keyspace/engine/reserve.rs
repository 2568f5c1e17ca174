//! The reserve above `maxmemory` with which workers drain a full queue, from feature level 9.
//!
//! A worker must write before it frees anything: it moves a job, locks it, or stores its result.
//! So a transaction or script that the limit would refuse gets a *trial*. It runs, and is rolled
//! back unless its effects are of one of these kinds. A *queue* is any list, sorted set or stream.
//!
//! | Kind | Effects |
//! |---|---|
//! | Taking work | It shortens a queue to which it adds nothing, or consumes entries for a group |
//! | Freeing | The data shrinks, and it adds to no queue |
//! | Renewing | It writes, adds nothing but leases and set members, and the data does not grow |
//! | Supervising | It reads a queue, sets a lease, and adds nothing else but set members |
//!
//! A *lease* is a short string with a TTL, or the score of an existing member of a sorted set.
//! A producer that caps its queue also adds to that queue, so it does not take work. A single
//! command needs no trial, because its [`QueueRole`] determines its effects.
//!
//! Apply runs the trials of transactions, so changing a rule here needs a new feature level.
//!
//! On the leader, a trial also follows the [`handouts`](super::handouts): it fails if it takes a
//! job off a withheld queue, and passes if it updates the record of a job that was handed out. It
//! also passes if it records one of the [`taken_jobs`](super::taken_jobs).

use std::collections::BTreeSet;

use super::entry::Commands;
use super::handout_rules::{Handout, HandoutRules, KeyId};
use crate::keyspace::commands::internal::import;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::{Growth, QueueRole};
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::value::Value;

/// Twice the smallest margin of the ceiling, up to which other requests can take the data.
const RESERVE_BYTES_MIN: u64 = 32 << 20;
/// The growth that is enough to move a job, lock it and record an event.
const SMALL_GROWTH_BYTES: u64 = 4 << 10;
/// The longest string that counts as a lease.
const LEASE_BYTES_MAX: usize = 256;
/// The share of the reserve that requests may use without taking work.
const LEASE_PERCENT: u64 = 90;
/// The share up to which a taken job may be recorded. It exceeds the reserve, so that a job that
/// was taken just before the reserve ran out is not lost.
const RECORD_PERCENT: u64 = 110;

/// The most job records that are remembered of one request.
const RECORDS_PER_HANDOUT_MAX: usize = 128;

/// Returns the size of the reserve above a limit. A library that keeps finished jobs makes its
/// smallest ones almost half larger. A large node can spare only a quarter, because it needs
/// room for a second copy of the data.
fn reserve_bytes(limit: u64) -> u64 {
    (limit / 2).clamp(RESERVE_BYTES_MIN, 256 << 20).max(limit / 4)
}

/// Returns whether the data fits into the reserve, for a request that adds `growth` bytes.
fn fits(growth: u64, writer: &Writer<'_>) -> bool {
    fits_share(100, growth, writer)
}

/// As [`fits`], for a percentage of the reserve. If `CONFIG SET` has put the limit below the data,
/// the reserve begins at the size that the data had then, but not above the nodes' capacity.
fn fits_share(percent: u64, growth: u64, writer: &Writer<'_>) -> bool {
    let cluster = writer.database.cluster();
    let capacity = Some(cluster.default_maxmemory).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
    let start = cluster.maxmemory().max(cluster.data_at_limit.min(capacity));
    growth == 0
        || writer.used_memory().saturating_sub(start) <= reserve_bytes(start) / 100 * percent
}

/// Returns whether a single command that the limit would refuse may use the reserve.
#[cold]
pub(super) fn admits_command(spec: &Spec, args: &[&[u8]], writer: &Writer<'_>) -> bool {
    let is_worker = match spec.queue_role(args) {
        QueueRole::Moves | QueueRole::Consumes => true,
        QueueRole::Joins => queue_lengths(spec, args, writer).iter().all(Option::is_some),
        QueueRole::SetsFields => return only_replaces_fields(spec, args, writer),
        QueueRole::None | QueueRole::Removes | QueueRole::Trims => false,
    };
    is_worker
        && writer.database.cluster().level.has_drain_reserve()
        && fits(SMALL_GROWTH_BYTES, writer)
}

/// Returns whether a command only gives existing fields of a hash values that are not longer. From
/// level 11 the limit admits it, because workers write a heartbeat before they record their job.
#[cold]
pub(super) fn only_replaces_fields(spec: &Spec, args: &[&[u8]], writer: &Writer<'_>) -> bool {
    let is_replaced = |hash: &Hash, [name, value]: &[&[u8]; 2]| {
        hash.get(name).is_some_and(|field| field.value().len() >= value.len())
    };
    let Some((key, pairs)) = args.split_first() else { return false };
    spec.queue_role(args) == QueueRole::SetsFields
        && writer.database.cluster().level.replaces_fields_when_full()
        && (writer.get(key).and_then(|item| item.value().as_kind::<Hash>().ok()))
            .is_some_and(|hash| pairs.as_chunks().0.iter().all(|pair| is_replaced(hash, pair)))
}

/// Returns whether a command adds its arguments to a hash, a set or a sorted set.
pub(super) fn adds_to_record(spec: &Spec, args: &[&[u8]]) -> bool {
    let kinds = [Flags::CAT_HASH, Flags::CAT_SET, Flags::CAT_SORTEDSET];
    spec.growth(args) == Growth::Arguments && kinds.iter().any(|kind| spec.flags.contains(*kind))
}

/// Returns whether a transaction adds to nothing but possible job records. A producer adds to a
/// list or a stream.
#[cold]
pub(super) fn only_adds_to_records(mut commands: Commands<'_>) -> bool {
    let mut call = Args::default();
    while let Ok(Some(spec)) = commands.next(&mut call) {
        let args = call.from(0);
        if spec.is_scripting() || adds_data(spec, args) && !adds_to_record(spec, args) {
            return false;
        }
    }
    true
}

/// Returns whether the record of a taken job fits into the reserve.
pub(super) fn fits_record(writer: &Writer<'_>) -> bool {
    fits_share(RECORD_PERCENT, SMALL_GROWTH_BYTES, writer)
}

/// Returns the queue from which a command such as LMOVE takes an element.
pub(super) fn source_of_move(spec: &Spec, args: &[&[u8]], db: DbIndex) -> Option<KeyId> {
    (spec.queue_role(args) == QueueRole::Moves).then(|| (db, hash::position(at(args, 0))))
}

/// Returns whether a transaction may take work, judging by its commands. Any other is refused
/// without a trial, which would cost a log entry.
#[cold]
pub(super) fn may_take_work(mut commands: Commands<'_>) -> bool {
    let (mut shortened, mut added_to) = (BTreeSet::new(), BTreeSet::new());
    let mut call = Args::default();
    while let Ok(Some(spec)) = commands.next(&mut call) {
        let args = call.from(0);
        let keys = spec.keys(args).map(|place| (commands.db(), call.at(place)));
        match spec.queue_role(args) {
            _ if spec.id == import::STEP => return false,
            _ if spec.is_scripting() => return true,
            QueueRole::Consumes => return true,
            QueueRole::Removes | QueueRole::Trims | QueueRole::Moves => shortened.extend(keys),
            _ if spec.only_deletes_keys => shortened.extend(keys),
            _ if adds_data(spec, args) => added_to.extend(keys),
            _ => {}
        }
    }
    !shortened.is_subset(&added_to)
}

fn adds_data(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.growth(args) >= Growth::Arguments && spec.queue_role(args) != QueueRole::Moves
}

/// Returns the length of each of a command's keys, or `None` for a key that is not a queue.
fn queue_lengths(spec: &Spec, args: &[&[u8]], writer: &Writer<'_>) -> Vec<Option<usize>> {
    spec.keys(args).map(|place| writer.get(at(args, place)).and_then(queue_length)).collect()
}

fn queue_length(item: &Item) -> Option<usize> {
    let Value::Collection(value) = item.value() else { return None };
    matches!(value, Collection::List(_) | Collection::Zset(_) | Collection::Stream(_))
        .then(|| value.content().len())
}

/// Returns whether the reply of a consumer group's command names or counts any stream entry.
fn has_entries(reply: &Reply) -> bool {
    match reply {
        Reply::Integer(count) => *count > 0,
        // This ID is the final cursor of XAUTOCLAIM.
        Reply::Bulk(id) => &id[..] != b"0-0",
        Reply::Array(items) => items.iter().any(has_entries),
        Reply::ByKey(streams) => streams.iter().any(|(_, entries)| has_entries(entries)),
        _ => false,
    }
}

/// Returns whether the reply of a command on a queue may contain an element, and not only a count.
fn may_have_elements(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Bulk(_) | Reply::Array(_) | Reply::Pairs(_) | Reply::ByKey(_) | Reply::ByProtocol(_)
    )
}

/// The effects so far of a transaction or script that began while memory was full.
#[derive(Debug, Default)]
pub(super) struct Trial {
    /// Whether the limit would have refused the request by now.
    pub(super) needs_reserve: bool,
    /// Whether it is a script with the flag `allow-oom`, from which no queue is withheld.
    pub(super) allows_oom: bool,
    /// Whether it is a transaction that records a taken job.
    pub(super) records_job: bool,
    data_before: u64,
    /// The queues that have lost single elements, and those that have lost a range.
    shortened: BTreeSet<KeyId>,
    trimmed: BTreeSet<KeyId>,
    added_to: BTreeSet<KeyId>,
    /// The queues whose elements it has seen, and the streams that have delivered entries to it.
    seen: BTreeSet<KeyId>,
    delivering: BTreeSet<KeyId>,
    /// The hashes that it has named, and those of them to which it has added.
    hashes: BTreeSet<KeyId>,
    written_hashes: BTreeSet<KeyId>,
    has_added_to_sorted_set: bool,
    /// Whether any of its commands may add data. As in Redis, other requests are never refused.
    has_growing_command: bool,
    has_consumed: bool,
    has_added_to_queue: bool,
    has_read_queue: bool,
    has_written: bool,
    has_set_lease: bool,
    /// Whether it has added anything but leases and set members.
    has_added_data: bool,
}

impl Trial {
    pub(super) fn begin(writer: &Writer<'_>) -> Box<Self> {
        Box::new(Self { data_before: writer.used_memory(), ..Self::default() })
    }

    /// Runs a command by calling `run`, and records its effects.
    #[cold]
    pub(super) fn observe(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        writer: &mut Writer<'_>,
        run: impl FnOnce(&mut Writer<'_>) -> Reply,
    ) -> Reply {
        let lengths = queue_lengths(spec, args, writer);
        let reply = run(writer);
        let (role, adds) = (spec.queue_role(args), adds_data(spec, args));
        let consumes = role == QueueRole::Consumes && has_entries(&reply);
        self.has_consumed |= consumes;
        self.has_growing_command |= spec.growth(args) >= Growth::Arguments;
        self.has_written |= spec.flags.contains(Flags::WRITE) && !lengths.is_empty();
        self.has_added_data |= adds && lengths.is_empty();
        for (key, before) in spec.keys(args).map(|place| at(args, place)).zip(lengths) {
            let (id, item) = ((writer.db, hash::position(key)), writer.get(key));
            let after = item.and_then(queue_length);
            self.has_added_to_queue |= adds && after.is_some();
            self.has_read_queue |= !adds && before.is_some();
            if !adds && before.is_some() && after <= before && may_have_elements(&reply) {
                if consumes { &mut self.delivering } else { &mut self.seen }.insert(id);
            }
            match item.map(Item::value) {
                Some(Value::Collection(Collection::Hash(_))) => {
                    self.hashes.insert(id);
                    self.written_hashes.extend(adds.then_some(id));
                }
                Some(Value::Collection(Collection::Zset(_))) => {
                    self.has_added_to_sorted_set |= adds
                }
                _ => {}
            }
            match role {
                QueueRole::Removes | QueueRole::Moves if after < before => {
                    self.shortened.insert(id);
                }
                QueueRole::Trims if after < before => _ = self.trimmed.insert(id),
                _ if adds => {
                    self.added_to.insert(id);
                    self.note_addition(item, after == before);
                }
                _ => {}
            }
        }
        reply
    }

    fn note_addition(&mut self, item: Option<&Item>, has_same_length: bool) {
        match item.map(|item| (item.value(), item.deadline())) {
            Some((Value::Str(text), Some(_))) if text.len() <= LEASE_BYTES_MAX => {
                self.has_set_lease = true;
            }
            Some((Value::Collection(Collection::Zset(_)), _)) if has_same_length => {
                self.has_set_lease = true;
            }
            Some((Value::Collection(Collection::Set(_)), _)) => {}
            _ => self.has_added_data = true,
        }
    }

    fn growth(&self, writer: &Writer<'_>) -> u64 {
        writer.used_memory().saturating_sub(self.data_before)
    }

    /// Returns whether the request must be stopped now. Until its end it may pass the reserve by a
    /// fixed amount, because it may copy a job before it deletes the original.
    pub(super) fn is_overrun(&self, writer: &Writer<'_>) -> bool {
        let growth = self.growth(writer);
        self.needs_reserve && growth > RESERVE_BYTES_MIN / 2 && !fits(growth, writer)
    }

    /// Returns whether the finished request may keep its effects.
    pub(super) fn has_passed(&self, writer: &Writer<'_>) -> bool {
        let growth = self.growth(writer);
        let is_freeing = writer.used_memory() < self.data_before && !self.has_added_to_queue;
        if !self.needs_reserve || is_freeing || self.records_job && fits_record(writer) {
            true
        } else if self.has_taken_work(growth) {
            fits(growth, writer)
        } else {
            self.only_keeps_leases(growth) && fits_share(LEASE_PERCENT, growth, writer)
        }
    }

    /// Returns the queues from which the request has taken an element that it has also seen.
    fn sources(&self) -> impl Iterator<Item = &KeyId> {
        let is_taken = |id: &&KeyId| self.shortened.contains(id) || self.trimmed.contains(id);
        self.seen.iter().filter(is_taken).chain(&self.delivering)
    }

    /// Returns whether the finished request takes a job off a withheld queue, and frees nothing.
    pub(super) fn is_withheld(&self, rules: &HandoutRules, writer: &Writer<'_>) -> bool {
        !self.allows_oom
            && self.has_growing_command
            && writer.used_memory() >= self.data_before
            && self.sources().any(|queue| rules.is_withheld(queue))
    }

    /// Returns whether the finished request may keep its effects as an update of a running job,
    /// such as its progress or its log. Producers add to the job's queue, or to a schedule.
    pub(super) fn updates_job(&self, rules: &HandoutRules, writer: &Writer<'_>) -> bool {
        let mut queues = self.hashes.iter().filter_map(|key| rules.queue_of(key)).peekable();
        queues.peek().is_some()
            && queues.all(|queue| !self.added_to.contains(queue))
            && self.written_hashes.iter().all(|key| rules.queue_of(key).is_some())
            && !self.has_added_to_sorted_set
            && fits_share(LEASE_PERCENT, self.growth(writer), writer)
    }

    /// Returns the handouts of a request that keeps its effects.
    pub(super) fn handouts(&self) -> impl Iterator<Item = Handout> {
        let records = || self.written_hashes.iter().copied().take(RECORDS_PER_HANDOUT_MAX);
        self.sources().map(move |queue| Handout { queue: *queue, records: records().collect() })
    }

    /// Producers trim other keys too, so a trim counts only if the request adds little more than
    /// it removes, as when it moves a range of jobs.
    fn has_taken_work(&self, growth: u64) -> bool {
        self.has_consumed
            || !self.shortened.is_subset(&self.added_to)
            || growth <= SMALL_GROWTH_BYTES && !self.trimmed.is_subset(&self.added_to)
    }

    fn only_keeps_leases(&self, growth: u64) -> bool {
        let is_renewing = self.has_written && growth == 0;
        let is_supervising = self.has_set_lease && self.has_read_queue;
        !self.has_added_data && (is_renewing || is_supervising)
    }
}
