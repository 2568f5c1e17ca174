//! Command batches: the encoder for log entries (format in [`entry`](super::entry)).
//!
//! A [`Batch`] encodes each command as it is pushed. Reads before the first write go into a
//! separate buffer and never reach the log, so proposing a pipeline copies it at most once.

mod memory_needs;
pub(in crate::keyspace) mod merge;
pub(in crate::keyspace) mod pieces;
pub(in crate::keyspace) mod routing;
pub(in crate::keyspace) mod steps;

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::blocking::waits::{BlockedCall, Call};
use super::entry::{Commands, EntryHeader, HEADER_BYTES, Prelude, select_marker, with_header};
use super::reads::Reads;
use super::reply_limits::ReplyLimits;
use super::working_memory::{Reservation, UNRESERVED_BYTES_MAX};
use crate::keyspace::commands::internal::serve;
use crate::keyspace::commands::table::internal;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::idempotency::IdempotencyKey;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::users::caller::Caller;
use memory_needs::MemoryNeeds;
use merge::Merger;
use pieces::Pieces;
use routing::Position;
use steps::Step;

/// The spare capacity of a large entry, so that the leader can add markers and blocked calls
/// without reallocating it on the event loop.
const SPARE_BYTES: usize = 64 << 10;

/// A request: commands that run in order. The leading reads bypass the log, and the commands from
/// the first write on form one log entry.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The reads before the first write.
    reads: Vec<u8>,
    /// Space for the header, then the commands from the first write on. Empty until there is a
    /// write.
    entry: Vec<u8>,
    len: usize,
    is_heavy: bool,
    may_walk: bool,
    is_atomic: bool,
    /// Whether the first write is worth a dry run.
    may_be_no_op: bool,
    /// Whether one of the commands is a read.
    has_reads: bool,
    routing: Routing,
    required_level: FeatureLevel,
    pub(super) memory: MemoryNeeds,
    reservation: Option<Reservation>,
    /// The database of the next command, and of the last one in the current buffer.
    db: DbIndex,
    encoded_db: DbIndex,
    has_scripts: bool,
    /// Whether a command names a search index.
    pub(super) uses_indexes: bool,
    is_audited: bool,
    /// Set if a [`Merger`] may take the only command.
    merge_key: Option<NonZeroU32>,
    /// Boxed, because most batches have none and batches are moved often.
    markers: Option<Box<Markers>>,
}

/// The sender of a batch, and the nodes that may run it. None of this is logged.
#[derive(Clone, Debug, Default)]
struct Routing {
    origin: u64,
    caller: Option<Arc<Caller>>,
    allows_follower_read: bool,
    is_forwardable: bool,
    allows_prefix: bool,
    reply_limits: ReplyLimits,
    predecessor: Option<Box<Position>>,
}

/// The owned form of a [`Prelude`].
#[derive(Clone, Debug, Default)]
struct Markers {
    dedup_id: Option<DedupId>,
    idempotency_key: Option<IdempotencyKey>,
    is_blocking: bool,
    effects: Option<Bytes>,
    omitted: Bytes,
    cost: Option<u32>,
    /// Not a marker: see [`Batch::prepare_duplicate`].
    entry_copy: Option<Vec<u8>>,
    /// Not markers: see [`Batch::join`].
    steps: Vec<Step>,
    step_bytes: usize,
}

impl Batch {
    /// Commands of this size take too long to copy or apply on the event loop.
    pub const LARGE_BYTES: usize = 4 << 20;

    /// Returns an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a read or write command. `args` excludes the command name.
    ///
    /// A [heavy](Spec::is_heavy) command should get its own batch: in a log entry it would delay
    /// the other commands on every node. The caller should check the arguments with
    /// [`Spec::accepts`] and [`Spec::validate`]. Invalid ones only cost a log entry and an error
    /// reply.
    ///
    /// # Panics
    ///
    /// If the spec is that of a session command.
    pub fn push(&mut self, spec: &'static Spec, args: &[&[u8]]) {
        let buffer = self.begin_command(spec, args);
        for arg in args {
            varint::put(buffer, arg.len());
            buffer.extend_from_slice(arg);
        }
    }

