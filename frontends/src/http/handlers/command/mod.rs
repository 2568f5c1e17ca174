//! `POST /command`: runs a Redis command, or a pipeline of them, given as JSON.
//!
//! The RESP server's dispatcher executes the commands, so they get the checks, the batching and the
//! statistics of a Redis connection. The routes under `/upstash` share [`run`], with a [`Dialect`]
//! of their own.

mod json;
pub(in crate::http) mod parse;
pub(in crate::http) mod results;
mod routing;

use std::io;
use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::{DbIndex, Reply};
use serde::Serialize;
use tokio::sync::mpsc;

use json::Json;
use parse::Parsed;
use results::{Dialect, Results};

use crate::backend::command_request::{CommandRequest, Commands, Purpose};
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::departure;
use crate::http::idempotency::Idempotency;
use crate::http::message::body::Received;
use crate::http::message::error::Failure;
use crate::http::message::params::Form;
use crate::http::message::{body, params};
use crate::http::{schema, shards};

/// Run a Redis command or a pipeline
///
/// The body is one command, or a list of commands. A pipeline is answered with one entry per
/// command, also if some of them fail.
#[utoipa::path(
    post, path = "/command", tag = "data", operation_id = "run_command",
    params(schema::Database, schema::Shard, schema::IdempotencyKey),
    request_body(content = schema::Commands, examples(
        ("command" = (value = json!(["HSET", "user:1", "name", "Ada"]))),
        ("pipeline" = (value = json!([["INCRBY", "visits", 2], ["GET", {"base64": "/wA="}]]))),
    )),
    responses(
        (status = 200, description = "The results", body = schema::CommandResults,
         example = json!({"result": 1})),
        (status = 400, description = "Invalid input; `command_failed` with the Redis error as the \
                                      message; `unsupported_command`; `reply_too_large`"),
    )
)]
pub(crate) async fn command(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    let [db, shard] = params::query(&head.uri, ["db", "shard"])?;
    let services = &app.backend.services;
    if shard.is_some() {
        shards::check_shard(services, shard.as_deref(), &head.uri)?;
    }
    let db = params::database(db.as_deref())?;
    params::check_write(&head.headers)?;
    Form::require_json(&head.headers)?;
    let received = app.receive(content, app.options.max_body_bytes()).await?;
    let (bytes, max_value_bytes) = (received.bytes.clone(), app.options.max_value_bytes);
    let parse = move || parse::parse(&bytes, max_value_bytes);
    let parsed = body::offload_if_large(received.bytes.len(), &app.budget, parse).await?;
    if services.has_strict_slots {
        routing::check(services, &head, &parsed.commands, shard.is_some()).await?;
    }
    run(&app, requester, head, db, received, parsed, Native).await
}

/// Runs the commands that were parsed from a request, and builds the response.
pub(in crate::http) async fn run<D: Dialect>(
    app: &Arc<App>,
    mut requester: Requester,
    head: Parts,
    db: DbIndex,
    received: Received,
    parsed: Parsed,
    dialect: D,
) -> Result<Response, Failure> {
    let Parsed { commands, is_pipeline, is_transaction, has_effect, may_wait, unrepeatable } =
        parsed;
    let _permit = if may_wait { app.begin_waiting_request() } else { app.begin_request() }?;
    if may_wait {
        departure::cancel_at_end_of_input().await;
    }
    app.open_database(&requester, db)?;
    let key = Idempotency::of(&requester, &head, &received.bytes).await?;
    let key = key.filter(|_| has_effect.contains(&true));
    if let Some(reason) = unrepeatable.filter(|_| key.is_some()) {
        return Err(Failure::Invalid("unsupported_command", reason));
    }
    drop(received);
    if key.is_some() {
        Box::pin(authorize_all(app, &mut requester, &commands)).await?;
    }
    let _held = app.budget.take(commands.memory_bytes())?;
    let mut results = Results::new(Arc::clone(app), dialect, head.uri, is_pipeline, has_effect)?;
    let server = app.dispatcher()?;
    let (outcomes, mut reported) = mpsc::channel(1);
    let run = server.run(CommandRequest {
        commands,
        purpose: if is_transaction { Purpose::Transaction } else { Purpose::Pipeline },
        is_standalone: D::IS_STANDALONE,
        wants_resp2: D::WANTS_RESP2,
        peer: requester.login.peer(),
        caller: Arc::clone(requester.caller()?),
        has_node_token: requester.login.has_node_token,
        db,
        key: key.map(|key| Arc::new(key) as _),
        capacity: Some(results.capacity()),
        outcomes,
    });
    let collect = async move {
        while let Some(outcomes) = reported.recv().await {
            results = results.add(outcomes).await?;
        }
        results.into_response().await
    };
    tokio::join!(run, collect).1
}

/// Checks every command before the first one runs. With an idempotency key even reads are logged,
/// which a denied write must not make possible.
async fn authorize_all(
    app: &App,
    requester: &mut Requester,
    commands: &Commands,
) -> Result<(), Failure> {
    for position in 0..commands.len() {
        let (.., words) = commands.get(position);
        let (name, args) = words.split_first().expect("a command has a name");
        let Some(spec) = lookup(name).filter(|spec| spec.accepts(args.len())) else { continue };
        if requester.caller()?.user().authorize(spec, args).is_err() {
            // The permission may be newer than this node's replica.
            *requester = requester.synced(&app.access, &app.backend).await;
            requester.authorize(&app.access, |user| user.authorize(spec, args))?;
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

/// The dialect of `POST /command`.
struct Native;

impl Dialect for Native {
    const IS_STANDALONE: bool = false;
    const WANTS_RESP2: bool = false;
    const OMITTED: &[u8] = br#"{"result":null,"result_omitted":true}"#;
    const NOT_RUN: &[u8] =
        br#"{"error":"not_run","message":"the request ended before this command ran"}"#;

    fn write_reply(&self, reply: &Reply, output: impl io::Write) -> serde_json::Result<()> {
        #[derive(Serialize)]
        struct Success<'a> {
            result: Json<'a>,
        }
        match reply {
            Reply::Error(_) => serde_json::to_writer(output, &Json(reply)),
            _ => serde_json::to_writer(output, &Success { result: Json(reply) }),
        }
    }

    fn error_entry(&self, failure: &Failure) -> Vec<u8> {
        failure.text().1
    }
}
