//! Log entry format, and its decoder.
//!
//! ```text
//! entry   = version u8 | time_ms u64 | seed u64 | value_bytes_max u32 | command*
//! command = id u16 | argc varint | (length varint | bytes)*
//! integers are little-endian, varints LEB128
//! version 1 has no value_bytes_max: it uses the default of 8 MiB
//! ```
//!
//! The decoder accepts any bytes, and allocates nothing for a length that the input does not
//! contain.

use crate::keyspace::commands::table;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// The formats of an entry, without and with a limit of its own. A reader refuses any other.
pub(super) const VERSION: u8 = 1;
pub(super) const VERSION_WITH_LIMIT: u8 = 2;

/// The leader-assigned timestamp, random seed and size limit of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Milliseconds since 1970 by the leader's clock, never less than in an earlier entry once
    /// applied.
    pub time_ms: u64,
    /// The seed for commands that need randomness.
    pub seed: u64,
    /// The longest string that the entry may create, in bytes. The leader's setting counts.
    pub value_bytes_max: u32,
}

impl Stamp {
    /// The default string size limit: 8 MiB.
    pub const VALUE_BYTES_MAX: u32 = 8 << 20;

    /// Returns a stamp with the usual limit.
    #[must_use]
    pub const fn new(time_ms: u64, seed: u64) -> Self {
        Self { time_ms, seed, value_bytes_max: Self::VALUE_BYTES_MAX }
    }
}

/// Why bytes are not an entry of the keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The format is of another version.
    #[error("unknown format version {0}")]
    Version(u8),
    /// The input ends early, or a count exceeds the remaining bytes.
    #[error("truncated entry")]
    Short,
    /// A length is not in its shortest form, or has more than 32 bits.
    #[error("malformed length")]
    Length,
    /// No command of the keyspace has this number.
    #[error("unknown command number {0}")]
    Command(u16),
}

/// Reads the header of an entry, and returns its stamp and commands. Any bytes are safe.
///
/// # Errors
///
/// If the header is cut short or of another version. What follows is checked as the commands are
/// taken.
pub fn decode(payload: &[u8]) -> Result<(Stamp, Commands<'_>), DecodeError> {
    let mut input = Commands { rest: payload };
    let [version] = input.array()?;
    let time_ms = u64::from_le_bytes(input.array()?);
    let seed = u64::from_le_bytes(input.array()?);
    let value_bytes_max = match version {
        VERSION => Stamp::VALUE_BYTES_MAX,
        VERSION_WITH_LIMIT => u32::from_le_bytes(input.array()?),
        _ => return Err(DecodeError::Version(version)),
    };
    Ok((Stamp { time_ms, seed, value_bytes_max }, input))
}

/// The commands in a piece of an entry, in order.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Commands<'a> {
    /// Takes the next command: its arguments replace those in `args`. `None` at the end.
    ///
    /// # Errors
    ///
    /// If the bytes are not a command; the rest then means nothing.
    pub fn next(&mut self, args: &mut Args<'a>) -> Result<Option<&'static Spec>, DecodeError> {
        let Some((spec, count)) = self.head()? else { return Ok(None) };
        args.clear();
        for _ in 0..count {
            args.push(self.arg()?);
        }
        Ok(Some(spec))
    }

    /// Returns the number of the next command without decoding it.
    pub(super) fn peek_id(&self) -> Option<u16> {
        self.rest.first_chunk().copied().map(u16::from_le_bytes)
    }

    /// Passes over the next command, and returns which it is and how many arguments it has.
    pub(super) fn skip(&mut self) -> Result<Option<(&'static Spec, usize)>, DecodeError> {
        let Some((spec, count)) = self.head()? else { return Ok(None) };
        for _ in 0..count {
            self.arg()?;
        }
        Ok(Some((spec, count)))
    }

    /// Takes what stands before the arguments.
    fn head(&mut self) -> Result<Option<(&'static Spec, usize)>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let id = u16::from_le_bytes(self.array()?);
        let spec = table::by_id(id).ok_or(DecodeError::Command(id))?;
        let count = self.varint()?;
        // Each argument takes at least the byte of its length, so a false count is found before
        // anything is reserved.
        if count > self.rest.len() {
            return Err(DecodeError::Short);
        }
        Ok(Some((spec, count)))
    }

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

    fn varint(&mut self) -> Result<usize, DecodeError> {
        let (value, rest) = varint::take(self.rest).map_err(|error| match error {
            varint::Error::Short => DecodeError::Short,
            varint::Error::Malformed => DecodeError::Length,
        })?;
        self.rest = rest;
        Ok(value)
    }
}
