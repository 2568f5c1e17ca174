//! JSON documents under `/kv`. The stored text goes into a response as it is, so that numbers keep
//! their digits.

use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use raftkv_storage::keyspace::{DbIndex, Reply, http};
use raftkv_storage::types::Index;

use super::commands;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::body::{self, Item, Put};
use crate::http::message::error::Failure;

/// Checks the combination of a PUT's body and path.
pub(super) fn check_put(put: &Put, path: Option<&[u8]>) -> Result<(), Failure> {
    if path.is_some() && (!put.is_document || put.ttl_ms.is_some()) {
        let message = r#"with a path, the body must be {"document":VALUE}; the key keeps its TTL"#;
        return Err(Failure::Invalid("invalid_query", message.to_owned()));
    }
    check_path(path)
}

/// Refuses an empty path, as from an unset shell variable, which would mean the whole document.
fn check_path(path: Option<&[u8]>) -> Result<(), Failure> {
    match path {
        Some([]) => Err(Failure::Invalid("invalid_query", "path must not be empty".to_owned())),
        _ => Ok(()),
    }
}

/// Reads a document, or the result of a path in it. The value in the reply is JSON text.
pub(super) async fn read(
    app: &App,
    requester: &Requester,
    (db, key): (DbIndex, &[u8]),
    path: Option<&[u8]>,
    uri: &Uri,
) -> Result<Vec<Reply>, Failure> {
    check_path(path)?;
    let replies = app.execute(requester, db, http::get_document(key, path), uri).await?;
    if let Reply::Error(text) = commands::one(&replies)? {
        return Err(Failure::from_reply(text));
    }
    Ok(replies)
}

/// Returns the version that was written.
pub(super) fn read_put(replies: &[Reply]) -> Result<Index, Failure> {
    match commands::one(replies)? {
        Reply::Null => {
            let message = "the path matches nothing in the document; nothing was written";
            Err(Failure::Command(StatusCode::NOT_FOUND, "not_found", message.to_owned()))
        }
        reply @ Reply::Error(text)
            if matches!(http::written(reply), None | Some(http::Outcome::WrongType)) =>
        {
            Err(Failure::from_reply(text))
        }
        _ => commands::read_put(replies),
    }
}

/// Returns the JSON form of a key, with the text of its document as the last field.
pub(super) fn text(item: &Item<'_>, document: &[u8]) -> Result<Bytes, Failure> {
    let fields = body::text(item)?;
    let open = fields.strip_suffix(b"}").expect("an item is an object");
    Ok([open, br#","document":"#, document, b"}"].concat().into())
}
