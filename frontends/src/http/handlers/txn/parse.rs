//! The body of `POST /txn`: its JSON form, and its validation. Every error names its field.

use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use raftkv_storage::keyspace::txn::{Action, Branch, Operator, Step};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use utoipa::ToSchema;

use super::forms::{self, STEPS_MAX};
use crate::http::message::body::{self, MAX_TTL_MS, WholeNumber};
use crate::http::message::error::Failure;
use crate::http::message::params::MAX_KEY_BYTES;
use crate::http::message::response::BASE64;

/// If every comparison holds, `success` runs; otherwise `failure` does.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Transaction {
    #[schema(schema_with = forms::comparisons)]
    compare: Option<List<Comparison>>,
    #[schema(schema_with = forms::operations)]
    success: Option<List<Operation>>,
    #[schema(schema_with = forms::operations)]
    failure: Option<List<Operation>>,
}

/// Has `key` or `key_base64`, and one of `version`, `value`, `value_base64` and `exists`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Comparison {
    key: Option<String>,
    key_base64: Option<String>,
    op: Option<Relation>,
    /// A missing key has version 0.
    version: Option<WholeNumber>,
    value: Option<String>,
    value_base64: Option<String>,
    exists: Option<bool>,
}

/// The relation of the stored version or value to the given one; `eq` by default.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Relation {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
}

/// Has `key` or `key_base64`. A put also has `value` or `value_base64`, and may have `ttl_ms`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    op: OperationKind,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    ttl_ms: Option<WholeNumber>,
}

#[derive(Clone, Copy, Deserialize, serde::Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum OperationKind {
    Get,
    Put,
    Delete,
}

const ONLY_STRINGS: &str = "a value must be a string; for JSON documents, send MULTI, JSON.SET and \
                            EXEC to POST /command";

/// Advice for common mistakes in the body, by a substring of serde's error message.
const ADVICE: &[(&str, &str)] = &[
    ("unknown field `db`", "db is a query parameter"),
    ("unknown field `document`", ONLY_STRINGS),
    (".value: invalid type", ONLY_STRINGS),
];

/// Parses a transaction into its comparisons, followed by the operations of both lists.
pub(super) fn steps(json: &[u8], max_value_bytes: usize) -> Result<Vec<Step>, Failure> {
    let example = r#"{"compare":[{"key":"a","version":7}],"success":[{"op":"delete","key":"a"}]}"#;
    let Transaction { compare, success, failure } =
        body::parse_object(json, example).map_err(|it| body::with_advice(it, ADVICE))?;
    let mut steps = Vec::new();
    for (index, comparison) in compare.into_iter().flat_map(|list| list.0).enumerate() {
        steps.push(Element { list: "compare", index, max_value_bytes }.comparison(comparison)?);
    }
    for (list, branch, operations) in
        [("success", Branch::Success, success), ("failure", Branch::Failure, failure)]
    {
        for (index, operation) in operations.into_iter().flat_map(|list| list.0).enumerate() {
            steps.push(Element { list, index, max_value_bytes }.operation(operation, branch)?);
        }
    }
    Ok(steps)
}

/// Validates one element of a list.
struct Element {
    list: &'static str,
    index: usize,
    max_value_bytes: usize,
}

impl Element {
    fn comparison(&self, fields: Comparison) -> Result<Step, Failure> {
        let key = self.key(fields.key, fields.key_base64)?;
        let value = self.value(fields.value, fields.value_base64)?;
        let operator = match fields.op.unwrap_or(Relation::Eq) {
            Relation::Eq => Operator::Equal,
            Relation::Ne => Operator::NotEqual,
            Relation::Lt => Operator::Less,
            Relation::Le => Operator::LessOrEqual,
            Relation::Gt => Operator::Greater,
            Relation::Ge => Operator::GreaterOrEqual,
        };
        let action = match (fields.version, &value, fields.exists) {
            (Some(WholeNumber(version)), None, None) => Action::CompareVersion(operator, version),
            (None, Some(_), None) => Action::CompareValue(operator),
            (None, None, Some(exists)) => match (operator, exists) {
                (Operator::Equal, true) | (Operator::NotEqual, false) => {
                    Action::CompareVersion(Operator::NotEqual, 0)
                }
                (Operator::Equal | Operator::NotEqual, _) => {
                    Action::CompareVersion(Operator::Equal, 0)
                }
                _ => return Err(self.invalid(".op", "must be eq or ne with exists")),
            },
            _ => {
                return Err(self.invalid("", "give one of version, value, value_base64 and exists"));
            }
        };
        Ok(Step { action, key, value: value.unwrap_or_default() })
    }

