//! Handlers for `/kv`: put, get, delete and list.
//!
//! Each validates the request, calls the store and builds the response. A key's `ETag` is its
//! version, so a client can make a write conditional on the value that it read.

use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use raftkv_storage::keyspace::acl::Denial;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{DbIndex, http};
use raftkv_storage::types::Index;

use super::commands::{self, Listed};
use super::conditions::Preconditions;
use super::documents;
use crate::backend::command_request::RetryKey;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::idempotency::Idempotency;
use crate::http::message::body::{self, Budget, Deleted, Item, MAX_TTL_MS, Put, WholeNumber};
use crate::http::message::error::Failure;
use crate::http::message::params::{self, Form};
use crate::http::message::{response, unsupported};
use crate::http::{schema, shards};
use crate::services::metrics::activity::KeyUse;

/// The default page size, in keys.
const PAGE_KEYS: u64 = 100;

/// The largest page size, in keys.
const PAGE_KEYS_MAX: u64 = 1_000;

/// The fixed work of encoding one item, expressed in bytes of output.
const ITEM_BYTES: usize = 64;

/// The longest `next` link: hyper's limit on a request target, less space for a node's address.
const LINK_BYTES_MAX: usize = 65_000;

/// The characters that are percent-encoded in a link: all that a client could interpret.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Set a key
///
/// A string replaces a value of any type, and a `document` only another document. Both remove the
/// old time to live. A raw value has its time to live in the query parameter `ttl_ms`, which a JSON
/// request must not have. With the query parameter `path`, a `document` without `ttl_ms` is stored
/// at that place in the key's document, as by JSON.SET.
#[utoipa::path(
    put, path = "/kv/{key}", tag = "data", operation_id = "put_key",
    params(
        schema::KeyPath, schema::Database, schema::IfMatch, schema::IfNoneMatch,
        schema::IdempotencyKey,
    ),
    request_body(content(
        (schema::NewValue = "application/json"), (schema::Binary = "application/octet-stream"),
    )),
    responses(
        (status = 200, description = "The key as written", body = schema::Item,
         headers(("ETag" = String, description = "The version in quotes"))),
        (status = 404, description = "`not_found`: `path` matches nothing"),
        (status = 409, description = "`not_leader`, or `wrong_type` if the key is no document"),
        (status = 412, description = "`precondition_failed`: `version` is the current version"),
    )
)]
pub(crate) async fn put(
    app: &App,
    requester: &Requester,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    let key = params::key(&head.uri)?;
    shards::check_key(&app.backend.services, &key, &head.uri)?;
    params::check_write(&head.headers)?;
    let conditions = Preconditions::parse_for_write(&head.headers)?;
    let form = Form::sent(&head.headers)?;
    let [db, path, ttl_ms] = put_query(&head.uri, form)?;
    let db = params::database(db.as_deref())?;
    let ttl_ms = ttl_ms.as_deref().map(parse_ttl).transpose()?;
    let limit = match form {
        Form::Json => app.options.max_body_bytes(),
        Form::Bytes => app.options.max_value_bytes,
    };
    let received = app.receive(content, limit).await?;
    let max_value_bytes = app.options.max_value_bytes;
    let bytes = received.bytes.clone();
    let put = body::offload_if_large(bytes.len(), &app.budget, move || {
        let put = match form {
            Form::Json => Put::parse(&bytes)?,
            Form::Bytes => Put { value: bytes, ttl_ms, is_document: false },
        };
        put.check(max_value_bytes)
    })
    .await?;
    documents::check_put(&put, path.as_deref())?;
    let idempotency = Idempotency::of(requester, &head, &received.bytes).await?;
    let (own_key, versions) = (key.clone(), conditions.versions());
    let Put { value, ttl_ms, is_document } = put.clone();
    let bytes = value.len();
    let encode = move || match is_document {
        true => Ok(http::put_document(&own_key, path.as_deref(), &value, ttl_ms, &versions)),
        false => Ok(http::put_if(&own_key, &value, ttl_ms, &versions)),
    };
    let batch = body::offload_if_large(bytes, &app.budget, encode).await?;
    let started = app.start_recording();
    let replies = app.execute(requester, db, keyed(batch, idempotency), &head.uri).await?;
    app.record_keys(started, db, [KeyUse { name: &key, is_write: true }]);
    let read = if is_document { documents::read_put } else { commands::read_put };
    let version = read(&replies)?;
    Ok(tagged(written(key, put, version, &app.budget).await?, version))
}

