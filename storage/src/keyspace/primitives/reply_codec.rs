//! Binary encoding of replies, for forwarding and for the deduplication table.
//!
//! ```text
//! replies = count varint | reply*
//! reply   = type u8 | nothing, 8 bytes, (length varint | bytes), or (count varint | reply*)
//! ```
//!
//! Numbers have a fixed width, so the size does not depend on a node's count of subscribers.
//!
//! Six variants have no type of their own. Each is encoded as a *tagged pair*: a [`Reply::ByKey`]
//! of one pair with an integer key, which no command returns. Log entries, deduplication records
//! and digests contain these bytes, so they must never change.

use bytes::Bytes;

use super::reply::Reply;
use super::resp::ONLY_FOR_RESP;
use super::varint;

/// The deepest nesting that is decoded. Scripts must not return deeper replies.
pub const DEPTH_MAX: usize = 256;

// The keys of tagged pairs.
const STATUS: i64 = 0;
const BOOLEAN: i64 = 1;
const BIG_NUMBER: i64 = 2;
const FORMATTED: i64 = 3;
const BY_PROTOCOL: i64 = 4;
const READ_REPORT: i64 = 5;

/// Returns the tagged pair that encodes a reply, or the reply itself if it has a type of its own.
/// Nested replies are not converted.
#[must_use]
pub fn to_tagged(reply: Reply) -> Reply {
    let (tag, value) = match reply {
        Reply::Status(text) => (STATUS, Reply::Bulk(text)),
        Reply::Boolean(value) => (BOOLEAN, Reply::Integer(value.into())),
        Reply::BigNumber(digits) => (BIG_NUMBER, Reply::Bulk(digits)),
        Reply::Formatted(format, text) => {
            (FORMATTED, Reply::Bulk([&format[..], &text].concat().into()))
        }
        Reply::ByProtocol(shapes) => (BY_PROTOCOL, Reply::Array(Vec::from(*shapes))),
        Reply::ReadReport(report) => (READ_REPORT, Reply::Bulk(report)),
        reply => return reply,
    };
    Reply::ByKey(vec![(Reply::Integer(tag), value)])
}

/// Reverses [`to_tagged`]. Any other reply is returned as it is.
#[must_use]
pub fn from_tagged(mut reply: Reply) -> Reply {
    use std::mem::take;
    let Reply::ByKey(pairs) = &mut reply else { return reply };
    let [(Reply::Integer(tag), value)] = &mut pairs[..] else { return reply };
    match (*tag, value) {
        (STATUS, Reply::Bulk(text)) => Reply::Status(take(text)),
        (BOOLEAN, Reply::Integer(value @ (0 | 1))) => Reply::Boolean(*value == 1),
        (BIG_NUMBER, Reply::Bulk(digits)) => Reply::BigNumber(take(digits)),
        (FORMATTED, Reply::Bulk(text)) if text.len() >= 3 => {
            Reply::Formatted([text[0], text[1], text[2]], text.slice(3..))
        }
        (BY_PROTOCOL, Reply::Array(shapes)) if shapes.len() == 2 => {
            Reply::ByProtocol(take(shapes).try_into().expect("there are two shapes"))
        }
        (READ_REPORT, Reply::Bulk(report)) => Reply::ReadReport(take(report)),
        _ => reply,
    }
}

/// Encodes replies. A [`Reply::Simple`] decodes as a [`Reply::Status`].
#[must_use]
pub fn encode(replies: &[Reply]) -> Vec<u8> {
    let mut output = Vec::with_capacity(16);
    put_list(replies, &mut output);
    output
}

fn put_list(replies: &[Reply], output: &mut Vec<u8>) {
    varint::put(output, replies.len());
    replies.iter().for_each(|reply| put(reply, output));
}

pub(crate) fn put(reply: &Reply, output: &mut Vec<u8>) {
    output.push(type_of(reply));
    match reply {
        Reply::Ok | Reply::Null | Reply::NullArray => {}
        Reply::Integer(value) => output.extend(value.to_le_bytes()),
        Reply::Double(value) | Reply::Decimal(value) => output.extend(value.to_le_bytes()),
        Reply::Simple(text) => varint::put_bytes(output, text.as_bytes()),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => varint::put_bytes(output, bytes),
        Reply::Error(text) => varint::put_bytes(output, text),
        Reply::Array(items) | Reply::Set(items) => put_list(items, output),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            varint::put(output, pairs.len());
            for (key, value) in pairs {
                put(key, output);
                put(value, output);
            }
        }
        Reply::Status(text) => put_tagged_text(STATUS, &[], text, output),
        Reply::Boolean(value) => {
            put_tag(BOOLEAN, output);
            put(&Reply::Integer((*value).into()), output);
        }
        Reply::BigNumber(digits) => put_tagged_text(BIG_NUMBER, &[], digits, output),
        Reply::Formatted(format, text) => put_tagged_text(FORMATTED, format, text, output),
        Reply::ByProtocol(shapes) => {
            put_tag(BY_PROTOCOL, output);
            output.push(b'*');
            put_list(&shapes[..], output);
        }
        Reply::ReadReport(report) => put_tagged_text(READ_REPORT, &[], report, output),
        Reply::Encoded(_) => unreachable!("{ONLY_FOR_RESP}"),
    }
}

/// Writes the count and the key of a tagged pair.
fn put_tag(tag: i64, output: &mut Vec<u8>) {
    varint::put(output, 1);
    put(&Reply::Integer(tag), output);
}

