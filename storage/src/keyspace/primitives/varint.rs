//! LEB128 variable-length integers: seven bits per byte, least significant first.

/// The longest encoding: 32 bits, at seven per byte.
const BYTES_MAX: usize = 5;

/// An error in decoding a length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// The input is truncated.
    Short,
    /// The encoding is not the shortest, or exceeds 32 bits.
    Malformed,
}

/// Returns how many bytes a length takes.
pub(crate) fn len(value: usize) -> usize {
    (usize::BITS - (value | 1).leading_zeros()).div_ceil(7) as usize
}

/// Appends a length.
///
/// # Panics
///
/// If it has more than 32 bits.
#[inline]
pub(crate) fn put(buffer: &mut Vec<u8>, value: usize) {
    if value < 0x80 { buffer.push(value as u8) } else { put_long(buffer, value) }
}

fn put_long(buffer: &mut Vec<u8>, value: usize) {
    let start = buffer.len();
    buffer.resize(start + len(value), 0);
    write(value, &mut buffer[start..]);
}

/// Appends bytes after their length.
pub(crate) fn put_bytes(buffer: &mut Vec<u8>, bytes: &[u8]) {
    put(buffer, bytes.len());
    buffer.extend_from_slice(bytes);
}

/// Writes a length into a slice of exactly its encoded size ([`len`]).
///
/// # Panics
///
/// If it has more than 32 bits.
pub(crate) fn write(value: usize, bytes: &mut [u8]) {
    let mut value = u32::try_from(value).expect("length fits in 32 bits");
    let last = bytes.len() - 1;
    for byte in &mut bytes[..last] {
        *byte = (value & 0x7f) as u8 | 0x80;
        value >>= 7;
    }
    bytes[last] = value as u8;
}

/// Decodes a length, and returns it with the remaining bytes. Any input is safe.
#[inline]
pub(crate) fn take(bytes: &[u8]) -> Result<(usize, &[u8]), Error> {
    match bytes {
        [byte @ ..0x80, rest @ ..] => Ok((usize::from(*byte), rest)),
        _ => take_long(bytes),
    }
}

#[inline(never)]
fn take_long(bytes: &[u8]) -> Result<(usize, &[u8]), Error> {
    let mut value = 0u64;
    let mut rest = bytes;
    for position in 0..BYTES_MAX {
        let (byte, after) = rest.split_first().ok_or(Error::Short)?;
        rest = after;
        value |= u64::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            let is_shortest = *byte != 0 || position == 0;
            let value = u32::try_from(value).map_err(|_| Error::Malformed)?;
            return if is_shortest { Ok((value as usize, rest)) } else { Err(Error::Malformed) };
        }
    }
    Err(Error::Malformed)
}
