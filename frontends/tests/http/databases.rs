//! The `db` parameter of the key routes.

use raftkv_frontends::Error;

use crate::common::{assert_response, upgraded};
use crate::http_support::{Server, node, request};

const BODY: &str = r#"{"value":"v"}"#;
const ROUTES: [(&str, &str, &str); 4] =
    [("PUT", "/kv/a", BODY), ("GET", "/kv/a", ""), ("GET", "/kv", ""), ("DELETE", "/kv/a", "")];

async fn assert_every_route(server: &Server, query: &str, status: &str, part: &str) {
    for (method, path, body) in ROUTES {
        let response = server.ask(request(method, &format!("{path}?{query}"), &[], body)).await;
        assert_response(&response, status, part);
    }
}

#[tokio::test]
async fn databases_hold_separate_keys() {
    let server = upgraded(Default::default()).await;
    server.put("/kv/a", &[], r#"{"value":"zero"}"#).await;
    assert_response(&server.put("/kv/a?db=1", &["if-none-match: *"], BODY).await, "200", "\"v\"");
    let bytes = ["content-type: application/octet-stream"];
    server.ask(request("PUT", "/kv/a?ttl_ms=500&db=15", &bytes, "raw")).await;
    let deleted = server.ask(request("DELETE", "/kv/a?db=1", &[], "")).await;
    assert_response(&deleted, "200", r#""deleted":true"#);
    assert_response(&server.get("/kv/a?db=1", &[]).await, "404", "not_found");
    assert_response(&server.get("/kv/a?db=0", &[]).await, "200", "zero");
    assert_response(&server.get("/kv/a?db=15", &[]).await, "200", r#""ttl_ms":500"#);
}

#[tokio::test]
async fn next_link_keeps_the_database() {
    let server = upgraded(Default::default()).await;
    for target in ["/kv/a?db=2", "/kv/b", "/kv/c?db=2"] {
        server.put(target, &[], BODY).await;
    }
    let next = "/kv?prefix=&after=a&limit=1&db=2";
    assert_response(&server.get("/kv?db=2&limit=1", &[]).await, "200", next);
    assert_response(&server.get(next, &[]).await, "200", r#""key":"c""#);
}

#[tokio::test]
async fn redirect_keeps_the_database() {
    let server = Server::start().await;
    server.kv.answer(Err(Error::NotLeader { leader: node("B") }));
    assert_every_route(&server, "db=3", "409", "?db=3\r\n").await;
}

#[tokio::test]
async fn invalid_database_is_rejected() {
    let server = Server::start().await;
    for query in ["db", "db=", "db=16", "db=256", "db=-1", "db=1.0", "db=%ff", "db=1&db=1"] {
        assert_every_route(&server, query, "400", "invalid_query").await;
    }
}
