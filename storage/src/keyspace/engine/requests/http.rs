//! HTTP API requests: builds one batch per request, and decodes its reply.

use bytes::Bytes;

use crate::keyspace::commands::internal::documents::KEEPS_TTL;
use crate::keyspace::commands::internal::tree::TreeOptions;
use crate::keyspace::commands::internal::versions::Versions;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::json::document::Document;
use crate::types::Index;

/// The result of a conditional write or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded. Holds the version written or deleted, or `None` if there was no key
    /// to delete.
    Done(Option<Index>),
    /// The condition failed, and nothing changed. Holds the key's current version, if it exists.
    Precondition(Option<Index>),
    /// The key holds a value of another type, and nothing was done.
    WrongType,
    /// The deadline would overflow, and nothing changed.
    InvalidTtl,
}

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key.
    pub key: Bytes,
    /// The value; `None` if it is not a string.
    pub value: Option<Bytes>,
    /// The index of the entry that wrote the value.
    pub version: Index,
    /// The remaining time to live, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// Builds the batch that writes a value, if the key has one of a set of versions. Without `ttl_ms`
/// the key loses its deadline.
#[must_use]
pub fn put_if(key: &[u8], value: &[u8], ttl_ms: Option<u64>, versions: &Versions) -> Batch {
    let ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.to_string()).unwrap_or_default();
    Batch::of_name("http.put", &[key, value, ttl_ms.as_bytes(), &versions.to_arg()])
}

/// Builds the batch that reads a key.
#[must_use]
pub fn get(key: &[u8]) -> Batch {
    Batch::of_name("http.get", &[key])
}

/// Builds the batch that stores JSON text as a document, which loses its deadline without `ttl_ms`.
/// With a path it acts as JSON.SET, and ignores `ttl_ms`; the reply is null if that sets nothing.
/// It needs feature level 6.
#[must_use]
pub fn put_document(
    key: &[u8],
    path: Option<&[u8]>,
    text: &[u8],
    ttl_ms: Option<u64>,
    versions: &Versions,
) -> Batch {
    let ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.to_string()).unwrap_or_default();
    let (path, ttl_ms) = path.map_or((&b"$"[..], &*ttl_ms), |path| (path, KEEPS_TTL));
    Batch::of_name("http.json-put", &[key, path, text, ttl_ms.as_bytes(), &versions.to_arg()])
}

/// As [`get`], but the value is a document's text, or JSON.GET's reply for a path. It needs feature
/// level 6.
#[must_use]
pub fn get_document(key: &[u8], path: Option<&[u8]>) -> Batch {
    // A legacy path such as `indent` would be an option.
    let path = match path.unwrap_or(b".") {
        name if name.iter().all(u8::is_ascii_alphabetic) => [b".", name].concat(),
        path => path.to_vec(),
    };
    Batch::of_name("http.json-get", &[key, &path])
}

/// Returns whether the reply to [`get`] or [`get_document`] is for a JSON document.
#[must_use]
pub fn is_document(reply: &Reply) -> bool {
    field(reply, "type").is_some_and(|name| is_status(name, Document::TYPE_NAME))
}

/// Builds the batch that deletes a key, if the key has one of a set of versions.
#[must_use]
pub fn delete_if(key: &[u8], versions: &Versions) -> Batch {
    Batch::of_name("http.delete", &[key, &versions.to_arg()])
}

/// Builds the batch that lists the keys with a prefix in byte order, starting after `after`.
/// `limit` is capped at [`PAGE_ITEMS_MAX`](crate::keyspace::http::PAGE_ITEMS_MAX).
/// A key must match one of the glob patterns, of which there must be at least one.
#[must_use]
pub fn list(prefix: &[u8], after: Option<&[u8]>, limit: usize, patterns: &[&[u8]]) -> Batch {
    // The prefix byte distinguishes a page after the empty key from the first page.
    let after = after.map(|after| [b">", after].concat()).unwrap_or_default();
    Batch::of_name(
        "http.list",
        &[&[prefix, &after, limit.to_string().as_bytes()], patterns].concat(),
    )
}

