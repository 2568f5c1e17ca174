//! RESP2 and RESP3 codec of the test clients, on `redis_protocol`.
//!
//! The library decodes every scalar. Aggregates are walked here, because its decoder starts again
//! whenever input is incomplete, reverses maps, and rejects the sets of maps in `COMMAND INFO`.

use std::fmt;
use std::io::{self, BufRead};

use bytes::BytesMut;
use raftkv_storage::keyspace::Reply;
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::BorrowedFrame;
use redis_protocol::resp3::decode::complete::decode_range;
pub use redis_protocol::resp3::types::{FrameKind, RangeFrame};

/// Appends a command to a request.
pub fn encode<A: AsRef<[u8]>>(args: &[A], request: &mut Vec<u8>) {
    let args: Vec<_> = args.iter().map(|arg| BorrowedFrame::BulkString(arg.as_ref())).collect();
    let (frame, start) = (BorrowedFrame::Array(&args), request.len());
    request.resize(start + frame.encode_len(false), 0);
    encode_borrowed(&mut request[start..], &frame, false).unwrap();
}

/// A type that replies can be decoded into.
pub trait Decode: Sized {
    /// `raw` is the whole frame, to which its ranges refer.
    fn scalar(frame: RangeFrame, raw: &[u8]) -> Self;

    /// Builds an array, set, push or map. The items of a map are its keys and values in turn.
    fn aggregate(kind: FrameKind, items: Vec<Self>) -> Self;
}

/// Decodes the frame at `input[*at..]`, and moves `at` to its end. Reads from `source` as needed.
pub(super) fn decode<T: Decode>(
    source: &mut impl BufRead,
    input: &mut BytesMut,
    at: &mut usize,
) -> io::Result<T> {
    let invalid = |error: String| io::Error::new(io::ErrorKind::InvalidData, error);
    loop {
        let rest = &input[*at..];
        let kind = rest.first().and_then(|byte| FrameKind::from_byte(*byte));
        if rest.starts_with(b"$-1\r\n") || rest.starts_with(b"*-1\r\n") {
            *at += 5;
            return Ok(T::scalar(RangeFrame::Null, &rest[..5]));
        } else if let Some(
            kind @ (FrameKind::Array | FrameKind::Set | FrameKind::Push | FrameKind::Map),
        ) = kind
        {
            if let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let digits = String::from_utf8_lossy(rest[1..end].trim_ascii_end());
                let length: usize = digits.parse().map_err(|_| invalid(digits.to_string()))?;
                *at += end + 1;
                let count = if kind == FrameKind::Map { length * 2 } else { length };
                let items = (0..count).map(|_| decode(source, input, at));
                return Ok(T::aggregate(kind, items.collect::<io::Result<_>>()?));
            }
        } else if let Some((frame, length)) =
            decode_range(rest).map_err(|error| invalid(error.to_string()))?
        {
            *at += length;
            return Ok(T::scalar(frame, &rest[..length]));
        }
        let more = match source.fill_buf() {
            Ok([]) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            more => more?,
        };
        input.extend_from_slice(more);
        let count = more.len();
        source.consume(count);
    }
}

/// A reply in the terms of RESP2, with the pushes of RESP3. Maps and sets become arrays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A simple string, or the line of a RESP3 double, boolean or big number.
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Value>),
    Push(Vec<Value>),
}

impl Decode for Value {
    fn scalar(frame: RangeFrame, raw: &[u8]) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
        match frame {
            RangeFrame::SimpleString { data, .. } => Self::Simple(text(&raw[data.0..data.1])),
            RangeFrame::SimpleError { data, .. } => Self::Error(text(&raw[data.0..data.1])),
            RangeFrame::Number { data, .. } => Self::Integer(data),
            RangeFrame::BlobString { data, .. } | RangeFrame::VerbatimString { data, .. } => {
                Self::Bulk(raw[data.0..data.1].to_vec())
            }
            RangeFrame::Null => Self::Null,
            _ => Self::Simple(text(raw)),
        }
    }

    fn aggregate(kind: FrameKind, items: Vec<Self>) -> Self {
        if kind == FrameKind::Push { Self::Push(items) } else { Self::Array(items) }
    }
}

