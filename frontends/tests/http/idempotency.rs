//! The `Idempotency-Key` header.

use crate::common::upgraded;
use crate::http_support::{Server, request};

const BODY: &str = r#"{"value":"v"}"#;
const KEY: &str = "idempotency-key: k";

#[tokio::test]
async fn a_repeat_gets_the_first_response_and_writes_nothing() {
    let server = upgraded(Default::default()).await;
    let txn = r#"{"success":[{"op":"get","key":"a"},{"op":"put","key":"a","value":"t"}]}"#;
    let requests = [
        (request("PUT", "/kv/a", &["idempotency-key: 1", "if-match: *"], BODY), "412"),
        (request("DELETE", "/kv/a", &["idempotency-key: 2"], ""), "200"),
        (request("PUT", "/kv/a", &["idempotency-key: 3", "if-none-match: *"], BODY), "200"),
        (request("POST", "/txn", &["idempotency-key: 4"], txn), "200"),
        (request("DELETE", "/kv/a", &["idempotency-key: 5"], ""), "200"),
    ];
    let mut responses = Vec::new();
    for (request, status) in &requests {
        responses.push(server.ask(request).await);
        assert_eq!(&responses[responses.len() - 1][9..12], *status);
    }
    let last = server.put("/kv/a", &[], r#"{"value":"last"}"#).await;
    for ((request, _), first) in requests.iter().zip(responses) {
        assert_eq!(server.ask(request).await, first);
    }
    assert_eq!(server.get("/kv/a", &[]).await, last);
}

#[tokio::test]
async fn any_difference_in_the_request_gets_422() {
    let server = upgraded(Default::default()).await;
    let first = server.put("/kv/a", &[KEY], BODY).await;
    for other in [
        request("PUT", "/kv/b", &[KEY], BODY),
        request("PUT", "/kv/a?db=1", &[KEY], BODY),
        request("PUT", "/kv/a", &[KEY], r#"{"value":"w"}"#),
        request("PUT", "/kv/a", &[KEY, "if-match: *"], BODY),
        request("PUT", "/kv/a", &[KEY, "if-none-match: *"], BODY),
        request("PUT", "/kv/a", &[KEY, "content-type: application/octet-stream"], BODY),
        request("DELETE", "/kv/a", &[KEY], ""),
        request("POST", "/txn", &[KEY], r#"{"success":[{"op":"delete","key":"a"}]}"#),
    ] {
        let response = server.ask(other).await;
        assert!(response.contains(" 422 ") && response.contains("idempotency_key_reused"));
    }
    // Neither quotes nor an implied content type make another request, and reads ignore the key.
    assert_eq!(
        server.ask(request("PUT", "/kv/a", &[r#"idempotency-key: "k""#], BODY)).await,
        first
    );
    assert_eq!(server.get("/kv/a", &[KEY]).await, first);
    assert!(server.ask(request("POST", "/txn", &[KEY], "{}")).await.contains("succeeded"));
}

#[tokio::test]
async fn a_keyed_write_decides_any_condition_as_an_unkeyed_one_does() {
    // The key `a` has version 2, and `b` is missing.
    let tags = ["", "*", r#""2""#, r#"W/"2""#, r#""9""#, r#""9", "2", "1""#, r#""8", "9""#];
    for (if_match, if_none_match) in tags.iter().flat_map(|one| tags.map(|other| (one, other))) {
        let conditions =
            [format!("if-match: {if_match}"), format!("if-none-match: {if_none_match}")];
        let mut statuses = Vec::new();
        for header in ["x-other", "idempotency-key"] {
            let server = upgraded(Default::default()).await;
            server.put("/kv/a", &[], BODY).await;
            for (method, key, body) in [("DELETE", "a", ""), ("PUT", "b", BODY)] {
                let id = format!("{header}: {key}");
                let given = conditions.iter().filter(|line| !line.ends_with(' '));
                let headers: Vec<&str> = given.chain([&id]).map(String::as_str).collect();
                let response = server.ask(request(method, &format!("/kv/{key}"), &headers, body));
                statuses.push(response.await[9..12].to_owned());
            }
        }
        assert_eq!(statuses[..2], statuses[2..], "{conditions:?}");
    }
}

#[tokio::test]
async fn a_malformed_key_is_refused() {
    let server = Server::start().await;
    server.kv.upgrade().await;
    let [longest, too_long] = [255, 256].map(|n| format!("idempotency-key: {}", "k".repeat(n)));
    for headers in
        [&["idempotency-key:"][..], &[r#"idempotency-key: """#], &[KEY, KEY], &[&too_long]]
    {
        let response = server.put("/kv/a", headers, BODY).await;
        assert!(response.contains("invalid_idempotency_key"), "{headers:?}");
    }
    assert!(server.put("/kv/a", &[&longest, "if-none-match: *"], BODY).await.contains(" 200 "));
}
