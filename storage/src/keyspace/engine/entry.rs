//! Log entry format, and its decoder.
//!
//! ```text
//! entry   = version u8 | time_ms u64 | seed u64 | value_bytes_max u32 | (marker | command)*
//! command = id u16 | argc varint | (length varint | bytes)*
//! integers are little-endian, varints LEB128
//! version 1 has no value_bytes_max: it uses the default of 8 MiB
//! ```
//!
//! Feature level 3 adds markers, which have no reply:
//!
//! | ID, u16 | Body | Meaning |
//! |---|---|---|
//! | 410 | database u8 | Selects the database of the following commands, which is 0 at first |
//! | 411 | [`DedupId`], is_blocking u8 | Identifies the entry's request, or the next blocked call |
//! | 412 | length varint, replies | The commands are a script's effects; see [`Prelude::effects`] |
//! | 413 | elements u32 | The work of the effects, as the leader measured it |
//! | 414 | [`IdempotencyKey`] | Identifies the request for its client; from feature level 5 |
//! | 415 | length varint, list | The replies that marker 412 omits; from feature level 7 |
//! | 1000 | seed u64 | Begins the effects of another request, in database 0; from feature level 8 |
//! | 1001 | [`DedupId`] | Makes the command before it a request of its own; from level 11 |
//!
//! The decoder accepts any bytes, and allocates nothing for a length that the input does not
//! contain.

use bytes::{Buf, Bytes};

use crate::keyspace::commands::table;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::idempotency::IdempotencyKey;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// The entry format versions, without and with a size limit. The decoder rejects any other.
const VERSION: u8 = 1;
const VERSION_WITH_LIMIT: u8 = 2;
/// The size of an entry's header, and of its optional size limit.
pub(super) const HEADER_BYTES: usize = 1 + 8 + 8 + LIMIT_BYTES;
const LIMIT_BYTES: usize = 4;

const SELECT: u16 = 410;
const DEDUP_ID: u16 = 411;
const EFFECTS: u16 = 412;
const COST: u16 = 413;
const IDEMPOTENCY_KEY: u16 = 414;
const OMITTED: u16 = 415;
pub(super) const NEXT_PART: u16 = 1000;
const COMMAND_ID: u16 = 1001;

/// Appends the marker that identifies the last command.
pub(super) fn put_command_id(id: DedupId, output: &mut Vec<u8>) {
    output.extend(COMMAND_ID.to_le_bytes());
    id.encode(output);
}

pub(super) fn select_marker(db: DbIndex) -> [u8; 3] {
    let [low, high] = SELECT.to_le_bytes();
    [low, high, db.get()]
}

/// The markers at the start of an entry, or before a blocked call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prelude<'a> {
    pub(super) dedup_id: Option<DedupId>,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    /// Whether the request is a blocking command, which is not done while it finds nothing.
    pub(super) is_blocking: bool,
    /// Present if the leader has already run the commands and checked the memory limit. It holds
    /// the request's encoded replies if they are to be recorded.
    pub(super) effects: Option<&'a [u8]>,
    /// The list of the replies that `effects` lacks; see [`logged_replies`](super::logged_replies).
    pub(super) omitted: &'a [u8],
    /// The elements that the commands visit, if that is many. It only decides which thread applies
    /// the entry, and spares the replicas their own checks.
    pub(super) cost: Option<u32>,
    /// The random seed of a request that [shares](super::script::sharing) the entry of an earlier
    /// one. It is only decoded.
    pub(super) seed: Option<u64>,
}

impl Prelude<'_> {
    pub(super) fn size(self) -> usize {
        self.dedup_id.map_or(0, |_| 2 + DedupId::BYTES + 1)
            + self.effects.map_or(0, |replies| 2 + varint::len(replies.len()) + replies.len())
            + self.cost.map_or(0, |_| 2 + 4)
            + self.idempotency_key.map_or(0, |_| 2 + IdempotencyKey::BYTES)
            + match self.omitted.len() {
                0 => 0,
                bytes => 2 + varint::len(bytes) + bytes,
            }
    }

    pub(super) fn encode(self, output: &mut Vec<u8>) {
        if let Some(id) = self.dedup_id {
            output.extend(DEDUP_ID.to_le_bytes());
            id.encode(output);
            output.push(self.is_blocking.into());
        }
        if let Some(replies) = self.effects {
            output.extend(EFFECTS.to_le_bytes());
            varint::put_bytes(output, replies);
        }
        if let Some(cost) = self.cost {
            output.extend(COST.to_le_bytes());
            output.extend(cost.to_le_bytes());
        }
        if let Some(key) = self.idempotency_key {
            output.extend(IDEMPOTENCY_KEY.to_le_bytes());
            key.encode(output);
        }
        if !self.omitted.is_empty() {
            output.extend(OMITTED.to_le_bytes());
            varint::put_bytes(output, self.omitted);
        }
    }
}

