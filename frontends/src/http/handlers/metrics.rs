//! `GET /metrics`: the node's metrics for Prometheus. It needs no leader, and a node that is
//! loading or stalled still answers with what it has.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use tokio::time::timeout;

use crate::backend::readiness;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::response;
use crate::services::metrics::exposition::{CONTENT_TYPE, Readiness, Scrape, encode};

/// How long the event loop may take to answer. It holds requests for up to a second during a
/// leadership transfer.
const LOOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Get the node's metrics
#[utoipa::path(
    get, path = "/metrics", tag = "node", operation_id = "get_metrics",
    responses((status = 200, description = "The Prometheus text format", body = String))
)]
pub(crate) async fn metrics(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
) -> Response {
    let App { backend, access, metrics, .. } = &*app;
    // The router admits an anonymous scrape only while the node cannot check credentials.
    if requester.caller().is_err() {
        let readiness = Readiness { cluster: backend.cluster(), is_ready: false };
        return response::with_type(StatusCode::OK, Body::from(encode(readiness)), CONTENT_TYPE);
    }
    let node = timeout(LOOP_TIMEOUT, backend.status()).await;
    let node = node.unwrap_or_else(|_| backend.partial_status());
    backend.services.scripts.collect_calls(metrics);
    let is_ready = node.health.as_ref().is_some_and(|health| {
        readiness::check(&node.cluster, health, backend.store.routing(), access).is_ok()
    });
    let watchers = backend.services.watchers.as_ref().map_or(0, |watchers| watchers.count());
    let scrape = Scrape { metrics: Arc::clone(metrics), node, is_ready, watchers };
    response::with_type(StatusCode::OK, Body::from(encode(scrape)), CONTENT_TYPE)
}