/// Keeps the differences that comparisons with Redis look for. A RESP3 null, double, boolean or big
/// number becomes a simple string of its line.
impl Decode for Reply {
    fn scalar(frame: RangeFrame, raw: &[u8]) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        match frame {
            _ if raw == b"+OK\r\n" => Self::Ok,
            RangeFrame::Null if raw[0] == b'$' => Self::Null,
            RangeFrame::Null if raw[0] == b'*' => Self::NullArray,
            RangeFrame::SimpleString { data, .. } => {
                Self::Simple(text(&raw[data.0..data.1]).leak())
            }
            RangeFrame::SimpleError { data, .. } => Self::error(text(&raw[data.0..data.1])),
            RangeFrame::Number { data, .. } => Self::Integer(data),
            RangeFrame::BlobString { data, .. } => Self::bulk(&raw[data.0..data.1]),
            RangeFrame::VerbatimString { data, .. } => {
                Self::Verbatim(raw[data.0..data.1].to_vec().into())
            }
            _ => Self::Simple(text(raw.trim_ascii_end()).leak()),
        }
    }

    fn aggregate(kind: FrameKind, items: Vec<Self>) -> Self {
        match kind {
            FrameKind::Set => Self::Set(items),
            FrameKind::Map => {
                let mut items = items.into_iter();
                Self::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
            }
            _ => Self::Array(items),
        }
    }
}

/// Shows a reply in one line, such as `[OK 1 nil]`.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) | Self::Error(text) => formatter.write_str(text),
            Self::Integer(number) => write!(formatter, "{number}"),
            Self::Bulk(bytes) => formatter.write_str(&String::from_utf8_lossy(bytes)),
            Self::Null => formatter.write_str("nil"),
            Self::Array(items) | Self::Push(items) => {
                let items: Vec<_> = items.iter().map(Self::to_string).collect();
                write!(formatter, "[{}]", items.join(" "))
            }
        }
    }
}

impl Value {
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    /// Returns whether it is an error that a restart or a change of leader causes.
    pub fn is_unavailable(&self) -> bool {
        let codes = ["MOVED", "CLUSTERDOWN", "TIMEOUT", "TRYAGAIN", "LOADING"];
        matches!(self, Self::Error(error) if codes.iter().any(|code| error.starts_with(code)))
    }

    /// Returns the port that a `MOVED` error names.
    pub fn moved_to(&self) -> Option<u16> {
        let Self::Error(error) = self else { return None };
        let address = error.strip_prefix("MOVED ")?.split(' ').nth(1)?;
        address.rsplit_once(':')?.1.parse().ok()
    }

    /// Returns whether the reply contains this port as an integer, at any depth.
    pub fn mentions(&self, port: u16) -> bool {
        match self {
            Self::Integer(number) => *number == i64::from(port),
            Self::Array(items) => items.iter().any(|item| item.mentions(port)),
            _ => false,
        }
    }

    /// Returns the first array, at any depth, that has this port as a direct element.
    pub fn holder_of(&self, port: u16) -> Option<&Self> {
        let Self::Array(items) = self else { return None };
        let number = Self::Integer(port.into());
        if items.contains(&number) {
            return Some(self);
        }
        items.iter().find_map(|item| item.holder_of(port))
    }

    /// Returns whether the reply is an array with this text as an element.
    pub fn says(&self, text: &str) -> bool {
        let Self::Array(items) = self else { return false };
        items.iter().any(|item| item.text() == Some(text))
    }

    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Bulk(bytes) => std::str::from_utf8(bytes).ok(),
            Self::Simple(text) | Self::Error(text) => Some(text),
            _ => None,
        }
    }
}
