//! The routes under `/ui/api/`, which the web console calls.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use raftkv_storage::members::{ClusterStatus, MEMBERS_MAX};
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

use super::shard_map::{hash_tag, shard_map};
use crate::cluster::verdict::Verdict;
use crate::http::access::auth::{Needs, Requester};
use crate::http::app::App;
use crate::http::message::body::Received;
use crate::http::message::error::Failure;
use crate::http::message::{body, params, response};
use crate::resp::scanner::{Limits, Request as Scanned, Scanner};
use crate::services::console::Tunnel;

/// A form cannot send this type, and a script of another origin needs a preflight for it.
pub(super) const RESP: &str = "application/x-resp";
/// Ends the connection after the last reply, also in a transaction or a subscription.
const QUIT: &[u8] = b"*1\r\n$4\r\nQUIT\r\n";
/// After this time the connection is closed, which cancels a blocking command.
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 64 << 10;
/// Body limit: fits one status report per member of the largest cluster.
const VIEWS_BYTES_MAX: usize = 4 << 20;

/// `GET /ui/api/session`: the node that answers, the user, the members, and any shards.
pub(crate) async fn session(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let (caller, node) = (requester.caller()?, app.backend.cluster().node);
    let map = shard_map(&app, &headers);
    let mut session = json!({
        "node": node.as_str(),
        "user": app.access.has_users().then(|| String::from_utf8_lossy(caller.name())),
        "admin": Needs::AllData.check(caller.user()).is_ok(),
        "members": map.shards.get(usize::from(map.shard)).map(|group| &group.members),
    });
    if let Some(shards) = &app.backend.services.shards {
        session["shards"] = json!(map);
        session["shards"]["hash_tag"] = hash_tag(shards.own).into();
    }
    Ok(response::json(StatusCode::OK, session.to_string()))
}

/// `GET /ui/api/node?id=`: a member's own view of its state.
pub(crate) async fn node(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
) -> Result<Response, Failure> {
    let [id] = params::query(&uri, ["id"])?;
    let parse = |id: Bytes| String::from_utf8_lossy(&id).parse::<NodeId>();
    let id = id.map(parse).transpose();
    let id = id.map_err(|error| Failure::Invalid("invalid_query", format!("id: {error}")))?;
    let id = id.unwrap_or_else(|| app.backend.cluster().node);
    let Some(mut state) = app.backend.admin.inspect(id).await.map_err(Failure::Store)? else {
        let message = format!("node {id} does not answer, or is not a member");
        return Ok(response::error(StatusCode::SERVICE_UNAVAILABLE, "unreachable", &message));
    };
    if state.log.iter().any(|entry| entry.key.is_some()) && !may_see_keys(&app, &requester).await {
        state.log.iter_mut().for_each(|entry| entry.key = None);
    }
    Ok(response::json(StatusCode::OK, body::text(&state)?))
}

#[derive(Deserialize)]
struct Views {
    views: Vec<ClusterStatus>,
}

/// `POST /ui/api/verdict`: summarises the cluster's health from the members' status reports. The
/// page collects them, because in the playground it reaches members that this node cannot.
pub(crate) async fn verdict(
    State(app): State<Arc<App>>,
    request: Request,
) -> Result<Response, Failure> {
    let received = app.receive(request.into_body(), VIEWS_BYTES_MAX).await?;
    let bytes = received.bytes.clone();
    let text =
        body::offload_if_large(bytes.len(), &app.budget, move || verdict_json(&bytes)).await?;
    Ok(response::json(StatusCode::OK, text))
}