    /// As [`Batch::push`], but copies the arguments in steps, so that a huge value does not block
    /// the thread. The command is complete when the iterator ends.
    ///
    /// # Panics
    ///
    /// If the spec is that of a session command.
    pub fn push_in_pieces<'a>(
        &'a mut self,
        spec: &'static Spec,
        args: &'a [&'a [u8]],
    ) -> Pieces<'a> {
        Pieces { buffer: self.begin_command(spec, args), args, copied: 0 }
    }

    /// Adds a command without its arguments, and returns the buffer for them.
    #[inline]
    fn begin_command(&mut self, spec: &'static Spec, args: &[&[u8]]) -> &mut Vec<u8> {
        assert!(!spec.is_session(), "a session command cannot be added to a batch");
        let bytes: usize = args.iter().map(|arg| varint::len(arg.len()) + arg.len()).sum();
        let bytes = size_of_val(&spec.id) + varint::len(args.len()) + bytes;
        let bytes = if bytes < Self::LARGE_BYTES { bytes } else { bytes + SPARE_BYTES };
        if spec.is_write() && self.entry.is_empty() {
            // Most batches hold one command. With an exact capacity, the buffer becomes the payload
            // without a copy.
            self.entry.reserve_exact(HEADER_BYTES + bytes);
            self.begin_entry();
            self.may_be_no_op = spec.may_be_no_op(args);
        }
        self.memory.add(spec, args, self.is_atomic);
        let is_first = self.len == 0 && bytes <= Merger::BYTES_MAX;
        self.merge_key = if is_first { self.merge_key_of(spec, args) } else { None };
        let buffer = if self.entry.is_empty() {
            self.is_heavy |= spec.is_heavy();
            self.may_walk |= spec.may_walk();
            &mut self.reads
        } else {
            &mut self.entry
        };
        if self.db != self.encoded_db {
            buffer.extend(select_marker(self.db));
            self.encoded_db = self.db;
            self.required_level = self.required_level.max(FeatureLevel::V3);
        }
        buffer.reserve(bytes);
        buffer.extend_from_slice(&spec.id.to_le_bytes());
        varint::put(buffer, args.len());
        self.len += 1;
        self.required_level = self.required_level.max(spec.required_level(args));
        self.has_reads |= !spec.is_write();
        self.has_scripts |= spec.is_scripting();
        self.uses_indexes |= spec.access.prefixes.is_some();
        self.is_audited |= spec.access.audit_record.is_some();
        buffer
    }

    /// Sends all further commands to the log entry, reads too.
    pub(super) fn begin_entry(&mut self) {
        self.entry.resize(HEADER_BYTES, 0);
        self.encoded_db = DbIndex::ZERO;
    }

    /// Selects the database of the commands that are pushed next. This adds no reply.
    pub fn select(&mut self, db: DbIndex) {
        self.db = db;
    }

    /// Moves a batch that uses only database 0 to another database.
    #[must_use]
    pub fn in_database(mut self, db: DbIndex) -> Self {
        if db != DbIndex::ZERO && !self.is_empty() {
            for (buffer, start) in [(&mut self.reads, 0), (&mut self.entry, HEADER_BYTES)] {
                if !buffer.is_empty() {
                    buffer.splice(start..start, select_marker(db));
                }
            }
            self.encoded_db = db;
            self.required_level = self.required_level.max(FeatureLevel::V3);
        }
        self.db = db;
        self
    }

    /// Moves the leading reads into the log entry, so that every replica sees them.
    pub(super) fn log_reads(&mut self) {
        self.required_level = self.required_level.max(FeatureLevel::V3);
        let mut reads = std::mem::take(&mut self.reads);
        if reads.is_empty() {
            return;
        }
        let mut commands = Commands::new(&reads);
        while let Ok(Some(_)) = commands.skip() {}
        if !self.has_writes() {
            self.entry.resize(HEADER_BYTES, 0);
        } else if commands.db() != DbIndex::ZERO {
            // A needless marker would undo a later `in_database`.
            reads.extend(select_marker(DbIndex::ZERO));
        }
        self.entry.splice(HEADER_BYTES..HEADER_BYTES, reads);
        (self.is_heavy, self.may_walk) = (false, false);
    }

    /// Makes a complete batch safe to retry, from feature level 3 on: a duplicate gets the replies
    /// of the first execution. A batch without writes is left as it is.
    pub fn set_dedup_id(&mut self, id: DedupId) {
        if self.has_writes() {
            self.log_reads();
            self.markers.get_or_insert_default().dedup_id = Some(id);
        }
    }

    /// Returns the ID by which the batch is deduplicated.
    #[must_use]
    pub fn dedup_id(&self) -> Option<DedupId> {
        self.prelude().dedup_id
    }

    /// Makes a complete batch safe for its client to repeat, from feature level 5 on. All of it is
    /// logged, even if it only reads. A repeat gets the first replies, or a single refusal such as
    /// [`KEY_REUSED`](crate::keyspace::dedup::KEY_REUSED). An empty batch is left as it is.
    pub fn set_idempotency_key(&mut self, key: IdempotencyKey) {
        if self.has_writes() || !self.reads.is_empty() {
            self.log_reads();
            self.required_level = self.required_level.max(FeatureLevel::V5);
            self.markers.get_or_insert_default().idempotency_key = Some(key);
        }
    }

    /// Returns the key by which the client may repeat the batch.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<IdempotencyKey> {
        self.prelude().idempotency_key
    }

    /// Returns whether an earlier attempt may be in the log. Only a log entry can answer a retry.
    pub(super) fn is_retry(&self) -> bool {
        self.dedup_id().is_some_and(|id| id.attempt > 0)
    }

    /// Returns a batch that makes one attempt at a blocking command.
    #[must_use]
    pub fn attempt(blocked: &BlockedCall) -> Self {
        let mut batch = Self { db: blocked.db, ..Self::default() };
        batch.routing.caller = blocked.caller.clone();
        batch.push(blocked.call.spec, &blocked.call.args());
        if let Some(id) = blocked.dedup_id {
            batch.set_dedup_id(id);
            batch.markers.get_or_insert_default().is_blocking = true;
        }
        batch
    }

    /// Sets [`Prelude::effects`] and [`Prelude::omitted`].
    pub(super) fn set_effects(&mut self, replies: Bytes, omitted: Bytes) {
        let markers = self.markers.get_or_insert_default();
        (markers.effects, markers.omitted) = (Some(replies), omitted);
    }

    /// Sets [`Prelude::cost`].
    pub(super) fn set_cost(&mut self, elements: usize) {
        self.markers.get_or_insert_default().cost = Some(elements.try_into().unwrap_or(u32::MAX));
    }

    fn prelude(&self) -> Prelude<'_> {
        let Some(markers) = &self.markers else { return Prelude::default() };
        let Markers { dedup_id, idempotency_key, is_blocking, cost, .. } = **markers;
        let (effects, omitted) = (markers.effects.as_deref(), &markers.omitted);
        Prelude { dedup_id, idempotency_key, is_blocking, effects, omitted, cost }
    }

    /// Returns whether a command needs the script interpreter. Only the effects of such a batch
    /// are logged.
    ///
    /// A log entry does not name its user. So a write that uses a search index takes the same path,
    /// if the user's keys must be checked against the index.
    #[must_use]
    #[inline]
    pub fn has_scripts(&self) -> bool {
        let has_key_patterns = |caller: &Caller| !caller.user().has_all_keys();
        self.has_scripts
            || self.uses_indexes && self.has_writes() && self.caller().is_some_and(has_key_patterns)
    }

    /// Returns whether applying the batch may add to
    /// [`Keyspace::take_audited`](crate::keyspace::Keyspace::take_audited).
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.is_audited
    }

    /// Reserves capacity for more commands after the first write, so that a large entry is not
    /// copied each time it grows.
    pub fn reserve(&mut self, bytes: usize) {
        if self.has_writes() {
            self.entry.reserve(bytes);
        }
    }

    /// Makes the copy for the next [`Batch::duplicate`] in advance, so that a worker thread can do
    /// it. The commands must not change afterwards.
    pub fn prepare_duplicate(&mut self) {
        let mut copy = Vec::with_capacity(self.entry.len() + SPARE_BYTES);
        copy.extend_from_slice(&self.entry);
        self.markers.get_or_insert_default().entry_copy = Some(copy);
    }

    /// Returns a clone. After [`Batch::prepare_duplicate`], it copies no write.
    #[must_use]
    pub fn duplicate(&mut self) -> Self {
        let Some(copy) = self.markers.as_mut().and_then(|markers| markers.entry_copy.take()) else {
            return self.clone();
        };
        let entry = std::mem::take(&mut self.entry);
        let duplicate = Self { entry: copy, ..self.clone() };
        self.entry = entry;
        duplicate
    }

    /// Returns the highest feature level that one of the commands needs.
    #[must_use]
    pub fn required_level(&self) -> FeatureLevel {
        self.required_level
    }

    /// Returns whether a pipeline should start a new batch for this command. Otherwise the replies
    /// to SETBIT, GET, SETBIT, GET and so on would keep every version of a string alive.
    #[must_use]
    #[inline]
    pub fn should_end_before(&self, spec: &Spec) -> bool {
        const HELD_COPIES_MAX: u8 = 4;
        self.memory.held_copies >= HELD_COPIES_MAX && spec.copies()
    }

    /// Returns whether the batch may need enough working memory for a [`Reservation`].
    #[must_use]
    pub fn may_need_reservation(&self) -> bool {
        self.memory.needs_estimate
            || self.has_scripts
            || self.memory.known_demand > UNRESERVED_BYTES_MAX
    }

    pub(super) fn memory_limit(&self) -> Option<usize> {
        self.reservation.as_ref().map(Reservation::limit)
    }

    /// Returns the bytes that must precede the commands, so that the memory limit treats them as
    /// one transaction.
    #[inline]
    fn transaction_marker(&self) -> &'static [u8] {
        let is_needed = self.is_atomic
            && self.memory.is_limited()
            && self.written().peek_id() != Some(serve::SERVE);
        if is_needed { serve::TRANSACTION_MARKER } else { &[] }
    }

    /// Makes the batch atomic: nothing runs between its commands, not even a client that they
    /// unblock.
    pub fn set_atomic(&mut self) {
        self.is_atomic = true;
    }

    /// Returns whether the batch is atomic.
    #[must_use]
    pub fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// Returns the commands of the log entry: those from the first write on.
    #[must_use]
    pub fn written(&self) -> Commands<'_> {
        self.parts().1
    }

    /// Returns the spec of the first command.
    #[must_use]
    pub fn first_spec(&self) -> Option<&'static Spec> {
        let (mut reads, mut entry) = self.parts();
        let first = reads.skip().ok()?.or_else(|| entry.skip().ok()?);
        first.map(|(spec, _)| spec)
    }

    /// Adds the calls of blocked clients, oldest first, for the entry to serve. Their replies
    /// follow those of the commands, with null for a call that stays blocked. The batch may be
    /// otherwise empty.
    pub fn serve(&mut self, calls: &[Call]) {
        self.serve_blocked(&calls.iter().cloned().map(BlockedCall::from).collect::<Vec<_>>());
    }

    /// As [`Batch::serve`], for calls in any database.
    pub fn serve_blocked(&mut self, calls: &[BlockedCall]) {
        let mut commands = std::mem::take(&mut self.entry);
        let selection = (std::mem::take(&mut self.db), self.encoded_db);
        announce_blocked_calls(self, calls.len(), self.is_atomic);
        for BlockedCall { call, db, dedup_id, .. } in calls {
            let prelude = Prelude { dedup_id: *dedup_id, is_blocking: true, ..Prelude::default() };
            prelude.encode(&mut self.entry);
            self.select(*db);
            self.push(call.spec, &call.args());
        }
        if !commands.is_empty() {
            if self.encoded_db != DbIndex::ZERO {
                self.entry.extend(select_marker(DbIndex::ZERO));
            }
            commands.reserve_exact(self.entry.len() - HEADER_BYTES);
            commands.splice(..HEADER_BYTES, std::mem::take(&mut self.entry));
            self.entry = commands;
            self.encoded_db = selection.1;
        }
        self.db = selection.0;
    }

    /// Returns an empty batch with the same caller and routing.
    pub(super) fn without_commands(&self) -> Self {
        let (routing, reservation) = (self.routing.clone(), self.reservation.clone());
        Self { routing, reservation, is_atomic: self.is_atomic, ..Self::default() }
    }

    /// Gives a complete batch the deduplication ID of the one that it replaces.
    pub(super) fn inherit_dedup_id(&mut self, original: &Self) {
        if let Some(id) = original.dedup_id() {
            self.log_reads();
            self.set_dedup_id(id);
            self.markers.get_or_insert_default().is_blocking = original.prelude().is_blocking;
        }
    }

    /// Returns whether a leading read may iterate over a large value ([`Spec::may_walk`]).
    #[must_use]
    pub fn may_walk(&self) -> bool {
        self.may_walk
    }

    /// Returns a copy if the store may execute only a prefix of the commands: those of a pipeline
    /// with long reads, with scripts or with [`Batch::allow_prefix`]. Use [`Batch::skip`] on the
    /// copy to submit the rest.
    #[must_use]
    #[inline]
    pub fn divisible(&self) -> Option<Self> {
        self.is_divisible().then(|| self.clone())
    }

    /// Returns whether [`Batch::divisible`] returns a copy.
    #[inline]
    #[must_use]
    pub fn is_divisible(&self) -> bool {
        let may_end_early =
            self.has_scripts || self.uses_indexes || self.may_walk && !self.has_writes();
        (may_end_early || self.may_be_shortened()) && !self.is_atomic && self.len > 1
    }

    /// Lets the store answer only a prefix of a pipeline with reads and writes. The caller must
    /// submit the rest. It is not logged.
    pub fn allow_prefix(&mut self) {
        self.routing.allows_prefix = true;
    }

    pub(super) fn may_be_shortened(&self) -> bool {
        self.routing.allows_prefix && self.has_reads && self.has_writes() && !self.is_atomic
    }

    /// Removes the first `count` commands of a [divisible](Batch::divisible) batch or a [`Step`].
    pub fn skip(&mut self, count: usize) {
        if self.has_writes() {
            *self = self.rebuilt(count..self.len);
            return;
        }
        let mut commands = Commands::new(&self.reads);
        let mut args = Args::default();
        for _ in 0..count {
            commands.next(&mut args).expect("a batch decodes its own encoding");
        }
        let skipped = self.reads.len() - commands.rest.len();
        let marker = (commands.db() != DbIndex::ZERO).then(|| select_marker(commands.db()));
        self.reads.splice(..skipped, marker.into_iter().flatten());
        self.len -= count;
    }

    /// Builds a batch of the commands in `kept`. They are re-encoded, as they may include no write.
    pub(super) fn rebuilt(&self, kept: Range<usize>) -> Self {
        let mut rest = self.without_commands();
        let (mut args, mut position) = (Args::default(), 0);
        for mut commands in <[_; 2]>::from(self.parts()) {
            while let Some(spec) = commands.next(&mut args).expect("a batch decodes its encoding") {
                if kept.contains(&position) {
                    rest.select(commands.db());
                    rest.push(spec, args.from(0));
                }
                position += 1;
            }
        }
        if let Some(key) = self.idempotency_key() {
            let part = key.part.saturating_add(kept.start.try_into().unwrap_or(u32::MAX));
            rest.set_idempotency_key(IdempotencyKey { part, ..key });
        }
        rest
    }

    /// Returns the number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the batch has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    #[inline]
    pub fn size(&self) -> usize {
        self.reads.len()
            + self.entry.len()
            + self.transaction_marker().len()
            + self.markers.as_ref().map_or(0, |markers| self.prelude().size() + markers.step_bytes)
    }

    /// Returns whether a command changes the keyspace.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.entry.is_empty()
    }

    /// Returns whether the batch is worth a dry run.
    #[must_use]
    pub fn may_be_no_op(&self) -> bool {
        self.may_be_no_op
    }

    /// Returns whether one of the commands is a read.
    pub(super) fn has_reads(&self) -> bool {
        self.has_reads
    }

    /// Returns the leading reads, and the commands from the first write on.
    pub(super) fn parts(&self) -> (Commands<'_>, Commands<'_>) {
        let entry = self.entry.get(HEADER_BYTES..).unwrap_or_default();
        (Commands::new(&self.reads), Commands::new(entry))
    }

    /// Returns the leading reads, and the payload of the log entry if there is a write.
    #[must_use]
    pub fn into_parts(mut self, header: EntryHeader) -> (Reads, Option<Bytes>) {
        let mut markers = Vec::new();
        if self.markers.is_some() {
            markers.reserve_exact(self.prelude().size());
            self.prelude().encode(&mut markers);
        }
        markers.extend_from_slice(self.transaction_marker());
        if !markers.is_empty() {
            self.entry.reserve_exact(markers.len());
            let (end, start) = (self.entry.len(), HEADER_BYTES + markers.len());
            self.entry.extend_from_slice(&markers);
            self.entry.copy_within(HEADER_BYTES..end, start);
            self.entry[HEADER_BYTES..start].copy_from_slice(&markers);
        }
        let (is_heavy, may_walk) = (self.is_heavy, self.may_walk);
        let is_atomic = self.is_atomic || self.has_writes();
        let (memory_limit, seed) = (self.memory_limit(), header.seed);
        let (bytes, caller) = (self.reads, self.routing.caller);
        let reads = Reads { bytes, is_heavy, may_walk, is_atomic, memory_limit, seed, caller };
        if self.entry.is_empty() {
            return (reads, None);
        }
        (reads, Some(with_header(self.entry, header)))
    }
}

/// Pushes the `serve` marker: the next `calls` commands belong to blocked clients.
fn announce_blocked_calls(batch: &mut Batch, calls: usize, is_atomic: bool) {
    let spec = internal("serve").expect("internal commands are in the table");
    let (calls, at_end) = (calls.to_string(), is_atomic.then_some(&b"end"[..]));
    let args: Vec<&[u8]> = std::iter::once(calls.as_bytes()).chain(at_end).collect();
    batch.push(spec, &args);
}
