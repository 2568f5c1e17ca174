//! A panic in a handler fails only its request.

use raftkv_frontends::http::Options;
use raftkv_test_mock::assert_panic_reported;

use crate::common::{assert_response, sent, upgraded};
use crate::http_support::request;

const JSON: &[&str] = &["content-type: application/json"];

#[tokio::test]
async fn panic_gives_500_and_releases_the_permit_of_its_request() {
    let server = upgraded(Options { max_in_flight: 1, ..Options::default() }).await;
    let _commands = server.kv.serve_commands();
    let internal = r#"{"error":"internal","message":"the request has failed because of a bug"#;
    for (method, target, body, route, expected) in [
        ("PUT", "/kv/secret", r#"{"value":"v"}"#, "/kv/{key}", internal),
        ("GET", "/status/?digest=true", "", "/status", internal),
        ("POST", "/command", r#"["SET","secret","v"]"#, "/command", internal),
        ("POST", "/upstash", r#"["SET","secret","v"]"#, "/upstash", "because of a bug"),
    ] {
        let request = request(method, target, if body.is_empty() { &[] } else { JSON }, body);
        server.kv.panic_next();
        let response = sent(&server, &request).await.rest().await;
        assert_response(&response, "500", expected);
        assert!(response.contains("connection: close") && !response.contains("secret"));
        assert_panic_reported(route);
        assert_response(&server.ask(request).await, "200", "");
    }
}
