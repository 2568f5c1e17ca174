//! The encoded commands of a batch, in the format of a log [`entry`](super::super::entry).

use bytes::Bytes;

use super::Batch;
use crate::keyspace::commands::table::internal;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::engine::blocking::waits::BlockedCall;
use crate::keyspace::engine::entry::{
    Commands, EntryHeader, HEADER_BYTES, NEXT_PART, Prelude, put_command_id, select_marker,
    with_header,
};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::command::Spec;

/// The spare capacity of a large entry, so that the leader can add markers and blocked calls
/// without reallocating it on the event loop.
const SPARE_BYTES: usize = 64 << 10;

/// Two buffers of commands. Each begins in database 0, and has a marker where the database changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Encoder {
    /// The reads before the first write.
    reads: Vec<u8>,
    /// Space for the header, then the commands from the first write on. Empty without a write.
    entry: Vec<u8>,
    /// The number of commands. For a joined batch, the total over its steps.
    pub(super) len: usize,
    /// The database of the next command, and of the last one in the current buffer.
    db: DbIndex,
    encoded_db: DbIndex,
    required_level: FeatureLevel,
}

impl Encoder {
    /// Starts a command of `bytes` in total. Returns the buffer to append its arguments to.
    #[inline]
    pub(super) fn begin(&mut self, spec: &Spec, args: &[&[u8]], bytes: usize) -> &mut Vec<u8> {
        let bytes = if bytes < Batch::LARGE_BYTES { bytes } else { bytes + SPARE_BYTES };
        if spec.is_write() && self.entry.is_empty() {
            // Most batches hold one command. With an exact capacity, the buffer becomes the payload
            // without a copy.
            self.entry.reserve_exact(HEADER_BYTES + bytes);
            self.begin_entry();
        }
        self.len += 1;
        self.require(spec.required_level(args));
        let buffer = if self.entry.is_empty() { &mut self.reads } else { &mut self.entry };
        if self.db != self.encoded_db {
            buffer.extend(select_marker(self.db));
            self.encoded_db = self.db;
        }
        buffer.reserve(bytes);
        buffer.extend_from_slice(&spec.id.to_le_bytes());
        varint::put(buffer, args.len());
        buffer
    }

    pub(super) fn with_entry(capacity: usize) -> Self {
        let mut encoder = Self { entry: Vec::with_capacity(capacity), ..Self::default() };
        encoder.begin_entry();
        encoder
    }

    /// Sends all further commands to the log entry, reads too.
    pub(super) fn begin_entry(&mut self) {
        self.entry.resize(HEADER_BYTES, 0);
        self.encoded_db = DbIndex::ZERO;
    }

    pub(super) fn require(&mut self, level: FeatureLevel) {
        self.required_level = self.required_level.max(level);
    }

    /// Moves the leading reads into the entry.
    pub(super) fn log_reads(&mut self) {
        let mut reads = std::mem::take(&mut self.reads);
        if reads.is_empty() {
            return;
        }
        let mut commands = Commands::new(&reads);
        while let Ok(Some(_)) = commands.skip() {}
        if self.entry.is_empty() {
            self.entry.resize(HEADER_BYTES, 0);
        } else if commands.db() != DbIndex::ZERO {
            // A needless marker would undo a later `in_database`.
            reads.extend(select_marker(DbIndex::ZERO));
        }
        self.entry.splice(HEADER_BYTES..HEADER_BYTES, reads);
    }

    /// Removes the first `count` leading reads.
    pub(super) fn skip_reads(&mut self, count: usize) {
        let mut commands = Commands::new(&self.reads);
        for _ in 0..count {
            commands.skip().expect("a batch decodes its own encoding");
        }
        let skipped = self.reads.len() - commands.rest.len();
        let marker = (commands.db() != DbIndex::ZERO).then(|| select_marker(commands.db()));
        self.reads.splice(..skipped, marker.into_iter().flatten());
        self.len -= count;
    }

    /// Undoes [`Encoder::take_command`] for the writes at these positions. Each write has its own
    /// markers for the database and for its ID.
    pub(super) fn remove_writes(&mut self, positions: &[usize]) {
        let mut kept = self.entry[..HEADER_BYTES].to_vec();
        let mut commands = Commands::new(&self.entry[HEADER_BYTES..]);
        for position in 0..self.len {
            let from = commands.rest;
            commands.skip().expect("a batch decodes its own encoding");
            commands.take_command_id();
            if !positions.contains(&position) {
                kept.extend_from_slice(&from[..from.len() - commands.rest.len()]);
            }
        }
        (self.entry, self.len) = (kept, self.len - positions.len());
    }

    /// Returns what two encoders must have in common for [`Encoder::take_command`].
    pub(super) fn kind(&self) -> (bool, DbIndex, FeatureLevel) {
        (self.entry.is_empty(), self.encoded_db, self.required_level)
    }

    /// Appends the only command of `other`. Returns an empty encoder with the buffers of `other`.
    #[inline]
    pub(super) fn take_command(&mut self, other: &mut Self) -> Self {
        let (mut reads, mut entry) =
            (std::mem::take(&mut other.reads), std::mem::take(&mut other.entry));
        match entry.get(HEADER_BYTES..) {
            Some(command) => self.entry.extend_from_slice(command),
            None => self.reads.extend_from_slice(&reads),
        }
        self.len += 1;
        reads.clear();
        entry.clear();
        Self { reads, entry, ..Self::default() }
    }

    pub(super) fn size(&self) -> usize {
        self.reads.len() + self.entry.len()
    }

