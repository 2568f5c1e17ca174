//! Refuses the headers and bodies that change the meaning of a request, where its route would not
//! honour them. A client that sends a condition must never get an unconditional write.
//!
//! A read may have `If-None-Match`, `If-Modified-Since`, `Range` and `If-Range`. Browsers and
//! caches add them, and the complete, current response is a correct answer to each (RFC 9110).

use axum::http::Method;
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;

use super::error::Failure;

/// The reads that select their data by the query, and would answer a body with other data.
const SELECTING_READS: [&str; 4] = ["/kv", "/watch", "/backup", "/export"];
/// The bodies that clients send in place of none.
const EMPTY_BODIES: [&[u8]; 3] = [b"", b"{}", b"null"];

const USE_COMPARE: &str = "only /kv/{key} checks this header; use `compare` in POST /txn, or a \
                           conditional command such as SET with IFEQ or NX";
const USE_ETAG: &str = "keys have versions instead of modification times; send If-Match with the \
                        ETag to /kv/{key}";

/// Checks the head of a request.
pub(crate) fn check_head(head: &Parts) -> Result<(), Failure> {
    let (path, is_read) = (head.uri.path(), matches!(head.method, Method::GET | Method::HEAD));
    let is_key = path.starts_with("/kv/");
    let takes_retries =
        || is_key || ["/txn", "/command"].contains(&path) || path.starts_with("/upstash");
    for (name, value) in &head.headers {
        let (code, advice) = match name.as_str() {
            "if-match" if !is_key => ("invalid_condition", USE_COMPARE),
            "if-none-match" if !is_key && !is_read => ("invalid_condition", USE_COMPARE),
            "if-unmodified-since" => ("invalid_condition", USE_ETAG),
            "if-modified-since" if !is_read => ("invalid_condition", USE_ETAG),
            "if" => ("invalid_condition", "send If-Match with the ETag to /kv/{key}"),
            "range" | "if-range" if !is_read => {
                ("invalid_condition", "a write applies to the whole value")
            }
            "x-http-method-override" | "x-http-method" | "x-method-override"
                if value != head.method.as_str() =>
            {
                ("invalid_condition", "send the request with the method that you mean")
            }
            "idempotency-key" if !is_read && !takes_retries() => (
                "invalid_idempotency_key",
                "only /kv/{key}, /txn, /command and /upstash recognise a repeat",
            ),
            "x-idempotency-key" if !is_read => {
                ("invalid_idempotency_key", "name the header Idempotency-Key")
            }
            _ => continue,
        };
        let message = format!("this request cannot honour the header {name}: {advice}");
        return Err(Failure::Invalid(code, message));
    }
    let has_body = || head.headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0");
    if is_read && SELECTING_READS.contains(&path) && has_body() {
        return Err(no_body("put its parameters in the query"));
    }
    Ok(())
}

/// Checks the body of a request that takes none. `advice` ends the error message.
pub(crate) fn check_empty(body: &[u8], advice: &str) -> Result<(), Failure> {
    if is_empty(body) { Ok(()) } else { Err(no_body(advice)) }
}

/// Returns whether a body stands for none.
pub(crate) fn is_empty(body: &[u8]) -> bool {
    EMPTY_BODIES.contains(&body.trim_ascii())
}

fn no_body(advice: &str) -> Failure {
    Failure::Invalid("invalid_body", format!("this request takes no body; {advice}"))
}
