//! Response building blocks: content types, common headers, and binary data in JSON.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use base64::display::Base64Display;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use hyper::body::Frame;
use raftkv_support::contain;
use serde::ser::SerializeMap;
use serde_json::json;

/// Standard base64; the padding at the end may be missing when read.
pub(crate) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Returns a short response with a JSON body, outside the budget.
pub(crate) fn json(status: StatusCode, text: impl Into<Bytes>) -> Response {
    with_type(status, Body::from(text.into()), "application/json")
}

/// Returns a JSON error with the standard `error` and `message` fields.
pub(crate) fn error(status: StatusCode, code: &str, message: &str) -> Response {
    json(status, json!({ "error": code, "message": message }).to_string())
}

pub(crate) fn with_type(status: StatusCode, body: Body, form: &'static str) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(form));
    response
}

/// Returns a body that consists of the chunks that `poll` yields. An error aborts the response.
/// So does a panic, which is reported under the name `route`.
pub(crate) fn streamed<F>(route: &'static str, mut poll: F) -> Body
where
    F: FnMut(&mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> + Send + Unpin + 'static,
{
    Body::new(Streamed(move |context: &mut Context<'_>| {
        let aborted = || Poll::Ready(Some(Err(io::Error::other("the response has panicked"))));
        contain::call(route, || poll(context)).unwrap_or_else(aborted)
    }))
}

struct Streamed<F>(F);

impl<F: FnMut(&mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> + Unpin> HttpBody
    for Streamed<F>
{
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        (self.get_mut().0)(context).map_ok(Frame::data)
    }
}

/// Disables caching and content type sniffing.
pub(crate) fn add_common_headers(headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// Adds bytes as text under the first name, or as base64 under the second if they are not UTF-8.
pub(crate) fn bytes_entry<M: SerializeMap>(
    map: &mut M,
    names: [&str; 2],
    bytes: &[u8],
) -> Result<(), M::Error> {
    match simdutf8::basic::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(names[0], text),
        // Serde writes format arguments as a string, without an intermediate buffer.
        Err(_) => {
            map.serialize_entry(names[1], &format_args!("{}", Base64Display::new(bytes, &BASE64)))
        }
    }
}
