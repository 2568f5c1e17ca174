//! The routes for upgrades and log time. The leader answers them; a follower redirects.

use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::body::WholeNumber;
use crate::http::message::error::Failure;
use crate::http::message::unsupported;
use crate::http::message::{body, params, response};
use crate::http::shards;

const BODY_BYTES_MAX: usize = 64 << 10;

/// A refusal names this many proxies.
const NAMED_PROXIES_MAX: usize = 10;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Upgrade {
    /// Raises the level although proxies of an older release are connected.
    #[serde(default)]
    ignore_proxies: bool,
}

#[derive(Serialize, ToSchema)]
struct Upgraded {
    feature_level: i64,
}

#[derive(Serialize, ToSchema)]
struct ClockReset {
    moved_back_ms: i64,
}

/// Raise the feature level
#[utoipa::path(
    post, path = "/cluster/upgrade", tag = "cluster", operation_id = "upgrade_cluster",
    request_body = Option<Upgrade>,
    responses(
        (status = 200, description = "The level in force", body = Upgraded),
        (status = 409, description = "`not_leader`, `refused`"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (uri, headers) = (request.uri().clone(), request.headers().clone());
    let Upgrade { ignore_proxies } = read(&app, request, r#"{"ignore_proxies":true}"#).await?;
    if !ignore_proxies {
        check_proxies(&app)?;
    }
    let feature_level = run(&app, &requester, &uri, &headers, AdminAction::Upgrade).await?;
    ok(&Upgraded { feature_level })
}

/// Raising the level completes an upgrade, after which nodes of the next release may join. Those
/// serve only proxies of this release or a later one.
fn check_proxies(app: &App) -> Result<(), Failure> {
    let (mut old, target) = (app.backend.services.proxies.list(), FeatureLevel::LATEST);
    old.retain(|proxy| proxy.supported_feature_level < target.0);
    if old.is_empty() || app.backend.store.feature_level() >= target {
        return Ok(());
    }
    let names =
        old.iter().take(NAMED_PROXIES_MAX).map(|it| format!("{} ({})", it.address, it.version));
    Err(Failure::Refused(format!(
        "cannot upgrade to feature level {target}, because {} of the proxies would be left behind: \
         {}. Update them first, or pass --ignore-proxies",
        old.len(),
        Vec::from_iter(names).join(", ")
    )))
}

/// Move log time back to the wall clock
#[utoipa::path(
    post, path = "/cluster/reset-clock", tag = "cluster", operation_id = "reset_clock",
    responses(
        (status = 200, description = "The correction", body = ClockReset),
        (status = 409, description = "`not_leader`, `refused`"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn reset_clock(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let moved_back_ms =
        run_without_body(&app, &requester, request, AdminAction::ResetClock).await?;
    ok(&ClockReset { moved_back_ms })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SkipEntry {
    /// The log index that the leader's alarm `apply_halted` names.
    #[schema(value_type = u64)]
    index: WholeNumber,
}

#[derive(Serialize, ToSchema)]
struct EntrySkipped {
    skipped_index: i64,
}

/// Skip the command that makes a log entry panic
#[utoipa::path(
    post, path = "/cluster/skip-entry", tag = "cluster", operation_id = "skip_entry",
    request_body = SkipEntry,
    responses(
        (status = 200, description = "The entry is applied without it", body = EntrySkipped),
        (status = 409, description = "`not_leader`, `refused`"),
        (status = 504, description = "`unknown_outcome`"),
        (status = 507, description = "`no_space`"),
    )
)]
pub(crate) async fn skip_entry(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (uri, headers) = (request.uri().clone(), request.headers().clone());
    let SkipEntry { index: WholeNumber(index) } = read(&app, request, r#"{"index":1234}"#).await?;
    let action = AdminAction::SkipEntry(index);
    ok(&EntrySkipped { skipped_index: run(&app, &requester, &uri, &headers, action).await? })
}

async fn run_without_body(
    app: &App,
    requester: &Requester,
    request: Request,
    action: AdminAction,
) -> Result<i64, Failure> {
    let (head, content) = request.into_parts();
    refuse_browsers(&head.headers)?;
    let received = app.receive(content, BODY_BYTES_MAX).await?;
    unsupported::check_empty(&received.bytes, "it has no options")?;
    run(app, requester, &head.uri, &head.headers, action).await
}

async fn run(
    app: &App,
    requester: &Requester,
    uri: &Uri,
    headers: &HeaderMap,
    action: AdminAction,
) -> Result<i64, Failure> {
    check_query(app, uri)?;
    refuse_browsers(headers)?;
    requester.login.audit(uri.path().trim_start_matches("/cluster/"));
    let reply =
        app.backend.admin.administer(action).await.map_err(|error| app.failure(error, uri))?;
    integer_result(reply)
}

/// Checks a request and parses its body. An empty body stands for an empty object.
pub(super) async fn read<T: DeserializeOwned>(
    app: &App,
    request: Request,
    example: &'static str,
) -> Result<T, Failure> {
    let (head, content) = request.into_parts();
    check_query(app, &head.uri)?;
    refuse_browsers(&head.headers)?;
    let received = app.receive(content, BODY_BYTES_MAX).await.map_err(|failure| match failure {
        Failure::TooLarge(limit) => Failure::OverLimit(format!("the body exceeds {limit} bytes")),
        failure => failure,
    })?;
    let json = if unsupported::is_empty(&received.bytes) { b"{}" } else { &received.bytes[..] };
    body::parse_object(json, example)
}

pub(super) fn ok(result: &impl Serialize) -> Result<Response, Failure> {
    Ok(response::json(StatusCode::OK, body::text(result)?))
}

/// Accepts only the parameter `shard`, which keeps a request from acting on another shard's group.
pub(super) fn check_query(app: &App, uri: &Uri) -> Result<(), Failure> {
    match params::query(uri, ["shard"])? {
        [Some(shard)] => shards::check_shard(&app.backend.services, Some(&shard[..]), uri),
        [None] => Ok(()),
    }
}

/// Any web page can make a browser send a POST, and browsers always add Origin to one.
pub(super) fn refuse_browsers(headers: &HeaderMap) -> Result<(), Failure> {
    if headers.contains_key(header::ORIGIN) { Err(Failure::CrossSite) } else { Ok(()) }
}

/// Interprets the store's reply to an administrative request.
pub(super) fn integer_result(reply: Reply) -> Result<i64, Failure> {
    match reply {
        Reply::Integer(result) => Ok(result),
        Reply::Error(text) => {
            let text = String::from_utf8_lossy(&text);
            Err(match text.strip_prefix("TRYAGAIN ") {
                Some(reason) => Failure::ChangeInProgress(reason.to_owned()),
                None => Failure::Refused(text.trim_start_matches("ERR ").to_owned()),
            })
        }
        _ => Err(Failure::Internal("unexpected reply to an administrative request")),
    }
}
