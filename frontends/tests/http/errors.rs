//! HTTP error tests: the status, code, message and headers of each failure.

use raftkv_frontends::http::Options;
use raftkv_frontends::{Error, Role, Unavailable};

use crate::common::{assert_response, error, sent};
use crate::http_support::{Server, json, node, request};

/// Returns the response for a temporary failure.
fn retry(code: &str, message: &str) -> String {
    error("503 Service Unavailable", &["retry-after: 1"], code, message)
}

#[tokio::test]
async fn follower_redirects_the_same_request_to_the_leader() {
    let server = Server::start().await;
    server.kv.change(|cluster| (cluster.role, cluster.leader) = (Role::Follower, Some(node("B"))));
    server.kv.answer(Err(Error::NotLeader { leader: node("B") }));
    let body = r#"{"error":"not_leader","message":"node B is the leader; retry there","leader":{"id":"B","http":"http://127.0.0.1:8002"}}"#;
    for (method, target) in [
        ("GET", "/kv/a%2Fb%00"),
        ("DELETE", "/kv/a"),
        ("GET", "/kv?prefix=a%20b&after=&limit=3"),
        ("GET", "/kv//x.invalid/"),
    ] {
        let location = format!("location: http://127.0.0.1:8002{target}");
        let reply = server.ask(request(method, target, &[], "")).await;
        assert_eq!(reply, json("409 Conflict", &[&location], body), "{method} {target}");
    }
    let reply = server.put("/kv/a", &[], r#"{"value":"v"}"#).await;
    let location = "location: http://127.0.0.1:8002/kv/a";
    assert_eq!(reply, json("409 Conflict", &[location], body));

    // A leader without a known address counts as no leader.
    server.kv.answer(Err(Error::NotLeader { leader: node("Z") }));
    let reply = server.get("/kv/a", &[]).await;
    assert!(reply.starts_with("HTTP/1.1 503") && reply.contains("no_leader"), "{reply}");
    server.stop().await;
}

#[tokio::test]
async fn each_store_error_maps_to_a_status() {
    let server = Server::start().await;
    let unavailable = Error::Unavailable;
    let unknown = "the outcome of the write is unknown";
    let no_space = "no space left on the disk for the log; the node is read-only";
    let too_large = "the request is too large for one log entry; raise --max-value-bytes on \
                     every node";
    let cases = [
        (Error::NoLeader, retry("no_leader", "no leader is known")),
        (Error::Unknown, error("504 Gateway Timeout", &[], "unknown_outcome", unknown)),
        (unavailable(Unavailable::Loading), retry("loading", "the node is loading its log")),
        (unavailable(Unavailable::Stopping), retry("stopping", "the node is stopping")),
        (
            unavailable(Unavailable::Busy),
            retry("busy", "timed out waiting behind earlier requests"),
        ),
        (
            unavailable(Unavailable::Overloaded),
            retry("overloaded", "too many writes are in flight"),
        ),
        (
            unavailable(Unavailable::NoSpace),
            error("507 Insufficient Storage", &[], "no_space", no_space),
        ),
        (
            unavailable(Unavailable::TooLarge),
            error("413 Payload Too Large", &[], "too_large", too_large),
        ),
    ];
    for (cause, expected) in cases {
        server.kv.answer(Err(cause));
        assert_eq!(server.put("/kv/a", &[], r#"{"value":"v"}"#).await, expected);
        assert_eq!(server.get("/kv/a", &[]).await, expected);
        assert_eq!(server.get("/kv", &[]).await, expected);
        assert_eq!(server.ask(request("DELETE", "/kv/a", &[], "")).await, expected);
        assert_eq!(server.get("/status", &[]).await, expected);
    }
    server.stop().await;
}

#[tokio::test]
async fn probes_need_no_leader() {
    let server = Server::start().await;
    let live = json("200 OK", &[], r#"{"status":"live"}"#);
    let ready = json("200 OK", &[], r#"{"status":"ready","leader":"A"}"#);
    assert_eq!(server.get("/livez", &[]).await, live);
    assert_eq!(server.get("/readyz?verbose", &[]).await, ready);

    server.kv.change(|cluster| cluster.leader = None);
    let no_leader = retry("no_leader", "no leader is known");
    assert_eq!(server.get("/readyz", &[]).await, no_leader);
    assert_eq!(server.get("/livez", &[]).await, live);
    assert!(server.get("/status", &[]).await.starts_with("HTTP/1.1 200"));

    server.kv.change(|cluster| cluster.loading = true);
    server.kv.answer(Err(Error::Unavailable(Unavailable::Loading)));
    let loading = retry("loading", "the node is loading its log");
    assert_eq!(server.get("/readyz", &[]).await, loading);
    assert_eq!(server.get("/livez", &[]).await, live);
    server.kv.answer(Err(Error::Unavailable(Unavailable::Stopping)));
    assert!(server.get("/livez", &[]).await.starts_with("HTTP/1.1 503"));
    server.stop().await;
}

#[tokio::test]
async fn stalled_event_loop_fails_livez() {
    let options =
        Options { probe_timeout: std::time::Duration::from_millis(5), ..Options::default() };
    let server = Server::with(options).await;
    server.kv.hold(true);
    let stalled = retry("stalled", "the node did not answer in time");
    assert_eq!(server.get("/livez", &[]).await, stalled);
    server.stop().await;
}

#[tokio::test]
async fn a_body_that_is_not_the_expected_json_is_refused() {
    let server = Server::start().await;
    let either = "give one of value (a string), value_base64 (bytes) and document (any JSON)";
    let range = "ttl_ms must be a whole number from 1 to 9007199254740991";
    let cases = [
        ("{", "invalid_json", "EOF while parsing an object at line 1 column 1"),
        ("{}", "invalid_body", either),
        ("{\"value\":null}", "invalid_body", either),
        ("{\"value\":\"a\",\"value_base64\":\"YQ==\"}", "invalid_body", either),
        (
            "{\"value\":\"a\",\"ttl\":1}",
            "invalid_json",
            &*format!(
                "unknown field `ttl`, expected one of `value`, `value_base64`, `ttl_ms` at line 1 \
                 column 18; {either}"
            ),
        ),
        (
            "{\"value\":1}",
            "invalid_json",
            &*format!(
                "value: invalid type: integer `1`, expected a string at line 1 column 10; {either}"
            ),
        ),
        (
            "{\"value\":\"a\",\"value\":\"b\"}",
            "invalid_json",
            "duplicate field `value` at line 1 column 20",
        ),
        ("{\"value\":\"a\"}x", "invalid_json", "trailing characters at line 1 column 14"),
        ("{\"value\":\"a\",\"ttl_ms\":0}", "invalid_body", range),
        ("{\"value\":\"a\",\"ttl_ms\":9007199254740992}", "invalid_body", range),
        (
            "{\"value\":\"a\",\"ttl_ms\":-1}",
            "invalid_json",
            "ttl_ms: invalid value: integer `-1`, expected u64 at line 1 column 24",
        ),
        (
            "{\"value_base64\":\"YR==\"}",
            "invalid_body",
            "value_base64: Invalid last symbol 0x52 ('R') at offset 1, decoded as 0b00010001.",
        ),
    ];
    for (body, code, message) in cases {
        let reply = server.put("/kv/a", &[], body).await;
        assert_eq!(reply, error("400 Bad Request", &[], code, message), "{body}");
    }
    // Incomplete characters are rejected, escaped or not, and deep nesting does not overflow the
    // stack.
    let nested = format!("{{\"value\":{}", "[".repeat(100_000));
    let rest =
        ["{\"value\":\"\\ud800\"}", "{\"value\":\"\\udc00\\ud800\"}", "[]", "null", "", &nested];
    for body in rest {
        let reply = server.put("/kv/a", &[], body).await;
        assert!(reply.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{reply}");
        assert!(reply.contains(r#"{"error":"invalid_json","#), "{reply}");
    }
    let mut raw =
        request("PUT", "/kv/a", &["content-type: application/json"], "{\"value\":\"XX\"}");
    raw.iter_mut().filter(|byte| **byte == b'X').for_each(|byte| *byte = 0xc3);
    assert!(server.ask(raw).await.contains("invalid_json"));
    assert!(server.get("/kv/a", &[]).await.starts_with("HTTP/1.1 404"));
    server.stop().await;
}

#[tokio::test]
async fn a_form_cannot_write() {
    let server = Server::start().await;
    let expected = error(
        "415 Unsupported Media Type",
        &["connection: close"],
        "unsupported_media_type",
        "send Content-Type: application/json, or application/octet-stream for bytes",
    );
    let types: [&[&str]; 3] = [
        &["content-type: multipart/form-data; boundary=application/json"],
        &["content-type: application/json-patch+json"],
        &["content-type: application/json", "content-type: text/plain"],
    ];
    for headers in types {
        let reply = server.ask(request("PUT", "/kv/a", headers, r#"{"value":"v"}"#)).await;
        assert_eq!(reply, expected, "{headers:?}");
    }
    let reply = server.put("/kv/a", &["content-encoding: gzip"], r#"{"value":"v"}"#).await;
    assert!(reply.starts_with("HTTP/1.1 415") && reply.contains("Content-Encoding"), "{reply}");
    let charset = "content-type: Application/JSON; charset=utf-8";
    let reply = server.ask(request("PUT", "/kv/a", &[charset], r#"{"value":"v"}"#)).await;
    assert!(reply.starts_with("HTTP/1.1 200 OK\r\n"), "{reply}");
    // A CORS preflight gets neither a success status nor CORS headers.
    let asks = ["origin: http://x.invalid", "access-control-request-method: PUT"];
    let reply = server.ask(request("OPTIONS", "/kv/a", &asks, "")).await;
    assert!(reply.starts_with("HTTP/1.1 421") && !reply.contains("access-control"), "{reply}");
    server.stop().await;
}

#[tokio::test]
async fn oversized_body_is_rejected_before_it_is_read() {
    let server = Server::with(Options { max_value_bytes: 10, ..Options::default() }).await;
    let too_large = |limit: u64| {
        let message = format!("the body or value exceeds {limit} bytes (--max-value-bytes)");
        error("413 Payload Too Large", &["connection: close"], "too_large", &message)
    };
    let limit = 16 + (64 << 10);
    // The length is declared, but the body is never sent.
    let length = format!("content-length: {}", limit + 1);
    let json = "content-type: application/json";
    let mut client = sent(&server, request("PUT", "/kv/a", &[json, &length], "")).await;
    assert_eq!(client.response().await, too_large(limit));
    assert_eq!(client.rest().await, "");
    // A chunked body is rejected once it exceeds the limit.
    let mut client =
        sent(&server, request("PUT", "/kv/a", &[json, "transfer-encoding: chunked"], "")).await;
    client.send(format!("{:x}\r\n{}\r\n", limit + 1, " ".repeat(limit as usize + 1))).await;
    assert_eq!(client.response().await, too_large(limit));

    assert_eq!(server.put("/kv/a", &[], r#"{"value":"12345678901"}"#).await, too_large(10));
    let bytes = "content-type: application/octet-stream";
    let reply = server.ask(request("PUT", "/kv/a", &[bytes], "12345678901")).await;
    assert_eq!(reply, too_large(10));
    assert!(
        server.put("/kv/a", &[], r#"{"value":"1234567890"}"#).await.starts_with("HTTP/1.1 200")
    );
    server.stop().await;
}

#[tokio::test]
async fn an_unknown_parameter_is_refused() {
    let server = Server::start().await;
    let limit = "limit must be a whole number from 1 to 1000";
    let cases = [
        (
            "/kv?prefx=a",
            r#"unknown parameter \"prefx\"; this request takes prefix, after, limit, db, shard"#,
        ),
        ("/kv?prefix=a&prefix=b", "prefix is given twice"),
        ("/kv?prefix=%4", "invalid percent-encoding in prefix"),
        ("/kv?limit=0", limit),
        ("/kv?limit=1001", limit),
        ("/kv?limit=-1", limit),
        ("/kv?limit=%2B1", limit),
        ("/kv?limit=", limit),
        ("/kv?limit=99999999999999999999", limit),
        ("/kv/a?ttl_ms=1", r#"unknown parameter \"ttl_ms\"; this request takes db, path"#),
        ("/status?digest=yes", "digest must be true or false"),
    ];
    for (target, message) in cases {
        let expected = error("400 Bad Request", &[], "invalid_query", message);
        assert_eq!(server.get(target, &[]).await, expected, "{target}");
    }
    let bytes = "content-type: application/octet-stream";
    let reply = server.ask(request("PUT", "/kv/a?ttl_ms=0", &[bytes], "v")).await;
    let message = "ttl_ms must be a whole number from 1 to 9007199254740991";
    let expected = error("400 Bad Request", &["connection: close"], "invalid_query", message);
    assert_eq!(reply, expected);
    server.stop().await;
}

#[tokio::test]
async fn misplaced_fields_and_parameters_are_referred_to_what_works() {
    let server = Server::start().await;
    let (json, raw) = ("content-type: application/json", "content-type: application/octet-stream");
    let put = |field: &str| format!(r#"{{"success":[{{"op":"put","key":"a",{field}}}]}}"#);
    for (method, target, form, body, advice) in [
        ("PUT", "/kv/a", json, r#"{"doc":{}}"#, "document (any JSON)"),
        ("PUT", "/kv/a", json, r#"{"value":{}}"#, "document (any JSON)"),
        ("PUT", "/kv/a", json, r#"{"value":"x","document":1}"#, "give one of"),
        ("PUT", "/kv/a", json, r#"{"document":1,"path":"$.a"}"#, "path is a query parameter"),
        ("PUT", "/kv/a", json, r#"{"value":"x","version":1}"#, "If-Match"),
        ("PUT", "/kv/a?ttl_ms=5", json, r#"{"value":"x"}"#, "ttl_ms in the body"),
        ("PUT", "/kv/a?path=$.a", raw, "1", "the field document"),
        ("DELETE", "/kv/a?path=$.a", json, "", "JSON.DEL"),
        ("POST", "/txn", json, r#"{"db":1}"#, "db is a query parameter"),
        ("POST", "/txn", json, put(r#""document":{}"#).as_str(), "JSON.SET"),
        ("POST", "/txn", json, put(r#""value":{}"#).as_str(), "JSON.SET"),
    ] {
        assert_response(&server.ask(request(method, target, &[form], body)).await, "400", advice);
    }
    server.stop().await;
}

#[tokio::test]
async fn unknown_routes_and_methods_are_json_too() {
    let server = Server::start().await;
    let unknown =
        error("404 Not Found", &[], "unknown_route", "unknown route; GET / lists the routes");
    for (method, target) in
        [("GET", "/x"), ("PUT", "/kvx"), ("POST", "/KV/a"), ("GET", "//kv/a"), ("OPTIONS", "*")]
    {
        assert_eq!(server.ask(request(method, target, &[], "")).await, unknown, "{target}");
    }
    let message = "the Allow header lists the methods this path takes";
    for (method, target, allow) in [
        ("POST", "/kv/a", "allow: GET,HEAD,PUT,DELETE"),
        ("PATCH", "/kv/", "allow: GET,HEAD,PUT,DELETE"),
        ("PUT", "/kv", "allow: GET,HEAD"),
        ("DELETE", "/kv", "allow: GET,HEAD"),
        ("POST", "/status", "allow: GET,HEAD"),
        ("BREW", "/", "allow: GET,HEAD"),
    ] {
        let expected = error("405 Method Not Allowed", &[allow], "method_not_allowed", message);
        assert_eq!(server.ask(request(method, target, &[], "")).await, expected, "{target}");
    }
    server.stop().await;
}

/// DNS rebinding: the browser treats a foreign page whose name resolves to this node as
/// same-origin.
#[tokio::test]
async fn browser_request_needs_a_known_host() {
    let server = Server::start().await;
    for (host, origin, status) in [
        ("evil.example", "origin: http://evil.example", 421),
        ("evil.example", "sec-fetch-site: same-origin", 421),
        ("localhost:8001", "origin: http://localhost:8001", 404),
        ("127.0.0.1", "sec-fetch-site: none", 404),
        ("[::1]:8001", "origin: http://[::1]:8001", 404),
        ("evil.example", "accept-language: de", 421),
        ("localhost", "accept-language: de", 404),
        // Not a browser; the second is Node.js.
        ("evil.example", "x-any: thing", 404),
        ("evil.example", "accept-language: *\r\nsec-fetch-mode: cors", 404),
    ] {
        let ask = format!("GET /kv/none HTTP/1.1\r\nhost: {host}\r\n{origin}\r\n\r\n");
        let reply = server.ask(ask).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status} ")), "{host} {origin}: {reply}");
    }
    server.stop().await;
}
