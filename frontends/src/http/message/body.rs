//! HTTP bodies: JSON parsing and encoding, within a server-wide memory budget.
//!
//! Request bodies are charged to the budget as they arrive, and large responses until they are
//! sent. A slow client keeps its share until a timeout, but cannot make the node exceed the budget.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use base64::engine::Engine;
use bytes::{Bytes, BytesMut};
use encoding_rs::{Encoding, UTF_8};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use raftkv_storage::types::Index;
use raftkv_support::contain;
use serde::de::{self, DeserializeOwned, Deserializer, Unexpected, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, timeout};

use super::error::Failure;
use super::response::{BASE64, bytes_entry, with_type};
use crate::large;

/// The largest TTL: the largest integer that all JSON parsers keep exactly (285,000 years).
pub(crate) const MAX_TTL_MS: u64 = (1 << 53) - 1;

/// A response up to this size is not charged to the budget. A longer one is sent in chunks of this
/// size.
const PIECE_BYTES: usize = 64 << 10;

/// Work on this many bytes is offloaded to a worker thread. It takes up to half a millisecond,
/// which is more than the hand-off, and many clients may request it at once.
const OFFLOAD_BYTES: usize = 32 << 10;

/// Concurrent offloaded jobs. Each may need several times the value's size in memory.
const OFFLOAD_JOBS_MAX: usize = 4;

/// The remaining memory budget for bodies.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    bytes: Arc<Semaphore>,
    work: Arc<Semaphore>,
}

impl Budget {
    /// Returns a budget of so many bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        let bytes = Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)));
        Self { bytes, work: Arc::new(Semaphore::new(OFFLOAD_JOBS_MAX)) }
    }

    pub(crate) fn available(&self) -> usize {
        self.bytes.available_permits()
    }

    /// Takes a share until the permit is dropped, or fails at once.
    pub(crate) fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let busy = || Failure::Busy("the memory limit for HTTP bodies is reached; retry later");
        let bytes = u32::try_from(bytes).map_err(|_| busy())?;
        Arc::clone(&self.bytes).try_acquire_many_owned(bytes).map_err(|_| busy())
    }
}

/// The body of a request, and its part of the budget.
#[derive(Debug)]
pub(crate) struct Received {
    /// All of it.
    pub(crate) bytes: Bytes,
    _held: Option<OwnedSemaphorePermit>,
}

/// Reads a body of at most `limit` bytes, with a timeout.
pub(crate) async fn receive(
    body: Body,
    limit: usize,
    budget: &Budget,
    time: Duration,
) -> Result<Received, Failure> {
    // Reject an excessive declared length without reading the body.
    if body.size_hint().lower() > limit as u64 {
        return Err(Failure::TooLarge(limit));
    }
    timeout(time, collect(body, limit, budget)).await.unwrap_or(Err(Failure::SlowBody))
}

/// Runs `work` in place, or on a worker thread if `bytes` is large.
pub(crate) async fn offload_if_large<T: Send + 'static>(
    bytes: usize,
    budget: &Budget,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    if bytes < OFFLOAD_BYTES {
        return work();
    }
    let broken = Failure::Internal("the worker task for a large value failed");
    let Ok(permit) = Arc::clone(&budget.work).acquire_owned().await else { return Err(broken) };
    let done = contain::on_worker("large HTTP body", move || {
        let _permit = permit;
        work()
    });
    done.await.unwrap_or(Err(broken))
}

async fn collect(mut body: Body, limit: usize, budget: &Budget) -> Result<Received, Failure> {
    let mut bytes = BytesMut::new();
    let mut held: Option<OwnedSemaphorePermit> = None;
    while let Some(frame) = body.frame().await {
        let broken = |_| Failure::Invalid("invalid_body", "the request body is incomplete".into());
        let Ok(piece) = frame.map_err(broken)?.into_data() else { continue };
        if piece.len() > limit - bytes.len() {
            return Err(Failure::TooLarge(limit));
        }
        let permit = budget.take(piece.len())?;
        match &mut held {
            Some(held) => held.merge(permit),
            None => held = Some(permit),
        }
        let missing = usize::try_from(body.size_hint().lower()).unwrap_or(0);
        bytes.reserve(piece.len() + large::bytes_to_reserve(bytes.len(), missing));
        bytes.extend_from_slice(&piece);
    }
    Ok(Received { bytes: bytes.freeze(), _held: held })
}

/// A non-negative integer in any JSON notation: `600000`, `600000.0` or `6e5`.
pub(crate) struct WholeNumber(pub(crate) u64);

impl<'de> Deserialize<'de> for WholeNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_u64(WholeNumberVisitor).map(Self)
    }
}

struct WholeNumberVisitor;

