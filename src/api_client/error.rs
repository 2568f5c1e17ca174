//! Errors of a call to the HTTP API, and what they imply for a retry.

use anyhow::anyhow;
use hyper::StatusCode;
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

impl Error {
    pub(crate) fn from_response(node: String, status: StatusCode, body: &Value) -> Self {
        let text = |field: &Value| field.as_str().map(printable);
        match (text(&body["error"]), text(&body["message"])) {
            (Some(code), _) if code == "unknown_route" => Self::TooOld { node },
            (Some(code), Some(message)) => {
                let (leader, token_file) =
                    (text(&body["leader"]["http"]), text(&body["token_file"]));
                Self::Response { status, code, message, leader, token_file }
            }
            _ => Self::NoAnswer { node, cause: anyhow!("status {status}") },
        }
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
        matches!(self.code(), "unauthorized" | "forbidden" | "too_many_attempts" | "tls_failed")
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
