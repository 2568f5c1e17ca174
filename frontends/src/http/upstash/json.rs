//! The JSON form of a reply. It follows the shapes of RESP2: null, integers, strings and arrays.

use std::fmt::{self, Write};

use axum::http::HeaderMap;
use base64::display::Base64Display;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::reply::shortest_text;
use raftkv_storage::keyspace::resp::ONLY_FOR_RESP;
use serde::{Serialize, Serializer};

use crate::http::message::error::Failure;
use crate::http::message::response::BASE64;

/// How the strings of a result are written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Encoding {
    /// As text, with U+FFFD for invalid UTF-8.
    Text,
    Base64,
}

impl Encoding {
    /// Returns the encoding that a request asks for. Fails for a form that is not supported.
    pub(super) fn wanted(headers: &HeaderMap) -> Result<Self, Failure> {
        let is_set = |name: &str, supported: &str| match headers.get(name) {
            Some(value) if value.as_bytes().eq_ignore_ascii_case(supported.as_bytes()) => Ok(true),
            Some(value) if !value.is_empty() => {
                let message = format!("the only supported {name} is {supported}");
                Err(Failure::Invalid("invalid_header", message))
            }
            _ => Ok(false),
        };
        is_set("Upstash-Response-Format", "json")?;
        Ok(if is_set("Upstash-Encoding", "base64")? { Self::Base64 } else { Self::Text })
    }
}

/// Serialises a reply.
pub(super) struct Json<'a>(pub(super) &'a Reply, pub(super) Encoding);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (reply, encoding) = (self.0, self.1);
        let string = |bytes: &[u8], serializer: S| match encoding {
            Encoding::Text => serializer.collect_str(&Lossy(bytes)),
            Encoding::Base64 => serializer.collect_str(&Base64Display::new(bytes, &BASE64)),
        };
        let json = |reply| Json(reply, encoding);
        match reply {
            Reply::ByProtocol(_) => json(reply.in_protocol(false)).serialize(serializer),
            Reply::Boolean(value) => serializer.serialize_u8((*value).into()),
            Reply::Ok => string(b"OK", serializer),
            Reply::Simple(text) => string(text.as_bytes(), serializer),
            Reply::Null | Reply::NullArray => serializer.serialize_unit(),
            Reply::Integer(value) => serializer.serialize_i64(*value),
            Reply::Double(value) | Reply::Decimal(value) => {
                string(shortest_text(*value).as_bytes(), serializer)
            }
            Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::Status(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Formatted(_, bytes)
            | Reply::ReadReport(bytes) => string(bytes, serializer),
            Reply::Encoded(_) => unreachable!("{ONLY_FOR_RESP}"),
            // Clients cannot decode an object within a result.
            Reply::Error(text) => string(text, serializer),
            Reply::Array(items) | Reply::Set(items) => {
                serializer.collect_seq(items.iter().map(json))
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                serializer.collect_seq(pairs.iter().flat_map(|(key, value)| [key, value].map(json)))
            }
            Reply::ByKey(pairs) => {
                serializer.collect_seq(pairs.iter().map(|(key, value)| [key, value].map(json)))
            }
        }
    }
}

/// Displays bytes like [`String::from_utf8_lossy`], without a copy.
struct Lossy<'a>(&'a [u8]);

impl fmt::Display for Lossy<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Validating a whole text is several times faster than cutting it into chunks.
        if let Ok(text) = str::from_utf8(self.0) {
            return formatter.write_str(text);
        }
        for chunk in self.0.utf8_chunks() {
            formatter.write_str(chunk.valid())?;
            if !chunk.invalid().is_empty() {
                formatter.write_char(char::REPLACEMENT_CHARACTER)?;
            }
        }
        Ok(())
    }
}