/// The leader-assigned timestamp, random seed and size limit of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// The leader's clock in Unix milliseconds, minus the cluster's clock offset. Apply never lets
    /// it move log time back.
    pub time_ms: u64,
    /// The seed for commands that need randomness.
    pub seed: u64,
    /// The longest string that the entry may create, in bytes. The leader's setting counts.
    pub value_bytes_max: u32,
}

impl EntryHeader {
    /// The default string size limit: 8 MiB.
    pub const VALUE_BYTES_MAX: u32 = 8 << 20;

    /// Returns a header with the default size limit.
    #[must_use]
    pub const fn new(time_ms: u64, seed: u64) -> Self {
        Self { time_ms, seed, value_bytes_max: Self::VALUE_BYTES_MAX }
    }
}

/// Returns the payload of an entry that holds no command and only moves the time forward.
#[must_use]
pub fn time_entry(header: EntryHeader) -> Bytes {
    with_header(vec![0; HEADER_BYTES], header)
}

/// Entries up to this size are copied to drop their spare capacity. An entry stays in memory until
/// a snapshot covers it, and up to half of a grown buffer is unused. With a million small keys,
/// each written four times, this saves 5 % of a node's memory.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// Writes the header into its reserved space. A header without a limit skips the first bytes.
pub(super) fn with_header(mut entry: Vec<u8>, header: EntryHeader) -> Bytes {
    let has_limit = header.value_bytes_max != EntryHeader::VALUE_BYTES_MAX;
    let start = if has_limit { 0 } else { LIMIT_BYTES };
    let bytes = &mut entry[start..HEADER_BYTES];
    bytes[0] = if has_limit { VERSION_WITH_LIMIT } else { VERSION };
    bytes[1..9].copy_from_slice(&header.time_ms.to_le_bytes());
    bytes[9..17].copy_from_slice(&header.seed.to_le_bytes());
    if has_limit {
        bytes[17..].copy_from_slice(&header.value_bytes_max.to_le_bytes());
    }
    if entry.len() <= COPIED_BYTES_MAX && entry.len() < entry.capacity() {
        return Bytes::copy_from_slice(&entry[start..]);
    }
    let mut payload = Bytes::from(entry);
    payload.advance(start);
    payload
}

/// An error in decoding a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The format version is unknown.
    #[error("unknown format version {0}")]
    Version(u8),
    /// The input ends early, or a count exceeds the remaining bytes.
    #[error("truncated entry")]
    Short,
    /// A length is not in its shortest form, or has more than 32 bits.
    #[error("malformed length")]
    Length,
    /// The command ID is unknown.
    #[error("unknown command number {0}")]
    Command(u16),
}

/// Decodes the header of an entry, and returns it with the commands. Any input is safe.
///
/// # Errors
///
/// If the header is truncated or has an unknown version. The commands are validated as they are
/// read.
#[inline]
pub fn decode(payload: &[u8]) -> Result<(EntryHeader, Commands<'_>), DecodeError> {
    let mut input = Commands::new(payload);
    let [version] = input.array()?;
    let time_ms = u64::from_le_bytes(input.array()?);
    let seed = u64::from_le_bytes(input.array()?);
    let value_bytes_max = match version {
        VERSION => EntryHeader::VALUE_BYTES_MAX,
        VERSION_WITH_LIMIT => u32::from_le_bytes(input.array()?),
        _ => return Err(DecodeError::Version(version)),
    };
    Ok((EntryHeader { time_ms, seed, value_bytes_max }, input))
}

/// A cursor over encoded commands.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    pub(super) rest: &'a [u8],
    db: DbIndex,
}

impl<'a> Commands<'a> {
    pub(super) fn new(encoded: &'a [u8]) -> Self {
        Self { rest: encoded, db: DbIndex::ZERO }
    }

    /// Returns the database of the command that was taken last.
    #[must_use]
    pub fn db(&self) -> DbIndex {
        self.db
    }

    /// Returns the ID of the request, if no command of its entry has been taken yet.
    #[must_use]
    pub fn dedup_id(&self) -> Option<DedupId> {
        self.clone().prelude().ok()?.dedup_id
    }

    /// Returns whether an entry, from which no command has been taken, holds the effects of a fork.
    pub fn are_effects(mut self) -> bool {
        self.prelude().is_ok_and(|prelude| prelude.effects.is_some())
    }

    /// Returns the ID of each request in an entry, from which no command may have been taken.
    pub fn dedup_ids(self) -> impl Iterator<Item = Option<DedupId>> {
        let mut rest = Some(self);
        std::iter::from_fn(move || {
            let mut part = rest.take()?;
            let prelude = part.prelude().ok()?;
            rest = prelude.effects.and_then(|_| part.split_off_later_parts().ok()?);
            Some(prelude.dedup_id)
        })
    }

