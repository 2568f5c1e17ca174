//! The replicated state machine: applies committed log entries in order, and serves reads.

use std::io;

use bytes::Bytes;

use super::batch::Batch;
use super::batch::steps::Step;
use super::blame::{BLOCKED, estimate_or};
use super::blocking::waits::{BlockedCall, WaitQueue};
use super::cost::{self, Cost, Estimate, Meter};
use super::entry::{DecodeError, EntryHeader, decode};
use super::reads::Reads;
use super::requests::admin::AdminEntry;
use super::view::View;
use super::{execute, key_miss, memory};
use crate::keyspace::commands::streams::read;
use crate::keyspace::db::audit::AuditTrail;
use crate::keyspace::db::changes::Changes;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::database::{Database, Garbage};
use crate::keyspace::db::defragment::{Cursor, Progress};
use crate::keyspace::db::feed::event::Position;
use crate::keyspace::db::feed::recorder::Recorder;
use crate::keyspace::db::imports::Scope;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::lookups::Lookups;
use crate::keyspace::db::messages::MessageLog;
use crate::keyspace::db::profile;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::Usage;
use crate::keyspace::db::snapshot::{self, Snapshot};
use crate::keyspace::db::writer::{Access, Writer};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::panics::{self, Point};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::BlocksOn;
use crate::types::Index;

/// The keys and their values: a pure function of the log.
#[derive(Debug, Default)]
pub struct Keyspace {
    pub(super) database: Database,
    /// Log time, in Unix milliseconds.
    pub(super) now: u64,
    pub(super) applied: Index,
    /// The hits and misses since [`Keyspace::take_lookups`].
    lookups: Lookups,
}

impl Keyspace {
    /// Applies the committed entry at `index`, and returns one reply per command. A transaction
    /// that WATCH aborts has only the reply of its [guard](crate::keyspace::watch::guard).
    ///
    /// # Panics
    ///
    /// If the payload cannot be decoded, or the entry was already applied. Either is a bug, and
    /// stopping is safer than diverging from the other replicas.
    pub fn apply(&mut self, index: Index, payload: &Bytes) -> Vec<Reply> {
        let replies = self.run(index, payload, true, None);
        self.database.end_entry();
        replies
    }

    /// As [`Keyspace::apply`], but skips reads and discards replies. Followers use this.
    pub fn apply_without_replies(&mut self, index: Index, payload: &Bytes) {
        self.run(index, payload, false, None);
        self.database.end_entry();
    }

    /// Applies an entry if it visits at most about `elements_max` elements. Returns the replies, if
    /// they are wanted, and the estimated elements. A heavier entry changes nothing: apply it on a
    /// worker thread, after [`Keyspace::offload`].
    ///
    /// # Panics
    ///
    /// As [`Keyspace::apply`].
    pub fn apply_if_light(
        &mut self,
        index: Index,
        payload: &Bytes,
        wants_replies: bool,
        elements_max: usize,
    ) -> Option<(Vec<Reply>, usize)> {
        let Estimate { elements, margin, .. } = self.estimate_entry(None, payload, elements_max)?;
        let result = if elements.saturating_add(margin) <= elements_max {
            (self.run(index, payload, wants_replies, None), elements + margin)
        } else {
            let (savepoint, before) =
                (self.database.savepoint(), (self.now, self.applied, self.lookups));
            let mut meter = Meter { spent: 0, elements_max };
            let replies = self.run(index, payload, wants_replies, Some(&mut meter));
            if meter.spent > elements_max {
                self.database.roll_back(savepoint);
                (self.now, self.applied, self.lookups) = before;
                return None;
            }
            self.database.commit(savepoint);
            (replies, meter.spent.max(elements))
        };
        self.database.end_entry();
        Some(result)
    }

    pub(super) fn run(
        &mut self,
        index: Index,
        payload: &Bytes,
        wants_replies: bool,
        meter: Option<&mut Meter>,
    ) -> Vec<Reply> {
        assert!(index > self.applied, "entry {index} applied after entry {}", self.applied);
        let (header, commands) =
            decode(payload).unwrap_or_else(|error| panic_undecodable(index, error));
        let mut writer = self.begin_entry(index, header, payload);
        writer.lookups = wants_replies.then(Lookups::default);
        let replies = execute::entry(&mut writer, commands, wants_replies, false, meter)
            .unwrap_or_else(|error| panic_undecodable(index, error));
        let lookups = writer.lookups.unwrap_or_default();
        (self.now, self.applied) = (writer.now, index);
        self.lookups += lookups;
        replies
    }

