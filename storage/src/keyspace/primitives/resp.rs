//! The RESP encoding of lengths, bulk strings and doubles, and replies that are partly encoded.
//!
//! The RESP frontend encodes replies, but a read with many elements encodes them as it finds them,
//! which saves building, weighing and freeing a [`Reply`] for each. Both use these functions.

use bytes::BytesMut;

use super::reply::{Reply, shortest};

/// The protocol version, which a client selects with HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, the initial protocol of a connection.
    #[default]
    Resp2,
    /// RESP3, which adds maps, sets and doubles, and has a single null.
    Resp3,
}

impl Protocol {
    /// Returns the type byte of an out-of-band message. RESP2 uses a plain array.
    #[must_use]
    pub fn push_marker(self) -> u8 {
        if self == Self::Resp3 { b'>' } else { b'*' }
    }

    /// Returns the number by which HELLO selects the protocol.
    #[must_use]
    pub fn version(self) -> i64 {
        if self == Self::Resp3 { 3 } else { 2 }
    }
}

/// An aggregate whose first items are encoded already.
#[derive(Clone, Debug, PartialEq)]
pub struct Encoded {
    /// The number of encoded items. A pair counts once.
    pub count: usize,
    /// The encoded items, without the header of the aggregate.
    pub bytes: BytesMut,
    /// An array, a set, a map or pairs: the type of the aggregate, with the items that follow.
    pub rest: Reply,
}

/// The panic message for an [`Encoded`] that has reached a script, HTTP or the log.
pub const ONLY_FOR_RESP: &str = "only the local reads of a RESP client return encoded items";

/// Appends a type byte, a text without line breaks, and a line end.
#[inline]
pub fn line(kind: u8, text: &[u8], out: &mut BytesMut) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Appends the header of an aggregate or of a bulk string.
#[inline]
pub fn length(kind: u8, value: usize, out: &mut BytesMut) {
    // Most lengths are short, and a copy of a fixed size needs no call.
    let digit = |digit: usize| b'0' + digit as u8;
    match value {
        ..10 => out.extend_from_slice(&[kind, digit(value), b'\r', b'\n']),
        10..100 => {
            out.extend_from_slice(&[kind, digit(value / 10), digit(value % 10), b'\r', b'\n'])
        }
        _ => long_length(kind, value, out),
    }
}

#[inline(never)]
fn long_length(kind: u8, value: usize, out: &mut BytesMut) {
    line(kind, itoa::Buffer::new().format(value).as_bytes(), out);
}

/// Appends a bulk string.
#[inline]
pub fn bulk(bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 16);
    length(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a double, which in RESP2 is a bulk string.
pub fn double(value: f64, protocol: Protocol, out: &mut BytesMut) {
    let text = shortest(value);
    match protocol {
        Protocol::Resp2 => bulk(text.as_bytes(), out),
        Protocol::Resp3 => line(b',', text.as_bytes(), out),
    }
}
