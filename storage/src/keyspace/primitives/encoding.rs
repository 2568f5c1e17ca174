//! Snapshot field encoding: little-endian integers and length-prefixed byte strings.

use std::io::{self, Read, Write};

/// The most that a length prefix alone can allocate, before any of its bytes are read.
const PREALLOCATED_BYTES_MAX: usize = 64 << 10;

/// Writes a length-prefixed byte string.
pub(crate) fn write_bytes(bytes: &[u8], output: &mut (impl Write + ?Sized)) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(|_| invalid("snapshot field exceeds 4 GiB"))?;
    output.write_all(&length.to_le_bytes())?;
    output.write_all(bytes)
}

/// Reads a length-prefixed byte string. Memory grows with the bytes read, not with the declared
/// length.
pub(crate) fn read_bytes(
    input: &mut (impl Read + ?Sized),
    length_max: usize,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_bytes_into(input, length_max, &mut bytes).map(|()| bytes)
}

/// As [`read_bytes`], but replaces the contents of a buffer.
pub(crate) fn read_bytes_into(
    input: &mut (impl Read + ?Sized),
    length_max: usize,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    let length = u32::from_le_bytes(read_array(input)?) as usize;
    if length > length_max {
        return Err(corrupt(format!("field of {length} bytes exceeds the limit of {length_max}")));
    }
    bytes.truncate(length);
    input.read_exact(bytes)?;
    while bytes.len() < length {
        // The buffer becomes the stored value, so it must end without spare capacity.
        let start = bytes.len();
        let more = (length - start).min(PREALLOCATED_BYTES_MAX.max(start.saturating_mul(15)));
        bytes.reserve_exact(more);
        bytes.resize(start + more, 0);
        input.read_exact(&mut bytes[start..])?;
    }
    Ok(())
}

pub(crate) fn read_u64(input: &mut (impl Read + ?Sized)) -> io::Result<u64> {
    read_array(input).map(u64::from_le_bytes)
}

pub(crate) fn read_array<const N: usize>(input: &mut (impl Read + ?Sized)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Returns the error for data that this build cannot read or write.
pub(crate) fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// Returns the error for a snapshot that breaks a rule of its format.
pub(crate) fn corrupt(reason: impl std::fmt::Display) -> io::Error {
    invalid(format!("corrupt snapshot: {reason}"))
}
