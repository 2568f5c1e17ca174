//! `GET /watch`: streams the committed changes of a key or a prefix as Server-Sent Events.
//!
//! Any node serves it, from its own [change feed](raftkv_storage::keyspace::feed). A read barrier
//! at the start makes every revision that a client can know of valid on this node.

mod encode;
mod monitor;
mod permission;
mod stream;
pub(super) mod window;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use raftkv_storage::keyspace::feed::{Filter, Position};
use raftkv_storage::types::RESTORE_TERM_GAP;
use tokio::sync::OwnedSemaphorePermit;

use super::access::auth::Requester;
use super::app::App;
use super::message::error::Failure;
use super::message::{params, response};
use super::{schema, shards};
use permission::Permission;
use stream::EventStream;

const LAST_EVENT_ID: &str = "last-event-id";
const TOO_MANY: &str = "too many watchers on this node; retry later or use another node";

/// A response extension that holds a watcher's slot for the rest of its connection.
#[derive(Clone, Debug)]
pub(super) struct WatcherSlot {
    _permit: Arc<OwnedSemaphorePermit>,
    /// Whether the connection stops counting toward the server's connection limit.
    pub(super) replaces_connection: bool,
}

impl WatcherSlot {
    /// Takes one of the connections that are reserved for watchers, or else an ordinary one.
    pub(super) fn take(app: &App) -> Result<Self, Failure> {
        let watchers = app.backend.services.watchers.as_ref();
        let reserved = watchers.and_then(|watchers| watchers.reserve_connection());
        let replaces_connection = reserved.is_some();
        let permit = reserved.or_else(|| Arc::clone(&app.waiting).try_acquire_owned().ok());
        Ok(Self { _permit: permit.ok_or(Failure::Busy(TOO_MANY))?.into(), replaces_connection })
    }
}

/// Watch a key or a prefix
///
/// Streams the committed changes as Server-Sent Events, until the client or the server ends it. The
/// data of each event is a `Change`, except that of the last, `event: end`, which is an `Error`.
#[utoipa::path(
    get, path = "/watch", tag = "data", operation_id = "watch",
    params(schema::Watch, schema::LastEventId, schema::Database, schema::Shard),
    responses(
        (status = 200, description = "The event stream", body = schema::Event,
         content_type = "text/event-stream",
         example = "id: 42\ndata: {\"event\":\"put\",\"key\":\"a\",\"type\":\"string\",\
                    \"version\":42,\"revision\":42,\"value\":\"x\"}\n\n"),
        (status = 400, description = "Invalid input, or `future_revision`"),
        (status = 409, description = "`wrong_shard`: repeat the request at `Location`"),
        (status = 410, description = "`revision_gone`: list again, and watch from that revision"),
    )
)]
pub(super) async fn watch(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    match start(app, &requester, &uri, &headers).await {
        // EventSource gives up after any status but 200. It reconnects when a stream ends.
        Err(failure) if failure.is_temporary() && is_event_source(&headers) => {
            Ok(event_stream(encode::refusal(&failure).into()))
        }
        result => result,
    }
}

/// Parses a request, and checks that it is for this shard.
fn parse(app: &App, uri: &Uri, headers: &HeaderMap) -> Result<(Filter, Option<Position>), Failure> {
    let invalid = |message: &str| Failure::Invalid("invalid_query", message.to_owned());
    let [prefix, key, after, db, shard] =
        params::query(uri, ["prefix", "key", "after", "db", "shard"])?;
    let db = params::database(db.as_deref())?;
    let filter = match (prefix, key) {
        (Some(_), Some(_)) => return Err(invalid("give either prefix or key, not both")),
        (None, Some(key)) if key.is_empty() => return Err(invalid("key must not be empty")),
        (None, Some(key)) => Filter { db, key, is_prefix: false },
        (prefix, None) => Filter { db, key: prefix.unwrap_or_default(), is_prefix: true },
    };
    let services = &app.backend.services;
    if filter.is_prefix || shard.is_some() {
        shards::check_shard(services, shard.as_deref(), uri)?;
    }
    if !filter.is_prefix {
        let checked = shards::check_key(services, &filter.key, uri);
        checked.map_err(|failure| shards::avoid_redirect_loop(failure, shard.is_some()))?;
    }
    let position = |name: &str, text: &[u8]| {
        let message = format!("{name} must be a revision such as 42, or an event ID such as 42.1");
        Position::parse(text).ok_or_else(|| invalid(&message))
    };
    let after = after.map(|after| position("after", &after)).transpose()?;
    let mut ids = headers.get_all(LAST_EVENT_ID).iter().filter(|id| !id.is_empty());
    let last = ids.next().map(|id| position("Last-Event-ID", id.as_bytes())).transpose()?;
    if ids.next().is_some() {
        return Err(invalid("Last-Event-ID is given twice"));
    }
    // A reconnecting EventSource repeats its first URL, so the header wins.
    Ok((filter, last.or(after)))
}

async fn start(
    app: Arc<App>,
    requester: &Requester,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let (filter, after) = parse(&app, uri, headers)?;
    shards::check_serving(&app.backend.services)?;
    shards::moved(&app.backend.services, 0, uri).map_or(Ok(()), Err)?;
    let unsupported = || Failure::Refused("this store has no change feed".into());
    let watchers = app.backend.services.watchers.clone().ok_or_else(unsupported)?;
    let slot = WatcherSlot::take(&app)?;
    monitor::catch_up(&app).await.map_err(Failure::Store)?;
    let permission = Permission::check(requester, &filter, &app.access)?;
    app.check_database(filter.db)?;
    let revision = watchers.lock().feed.revision();
    let after = after.unwrap_or(Position::end_of(revision));
    if after.revision > revision {
        let message = format!(
            "after or Last-Event-ID is {after}, but the cluster is only at revision {revision}"
        );
        // The cluster before a restore can have been ahead, if a clock was wrong.
        if app.backend.cluster().term >= RESTORE_TERM_GAP {
            return Err(Failure::RevisionGone(format!(
                "{message}, after a restore: list the keys again, and watch from that revision"
            )));
        }
        return Err(Failure::Invalid("future_revision", message));
    }
    let mut stream = EventStream::open(Arc::clone(&app), Arc::clone(&watchers), permission, after)?;
    monitor::start(app, watchers);
    let body = response::streamed("/watch", move |context| stream.poll_chunk(context.waker()));
    let mut response = event_stream(body);
    response.extensions_mut().insert(slot);
    Ok(response)
}

/// Returns a response with Server-Sent Events, after which the connection closes.
pub(super) fn event_stream(body: Body) -> Response {
    let mut response = response::with_type(StatusCode::OK, body, "text/event-stream");
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    // Keeps nginx from buffering the events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Returns whether the request comes from a browser's EventSource, or that of Node.js.
fn is_event_source(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|accept| accept == "text/event-stream")
        && (headers.contains_key(header::ACCEPT_LANGUAGE) || headers.contains_key("sec-fetch-mode"))
}