    /// Returns the leading reads, and the payload with `markers` before its commands.
    #[inline]
    pub(super) fn finish(self, header: EntryHeader, markers: &[u8]) -> (Vec<u8>, Option<Bytes>) {
        let Self { reads, mut entry, .. } = self;
        if !markers.is_empty() {
            entry.reserve_exact(markers.len());
            let (end, start) = (entry.len(), HEADER_BYTES + markers.len());
            entry.extend_from_slice(markers);
            entry.copy_within(HEADER_BYTES..end, start);
            entry[HEADER_BYTES..start].copy_from_slice(markers);
        }
        (reads, (!entry.is_empty()).then(|| with_header(entry, header)))
    }
}

impl Batch {
    /// Selects the database of the commands that are pushed next. This adds no reply.
    pub fn select(&mut self, db: DbIndex) {
        self.encoder.db = db;
    }

    /// Gives the last command, which must write, a deduplication ID of its own.
    pub(in crate::keyspace::engine) fn identify_last(&mut self, id: DedupId) {
        put_command_id(id, &mut self.encoder.entry);
    }

    /// Moves a batch that uses only database 0 to another database.
    #[must_use]
    pub fn in_database(mut self, db: DbIndex) -> Self {
        let Encoder { reads, entry, len, encoded_db, .. } = &mut self.encoder;
        if db != DbIndex::ZERO && *len > 0 {
            for (buffer, start) in [(reads, 0), (entry, HEADER_BYTES)] {
                if !buffer.is_empty() {
                    buffer.splice(start..start, select_marker(db));
                }
            }
            *encoded_db = db;
        }
        self.select(db);
        self
    }

    /// Reserves capacity for more commands after the first write, so that a large entry is not
    /// copied each time it grows.
    pub fn reserve(&mut self, bytes: usize) {
        if self.has_writes() {
            self.encoder.entry.reserve(bytes);
        }
    }

    /// Makes the copy for the next [`Batch::duplicate`] in advance, so that a worker thread can do
    /// it. The commands must not change afterwards.
    pub fn prepare_duplicate(&mut self) {
        let mut copy = Vec::with_capacity(self.encoder.entry.len() + SPARE_BYTES);
        copy.extend_from_slice(&self.encoder.entry);
        self.extras.get_or_insert_default().entry_copy = Some(copy);
    }

    /// Returns a clone. After [`Batch::prepare_duplicate`], it copies no write.
    #[must_use]
    pub fn duplicate(&mut self) -> Self {
        let Some(copy) = self.extras.as_mut().and_then(|extras| extras.entry_copy.take()) else {
            return self.clone();
        };
        let entry = std::mem::take(&mut self.encoder.entry);
        let mut duplicate = self.clone();
        (self.encoder.entry, duplicate.encoder.entry) = (entry, copy);
        duplicate
    }

    /// Adds the calls of blocked clients, oldest first, for the entry to serve. Their replies
    /// follow those of the commands, with null for a call that stays blocked. The batch may be
    /// otherwise empty.
    pub fn serve(&mut self, calls: &[BlockedCall]) {
        let mut commands = std::mem::take(&mut self.encoder.entry);
        let selection = (std::mem::take(&mut self.encoder.db), self.encoder.encoded_db);
        let serve = internal("serve").expect("internal commands are in the table");
        let count = calls.len().to_string();
        self.push(serve, &[count.as_bytes(), b"end"][..1 + usize::from(self.is_atomic)]);
        for BlockedCall { call, db, dedup_id, .. } in calls {
            let prelude = Prelude { dedup_id: *dedup_id, is_blocking: true, ..Prelude::default() };
            prelude.encode(&mut self.encoder.entry);
            self.select(*db);
            self.push(call.spec, &call.args());
        }
        if !commands.is_empty() {
            if self.encoder.encoded_db != DbIndex::ZERO {
                self.encoder.entry.extend(select_marker(DbIndex::ZERO));
            }
            commands.reserve_exact(self.encoder.entry.len() - HEADER_BYTES);
            commands.splice(..HEADER_BYTES, std::mem::take(&mut self.encoder.entry));
            self.encoder.entry = commands;
            self.encoder.encoded_db = selection.1;
        }
        self.encoder.db = selection.0;
    }

    /// Appends the effects of a later request, which has run with `seed`, to these effects.
    pub fn append_part(&mut self, part: &Self, seed: u64) {
        let Encoder { entry, len, encoded_db, .. } = &mut self.encoder;
        entry.extend_from_slice(&NEXT_PART.to_le_bytes());
        entry.extend_from_slice(&seed.to_le_bytes());
        part.prelude().encode(entry);
        entry.extend_from_slice(part.written().rest);
        (*len, *encoded_db) = (*len + part.len(), part.encoder.encoded_db);
        self.memory.growth = self.memory.growth.max(part.memory.growth);
    }

    /// Returns the highest feature level that one of the commands needs.
    #[must_use]
    pub fn required_level(&self) -> FeatureLevel {
        self.encoder.required_level
    }

    /// Returns whether a command changes the keyspace.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.encoder.entry.is_empty()
    }

    /// Returns the leading reads, and the commands from the first write on. A joined batch has none
    /// of its own.
    #[must_use]
    #[inline]
    pub fn commands(&self) -> [Commands<'_>; 2] {
        let entry = self.encoder.entry.get(HEADER_BYTES..).unwrap_or_default();
        [Commands::new(&self.encoder.reads), Commands::new(entry)]
    }
}
