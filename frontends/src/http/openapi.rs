//! `GET /openapi.json` and `GET /`: the API's description of itself.
//!
//! Each handler declares its parameters, bodies and own statuses. This module adds the errors that
//! routes share.

use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::{OpenApi, ToSchema};

use super::handlers::{
    activity, admin, backup, command, kv, members, metrics, shard_map, status, txn,
};
use super::message::error::Failure;
use super::message::{body, response};
use super::{schema, upstash, watch};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "raftkv",
        description = "The HTTP API of raftkv, a Raft-replicated key-value store. It serves the \
                       same keys as the Redis protocol. Once a cluster has users, every route \
                       except the probes needs credentials."
    ),
    paths(
        kv::put, kv::get, kv::delete, kv::list, watch::watch, txn::transaction, command::command,
        status::status, status::livez, status::readyz, metrics::metrics, index, document,
        members::status, members::join, members::remove, members::promote,
        members::transfer_leader, members::switch_site, admin::upgrade, admin::reset_clock,
        admin::skip_entry, activity::activity,
        backup::backup, backup::flushes, backup::export, shard_map::list, members::site,
        members::promote_site,
    ),
    components(schemas(schema::Error, schema::Change)),
    security(("basic" = []), ("bearer" = []), ()),
    tags(
        (name = "data", description = "Keys, transactions, watches and Redis commands"),
        (name = "upstash", description = "Redis commands in Upstash's REST protocol"),
        (name = "node", description = "The state of the node that answers"),
        (name = "cluster", description = "Administration"),
    )
)]
struct Api;

/// The operations that can give an error.
#[derive(Clone, Copy)]
enum ErrorScope {
    All,
    /// Those that need a login.
    Authenticated,
    /// Those with a request body.
    WithBody,
    /// Those with an `Idempotency-Key`.
    Writes,
}

/// The shared errors. A handler's own description of a status takes precedence.
const ERRORS: &[(&str, ErrorScope, &str)] = &[
    ("400", ErrorScope::All, "Invalid input"),
    ("401", ErrorScope::Authenticated, "`unauthorized`: credentials are missing or wrong"),
    ("403", ErrorScope::Authenticated, "`forbidden`: the user lacks a permission"),
    ("408", ErrorScope::All, "`timeout`: the request arrived too slowly"),
    ("409", ErrorScope::Writes, "`not_leader`: repeat the request at `Location`; or `wrong_type`"),
    ("410", ErrorScope::Writes, "`reply_gone`: the write was applied, but its reply was not kept"),
    ("413", ErrorScope::WithBody, "`too_large`: the body or a value exceeds a limit"),
    ("414", ErrorScope::All, "`uri_too_long`, `key_too_long`"),
    ("415", ErrorScope::WithBody, "`unsupported_media_type`"),
    ("421", ErrorScope::All, "`misdirected`: a browser has used an unknown host name"),
    ("422", ErrorScope::Writes, "`idempotency_key_reused`: the key belongs to another request"),
    ("429", ErrorScope::Authenticated, "`too_many_attempts`: too many failed logins"),
    ("431", ErrorScope::All, "`head_too_large`"),
    ("500", ErrorScope::All, "`internal`: a bug in raftkv"),
    ("501", ErrorScope::Writes, "`unsupported_transfer_encoding`"),
    ("503", ErrorScope::All, "Temporary, such as `no_leader` or `overloaded`; nothing was written"),
    (
        "504",
        ErrorScope::Writes,
        "`unknown_outcome`: the write may have committed, or may commit later",
    ),
    ("507", ErrorScope::Writes, "`no_space`, `out_of_memory`"),
];

/// The headers of error responses.
const ERROR_HEADERS: &[(&str, &str, &str)] = &[
    ("401", "WWW-Authenticate", "The Basic challenge"),
    ("409", "Location", "With `not_leader`: the same request at the leader"),
    ("429", "Retry-After", "Seconds to wait"),
    ("503", "Retry-After", "Seconds to wait"),
];

