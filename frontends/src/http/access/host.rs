//! The check of the Host header, which protects against DNS rebinding.

use std::net::IpAddr;

use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{StatusCode, Uri, Version, header};

use super::origin;
use crate::cluster::{Cluster, Member};
use crate::http::message::error::Failure;

/// Rejects a request without exactly one Host header (RFC 9112, section 3.2), and a browser's
/// request unless its host is an address, `localhost` or a known name. Other clients may use any.
pub(crate) fn check(request: &Parts, is_known: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let headers = &request.headers;
    let hosts = headers.get_all(header::HOST).iter().count();
    if hosts > 1 || hosts == 0 && request.version == Version::HTTP_11 {
        let reason = "exactly one Host header is required".to_owned();
        return Err(Failure::Rejected(StatusCode::BAD_REQUEST, reason));
    }
    if !origin::may_be_browser(headers) {
        return Ok(());
    }
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse().ok());
    let is_ours = host.is_some_and(|host: Authority| {
        let name = host.host().trim_start_matches('[').trim_end_matches(']');
        name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost") || is_known(name)
    });
    if is_ours { Ok(()) } else { Err(Failure::Misdirected) }
}

/// Returns whether a member advertises this host name to clients.
pub(crate) fn names_a_member(name: &str, cluster: &Cluster) -> bool {
    let is_name = |other: &str| other.eq_ignore_ascii_case(name);
    let is_member = |member: &Member| {
        let url = member.http_url.parse::<Uri>().ok();
        is_name(&member.resp_host) || url.is_some_and(|url| url.host().is_some_and(is_name))
    };
    cluster.members.iter().any(is_member)
}
