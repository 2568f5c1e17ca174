//! OpenAPI descriptions of the parameters that routes share, and of the bodies that are encoded by
//! hand. The patterns and bounds must agree with the parsers; `.ci/schemathesis` checks that.
#![expect(dead_code, reason = "the types exist for their derived descriptions")]

use utoipa::openapi::schema::{Object, ObjectBuilder, OneOfBuilder, Type};
use utoipa::{IntoParams, ToSchema};

/// Bytes in standard base64. The padding is optional in a request.
#[derive(ToSchema)]
#[schema(
    pattern = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]={0,2}|\
               [A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=?)?$",
    examples("/wA=")
)]
pub(super) struct Base64(String);

/// Any bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct Binary(Vec<u8>);

/// A time to live in milliseconds.
#[derive(ToSchema)]
#[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64)]
pub(super) struct Ttl(u64);

/// The ID of a node.
#[derive(ToSchema)]
#[schema(pattern = "^[A-Za-z0-9_.-]{1,32}$", examples("D"))]
pub(super) struct NodeId(String);

/// `HOST:PORT`, with an IPv6 host in brackets.
#[derive(ToSchema)]
#[schema(
    pattern = "^([A-Za-z0-9._%-]{1,255}|\\[[A-Za-z0-9.:_%-]{1,255}\\]):([1-9][0-9]{0,3}|\
               [1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])$",
    examples("127.0.0.1:7004")
)]
pub(super) struct HostPort(String);

