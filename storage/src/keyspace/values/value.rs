//! The value of a key, borrowed or owned: a string or a collection.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::collection::{Collection, Kind};
use super::content::Content;
use super::long_str::LongStr;
use super::patched_str::{PatchedStr, within};
use crate::keyspace::primitives::digest::digest_of;
use crate::keyspace::primitives::encoding::{read_bytes, write_bytes};
use crate::keyspace::primitives::reply::{Reply, WRONG_TYPE};

/// The hard limit on a string's length, as in Redis. Each log entry carries its own, usually lower,
/// limit; otherwise a 40-byte SETRANGE could allocate this much on every node.
pub(crate) const VALUE_BYTES_MAX: usize = 512 << 20;

pub(crate) const TAG_STRING: u8 = 1;

/// A borrowed value of any type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    /// A string. Numbers are stored as text.
    Str(Str<'a>),
    /// A collection.
    Collection(&'a Collection),
}

#[derive(Clone, Debug)]
pub(crate) enum Owned {
    /// A string.
    Str(LongStr),
    /// A long string that a script has edited.
    Patched(Arc<PatchedStr>),
    /// A collection.
    Collection(Collection),
}

/// The bytes of a string.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Str<'a> {
    /// Bytes borrowed from elsewhere, such as a request. Keeping them needs a copy.
    Borrowed(&'a [u8]),
    /// Bytes stored inline, in the same allocation as their key.
    Short(&'a dyn InlineStr),
    /// Bytes stored in an allocation of their own.
    Long(&'a Bytes),
    /// A long string that a script has edited. [`Str::as_bytes`] may have to copy it.
    Patched(&'a Arc<PatchedStr>),
}

/// The owner of a string that is stored in the same allocation as its key.
pub(crate) trait InlineStr: fmt::Debug {
    /// Returns the string.
    fn short(&self) -> &[u8];

    /// Returns a slice of the string that can outlive the owner.
    fn share_short(&self, range: Range<usize>) -> Bytes;
}

impl<'a> Str<'a> {
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Short(item) => item.short(),
            Self::Long(bytes) => bytes,
            Self::Patched(string) => string.whole(),
        }
    }

    pub(crate) fn len(self) -> usize {
        if let Self::Patched(string) = self { string.len() } else { self.as_bytes().len() }
    }

    /// Returns a range, cut off at the end of the string.
    pub(crate) fn read(self, range: Range<usize>) -> Cow<'a, [u8]> {
        match self {
            Self::Patched(string) => string.read(range).into(),
            _ => Cow::Borrowed(&self.as_bytes()[within(range, self.len())]),
        }
    }

    /// Returns the string as bytes that can outlive it.
    pub(crate) fn to_bytes(self) -> Bytes {
        self.slice(0..self.len())
    }

    /// Returns a slice that can outlive the string.
    pub(crate) fn slice(self, range: Range<usize>) -> Bytes {
        match self {
            Self::Borrowed(bytes) => Bytes::copy_from_slice(&bytes[range]),
            Self::Short(item) => item.share_short(range),
            Self::Long(bytes) => bytes.slice(range),
            Self::Patched(string) if range.len() == string.len() => string.whole().clone(),
            Self::Patched(string) => string.read(range).into(),
        }
    }
}

impl<'a> From<&'a [u8]> for Value<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Str(Str::Borrowed(bytes))
    }
}

impl<'a> Value<'a> {
    /// Returns the name of the type, as TYPE does.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Str(_) => "string",
            Self::Collection(collection) => collection.content().type_name(),
        }
    }

    /// Returns the bytes of a string; for any other type the error is WRONGTYPE.
    pub(crate) fn as_str(self) -> Result<Str<'a>, Reply> {
        match self {
            Self::Str(string) => Ok(string),
            Self::Collection(_) => Err(WRONG_TYPE),
        }
    }

    /// Returns a collection of type `T`, or WRONGTYPE.
    pub(crate) fn as_kind<T: Kind>(self) -> Result<&'a T, Reply> {
        match self {
            Self::Collection(collection) => T::of(collection).ok_or(WRONG_TYPE),
            Self::Str(_) => Err(WRONG_TYPE),
        }
    }

    /// Returns the earliest deadline of a hash's fields.
    pub(crate) fn field_deadline(self) -> Option<u64> {
        match self {
            Self::Collection(Collection::Hash(hash)) => hash.next_deadline(),
            _ => None,
        }
    }

    /// Returns whether this is a hash whose fields have all expired at `time`.
    pub(crate) fn has_expired(self, time: u64) -> bool {
        matches!(self, Self::Collection(Collection::Hash(hash)) if hash.live(time).len() == 0)
    }

    /// Returns an owned value. It may copy a string, and shares a collection.
    pub(crate) fn to_owned(self) -> Owned {
        match self {
            Self::Str(Str::Patched(string)) => Owned::Patched(Arc::clone(string)),
            Self::Str(string) => Owned::Str(string.to_bytes().into()),
            Self::Collection(collection) => Owned::Collection(collection.clone()),
        }
    }
}

/// Snapshot encoding and digests.
impl Value<'_> {
    /// Returns the type tag in snapshots. Zero is reserved as the end marker.
    pub(crate) fn type_tag(self) -> u8 {
        match self {
            Self::Str(_) => TAG_STRING,
            Self::Collection(collection) => collection.type_tag(),
        }
    }

    /// Writes the value's encoding, which follows the key in a snapshot.
    pub(crate) fn write_to(self, output: &mut impl Write) -> io::Result<()> {
        match self {
            Self::Str(bytes) => write_bytes(bytes.as_bytes(), output),
            Self::Collection(collection) => collection.content().write_to(output),
        }
    }

    /// Returns the encoded size of the content.
    pub(crate) fn content_bytes(self) -> usize {
        match self {
            Self::Str(string) => string.len(),
            Self::Collection(collection) => {
                let mut counter = Counter(0);
                let written = collection.content().write_to(&mut counter);
                written.expect("writing to a counter cannot fail");
                counter.0
            }
        }
    }

    /// Returns a hash of the content.
    pub(crate) fn digest(self) -> u128 {
        match self {
            Self::Str(bytes) => digest_of(bytes.as_bytes()),
            Self::Collection(collection) => collection.digest(),
        }
    }
}

impl Owned {
    pub(crate) fn as_value(&self) -> Value<'_> {
        match self {
            Self::Str(string) => Value::Str(Str::Long(string.bytes())),
            Self::Patched(string) => Value::Str(Str::Patched(string)),
            Self::Collection(collection) => Value::Collection(collection),
        }
    }

    /// Reads a value of a type from a snapshot.
    pub(crate) fn read_from(tag: u8, input: &mut impl Read) -> io::Result<Self> {
        match tag {
            TAG_STRING => Ok(Self::Str(Bytes::from(read_bytes(input, VALUE_BYTES_MAX)?).into())),
            _ => Collection::read_from(tag, input).map(Self::Collection),
        }
    }
}

/// Counts the bytes that are written to it.
struct Counter(usize);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
