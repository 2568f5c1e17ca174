//! The console's static files, and the redirect that sends a browser to them.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::site::API;
use crate::http::message::error::Failure;
use crate::http::message::{body, response};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($($name:literal: $media_type:expr,)*) => {
        &[$(($name, $media_type, include_str!(concat!("page/", $name))),)*]
    };
}

/// Each file's name, media type and content.
const FILES: &[(&str, &str, &str)] = files![
    "index.html": HTML,
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "activity.js": SCRIPT,
    "api.js": SCRIPT,
    "bytes.js": SCRIPT,
    "diagram/code.json": "application/json",
    "diagram/course.js": SCRIPT,
    "diagram/course.json": "application/json",
    "diagram/diagram.css": "text/css; charset=utf-8",
    "diagram/diagram.js": SCRIPT,
    "diagram/lesson.js": SCRIPT,
    "diagram/player.js": SCRIPT,
    "diagram/replay.js": SCRIPT,
    "diagram/traffic.js": SCRIPT,
    "diagram/without-rule.json": "application/json",
    "dom.js": SCRIPT,
    "errors.js": SCRIPT,
    "events.js": SCRIPT,
    "fields.js": SCRIPT,
    "main.js": SCRIPT,
    "nodes.js": SCRIPT,
    "playground.js": SCRIPT,
    "raft.js": SCRIPT,
    "resp.js": SCRIPT,
    "shards.js": SCRIPT,
    "cluster/chart.js": SCRIPT,
    "cluster/resources.js": SCRIPT,
    "cluster/shards.js": SCRIPT,
    "cluster/verdict.js": SCRIPT,
    "cluster/view.js": SCRIPT,
    "keys/collection.js": SCRIPT,
    "keys/create.js": SCRIPT,
    "keys/document.js": SCRIPT,
    "keys/edit.js": SCRIPT,
    "keys/editors.js": SCRIPT,
    "keys/elsewhere.js": SCRIPT,
    "keys/groups.js": SCRIPT,
    "keys/json.js": SCRIPT,
    "keys/link.js": SCRIPT,
    "keys/pager.js": SCRIPT,
    "keys/panel.js": SCRIPT,
    "keys/string.js": SCRIPT,
    "keys/tree.js": SCRIPT,
    "keys/ttl.js": SCRIPT,
    "keys/types.js": SCRIPT,
    "keys/view.js": SCRIPT,
    "prompt/docs.js": SCRIPT,
    "prompt/line.js": SCRIPT,
    "prompt/view.js": SCRIPT,
];

/// `/ui/mode.json`: what the page needs to know before a login.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Mode {
    /// The nodes that the playground controls. Empty if a node serves the page.
    pub(crate) playground_nodes: Vec<String>,
    /// The address of the playground, on a node that `raftkv dev` has started.
    pub(crate) playground_url: Option<String>,
}

/// Returns whether a request is for a static file, or a browser's for `/`.
pub(crate) fn is_page(head: &Parts) -> bool {
    match head.uri.path() {
        "/" => matches!(head.method, Method::GET | Method::HEAD) && wants_html(head),
        "/ui" => true,
        path => path.starts_with("/ui/") && !path.starts_with(API),
    }
}

fn wants_html(head: &Parts) -> bool {
    let accepted = head.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    // Java's HttpURLConnection sends the second prefix by default, and must keep getting JSON.
    accepted
        .is_some_and(|it| it.starts_with("text/html") && !it.starts_with("text/html, image/gif"))
}

/// Answers a request for which [`is_page`] holds.
pub(crate) fn respond(head: &Parts, mode: &Mode) -> Result<Response, Failure> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        let allowed = [(header::ALLOW, HeaderValue::from_static("GET,HEAD"))];
        return Ok((allowed, Failure::Method).into_response());
    }
    let name = match head.uri.path() {
        "/" => return Ok((StatusCode::FOUND, [(header::LOCATION, "/ui")]).into_response()),
        "/ui" | "/ui/" => "index.html",
        "/ui/mode.json" => return Ok(response::json(StatusCode::OK, body::text(mode)?)),
        "/ui/playground.js" if mode.playground_nodes.is_empty() => "",
        path => path.trim_start_matches("/ui/"),
    };
    let (_, media_type, content) =
        FILES.iter().find(|file| file.0 == name).ok_or(Failure::UnknownRoute)?;
    Ok(response::with_type(StatusCode::OK, Body::from(*content), media_type))
}