impl Visitor<'_> for WholeNumberVisitor {
    type Value = u64;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a whole number")
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u64, E> {
        u64::try_from(number).map_err(|_| E::invalid_value(Unexpected::Signed(number), &"u64"))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<u64, E> {
        if number.fract() == 0.0 && (0.0..u64::MAX as f64).contains(&number) {
            Ok(number as u64)
        } else {
            Err(E::invalid_value(Unexpected::Float(number), &self))
        }
    }
}

/// Removes the byte order mark that Windows tools write, which a parser may ignore (RFC 8259,
/// section 8.1). Fails for UTF-16.
pub(crate) fn without_byte_order_mark(json: &[u8]) -> Result<&[u8], Failure> {
    match Encoding::for_bom(json) {
        None => Ok(json),
        Some((encoding, mark_bytes)) if encoding == UTF_8 => Ok(&json[mark_bytes..]),
        Some(_) => {
            let message = "the body is UTF-16; send JSON as UTF-8".to_owned();
            Err(Failure::Invalid("invalid_json", message))
        }
    }
}

/// Parses a JSON object. An error names the field; that for any other JSON ends with `example`.
pub(crate) fn parse_object<T: DeserializeOwned>(json: &[u8], example: &str) -> Result<T, Failure> {
    let json = without_byte_order_mark(json)?;
    // Serde would take an array for the fields in their order.
    if json.trim_ascii_start().first() != Some(&b'{') {
        let message = format!("the body must be a JSON object such as {example}");
        return Err(Failure::Invalid("invalid_json", message));
    }
    serde_json::from_slice(json)
        .map_err(|error| Failure::Invalid("invalid_json", with_field::<T>(json, &error)))
}

/// Prefixes an error with the path of its field. Tracking the path allocates, so it takes a second
/// pass, which only invalid bodies pay for.
fn with_field<T: DeserializeOwned>(json: &[u8], error: &serde_json::Error) -> String {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let tracked = serde_path_to_error::deserialize::<_, T>(&mut deserializer).err();
    let (path, message) = (tracked.map(|it| it.path().to_string()), error.to_string());
    match path.as_deref() {
        // These stand for the whole body, and for a field whose name is malformed.
        None | Some("." | "?") => message,
        Some(path) if message.contains(&format!("field `{path}`")) => message,
        Some(path) => format!("{path}: {message}"),
    }
}

/// Extends an error of [`parse_object`] with the first `(pattern, advice)` that matches its text.
pub(crate) fn with_advice(failure: Failure, advice: &[(&str, &str)]) -> Failure {
    let Failure::Invalid(code, message) = &failure else { return failure };
    match advice.iter().find(|(pattern, _)| message.contains(pattern)) {
        Some((_, advice)) => Failure::Invalid(code, format!("{message}; {advice}")),
        None => failure,
    }
}

const PUT_FORMS: &str =
    "give one of value (a string), value_base64 (bytes) and document (any JSON)";

/// Advice for common mistakes in the body of a PUT, by a substring of serde's error message.
const PUT_ADVICE: &[(&str, &str)] = &[
    ("unknown field `db`", "db is a query parameter"),
    ("unknown field `path`", "path is a query parameter"),
    ("unknown field `key`", "the key is in the URL"),
    ("unknown field `version`", "to require a version, send the header If-Match"),
    ("unknown field", PUT_FORMS),
    ("value: invalid type", PUT_FORMS),
];

/// The parsed body of a PUT.
#[derive(Clone, Debug)]
pub(crate) struct Put {
    /// The value.
    pub(crate) value: Bytes,
    /// The time to live.
    pub(crate) ttl_ms: Option<u64>,
    /// Whether the value is the text of a JSON document.
    pub(crate) is_document: bool,
}

