//! HTTP errors: maps each failure to a status, a code and a message.
//!
//! An error body is a JSON object with `error`, a stable code, and `message`, a sentence for
//! people. 504 means that the outcome is unknown. 500 is a bug and guarantees nothing. Every other
//! error means that the request had no effect, except that a script keeps the writes that it made
//! before its error.

use std::borrow::Cow;

use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::is_overdue_refusal;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use tracing::error;

use super::response;
use crate::cluster::Cluster;

const MISDIRECTED: &str = "the Host header names none of this cluster's nodes: use an address, \
                           localhost, or a name from --http-peers";
const CROSS_SITE: &str = "administrative requests are not accepted from web pages";
const FOREIGN_PAGE: &str = "a page of another site may have caused this request: use the console \
                            at /ui, or a client such as curl";
const UNAUTHORIZED: &str = "credentials are missing or wrong: send a user and password with HTTP \
                            Basic, or a password as a Bearer token";
const UNCONFIRMED: &str = "this node cannot confirm that its users are current, so a stale backup \
                           needs the TOKEN file of its data directory (--token-file, or the \
                           header Raftkv-Node-Token)";
const ATTEMPTS: &str = "too many failed authentication attempts; retry later";
const METHOD: &str = "the Allow header lists the methods this path takes";
const MEDIA_TYPE: &str =
    "send Content-Type: application/json, or application/octet-stream for bytes";
const WRONG_TYPE: &str = "the key's value is not a string; POST /command serves the other types";
const OUT_OF_MEMORY: &str = "used memory exceeds maxmemory: delete keys or raise the limit";
const KEY_REUSED: &str = "this Idempotency-Key was used for a request with a different method, \
                          URL, condition or body; use a new key for each request";
const REPLY_GONE: &str = "the first request with this Idempotency-Key was applied, but its reply \
                          was too large to keep; it was not applied again";
const UNMET: &str = "the key's version does not satisfy If-Match or If-None-Match";