/// The URL of a node's HTTP port.
#[derive(ToSchema)]
#[schema(
    pattern = "^https?://([A-Za-z0-9._-]{1,255}|\\[[0-9A-Fa-f.:]{2,45}\\])(:([1-9][0-9]{0,3}|\
               [1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]))?\
               (/[A-Za-z0-9._~/-]{0,255})?$",
    examples("http://127.0.0.1:8004")
)]
pub(super) struct BaseUrl(String);

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyPath {
    /// The key, percent-encoded. It may contain slashes.
    #[param(min_length = 1, example = "greeting")]
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Database {
    /// The database, as for SELECT.
    #[param(minimum = 0, maximum = 15, default = 0)]
    db: Option<u8>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Shard {
    /// The shard that the request covers. A sharded deployment requires it.
    #[param(minimum = 0, maximum = 255, example = 0)]
    shard: Option<u8>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DocumentPath {
    /// A place in a JSON document, as for JSON.GET and JSON.SET.
    #[param(min_length = 1, nullable = false)]
    path: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct IdempotencyKey {
    /// Makes the write safe to repeat: it is applied once, and a repeat gets the first reply.
    #[param(rename = "Idempotency-Key", nullable = false, min_length = 1, max_length = 255)]
    key: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct IfMatch {
    /// `*`, or quoted versions of which the key must have one.
    #[param(rename = "If-Match", nullable = false)]
    #[param(pattern = r#"^(\*|[ ,]*((W/)?"[^"]*"( *,[ ,]*(W/)?"[^"]*")*[ ,]*)?)$"#)]
    versions: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct IfNoneMatchForRead {
    /// Quoted versions that the client has cached, or `*`.
    #[param(rename = "If-None-Match", nullable = false)]
    #[param(pattern = r#"^(\*|[ ,]*((W/)?"[^"]*"( *,[ ,]*(W/)?"[^"]*")*[ ,]*)?)$"#)]
    versions: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct IfNoneMatch {
    #[param(rename = "If-None-Match", schema_with = wildcard_or_tags)]
    versions: Option<String>,
}

/// Two alternatives rather than one pattern, from which schemathesis derives an empty header.
fn wildcard_or_tags() -> OneOfBuilder {
    let text = || ObjectBuilder::new().schema_type(Type::String);
    let tags = r#"^[ ,]*(W/)?"[^"]*"( *,[ ,]*(W/)?"[^"]*")*[ ,]*$"#;
    OneOfBuilder::new()
        .item(text().enum_values(Some(["*"])))
        .item(text().pattern(Some(tags)))
        .description(Some(
            "`*` if the key must not exist, or quoted versions that it must not have.",
        ))
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Watch {
    /// Watches the keys that start with this; by default all keys. It excludes `key`.
    prefix: Option<String>,
    /// Watches one key. It excludes `prefix`.
    #[param(min_length = 1)]
    key: Option<String>,
    /// The revision or event ID after which the stream starts; by default the current revision.
    #[param(pattern = r"^[0-9]+(\.[0-9]+)?$")]
    after: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct LastEventId {
    /// The ID of the last event received. It overrides `after`.
    #[param(rename = "Last-Event-ID", nullable = false)]
    #[param(pattern = r"^([0-9]+(\.[0-9]+)?)?$")]
    last_event_id: Option<String>,
}

/// A string as text or as base64, or a JSON document, and an optional time to live.
#[derive(ToSchema)]
#[serde(untagged)]
#[schema(examples(json!({"value": "hi", "ttl_ms": 60_000})))]
pub(super) enum NewValue {
    Text(TextValue),
    Binary(BinaryValue),
    Document(DocumentValue),
}

#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TextValue {
    value: String,
    #[schema(schema_with = null, required = false)]
    value_base64: (),
    ttl_ms: Option<Ttl>,
}

#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BinaryValue {
    value_base64: Base64,
    #[schema(schema_with = null, required = false)]
    value: (),
    ttl_ms: Option<Ttl>,
}

#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DocumentValue {
    /// Any JSON value.
    document: serde_json::Value,
    ttl_ms: Option<Ttl>,
}

/// The schema of a field that must be absent, for which null also counts.
pub(super) fn null() -> Object {
    Object::with_type(Type::Null)
}

/// A key. It is in `key_base64` if it is not UTF-8.
#[derive(ToSchema)]
pub(super) struct Key {
    #[schema(required = false)]
    key: String,
    #[schema(required = false)]
    key_base64: Base64,
}

/// A key with its version, and with its value if that is a string.
#[derive(ToSchema)]
#[schema(examples(json!({"key": "greeting", "value": "hi", "version": 6, "ttl_ms": 60_000})))]
pub(super) struct Item {
    #[serde(flatten)]
    key: Key,
    #[schema(required = false)]
    value: String,
    #[schema(required = false)]
    value_base64: Base64,
    /// The JSON document, or the result of `path`. Only a read of one key has it.
    #[schema(required = false)]
    document: serde_json::Value,
    /// The log index of the key's last write.
    version: u64,
    /// The remaining time to live, if the key expires.
    #[schema(required = false)]
    ttl_ms: u64,
}

#[derive(ToSchema)]
#[schema(examples(json!({"key": "greeting", "deleted": true})))]
pub(super) struct Deleted {
    #[serde(flatten)]
    key: Key,
    /// False if the key did not exist.
    deleted: bool,
}

/// One Server-Sent Event.
#[derive(ToSchema)]
pub(super) struct Event {
    /// The position in the stream, for `Last-Event-ID`.
    #[schema(required = false)]
    id: String,
    /// `end` for the last event, and otherwise the default, `message`.
    #[schema(required = false)]
    event: String,
    /// A `Change` as JSON, or an `Error` in the last event.
    #[schema(required = false, content_media_type = "application/json")]
    data: String,
}

/// A change of a key, as a watcher receives it. Only the `put` of a string has a value.
#[derive(ToSchema)]
pub(super) struct Change {
    /// `put`, `delete` or `expire`.
    event: String,
    #[serde(flatten)]
    item: Item,
    /// The type of the value, as TYPE names it.
    r#type: String,
    /// The log index of the change.
    revision: u64,
    /// Present if a large string was edited in place, and must be read separately.
    #[schema(required = false)]
    value_omitted: bool,
}

/// One page of a listing, ordered by key.
#[derive(ToSchema)]
pub(super) struct Page {
    items: Vec<Item>,
    /// The path of the next page, or null after the last one.
    #[schema(required = true)]
    next: Option<String>,
    /// The log index at which the page was read. Pass it to `/watch` as `after`.
    revision: u64,
}

#[derive(ToSchema)]
#[schema(examples(json!({"error": "invalid_query", "message": "path must not be empty"})))]
pub(super) struct Error {
    /// A stable code for programs.
    error: String,
    /// An explanation for people. It names the field that is invalid.
    message: String,
    /// With `not_leader` and `wrong_shard`: the node to ask.
    #[schema(required = false, inline)]
    leader: Redirect,
    /// With `wrong_shard`: the shard that has the data.
    #[schema(required = false)]
    shard: u16,
    /// With `precondition_failed`: the current version, or null if the key does not exist.
    version: Option<u64>,
    /// With `not_found`: the key.
    #[schema(required = false)]
    key: String,
    #[schema(required = false)]
    key_base64: Base64,
}

#[derive(ToSchema)]
struct Redirect {
    id: String,
    /// The node's base URL.
    http: String,
}

/// A command's name and its arguments.
#[derive(ToSchema)]
#[schema(min_items = 1)]
pub(super) struct Command(Vec<Argument>);

/// Text, a number that stands for its own text, or bytes.
#[derive(ToSchema)]
#[serde(untagged)]
enum Argument {
    Text(String),
    Number(f64),
    Bytes(Bytes),
}

/// Bytes that need not be UTF-8.
#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Bytes {
    base64: Base64,
}

/// Commands that run in order. Only those from MULTI to EXEC are atomic.
#[derive(ToSchema)]
#[schema(as = Pipeline, min_items = 1)]
pub(super) struct CommandPipeline(Vec<Command>);

#[derive(ToSchema)]
#[serde(untagged)]
pub(super) enum Commands {
    One(Command),
    Pipeline(CommandPipeline),
}

#[derive(ToSchema)]
pub(super) struct CommandResult {
    /// The reply, in the shape that RESP3 gives it. Bytes that are not UTF-8 are
    /// `{"base64":"..."}`.
    result: serde_json::Value,
    /// Present if the command has run, but its reply was too large. `result` is then null.
    #[schema(required = false)]
    result_omitted: bool,
}

#[derive(ToSchema)]
#[serde(untagged)]
pub(super) enum PipelineEntry {
    Result(CommandResult),
    Error(Error),
}

/// One result for a command, or one entry per command for a pipeline.
#[derive(ToSchema)]
#[serde(untagged)]
pub(super) enum CommandResults {
    One(CommandResult),
    Pipeline(Vec<PipelineEntry>),
}
