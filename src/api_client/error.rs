//! Errors of a call to the HTTP API, and what they imply for a retry.

use anyhow::anyhow;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::Value;

/// A failed call. Text from the server is already [`printable`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error(
        "cannot connect to {node}: {cause:#}; check that the node is running, or use the HTTP \
         address of another one"
    )]
    Connect { node: String, cause: anyhow::Error },
    /// One side has refused the other's certificate, or does not use TLS. Nothing was done.
    #[error("TLS with {node} failed: {cause}")]
    Tls { node: String, cause: String },
    /// The request may have arrived.
    #[error(
        "no valid answer from {node} ({cause:#}); check that this is a node's HTTP port, or use \
         another node"
    )]
    NoAnswer { node: String, cause: anyhow::Error },
    /// The node does not have the route.
    #[error(
        "{node} is too old for this command: update the binary of every node, then run 'raftkv \
         cluster upgrade'"
    )]
    TooOld { node: String },
    /// An error response of the API. `leader` is the URL in a redirect, and `token_file` the path
    /// of a node token that the request lacks.
    #[error("{message}")]
    Response {
        status: StatusCode,
        code: String,
        message: String,
        leader: Option<String>,
        token_file: Option<String>,
    },
}

/// The error codes of the API on which a client acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    Busy,
    ChangeInProgress,
    Forbidden,
    Loading,
    NoLeader,
    ShardRequired,
    Stopping,
    TlsRequired,
    TooManyAttempts,
    Unauthorized,
    UnknownOutcome,
    UnknownRoute,
}

impl ErrorCode {
    pub(crate) fn parse(code: &str) -> Option<Self> {
        serde_json::from_value(Value::from(code)).ok()
    }
}

#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    message: Option<String>,
    leader: Option<RedirectTarget>,
    token_file: Option<String>,
}

#[derive(Deserialize)]
struct RedirectTarget {
    http: Option<String>,
}

impl Error {
    pub(crate) fn from_response(node: String, status: StatusCode, body: &Value) -> Self {
        match ErrorBody::deserialize(body) {
            Ok(body) if ErrorCode::parse(&body.error) == Some(ErrorCode::UnknownRoute) => {
                Self::TooOld { node }
            }
            Ok(ErrorBody { error, message: Some(message), leader, token_file }) => Self::Response {
                status,
                code: printable(&error),
                message: printable(&message),
                leader: leader.and_then(|leader| leader.http).as_deref().map(printable),
                token_file: token_file.as_deref().map(printable),
            },
            _ => Self::NoAnswer { node, cause: anyhow!("status {status}") },
        }
    }

    /// Returns whether a node has answered with this error code.
    pub fn has_code(&self, code: ErrorCode) -> bool {
        ErrorCode::parse(self.code()) == Some(code)
    }

    /// Returns whether a node has refused the request, so that a retry would fail too.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::NoAnswer { .. } => false,
            Self::TooOld { .. } | Self::Tls { .. } => true,
            Self::Response { status: StatusCode::TOO_MANY_REQUESTS, .. } => false,
            Self::Response { status, leader, .. } => status.is_client_error() && leader.is_none(),
        }
    }

    /// Returns whether the call failed because of its credentials or certificates.
    pub fn is_about_access(&self) -> bool {
        let codes = [ErrorCode::Unauthorized, ErrorCode::Forbidden, ErrorCode::TooManyAttempts];
        matches!(self, Self::Tls { .. }) || codes.into_iter().any(|code| self.has_code(code))
    }

    /// Returns whether the request may have taken effect.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Tls { .. } | Self::TooOld { .. } => false,
            Self::NoAnswer { .. } => true,
            Self::Response { status, .. } => matches!(status.as_u16(), 500 | 502 | 504),
        }
    }

    /// Returns a stable name for the kind of error.
    pub fn code(&self) -> &str {
        match self {
            Self::Connect { .. } => "unreachable",
            Self::Tls { .. } => "tls_failed",
            Self::NoAnswer { .. } => "no_answer",
            Self::TooOld { .. } => "upgrade_required",
            Self::Response { code, .. } => code,
        }
    }
}

/// Escapes control characters, so that a server's text cannot forge lines or drive a terminal.
pub fn printable(text: &str) -> String {
    let escape = |character: char| match character {
        '\'' | '"' | '\\' => character.to_string(),
        _ => character.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}