    /// Takes the hits and misses of the entries that [`Keyspace::apply`] has run since the last
    /// call. [`Keyspace::apply_without_replies`] counts none.
    pub fn take_lookups(&mut self) -> Lookups {
        std::mem::take(&mut self.lookups)
    }

    /// Takes the number of expired keys that entries have removed since the last call.
    pub fn take_expired(&mut self) -> u64 {
        std::mem::take(&mut self.database.recorder.expired_keys)
    }

    /// As [`Keyspace::take_expired`], for hash fields.
    pub fn take_expired_fields(&mut self) -> u64 {
        std::mem::take(&mut self.database.recorder.expired_fields)
    }

    /// Returns the log time at which an entry with this header would be applied next.
    pub(super) fn time_at(&self, header: EntryHeader) -> u64 {
        self.now.max(header.time_ms.saturating_add_signed(self.cluster().clock_offset_ms))
    }

    /// Takes the destructive and administrative commands that were applied since the last call.
    /// Until then, the keys that a flush has removed stay in memory.
    pub fn take_audited(&mut self) -> Option<Box<AuditTrail>> {
        self.database.recorder.audit.take()
    }

    /// Advances log time to an entry, and returns the writer for its commands.
    pub(super) fn begin_entry<'a>(
        &'a mut self,
        log_index: Index,
        header: EntryHeader,
        payload: &'a Bytes,
    ) -> Writer<'a> {
        let index = log_index + self.cluster().version_offset;
        self.now = self.time_at(header);
        self.database.recorder.feed.begin_entry(index, self.now);
        if !self.advance_imports() {
            self.database.remove_expired(self.now, index);
        }
        Writer {
            database: Access::Apply(&mut self.database),
            db: DbIndex::ZERO,
            now: self.now,
            expiry_time: self.now,
            seed: header.seed,
            value_bytes_max: header.value_bytes_max as usize,
            payload,
            usage: Usage::default(),
            lookups: None,
            import: Scope::default(),
            index,
            log_index,
        }
    }

    /// Advances the unfinished imports to log time, and returns whether one holds active expiry.
    fn advance_imports(&mut self) -> bool {
        if self.cluster().imports.is_empty() {
            return false;
        }
        let is_due = self.has_deadline_by(self.now);
        let tables = self.database.tables().iter();
        let due = tables.filter(|(_, table)| table.field_deadlines.is_due(self.now));
        let fields_due = due.map(|(db, _)| db).collect();
        self.database.cluster_mut().imports.advance(self.now, is_due, fields_due)
    }

    /// Returns whether a stored key or field has expired by this time.
    pub(super) fn has_deadline_by(&self, time_ms: u64) -> bool {
        self.database.next_deadline().is_some_and(|deadline| deadline <= time_ms)
    }

    /// Returns a consistent view, which shares all data with the keyspace.
    #[must_use]
    pub fn view(&self) -> View {
        let (tables, cluster) = (self.database.tables().clone(), self.cluster().clone());
        View {
            state: Snapshot { tables, cluster, now: self.now, applied: self.applied },
            changed: self.database.changed(),
        }
    }

    /// Returns the keys for the memory profiler's next step, without visiting them.
    #[must_use]
    pub fn profile_slice(&self, cursor: &profile::Cursor) -> profile::Slice {
        profile::Slice::new(self.database.tables(), cursor)
    }

    /// Returns an independent copy that records no changes or messages.
    pub(super) fn fork(&self) -> Self {
        Self { database: self.database.fork(), lookups: Lookups::default(), ..*self }
    }

    /// If `keymiss` notifications are enabled and a leading read would cause one, moves the reads
    /// into the log entry. The batch then [has writes](Batch::has_writes).
    pub fn log_key_misses(&self, batch: &mut Batch) {
        // An earlier, unapplied write of the same client may yet delete the keys.
        if self.has_key_misses(batch, batch.follows_write()) {
            batch.log_reads();
        }
    }

    /// Returns the original batches of a merged one, if its commands must not run together now.
    ///
    /// A read that causes a `keymiss` notification takes its whole batch into the log. A follower
    /// would then redirect all of its clients, and a leader would treat all their reads as writes.
    #[must_use]
    pub fn unmerge(&self, merged: &Batch) -> Option<Vec<Batch>> {
        self.has_key_misses(merged, false).then(|| merged.split_reads())
    }

    #[inline]
    fn has_key_misses(&self, batch: &Batch, may_change: bool) -> bool {
        let occurs = || key_miss::occurs_in(self.reader(), batch.commands()[0].clone(), may_change);
        self.cluster().notified_events.publishes(EventClasses::KEY_MISS)
            && estimate_or(false, || batch.commands(), occurs)
    }

    /// Runs reads. `clock_ms` only affects reported times such as TTLs; log time decides expiry. If
    /// the replies exceed their budget, the last ones are missing: see [`Batch::divisible`].
    #[must_use]
    pub fn read(&self, reads: &Reads, clock_ms: u64) -> Vec<Reply> {
        self.read_counted(reads, clock_ms).0
    }

    /// As [`Keyspace::read`], and also returns the hits and misses.
    #[must_use]
    pub fn read_counted(&self, reads: &Reads, clock_ms: u64) -> (Vec<Reply>, Lookups) {
        execute::reads(self.reader(), reads, clock_ms)
    }

    /// Returns how many elements are available to the blocked clients of a wait queue.
    ///
    /// # Errors
    ///
    /// The reply for all of those clients, if their stream or consumer group is gone, or if this
    /// check panics.
    pub fn available(&self, queue: &WaitQueue) -> Result<usize, Reply> {
        let count = || {
            panics::probe(Point::Wait, BLOCKED, &[&queue.lane.key]);
            queue.available(self.reader())
        };
        panics::catch(count).unwrap_or_else(|panic| Err(panic.into_reply(BLOCKED)))
    }

    /// Returns whether a consuming call would block if the `reserved` elements of each of its
    /// queues were gone.
    pub fn would_block(
        &self,
        blocked: &BlockedCall,
        reserved: impl Fn(&WaitQueue) -> usize,
    ) -> bool {
        let (reader, call) = (self.reader().select(blocked.db), &blocked.call);
        let has_nothing = |queue: &WaitQueue| {
            reader
                .get(&queue.lane.key)
                .is_none_or(|it| it.value().type_name() == queue.lane.type_name)
                && queue.lane.available(&reader).is_ok_and(|count| count <= reserved(queue))
        };
        let blocks = || {
            (call.spec.blocks_on != Some(BlocksOn::Streams)
                || read::reads_only_undelivered(&call.args()))
                && blocked.denial(&self.cluster().users).is_none()
                && blocked.queues().iter().all(has_nothing)
        };
        panics::catch(blocks).inspect_err(|panic| panic.report(call.spec.name)) == Ok(true)
    }

    /// Returns the longest `count` idle times of the pending entries of a queue's consumer group,
    /// in milliseconds and descending. They may be too high until the group's next `XREADGROUP
    /// CLAIM`, and may differ between replicas.
    #[must_use]
    pub fn idle_times(&self, queue: &WaitQueue, now_ms: u64, count: usize) -> Vec<u64> {
        let times = panics::catch(|| queue.idle_times(self.reader(), now_ms, count));
        times.inspect_err(|panic| panic.report(BLOCKED)).unwrap_or_default()
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader::new(
            self.database.tables(),
            self.cluster(),
            DbIndex::ZERO,
            self.now,
            self.revision(),
        )
    }

    pub(super) fn revision(&self) -> Index {
        self.applied + self.cluster().version_offset
    }

    /// Offloads the keyspace: returns a writable copy, to apply an entry on a worker thread. `self`
    /// stays readable but must apply nothing, and the copy must replace it afterwards.
    #[must_use]
    pub fn offload(&mut self) -> Self {
        Self { database: self.database.offload(), lookups: Lookups::default(), ..*self }
    }

    /// Puts a blocked call in a form that can be retried: XREAD's `$` becomes the last ID.
    pub fn pin(&self, BlockedCall { call, db, .. }: &mut BlockedCall) {
        if call.spec.blocks_on == Some(BlocksOn::Streams) {
            call.args = read::pinned(&self.reader().select(*db), &call.args());
        }
    }

    /// Returns the record of pub/sub messages.
    pub fn messages(&mut self) -> &mut MessageLog {
        &mut self.database.recorder.messages
    }

    /// Starts recording the change feed, from the next entry on. At most `capacity` bytes of events
    /// are held until they are published; zero turns recording off.
    pub fn record_feed(&mut self, capacity: usize) {
        self.database.recorder.feed = Recorder::new(capacity, Position::end_of(self.revision()));
    }

    /// Ends all watches, because events that they may have been sent are undone.
    pub fn revoke_feed(&mut self) {
        let next = self.revision() + 1;
        self.feed().revoke_before(next);
    }

    /// Returns the recorder of the change feed.
    pub fn feed(&mut self) -> &mut Recorder {
        &mut self.database.recorder.feed
    }

    /// Returns the change tracker.
    pub fn changes(&mut self) -> &mut Changes {
        &mut self.database.recorder.changes
    }

    /// Returns the replicated state beside the keys.
    #[must_use]
    pub fn cluster(&self) -> &ClusterState {
        self.database.cluster()
    }

    /// Returns log time, in Unix milliseconds.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.now
    }

    /// Returns the index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Counts all entries up to `index` as applied. Call it before [`Keyspace::record_feed`].
    pub fn skip_to(&mut self, index: Index) {
        self.applied = self.applied.max(index);
    }

    /// Returns the earliest deadline of a key or a hash field. It is in the past while expired
    /// ones await removal; each further entry removes some.
    ///
    /// While an import holds active expiry, the expired keys hide later deadlines. The result is
    /// then 100 ms ahead, so that log time keeps advancing.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let deadline = self.database.next_deadline()?;
        let is_held = deadline <= self.now && self.now < self.cluster().imports.held_until();
        Some(if is_held { self.now.saturating_add(100) } else { deadline })
    }

    /// Takes a deleted value that is slow to free, such as all keys after FLUSHALL, so that another
    /// thread can drop it. Call it until it returns `None`.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        self.database.take_garbage()
    }

    /// Loads a keyspace from the output of [`View::write_to`]. The input is fully validated.
    ///
    /// # Errors
    ///
    /// If the input is truncated, has an unknown version, or is not in canonical form.
    pub fn read_from(input: &mut impl io::Read) -> io::Result<Self> {
        let (database, now, applied) = snapshot::read_from(input)?;
        Ok(Self { database, now, applied, lookups: Lookups::default() })
    }

    /// Returns the bytes that count toward `maxmemory`, in O(1). All replicas agree on it.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.database.tables().used_memory()
    }

    /// Runs one step of a defragmentation pass, which copies about `bytes` to new addresses.
    /// Nothing that a client, a snapshot or a digest can see changes.
    pub fn defragment(&mut self, cursor: &mut Cursor, bytes: usize) -> Progress {
        self.database.defragment(cursor, bytes)
    }

    /// Returns whether the data exceeds the replicated limit.
    pub(super) fn is_full(&self) -> bool {
        (1..self.used_memory()).contains(&self.cluster().maxmemory())
    }

    /// Estimates the work of reads. Heavy ones should run on a [`View`], off the event loop.
    #[must_use]
    pub fn estimate_cost(&self, reads: &Reads, elements_max: usize) -> Cost {
        cost::of_reads(&self.reader(), reads, elements_max)
    }

    /// Estimates the work of applying a log entry. A heavy one should be offloaded to a worker
    /// thread with [`Keyspace::offload`].
    ///
    /// `leading_reads` run right before the entry. Their replies can make an edit copy its string.
    /// Their own work is not included.
    #[must_use]
    pub fn estimate_entry_cost(
        &self,
        leading_reads: Option<&Reads>,
        payload: &[u8],
        elements_max: usize,
    ) -> Cost {
        self.estimate_entry(leading_reads, payload, elements_max)
            .map_or(Cost::Heavy, |estimate| estimate.cost(elements_max))
    }

    fn estimate_entry(
        &self,
        leading_reads: Option<&Reads>,
        payload: &[u8],
        elements_max: usize,
    ) -> Option<Estimate> {
        // Apply rejects an undecodable entry at once.
        let Ok((header, commands)) = decode(payload) else { return Some(Estimate::default()) };
        let reader = Reader { expiry_time: self.time_at(header), ..self.reader() };
        let removals = || {
            let evictions = reader.tables.recency().map(|_| commands.clone());
            let evictions = evictions.map_or(0, |it| memory::eviction_work(&reader, it));
            cost::of_expiry(&reader, elements_max).saturating_add(evictions)
        };
        let removals = estimate_or(usize::MAX, || [commands.clone()], removals);
        let (messages, left) =
            (&self.database.recorder.messages, elements_max.checked_sub(removals)?);
        let estimate = cost::estimate(&reader, leading_reads, commands, Some(messages), left)?;
        Some(Estimate { elements: estimate.elements + removals, ..estimate })
    }

    /// Returns how many of the first steps of a joined batch visit at most `elements_max` elements
    /// each, and four times as many together.
    #[must_use]
    pub fn count_cheap_steps(&self, steps: &[Step], elements_max: usize) -> usize {
        let (reader, messages) = (self.reader(), &self.database.recorder.messages);
        let mut left = Some(elements_max.saturating_mul(4));
        let is_cheap = |step: &&Step| {
            let cost = || cost::of_step(&reader, &step.batch, messages, elements_max);
            let cost = estimate_or(None, || step.batch.commands(), cost);
            left = left.and_then(|left| left.checked_sub(cost?));
            left.is_some()
        };
        steps.iter().take_while(is_cheap).count()
    }

    /// Returns whether an entry edits a long string, which it must copy if a fork shares it.
    #[must_use]
    pub fn edits_long_string(&self, payload: &[u8]) -> bool {
        let Ok((_, commands)) = decode(payload) else { return false };
        let has_edit = || super::edit_cost::has_long_edit(&self.reader(), commands.clone());
        estimate_or(true, || [commands.clone()], has_edit)
    }
}

