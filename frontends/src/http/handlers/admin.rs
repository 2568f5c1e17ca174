//! The routes for upgrades and log time. The leader answers them; a follower redirects.

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::Reply;
use serde_json::json;

use crate::http::app::App;
use crate::http::auth::Requester;
use crate::http::error::Failure;
use crate::http::{params, response};

/// `POST /cluster/upgrade`.
pub(crate) async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    run(&app, &requester, &uri, &headers, AdminAction::Upgrade, "feature_level").await
}

/// `POST /cluster/reset-clock`.
pub(crate) async fn reset_clock(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    run(&app, &requester, &uri, &headers, AdminAction::ResetClock, "moved_back_ms").await
}

async fn run(
    app: &App,
    requester: &Requester,
    uri: &Uri,
    headers: &HeaderMap,
    action: AdminAction,
    result_field: &str,
) -> Result<Response, Failure> {
    let [] = params::query(uri, [])?;
    refuse_browsers(headers)?;
    requester.login.audit(uri.path().trim_start_matches("/cluster/"));
    let reply = app.kv.administer(action).await.map_err(|error| app.failure(error, uri))?;
    Ok(response::json(StatusCode::OK, json!({ result_field: integer_result(reply)? }).to_string()))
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
