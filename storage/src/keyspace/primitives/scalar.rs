//! RESP scalar types that only scripts produce.
//!
//! [`Reply`] is an exhaustive public enum, so it cannot gain variants. These types are carried as a
//! [`Reply::ByKey`] of one pair with an integer key, which no command returns. Encoders must try
//! [`Scalar::of`] before they treat such a reply as a map.

use bytes::Bytes;

use super::reply::Reply;

const STATUS: i64 = 0;
const BOOLEAN: i64 = 1;
const BIG_NUMBER: i64 = 2;
const VERBATIM: i64 = 3;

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
