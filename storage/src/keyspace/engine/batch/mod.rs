//! Command batches: the encoder for log entries (format in [`entry`](super::entry)).
//!
//! A [`Batch`] encodes each command as it is pushed. Reads before the first write go into a
//! separate buffer and never reach the log, so proposing a pipeline copies it at most once.

mod encoder;
pub(in crate::keyspace) mod key_hashes;
mod markers;
mod memory_needs;
pub(in crate::keyspace) mod merge;
pub(in crate::keyspace) mod pieces;
mod properties;
pub(in crate::keyspace) mod routing;
mod split;
pub(in crate::keyspace) mod steps;

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;

use super::entry::{Commands, EntryHeader};
use super::reads::Reads;
use crate::keyspace::commands::internal::serve;
use crate::keyspace::commands::table::{by_id, internal};
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::command::Spec;
use encoder::Encoder;
use markers::Markers;
use memory_needs::MemoryNeeds;
use merge::Merger;
use pieces::Pieces;
use properties::Properties;
use routing::Routing;
use steps::Step;

/// A request: commands that run in order. The leading reads bypass the log, and the commands from
/// the first write on form one log entry.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    encoder: Encoder,
    pub(super) properties: Properties,
    pub(super) memory: MemoryNeeds,
    routing: Routing,
    is_atomic: bool,
    /// Set if a [`Merger`] may take the only command.
    merge_key: Option<NonZeroU32>,
    extras: Option<Box<Extras>>,
}

const _: () = assert!(size_of::<Batch>() <= 160, "batches are moved often; use `Extras`");

/// The parts that most batches lack.
#[derive(Clone, Debug, Default)]
struct Extras {
    markers: Markers,
    /// See [`Batch::prepare_duplicate`].
    entry_copy: Option<Vec<u8>>,
    /// See [`Batch::join`].
    steps: Vec<Step>,
    step_bytes: usize,
    /// See [`Batch::set_client`].
    client: Option<Arc<str>>,
    /// See [`Batch::records_job`].
    records_job: bool,
}

impl Batch {
    /// Commands of this size take too long to copy or apply on the event loop.
    pub const LARGE_BYTES: usize = 4 << 20;

    /// Returns an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(super) fn of_id(id: u16, args: &[&[u8]]) -> Self {
        let mut batch = Self::new();
        batch.push(by_id(id).expect("internal commands are in the table"), args);
        batch
    }

    pub(super) fn of_name(name: &str, args: &[&[u8]]) -> Self {
        Self::of_id(internal(name).expect("internal commands are in the table").id, args)
    }

    /// Adds a read or write command. `args` excludes the command name.
    ///
    /// A [heavy](Spec::is_heavy) command should not follow a write: in a log entry it would delay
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

    /// Starts a command. Returns the buffer to append its arguments to.
    #[inline]
    fn begin_command(&mut self, spec: &'static Spec, args: &[&[u8]]) -> &mut Vec<u8> {
        assert!(!spec.is_session(), "a session command cannot be added to a batch");
        let bytes: usize = args.iter().map(|arg| varint::len(arg.len()) + arg.len()).sum();
        let bytes = size_of_val(&spec.id) + varint::len(args.len()) + bytes;
        self.properties.add(spec, args, self.has_writes());
        self.memory.add(spec, args, self.is_atomic);
        let is_first = self.is_empty() && bytes <= Merger::BYTES_MAX;
        self.merge_key = if is_first { self.merge_key_of(spec, args) } else { None };
        self.encoder.begin(spec, args, bytes)
    }

    /// Returns an empty transaction that logs all its commands, reads too.
    pub(super) fn for_effects(capacity: usize) -> Self {
        let mut effects = Self { is_atomic: true, ..Self::default() };
        effects.encoder = Encoder::with_entry(capacity);
        effects
    }

    /// Moves the leading reads into the log entry, so that every replica sees them.
    pub(super) fn log_reads(&mut self) {
        self.encoder.log_reads();
        (self.properties.is_heavy, self.properties.may_walk) = (false, false);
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

    /// Returns the number of commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.encoder.len
    }

    /// Returns whether the batch has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.encoder.len == 0
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    #[inline]
    pub fn size(&self) -> usize {
        self.encoder.size()
            + self.transaction_marker().len()
            + self.extras.as_ref().map_or(0, |it| it.markers.prelude().size() + it.step_bytes)
    }

    /// Returns the commands of the log entry: those from the first write on.
    #[must_use]
    pub fn written(&self) -> Commands<'_> {
        let [_, written] = self.commands();
        written
    }

    /// Returns the spec of the first command.
    #[must_use]
    pub fn first_spec(&self) -> Option<&'static Spec> {
        let [mut reads, mut entry] = self.commands();
        let first = reads.skip().ok()?.or_else(|| entry.skip().ok()?);
        first.map(|(spec, _)| spec)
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

    /// Returns the leading reads, and the payload of the log entry if there is a write.
    #[must_use]
    pub fn into_parts(self, header: EntryHeader) -> (Reads, Option<Bytes>) {
        let mut markers = Vec::new();
        if let Some(prelude) = self.extras.as_ref().map(|it| it.markers.prelude()) {
            markers.reserve_exact(prelude.size());
            prelude.encode(&mut markers);
        }
        markers.extend_from_slice(self.transaction_marker());
        let Properties { is_heavy, may_walk, is_isolated, .. } = self.properties;
        let is_atomic = self.is_atomic || self.has_writes();
        let protocol = self.routing.protocol.filter(|_| !is_atomic);
        let (memory_limit, seed, caller) = (self.memory_limit(), header.seed, self.routing.caller);
        let (bytes, payload) = self.encoder.finish(header, &markers);
        let reads = Reads {
            bytes,
            is_heavy,
            may_walk,
            is_isolated,
            is_atomic,
            memory_limit,
            seed,
            next_entry_ms: None,
            caller,
            wants_report: false,
            protocol,
        };
        (reads, payload)
    }
}
