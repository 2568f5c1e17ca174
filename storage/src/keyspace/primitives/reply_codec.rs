//! Binary encoding of replies, for forwarding and for the deduplication table.
//!
//! ```text
//! replies = count varint | reply*
//! reply   = type u8 | nothing, 8 bytes, (length varint | bytes), or (count varint | reply*)
//! ```
//!
//! Numbers have a fixed width, so the size does not depend on a node's count of subscribers.

use bytes::Bytes;

use super::reply::Reply;
use super::scalar::Scalar;
use super::varint;

/// The deepest nesting that is decoded. Scripts must not return deeper replies.
pub const DEPTH_MAX: usize = 256;

/// Encodes replies. A [`Reply::Simple`] decodes as a [`Scalar::Status`].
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
    }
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
        Reply::ByKey(_) => b'y',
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
            b'+' => Scalar::Status(self.bytes()?).into(),
            b'$' => Reply::Bulk(self.bytes()?),
            b'=' => Reply::Verbatim(self.bytes()?),
            b'-' => Reply::Error(self.bytes()?.to_vec().into()),
            b'*' => Reply::Array(self.list(depth + 1)?),
            b'~' => Reply::Set(self.list(depth + 1)?),
            b'%' => Reply::Map(self.pairs(depth + 1)?),
            b'p' => Reply::Pairs(self.pairs(depth + 1)?),
            b'y' => Reply::ByKey(self.pairs(depth + 1)?),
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