/// Builds the batch that lists one page of the keys and folders under a prefix, from `start` on.
///
/// The reply is an array: the start of the next page or null, and then pairs of a key and its type,
/// or of a folder and its number of keys. A number inside an array is a lower bound. A folder's
/// only key replaces it. The reply holds no values, so the batch needs only permission for SCAN.
#[must_use]
pub fn list_tree(prefix: &[u8], start: &[u8], options: &TreeOptions<'_>) -> Batch {
    Batch::of_name("http.list", &[prefix, start, &options.to_arg()])
}

/// Decodes the reply to [`put_if`]. Returns `None` for any other reply.
#[must_use]
pub fn written(reply: &Reply) -> Option<Outcome> {
    match reply {
        Reply::Error(text) => refused(text),
        reply => Some(Outcome::Done(Some(u64::try_from(integer(field(reply, "version")?)?).ok()?))),
    }
}

/// Decodes the reply to [`delete_if`]. Returns `None` for any other reply.
#[must_use]
pub fn deleted(reply: &Reply) -> Option<Outcome> {
    match reply {
        Reply::Error(text) => refused(text),
        reply => {
            let is_deleted = integer(field(reply, "deleted")?)? == 1;
            let version = u64::try_from(integer(field(reply, "version")?)?).ok()?;
            Some(Outcome::Done(is_deleted.then_some(version)))
        }
    }
}

/// Decodes the reply to [`get`]. Returns `None` for any other reply, and `Some(None)` for a missing
/// key.
#[must_use]
pub fn found(reply: &Reply) -> Option<Option<Found>> {
    match reply {
        Reply::Null => Some(None),
        reply => item(reply).map(Some),
    }
}

/// Decodes the reply to [`list`]: the items, and the key after them if there is one.
#[must_use]
pub fn listed(reply: &Reply) -> Option<(Vec<Found>, Option<Bytes>)> {
    let Reply::Array(items) = field(reply, "items")? else { return None };
    let items = items.iter().map(item).collect::<Option<Vec<_>>>()?;
    let next = match field(reply, "next")? {
        Reply::Bulk(key) => Some(key.clone()),
        _ => None,
    };
    Some((items, next))
}

/// Reads the revision from the reply to [`list`]: the index of the last entry that it has seen.
#[must_use]
pub fn revision(reply: &Reply) -> Option<Index> {
    integer(field(reply, "revision")?)?.try_into().ok()
}

fn refused(text: &[u8]) -> Option<Outcome> {
    match std::str::from_utf8(text).ok()?.split_once(' ')? {
        ("PRECONDITION", current) => {
            let current: Index = current.parse().ok()?;
            Some(Outcome::Precondition((current != 0).then_some(current)))
        }
        ("WRONGTYPE", _) => Some(Outcome::WrongType),
        ("INVALIDTTL", _) => Some(Outcome::InvalidTtl),
        _ => None,
    }
}

fn item(reply: &Reply) -> Option<Found> {
    let Reply::Bulk(key) = field(reply, "key")? else { return None };
    let value = match field(reply, "value")? {
        Reply::Bulk(value) => Some(value.clone()),
        _ => None,
    };
    let ttl_ms = match field(reply, "ttl_ms")? {
        Reply::Null => None,
        ttl_ms => Some(u64::try_from(integer(ttl_ms)?).ok()?),
    };
    let version = u64::try_from(integer(field(reply, "version")?)?).ok()?;
    Some(Found { key: key.clone(), value, version, ttl_ms })
}

fn field<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(pairs) = reply else { return None };
    pairs.iter().find(|(key, _)| is_status(key, name)).map(|(_, value)| value)
}

/// A forwarded or deduplicated reply has been decoded, which turns `Simple` into `Status`.
fn is_status(reply: &Reply, text: &str) -> bool {
    match reply {
        Reply::Simple(status) => *status == text,
        Reply::Status(status) => status == text,
        _ => false,
    }
}

fn integer(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(value) = reply { Some(*value) } else { None }
}
