//! Headers and bodies that a route cannot honour are refused.

use crate::common::{assert_response, upgraded};
use crate::http_support::request;

const PUT: &str = r#"{"value":"new"}"#;
const TXN: &str = r#"{"success":[{"op":"put","key":"a","value":"new"}]}"#;
const SET: &str = r#"["SET","a","new"]"#;
const DATE: &str = "Thu, 01 Jan 2015 00:00:00 GMT";

#[tokio::test]
async fn write_with_a_header_that_its_route_cannot_honour_changes_nothing() {
    let server = upgraded(Default::default()).await;
    let before = server.put("/kv/a", &[], r#"{"value":"old"}"#).await;
    let posts = [("/txn", TXN), ("/command", SET), ("/upstash", SET), ("/upstash/del/a", "")];
    let posts = posts.map(|(path, body)| ("POST", path, body));
    let on_key = [("PUT", "/kv/a", PUT), ("DELETE", "/kv/a", "")];
    let dates = ["unmodified", "modified"].map(|it| format!("if-{it}-since: {DATE}"));
    let others = ["range: bytes=0-0", "x-http-method-override: GET", "x-idempotency-key: 1"];
    for (routes, headers) in [
        (&posts[..], &[r#"if-match: "99""#, "if-none-match: *"][..]),
        (&[&posts[..], &on_key].concat(), &[&others[..], &[&*dates[0], &*dates[1]]].concat()),
        (&[("POST", "/cluster/reset-clock", "")], &["idempotency-key: 1", "if-match: *"]),
    ] {
        for (method, path, body) in routes {
            for header in headers {
                let response = server.ask(request(method, path, &[*header], body)).await;
                assert_response(&response, "400", "cannot honour the header");
            }
        }
    }
    assert_eq!(server.get("/kv/a", &[]).await, before);
}

#[tokio::test]
async fn index_of_an_entry_may_be_in_any_json_notation() {
    let server = upgraded(Default::default()).await;
    let skip = async |body| server.ask(request("POST", "/cluster/skip-entry", &[], body)).await;
    assert_eq!(skip(r#"{"index":12.0}"#).await, skip(r#"{"index":12}"#).await);
    assert_response(&skip(r#"{"index":12.5}"#).await, "400", "whole number");
}

#[tokio::test]
async fn reads_accept_the_headers_of_browsers_and_caches() {
    let server = upgraded(Default::default()).await;
    server.put("/kv/a", &[], PUT).await;
    let since = format!("if-modified-since: {DATE}");
    let headers = [r#"if-none-match: "99""#, &since, "range: bytes=0-", "idempotency-key: 1"];
    for path in ["/kv/a", "/kv", "/livez"] {
        assert_response(&server.get(path, &headers).await, "200", "");
    }
}

#[tokio::test]
async fn body_of_a_request_that_takes_none_is_refused() {
    let server = upgraded(Default::default()).await;
    server.put("/kv/a", &[], PUT).await;
    for (method, path, body) in [
        ("DELETE", "/kv/a", r#"{"version":99}"#),
        ("GET", "/kv", r#"{"prefix":"b"}"#),
        ("POST", "/cluster/reset-clock", r#"{"dry_run":true}"#),
    ] {
        assert_response(&server.ask(request(method, path, &[], body)).await, "400", "no body");
    }
    assert_response(&server.ask(request("DELETE", "/kv/a", &[], "{}")).await, "200", "true");
}
