//! Protection against cross-site request forgery: finds out which page has caused a request.
//!
//! A browser tells that in `Sec-Fetch-Site`, but only to HTTPS and loopback addresses. Elsewhere
//! `Origin` and `Referer` tell it. A page can suppress both on a GET, so a browser's request
//! without them is not trusted. DNS rebinding makes a foreign page same-origin; `host` covers that.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, header};

/// The cause of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Initiator {
    /// A client that is no browser, a page of this origin, or the browser's address bar.
    Trusted,
    /// A browser that names no page: the address bar, or a page that hides its referrer.
    Unknown,
    /// A page of another origin.
    Foreign,
}

impl Initiator {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if !may_be_browser(headers) {
            return Self::Trusted;
        }
        let is_ours = match (value(headers, "sec-fetch-site"), value(headers, "origin")) {
            // A prefetch that a page has asked for can also have `none`.
            (Some(b"none"), _) => !headers.contains_key("sec-purpose"),
            // The browser's verdict also holds behind a proxy that rewrites Host.
            (Some(site), _) => site == b"same-origin",
            (None, Some(origin)) => is_same_host(origin, headers),
            (None, None) => match value(headers, "referer") {
                Some(referer) => is_same_host(referer, headers),
                // A page of another origin cannot change this header without a preflight.
                None if user_agent_starts_with(headers, b"Mozilla/") => return Self::Unknown,
                None => true,
            },
        };
        if is_ours { Self::Trusted } else { Self::Foreign }
    }

    /// Returns whether a request may be a person opening a link. Credentials in a foreign page's
    /// link would count as a failed login.
    pub(crate) fn may_follow_link(self, head: &Parts) -> bool {
        let headers = &head.headers;
        let is_navigation = match value(headers, "sec-fetch-dest") {
            Some(destination) => destination == b"document",
            None => headers.contains_key(header::UPGRADE_INSECURE_REQUESTS),
        };
        is_navigation
            && head.method == Method::GET
            && head.uri.query().is_none()
            && (self != Self::Foreign || !headers.contains_key(header::AUTHORIZATION))
    }
}

/// Returns whether a browser may have sent the request.
pub(crate) fn may_be_browser(headers: &HeaderMap) -> bool {
    may_be_plaintext_browser(headers)
        || headers.contains_key(header::ORIGIN)
        || headers.contains_key("sec-fetch-site")
}

/// A browser's GET to a plaintext host has no `Sec-Fetch-*`, but always has `Accept-Language`.
/// Node.js and Deno send that too. Node.js adds `Sec-Fetch-Mode`, which no page can.
fn may_be_plaintext_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ACCEPT_LANGUAGE)
        && !headers.contains_key("sec-fetch-mode")
        && !is_deno(headers)
}

/// A page can imitate Deno's `User-Agent` and `Accept-Language`, but not set `Accept-Encoding`.
/// Browsers offer gzip and deflate, except in a range request. They add Brotli only where they also
/// send `Sec-Fetch-Site`.
fn is_deno(headers: &HeaderMap) -> bool {
    let encodings = value(headers, "accept-encoding").unwrap_or_default();
    let offers =
        |name: &[u8]| encodings.split(|byte| *byte == b',').any(|it| it.trim_ascii() == name);
    if user_agent_starts_with(headers, b"Deno/") {
        offers(b"br") || !offers(b"gzip") && !headers.contains_key(header::RANGE)
    } else {
        // An application has set its own `User-Agent`.
        value(headers, "accept-language") == Some(b"*") && offers(b"br") && !offers(b"deflate")
    }
}

/// Returns whether a URL has the host and port that the browser has called. A page of another
/// origin cannot set `X-Forwarded-Host` without a preflight.
fn is_same_host(url: &[u8], headers: &HeaderMap) -> bool {
    let rest = url.strip_prefix(b"http://").or(url.strip_prefix(b"https://"));
    let Some(theirs) = rest.and_then(|rest| rest.split(|byte| *byte == b'/').next()) else {
        return false;
    };
    let hosts = ["host", "x-forwarded-host"].into_iter().filter_map(|name| value(headers, name));
    let mut hosts = hosts.flat_map(|list| list.split(|byte| *byte == b','));
    hosts.any(|ours| theirs.eq_ignore_ascii_case(ours.trim_ascii()))
}

fn user_agent_starts_with(headers: &HeaderMap, prefix: &[u8]) -> bool {
    value(headers, "user-agent").is_some_and(|agent| agent.starts_with(prefix))
}

fn value<'a>(headers: &'a HeaderMap, name: &'static str) -> Option<&'a [u8]> {
    headers.get(name).map(HeaderValue::as_bytes)
}