impl Put {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            value: Option<String>,
            value_base64: Option<String>,
            ttl_ms: Option<WholeNumber>,
        }
        let example =
            r#"{"value":"x"}; for a raw value send Content-Type: application/octet-stream"#;
        let fields: Fields = match parse_object(json, example) {
            Ok(fields) => fields,
            Err(failure) => {
                let put = Self::parse_document(json).unwrap_or(Err(failure));
                return put.map_err(|failure| with_advice(failure, PUT_ADVICE));
            }
        };
        let invalid = |message: &str| Failure::Invalid("invalid_body", message.to_owned());
        let value = match (fields.value, fields.value_base64) {
            (Some(text), None) => Bytes::from(text),
            (None, Some(base64)) => BASE64
                .decode(base64)
                .map_err(|error| invalid(&format!("value_base64: {error}")))?
                .into(),
            _ => return Err(invalid(PUT_FORMS)),
        };
        let ttl_ms = fields.ttl_ms.map(|WholeNumber(ttl_ms)| ttl_ms);
        Ok(Self { value, ttl_ms, is_document: false })
    }

    /// Parses the JSON form with a document. Returns `None` if the body has no such field.
    fn parse_document(json: &[u8]) -> Option<Result<Self, Failure>> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            document: Box<RawValue>,
            ttl_ms: Option<WholeNumber>,
        }
        let mut parser = serde_json::Deserializer::from_slice(without_byte_order_mark(json).ok()?);
        let mut has_document = false;
        // The name counts even if its value is malformed, so that the error is about that value.
        let _ = parser.deserialize_map(FindsDocument(&mut has_document));
        has_document.then(|| {
            let Fields { document, ttl_ms } = parse_object(json, r#"{"document":[]}"#)?;
            let value = Bytes::from(String::from(Box::<str>::from(document)));
            Ok(Self { value, ttl_ms: ttl_ms.map(|WholeNumber(ms)| ms), is_document: true })
        })
    }

    /// Validates the fields that both forms of the body have.
    pub(crate) fn check(self, max_value_bytes: usize) -> Result<Self, Failure> {
        if self.value.len() > max_value_bytes {
            return Err(Failure::TooLarge(max_value_bytes));
        }
        if self.ttl_ms.is_some_and(|ttl| ttl == 0 || ttl > MAX_TTL_MS) {
            let message = format!("ttl_ms must be a whole number from 1 to {MAX_TTL_MS}");
            return Err(Failure::Invalid("invalid_body", message));
        }
        Ok(self)
    }
}

/// Reads an object up to its field `document`, and sets the flag if there is one.
struct FindsDocument<'a>(&'a mut bool);

impl<'de> Visitor<'de> for FindsDocument<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == "document" {
                *self.0 = true;
                break;
            }
            fields.next_value::<de::IgnoredAny>()?;
        }
        Ok(())
    }
}

/// The JSON form of a key.
#[derive(Debug)]
pub(crate) struct Item<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// Its value, if it is a string.
    pub(crate) value: Option<&'a [u8]>,
    /// The index of the entry that wrote it.
    pub(crate) version: Index,
    /// The remaining time to live.
    pub(crate) ttl_ms: Option<u64>,
}

impl Serialize for Item<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        bytes_entry(&mut map, ["key", "key_base64"], self.key)?;
        if let Some(value) = self.value {
            bytes_entry(&mut map, ["value", "value_base64"], value)?;
        }
        map.serialize_entry("version", &self.version)?;
        if let Some(ttl_ms) = self.ttl_ms {
            map.serialize_entry("ttl_ms", &ttl_ms)?;
        }
        map.end()
    }
}

/// The JSON form of a DELETE's result.
#[derive(Debug)]
pub(crate) struct Deleted<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// Whether the key existed.
    pub(crate) deleted: bool,
}

impl Serialize for Deleted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        bytes_entry(&mut map, ["key", "key_base64"], self.key)?;
        map.serialize_entry("deleted", &self.deleted)?;
        map.end()
    }
}

pub(crate) fn text(value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    text_around(value, 0)
}

/// Encodes a value that holds a string of `string_bytes`. Without that capacity, the closing quote
/// of a long string would make the buffer grow, which copies the string again.
pub(crate) fn text_around(value: &impl Serialize, string_bytes: usize) -> Result<Vec<u8>, Failure> {
    const REST_BYTES: usize = 128;
    let mut text = Vec::with_capacity(string_bytes + REST_BYTES);
    let written = serde_json::to_writer(&mut text, value);
    written.map(|()| text).map_err(|_| Failure::Internal("cannot encode the response as JSON"))
}

/// Returns a response of any length, within the budget.
pub(crate) fn respond(
    form: &'static str,
    bytes: Bytes,
    budget: &Budget,
) -> Result<Response, Failure> {
    if bytes.len() <= PIECE_BYTES {
        return Ok(with_type(StatusCode::OK, Body::from(bytes), form));
    }
    let held = budget.take(bytes.len())?;
    Ok(respond_with_share(form, bytes, held))
}

/// Returns a response whose share of the budget has been taken already.
pub(crate) fn respond_with_share(
    form: &'static str,
    bytes: Bytes,
    held: OwnedSemaphorePermit,
) -> Response {
    with_type(StatusCode::OK, Body::new(ChunkedBody { rest: bytes, _held: held }), form)
}

/// A large response body, sent in chunks. Dropping it releases its share of the budget.
struct ChunkedBody {
    rest: Bytes,
    _held: OwnedSemaphorePermit,
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let length = self.rest.len().min(PIECE_BYTES);
        let piece = self.rest.split_to(length);
        Poll::Ready((!piece.is_empty()).then(|| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
