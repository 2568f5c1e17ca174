//! `POST /txn`: compares keys, then runs one of two lists of operations, as one command.

mod forms;
mod parse;
mod results;

use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use raftkv_storage::keyspace::slots::KeySlots;
use raftkv_storage::keyspace::txn::{self, READ_BYTES_MAX, READS_TOO_LARGE, Step};

use super::commands::{self, UNEXPECTED_REPLY};
use super::kv::keyed;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::idempotency::Idempotency;
use crate::http::message::error::Failure;
use crate::http::message::params::{self, Form};
use crate::http::message::{body, response};
use crate::http::{schema, shards};
use crate::services::metrics::activity::KeyUse;
use results::{Results, Values};

/// Run a transaction
///
/// Compares keys, then runs one of two lists of operations, as one atomic step.
#[utoipa::path(
    post, path = "/txn", tag = "data", operation_id = "run_transaction",
    params(schema::Database, schema::IdempotencyKey),
    request_body(content = parse::Transaction, example = json!({
        "compare": [{"key": "a", "exists": false}],
        "success": [{"op": "put", "key": "a", "value": "1"}],
        "failure": [{"op": "get", "key": "a"}],
    })),
    responses(
        (status = 200, description = "The results, also if a comparison has failed",
         body = results::TransactionResult<'_>),
    )
)]
pub(crate) async fn transaction(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    let [db] = params::query(&head.uri, ["db"])?;
    let db = params::database(db.as_deref())?;
    params::check_write(&head.headers)?;
    Form::require_json(&head.headers)?;
    let received = app.receive(content, app.options.max_transaction_bytes()).await?;
    let (json, max_value_bytes) = (received.bytes.clone(), app.options.max_value_bytes);
    let is_strict = app.backend.services.has_strict_slots;
    let (steps, batch, slots) = body::offload_if_large(json.len(), &app.budget, move || {
        let mut steps = parse::steps(&json, max_value_bytes)?;
        let batch = txn::batch(&steps);
        steps.iter_mut().for_each(|step| step.value = Vec::new());
        let slots = is_strict.then(|| KeySlots::of(steps.iter().map(|step| &step.key[..])));
        Ok((steps, batch, slots.unwrap_or_default()))
    })
    .await?;
    shards::check_slots(&app.backend.services, slots, &head.uri)?;
    let idempotency = match batch.has_writes() {
        true => Idempotency::of(&requester, &head, &received.bytes).await?,
        false => None,
    };
    let started = app.start_recording();
    let replies = app.execute(&requester, db, keyed(batch, idempotency), &head.uri).await?;
    let keys = steps.iter().map(|step| {
        let is_write = matches!(step.action, txn::Action::Put(..) | txn::Action::Delete(_));
        KeyUse { name: &step.key, is_write }
    });
    app.record_keys(started, db, keys);
    match commands::one(&replies)? {
        reply if *reply == READS_TOO_LARGE => Err(reads_too_large()),
        reply => respond(&app, steps, txn::outcome(reply).ok_or(UNEXPECTED_REPLY)?).await,
    }
}

fn reads_too_large() -> Failure {
    let message = format!(
        "the get operations would return more than {READ_BYTES_MAX} bytes besides the largest \
         value; nothing was written: read fewer values in one transaction"
    );
    Failure::Invalid("reply_too_large", message)
}

async fn respond(app: &App, steps: Vec<Step>, outcome: txn::Outcome) -> Result<Response, Failure> {
    let results = Arc::new(Results::new(steps, outcome));
    let encode = async |values| {
        let (bytes, results) = (results.bytes(), Arc::clone(&results));
        let work = move || results.to_json(values).map(Bytes::from);
        body::offload_if_large(bytes, &app.budget, work).await
    };
    match body::respond("application/json", encode(Values::Included).await?, &app.budget) {
        // An error would tell the client that nothing was written.
        Err(_) if results.has_writes() => {
            Ok(response::json(StatusCode::OK, encode(Values::Omitted).await?))
        }
        response => response,
    }
}