/// Returns the parameters `db`, `path` and `ttl_ms` of a PUT.
fn put_query(uri: &Uri, form: Form) -> Result<[Option<Bytes>; 3], Failure> {
    if form == Form::Json {
        let advice = "is only for a raw value (Content-Type: application/octet-stream); with JSON, \
                      put the field ttl_ms in the body";
        params::refuse(uri, "ttl_ms", advice)?;
        return params::query(uri, ["db", "path"]).map(|[db, path]| [db, path, None]);
    }
    let advice = "needs Content-Type: application/json, and the field document in the body";
    params::refuse(uri, "path", advice)?;
    params::query(uri, ["db", "ttl_ms"]).map(|[db, ttl_ms]| [db, None, ttl_ms])
}

/// Returns the response to a successful PUT. It omits a document, and a string that exceeds the
/// budget.
async fn written(
    key: Bytes,
    Put { value, ttl_ms, is_document }: Put,
    version: Index,
    budget: &Budget,
) -> Result<Response, Failure> {
    if !is_document
        && let text = text(key.clone(), value, version, ttl_ms, budget).await?
        && let Ok(response) = body::respond("application/json", text, budget)
    {
        return Ok(response);
    }
    let short = Item { key: &key, value: None, version, ttl_ms };
    Ok(response::json(StatusCode::OK, body::text(&short)?))
}

/// Returns the only batch of a request, with the request's idempotency key if it has one.
pub(super) fn keyed(mut batch: Batch, idempotency: Option<Idempotency>) -> Batch {
    if let Some(idempotency) = idempotency {
        idempotency.attach(&mut batch, 0);
    }
    batch
}

/// Returns a key with its value as JSON.
async fn text(
    key: Bytes,
    value: Bytes,
    version: Index,
    ttl_ms: Option<u64>,
    budget: &Budget,
) -> Result<Bytes, Failure> {
    body::offload_if_large(value.len(), budget, move || {
        let item = Item { key: &key, value: Some(&value), version, ttl_ms };
        body::text_around(&item, key.len() + value.len()).map(Bytes::from)
    })
    .await
}

fn parse_ttl(ttl_ms: &[u8]) -> Result<u64, Failure> {
    let as_json = || serde_json::from_slice(ttl_ms).ok().map(|WholeNumber(ttl_ms)| ttl_ms);
    let ttl_ms = params::number(ttl_ms, 0, u64::MAX).or_else(as_json);
    ttl_ms.filter(|ttl_ms| (1..=MAX_TTL_MS).contains(ttl_ms)).ok_or_else(|| {
        let message = format!("ttl_ms must be a whole number from 1 to {MAX_TTL_MS}");
        Failure::Invalid("invalid_query", message)
    })
}

/// Read a string or a JSON document
#[utoipa::path(
    get, path = "/kv/{key}", tag = "data", operation_id = "get_key",
    params(
        schema::KeyPath, schema::Database, schema::DocumentPath, schema::IfMatch,
        schema::IfNoneMatchForRead,
    ),
    responses(
        (status = 200, description = "The key, or its raw value if `Accept` asks for that",
         content(
            (schema::Item = "application/json"), (schema::Binary = "application/octet-stream"),
         ),
         headers(("ETag" = String, description = "The version in quotes"))),
        (status = 304, description = "`If-None-Match` has the current version"),
        (status = 404, description = "`not_found`"),
        (status = 409, description = "`not_leader`, or `wrong_type` for a key of another type"),
        (status = 412, description = "`precondition_failed`: `version` is the current version"),
    )
)]
pub(crate) async fn get(
    app: &App,
    requester: &Requester,
    request: Request,
) -> Result<Response, Failure> {
    let (uri, headers) = (request.uri(), request.headers());
    let key = params::key(uri)?;
    shards::check_key(&app.backend.services, &key, uri)?;
    let [db, path] = params::query(uri, ["db", "path"])?;
    let db = params::database(db.as_deref())?;
    let conditions = Preconditions::parse(headers)?;
    let started = app.start_recording();
    let mut replies = Vec::new();
    if path.is_none() {
        replies = app.execute(requester, db, http::get(&key), uri).await?;
    }
    // A document takes a second read, because it needs another permission and working memory.
    if path.is_some() || replies.iter().any(http::is_document) {
        let read = documents::read(app, requester, (db, &key), path.as_deref(), uri);
        replies = Box::pin(read).await?;
    }
    app.record_keys(started, db, [KeyUse { name: &key, is_write: false }]);
    let Some(found) = commands::read_get(&replies)? else { return Err(Failure::NotFound(key)) };
    let Some(value) = found.value else { return Err(Failure::WrongType) };
    if !conditions.admit(found.version) {
        return Err(Failure::Precondition(Some(found.version)));
    }
    let response = if conditions.has(found.version) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if Form::wanted(headers) == Form::Bytes {
        body::respond("application/octet-stream", value, &app.budget)?
    } else if replies.iter().any(http::is_document) {
        let (version, ttl_ms, bytes) = (found.version, found.ttl_ms, value.len());
        let work =
            move || documents::text(&Item { key: &key, value: None, version, ttl_ms }, &value);
        let text = body::offload_if_large(bytes, &app.budget, work).await?;
        body::respond("application/json", text, &app.budget)?
    } else {
        let text = text(key, value, found.version, found.ttl_ms, &app.budget).await?;
        body::respond("application/json", text, &app.budget)?
    };
    Ok(tagged(response, found.version))
}

