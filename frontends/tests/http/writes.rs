//! Headers and bodies of PUT and DELETE as real clients send them.

use crate::common::{sent, status_of};
use crate::http_support::{Server, request};

const BODY: &str = r#"{"value":"new"}"#;

/// Returns a server on which key `a` is `old` at version 1.
async fn server_with_key() -> Server {
    let server = Server::start().await;
    server.put("/kv/a", &[], r#"{"value":"old"}"#).await;
    server.kv.upgrade().await;
    server
}

async fn is_unchanged(server: &Server) -> bool {
    server.get("/kv/a", &[]).await.contains(r#""value":"old""#)
}

#[tokio::test]
async fn conditions_follow_rfc_9110() {
    // Headers, the status for a key at version 1, and the status for a missing key.
    let cases: [(&[&str], &str, &str); 13] = [
        (&[r#"if-match: "1","4""#], "200", "412"),
        (&[r#"if-match: "3", "4""#], "412", "412"),
        (&[r#"if-match: "4""#, r#"if-match: "1""#], "200", "412"),
        (&[r#"if-match: ,"a,b",, "1","#], "200", "412"),
        (&[r#"if-match: W/"1", "4""#], "412", "412"),
        (&[r#"if-none-match: "3", "4""#], "200", "200"),
        (&[r#"if-none-match: "3", W/"1""#], "412", "200"),
        (&["if-none-match: *", "if-none-match: *"], "412", "200"),
        (&["if-match: *", r#"if-none-match: "4""#], "200", "412"),
        (&[r#"if-match: "1""#, r#"if-none-match: "1""#], "412", "412"),
        (&[r#"if-match: "1""#, "if-none-match: *"], "412", "412"),
        (&["if-match:"], "412", "412"),
        (&["if-none-match:"], "400", "400"),
    ];
    for (headers, present, missing) in cases {
        for (method, body) in [("PUT", BODY), ("DELETE", "")] {
            let server = server_with_key().await;
            for (target, expected) in [("/kv/a", present), ("/kv/b", missing)] {
                let reply = server.ask(request(method, target, headers, body)).await;
                assert_eq!(status_of(&reply), expected, "{method} {target} {headers:?}");
            }
            assert_eq!(is_unchanged(&server).await, present != "200", "{method} {headers:?}");
            server.stop().await;
        }
    }
}

#[tokio::test]
async fn one_of_many_concurrent_writers_with_an_if_match_list_wins() {
    let server = server_with_key().await;
    server.kv.hold(true);
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients
            .push(sent(&server, request("PUT", "/kv/a", &[r#"if-match: "1", "999""#], BODY)).await);
    }
    server.kv.called(9).await;
    server.kv.hold(false);
    let mut statuses = Vec::new();
    for client in &mut clients {
        statuses.push(status_of(&client.response().await).to_owned());
    }
    statuses.sort();
    assert_eq!(statuses.join(" "), "200 412 412 412 412 412 412 412");
    server.stop().await;
}

#[tokio::test]
async fn partial_and_encoded_writes_change_nothing() {
    let server = server_with_key().await;
    let chunked = "transfer-encoding: chunked";
    let cases: [(&str, &[&str], &str); 7] = [
        ("PUT", &["content-range: bytes 0-0/3", chunked], "400"),
        ("DELETE", &["content-range: bytes 0-0/3", chunked], "400"),
        ("PUT", &["transfer-encoding: gzip, chunked"], "501"),
        ("PUT", &["transfer-encoding: deflate", chunked], "501"),
        ("PUT", &[chunked, chunked], "501"),
        ("DELETE", &["transfer-encoding: gzip, chunked"], "501"),
        ("PUT", &["content-encoding: identity, br", chunked], "415"),
    ];
    for (method, headers, expected) in cases {
        let headers = [headers, &["content-type: application/octet-stream"]].concat();
        let head = request(method, "/kv/a", &headers, "");
        let reply = server.ask([&head[..], b"1\r\nx\r\n0\r\n\r\n"].concat()).await;
        assert_eq!(status_of(&reply), expected, "{method} {headers:?}");
        assert!(is_unchanged(&server).await, "{method} {headers:?}");
    }
    server.stop().await;
}

#[tokio::test]
async fn default_content_types_mean_json_except_from_a_browser() {
    let server = Server::start().await;
    for media_type in [
        "accept: */*",
        "content-type: application/x-www-form-urlencoded",
        "content-type: text/plain;charset=UTF-8",
    ] {
        let put = |extra, body| {
            let text = String::from_utf8(request("PUT", "/kv/a", &[media_type, extra], body));
            server.ask(text.expect("ASCII").replace("host: a", "host: localhost"))
        };
        let reply = put("user-agent: curl", r#"{"value":"a+b%20&"}"#).await;
        assert!(reply.contains(r#""value":"a+b%20&""#), "{reply}");
        let reply = put("user-agent: curl", "value=x").await;
        assert!(status_of(&reply) == "400" && reply.contains("octet-stream"), "{reply}");
        for browser in ["origin: http://x.invalid", "sec-fetch-site: cross-site"] {
            assert_eq!(status_of(&put(browser, BODY).await), "415", "{media_type}");
        }
    }
    assert_eq!(status_of(&server.put("/kv/a", &[], &format!("\u{feff}{BODY}\r\n")).await), "200");
    server.stop().await;
}

#[tokio::test]
async fn ttl_is_a_whole_number_in_any_notation() {
    let server = Server::start().await;
    let valid = ["600000", "600000.0", "6e5", "6.0E5"];
    for ttl in valid.into_iter().chain(["0.0", "1.5", "-6e5", "1e16", "1e300", "NaN"]) {
        let json = server.put("/kv/a", &[], &format!(r#"{{"value":"v","ttl_ms":{ttl}}}"#)).await;
        let bytes = ["content-type: application/octet-stream"];
        let query = server.ask(request("PUT", &format!("/kv/a?ttl_ms={ttl}"), &bytes, "v")).await;
        let expected = if valid.contains(&ttl) { r#""ttl_ms":600000}"# } else { "400 Bad Request" };
        assert!(json.contains(expected) && query.contains(expected), "{ttl}: {json} {query}");
    }
    server.stop().await;
}