impl ErrorScope {
    fn includes(self, operation: &Value) -> bool {
        match self {
            Self::All => true,
            Self::Authenticated => operation.get("security").is_none(),
            Self::WithBody => operation.get("requestBody").is_some(),
            Self::Writes => operation["parameters"]
                .as_array()
                .is_some_and(|all| all.iter().any(|it| it["name"] == "Idempotency-Key")),
        }
    }
}

fn describe() -> Value {
    // Convert through a string, to reuse the serializer that utoipa has already compiled.
    let api = Api::openapi().to_json().and_then(|text| text.parse());
    let mut api: Value = api.expect("the description is valid JSON");
    api["components"]["securitySchemes"] = json!({
        "basic": {"type": "http", "scheme": "basic", "description": "A user and its password"},
        "bearer": {"type": "http", "scheme": "bearer", "description": "A user's password"},
    });
    values(&mut api["paths"]).flat_map(values).for_each(add_errors);
    upstash::describe(&mut api);
    api
}

fn values(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|fields| fields.values_mut())
}

/// Adds the shared errors to an operation, and gives all its errors their body and headers.
fn add_errors(operation: &mut Value) {
    for (status, scope, description) in ERRORS {
        if scope.includes(operation) && operation["responses"].get(status).is_none() {
            operation["responses"][status] = json!({ "description": description });
        }
    }
    let responses = operation["responses"].as_object_mut().into_iter().flatten();
    for (status, response) in responses.filter(|(status, _)| status.as_str() >= "400") {
        let schema = json!({ "$ref": "#/components/schemas/Error" });
        response["content"] = json!({ "application/json": { "schema": schema } });
        for (_, name, description) in ERROR_HEADERS.iter().filter(|header| header.0 == status) {
            let header = json!({ "description": description, "schema": { "type": "string" } });
            response["headers"][name] = header;
        }
    }
}

/// Get this description of the API
#[utoipa::path(
    get, path = "/openapi.json", tag = "node", operation_id = "get_openapi",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object))
)]
pub(super) async fn document() -> Response {
    static TEXT: LazyLock<String> = LazyLock::new(|| describe().to_string());
    response::json(StatusCode::OK, TEXT.as_str())
}

#[derive(Serialize, ToSchema)]
struct Index {
    name: &'static str,
    version: &'static str,
    routes: &'static [&'static str],
}

/// List the routes
#[utoipa::path(
    get, path = "/", tag = "node", operation_id = "list_routes",
    responses(
        (status = 200, description = "The version and the routes", body = Index),
        (status = 302, description = "A browser is sent to the web console"),
    )
)]
pub(super) async fn index() -> Result<Response, Failure> {
    let routes = &[
        "PUT /kv/{key}",
        "GET /kv/{key}",
        "DELETE /kv/{key}",
        "GET /kv?prefix=&after=&limit=",
        "GET /status",
        "GET /livez",
        "GET /readyz",
        "POST /cluster/upgrade",
        "POST /cluster/reset-clock",
        "GET /cluster/status",
        "POST /cluster/join",
        "POST /cluster/remove",
        "POST /cluster/promote",
        "POST /cluster/transfer-leader",
        "GET /backup",
        "GET /backup/flushes",
        "GET /export",
        "GET /watch?prefix=&key=&after=",
        "POST /txn",
        "POST /command",
        "GET /openapi.json",
        "GET /shards",
        "POST /cluster/switch-site",
        "GET /cluster/site",
        "POST /cluster/promote-site",
        "POST /cluster/skip-entry",
        "GET /cluster/activity?window_ms=&limit=",
    ];
    let index = Index { name: "raftkv", version: env!("CARGO_PKG_VERSION"), routes };
    Ok(response::json(StatusCode::OK, body::text(&index)?))
}
