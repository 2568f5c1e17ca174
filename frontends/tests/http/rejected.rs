//! Malformed HTTP requests, which get JSON errors, and unusual but valid ones, which are accepted.

use std::collections::BTreeSet;

use raftkv_frontends::backend::Store;
use raftkv_test_support::http::{self, Condition};
use serde_json::Value;

use crate::common::{error, sent};
use crate::http_support::{Server, json, request};

fn rejected(status: &str, code: &str, message: &str) -> String {
    error(status, &["connection: close"], code, message)
}

fn malformed(reason: &str) -> String {
    let message = format!("not an HTTP/1 request: {reason}");
    rejected("400 Bad Request", "malformed_request", &message)
}

/// Requests that hyper rejects before routing, and their responses.
fn rejections() -> Vec<(Vec<u8>, String)> {
    let head = |rest: &str| format!("PUT /kv/a HTTP/1.1\r\nhost: a\r\n{rest}\r\n\r\n").into_bytes();
    let length = malformed("invalid content-length parsed");
    let coding = malformed("invalid transfer-encoding parsed");
    let header = malformed("invalid HTTP header parsed");
    let version = malformed("invalid HTTP version parsed");
    let too_long = "the request target is longer than 65534 bytes";
    let too_large = "the request head exceeds 256 KiB or 100 headers";
    let too_large = rejected("431 Request Header Fields Too Large", "head_too_large", too_large);
    vec![
        (b"\0\0\0\0\r\n\r\n".to_vec(), malformed("invalid HTTP method parsed")),
        (b"G(T / HTTP/1.1\r\n\r\n".to_vec(), malformed("invalid HTTP method parsed")),
        (b"GET / HTTP/9.9\r\n\r\n".to_vec(), version),
        (b"GET /\r\n\r\n".to_vec(), malformed("invalid URI")),
        (b"GET /a\x01b HTTP/1.1\r\n\r\n".to_vec(), malformed("invalid URI")),
        (b"GET a/b HTTP/1.1\r\nhost: a\r\n\r\n".to_vec(), malformed("invalid URI")),
        (
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            malformed("invalid HTTP version parsed (found HTTP2 preface)"),
        ),
        (head("no colon"), header.clone()),
        (head("a b: c"), header.clone()),
        (head("a: b\0c"), header),
        (head("content-length: x"), length.clone()),
        (head("content-length: -1"), length.clone()),
        (head("content-length: 1\r\ncontent-length: 2"), length.clone()),
        (head("content-length: 99999999999999999999"), length),
        (head("transfer-encoding: x"), coding.clone()),
        (head("transfer-encoding: chunked, gzip"), coding),
        (
            b"PUT /kv/a HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n".to_vec(),
            malformed("unexpected transfer-encoding parsed"),
        ),
        (
            request("GET", &format!("/kv/{}", "k".repeat(66_000)), &[], ""),
            rejected("414 URI Too Long", "uri_too_long", too_long),
        ),
        (head(&"a: b\r\n".repeat(101)), too_large.clone()),
        (head(&format!("a: {}", "b".repeat(256 << 10))), too_large),
    ]
}

#[tokio::test]
async fn malformed_request_gets_a_json_error() {
    let server = Server::start().await;
    let index = server.get("/", &[]).await;
    for (bytes, expected) in rejections() {
        let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).into_owned();
        eprintln!("{shown}");
        let mut client = sent(&server, &bytes).await;
        assert_eq!(client.rest().await, expected, "{shown}");
        // A valid request that is pipelined before it is answered first.
        let good = request("GET", "/", &[], "");
        let mut client = sent(&server, [&good[..], &bytes].concat()).await;
        assert_eq!(client.rest_undated().await, index.clone() + &expected, "after GET: {shown}");
        // The same after a valid request has been answered.
        let mut client = sent(&server, &good).await;
        assert_eq!(client.response().await, index);
        client.send(&bytes).await;
        assert_eq!(client.rest().await, expected, "after an answer: {shown}");
    }
    server.stop().await;
}

