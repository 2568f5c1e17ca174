//! The routes of the console's key browser: tree listings, and conditional edits.
//!
//! Keys are too long for a URL, so each request is a JSON body with base64 strings. The response is
//! one RESP2 reply. Every node serves them as in forward mode.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use base64::Engine;
use bytes::{Bytes, BytesMut};
use raftkv_storage::keyspace::acl::Denial;
use raftkv_storage::keyspace::command::{Batch, WATCHED_KEY_CHANGED, lookup};
use raftkv_storage::keyspace::http::{self, TreeOptions};
use raftkv_storage::keyspace::{DbIndex, Reply, watch};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::commands::UNEXPECTED_REPLY;
use super::console::RESP;
use crate::http::access::auth::{Requester, authorize_command};
use crate::http::app::App;
use crate::http::message::body::{self, Received};
use crate::http::message::error::Failure;
use crate::http::message::params::{self, Form};
use crate::http::message::response;
use crate::http::shards;
use crate::resp::encode::{Protocol, encode};

const BODY_BYTES_MAX: usize = 2 << 20;
const SEPARATORS_MAX: usize = 8;
const WRITES_MAX: usize = 4;
/// The commands of an edit. Each writes only the key in its first argument, and has a short reply.
const WRITES: &[&str] = &[
    "hdel", "hset", "hsetex", "json.set", "lrem", "lset", "rpush", "sadd", "srem", "xadd", "zadd",
    "zrem",
];

#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
struct Base64(Vec<u8>);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        response::BASE64.decode(text).map(Self)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Listing {
    prefix: Base64,
    start: Base64,
    pattern: Base64,
    separators: String,
    #[serde(rename = "type")]
    type_name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    key: Base64,
    version: Option<Base64>,
    /// Each command's name, and its arguments after the key.
    #[serde(default)]
    writes: Vec<(String, Vec<Base64>)>,
}

/// `POST /ui/api/keys?db=`: a page of [`http::list_tree`].
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let permitted = visible_keys(&app, &requester)?;
    let _permit = app.begin_request()?;
    let (listing, call) = Call::receive::<Listing>(&app, request).await?;
    if listing.separators.len() > SEPARATORS_MAX {
        return Err(invalid(format!("send at most {SEPARATORS_MAX} separators")));
    }
    let options = TreeOptions {
        separators: listing.separators.as_bytes(),
        type_name: listing.type_name.as_bytes(),
        pattern: &listing.pattern.0,
        permitted,
    };
    let batch = http::list_tree(&listing.prefix.0, &listing.start.0, &options);
    body::respond(RESP, call.execute(&app, &requester, batch).await?, &app.budget)
}

/// `POST /ui/api/edit?db=`: WATCH and EXEC for one key, without a connection.
///
/// Without `version`, it returns an array with the key's version, which is empty for a missing key.
/// With it, it runs `writes` atomically, or returns null if the key has another version.
pub(crate) async fn edit(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    visible_keys(&app, &requester)?;
    let _permit = app.begin_request()?;
    let (edit, call) = Call::receive::<Edit>(&app, request).await?;
    requester.authorize(&app.access, |user| authorize_command(user, "type", &[&edit.key.0]))?;
    shards::check_key(&app.backend.services, &edit.key.0, &call.uri)?;
    let batch = edit.into_batch(app.options.max_value_bytes)?;
    let reply = call.execute(&app, &requester, batch).await?;
    Ok(response::with_type(StatusCode::OK, Body::from(reply), RESP))
}

/// Returns the patterns of the keys whose type the user may read. Fails if there are none.
fn visible_keys<'a>(app: &App, requester: &'a Requester) -> Result<Vec<&'a [u8]>, Failure> {
    let read_type = lookup(b"type").expect("the command is in the table");
    let patterns = requester.caller()?.user().readable_by(read_type);
    if patterns.is_empty() {
        requester.authorize(&app.access, |_| Err(Denial::Command("type")))?;
    }
    Ok(patterns)
}

impl Edit {
    fn into_batch(self, max_value_bytes: usize) -> Result<Batch, Failure> {
        let key = &self.key.0[..];
        if key.len() > params::MAX_KEY_BYTES {
            return Err(Failure::KeyTooLong);
        }
        let version = match (&self.version, self.writes.len()) {
            (None, 0) => return Ok(watch::versions(&[key])),
            (Some(version), 1..=WRITES_MAX) => &version.0[..],
            _ => return Err(invalid(format!("send a version with 1 to {WRITES_MAX} writes"))),
        };
        let mut batch = Batch::new();
        batch.set_atomic();
        watch::guard(&mut batch, &[key, version]);
        for (name, rest) in &self.writes {
            if rest.iter().any(|arg| arg.0.len() > max_value_bytes) {
                return Err(Failure::TooLarge(max_value_bytes));
            }
            let args: Vec<_> = [key].into_iter().chain(rest.iter().map(|arg| &arg.0[..])).collect();
            let spec = lookup(name.as_bytes())
                .filter(|spec| WRITES.contains(&spec.name) && spec.accepts(args.len()))
                .ok_or_else(|| invalid(format!("a write must be a call of one of {WRITES:?}")))?;
            batch.push(spec, &args);
        }
        Ok(batch)
    }
}

/// A request whose body has arrived.
struct Call {
    uri: Uri,
    db: DbIndex,
    /// Holds the body's share of the memory budget.
    _received: Received,
}

impl Call {
    async fn receive<T>(app: &App, request: Request) -> Result<(T, Self), Failure>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let (head, content) = request.into_parts();
        let [db] = params::query(&head.uri, ["db"])?;
        let db = params::database(db.as_deref())?;
        Form::require_json(&head.headers)?;
        let received = app.receive(content, BODY_BYTES_MAX).await?;
        let json = received.bytes.clone();
        let parsed = body::offload_if_large(json.len(), &app.budget, move || {
            serde_json::from_slice(&json).map_err(|error| invalid(error.to_string()))
        });
        Ok((parsed.await?, Self { uri: head.uri, db, _received: received }))
    }

    /// Runs a batch, and encodes its first error or else its last reply.
    async fn execute(
        &self,
        app: &App,
        requester: &Requester,
        mut batch: Batch,
    ) -> Result<Bytes, Failure> {
        batch.set_forwardable();
        let mut replies = app.execute(requester, self.db, batch, &self.uri).await?;
        if let Some(at) = replies.iter().position(|reply| matches!(reply, Reply::Error(_))) {
            replies.truncate(at + 1);
        }
        let reply = replies.pop().ok_or(UNEXPECTED_REPLY)?;
        let reply = if reply == WATCHED_KEY_CHANGED { Reply::Null } else { reply };
        let mut encoded = BytesMut::new();
        encode(reply, Protocol::Resp2, &mut encoded);
        Ok(encoded.freeze())
    }
}

fn invalid(message: String) -> Failure {
    Failure::Invalid("invalid_body", message)
}
