//! `GET /import` and `POST /import`: the routes that `raftkv import` calls.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{Reply, import, reply_codec};
use serde_json::json;

use super::admin::refuse_browsers;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::{body, params, response};
use crate::http::shards;

/// Returns the largest body. Every node accepts a log entry of this size, and the budget for HTTP
/// bodies has space for it.
pub(super) fn body_bytes_max(app: &App) -> usize {
    let options = &app.options;
    let budget = options.max_buffered_bytes.max(options.max_body_bytes());
    options.max_value_bytes.saturating_add(7 << 20).min(budget)
}

/// Fails unless the request names this node's shard, and the node serves it.
pub(super) fn check_shard(app: &App, uri: &Uri) -> Result<(), Failure> {
    let [shard] = params::query(uri, ["shard"])?;
    shards::check_shard(&app.backend.services, shard.as_deref(), uri)?;
    shards::check_serving(&app.backend.services)
}

/// `GET /import`: the size limits, feature level, clock and cache settings that an importer needs.
pub(crate) async fn limits(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
) -> Result<Response, Failure> {
    check_shard(&app, &uri)?;
    requester.login.audit("import");
    // An empty batch is a read barrier, after which the feature level is current.
    let barrier = app.backend.store.execute(Batch::new()).await;
    barrier.map_err(|error| app.failure(error, &uri))?;
    let mut limits = json!({
        "max_value_bytes": app.options.max_value_bytes,
        "max_body_bytes": body_bytes_max(&app),
        "feature_level": app.backend.store.feature_level().0,
        "time_ms": UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
    });
    let health = app.backend.status().await.health.unwrap_or_default();
    if !(health.cache_prefixes.is_empty() && health.cache_databases.is_empty()) {
        // A restart resets the eviction counter, so a nearly full cache also counts as evicting.
        let is_full =
            health.maxmemory > 0 && health.used_memory_dataset > health.maxmemory / 10 * 9;
        limits["cache"] = json!({
            "prefixes": health.cache_prefixes,
            "databases": health.cache_databases,
            "evicts": is_full || app.metrics.evicted_keys.total() > 0,
        });
    }
    Ok(response::json(StatusCode::OK, limits.to_string()))
}

/// `POST /import`: runs one batch, and returns its replies.
pub(crate) async fn execute(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    check_shard(&app, &head.uri)?;
    refuse_browsers(&head.headers)?;
    let received = app.receive(content, body_bytes_max(&app)).await?;
    let bytes = received.bytes.clone();
    let own = app.backend.services.shards.as_ref().map(|shards| shards.own);
    let mut batch = body::offload_if_large(bytes.len(), &app.budget, move || {
        let message = "the body is not a request of 'raftkv import', or is from a newer version";
        let invalid = |message| Failure::Invalid("invalid_body", message);
        let batch = import::decode_request(&bytes).ok_or_else(|| invalid(message.to_owned()))?;
        own.map_or(Ok(()), |own| import::check_shard(&batch, own)).map_err(invalid).map(|()| batch)
    })
    .await?;
    requester.authorize(&app.access, |user| user.authorize_batch(&batch))?;
    requester.login.attach_caller(&mut batch);
    app.wait_for_pause(batch.has_writes()).await.map_err(Failure::Store)?;
    // Check again: the node may have stopped serving its shard while the body arrived.
    shards::check_serving(&app.backend.services)?;
    let is_plain_step = batch.is_atomic() && !import::merges(&batch);
    let executed = app.backend.store.execute(batch).await;
    let mut replies = executed.map_err(|error| app.failure(error, &head.uri))?;
    if is_plain_step {
        // A step ends at its first error, and the importer needs no other result.
        let error = replies.pop().filter(|reply| matches!(reply, Reply::Error(_)));
        replies.truncate(1);
        replies.extend(error);
    }
    let body = Body::from(reply_codec::encode(&replies));
    Ok(response::with_type(StatusCode::OK, body, "application/octet-stream"))
}
