//! Finds the route of a request, and the command or the channels in its URL.

use axum::http::{StatusCode, Uri};
use bytes::Bytes;

use super::commands::CommandSource;
use crate::http::message::error::Failure;
use crate::http::message::params;

const PREFIX: &str = "/upstash";
/// The routes, as OpenAPI names them.
pub(in crate::http) const PATHS: [&str; 6] = [
    PREFIX,
    "/upstash/pipeline",
    "/upstash/multi-exec",
    "/upstash/subscribe/{channel}",
    "/upstash/psubscribe/{pattern}",
    "/upstash/{command}",
];
const TOKEN_IN_URL: &str = "WRONGPASS _token is not accepted, because URLs are logged; send the \
                            header 'Authorization: Bearer TOKEN'";

/// Returns whether a path belongs to these routes.
pub(in crate::http) fn serves(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The route that a URL names.
pub(super) enum UrlTarget {
    Commands(CommandSource),
    Subscription {
        /// `subscribe` or `psubscribe`.
        verb: &'static str,
        names: Vec<Bytes>,
    },
}

impl UrlTarget {
    pub(super) fn of(uri: &Uri) -> Result<Self, Failure> {
        let options = options(uri)?;
        // A base URL that ends with a slash makes some clients send two.
        let path = uri.path()[PREFIX.len()..].trim_start_matches('/');
        let words = path.split_terminator('/').map(|segment| decode(segment, "path"));
        let mut words = words.collect::<Result<Vec<_>, _>>()?;
        let name = words.first().map(|name| name.to_ascii_lowercase());
        let target = match (name.as_deref(), words.len()) {
            (None, _) => Self::Commands(CommandSource::Single),
            (Some(b"pipeline"), 1) => Self::Commands(CommandSource::Pipeline),
            (Some(b"multi-exec"), 1) => Self::Commands(CommandSource::Transaction),
            (Some(b"subscribe"), _) => Self::subscription("subscribe", &mut words),
            (Some(b"psubscribe"), _) => Self::subscription("psubscribe", &mut words),
            _ => return Ok(Self::Commands(CommandSource::Url { words, options })),
        };
        params::query(uri, [])?;
        Ok(target)
    }

    fn subscription(verb: &'static str, words: &mut Vec<Bytes>) -> Self {
        Self::Subscription { verb, names: words.split_off(1) }
    }

    /// Returns the value of the `Allow` header.
    pub(super) fn methods(&self) -> &'static str {
        match self {
            Self::Commands(CommandSource::Url { .. }) => "GET,HEAD,POST,PUT",
            Self::Commands(_) => "POST",
            Self::Subscription { .. } => "GET,POST",
        }
    }

    pub(super) fn takes_json(&self) -> bool {
        matches!(
            self,
            Self::Commands(
                CommandSource::Single | CommandSource::Pipeline | CommandSource::Transaction
            )
        )
    }
}

/// Returns the query as arguments: `?EX=10&NX` is `EX 10 NX`.
fn options(uri: &Uri) -> Result<Vec<Bytes>, Failure> {
    let mut words = Vec::new();
    for pair in uri.query().unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
        let name = words.len();
        for word in pair.splitn(2, '=') {
            words.push(decode(&word.replace('+', " "), "query")?);
        }
        if words[name].eq_ignore_ascii_case(b"_token") {
            let text = TOKEN_IN_URL.to_owned();
            return Err(Failure::Command(StatusCode::UNAUTHORIZED, "unauthorized", text));
        }
    }
    Ok(words)
}

fn decode(text: &str, part: &str) -> Result<Bytes, Failure> {
    params::decode(text.as_bytes()).ok_or_else(|| {
        let message = format!("invalid percent-encoding in the {part}; write % as %25");
        Failure::Invalid("invalid_query", message)
    })
}
