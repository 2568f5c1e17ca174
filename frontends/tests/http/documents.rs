//! JSON documents under `/kv`.

use raftkv_frontends::http::Options;

use crate::common::{assert_response, upgraded};
use crate::http_support::request;

const RAW: &[&str] = &["Accept: application/octet-stream"];

#[tokio::test]
async fn document_returns_with_its_order_and_digits() {
    let server = upgraded(Options::default()).await;
    for text in [r#"{"z":18446744073709551615,"a":[1.0,-0.1,"é\n"]}"#, "null", r#""text""#] {
        let put = server.put("/kv/d", &[], &format!(r#"{{"document": {text} }}"#)).await;
        assert_response(&put, "200", r#"{"key":"d","version":"#);
        assert_response(
            &server.get("/kv/d", &[]).await,
            "200",
            &format!(r#","document":{text}}}"#),
        );
        assert!(server.get("/kv/d", RAW).await.ends_with(&format!("\r\n\r\n{text}")));
    }
    let _commands = server.kv.serve_commands();
    let command = request("POST", "/command", &[], r#"["JSON.TYPE","d","."]"#);
    assert_response(&server.ask(command).await, "200", "string");
    assert_response(&server.get("/kv", &[]).await, "200", r#"[{"key":"d","version":4}]"#);
    let get = request("POST", "/txn", &[], r#"{"success":[{"op":"get","key":"d"}]}"#);
    assert_response(&server.ask(get).await, "200", r#""type":"ReJSON-RL","version":4}"#);
}

#[tokio::test]
async fn path_edits_one_place_and_keeps_the_ttl() {
    let server = upgraded(Options::default()).await;
    server.put("/kv/d", &[], r#"{"document":{"a":1,"b":[2]},"ttl_ms":5000}"#).await;
    let put = server.put("/kv/d?path=$.a", &[r#"If-Match: "2""#], r#"{"document":{}}"#).await;
    assert_response(&put, "200", r#"etag: "3""#);
    let whole = r#"{"key":"d","version":3,"ttl_ms":5000,"document":{"a":{},"b":[2]}}"#;
    assert_response(&server.get("/kv/d", &[]).await, "200", whole);
    assert_response(&server.get("/kv/d?path=$.*", &[]).await, "200", r#""document":[{},[2]]}"#);
    assert_response(&server.get("/kv/d?path=b", &[]).await, "200", r#""document":[2]}"#);
    assert_response(&server.get("/kv/d", &[r#"If-None-Match: "3""#]).await, "304", "");
    server.put("/kv/d", &[], r#"{"document":1}"#).await;
    assert_response(&server.get("/kv/d", &[]).await, "200", r#""version":4,"document":1}"#);
}

#[tokio::test]
async fn refused_request_changes_nothing() {
    let server = upgraded(Options::default()).await;
    server.put("/kv/d", &[], r#"{"document":{"a":1}}"#).await;
    server.put("/kv/s", &[], r#"{"value":"{}"}"#).await;
    let deep = format!(r#"{{"document":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let (new, stale) = (r#"{"document":2}"#, &[r#"If-Match: "1""#][..]);
    for (target, headers, body, status, part) in [
        ("/kv/d", stale, new, "412", r#""version":2"#),
        ("/kv/d", &["If-None-Match: *"], new, "412", r#""version":2"#),
        ("/kv/d", &[], &deep, "400", "128"),
        ("/kv/d", &[], r#"{"document":1e999}"#, "400", "range"),
        ("/kv/d", &[], r#"{"document":2,"value":"x"}"#, "400", "unknown field `value`"),
        ("/kv/d", &[], r#"{"document":{"a":}}"#, "400", "expected value"),
        ("/kv/d?path=", &[], new, "400", "invalid_query"),
        ("/kv/d?path=$[", &[], new, "400", "command_failed"),
        ("/kv/d?path=$.a", &[], r#"{"value":"x"}"#, "400", "invalid_query"),
        ("/kv/d?path=$.a", &[], r#"{"document":2,"ttl_ms":1}"#, "400", "invalid_query"),
        ("/kv/d?path=$.x.y", &[], new, "404", "not_found"),
        ("/kv/none?path=$.a", &[], new, "404", "not_found"),
        ("/kv/s", &[], new, "409", "wrong_type"),
    ] {
        assert_response(&server.put(target, headers, body).await, status, part);
    }
    assert_response(&server.get("/kv/d", &[]).await, "200", r#""version":2,"document":{"a":1}}"#);
    assert_response(&server.get("/kv/s", &[]).await, "200", r#""value":"{}","version":3}"#);
    assert_response(&server.get("/kv/s?path=$", &[]).await, "409", "wrong_type");
    assert_response(&server.get("/kv/none?path=$", &[]).await, "404", "not_found");
}

#[tokio::test]
async fn repeat_with_an_idempotency_key_is_applied_once() {
    let server = upgraded(Options::default()).await;
    for _ in 0..2 {
        let headers = ["Idempotency-Key: k", "If-None-Match: *"];
        let put = server.put("/kv/d", &headers, r#"{"document":[]}"#).await;
        assert_response(&put, "200", r#""version":2}"#);
    }
}
