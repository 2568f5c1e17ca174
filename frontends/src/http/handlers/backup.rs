//! `GET /backup` and `GET /export`: stream a backup or an RDB file from this node.
//! `GET /backup/flushes` lists the backups that the node has stored from before flushes.

use std::io;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::SystemTime;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::rdb_file::{ExportOptions, Format};
use tokio::sync::mpsc;

use super::admin::refuse_browsers;
use crate::backend::FlushList;
use crate::http::access::auth::{Needs, Requester};
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::{params, response};
use crate::http::{schema, shards};
use crate::services::metrics::Metrics;

/// Download a backup
#[utoipa::path(
    get, path = "/backup", tag = "cluster", operation_id = "download_backup",
    params(("stale" = Option<bool>, Query,
            description = "Accepts this node's state, which may lack recent writes. Without a \
                           quorum it needs the header `Raftkv-Node-Token`"),
           ("before_flush" = Option<u64>, Query,
            description = "Takes no new backup, but returns the stored one from before the flush \
                           with this index. For a FLUSHDB, it has only that database"),
           ("db" = Option<u8>, Query, maximum = 15,
            description = "With `before_flush`: the database of the FLUSHDB"),
           ("shard" = Option<u16>, Query,
            description = "The shard to back up. A sharded deployment requires it")),
    responses(
        (status = 200, description = "The file, streamed", body = schema::Binary,
         content_type = "application/octet-stream"),
        (status = 404, description = "`not_found`: this node has no backup of that flush"),
        (status = 409, description = "`refused`: a backup is not possible now"),
    )
)]
pub(crate) async fn backup(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    refuse_browsers(&headers)?;
    let [stale, shard, flush, db] = params::query(&uri, ["stale", "shard", "before_flush", "db"])?;
    shards::check_shard(&app.backend.services, shard.as_deref(), &uri)?;
    match (flush, &stale, &db) {
        (Some(flush), None, _) => return before_flush(&app, &requester, &flush, db).await,
        (None, _, None) => {}
        _ => {
            let message = "db needs before_flush, and before_flush excludes stale";
            return Err(Failure::Invalid("invalid_query", message.into()));
        }
    }
    let allows_stale = match stale.as_deref() {
        None | Some(b"false" | b"0") => false,
        Some(b"true" | b"1" | b"") => true,
        Some(_) => {
            return Err(Failure::Invalid("invalid_query", "stale must be true or false".into()));
        }
    };
    if !allows_stale {
        shards::check_serving(&app.backend.services)?;
    }
    requester.login.audit("backup");
    let started = app.backend.admin.backup(allows_stale).await.map_err(Failure::Store)?;
    respond(&app, &requester, started, Some(Arc::clone(&app.metrics)))
}

async fn before_flush(
    app: &App,
    requester: &Requester,
    index: &[u8],
    db: Option<Bytes>,
) -> Result<Response, Failure> {
    let index = params::number(index, 0, u64::MAX).ok_or_else(|| {
        Failure::Invalid("invalid_query", "before_flush must be a log index".into())
    })?;
    let db = db.map(|db| params::database(Some(&db))).transpose()?.map(DbIndex::get);
    requester.login.audit("backup");
    let stored = app.backend.admin.backup_before_flush(index, db).await.map_err(Failure::Store)?;
    let started = stored.ok_or_else(|| {
        let message = "this node has no backup of that flush; GET /backup/flushes lists them";
        Failure::Command(StatusCode::NOT_FOUND, "not_found", message.to_owned())
    })?;
    respond(app, requester, started, None)
}

/// List the backups from before flushes
#[utoipa::path(
    get, path = "/backup/flushes", tag = "cluster", operation_id = "list_flushes",
    params(schema::Shard),
    responses(
        (status = 200, description = "The flushes that this node knows", body = FlushList),
        (status = 409, description = "`refused`: the backups cannot be listed now"),
    )
)]
pub(crate) async fn flushes(
    State(app): State<Arc<App>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    refuse_browsers(&headers)?;
    let [shard] = params::query(&uri, ["shard"])?;
    shards::check_shard(&app.backend.services, shard.as_deref(), &uri)?;
    let listed = app.backend.admin.flushes().await.map_err(Failure::Store)?;
    let text = serde_json::to_string(&listed.map_err(Failure::Refused)?);
    Ok(response::json(StatusCode::OK, text.expect("the list has only numbers and text")))
}

/// Download an RDB file
#[utoipa::path(
    get, path = "/export", tag = "cluster", operation_id = "download_rdb",
    params(("format" = Option<String>, Query, pattern = "^(redis|valkey)$",
            description = "The server that will load the file; `redis` by default"),
           ("shard" = Option<u16>, Query,
            description = "The shard to export. A sharded deployment requires it")),
    responses(
        (status = 200, description = "The file, streamed", body = schema::Binary,
         content_type = "application/octet-stream"),
        (status = 409, description = "`refused`: an export is not possible now"),
    )
)]
pub(crate) async fn export(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    refuse_browsers(&headers)?;
    let [format, shard] = params::query(&uri, ["format", "shard"])?;
    shards::check_shard(&app.backend.services, shard.as_deref(), &uri)?;
    shards::check_serving(&app.backend.services)?;
    let format = match format.as_deref() {
        None | Some(b"redis") => Format::Redis,
        Some(b"valkey") => Format::Valkey,
        Some(_) => {
            return Err(Failure::Invalid("invalid_query", "format must be redis or valkey".into()));
        }
    };
    let options = ExportOptions { format, ..ExportOptions::default() };
    requester.login.audit("export");
    let started = app.backend.admin.export(options, false).await.map_err(Failure::Store)?;
    respond(&app, &requester, started, None)
}

/// Streams a file. An incomplete one ends with an error, so that any HTTP client sees a failed
/// transfer. A backup records its completion in `backup_metrics`.
fn respond(
    app: &App,
    requester: &Requester,
    started: Result<mpsc::Receiver<Bytes>, String>,
    backup_metrics: Option<Arc<Metrics>>,
) -> Result<Response, Failure> {
    // The node may have caught up meanwhile, and the file has everything that it has applied.
    requester.reauthorize(&app.access, Needs::AllData)?;
    let mut chunks = started.map_err(Failure::Refused)?;
    let body = response::streamed("/backup or /export", move |context| {
        Poll::Ready(match ready!(chunks.poll_recv(context)) {
            Some(chunk) if chunk.is_empty() => {
                if let Some(metrics) = &backup_metrics {
                    metrics.last_backup_s.set_time(SystemTime::now());
                }
                None
            }
            Some(chunk) => Some(Ok(chunk)),
            None => Some(Err(io::Error::other("the transfer was aborted"))),
        })
    });
    Ok(response::with_type(StatusCode::OK, body, "application/octet-stream"))
}