/// Delete a key
#[utoipa::path(
    delete, path = "/kv/{key}", tag = "data", operation_id = "delete_key",
    params(
        schema::KeyPath, schema::Database, schema::IfMatch, schema::IfNoneMatch,
        schema::IdempotencyKey,
    ),
    responses(
        (status = 200, description = "The key is gone", body = schema::Deleted),
        (status = 412, description = "`precondition_failed`: `version` is the current version"),
    )
)]
pub(crate) async fn delete(
    app: &App,
    requester: &Requester,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    let uri = &head.uri;
    let key = params::key(uri)?;
    shards::check_key(&app.backend.services, &key, uri)?;
    let advice = "is only for GET and PUT; to delete at a path, send JSON.DEL to POST /command";
    params::refuse(uri, "path", advice)?;
    let [db] = params::query(uri, ["db"])?;
    let db = params::database(db.as_deref())?;
    params::check_write(&head.headers)?;
    let conditions = Preconditions::parse_for_write(&head.headers)?;
    if !content.is_end_stream() {
        let received = Box::pin(app.receive(content, app.options.max_body_bytes())).await?;
        unsupported::check_empty(&received.bytes, "send a condition in the header If-Match")?;
    }
    let idempotency = Idempotency::of(requester, &head, &[]).await?;
    let batch = keyed(http::delete_if(&key, &conditions.versions()), idempotency);
    let started = app.start_recording();
    let replies = app.execute(requester, db, batch, uri).await?;
    app.record_keys(started, db, [KeyUse { name: &key, is_write: true }]);
    let deleted = commands::read_delete(&replies)?;
    Ok(response::json(StatusCode::OK, body::text(&Deleted { key: &key, deleted })?))
}

/// List keys
///
/// Returns the keys that the user may read, in byte order. Each page is one linearizable read.
#[utoipa::path(
    get, path = "/kv", tag = "data", operation_id = "list_keys",
    params(
        ("prefix" = Option<String>, Query, description = "Only keys that start with this"),
        ("after" = Option<String>, Query, description = "Only keys that sort after this"),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, example = 100,
         description = "The most keys in the page; 100 by default"),
        schema::Database, schema::Shard,
    ),
    responses(
        (status = 200, description = "A page", body = schema::Page),
        (status = 409, description = "`not_leader`, `wrong_shard`: repeat it at `Location`"),
    )
)]
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
) -> Result<Response, Failure> {
    let [prefix, after, limit, db, shard] =
        params::query(&uri, ["prefix", "after", "limit", "db", "shard"])?;
    shards::check_shard(&app.backend.services, shard.as_deref(), &uri)?;
    let db = params::database(db.as_deref())?;
    let prefix = prefix.unwrap_or_default();
    if prefix.len().max(after.as_ref().map_or(0, |after| after.len())) > params::MAX_KEY_BYTES {
        return Err(Failure::KeyTooLong);
    }
    let limit = match limit {
        None => PAGE_KEYS,
        Some(limit) => params::number(&limit, 1, PAGE_KEYS_MAX).ok_or_else(|| {
            let message = format!("limit must be a whole number from 1 to {PAGE_KEYS_MAX}");
            Failure::Invalid("invalid_query", message)
        })?,
    };
    let readable = requester.caller()?.user().readable();
    if readable.is_empty() {
        requester.authorize(&app.access, |_| Err(Denial::Command("get")))?;
    }
    let batch = http::list(&prefix, after.as_deref(), limit as usize, &readable);
    let reply = app.execute(&requester, db, batch, &uri).await?;
    let listed = commands::read_list(&reply)?;
    let of_item = |found: &http::Found| {
        ITEM_BYTES + found.key.len() + found.value.as_ref().map_or(0, Bytes::len)
    };
    let bytes = listed.items.iter().map(of_item).sum();
    let max_bytes = app.options.max_page_bytes;
    let scope = match &app.backend.services.shards {
        Some(shards) => format!("&shard={}", shards.own.index()),
        None if db == DbIndex::ZERO => String::new(),
        None => format!("&db={db}"),
    };
    let work = move || page(&listed, &scope, &prefix, limit, max_bytes);
    let text = body::offload_if_large(bytes, &app.budget, work).await?;
    body::respond("application/json", text.into(), &app.budget)
}

