//! Handlers for `/status`, `/livez` and `/readyz`. They report the node's local view and need no
//! leader, so they work during an outage.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use raftkv_storage::health::{Health, NotReady, PeerHealth, Problem};
use raftkv_storage::outcome::{Error, Unavailable};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use utoipa::ToSchema;

use crate::backend::{Routing, readiness};
use crate::cluster::status::{NodeStatus, PeerStatus};
use crate::cluster::{Cluster, Member};
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::{body, params, response};

/// How long `/readyz` waits for a leader in forward mode, and for a node that has just found one.
const ELECTION_WAIT: Duration = Duration::from_millis(1_500);
const SETTLING_INTERVAL: Duration = Duration::from_millis(20);

/// A node's own view of its state.
#[derive(Serialize, ToSchema)]
struct Status<'a> {
    id: &'a str,
    cluster_id: Option<String>,
    version: &'a str,
    /// The git commit of the program, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    git_commit: Option<&'a str>,
    role: &'a str,
    term: u64,
    leader: Option<Leader<'a>>,
    loading: bool,
    recovering: bool,
    read_mode: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_held: Option<bool>,
    commit_index: u64,
    applied_index: u64,
    last_log_index: u64,
    snapshot_index: u64,
    log_bytes: usize,
    keys: usize,
    expiring_keys: usize,
    #[serde(flatten)]
    #[schema(value_type = Health)]
    health: Option<&'a Health>,
    peers: Vec<Peer<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Leader<'a> {
    id: &'a str,
    http: &'a str,
    resp: String,
}

#[derive(Serialize, ToSchema)]
struct Peer<'a> {
    id: &'a str,
    /// Whether the leader hears from the peer. Null before the first leader.
    live: Option<bool>,
    match_index: Option<u64>,
    behind: Option<u64>,
    state: Option<&'a str>,
    #[serde(flatten)]
    #[schema(value_type = PeerHealth)]
    health: Option<PeerHealth>,
}

#[derive(Serialize, ToSchema)]
struct Probe<'a> {
    /// `live` or `ready`.
    status: &'a str,
    /// The leader's ID, for `/readyz`.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<&'a str>,
    /// For `/livez`, on a node with `--join` that has no data.
    #[serde(skip_serializing_if = "Option::is_none")]
    empty: Option<EmptyNode<'a>>,
    /// For `/livez`, while start-up waits for other nodes: whether the node is empty, and no
    /// `--join` node has accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaits_join: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct EmptyNode<'a> {
    id: &'a str,
    /// Whether it agrees to found a cluster.
    may_found: bool,
}

impl<'a> Leader<'a> {
    fn new(member: &'a Member) -> Self {
        Self { id: member.id.as_str(), http: &member.http_url, resp: resp_address(member) }
    }
}

pub(super) fn resp_address(member: &Member) -> String {
    let (host, port) = (&member.resp_host, member.resp_port);
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

impl<'a> Peer<'a> {
    fn new(peer: &'a PeerStatus, cluster: &Cluster, health: Option<&Health>) -> Self {
        let health = health.and_then(|health| health.peers.get(&peer.id).copied());
        let PeerStatus { id, live, match_index, behind, state } = peer;
        let live = cluster.leader.or(cluster.last_leader).map(|_| *live);
        let (id, match_index, behind) = (id.as_str(), *match_index, *behind);
        Self { id, live, match_index, behind, state: *state, health }
    }
}

/// Get the node's status
#[utoipa::path(
    get, path = "/status", tag = "node", operation_id = "get_status",
    params(("digest" = Option<bool>, Query,
            description = "Adds a hash of the keyspace at `applied_index`. Reads all data")),
    responses((status = 200, description = "The status", body = Status<'_>))
)]
pub(crate) async fn status(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let [digest] = params::query(&uri, ["digest"])?;
    let digest = match digest.as_deref() {
        None | Some(b"false") => false,
        Some(b"true") => true,
        Some(_) => {
            let message = "digest must be true or false".to_owned();
            return Err(Failure::Invalid("invalid_query", message));
        }
    };
    let NodeStatus { cluster, status: node, health, .. } =
        app.backend.admin.status(digest).await.map_err(Failure::Store)?;
    let mut cluster = Arc::unwrap_or_clone(cluster);
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse().ok());
    for member in &mut cluster.members {
        member.replace_wildcard(host.as_ref().map_or("localhost", Authority::host));
    }
    let status = Status {
        id: cluster.node.as_str(),
        cluster_id: cluster.cluster.map(|id| id.to_string()),
        version: env!("CARGO_PKG_VERSION"),
        git_commit: raftkv_support::commit::get(),
        role: cluster.role.as_str(),
        term: cluster.term,
        leader: cluster.leader.and_then(|id| cluster.member(id)).map(Leader::new),
        loading: cluster.loading,
        recovering: node.recovering,
        read_mode: if node.lease.is_some() { "lease" } else { "read-index" },
        lease_held: node.lease.map(|lease| lease.held),
        commit_index: node.commit_index,
        applied_index: node.applied_index,
        last_log_index: node.last_log_index,
        snapshot_index: node.snapshot_index,
        log_bytes: node.log_bytes,
        keys: node.keys,
        expiring_keys: node.expiring_keys,
        health: health.as_ref(),
        peers: node.peers.iter().map(|peer| Peer::new(peer, &cluster, health.as_ref())).collect(),
        digest: node.digest.map(|digest| format!("{digest:032x}")),
    };
    Ok(response::json(StatusCode::OK, body::text(&status)?))
}

