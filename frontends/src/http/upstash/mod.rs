//! Upstash's REST protocol, for serverless clients such as `@upstash/redis`.
//!
//! These routes run commands like `POST /command`, with three differences. Results have the shapes
//! of RESP2. An error is Redis' own text. And every node serves them as in forward mode, because
//! the clients follow no redirect.
//!
//! | Module | Job |
//! |---|---|
//! | `target` | Finds the route and its arguments in the URL |
//! | `commands` | Parses the commands of a request |
//! | `dialect`, `entries`, `json` | Encode the response |
//! | `subscribe`, `events` | Subscriptions as Server-Sent Events |
//! | `openapi` | Describes the routes |

mod commands;
mod dialect;
mod entries;
mod events;
mod json;
mod openapi;
mod subscribe;
mod target;

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use raftkv_storage::keyspace::DbIndex;

use super::access::auth::Requester;
use super::app::App;
use super::handlers::command;
use super::message::body;
use super::message::error::Failure;
use super::message::params::{self, Form};
use dialect::Upstash;
use json::Encoding;
use target::UrlTarget;

pub(super) use dialect::refuse;
pub(super) use openapi::describe;
pub(super) use target::{PATHS, serves};

const WRITE_BY_GET: &str = "ERR a write or an administrative command needs POST, not GET";
const NO_SHARDS: &str = "/upstash is not available with --shards or --strict-slots, because its \
                         clients cannot route keys; use POST /command";

/// Answers a request that has passed the router's checks.
pub(super) async fn answer(
    app: &Arc<App>,
    requester: Requester,
    head: Parts,
    content: Body,
) -> Response {
    let (result, allowed) = match UrlTarget::of(&head.uri) {
        Ok(target) if !target.methods().split(',').any(|method| head.method == method) => {
            (Err(Failure::Method), target.methods())
        }
        Ok(target) => (run(app, requester, head, content, target).await, "POST,PUT"),
        Err(failure) => return refuse(app, failure),
    };
    let mut response = result.unwrap_or_else(|failure| refuse(app, failure));
    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    }
    response
}

async fn run(
    app: &Arc<App>,
    requester: Requester,
    head: Parts,
    content: Body,
    target: UrlTarget,
) -> Result<Response, Failure> {
    if app.backend.services.has_strict_slots {
        return Err(Failure::Invalid("unsupported_command", NO_SHARDS.to_owned()));
    }
    let encoding = Encoding::wanted(&head.headers)?;
    check_content(&head.headers, &target)?;
    let received = app.receive(content, app.options.max_body_bytes()).await?;
    let source = match target {
        UrlTarget::Commands(source) => source,
        // Clients send a body, which has no meaning.
        UrlTarget::Subscription { verb, names } => {
            drop(received);
            return subscribe::start(app, &requester, &head.uri, verb, names).await;
        }
    };
    let is_administrative = source.is_administrative();
    let (bytes, max_value_bytes) = (received.bytes.clone(), app.options.max_value_bytes);
    let parse = move || commands::parse(&source, &bytes, max_value_bytes);
    let (parsed, entries) =
        body::offload_if_large(received.bytes.len(), &app.budget, parse).await?;
    // Links, crawlers and caches assume that a GET changes nothing.
    if matches!(head.method, Method::GET | Method::HEAD)
        && (is_administrative || parsed.has_effect.contains(&true))
    {
        let status = StatusCode::METHOD_NOT_ALLOWED;
        return Err(Failure::Command(status, "method_not_allowed", WRITE_BY_GET.to_owned()));
    }
    let _held = app.budget.take(entries.memory_bytes())?;
    let dialect = Upstash { app: Arc::clone(app), encoding, entries };
    command::run(app, requester, head, DbIndex::ZERO, received, parsed, dialect).await
}

/// Applies the content checks of `POST /command`. A body that is one argument may have any type,
/// unless a browser has sent it, which marks every POST and PUT with `Origin`.
fn check_content(headers: &HeaderMap, target: &UrlTarget) -> Result<(), Failure> {
    params::check_write(headers)?;
    if target.takes_json() {
        return Form::require_json(headers);
    }
    match Form::sent(headers) {
        Err(Failure::MediaType) if !headers.contains_key(header::ORIGIN) => Ok(()),
        result => result.map(drop),
    }
}
