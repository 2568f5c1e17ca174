//! Streaming reply encoder for RESP2 and RESP3.
//!
//! An `MGET` of a thousand 8 MiB values is a thousand pointers in memory but gigabytes on the wire.
//! To bound the cost of a slow reader, aggregates are encoded in steps with socket writes in
//! between, and large values are never copied.
//!
//! `redis_protocol` encodes the frames, with these exceptions:
//!
//! - Aggregate headers and large values, because the crate encodes only complete frames in memory.
//! - Bulk strings and integers. The crate takes over 40 ns more for each, which is 4% of a
//!   pipelined GET and a third of `LRANGE key 0 99`; see `benches/scan.rs`.
//! - `+OK`, for which it takes over 3% of the instructions of a pipelined SET.
//! - Replies that it cannot express: the null array of RESP2, Redis' notation of doubles, errors
//!   that are not UTF-8, and the verbatim formats that scripts choose.

use std::vec;

use bytes::{Bytes, BytesMut};
use raftkv_storage::keyspace::Reply;
pub use raftkv_storage::keyspace::resp::Protocol;
use raftkv_storage::keyspace::resp::{Encoded, double, line};
pub(crate) use raftkv_storage::keyspace::resp::{bulk, length};
use redis_protocol::resp3::encode::complete::extend_encode_borrowed;
use redis_protocol::resp3::types::{BorrowedFrame, VerbatimStringFormat};
use redis_protocol::{resp2, resp3};

use crate::large;

/// Values of at least this size are written without a copy.
const LARGE_BYTES: usize = 32 * 1024;

/// The state of a partly encoded reply. A connection owns one; it is empty between two batches.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The items that remain to be encoded, innermost last.
    pending: Vec<Unencoded>,
}

#[derive(Debug)]
enum Unencoded {
    One(Reply),
    Items(vec::IntoIter<Reply>),
    Pairs {
        pairs: vec::IntoIter<(Reply, Reply)>,
        /// Whether each pair becomes an array of two.
        are_nested: bool,
    },
    LineEnd,
}

impl Unencoded {
    fn is_large(&self) -> bool {
        match self {
            Self::One(reply) => large::are_many([reply]),
            Self::Items(items) => large::are_many(items.as_slice()),
            Self::Pairs { pairs, .. } => {
                large::are_many(pairs.as_slice().iter().flat_map(|(one, other)| [one, other]))
            }
            Self::LineEnd => false,
        }
    }
}

impl Drop for Encoder {
    fn drop(&mut self) {
        // The client has disconnected in the middle of a reply.
        if self.pending.iter().any(Unencoded::is_large) {
            large::free(std::mem::take(&mut self.pending));
        }
    }
}

/// The result of an encoding step.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The reply is complete.
    Done,
    /// The buffer is full. Send it, then resume.
    Full,
    /// Send the buffer and these bytes, then resume.
    Large(Bytes),
}

impl Encoder {
    /// Encodes a reply at the end of `out`, until `out` holds about `limit` bytes.
    #[inline]
    pub fn start(
        &mut self,
        reply: Reply,
        protocol: Protocol,
        out: &mut BytesMut,
        limit: usize,
    ) -> Step {
        assert!(self.pending.is_empty(), "the previous reply must be fully encoded");
        match self.encode(reply, protocol, out) {
            None if self.pending.is_empty() => Step::Done,
            None => self.resume(protocol, out, limit),
            Some(large) => Step::Large(large),
        }
    }

    /// Continues after [`Step::Full`] or [`Step::Large`].
    pub fn resume(&mut self, protocol: Protocol, out: &mut BytesMut, limit: usize) -> Step {
        while let Some(innermost) = self.pending.last_mut() {
            if out.len() >= limit {
                return Step::Full;
            }
            let next = match innermost {
                Unencoded::Items(items) => {
                    while let Some(item) = items.as_slice().first().filter(|it| is_short(it)) {
                        short(item, protocol, out);
                        items.next();
                        if out.len() >= limit {
                            return Step::Full;
                        }
                    }
                    items.next()
                }
                Unencoded::Pairs { pairs, are_nested } => match pairs.next() {
                    Some((first, second)) => {
                        if *are_nested {
                            length(b'*', 2, out);
                        }
                        if is_short(&first) {
                            short(&first, protocol, out);
                            Some(second)
                        } else {
                            self.pending.push(Unencoded::One(second));
                            Some(first)
                        }
                    }
                    None => None,
                },
                Unencoded::One(_) | Unencoded::LineEnd => match self.pending.pop() {
                    Some(Unencoded::One(reply)) => Some(reply),
                    _ => {
                        out.extend_from_slice(b"\r\n");
                        continue;
                    }
                },
            };
            let Some(reply) = next else {
                self.pending.pop();
                continue;
            };
            if let Some(large) = self.encode(reply, protocol, out) {
                return Step::Large(large);
            }
        }
        Step::Done
    }