    fn operation(&self, fields: Operation, branch: Branch) -> Result<Step, Failure> {
        let key = self.key(fields.key, fields.key_base64)?;
        let value = self.value(fields.value, fields.value_base64)?;
        let action = match (fields.op, &value, fields.ttl_ms.map(|WholeNumber(ttl_ms)| ttl_ms)) {
            (OperationKind::Put, None, _) => {
                return Err(self.invalid(".value", "a put needs value or value_base64"));
            }
            (OperationKind::Put, _, Some(ttl_ms)) if !(1..=MAX_TTL_MS).contains(&ttl_ms) => {
                let rule = format!("must be a whole number from 1 to {MAX_TTL_MS}");
                return Err(self.invalid(".ttl_ms", rule));
            }
            (OperationKind::Put, _, ttl_ms) => Action::Put(branch, ttl_ms),
            (_, Some(_), _) => return Err(self.invalid(".value", "only a put has a value")),
            (_, _, Some(_)) => return Err(self.invalid(".ttl_ms", "only a put has a TTL")),
            (OperationKind::Get, ..) => Action::Get(branch),
            (OperationKind::Delete, ..) => Action::Delete(branch),
        };
        Ok(Step { action, key, value: value.unwrap_or_default() })
    }

    fn key(&self, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, Failure> {
        match self.bytes("key", text, base64)? {
            Some(key) if (1..=MAX_KEY_BYTES).contains(&key.len()) => Ok(key),
            Some(_) => Err(self.invalid(".key", format!("must have 1 to {MAX_KEY_BYTES} bytes"))),
            None => Err(self.invalid(".key", "give key or key_base64")),
        }
    }

    fn value(
        &self,
        text: Option<String>,
        base64: Option<String>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (value, limit) = (self.bytes("value", text, base64)?, self.max_value_bytes);
        if value.as_ref().is_some_and(|value| value.len() > limit) {
            let message = format!("{self}.value: exceeds {limit} bytes (--max-value-bytes)");
            return Err(Failure::OverLimit(message));
        }
        Ok(value)
    }

    /// Returns the bytes of a field that has a text form and a base64 form.
    fn bytes(
        &self,
        name: &str,
        text: Option<String>,
        base64: Option<String>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        match (text, base64) {
            (text, None) => Ok(text.map(String::into_bytes)),
            (None, Some(base64)) => BASE64
                .decode(base64)
                .map(Some)
                .map_err(|error| self.invalid(&format!(".{name}_base64"), error)),
            _ => Err(self.invalid("", format!("give either {name} or {name}_base64"))),
        }
    }

    fn invalid(&self, field: &str, reason: impl fmt::Display) -> Failure {
        Failure::Invalid("invalid_body", format!("{self}{field}: {reason}"))
    }
}

impl fmt::Display for Element {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}[{}]", self.list, self.index)
    }
}

/// An array of objects. Parsing stops at the limit, so a long array does not use up memory.
struct List<T>(Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(Vec::new()))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        while let Some(element) = elements.next_element_seed(Object(PhantomData))? {
            if self.0.len() == STEPS_MAX {
                return Err(de::Error::custom(format!("has more than {STEPS_MAX} elements")));
            }
            self.0.push(element);
        }
        Ok(self)
    }
}

/// Parses a struct from an object only. Serde would also take an array of its fields.
struct Object<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> de::DeserializeSeed<'de> for Object<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Object<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(fields))
    }
}