fn verdict_json(json: &[u8]) -> Result<Vec<u8>, Failure> {
    let Views { mut views } = body::parse_object(json, r#"{"views":[]}"#)?;
    let is_valid = |view: &ClusterStatus| {
        let mut ids = view.members.iter().map(|member| &member.id).chain([&view.reported_by]);
        view.members.len() <= MEMBERS_MAX && ids.all(|id| id.parse::<NodeId>().is_ok())
    };
    views.retain(is_valid);
    views.truncate(MEMBERS_MAX);
    let none = || Failure::Invalid("invalid_body", "views: no valid cluster status".to_owned());
    body::text(&Verdict::of(views).ok_or_else(none)?)
}

/// The log holds the keys of all users, so it takes an administrator whose login is confirmed.
async fn may_see_keys(app: &App, requester: &Requester) -> bool {
    // The playground shows the uncommitted entries of an isolated leader.
    if app.backend.admin.playground_url().is_some() && !app.access.has_users() {
        return true;
    }
    let mut requester = requester.refreshed(&app.access);
    if requester.caller().is_ok_and(|caller| !caller.is_confirmed()) {
        requester = requester.synced(&app.access, &app.backend).await;
    }
    requester.caller().is_ok_and(|it| it.is_confirmed() && Needs::AllData.check(it.user()).is_ok())
}

/// `POST /ui/api/commands?db=`: runs the Redis commands in the body on a connection of their own,
/// and streams the replies. A command without a reply has an unknown outcome.
pub(crate) async fn commands(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    let [db] = params::query(&head.uri, ["db"])?;
    let db = params::database(db.as_deref())?;
    app.open_database(&requester, db)?;
    if head.headers.get(header::CONTENT_TYPE).is_none_or(|sent| sent != RESP) {
        return Err(Failure::Invalid("invalid_body", format!("send Content-Type: {RESP}")));
    }
    let received = app.receive(content, app.options.max_body_bytes()).await?;
    let bytes = received.bytes.clone();
    body::offload_if_large(bytes.len(), &app.budget, move || check_framing(&bytes)).await?;
    let busy = |_| Failure::Busy("too many console commands in progress; retry later");
    let permit = Arc::clone(&app.tunnels).try_acquire_owned().map_err(busy)?;
    let server = app.dispatcher()?;
    let (ours, stream) = tokio::io::duplex(CHUNK_BYTES);
    let (peer, caller) = (requester.login.peer(), Arc::clone(requester.caller()?));
    server.connect(Tunnel { stream, peer, caller, db, permit });
    let (sender, mut replies) = mpsc::channel(1);
    task::spawn(async move {
        let _ = tokio::time::timeout(COMMANDS_TIMEOUT, exchange(ours, received, sender)).await;
    });
    let stream = response::streamed("/ui/api/commands", move |context| {
        replies.poll_recv(context).map(|it| it.map(Ok))
    });
    Ok(response::with_type(StatusCode::OK, stream, RESP))
}

/// Fails unless the body is a sequence of complete commands. [`QUIT`] would otherwise become a part
/// of the last one.
fn check_framing(mut body: &[u8]) -> Result<(), Failure> {
    // The RESP server applies the real limits.
    let most = u32::MAX as usize;
    let limits = Limits { args: most, bulk_bytes: most, request_bytes: most, inline_bytes: most };
    let mut scanner = Scanner::new(limits);
    while !body.is_empty() {
        let Ok(Some(Scanned::Array(length) | Scanned::Inline(length))) = scanner.scan(body) else {
            let message = "the body must consist of complete Redis commands".to_owned();
            return Err(Failure::Invalid("invalid_body", message));
        };
        body = &body[length..];
    }
    Ok(())
}

/// Sends the commands and passes on the replies, until the server closes or the browser is gone.
async fn exchange(stream: DuplexStream, commands: Received, replies: mpsc::Sender<Bytes>) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let send = async {
        if writer.write_all(&commands.bytes).await.is_ok() {
            let _ = writer.write_all(QUIT).await;
        }
        replies.closed().await;
    };
    let receive = async {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        while matches!(reader.read_buf(&mut chunk).await, Ok(1..))
            && replies.send(chunk.split().freeze()).await.is_ok()
        {
            chunk.reserve(CHUNK_BYTES);
        }
    };
    tokio::select! {
        () = send => {}
        () = receive => {}
    }
}