fn panic_undecodable(index: Index, error: DecodeError) -> ! {
    panic!("entry {index} cannot be applied: {error}")
}

/// Returns whether [`Keyspace::apply`] can decode this payload.
#[must_use]
pub fn is_valid(payload: &[u8]) -> bool {
    let Ok((_, mut commands)) = decode(payload) else { return false };
    if let Some(AdminEntry::Upgrade(level)) = AdminEntry::decode(payload)
        && level > FeatureLevel::LATEST
    {
        return false;
    }
    let mut args = Args::default();
    loop {
        match commands.next(&mut args) {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::commands::streams::read::{block_ms, pinned};
    use crate::keyspace::commands::table::lookup;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn a_blocked_xread_can_be_retried() {
        let mut keyspace = Keyspace::default();
        let mut batch = Batch::new();
        for line in ["xadd s 5-1 a b", "xgroup create n g 0 mkstream", "set x v"] {
            let words = words(line);
            batch.push(lookup(words[0]).expect("a command"), &words[1..]);
        }
        let payload = batch.into_parts(EntryHeader::new(9, 0)).1.expect("writes");
        keyspace.apply(1, &payload);
        let reader = Reader { now: 9, clock: 9, ..keyspace.reader() };
        for (line, expected) in [
            ("BLOCK 0 STREAMS s n m x $ $ $ $", "BLOCK 0 STREAMS s n m x 5-1 0-0 0-0 $"),
            ("STREAMS $ s 0 $", "STREAMS $ s 0 5-1"),
            ("GROUP g c STREAMS s >", "GROUP g c STREAMS s >"),
            ("STREAMS s s $", "STREAMS s s $"),
        ] {
            let pinned = pinned(&reader, &words(line));
            assert_eq!(String::from_utf8(pinned.join(&b' ')).expect("a line"), expected);
        }
        for (line, milliseconds) in [
            ("BLOCK 0 STREAMS s $", Some(0)),
            ("COUNT 1 block 50 STREAMS block 7", Some(50)),
            ("GROUP BLOCK 5 BLOCK 7 NOACK STREAMS s >", Some(7)),
            ("STREAMS BLOCK 9", None),
            ("BLOCK -1 STREAMS s $", None),
            ("BLOCK", None),
        ] {
            assert_eq!(block_ms(&words(line)), milliseconds, "{line}");
        }
    }
}