/// Writes a tagged pair whose value is the bulk string of `prefix` and `text`.
fn put_tagged_text(tag: i64, prefix: &[u8], text: &[u8], output: &mut Vec<u8>) {
    put_tag(tag, output);
    output.push(b'$');
    varint::put(output, prefix.len() + text.len());
    output.extend_from_slice(prefix);
    output.extend_from_slice(text);
}

fn type_of(reply: &Reply) -> u8 {
    match reply {
        Reply::Ok => b'k',
        Reply::Null => b'_',
        Reply::NullArray => b'n',
        Reply::Integer(_) => b':',
        Reply::Double(_) => b',',
        Reply::Decimal(_) => b'.',
        Reply::Simple(_) => b'+',
        Reply::Bulk(_) => b'$',
        Reply::Verbatim(_) => b'=',
        Reply::Error(_) => b'-',
        Reply::Array(_) => b'*',
        Reply::Set(_) => b'~',
        Reply::Map(_) => b'%',
        Reply::Pairs(_) => b'p',
        Reply::ByKey(_)
        | Reply::Status(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Formatted(..)
        | Reply::ByProtocol(_)
        | Reply::ReadReport(_)
        | Reply::Encoded(_) => b'y',
    }
}

/// Decodes replies, which share the input's memory. Returns `None` for malformed input.
#[must_use]
pub fn decode(input: &Bytes) -> Option<Vec<Reply>> {
    let mut decoder = Decoder { input, rest: input };
    decoder.list(0).filter(|_| decoder.rest.is_empty())
}

struct Decoder<'a> {
    input: &'a Bytes,
    rest: &'a [u8],
}

impl Decoder<'_> {
    fn reply(&mut self, depth: usize) -> Option<Reply> {
        let [tag] = self.array().filter(|_| depth <= DEPTH_MAX)?;
        Some(match tag {
            b'k' => Reply::Ok,
            b'_' => Reply::Null,
            b'n' => Reply::NullArray,
            b':' => Reply::Integer(i64::from_le_bytes(self.array()?)),
            b',' => Reply::Double(f64::from_le_bytes(self.array()?)),
            b'.' => Reply::Decimal(f64::from_le_bytes(self.array()?)),
            b'+' => Reply::status(self.bytes()?),
            b'$' => Reply::Bulk(self.bytes()?),
            b'=' => Reply::Verbatim(self.bytes()?),
            b'-' => Reply::Error(self.bytes()?.to_vec().into()),
            b'*' => Reply::Array(self.list(depth + 1)?),
            b'~' => Reply::Set(self.list(depth + 1)?),
            b'%' => Reply::Map(self.pairs(depth + 1)?),
            b'p' => Reply::Pairs(self.pairs(depth + 1)?),
            b'y' => from_tagged(Reply::ByKey(self.pairs(depth + 1)?)),
            _ => return None,
        })
    }

    fn list(&mut self, depth: usize) -> Option<Vec<Reply>> {
        (0..self.count()?).map(|_| self.reply(depth)).collect()
    }

    fn pairs(&mut self, depth: usize) -> Option<Vec<(Reply, Reply)>> {
        (0..self.count()?).map(|_| Some((self.reply(depth)?, self.reply(depth)?))).collect()
    }

    fn count(&mut self) -> Option<usize> {
        let (count, rest) = varint::take(self.rest).ok()?;
        self.rest = rest;
        Some(count)
    }

    fn bytes(&mut self) -> Option<Bytes> {
        let length = self.count()?;
        Some(self.input.slice_ref(self.rest.split_off(..length)?))
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.rest.split_off(..N)?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::db::scratch::{held, weight};

    /// Returns a reply of each variant that is encoded as a tagged pair, its tag, and the bytes of
    /// the pair's value.
    fn tagged_variants() -> [(Reply, u8, &'static [u8]); 7] {
        [
            (Reply::status("hi"), 0, b"$\x02hi"),
            (Reply::Boolean(false), 1, b":\0\0\0\0\0\0\0\0"),
            (Reply::Boolean(true), 1, b":\x01\0\0\0\0\0\0\0"),
            (Reply::BigNumber("12".into()), 2, b"$\x0212"),
            (Reply::Formatted(*b"mkd", "a".into()), 3, b"$\x04mkda"),
            (Reply::by_protocol(Reply::Null, Reply::bulk("a")), 4, b"*\x02_$\x01a"),
            (Reply::ReadReport("r".into()), 5, b"$\x01r"),
        ]
    }

    #[test]
    fn tagged_variants_keep_their_stored_bytes() {
        for (reply, tag, value) in tagged_variants() {
            let stored = [&b"\x01y\x01:"[..], &[tag, 0, 0, 0, 0, 0, 0, 0], value].concat();
            assert_eq!(encode(&[to_tagged(reply.clone())]), stored);
            let replies = vec![reply];
            assert_eq!(encode(&replies), stored);
            assert_eq!(decode(&stored.into()), Some(replies));
        }
    }

    #[test]
    fn tagged_variants_have_the_sizes_of_their_pairs() {
        let sizes = |reply: &Reply| {
            let parts = (0..).find(|parts| !Reply::exceed_parts([reply], *parts));
            (reply.bytes(), weight(reply), held(reply), parts)
        };
        let long = Reply::Formatted(*b"txt", vec![b'a'; 1022].into());
        for reply in tagged_variants().map(|it| it.0).into_iter().chain([long]) {
            assert_eq!(sizes(&reply), sizes(&to_tagged(reply.clone())), "{reply:?}");
        }
    }
}