/// Encodes a page as JSON: the first key, and as many more as fit into `max_bytes`. The page ends
/// earlier if the link to the next one would be too long. `scope` is appended to that link's query.
fn page(
    listed: &Listed,
    scope: &str,
    prefix: &[u8],
    limit: u64,
    max_bytes: usize,
) -> Result<Vec<u8>, Failure> {
    let mut text = b"{\"items\":[".to_vec();
    // The end offset of each item's text.
    let mut ends: Vec<usize> = Vec::with_capacity(listed.items.len());
    for found in &listed.items {
        let (version, ttl_ms) = (found.version, found.ttl_ms);
        let item = Item { key: &found.key, value: found.value.as_deref(), version, ttl_ms };
        // Do not encode an item that certainly does not fit.
        let least = found.key.len() + found.value.as_ref().map_or(0, Bytes::len);
        let is_first = ends.is_empty();
        if !is_first && text.len() + least > max_bytes {
            break;
        }
        let item = body::text(&item)?;
        if !is_first && text.len() + item.len() >= max_bytes {
            break;
        }
        if !is_first {
            text.push(b',');
        }
        text.extend_from_slice(&item);
        ends.push(text.len());
    }
    let key = |at: usize| listed.items.get(at).map(|found| &found.key);
    let link_behind = |count: usize| {
        let next = key(count).or(listed.next.as_ref())?;
        Some(link(scope, prefix, key(count.checked_sub(1)?)?, next, limit))
    };
    let mut next = link_behind(ends.len());
    while next.as_ref().is_some_and(|link| link.len() > LINK_BYTES_MAX) {
        ends.pop();
        text.truncate(ends.last().copied().ok_or_else(unlinkable)?);
        next = link_behind(ends.len());
    }
    text.extend_from_slice(b"],\"next\":");
    text.extend_from_slice(&body::text(&next)?);
    text.extend_from_slice(format!(",\"revision\":{}}}", listed.revision).as_bytes());
    Ok(text)
}

fn unlinkable() -> Failure {
    let message = "the link to the next page would be too long, because the keys share a long \
                   prefix: use a larger limit, or list them with SCAN";
    Failure::Invalid("link_too_long", message.into())
}

/// Returns the link to the page that starts at key `next` and follows key `last`. Unlike a bare
/// key, a link can hold any bytes and needs no escaping by the client.
fn link(scope: &str, prefix: &[u8], last: &[u8], next: &[u8], limit: u64) -> String {
    let path = |after: &[u8]| {
        let (prefix, after) = (percent_encode(prefix, ESCAPED), percent_encode(after, ESCAPED));
        format!("/kv?prefix={prefix}&after={after}&limit={limit}{scope}")
    };
    let link = path(last);
    if link.len() <= LINK_BYTES_MAX { link } else { path(&between(last, next)) }
}

/// Returns a short cursor that is at least `last` and less than `next`, the following key.
fn between(last: &[u8], next: &[u8]) -> Vec<u8> {
    let common = last.iter().zip(next).take_while(|(a, b)| a == b).count();
    if common == last.len() {
        last.to_vec()
    } else if next.len() > common + 1 {
        next[..=common].to_vec()
    } else {
        // Incrementing a later byte gives a shorter cursor that is greater than `last`.
        let raised = (common + 1..last.len()).find(|at| last[*at] != u8::MAX);
        raised.map_or(last.to_vec(), |at| [&last[..at], &[last[at] + 1]].concat())
    }
}

/// Adds the version as the entity tag.
fn tagged(mut response: Response, version: Index) -> Response {
    if let Ok(tag) = HeaderValue::try_from(format!("\"{version}\"")) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}
