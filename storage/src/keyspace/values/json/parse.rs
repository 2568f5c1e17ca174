//! Parses JSON text with `serde_json`, within the limits of depth and size.

use std::cell::Cell;
use std::fmt;

use lean_string::LeanStr;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::de::Read;

use super::array::Array;
use super::error::JsonError;
use super::limits::DOCUMENT_BYTES_MAX;
use super::object::Object;
use super::value::Json;
use crate::keyspace::values::footprint::{self, JSON_CONTAINER, JSON_VALUE};

/// Parses a value that may be as large as a document.
pub(crate) fn parse(text: &[u8]) -> Result<Json, JsonError> {
    parse_within(text, DOCUMENT_BYTES_MAX)
}

/// Parses a value, and stops once its footprint exceeds `bytes_max`. A short text can need thirty
/// times its length.
pub(crate) fn parse_within(text: &[u8], bytes_max: usize) -> Result<Json, JsonError> {
    let bytes_max = bytes_max.min(DOCUMENT_BYTES_MAX);
    let used = Cell::new(0);
    let builder = Builder { used: &used, bytes_max };
    // One check of the whole text is much faster than the parser's check of each string. Only the
    // parser can tell which error comes first.
    let parsed = match str::from_utf8(text) {
        Ok(text) => builder.whole(Deserializer::from_str(text)),
        Err(_) => builder.whole(Deserializer::from_slice(text)),
    };
    let parsed = parsed.or_else(|error| {
        let message = error.to_string();
        if !message.starts_with("recursion limit exceeded") {
            return Err(JsonError::Syntax(message));
        }
        used.set(0);
        builder.outermost(text).ok_or(JsonError::TooDeep)
    });
    match parsed {
        Ok(value) if value.footprint() <= bytes_max => Ok(value),
        Err(error) if used.get() <= bytes_max => Err(error),
        _ => Err(JsonError::TooLarge(bytes_max)),
    }
}

/// Parses the value at the start of a text, and returns the rest.
fn take<'a, S: DeserializeSeed<'a>>(seed: S, text: &'a [u8]) -> Option<(S::Value, &'a [u8])> {
    let mut input = Deserializer::from_slice(text);
    let value = seed.deserialize(&mut input).ok()?;
    Some((value, &text[input.into_iter::<IgnoredAny>().byte_offset()..]))
}

/// Returns the first byte after any white space, and the rest.
fn punctuation(text: &[u8]) -> Option<(u8, &[u8])> {
    let start = text.iter().position(|byte| !b" \t\r\n".contains(byte))?;
    Some((text[start], &text[start + 1..]))
}

/// Builds values, and counts their footprint.
#[derive(Clone, Copy)]
struct Builder<'a> {
    used: &'a Cell<usize>,
    bytes_max: usize,
}

impl Builder<'_> {
    fn count<E: de::Error>(self, bytes: usize) -> Result<(), E> {
        self.used.set(self.used.get() + bytes);
        if self.used.get() > self.bytes_max { Err(E::custom("too large")) } else { Ok(()) }
    }

    fn scalar<E: de::Error>(self, value: Json) -> Result<Json, E> {
        self.count(value.footprint()).map(|()| value)
    }

    fn whole<'de>(self, mut input: Deserializer<impl Read<'de>>) -> serde_json::Result<Json> {
        self.deserialize(&mut input).and_then(|value| input.end().map(|()| value))
    }

    /// Parses a non-empty array or object child by child. `serde_json` stops at 127 levels, so this
    /// adds the one that Redis has more.
    fn outermost(self, text: &[u8]) -> Option<Json> {
        let (opening, mut rest) = punctuation(text)?;
        let (mut array, mut object) = (Array::default(), Object::default());
        let closing = loop {
            let (first, mut after) = take(self, rest)?;
            if opening == b'[' {
                array.push(first);
            } else {
                let (b':', text) = punctuation(after)? else { return None };
                let value;
                (value, after) = take(self, text)?;
                object.insert(first.as_str()?, value);
            }
            let separator;
            (separator, rest) = punctuation(after)?;
            if separator != b',' {
                break separator;
            }
        };
        match (opening, closing, punctuation(rest)) {
            (b'[', b']', None) => Some(array.into()),
            (b'{', b'}', None) => Some(object.into()),
            _ => None,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Json;

    fn deserialize<D: de::Deserializer<'de>>(self, input: D) -> Result<Json, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Json, E> {
        self.scalar(Json::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Json, E> {
        self.scalar(Json::Bool(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Json, E> {
        self.scalar(Json::Int(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Json, E> {
        self.scalar(value.into())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Json, E> {
        self.scalar(Json::float(value).ok_or_else(|| E::custom("number out of range"))?)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Json, E> {
        self.scalar(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Json, A::Error> {
        self.count(JSON_VALUE + JSON_CONTAINER)?;
        let elements = std::iter::from_fn(|| elements.next_element_seed(self).transpose());
        elements.collect::<Result<_, _>>().map(Json::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Json, A::Error> {
        self.count(JSON_VALUE + JSON_CONTAINER)?;
        let mut next = || {
            let Some(name) = members.next_key::<LeanStr>()? else { return Ok(None) };
            self.count(footprint::json_name(name.len()))?;
            Ok(Some((name, members.next_value_seed(self)?)))
        };
        std::iter::from_fn(|| next().transpose()).collect::<Result<_, _>>().map(Json::Object)
    }
}