    /// Encodes a scalar, or the header of an aggregate. Returns a value that is too large to copy.
    fn encode(&mut self, reply: Reply, protocol: Protocol, out: &mut BytesMut) -> Option<Bytes> {
        let resp3 = protocol == Protocol::Resp3;
        match reply {
            Reply::Ok => out.extend_from_slice(b"+OK\r\n"),
            Reply::Simple(text) => status(text.as_bytes(), out),
            Reply::Integer(value) => number(b':', value, out),
            Reply::Null | Reply::NullArray if resp3 => {
                out.extend_from_slice(resp3::types::NULL.as_bytes())
            }
            Reply::Null => out.extend_from_slice(resp2::types::NULL.as_bytes()),
            Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Reply::Bulk(bytes) => return self.bulk(bytes, out),
            Reply::Verbatim(bytes) if resp3 => {
                let (data, format) = (&bytes[..], VerbatimStringFormat::Text);
                frame(&BorrowedFrame::VerbatimString { data, format, attributes: None }, out);
            }
            Reply::Verbatim(bytes) => return self.bulk(bytes, out),
            Reply::Double(value) | Reply::Decimal(value) => double(value, protocol, out),
            Reply::Error(text) => error(&text, out),
            Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) | Reply::ByKey(_) => {
                self.begin_aggregate(reply, 0, resp3, out);
            }
            Reply::Encoded(encoded) => {
                let Encoded { count, bytes, rest } = *encoded;
                self.begin_aggregate(rest, count, resp3, out);
                if bytes.len() >= LARGE_BYTES {
                    return Some(bytes.freeze());
                }
                out.extend_from_slice(&bytes);
            }
            Reply::Status(text) => status(&without_line_breaks(&text), out),
            Reply::Boolean(data) if resp3 => {
                frame(&BorrowedFrame::Boolean { data, attributes: None }, out)
            }
            Reply::Boolean(value) => number(b':', value.into(), out),
            Reply::BigNumber(digits) if resp3 => {
                let data = &without_line_breaks(&digits);
                frame(&BorrowedFrame::BigNumber { data, attributes: None }, out);
            }
            Reply::BigNumber(digits) => {
                return self.bulk(without_line_breaks(&digits).into(), out);
            }
            Reply::Formatted(format, text) if resp3 => verbatim(format, &text, out),
            Reply::Formatted(_, text) | Reply::ReadReport(text) => return self.bulk(text, out),
            Reply::ByProtocol(_) => self.pending.push(Unencoded::One(reply.into_protocol(resp3))),
        }
        None
    }

    /// Encodes the header of an aggregate that has `earlier` items before those of `reply`.
    #[inline]
    fn begin_aggregate(&mut self, reply: Reply, earlier: usize, resp3: bool, out: &mut BytesMut) {
        // The type byte, the parts that the header counts per item, and whether pairs are arrays.
        let (kind, parts, are_nested) = match (&reply, resp3) {
            (Reply::Set(_), true) => (b'~', 1, false),
            (Reply::Map(_) | Reply::ByKey(_), true) => (b'%', 1, false),
            (Reply::Map(_) | Reply::Pairs(_), false) => (b'*', 2, false),
            _ => (b'*', 1, true),
        };
        let (count, items) = match reply {
            Reply::Array(items) | Reply::Set(items) => {
                (items.len(), Unencoded::Items(items.into_iter()))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                (pairs.len(), Unencoded::Pairs { pairs: pairs.into_iter(), are_nested })
            }
            _ => unreachable!("the reply is an aggregate"),
        };
        length(kind, (earlier + count) * parts, out);
        if count > 0 {
            self.pending.push(items);
        }
    }

    fn bulk(&mut self, bytes: Bytes, out: &mut BytesMut) -> Option<Bytes> {
        if bytes.len() < LARGE_BYTES {
            bulk(&bytes, out);
            return None;
        }
        length(b'$', bytes.len(), out);
        self.pending.push(Unencoded::LineEnd);
        Some(bytes)
    }
}

/// Returns whether [`short`] can encode a reply. Most items of aggregates are such replies.
#[inline]
fn is_short(reply: &Reply) -> bool {
    match reply {
        Reply::Bulk(bytes) => bytes.len() < LARGE_BYTES,
        _ => matches!(reply, Reply::Integer(_) | Reply::Double(_)),
    }
}

