//! The entries and errors of a response: `{"result":…}`, or `{"error":…}` with Redis' text.

use std::io;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;
use serde::Serialize;

use super::entries::Entries;
use super::json::{Encoding, Json};
use crate::backend::command_request::CommandOutcome;
use crate::http::app::App;
use crate::http::handlers::command::results::Dialect;
use crate::http::message::error::Failure;
use crate::resp::errors;

const BAD_TOKEN: &str = "WRONGPASS the token is missing or wrong; send the header 'Authorization: \
                         Bearer USER:PASSWORD'";

/// The state of one response.
pub(super) struct Upstash {
    pub(super) app: Arc<App>,
    pub(super) encoding: Encoding,
    pub(super) entries: Entries,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Entry<'a, T> {
    Result(T),
    Error(&'a str),
}

impl Dialect for Upstash {
    const IS_STANDALONE: bool = true;
    const WANTS_RESP2: bool = true;
    // A null result would pass for an empty list or a missing key.
    const OMITTED: &[u8] =
        br#"{"error":"ERR the command has run, but its reply is too large for this response"}"#;
    const NOT_RUN: &[u8] =
        br#"{"error":"TRYAGAIN The request ended before this command ran, nothing was done"}"#;

    fn arrange(&mut self, outcomes: Vec<CommandOutcome>) -> Vec<CommandOutcome> {
        self.entries.arrange(outcomes)
    }

    fn plain_bytes(&self, bytes: usize) -> usize {
        if matches!(self.encoding, Encoding::Base64) { bytes / 4 * 3 } else { bytes }
    }

    fn write_reply(&self, reply: &Reply, output: impl io::Write) -> serde_json::Result<()> {
        match reply.in_protocol(false) {
            Reply::Error(text) => {
                serde_json::to_writer(output, &Entry::<()>::Error(&String::from_utf8_lossy(text)))
            }
            // Clients do not decode this one result. Anywhere else they would garble it.
            Reply::Ok => serde_json::to_writer(output, &Entry::Result("OK")),
            _ => serde_json::to_writer(output, &Entry::Result(Json(reply, self.encoding))),
        }
    }

    fn error_entry(&self, failure: &Failure) -> Vec<u8> {
        encode_error(&self.app, failure)
    }
}

/// Returns the response for a request that has failed as a whole.
pub(in crate::http) fn refuse(app: &App, failure: Failure) -> Response {
    use StatusCode as S;
    let failure = match failure {
        // The leader has changed during the request.
        Failure::NotLeader { .. } => Failure::Store(Error::NoLeader),
        Failure::Command(S::CONFLICT | S::FORBIDDEN | S::INSUFFICIENT_STORAGE, code, text) => {
            Failure::Command(S::BAD_REQUEST, code, text)
        }
        failure => failure,
    };
    let text = encode_error(app, &failure);
    failure.into_response().map(|_| text.into())
}

fn encode_error(app: &App, failure: &Failure) -> Vec<u8> {
    let store_text = |error| match errors::reply(error, &app.backend.cluster(), 0) {
        Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        _ => error.to_string(),
    };
    let (status, _, message) = failure.describe();
    let text = match failure {
        Failure::Command(..) => message.into_owned(),
        Failure::Store(error) => store_text(error),
        Failure::NotLeader { .. } => store_text(&Error::NoLeader),
        Failure::Unauthorized => BAD_TOKEN.to_owned(),
        Failure::Forbidden(_) => format!("NOPERM {message}"),
        Failure::OutOfMemory => format!("OOM {message}"),
        _ if status == StatusCode::SERVICE_UNAVAILABLE => format!("TRYAGAIN {message}"),
        _ => format!("ERR {message}"),
    };
    serde_json::to_vec(&Entry::<()>::Error(&text)).unwrap_or_default()
}