/// The reason why a request failed, or why its outcome is unknown.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The request is invalid: an error code and a message.
    Invalid(&'static str, String),
    /// The key does not exist.
    NotFound(Bytes),
    /// No route has this path.
    UnknownRoute,
    /// The route does not allow this method.
    Method,
    /// The request is malformed or too long: a status and a message.
    Rejected(StatusCode, String),
    /// The request head timed out.
    SlowHead,
    /// The request body timed out.
    SlowBody,
    /// The key holds another type than a string.
    WrongType,
    /// The data exceeds `maxmemory`.
    OutOfMemory,
    /// The idempotency key belongs to a different request.
    KeyReused,
    /// The request was applied before, and its reply is no longer stored.
    ReplyGone,
    /// Another node is the leader.
    NotLeader {
        /// Who leads.
        leader: NodeId,
        /// Its base URL.
        http: String,
        /// The URL of the same request at the leader.
        location: String,
    },
    /// Another shard has the data. The other fields are as in `NotLeader`.
    WrongShard { shard: u16, leader: NodeId, http: String, location: String },
    /// The precondition failed. It has the current version, if the key exists.
    Precondition(Option<Index>),
    /// The key exceeds the length limit.
    KeyTooLong,
    /// The body or the value exceeds this limit in bytes.
    TooLarge(usize),
    /// The content type is not supported.
    MediaType,
    /// A content header has a value that the route does not take, for this reason.
    Unsupported(&'static str),
    /// The body exceeds a limit, which the message names.
    OverLimit(String),
    /// A Redis command has answered with an error: a status, a code, and Redis' text.
    Command(StatusCode, &'static str, String),
    /// The Host header does not name this node.
    Misdirected,
    /// The credentials are missing or wrong.
    Unauthorized,
    /// The user lacks this permission.
    Forbidden(String),
    /// The limit on failed logins is reached.
    TooManyAttempts,
    /// An administrative request came from a web page.
    CrossSite,
    /// A page of another origin has caused the request, or may have.
    ForeignPage,
    /// An administrative request was refused for this reason.
    Refused(String),
    /// A membership request has to wait for an earlier one.
    ChangeInProgress(String),
    /// A watch cannot continue from its position, for this reason.
    RevisionGone(String),
    /// The store has returned an error.
    Store(Error),
    /// The node could not confirm that it has the latest users, which a download needs.
    Unconfirmed {
        error: Error,
        /// The path of the node token, which would replace the confirmation.
        token_file: Option<String>,
    },
    /// The limit on concurrent requests or on body memory is reached.
    Busy(&'static str),
    /// The node did not answer a probe in time.
    Stalled,
    /// The store's reply has an unexpected form, which is a bug.
    Internal(&'static str),
}

impl Failure {
    /// Converts a store error. A redirect repeats the request at the leader.
    pub(crate) fn from_store(error: Error, cluster: &Cluster, uri: &Uri) -> Self {
        let Error::NotLeader { leader } = error else { return Self::Store(error) };
        // Without the leader's address there is no redirect, and the client has to retry.
        let member = cluster.member(leader).filter(|member| !member.http_url.is_empty());
        let Some(member) = member else { return Self::Store(Error::NoLeader) };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let location = format!("{}{path}", member.http_url);
        Self::NotLeader { leader, http: member.http_url.clone(), location }
    }

    /// Converts a command's error reply. A script can return any text after it has written, so the
    /// result is never a status that invites a retry.
    pub(crate) fn from_reply(text: &[u8]) -> Self {
        let (status, code) = match text.split(|byte| *byte == b' ').next() {
            Some(b"WRONGTYPE") => (StatusCode::CONFLICT, "wrong_type"),
            Some(b"NOAUTH") => (StatusCode::UNAUTHORIZED, "unauthorized"),
            Some(b"NOPERM") => (StatusCode::FORBIDDEN, "forbidden"),
            Some(b"OOM") => (StatusCode::INSUFFICIENT_STORAGE, "out_of_memory"),
            _ if is_overdue_refusal(&Reply::Error(text.to_vec().into())) => {
                (StatusCode::SERVICE_UNAVAILABLE, "busy")
            }
            _ => (StatusCode::BAD_REQUEST, "command_failed"),
        };
        Self::Command(status, code, String::from_utf8_lossy(text).into_owned())
    }

    /// Converts the error with which this node has refused to run a command.
    pub(crate) fn from_refusal(text: &[u8]) -> Self {
        let code = match text.split(|byte| *byte == b' ').next() {
            Some(b"BUSY") => "busy",
            Some(b"LOADING") => "loading",
            // Only a shard conflict gets here: a missing leader arrives as a store error.
            Some(b"CLUSTERDOWN") => "shard_conflict",
            _ => return Self::from_reply(text),
        };
        let message = String::from_utf8_lossy(text).into_owned();
        Self::Command(StatusCode::SERVICE_UNAVAILABLE, code, message)
    }

    /// Returns the status, the code, and the sentence.
    pub(crate) fn describe(&self) -> (StatusCode, &'static str, Cow<'static, str>) {
        use StatusCode as S;
        match self {
            Self::Invalid(code, message) => (S::BAD_REQUEST, code, message.clone().into()),
            Self::NotFound(_) => (S::NOT_FOUND, "not_found", "the key does not exist".into()),
            Self::UnknownRoute => {
                (S::NOT_FOUND, "unknown_route", "unknown route; GET / lists the routes".into())
            }
            Self::Method => (S::METHOD_NOT_ALLOWED, "method_not_allowed", METHOD.into()),
            Self::Rejected(status, reason) => {
                let (code, message) = describe_rejected(*status, reason);
                (*status, code, message)
            }
            Self::SlowHead => {
                (S::REQUEST_TIMEOUT, "timeout", "the request headers did not arrive in time".into())
            }
            Self::SlowBody => {
                (S::REQUEST_TIMEOUT, "timeout", "the body did not arrive in time".into())
            }
            Self::WrongType => (S::CONFLICT, "wrong_type", WRONG_TYPE.into()),
            Self::OutOfMemory => (S::INSUFFICIENT_STORAGE, "out_of_memory", OUT_OF_MEMORY.into()),
            Self::KeyReused => {
                (S::UNPROCESSABLE_ENTITY, "idempotency_key_reused", KEY_REUSED.into())
            }
            Self::ReplyGone => (S::GONE, "reply_gone", REPLY_GONE.into()),
            Self::NotLeader { leader, .. } => describe_redirect(*leader, None),
            Self::WrongShard { shard, leader, .. } => describe_redirect(*leader, Some(*shard)),
            Self::Precondition(_) => (S::PRECONDITION_FAILED, "precondition_failed", UNMET.into()),
            Self::KeyTooLong => {
                (S::URI_TOO_LONG, "key_too_long", "the key is longer than 65536 bytes".into())
            }
            Self::TooLarge(limit) => {
                let message =
                    format!("the body or value exceeds {limit} bytes (--max-value-bytes)");
                Self::OverLimit(message).describe()
            }
            Self::MediaType => Self::Unsupported(MEDIA_TYPE).describe(),
            Self::Unsupported(reason) => {
                (S::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", (*reason).into())
            }
            Self::OverLimit(message) => (S::PAYLOAD_TOO_LARGE, "too_large", message.clone().into()),
            Self::Command(status, code, text) => (*status, code, text.clone().into()),
            Self::Misdirected => (S::MISDIRECTED_REQUEST, "misdirected", MISDIRECTED.into()),
            Self::Unauthorized => (S::UNAUTHORIZED, "unauthorized", UNAUTHORIZED.into()),
            Self::Forbidden(reason) => (S::FORBIDDEN, "forbidden", reason.clone().into()),
            Self::TooManyAttempts => (S::TOO_MANY_REQUESTS, "too_many_attempts", ATTEMPTS.into()),
            Self::CrossSite => (S::FORBIDDEN, "forbidden", CROSS_SITE.into()),
            Self::ForeignPage => (S::FORBIDDEN, "forbidden", FOREIGN_PAGE.into()),
            Self::Refused(reason) => (S::CONFLICT, "refused", reason.clone().into()),
            Self::ChangeInProgress(reason) => {
                (S::SERVICE_UNAVAILABLE, "change_in_progress", reason.clone().into())
            }
            Self::RevisionGone(reason) => (S::GONE, "revision_gone", reason.clone().into()),
            Self::Store(error) => describe_store(error, error.to_string()),
            Self::Unconfirmed { error, .. } => {
                describe_store(error, format!("{error}; {UNCONFIRMED}"))
            }
            Self::Busy(message) => (S::SERVICE_UNAVAILABLE, "overloaded", (*message).into()),
            Self::Stalled => {
                (S::SERVICE_UNAVAILABLE, "stalled", "the node did not answer in time".into())
            }
            Self::Internal(message) => (S::INTERNAL_SERVER_ERROR, "internal", (*message).into()),
        }
    }
}

fn describe_redirect(
    node: NodeId,
    shard: Option<u16>,
) -> (StatusCode, &'static str, Cow<'static, str>) {
    let (code, message) = match shard {
        Some(shard) => ("wrong_shard", format!("shard {shard} has the data; retry at node {node}")),
        None => ("not_leader", format!("node {node} is the leader; retry there")),
    };
    (StatusCode::CONFLICT, code, message.into())
}

/// Returns the error code and message for a request that hyper has rejected.
fn describe_rejected(status: StatusCode, reason: &str) -> (&'static str, Cow<'static, str>) {
    match status {
        StatusCode::URI_TOO_LONG => {
            ("uri_too_long", "the request target is longer than 65534 bytes".into())
        }
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => {
            ("head_too_large", "the request head exceeds 256 KiB or 100 headers".into())
        }
        StatusCode::NOT_IMPLEMENTED => ("unsupported_transfer_encoding", reason.to_owned().into()),
        _ => ("malformed_request", format!("not an HTTP/1 request: {reason}").into()),
    }
}

/// The JSON body of an error: its code, message and details.
struct Body<'a> {
    code: &'a str,
    message: &'a str,
    failure: &'a Failure,
}

impl Serialize for Body<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("error", self.code)?;
        map.serialize_entry("message", self.message)?;
        match self.failure {
            Failure::NotFound(key) => response::bytes_entry(&mut map, ["key", "key_base64"], key)?,
            Failure::NotLeader { leader, http, .. } => {
                map.serialize_entry("leader", &Leader { id: leader.as_str(), http })?;
            }
            Failure::WrongShard { shard, leader, http, .. } => {
                map.serialize_entry("shard", shard)?;
                map.serialize_entry("leader", &Leader { id: leader.as_str(), http })?;
            }
            Failure::Precondition(version) => map.serialize_entry("version", version)?,
            Failure::Unconfirmed { token_file: Some(path), .. } => {
                map.serialize_entry("token_file", path)?;
            }
            _ => {}
        }
        map.end()
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (_, code, message) = self.describe();
        Body { code, message: &message, failure: self }.serialize(serializer)
    }
}

/// The leader to retry at.
#[derive(Serialize)]
struct Leader<'a> {
    id: &'a str,
    http: &'a str,
}

fn describe_store(error: &Error, message: String) -> (StatusCode, &'static str, Cow<'static, str>) {
    use StatusCode as S;
    let (status, code) = match error {
        // Redirects are handled earlier, so this leader's address is unknown.
        Error::NoLeader | Error::NotLeader { .. } => (S::SERVICE_UNAVAILABLE, "no_leader"),
        Error::Unknown => (S::GATEWAY_TIMEOUT, "unknown_outcome"),
        Error::Unavailable(Unavailable::Loading) => (S::SERVICE_UNAVAILABLE, "loading"),
        Error::Unavailable(Unavailable::Stopping) => (S::SERVICE_UNAVAILABLE, "stopping"),
        Error::Unavailable(Unavailable::Busy) => (S::SERVICE_UNAVAILABLE, "busy"),
        Error::Unavailable(Unavailable::Overloaded) => (S::SERVICE_UNAVAILABLE, "overloaded"),
        Error::Unavailable(Unavailable::NoSpace) => (S::INSUFFICIENT_STORAGE, "no_space"),
        Error::Unavailable(Unavailable::TooLarge) => (S::PAYLOAD_TOO_LARGE, "too_large"),
    };
    (status, code, message.into())
}

impl Failure {
    /// Returns whether the same request may succeed shortly.
    pub(crate) fn is_temporary(&self) -> bool {
        self.describe().0 == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Returns the status and the JSON body.
    pub(crate) fn text(&self) -> (StatusCode, Vec<u8>) {
        let (status, code, message) = self.describe();
        let text = serde_json::to_vec(&Body { code, message: &message, failure: self });
        (status, text.unwrap_or_default())
    }

    /// Encodes a complete HTTP response that closes the connection, for use outside hyper. The
    /// response to a HEAD request has the length but no body.
    pub(crate) fn closing_response(self, is_head: bool) -> Vec<u8> {
        let (status, text) = self.text();
        let mut response = self.into_response();
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response::add_common_headers(response.headers_mut());
        // Prints the number and the reason.
        let mut bytes = format!("HTTP/1.1 {status}\r\n").into_bytes();
        for (name, value) in response.headers() {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        bytes.extend(format!("content-length: {}\r\n\r\n", text.len()).into_bytes());
        if !is_head {
            bytes.extend(text);
        }
        bytes
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let (status, text) = self.text();
        if let Self::Internal(message) = &self {
            error!(message, "HTTP request failed with an internal error");
        }
        let mut response = response::json(status, text);
        let headers = response.headers_mut();
        if status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(r#"Basic realm="raftkv", charset="UTF-8""#);
            headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        // An unread body must not be taken for the next request, and a client without a login must
        // not keep its connection.
        if matches!(
            self,
            Self::SlowBody | Self::TooLarge(_) | Self::Unauthorized | Self::TooManyAttempts
        ) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if let Self::NotLeader { location, .. } | Self::WrongShard { location, .. } = &self
            && let Ok(location) = HeaderValue::from_bytes(location.as_bytes())
        {
            headers.insert(header::LOCATION, location);
        }
        response
    }
}