/// Encodes a string or a number, without the moves and the dispatch of [`Encoder::encode`].
#[inline]
fn short(reply: &Reply, protocol: Protocol, out: &mut BytesMut) {
    match reply {
        Reply::Bulk(bytes) => bulk(bytes, out),
        Reply::Integer(value) => number(b':', *value, out),
        Reply::Double(value) => double(*value, protocol, out),
        _ => unreachable!("the reply is short"),
    }
}

/// Encodes a whole reply, which must be small.
pub fn encode(reply: Reply, protocol: Protocol, out: &mut BytesMut) {
    let mut encoder = Encoder::default();
    let mut step = encoder.start(reply, protocol, out, usize::MAX);
    while let Step::Large(bytes) = step {
        out.extend_from_slice(&bytes);
        step = encoder.resume(protocol, out, usize::MAX);
    }
    assert_eq!(step, Step::Done, "encoding without a limit must complete");
}

/// Encodes an error. As in Redis, trailing line breaks are dropped and others become spaces.
pub fn error(text: &[u8], out: &mut BytesMut) {
    let length = text.iter().rposition(|byte| !is_line_break(*byte)).map_or(0, |last| last + 1);
    let text = without_line_breaks(&text[..length]);
    match str::from_utf8(&text) {
        Ok(data) => frame(&BorrowedFrame::SimpleError { data, attributes: None }, out),
        Err(_) => line(b'-', &text, out),
    }
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Makes text from a client or a script safe for a one-line type.
fn without_line_breaks(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if is_line_break(*byte) { b' ' } else { *byte }).collect()
}

/// Encodes a frame. Simple strings and errors are the same in RESP2.
fn frame(frame: &BorrowedFrame<'_>, out: &mut BytesMut) {
    let end = extend_encode_borrowed(out, frame, false).expect("the buffer grows to fit the frame");
    // The crate estimates the length, and leaves any excess in the buffer.
    out.truncate(end);
}

fn status(data: &[u8], out: &mut BytesMut) {
    frame(&BorrowedFrame::SimpleString { data, attributes: None }, out);
}

pub(crate) fn number(kind: u8, value: i64, out: &mut BytesMut) {
    line(kind, itoa::Buffer::new().format(value).as_bytes(), out);
}

fn verbatim(format: [u8; 3], text: &[u8], out: &mut BytesMut) {
    length(b'=', format.len() + 1 + text.len(), out);
    out.extend_from_slice(&format);
    line(b':', text, out);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    use super::*;
    use crate::large::{FREED_AT_ONCE, Replies};

    /// Reports the thread that drops it.
    struct DropProbe(Sender<ThreadId>);

    impl AsRef<[u8]> for DropProbe {
        fn as_ref(&self) -> &[u8] {
            b"noted"
        }
    }

    impl Drop for DropProbe {
        fn drop(&mut self) {
            let _ = self.0.send(thread::current().id());
        }
    }

    fn encoded(reply: Reply) -> Vec<u8> {
        let mut out = BytesMut::from("before");
        encode(reply, Protocol::Resp3, &mut out);
        out.strip_prefix(b"before").unwrap().to_vec()
    }

    #[test]
    fn verbatim_strings_are_exact_where_their_length_gains_a_digit() {
        for length in (0..1100).chain(9_990..10_010) {
            let text = "x".repeat(length);
            let expected = format!("={}\r\ntxt:{text}\r\n", length + 4);
            assert_eq!(encoded(Reply::Verbatim(text.into())), expected.as_bytes());
        }
    }

    #[test]
    fn errors_keep_bytes_that_are_not_utf8() {
        assert_eq!(encoded(Reply::Error(b"ERR \xff\na\n".into())), b"-ERR \xff a\r\n");
    }

    #[tokio::test]
    async fn large_unread_replies_are_freed_on_a_worker_thread() {
        let (noted, freed) = channel();
        for (count, is_here) in [(10, true), (FREED_AT_ONCE, false)] {
            let replies = || {
                let last = Reply::Bulk(Bytes::from_owner(DropProbe(noted.clone())));
                let mut replies = vec![Reply::Integer(1); count];
                replies.push(last);
                replies
            };
            drop(Replies::from(replies()));
            assert_eq!(freed.recv().unwrap() == thread::current().id(), is_here);
            drop(Replies::from(vec![Reply::Set(replies())]));
            assert_eq!(freed.recv().unwrap() == thread::current().id(), is_here);
            let mut encoder = Encoder::default();
            let array = Reply::Array(replies());
            let step = encoder.start(array, Protocol::Resp3, &mut BytesMut::new(), 1);
            assert_eq!(step, Step::Full);
            drop(encoder);
            assert_eq!(freed.recv().unwrap() == thread::current().id(), is_here);
        }
    }
}
