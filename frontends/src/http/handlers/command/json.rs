//! The JSON form of a command's reply. It follows the shapes of RESP3.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::resp::ONLY_FOR_RESP;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::http::message::error::Failure;
use crate::http::message::response::bytes_entry;

/// The only field of an object that stands for bytes.
const BINARY_FIELD: &str = "base64";

/// Serialises a reply.
pub(super) struct Json<'a>(pub(super) &'a Reply);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Reply::ByProtocol(_) => Json(self.0.in_protocol(true)).serialize(serializer),
            Reply::Boolean(value) => serializer.serialize_bool(*value),
            Reply::Ok => serializer.serialize_str("OK"),
            Reply::Simple(text) => serializer.serialize_str(text),
            Reply::Null | Reply::NullArray => serializer.serialize_unit(),
            Reply::Integer(value) => serializer.serialize_i64(*value),
            Reply::Double(value) | Reply::Decimal(value) => double(*value, serializer),
            Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::Status(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Formatted(_, bytes)
            | Reply::ReadReport(bytes) => string(bytes, serializer),
            Reply::Encoded(_) => unreachable!("{ONLY_FOR_RESP}"),
            Reply::Array(items) | Reply::Set(items) => {
                serializer.collect_seq(items.iter().map(Json))
            }
            Reply::Map(pairs) | Reply::ByKey(pairs) if is_object(pairs) => {
                serializer.collect_map(pairs.iter().map(|(key, value)| (Json(key), Json(value))))
            }
            Reply::Map(pairs) | Reply::ByKey(pairs) | Reply::Pairs(pairs) => {
                serializer.collect_seq(pairs.iter().map(|(key, value)| [Json(key), Json(value)]))
            }
            Reply::Error(text) => Failure::from_reply(text).serialize(serializer),
        }
    }
}

/// Returns whether a map can be a JSON object: its keys are text, and it does not look like bytes.
fn is_object(pairs: &[(Reply, Reply)]) -> bool {
    pairs.iter().all(|(key, _)| {
        let text = match key {
            Reply::Simple(text) => Some(*text),
            Reply::Bulk(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        };
        text.is_some_and(|text| pairs.len() > 1 || text != BINARY_FIELD)
    })
}

fn string<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    if let Ok(text) = simdutf8::basic::from_utf8(bytes) {
        return serializer.serialize_str(text);
    }
    let mut map = serializer.serialize_map(Some(1))?;
    bytes_entry(&mut map, [BINARY_FIELD; 2], bytes)?;
    map.end()
}

/// A whole number has no fraction, as in Redis. JSON has no number for infinity or NaN.
fn double<S: Serializer>(value: f64, serializer: S) -> Result<S::Ok, S::Error> {
    const EXACT_MAX: f64 = (1u64 << 53) as f64;
    match value {
        f64::INFINITY => serializer.serialize_str("inf"),
        f64::NEG_INFINITY => serializer.serialize_str("-inf"),
        _ if value.is_nan() => serializer.serialize_str("nan"),
        _ if value.fract() == 0.0 && value.abs() <= EXACT_MAX => {
            serializer.serialize_i64(value as i64)
        }
        _ => serializer.serialize_f64(value),
    }
}