/// Check that the node is alive
#[utoipa::path(
    get, path = "/livez", tag = "node", operation_id = "check_live", security(()),
    responses(
        (status = 200, description = "The event loop responds, or the node is loading",
         body = Probe<'_>),
        (status = 503, description = "`stalled`, `stopping`, `overloaded`"),
    )
)]
pub(crate) async fn livez(State(app): State<Arc<App>>) -> Result<Response, Failure> {
    match timeout(app.options.probe_timeout, app.backend.admin.status(false)).await {
        Ok(Ok(_) | Err(Error::Unavailable(Unavailable::Loading))) => {
            let (cluster, may_found) = (app.backend.cluster(), app.backend.admin.may_found());
            let empty =
                may_found.map(|may_found| EmptyNode { id: cluster.node.as_str(), may_found });
            let wait = app.backend.admin.start_up_wait().filter(|_| cluster.loading);
            let awaits_join = wait.map(|it| it.detail == Problem::AWAITS_JOIN);
            let live = body::text(&Probe { status: "live", leader: None, empty, awaits_join })?;
            Ok(response::json(StatusCode::OK, live))
        }
        Ok(Err(error)) => Err(Failure::Store(error)),
        Err(_) => Err(Failure::Stalled),
    }
}

/// Check that the node is ready
#[utoipa::path(
    get, path = "/readyz", tag = "node", operation_id = "check_ready", security(()),
    responses(
        (status = 200, description = "A new client can log in, read and write, or is redirected",
         body = Probe<'_>),
        (status = 503, description = "`error` is the reason, such as `no_leader`, `no_quorum`, \
                                      `catching_up` or `disk_full`; `message` has the next step"),
    )
)]
pub(crate) async fn readyz(State(app): State<Arc<App>>) -> Result<Response, Failure> {
    let (routing, deadline) = (app.backend.store.routing(), Instant::now() + ELECTION_WAIT);
    let mut updates = app.backend.store.cluster();
    if routing == Routing::Forward {
        // Requests wait through an election, so the probe does too. Otherwise a load balancer
        // would take all nodes out of service at once.
        let elected = updates.wait_for(|cluster| cluster.loading || cluster.leader.is_some());
        let _ = timeout_at(deadline, elected).await;
    }
    if updates.borrow().loading {
        return Err(match app.backend.admin.start_up_wait() {
            Some(it) => Failure::Command(StatusCode::SERVICE_UNAVAILABLE, it.code, it.message),
            None => Failure::Store(Error::Unavailable(Unavailable::Loading)),
        });
    }
    loop {
        let health = timeout(app.options.probe_timeout, app.backend.admin.health()).await;
        let health = health.map_err(|_| Failure::Stalled)?.map_err(Failure::Store)?;
        let cluster = Arc::clone(&updates.borrow());
        match readiness::check(&cluster, &health.unwrap_or_default(), routing, &app.access) {
            Ok(leader) => {
                let leader = Some(leader.as_str());
                let ready =
                    body::text(&Probe { status: "ready", leader, empty: None, awaits_join: None })?;
                return Ok(response::json(StatusCode::OK, ready));
            }
            Err(reason) if reason.is_settling && Instant::now() < deadline => {
                sleep(SETTLING_INTERVAL).await;
            }
            Err(NotReady { code, message, .. }) => {
                return Err(Failure::Command(StatusCode::SERVICE_UNAVAILABLE, code, message));
            }
        }
    }
}