    /// Returns the specs of the remaining commands, up to the first malformed one.
    pub fn specs(mut self) -> impl Iterator<Item = &'static Spec> {
        std::iter::from_fn(move || Some(self.skip().ok()??.0))
    }

    /// Ends these effects where those of another request begin, and returns the rest.
    pub(super) fn split_off_later_parts(&mut self) -> Result<Option<Self>, DecodeError> {
        let mut later = self.clone();
        while later.peek_id() != Some(NEXT_PART) {
            if later.skip()?.is_none() {
                return Ok(None);
            }
        }
        self.rest = &self.rest[..self.rest.len() - later.rest.len()];
        Ok(Some(later))
    }

    /// Takes the markers before the next command.
    #[inline(always)]
    pub(super) fn prelude(&mut self) -> Result<Prelude<'a>, DecodeError> {
        match self.peek_id() {
            Some(SELECT..=OMITTED | NEXT_PART | COMMAND_ID) => self.markers(),
            _ => Ok(Prelude::default()),
        }
    }

    fn markers(&mut self) -> Result<Prelude<'a>, DecodeError> {
        let mut prelude = Prelude::default();
        while let Some(marker @ (SELECT..=OMITTED | NEXT_PART | COMMAND_ID)) = self.peek_id() {
            self.array::<2>()?;
            match marker {
                SELECT => {
                    let [number] = self.array()?;
                    self.db = DbIndex::new(number).ok_or(DecodeError::Command(marker))?;
                }
                DEDUP_ID => {
                    let id = DedupId::decode(&mut self.rest).map_err(|_| DecodeError::Short)?;
                    (prelude.dedup_id, prelude.is_blocking) = (Some(id), self.array()? != [0]);
                }
                NEXT_PART => {
                    (prelude.seed, self.db) =
                        (Some(u64::from_le_bytes(self.array()?)), DbIndex::ZERO)
                }
                COMMAND_ID => _ = self.array::<{ DedupId::BYTES }>()?,
                EFFECTS => prelude.effects = Some(self.arg()?),
                OMITTED => prelude.omitted = self.arg()?,
                COST => prelude.cost = Some(u32::from_le_bytes(self.array()?)),
                _ => {
                    let key = IdempotencyKey::decode(&mut self.rest);
                    prelude.idempotency_key = Some(key.map_err(|_| DecodeError::Short)?);
                }
            }
        }
        Ok(prelude)
    }

    /// Takes the next command: its arguments replace those in `args`. `None` at the end.
    ///
    /// # Errors
    ///
    /// If the next command is malformed. The cursor must not be used afterwards.
    pub fn next(&mut self, args: &mut Args<'a>) -> Result<Option<&'static Spec>, DecodeError> {
        let Some((spec, count)) = self.head()? else { return Ok(None) };
        args.clear();
        for _ in 0..count {
            args.push(self.arg()?);
        }
        Ok(Some(spec))
    }

    /// Takes the deduplication ID of the command that was taken last, if it has one of its own.
    #[inline(always)]
    pub(super) fn take_command_id(&mut self) -> Option<DedupId> {
        let mut rest = self.rest.strip_prefix(&COMMAND_ID.to_le_bytes())?;
        let id = DedupId::decode(&mut rest).ok()?;
        self.rest = rest;
        Some(id)
    }

    /// Returns the ID of the next command without decoding it.
    pub(super) fn peek_id(&self) -> Option<u16> {
        self.rest.first_chunk().copied().map(u16::from_le_bytes)
    }

    /// Skips the next command, and returns its spec and its number of arguments.
    #[inline(always)]
    pub(super) fn skip(&mut self) -> Result<Option<(&'static Spec, usize)>, DecodeError> {
        let Some((spec, count)) = self.head()? else { return Ok(None) };
        for _ in 0..count {
            self.arg()?;
        }
        Ok(Some((spec, count)))
    }

    /// Takes the markers, the ID and the argument count of a command.
    #[inline(always)]
    pub(super) fn head(&mut self) -> Result<Option<(&'static Spec, usize)>, DecodeError> {
        self.prelude()?;
        if self.rest.is_empty() {
            return Ok(None);
        }
        let id = u16::from_le_bytes(self.array()?);
        let spec = table::by_id(id).ok_or(DecodeError::Command(id))?;
        let count = self.varint()?;
        // Each argument takes at least one byte, so a false count is detected before any
        // allocation.
        if count > self.rest.len() {
            return Err(DecodeError::Short);
        }
        Ok(Some((spec, count)))
    }

    #[inline(always)]
    fn arg(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.varint()?;
        let (arg, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(arg)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<usize, DecodeError> {
        let (value, rest) = varint::take(self.rest).map_err(|error| match error {
            varint::Error::Short => DecodeError::Short,
            varint::Error::Malformed => DecodeError::Length,
        })?;
        self.rest = rest;
        Ok(value)
    }
}
