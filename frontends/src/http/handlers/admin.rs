//! Administrative routes under `/cluster`. The leader answers them; a follower redirects.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::Response;
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::Reply;
use serde_json::json;

use crate::http::app::App;
use crate::http::error::Failure;
use crate::http::{params, response};

/// `POST /cluster/upgrade`.
pub(crate) async fn upgrade(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    run(&app, &uri, &headers, AdminAction::Upgrade, "feature_level").await
}

/// `POST /cluster/reset-clock`.
pub(crate) async fn reset_clock(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    run(&app, &uri, &headers, AdminAction::ResetClock, "moved_back_ms").await
}

async fn run(
    app: &App,
    uri: &Uri,
    headers: &HeaderMap,
    action: AdminAction,
    result_field: &str,
) -> Result<Response, Failure> {
    let [] = params::query(uri, [])?;
    // Any web page can make a browser send a POST, and browsers always add Origin to one.
    if headers.contains_key(header::ORIGIN) {
        let message = "administrative requests are not accepted from web pages";
        return Ok(response::error(StatusCode::FORBIDDEN, "forbidden", message));
    }
    match app.kv.administer(action).await.map_err(|error| app.failure(error, uri))? {
        Reply::Integer(result) => {
            Ok(response::json(StatusCode::OK, json!({ result_field: result }).to_string()))
        }
        Reply::Error(text) => {
            let text = String::from_utf8_lossy(&text);
            Ok(response::error(StatusCode::CONFLICT, "refused", text.trim_start_matches("ERR ")))
        }
        _ => Err(Failure::Internal("unexpected reply to an administrative request")),
    }
}
