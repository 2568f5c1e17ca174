//! Membership routes under `/cluster`. Any node answers them, in both routing modes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use raftkv_storage::members::{Addresses, MemberRequest};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::admin::{integer_result, refuse_browsers};
use crate::address::{is_wildcard, parse_host_port, parse_strict_url};
use crate::http::app::App;
use crate::http::auth::Requester;
use crate::http::error::Failure;
use crate::http::{body, params, response};

const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a node waits to hear from the new leader after a transfer.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /cluster/status`.
pub(crate) async fn status(State(app): State<Arc<App>>, uri: Uri) -> Result<Response, Failure> {
    let [] = params::query(&uri, [])?;
    let status = app.kv.cluster_status().await.map_err(Failure::Store)?;
    Ok(response::json(StatusCode::OK, body::text(&status)?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Join {
    id: String,
    grpc: String,
    http: String,
    resp: String,
    learner: Option<bool>,
}

/// `POST /cluster/join`.
pub(crate) async fn join(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let Join { id, grpc, http, resp, learner } = read(&app, request).await?;
    let id = node_id(&id)?;
    let (grpc_host, _) = address("grpc", &grpc, parse_host_port)?;
    if is_wildcard(&grpc_host) {
        return Err(invalid(format!("grpc: peers cannot connect to {grpc}; set --advertise-host")));
    }
    address("resp", &resp, parse_host_port)?;
    let addresses = Addresses { grpc, http: address("http", &http, parse_strict_url)?, resp };
    // The new node needs the cluster id, so a node that lacks it must not make the change.
    let cluster = app.kv.cluster().borrow().cluster.ok_or(Failure::Store(Error::NoLeader))?;
    let stays_learner = learner.unwrap_or(false);
    let changed =
        change(&app, &requester, MemberRequest::Join { id, addresses, stays_learner }).await?;
    Ok(ok(&json!({ "cluster": cluster.to_string(), "changed": changed })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named<T> {
    id: T,
}

/// `POST /cluster/remove`.
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    change_named(&app, &requester, request, MemberRequest::Remove).await
}

/// `POST /cluster/promote`.
pub(crate) async fn promote(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    change_named(&app, &requester, request, MemberRequest::Promote).await
}

/// `POST /cluster/transfer-leader`.
pub(crate) async fn transfer_leader(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let Named::<Option<String>> { id } = read(&app, request).await?;
    let mut leader = id.as_deref().map(node_id).transpose()?;
    let mut cluster = app.kv.cluster();
    let term = cluster.borrow().term;
    let changed = change(&app, &requester, MemberRequest::TransferLeader(leader)).await?;
    if changed {
        let elected = cluster.wait_for(|cluster| cluster.term > term && cluster.leader.is_some());
        if let Ok(Ok(cluster)) = tokio::time::timeout(NEW_LEADER_TIMEOUT, elected).await {
            leader = leader.or(cluster.leader);
        }
    }
    Ok(ok(&json!({ "leader": leader.as_ref().map(NodeId::as_str), "changed": changed })))
}

async fn change_named(
    app: &App,
    requester: &Requester,
    request: Request,
    kind: fn(NodeId) -> MemberRequest,
) -> Result<Response, Failure> {
    let Named::<String> { id } = read(app, request).await?;
    let changed = change(app, requester, kind(node_id(&id)?)).await?;
    Ok(ok(&json!({ "id": id, "changed": changed })))
}

/// Carries out a request, and returns whether there was anything to do.
async fn change(app: &App, requester: &Requester, request: MemberRequest) -> Result<bool, Failure> {
    requester.login.audit(&match &request {
        MemberRequest::Join { id, .. } => format!("join {id}"),
        MemberRequest::Remove(id) => format!("remove {id}"),
        MemberRequest::Promote(id) => format!("promote {id}"),
        MemberRequest::TransferLeader(Some(id)) => format!("transfer-leader {id}"),
        _ => "transfer-leader".to_owned(),
    });
    let reply = app.kv.change_members(request).await.map_err(Failure::Store)?;
    Ok(integer_result(reply)? != 0)
}

/// Checks a request and parses its body. An empty body stands for an empty object.
async fn read<T: DeserializeOwned>(app: &App, request: Request) -> Result<T, Failure> {
    let (head, content) = request.into_parts();
    let [] = params::query(&head.uri, [])?;
    refuse_browsers(&head.headers)?;
    let received = app.receive(content, BODY_BYTES_MAX).await.map_err(|failure| match failure {
        Failure::TooLarge(limit) => Failure::AdminBodyTooLarge(limit),
        failure => failure,
    })?;
    let json = if received.bytes.is_empty() { b"{}" } else { &received.bytes[..] };
    body::parse_object(json, r#"{"id":"D"}"#)
}

fn node_id(text: &str) -> Result<NodeId, Failure> {
    text.parse().map_err(|error| invalid(format!("id: {error}")))
}

fn address<T>(field: &str, text: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, Failure> {
    if text.len() > Addresses::BYTES_MAX {
        return Err(invalid(format!("{field} is longer than {} bytes", Addresses::BYTES_MAX)));
    }
    parse(text).map_err(|reason| invalid(format!("{field}: {reason}")))
}

fn invalid(message: String) -> Failure {
    Failure::Invalid("invalid_body", message)
}

fn ok(body: &serde_json::Value) -> Response {
    response::json(StatusCode::OK, body.to_string())
}
