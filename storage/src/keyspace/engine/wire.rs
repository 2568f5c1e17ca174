//! Wire encoding of a batch that a follower forwards to the leader.
//!
//! ```text
//! follows = 4 u8 | deduplication ID of the predecessor | any of the below from feature level 7
//! limited = 3 u8 | limit of the replies as text u32 | joined or batch     from feature level 7
//! joined = 2 u8 | (kind u8 | is_bound u8 | length varint | batch)+        from feature level 6
//! batch = is_atomic u8 | length varint | caller, if any | length varint | leading reads
//!       | idempotency key marker, if any | commands from the first write on
//! ```
//!
//! Commands are encoded as in a log entry. The deduplication ID travels beside the batch.

use super::batch::Batch;
use super::batch::routing::Position;
use super::batch::steps::{Step, StepKind};
use super::entry::{Commands, Prelude};
use crate::keyspace::commands::internal::{admin, cache, serve, shard};
use crate::keyspace::commands::scripting;
use crate::keyspace::commands::search::manage;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::users::caller::{CallerDecoder, CallerEncoder};

/// Internal commands that only the leader itself may propose.
const LEADER_ONLY: [u16; 12] = [
    shard::CLAIM,
    serve::SERVE,
    serve::CALL,
    scripting::CHANGE_STORE,
    admin::UPGRADE,
    admin::RESET_CLOCK,
    admin::SET_CLOCK_OFFSET,
    admin::DEFAULT_MAXMEMORY,
    admin::SET_ROSTER,
    manage::BUILD,
    cache::FLAGS,
    cache::EVICT,
];

/// The first byte of a joined batch.
const JOINED: u8 = 2;
/// The first byte of a batch with [`Batch::limit_reply_text`].
const LIMITED: u8 = 3;
/// The first byte of a batch that follows a [`Position::Logged`].
const FOLLOWS: u8 = 4;
/// A kind is encoded as its position here.
const STEP_KINDS: [StepKind; 3] = [StepKind::Commands, StepKind::Watch, StepKind::Attempt];

impl Batch {
    /// Encodes the commands, their databases, their caller, their idempotency key, and whether they
    /// are a transaction.
    #[must_use]
    pub fn to_wire(&self) -> Vec<u8> {
        self.to_wire_with(&mut CallerEncoder::default())
    }

    /// As [`Batch::to_wire`], but faster for a series of batches with the same caller.
    #[must_use]
    pub fn to_wire_with(&self, callers: &mut CallerEncoder) -> Vec<u8> {
        let mut output = Vec::new();
        if let Some(Position::Logged(id)) = self.predecessor() {
            output.push(FOLLOWS);
            id.encode(&mut output);
        }
        if let Some(bytes) = self.reply_limits().text_bytes {
            output.push(LIMITED);
            output.extend(bytes.get().to_le_bytes());
        }
        if !self.steps().is_empty() {
            return encode_steps(self.steps(), output, callers);
        }
        let [reads, written] = self.commands();
        let has_permissions = self.is_speculative() || self.properties.needs_permissions;
        let caller =
            self.caller().map(|it| callers.encode(it, has_permissions)).unwrap_or_default();
        output.reserve_exact(11 + caller.len() + self.size());
        output.push(self.is_atomic().into());
        varint::put_bytes(&mut output, caller);
        varint::put_bytes(&mut output, reads.rest);
        Prelude { idempotency_key: self.idempotency_key(), ..Prelude::default() }
            .encode(&mut output);
        output.extend_from_slice(written.rest);
        output
    }

    /// Decodes [`Batch::to_wire`]. Any bytes are safe; malformed ones give `None`.
    #[must_use]
    pub fn from_wire(input: &[u8]) -> Option<Self> {
        Self::from_wire_with(input, &mut CallerDecoder::default())
    }

    /// As [`Batch::from_wire`], but faster for a series of batches with the same caller.
    #[must_use]
    pub fn from_wire_with(input: &[u8], callers: &mut CallerDecoder) -> Option<Self> {
        let Some(mut rest) = input.strip_prefix(&[FOLLOWS]) else {
            return Self::decode_alone(input, callers);
        };
        let id = DedupId::decode(&mut rest).ok()?;
        let mut batch = Self::decode_alone(rest, callers)?;
        batch.follow(Some(Position::Logged(id)));
        Some(batch)
    }

    fn decode_alone(input: &[u8], callers: &mut CallerDecoder) -> Option<Self> {
        let [LIMITED, rest @ ..] = input else { return Self::decode_unlimited(input, callers) };
        let (bytes, rest) = rest.split_first_chunk()?;
        let mut batch = Self::decode_unlimited(rest, callers)?;
        batch.limit_reply_text(u32::from_le_bytes(*bytes) as usize);
        Some(batch)
    }

    fn decode_unlimited(input: &[u8], callers: &mut CallerDecoder) -> Option<Self> {
        match input {
            [JOINED, steps @ ..] => decode_steps(steps, callers).map(Self::join),
            _ => Self::decode_commands(input, callers),
        }
    }

    fn decode_commands(input: &[u8], callers: &mut CallerDecoder) -> Option<Self> {
        let (is_atomic, input) = input.split_first()?;
        let (length, input) = varint::take(input).ok()?;
        let (caller, input) = input.split_at_checked(length)?;
        let (length, input) = varint::take(input).ok()?;
        let (reads, written) = input.split_at_checked(length)?;
        let (mut batch, mut args) = (Self::new(), Args::default());
        if *is_atomic != 0 {
            batch.set_atomic();
        }
        if !caller.is_empty() {
            batch.set_caller(callers.decode(caller)?);
        }
        for mut commands in [reads, written].map(Commands::new) {
            while let Some(spec) = commands.next(&mut args).ok()? {
                if LEADER_ONLY.contains(&spec.id) {
                    return None;
                }
                batch.select(commands.db());
                batch.push(spec, args.from(0));
                if let Some(id) = commands.take_command_id() {
                    // Only the single writes of a pipeline are merged.
                    let is_merged = spec.is_write() && !batch.is_atomic() && !spec.is_scripting();
                    is_merged.then(|| batch.identify_last(id))?;
                }
            }
        }
        // The sender has logged these reads; see `Batch::follow`.
        if !batch.has_writes() && Commands::new(written).skip().ok()?.is_some() {
            batch.log_reads();
        }
        if let Some(key) = Commands::new(written).prelude().ok()?.idempotency_key {
            batch.set_idempotency_key(key);
        }
        Some(batch)
    }
}

fn encode_steps(steps: &[Step], mut output: Vec<u8>, callers: &mut CallerEncoder) -> Vec<u8> {
    output.push(JOINED);
    for Step { batch, kind, is_bound } in steps {
        let kind = STEP_KINDS.iter().position(|it| it == kind).expect("every kind is listed");
        output.extend([kind as u8, u8::from(*is_bound)]);
        varint::put_bytes(&mut output, &batch.to_wire_with(callers));
    }
    output
}

fn decode_steps(mut input: &[u8], callers: &mut CallerDecoder) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while steps.is_empty() || !input.is_empty() {
        let (&[kind, is_bound], rest) = input.split_first_chunk()?;
        let (length, rest) = varint::take(rest).ok()?;
        let (batch, rest) = rest.split_at_checked(length)?;
        let batch = Batch::decode_commands(batch, callers).filter(|batch| !batch.is_empty())?;
        let step = Step::new(batch, *STEP_KINDS.get(usize::from(kind))?);
        steps.push(Step { is_bound: is_bound != 0, ..step });
        input = rest;
    }
    Some(steps)
}
