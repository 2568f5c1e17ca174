//! The `Idempotency-Key` header (draft-ietf-httpapi-idempotency-key-header).
//!
//! The frontend only hashes the key and the request. The keyspace looks them up when it applies
//! the log entry, so a repeat is recognised on every node, even while the first is in flight.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::{
    IdempotencyKey, KEY_OUT_OF_MEMORY, KEY_REUSED, REPLIES_DROPPED, TOO_MANY_KEYS,
};
use ring::digest::{Context, SHA256};

use super::access::auth::Requester;
use super::message::error::Failure;
use super::message::params::Form;
use crate::backend::command_request::RetryKey;

const HEADER: &str = "idempotency-key";
const KEY_BYTES_MAX: usize = 255;
/// Other tasks run after this many bytes of a body have been hashed.
const HASHED_BYTES_MAX: usize = 64 << 10;

/// The identity of a request that has an `Idempotency-Key`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Idempotency(IdempotencyKey);

impl Idempotency {
    /// Parses the header, checks the feature level, and hashes the request. Returns `None` if there
    /// is no such header.
    pub(super) async fn of(
        requester: &Requester,
        head: &Parts,
        body: &[u8],
    ) -> Result<Option<Self>, Failure> {
        let Some(key) = parse(&head.headers)? else { return Ok(None) };
        let id = finish(hash(&[requester.caller()?.name(), &key]));
        let mut request = Box::new(hash_head(head));
        for (position, piece) in body.chunks(HASHED_BYTES_MAX).enumerate() {
            if position > 0 {
                tokio::task::yield_now().await;
            }
            request.update(piece);
        }
        Ok(Some(Self(IdempotencyKey { id, part: 0, fingerprint: finish(*request) })))
    }
}

impl RetryKey for Idempotency {
    fn attach(&self, batch: &mut Batch, part: usize) {
        let part = part.try_into().unwrap_or(u32::MAX);
        batch.set_idempotency_key(IdempotencyKey { part, ..self.0 });
    }

    fn is_refusal(&self, replies: &[Reply]) -> bool {
        check(replies).is_err()
    }
}

pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    headers.contains_key(HEADER)
}

/// Fails if the store has answered a batch with a refusal of its idempotency key.
pub(super) fn check(replies: &[Reply]) -> Result<(), Failure> {
    match replies {
        [reply] if *reply == KEY_REUSED => Err(Failure::KeyReused),
        [reply] if *reply == KEY_OUT_OF_MEMORY => Err(Failure::OutOfMemory),
        [reply] if *reply == REPLIES_DROPPED => Err(Failure::ReplyGone),
        [reply] if *reply == TOO_MANY_KEYS => Err(Failure::Busy(
            "too many Idempotency-Key values were used in the last 10 minutes; retry later",
        )),
        _ => Ok(()),
    }
}

/// Returns the key, which may be bare or quoted.
fn parse(headers: &HeaderMap) -> Result<Option<Vec<u8>>, Failure> {
    let invalid =
        |rule: &str| Failure::Invalid("invalid_idempotency_key", format!("Idempotency-Key {rule}"));
    let mut values = headers.get_all(HEADER).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid("is given twice"));
    }
    let value = value.as_bytes().trim_ascii();
    let key = unquote(value).unwrap_or_else(|| value.to_vec());
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(invalid(&format!("must have 1 to {KEY_BYTES_MAX} bytes, not {}", key.len())));
    }
    Ok(Some(key))
}

/// Decodes a quoted string (RFC 9651, section 3.3.3). Returns `None` for any other text.
fn unquote(value: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = value.strip_prefix(b"\"")?.strip_suffix(b"\"")?.iter();
    let mut key = Vec::new();
    while let Some(byte) = bytes.next() {
        key.push(match byte {
            b'"' => return None,
            b'\\' => *bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?,
            _ => *byte,
        });
    }
    Some(key)
}

/// Hashes the parts of a request's head that decide its effect.
fn hash_head(head: &Parts) -> Context {
    let [if_match, if_none_match] = [IF_MATCH, IF_NONE_MATCH].map(|name| {
        let lines = head.headers.get_all(name).iter().map(HeaderValue::as_bytes);
        lines.flat_map(|line| [line, b","]).collect::<Vec<_>>().concat()
    });
    let is_raw = matches!(Form::sent(&head.headers), Ok(Form::Bytes));
    hash(&[
        head.method.as_str().as_bytes(),
        head.uri.path().as_bytes(),
        head.uri.query().unwrap_or("").as_bytes(),
        &if_match,
        &if_none_match,
        &[is_raw.into()],
    ])
}

/// Starts a hash with fields, each after its length.
fn hash(fields: &[&[u8]]) -> Context {
    let mut context = Context::new(&SHA256);
    for field in fields {
        context.update(&(field.len() as u64).to_le_bytes());
        context.update(field);
    }
    context
}

fn finish(context: Context) -> [u8; 16] {
    *context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}
