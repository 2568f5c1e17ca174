//! RDB length and string encodings.
//!
//! ```text
//! length = 00 | 6 bits  ·  01 | 14 bits  ·  0x80 | u32 big-endian  ·  0x81 | u64 big-endian
//! string = length | bytes
//!        | 0xc0 | i8  ·  0xc1 | i16  ·  0xc2 | i32              its digits; little-endian
//!        | 0xc3 | length packed | length unpacked | packed bytes    LZF
//! ```

use std::borrow::Cow;

use super::lzf;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::{Reply, TOO_LONG};

/// The most bytes that decoding may add to one payload. Compressed strings and shared field names
/// could otherwise expand a small request without bound.
const UNPACKED_BYTES_MAX: usize = 128 << 20;

/// Returns the error for a malformed payload.
pub(super) fn bad_data() -> Reply {
    Reply::error("ERR Bad data format")
}

/// Returns how many bytes decoding may add to one payload.
pub(super) fn unpacked_bytes_max(value_bytes_max: usize, cluster: &ClusterState) -> usize {
    cluster.scratch_bytes(UNPACKED_BYTES_MAX).max(2 * value_bytes_max)
}

/// Writes a length, or another number.
pub(super) fn put_length(output: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => output.push(length as u8),
        0x40..0x4000 => output.extend((length as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xffff_ffff => {
            output.push(0x80);
            output.extend((length as u32).to_be_bytes());
        }
        _ => {
            output.push(0x81);
            output.extend(length.to_be_bytes());
        }
    }
}

pub(super) fn put_string(output: &mut Vec<u8>, string: &[u8]) {
    let number = parse_i64(string).and_then(|number| i32::try_from(number).ok());
    let Some(number) = number else {
        put_length(output, string.len() as u64);
        output.extend_from_slice(string);
        return;
    };
    if let Ok(number) = i8::try_from(number) {
        output.extend([0xc0, number as u8]);
    } else if let Ok(number) = i16::try_from(number) {
        output.push(0xc1);
        output.extend(number.to_le_bytes());
    } else {
        output.push(0xc2);
        output.extend(number.to_le_bytes());
    }
}

/// A cursor over a payload.
#[derive(Debug)]
pub(crate) struct Input<'a> {
    rest: &'a [u8],
    unpacked_left: usize,
    /// The maximum length of a string value.
    value_bytes_max: usize,
    /// The working memory for building the value.
    pub(super) budget: usize,
}

enum StringHead {
    Length(u64),
    /// A special encoding: an integer or a compressed string.
    Form(u8),
}

impl<'a> Input<'a> {
    pub(crate) fn new(payload: &'a [u8], value_bytes_max: usize, cluster: &ClusterState) -> Self {
        let unpacked_left = unpacked_bytes_max(value_bytes_max, cluster);
        Self { rest: payload, unpacked_left, value_bytes_max, budget: cluster.working_memory() }
    }

    pub(super) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Charges the bytes that decompression or expansion produces.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        self.unpacked_left = self.unpacked_left.checked_sub(bytes).ok_or(TOO_LONG)?;
        Ok(())
    }

    pub(super) fn bytes(&mut self, count: usize) -> Result<&'a [u8], Reply> {
        self.rest.split_off(..count).ok_or_else(bad_data)
    }

    /// Takes `N` bytes as an array.
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Reply> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(bad_data)?;
        self.rest = rest;
        Ok(*bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Reply> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn head(&mut self) -> Result<StringHead, Reply> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Ok(match (first >> 6, low) {
            (0, _) => StringHead::Length(low.into()),
            (1, _) => StringHead::Length(u16::from_be_bytes([low, self.byte()?]).into()),
            (2, 0) => StringHead::Length(u32::from_be_bytes(self.array()?).into()),
            (2, 1) => StringHead::Length(u64::from_be_bytes(self.array()?)),
            (2, _) => return Err(bad_data()),
            _ => StringHead::Form(low),
        })
    }

    /// Takes a length, or another number.
    pub(super) fn length(&mut self) -> Result<u64, Reply> {
        match self.head()? {
            StringHead::Length(length) => Ok(length),
            StringHead::Form(_) => Err(bad_data()),
        }
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>, Reply> {
        let number = match self.head()? {
            StringHead::Length(length) => {
                let length = usize::try_from(length).map_err(|_| bad_data())?;
                return self.bytes(length).map(Cow::Borrowed);
            }
            StringHead::Form(0) => i8::from_le_bytes(self.array()?).into(),
            StringHead::Form(1) => i16::from_le_bytes(self.array()?).into(),
            StringHead::Form(2) => i32::from_le_bytes(self.array()?),
            StringHead::Form(3) => return self.packed().map(Cow::Owned),
            StringHead::Form(_) => return Err(bad_data()),
        };
        Ok(Cow::Owned(number.to_string().into_bytes()))
    }

    fn packed(&mut self) -> Result<Vec<u8>, Reply> {
        let packed = usize::try_from(self.length()?).map_err(|_| bad_data())?;
        let length = usize::try_from(self.length()?).map_err(|_| bad_data())?;
        let packed = self.bytes(packed)?;
        self.spend(length)?;
        lzf::unpack(packed, length).ok_or_else(bad_data)
    }
}