#[tokio::test]
async fn malformed_head_request_gets_no_body() {
    let server = Server::start().await;
    let good = request("HEAD", "/", &[], "");
    for (rest, is_left) in [
        (" /kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: x\r\n\r\n", false),
        (" /kv/a HTTP/1.1\r\nno colon\r\n\r\n", true),
        (" a/b HTTP/1.1\r\nhost: a\r\n\r\n", false),
        (&format!(" /{} HTTP/1.1\r\nhost: a\r\n\r\n", "k".repeat(66_000)), true),
    ] {
        let mut client = sent(&server, format!("GET{rest}")).await;
        let (head, length) = client.head().await;
        let body = client.rest().await;
        assert_eq!(body.len(), length);
        assert!(body.starts_with(r#"{"error":""#), "{body}");
        for first in [&b""[..], &good] {
            let mut client = sent(&server, first).await;
            if !first.is_empty() {
                assert!(client.head().await.0.starts_with("HTTP/1.1 200 OK\r\n"));
            }
            client.send(format!("HEAD{rest}")).await;
            assert_eq!(client.rest().await, head);
        }
        // When pipelined, the method is known if the head is still unread.
        if is_left {
            let mut client = sent(&server, [&good[..], b"HEAD", rest.as_bytes()].concat()).await;
            assert!(client.head().await.0.starts_with("HTTP/1.1 200 OK\r\n"));
            assert_eq!(client.rest().await, head);
        }
        // A request after a HEAD request is not treated as HEAD.
        let mut client = sent(&server, [&good[..], b"GET", rest.as_bytes()].concat()).await;
        assert!(client.head().await.0.starts_with("HTTP/1.1 200 OK\r\n"));
        assert_eq!(client.rest().await, head.clone() + &body);
    }
    server.stop().await;
}

/// Our own responses are never intercepted, even if they are long or look like hyper's errors.
#[tokio::test]
async fn handler_response_is_not_intercepted_as_a_hyper_error() {
    let server = Server::start().await;
    let bytes = "content-type: application/octet-stream";
    let wanted = "accept: application/octet-stream";
    let lookalike = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let long = "x".repeat(3 << 20);
    let mut client = server.connect().await;
    for value in [lookalike, &long] {
        client.send(request("PUT", "/kv/a", &[bytes], value)).await;
        assert!(client.response().await.starts_with("HTTP/1.1 200 OK\r\n"));
        client.send(request("GET", "/kv/a", &[wanted], "").repeat(3)).await;
        for _ in 0..3 {
            assert!(client.response().await.ends_with(value));
        }
    }
    client.send([request("GET", "/kv/a", &[wanted], ""), b"?\r\n\r\n".to_vec()].concat()).await;
    assert!(client.response().await.ends_with(&long));
    assert_eq!(client.rest().await, malformed("invalid HTTP method parsed"));
    server.stop().await;
}

/// Hyper would drop the fragment, and the wrong key would be written.
#[tokio::test]
async fn target_with_a_fragment_is_rejected() {
    let server = Server::start().await;
    let refused = malformed("the target contains #; encode it as %23");
    let put = |target: &str| {
        let value = r##"{"value":"#"}"##;
        request("PUT", target, &["content-type: application/json", "x-any: #"], value)
    };
    let split = put("/kv/user#1");
    for at in [0, 1, 5, 12, 13, 14] {
        let mut client = sent(&server, put("/kv/user%231")).await;
        assert!(client.response().await.starts_with("HTTP/1.1 200 OK\r\n"));
        client.send(&split[..at]).await;
        tokio::task::yield_now().await;
        client.send(&split[at..]).await;
        assert_eq!(client.rest().await, refused, "cut at {at}");
    }
    // Empty lines may precede a request, and a header may contain a `#`.
    let mut client = sent(&server, b"\r").await;
    tokio::task::yield_now().await;
    client.send([b"\n", &split[..]].concat()).await;
    assert_eq!(client.rest().await, refused);
    assert!(server.get("/kv/user", &[]).await.starts_with("HTTP/1.1 404"));
    let mut client =
        sent(&server, [&put("/kv/a")[..], b"GET /kv/a HTTP/1.1\r\nhost: a\r\n"].concat()).await;
    assert!(client.response().await.starts_with("HTTP/1.1 200 OK\r\n"));
    client.send(b"x-any: #\r\n\r\n").await;
    assert!(client.response().await.starts_with("HTTP/1.1 200 OK\r\n"));
    server.stop().await;
}

#[tokio::test]
async fn request_needs_exactly_one_host_header() {
    let server = Server::start().await;
    let refused = malformed("exactly one Host header is required");
    for head in ["GET / HTTP/1.1\r\n\r\n", "GET / HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n"] {
        assert_eq!(server.ask(head).await, refused);
    }
    server.stop().await;
}

#[tokio::test]
async fn unusual_valid_requests_are_accepted() {
    let server = Server::start().await;
    let put = |version: &str, target: &str, headers: &str, body: &str| {
        format!(
            "PUT {target} HTTP/{version}\r\nhost: a\r\ncontent-type: application/json\r\n\
             {headers}\r\n{body}"
        )
    };
    let length = "content-length: 13\r\n";
    let value = r#"{"value":"v"}"#;
    let chunks = "4;x=y\r\n{\"va\r\n9\r\nlue\":\"v\"}\r\n0\r\ntrailer: t\r\n\r\n";
    let chunked = "transfer-encoding: chunked\r\n";
    for (at, ask) in [
        put("1.1", "/kv/a", length, value),
        put("1.1", "http://a/kv/a", length, value),
        put("1.1", "http://other.example:80/kv/a", length, value),
        put("1.1", "/kv/a", chunked, chunks),
        put("1.0", "/kv/a", length, value).replace("host: a\r\n", ""),
        format!("\r\n\r\n{}", put("1.1", "/kv/a", length, value)),
    ]
    .iter()
    .enumerate()
    {
        let version = at + 1;
        let reply = server.ask(ask).await;
        assert!(reply.contains(" 200 OK\r\n"), "{ask}: {reply}");
        let body = format!(r#"{{"key":"a","value":"v","version":{version}}}"#);
        assert!(reply.ends_with(&body), "{ask}: {reply}");
    }
    // Malformed chunks, a body that is refused before it is sent, and invalid JSON.
    for (headers, body, status) in [
        (chunked, "x\r\n{", "400 Bad Request"),
        (chunked, "fffffffffffffffff\r\n", "400 Bad Request"),
        ("content-length: 99999999\r\nexpect: 100-continue\r\n", "", "413 Payload Too Large"),
        ("", "", "400 Bad Request"),
    ] {
        let reply = server.ask(put("1.1", "/kv/a", headers, body)).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{body}: {reply}");
        assert!(reply.contains(r#"{"error":""#), "{body}: {reply}");
    }
    let empty = r#"{"error":"invalid_key","message":"the key must not be empty"}"#;
    for method in ["GET", "DELETE"] {
        let reply = server.ask(request(method, "/kv/", &[], "")).await;
        assert_eq!(reply, json("400 Bad Request", &[], empty), "{method}");
    }
    let reply = server.put("/kv/", &[], value).await;
    assert_eq!(reply, json("400 Bad Request", &["connection: close"], empty));
    server.stop().await;
}

/// Follows a listing's links, and returns its keys or the first error response.
async fn list(server: &Server, limit: usize) -> Result<Vec<Vec<u8>>, String> {
    let mut target = format!("/kv?limit={limit}");
    let mut keys = Vec::new();
    let mut client = server.connect().await;
    loop {
        client.send(request("GET", &target, &[], "")).await;
        let reply = client.response().await;
        if !reply.starts_with("HTTP/1.1 200 OK\r\n") {
            return Err(reply);
        }
        let (_, body) = reply.split_once("\r\n\r\n").expect("a head and a body");
        let page: Value = serde_json::from_str(body).expect("JSON");
        for item in page["items"].as_array().expect("items") {
            // Enough to tell the keys of these tests apart.
            let key = item["key"].as_str().or(item["key_base64"].as_str()).expect("a key");
            keys.push(key.into());
        }
        let Some(next) = page["next"].as_str() else { return Ok(keys) };
        if keys.len() > 100 {
            return Err("the listing goes round in circles".to_owned());
        }
        target = next.to_owned();
    }
}

#[tokio::test]
async fn listing_continues_past_keys_too_long_for_a_link() {
    let server = Server::start().await;
    let long = |beginning: &[u8], fill: u8, end: &[u8]| {
        let mut key = beginning.to_vec();
        key.resize((64 << 10) - end.len(), fill);
        key.extend_from_slice(end);
        key
    };
    let mut keys = BTreeSet::new();
    for first in [b'a', b'b', 0xfe, 0xff] {
        keys.extend([vec![first], long(&[first, 0xff], 0xfe, b""), long(&[first, 7], 0x80, b"")]);
        keys.extend([long(&[first, 8], 0x80, b""), vec![first, 9]]);
    }
    // Adjacent keys that differ late, and a key that is a prefix of the next.
    keys.extend([long(b"m", 0xfe, b"")[..30_000].to_vec(), b"n".to_vec()]);
    keys.extend([long(b"o", 0x80, b"")[..20_000].to_vec(), long(b"o", 0x80, b"")]);
    for key in &keys {
        let put = http::put(key, b"v", None, Condition::None);
        server.kv.execute(put).await.expect("a write");
    }
    for limit in [1, 2, 3, 5, 1000] {
        let listed = list(&server, limit).await.expect("a listing");
        assert_eq!(listed.len(), keys.len(), "limit {limit}");
        assert_eq!(listed.iter().collect::<BTreeSet<_>>().len(), keys.len(), "limit {limit}");
    }
    // A page cannot end between two keys whose common prefix is too long for a link.
    for end in [b"1", b"2"] {
        let put = http::put(&long(b"z", 0x80, end), b"v", None, Condition::None);
        server.kv.execute(put).await.expect("a write");
    }
    let message = "the link to the next page would be too long, because the keys share a long \
                   prefix: use a larger limit, or list them with SCAN";
    let refused = error("400 Bad Request", &[], "link_too_long", message);
    assert_eq!(list(&server, 1).await, Err(refused));
    for limit in [2, 3, 4, 5] {
        let listed = list(&server, limit).await.expect("a listing");
        assert_eq!(listed.len(), keys.len() + 2, "limit {limit}");
    }
    server.stop().await;
}
