//! RESP scalar types that only scripts produce, and replies with one shape per protocol.
//!
//! [`Reply`] is an exhaustive public enum, so it cannot gain variants. These types are carried as a
//! [`Reply::ByKey`] of one pair with an integer key, which no command returns. Encoders must try
//! [`Reply::shapes`] and [`Scalar::of`] before they treat such a reply as a map.

use bytes::Bytes;

use super::reply::Reply;

const STATUS: i64 = 0;
const BOOLEAN: i64 = 1;
const BIG_NUMBER: i64 = 2;
const VERBATIM: i64 = 3;
const BY_PROTOCOL: i64 = 4;
/// Not a reply, but the report that may follow the replies to a tracking client.
pub(crate) const READ_REPORT: i64 = 5;

/// A reply type without a variant in [`Reply`]. Encoders replace line breaks in one-line types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scalar {
    /// A simple string with any text.
    Status(Bytes),
    /// RESP3 `#`, RESP2 the integer 1 or 0.
    Boolean(bool),
    /// RESP3 `(`, RESP2 a bulk string.
    BigNumber(Bytes),
    /// A three-letter format and the text: RESP3 `=`, RESP2 a bulk string.
    Verbatim([u8; 3], Bytes),
}

impl Scalar {
    /// Returns the scalar that a reply carries, if any.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        let Reply::ByKey(pairs) = reply else { return None };
        let [(Reply::Integer(tag), value)] = &pairs[..] else { return None };
        Some(match (*tag, value) {
            (STATUS, Reply::Bulk(text)) => Self::Status(text.clone()),
            (BOOLEAN, Reply::Integer(value)) => Self::Boolean(*value != 0),
            (BIG_NUMBER, Reply::Bulk(digits)) => Self::BigNumber(digits.clone()),
            (VERBATIM, Reply::Bulk(text)) => Self::Verbatim(*text.first_chunk()?, text.slice(3..)),
            _ => return None,
        })
    }
}

impl From<Scalar> for Reply {
    fn from(scalar: Scalar) -> Self {
        let (tag, value) = match scalar {
            Scalar::Status(text) if text == "OK" => return Self::Ok,
            Scalar::Status(text) => (STATUS, Self::Bulk(text)),
            Scalar::Boolean(value) => (BOOLEAN, Self::Integer(value.into())),
            Scalar::BigNumber(digits) => (BIG_NUMBER, Self::Bulk(digits)),
            Scalar::Verbatim(format, text) => {
                (VERBATIM, Self::Bulk([&format[..], &text].concat().into()))
            }
        };
        Self::ByKey(vec![(Self::Integer(tag), value)])
    }
}

impl Reply {
    /// Returns a reply whose shapes in RESP2 and RESP3 are unrelated. Neither may be an error.
    #[must_use]
    pub fn by_protocol(resp2: Self, resp3: Self) -> Self {
        Self::ByKey(vec![(Self::Integer(BY_PROTOCOL), Self::Array(vec![resp2, resp3]))])
    }

    /// Returns the arguments of [`Reply::by_protocol`], if it has made this reply.
    #[must_use]
    pub fn shapes(&self) -> Option<&[Self; 2]> {
        let Self::ByKey(pairs) = self else { return None };
        let [(Self::Integer(BY_PROTOCOL), Self::Array(shapes))] = &pairs[..] else { return None };
        shapes[..].try_into().ok()
    }

    /// Returns its shape in a protocol. Nested replies are not converted.
    #[must_use]
    pub fn in_protocol(&self, is_resp3: bool) -> &Self {
        self.shapes().map_or(self, |shapes| &shapes[usize::from(is_resp3)])
    }

    /// As [`Reply::in_protocol`], by value.
    #[must_use]
    pub fn into_protocol(mut self, is_resp3: bool) -> Self {
        if self.shapes().is_some()
            && let Self::ByKey(pairs) = &mut self
            && let Some((_, Self::Array(mut shapes))) = pairs.pop()
        {
            return shapes.swap_remove(usize::from(is_resp3));
        }
        self
    }
}
