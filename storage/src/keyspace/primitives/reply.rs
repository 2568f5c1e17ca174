//! Command replies, independent of the wire protocol, and the common error replies.

use std::borrow::Cow;

use bytes::Bytes;

pub use super::float::text::{
    NumberText, double, double_text, shortest, shortest_text, significant,
};
use super::resp::Encoded;

/// The most bytes of an unknown name that Redis quotes in an error.
pub const SHOWN_BYTES: usize = 128;

/// The reply to one command. The variants are RESP3's types; RESP2 and JSON each map them to fewer.
///
/// A few JSON and search commands have one shape per protocol: call [`Reply::in_protocol`] first.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+OK`.
    Ok,
    /// A simple string other than OK.
    Simple(&'static str),
    /// A missing value: RESP3 `_`, RESP2 `$-1`.
    Null,
    /// A missing array: RESP3 `_`, RESP2 `*-1`.
    NullArray,
    /// A signed number.
    Integer(i64),
    /// A floating-point number: RESP3 `,`, RESP2 a bulk string.
    Double(f64),
    /// A coordinate. It is encoded like [`Reply::Double`]; Redis 7.0 printed 17 decimals.
    Decimal(f64),
    /// Binary-safe bytes.
    Bulk(Bytes),
    /// Text for people: RESP3 `=txt:`, RESP2 a bulk string.
    Verbatim(Bytes),
    /// Replies in order.
    Array(Vec<Reply>),
    /// Pairs in order: RESP3 `%`, RESP2 a flat array.
    Map(Vec<(Reply, Reply)>),
    /// Ordered pairs: RESP3 an array of two-element arrays, RESP2 a flat array.
    Pairs(Vec<(Reply, Reply)>),
    /// Results by key: RESP3 `%`, RESP2 an array of two-element arrays.
    ByKey(Vec<(Reply, Reply)>),
    /// RESP3 `~`, RESP2 an array.
    Set(Vec<Reply>),
    /// An error without the leading `-`: its code, a space and a message. It may quote the client's
    /// bytes, so it need not be UTF-8.
    Error(Cow<'static, [u8]>),
    /// A simple string with any text, as from a script. Encoders replace its line breaks.
    Status(Bytes),
    /// RESP3 `#`, RESP2 the integer 1 or 0. Only scripts return it.
    Boolean(bool),
    /// RESP3 `(`, RESP2 a bulk string. Only scripts return it. Encoders replace its line breaks.
    BigNumber(Bytes),
    /// A three-letter format and the text: RESP3 `=`, RESP2 a bulk string. Only scripts return it.
    Formatted([u8; 3], Bytes),
    /// The unrelated shapes of one reply in RESP2 and in RESP3. Neither may be an error.
    ByProtocol(Box<[Reply; 2]>),
    /// Not a reply, but the encoded report that may follow the replies to a tracking client. The
    /// frontend removes it, so no client receives it.
    ReadReport(Bytes),
    /// An aggregate that is partly in its RESP encoding. Only the RESP frontend asks for it.
    Encoded(Box<Encoded>),
}

// The limit on forwarded replies is in units of `Reply::bytes`, which all releases must agree on.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Reply>() == 40);

impl Reply {
    /// Returns a simple string with any text.
    #[must_use]
    pub fn status(text: impl Into<Bytes>) -> Self {
        let text = text.into();
        if text == "OK" { Self::Ok } else { Self::Status(text) }
    }

    /// Returns a [`Reply::ByProtocol`].
    #[must_use]
    pub fn by_protocol(resp2: Self, resp3: Self) -> Self {
        Self::ByProtocol(Box::new([resp2, resp3]))
    }

    /// Returns its shape in a protocol. Nested replies are not converted.
    #[must_use]
    pub fn in_protocol(&self, is_resp3: bool) -> &Self {
        match self {
            Self::ByProtocol(shapes) => &shapes[usize::from(is_resp3)],
            reply => reply,
        }
    }

    /// As [`Reply::in_protocol`], by value.
    #[must_use]
    pub fn into_protocol(self, is_resp3: bool) -> Self {
        let Self::ByProtocol(shapes) = self else { return self };
        let [resp2, resp3] = *shapes;
        if is_resp3 { resp3 } else { resp2 }
    }

    /// Returns whether the replies have more than `parts` parts, and so are slow to encode or free.
    /// Nested replies count, as does each KiB of a long string.
    pub fn exceed_parts<'a>(replies: impl IntoIterator<Item = &'a Self>, parts: usize) -> bool {
        let mut left = parts.saturating_add(1);
        replies.into_iter().any(|reply| reply.take_from(&mut left))
    }

    /// Subtracts its parts from `left`, and returns whether they exceed it.
    fn take_from(&self, left: &mut usize) -> bool {
        let own = match self {
            Self::Bulk(bytes) | Self::Verbatim(bytes) => 1 + bytes.len() / 1024,
            // These count as the tagged pair that `reply_codec` encodes.
            Self::Status(text) | Self::BigNumber(text) | Self::ReadReport(text) => {
                3 + text.len() / 1024
            }
            Self::Formatted(format, text) => 3 + (format.len() + text.len()) / 1024,
            Self::Boolean(_) | Self::ByProtocol(_) => 3,
            Self::Encoded(encoded) => encoded.bytes.len() / 1024,
            _ => 1,
        };
        *left = left.saturating_sub(own);
        *left == 0
            || match self {
                Self::Array(items) | Self::Set(items) => {
                    items.iter().any(|item| item.take_from(left))
                }
                Self::Map(pairs) | Self::Pairs(pairs) | Self::ByKey(pairs) => {
                    let mut pairs = pairs.iter();
                    pairs.any(|(one, other)| one.take_from(left) || other.take_from(left))
                }
                Self::ByProtocol(shapes) => shapes.iter().any(|shape| shape.take_from(left)),
                Self::Encoded(encoded) => encoded.rest.take_from(left),
                _ => false,
            }
    }

    /// Returns its approximate memory use in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // The variants that `reply_codec` encodes as a tagged pair count as that pair.
        const TAGGED: usize = 2 * size_of::<Reply>();
        let pair = |(first, second): &(Self, Self)| first.bytes() + second.bytes();
        let inner: usize = match self {
            Self::Bulk(bytes) | Self::Verbatim(bytes) => bytes.len(),
            Self::Array(items) | Self::Set(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::ByKey(pairs) => {
                pairs.iter().map(pair).sum()
            }
            Self::Error(text) => text.len(),
            Self::Ok | Self::Simple(_) | Self::Null | Self::NullArray => 0,
            Self::Integer(_) | Self::Double(_) | Self::Decimal(_) => 0,
            Self::Status(text) | Self::BigNumber(text) | Self::ReadReport(text) => {
                TAGGED + text.len()
            }
            Self::Formatted(format, text) => TAGGED + format.len() + text.len(),
            Self::Boolean(_) => TAGGED,
            Self::ByProtocol(shapes) => TAGGED + shapes.iter().map(Self::bytes).sum::<usize>(),
            // A pipeline's part must end before its replies hold more memory than a part may.
            Self::Encoded(encoded) => encoded.bytes.capacity() + encoded.rest.bytes(),
        };
        size_of::<Self>() + inner
    }

    /// Returns a bulk string with a copy of the bytes.
    #[must_use]
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Returns an error.
    #[must_use]
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(match text.into() {
            Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
            Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        })
    }

    /// Returns an error that quotes the client, byte for byte, between two texts. As in Redis,
    /// which prints C strings, a quotation ends before its first NUL.
    #[must_use]
    pub fn error_quoting(before: &str, quotation: &[u8], after: &str) -> Self {
        let quotation = until_nul(quotation);
        Self::Error([before.as_bytes(), quotation, after.as_bytes()].concat().into())
    }

    /// Returns the error for a subcommand that a container command does not have.
    #[must_use]
    pub fn unknown_subcommand(container: &str, name: &[u8]) -> Self {
        let shown = &name[..name.len().min(SHOWN_BYTES)];
        let container = container.to_ascii_uppercase();
        let after = format!("'. Try {container} HELP.");
        Self::error_quoting("ERR unknown subcommand '", shown, &after)
    }

    /// Returns the error for arguments that a subcommand does not take.
    #[must_use]
    pub fn unknown_subcommand_or_arity(container: &str, name: &[u8]) -> Self {
        let shown = &name[..name.len().min(SHOWN_BYTES)];
        let after = format!("'. Try {} HELP.", container.to_ascii_uppercase());
        let before = "ERR unknown subcommand or wrong number of arguments for '";
        Self::error_quoting(before, shown, &after)
    }

    /// Returns the error for an integer that does not fit into 32 bits.
    #[must_use]
    pub fn beyond_32_bits() -> Self {
        Self::error(format!(
            "ERR value is out of range, value must between {} and {}",
            i32::MIN,
            i32::MAX
        ))
    }
}

/// Returns the bytes before the first NUL, as C would print them.
#[must_use]
pub fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Returns the error for a wrong number of arguments.
pub(crate) fn wrong_arity(command: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{command}' command"))
}

// Errors that several commands share, in Redis' wording.

pub(super) const fn error(text: &'static str) -> Reply {
    Reply::Error(Cow::Borrowed(text.as_bytes()))
}

pub(crate) const SYNTAX: Reply = error("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: Reply = error("ERR value is not an integer or out of range");
pub(crate) const OUT_OF_RANGE: Reply = error("ERR value is out of range");
pub(crate) const NOT_A_FLOAT: Reply = error("ERR value is not a valid float");
pub(crate) const WRONG_TYPE: Reply =
    error("WRONGTYPE Operation against a key holding the wrong kind of value");
/// The error for a pattern that exceeds its step budget.
pub const TOO_MANY_STEPS: Reply = error("ERR the pattern takes too many steps to match");
pub(crate) const NO_SUCH_KEY: Reply = error("ERR no such key");
pub(crate) const TOO_LONG: Reply =
    error("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

pub(crate) fn bulk_or_null(value: Option<bytes::Bytes>) -> Reply {
    value.map_or(Reply::Null, Reply::Bulk)
}
