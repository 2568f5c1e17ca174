//! Membership routes under `/cluster`. Any node answers them, in both routing modes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Request, State};
use axum::http::Uri;
use axum::response::Response;
use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest, parse_site};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_support::address::{is_wildcard, parse_host_port, parse_strict_url};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::admin::{self, check_query, integer_result, ok};
use crate::backend::SiteState;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::schema;

/// How long a node waits to hear from the new leader after a transfer.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// List the members
#[utoipa::path(
    get, path = "/cluster/status", tag = "cluster", operation_id = "get_cluster_status",
    responses((status = 200, description = "The leader's view, or else this node's",
               body = ClusterStatus))
)]
pub(crate) async fn status(State(app): State<Arc<App>>, uri: Uri) -> Result<Response, Failure> {
    check_query(&app, &uri)?;
    let status = app.backend.admin.cluster_status().await.map_err(Failure::Store)?;
    ok(&ClusterStatus { proxies: app.backend.services.proxies.list(), ..status })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Join {
    #[schema(value_type = schema::NodeId)]
    id: String,
    /// The address for peers. It must not be a wildcard.
    #[schema(value_type = schema::HostPort)]
    grpc: String,
    #[schema(value_type = schema::BaseUrl)]
    http: String,
    #[schema(value_type = schema::HostPort)]
    resp: String,
    /// Whether the node stays a learner once it has caught up.
    learner: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct Joined {
    changed: bool,
    /// The cluster ID.
    cluster: String,
}

/// Add a node
#[utoipa::path(
    post, path = "/cluster/join", tag = "cluster", operation_id = "join_cluster",
    request_body = Join,
    responses(
        (status = 200, description = "The node is a member", body = Joined),
        (status = 409, description = "`refused`: `message` has the reason"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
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
    let cluster = app.backend.cluster().cluster.ok_or(Failure::Store(Error::NoLeader))?;
    let stays_learner = learner.unwrap_or(false);
    let changed =
        change(&app, &requester, MemberRequest::Join { id, addresses, stays_learner }).await?;
    ok(&Joined { changed, cluster: cluster.to_string() })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Named {
    #[schema(value_type = schema::NodeId)]
    id: String,
}

#[derive(Serialize, ToSchema)]
struct MemberChanged {
    /// False if there was nothing to do.
    changed: bool,
    id: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Transfer {
    /// The new leader. Without one, the leader chooses.
    #[schema(value_type = Option<schema::NodeId>)]
    id: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Transferred<'a> {
    changed: bool,
    /// The new leader, if it is known yet.
    leader: Option<&'a str>,
}

/// Remove a node
#[utoipa::path(
    post, path = "/cluster/remove", tag = "cluster", operation_id = "remove_member",
    request_body = Named,
    responses(
        (status = 200, description = "The node is not a member", body = MemberChanged),
        (status = 409, description = "`refused`: `message` has the reason"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    change_named(&app, &requester, request, MemberRequest::Remove).await
}

/// Promote a learner to a voter
#[utoipa::path(
    post, path = "/cluster/promote", tag = "cluster", operation_id = "promote_member",
    request_body = Named,
    responses(
        (status = 200, description = "The node is a voter", body = MemberChanged),
        (status = 409, description = "`refused`: `message` has the reason"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn promote(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    change_named(&app, &requester, request, MemberRequest::Promote).await
}

/// Transfer the leadership
#[utoipa::path(
    post, path = "/cluster/transfer-leader", tag = "cluster", operation_id = "transfer_leader",
    request_body = Transfer,
    responses(
        (status = 200, description = "The transfer is complete", body = Transferred<'_>),
        (status = 409, description = "`refused`: `message` has the reason"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn transfer_leader(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let Transfer { id } = read(&app, request).await?;
    let mut leader = id.as_deref().map(node_id).transpose()?;
    let mut cluster = app.backend.store.cluster();
    let term = cluster.borrow().term;
    let changed = change(&app, &requester, MemberRequest::TransferLeader(leader)).await?;
    if changed {
        let elected = cluster.wait_for(|cluster| cluster.term > term && cluster.leader.is_some());
        if let Ok(Ok(cluster)) = tokio::time::timeout(NEW_LEADER_TIMEOUT, elected).await {
            leader = leader.or(cluster.leader);
        }
    }
    ok(&Transferred { changed, leader: leader.as_ref().map(NodeId::as_str) })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Switch {
    #[schema(value_type = schema::NodeId)]
    site: String,
    /// Whether only to check that the site can take over.
    dry_run: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct Switched {
    /// False if the site had all voters already.
    changed: bool,
    site: String,
}

/// Move the voters to another site
#[utoipa::path(
    post, path = "/cluster/switch-site", tag = "cluster", operation_id = "switch_site",
    request_body = Switch,
    responses(
        (status = 200, description = "The site has all voters, or could have", body = Switched),
        (status = 409, description = "`refused`: `message` has the reason"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn switch_site(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let Switch { site, dry_run } = read(&app, request).await?;
    let name = parse_site(&site).map_err(|rule| invalid(format!("site: {rule}")))?;
    let request = match dry_run {
        Some(true) => MemberRequest::CheckSite(name),
        _ => MemberRequest::SwitchSite(name),
    };
    ok(&Switched { changed: change(&app, &requester, request).await?, site })
}

/// Show whether this node's site can be promoted
#[utoipa::path(
    get, path = "/cluster/site", tag = "cluster", operation_id = "get_site_state",
    responses((status = 200, description = "This node's own state", body = SiteState))
)]
pub(crate) async fn site(State(app): State<Arc<App>>, uri: Uri) -> Result<Response, Failure> {
    check_query(&app, &uri)?;
    ok(&app.backend.admin.site_state().await.map_err(Failure::Store)?)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Promotion {
    /// The ID of the cluster that has lost its voters.
    cluster: String,
    /// The node with the longest log. Send the request to the other standby nodes first.
    #[schema(value_type = schema::NodeId)]
    id: String,
    /// Undo the promotion that has created `cluster`: the receiving node becomes a standby again.
    #[serde(default)]
    give_up: bool,
}

/// Promote a standby site after a disaster
#[utoipa::path(
    post, path = "/cluster/promote-site", tag = "cluster", operation_id = "promote_site",
    request_body = Promotion,
    responses(
        (status = 200, description = "This node agrees. The named one restarts in a new cluster",
         body = MemberChanged),
        (status = 409, description = "`refused`: `message` has the reason"),
    )
)]
pub(crate) async fn promote_site(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let Promotion { cluster, id, give_up } = read(&app, request).await?;
    let candidate = node_id(&id)?;
    let flag = if give_up { " --give-up" } else { "" };
    requester.login.audit(&format!("promote-site {candidate}{flag}"));
    let reply = match give_up {
        true => app.backend.admin.give_up_promotion(cluster),
        false => app.backend.admin.promote_site(cluster, candidate),
    };
    let reply = reply.await.map_err(Failure::Store)?;
    ok(&MemberChanged { changed: integer_result(reply)? != 0, id })
}

async fn change_named(
    app: &App,
    requester: &Requester,
    request: Request,
    kind: fn(NodeId) -> MemberRequest,
) -> Result<Response, Failure> {
    let Named { id } = read(app, request).await?;
    let changed = change(app, requester, kind(node_id(&id)?)).await?;
    ok(&MemberChanged { changed, id })
}

/// Carries out a request, and returns whether there was anything to do.
async fn change(app: &App, requester: &Requester, request: MemberRequest) -> Result<bool, Failure> {
    requester.login.audit(&match &request {
        MemberRequest::Join { id, .. } => format!("join {id}"),
        MemberRequest::Remove(id) => format!("remove {id}"),
        MemberRequest::Promote(id) => format!("promote {id}"),
        MemberRequest::TransferLeader(Some(id)) => format!("transfer-leader {id}"),
        MemberRequest::SwitchSite(site) => format!("switch-site {site}"),
        MemberRequest::CheckSite(site) => format!("switch-site --dry-run {site}"),
        _ => "transfer-leader".to_owned(),
    });
    let reply = app.backend.admin.change_members(request).await.map_err(Failure::Store)?;
    Ok(integer_result(reply)? != 0)
}

/// Checks a request that names a node, and parses its body.
async fn read<T: DeserializeOwned>(app: &App, request: Request) -> Result<T, Failure> {
    admin::read(app, request, r#"{"id":"D"}"#).await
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
