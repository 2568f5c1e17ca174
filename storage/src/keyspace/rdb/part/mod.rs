//! A part of a value: the unit in which an import sends data, and the argument of `rdb.part`.
//!
//! ```text
//! arguments = key | header | payload
//! header    = type u8 | flags u8 | deadline u64?        flags: 1 first part · 2 last part
//! payload   = the bytes of a string  ·  element*  ·  a fragment of a JSON document
//! ```
//!
//! Parts are logged, so this format must never change. They are not compressed, so that the data
//! that a part adds is proportional to its size.

pub(crate) mod element;
mod fingerprint;
pub(crate) mod fragment;
pub(crate) mod merge;
pub(crate) mod union;
pub(crate) mod validate;

use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::number::parse_i64;
use element::{Chunk, Element, Elements, Type};
use validate::PartError;

/// The longest key, as on every other path into the keyspace.
pub(crate) const KEY_BYTES_MAX: usize = 64 << 10;
/// An upper bound for the bytes of a part in a batch, besides its key and payload.
pub(super) const OVERHEAD_BYTES: usize = 32;

const FIRST: u8 = 1;
const LAST: u8 = 2;

/// Size limits for the parts of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limit for a string, and for each string in a collection.
    pub value_bytes_max: usize,
    /// A collection is cut into parts of about this size.
    pub part_bytes: usize,
    /// The limit for [`Part::bytes`]. A string or a large element can fill a part up to it.
    pub part_bytes_max: usize,
}

/// The second argument of `rdb.part`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) value_type: Type,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    pub(crate) deadline: Option<u64>,
}

impl Header {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let [value_type, flags @ 0..=3, deadline @ ..] = bytes else { return None };
        let deadline = match deadline {
            [] => None,
            _ => Some(u64::try_from(i64::from_le_bytes(deadline.try_into().ok()?)).ok()?),
        };
        let value_type = *Type::ALL.get(usize::from(*value_type))?;
        let (is_first, is_last) = (flags & FIRST != 0, flags & LAST != 0);
        let is_valid = value_type != Type::String || is_first && is_last;
        is_valid.then_some(Self { value_type, is_first, is_last, deadline })
    }

    pub(crate) fn encode(self, buffer: &mut [u8; 10]) -> &[u8] {
        buffer[0] = self.value_type as u8;
        buffer[1] = (u8::from(self.is_first) * FIRST) | (u8::from(self.is_last) * LAST);
        let Some(deadline) = self.deadline else { return &buffer[..2] };
        buffer[2..].copy_from_slice(&deadline.to_le_bytes());
        buffer
    }
}

/// A value from an RDB file, or some of the elements of a large one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The database of the key.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
    /// When the key expires, in Unix milliseconds. Only the last part sets it.
    pub deadline_ms: Option<u64>,
    /// The type, as TYPE names it.
    pub type_name: &'static str,
    /// Whether the part replaces the key. Later parts add to it.
    pub is_first: bool,
    /// Whether the part completes the key.
    pub is_last: bool,
    value_type: Type,
    /// The number of elements in earlier parts.
    start: u64,
    pub(crate) payload: Vec<u8>,
}

impl Part {
    pub(super) fn new(
        db: DbIndex,
        key: Vec<u8>,
        deadline_ms: Option<u64>,
        value_type: Type,
        chunk: Chunk,
    ) -> Self {
        let Chunk { payload, start, is_last } = chunk;
        let (type_name, is_first) = (value_type.name(), start == 0);
        Self { db, key, deadline_ms, type_name, is_first, is_last, value_type, start, payload }
    }

    pub(crate) fn header(&self) -> Header {
        let Self { value_type, is_first, is_last, deadline_ms: deadline, .. } = *self;
        Header { value_type, is_first, is_last, deadline }
    }

    /// Returns an upper bound for the bytes that the part takes in a batch.
    #[must_use]
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.key.len() + self.payload.len()
    }

    /// Returns whether the value is a hash, set, sorted set, list or stream.
    #[must_use]
    pub fn is_mergeable(&self) -> bool {
        self.value_type.is_mergeable()
    }

    /// Returns the value, if it is a string that INCR accepts.
    #[must_use]
    pub fn counter(&self) -> Option<i64> {
        (self.value_type == Type::String).then(|| parse_i64(&self.payload)).flatten()
    }

    /// Decodes the part as the server will.
    ///
    /// # Errors
    ///
    /// If the server would refuse it, or it exceeds a limit.
    pub fn check(&self, limits: &Limits) -> Result<(), PartError> {
        validate::size("a key", self.key.len(), KEY_BYTES_MAX)?;
        validate::payload(self.value_type, &self.payload, limits.value_bytes_max)?;
        validate::size("a part", self.bytes(), limits.part_bytes_max)
    }

    /// Returns whether the key, or each hash field in this part, has expired at `now_ms`.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let is_due = |deadline: Option<u64>| deadline.is_some_and(|it| it <= now_ms);
        let is_expired = |it| matches!(it, Element::Field { deadline, .. } if is_due(deadline));
        is_due(self.deadline_ms)
            || self.value_type == Type::Hash && Elements(&self.payload).all(is_expired)
    }

    /// Returns a hash of the part's content, or `None` if all of it has expired at `now_ms`.
    ///
    /// The wrapping sum over the parts of a key depends only on its logical value: not on the
    /// encoding, the cuts between parts, the key's deadline, or state that a replica does not share
    /// with its primary.
    #[must_use]
    pub fn fingerprint(&self, now_ms: u64) -> Option<u128> {
        if self.deadline_ms.is_some_and(|deadline| deadline <= now_ms) {
            return None;
        }
        fingerprint::of(self.value_type, &self.payload, self.start, now_ms)
    }
}
