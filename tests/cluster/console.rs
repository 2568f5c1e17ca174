//! The console's HTTP routes on real nodes. `.ci/console` tests the page in a browser.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use raftkv_test_support::process::{Cluster, Node, Port, TIMEOUT, wait_for};
use serde_json::Value;

const RESP: &str = "Content-Type: application/x-resp";

/// Sends `METHOD path [body]`, and reads the whole response.
fn send(node: &Node, line: &str, headers: &[&str]) -> Response<String> {
    try_send(node, line, headers, TIMEOUT).expect("the response did not end in time")
}

fn try_send(node: &Node, line: &str, headers: &[&str], time: Duration) -> Option<Response<String>> {
    let mut words = line.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let mut request = Request::builder().method(method).uri(path);
    let has_host = headers.iter().any(|header| header.starts_with("Host"));
    for header in headers.iter().chain((!has_host).then_some(&"Host: localhost")) {
        let (name, value) = header.split_once(": ").unwrap();
        request = request.header(name, value);
    }
    let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
    let exchange = async {
        let stream = tokio::net::TcpStream::connect(node.address(Port::Http)).await.unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await.unwrap().into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Response::from_parts(head, String::from_utf8_lossy(&body).into_owned())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(time, exchange).await.ok() })
}

fn basic(credentials: &str) -> String {
    format!(
        "Authorization: Basic {}",
        base64::engine::general_purpose::STANDARD.encode(credentials)
    )
}

#[test]
fn only_a_browser_is_redirected_and_a_node_has_no_controls() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let browser = send(node, "GET /", &["Accept: text/html,application/xhtml+xml,*/*;q=0.8"]);
    assert_eq!(browser.headers()["location"], "/ui");
    for accept in ["*/*", "application/json", "text/html, image/gif, image/jpeg, *; q=.2"] {
        let index = send(node, "GET /", &[&format!("Accept: {accept}")]);
        assert!(index.body().starts_with(r#"{"name":"raftkv""#), "{accept}");
    }
    for (line, status) in [
        ("GET /ui", 200),
        ("GET /ui/main.js", 200),
        ("POST /ui", 405),
        ("GET /ui/../Cargo.toml", 404),
        ("GET /ui/playground.js", 404),
        (r#"POST /ui/api/control {"node":"A","action":"kill"}"#, 404),
        ("GET /ui/api/node?id=%00", 400),
        ("GET /ui/api/node?id=Z", 503),
    ] {
        let response = send(node, line, &[]);
        assert_eq!(response.status(), status, "{line}");
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{line}");
    }
}

#[test]
fn requests_from_other_sites_are_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    for (headers, status) in [
        (&[RESP, "Origin: http://example.com"][..], 403),
        (&[RESP, "Origin: http://localhost:1"], 403),
        (&[RESP, "Origin: null"], 403),
        (&[RESP, "Sec-Fetch-Site: cross-site"], 403),
        (&[RESP, "Sec-Fetch-Site: same-site"], 403),
        (&[RESP, "Host: example.com", "Origin: http://example.com"], 421),
        (&["Content-Type: text/plain"], 400),
        (&[RESP, "Origin: http://localhost"], 200),
        (&[RESP, "Sec-Fetch-Site: same-origin"], 200),
    ] {
        let response = send(node, "POST /ui/api/commands INCR runs\r\n", headers);
        assert_eq!(response.status(), status, "{headers:?}");
    }
    assert_eq!(node.resp().call(&["GET", "runs"]).unwrap().text(), Some("2"));
    assert_eq!(send(node, "GET /ui/api/node", &["Sec-Fetch-Site: cross-site"]).status(), 403);
}

#[test]
fn follower_runs_commands_and_shows_logs_within_the_users_permissions() {
    let cluster = Cluster::ready(3, &[]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    cluster.run("ACL SETUSER app on >a ~app:* +@all -@admin -select");
    let app = basic("app:a");
    let run = |user: &str, commands: &str| {
        send(follower, &format!("POST /ui/api/commands{commands}"), &[RESP, user])
    };
    let replies = run(&app, " MULTI\nINCR app:n\nEXEC\nGET app:n\nACL WHOAMI\n").into_body();
    assert_eq!(replies, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n$1\r\n1\r\n$3\r\napp\r\n+OK\r\n");
    for denied in ["SET other 1", "CONFIG GET *", "EVAL \"return redis.call('get','other')\" 0"] {
        assert!(run(&app, &format!(" {denied}\n")).body().starts_with('-'), "{denied}");
    }
    assert_eq!(run(&app, "?db=1 PING\n").status(), 403);
    let refused = run(&basic("app:wrong"), " PING\n");
    assert_eq!(refused.status(), 401);
    assert!(!refused.headers().contains_key("www-authenticate"));

    let admin = basic("default:");
    assert!(run(&admin, "?db=1 SET private s3cret\n").body().starts_with("+OK"));
    let line = format!("GET /ui/api/node?id={}", leader.id);
    let [full, restricted] = [&admin, &app].map(|user| send(follower, &line, &[user]).into_body());
    let state: Value = serde_json::from_str(&full).unwrap();
    let log = state["log"].as_array().unwrap();
    assert_eq!(state["cluster"]["reported_by"], *leader.id);
    assert_eq!(log.last().unwrap()["index"], state["last_index"]);
    assert!(
        log.iter().any(|entry| entry["key"] == "private") && !full.contains("s3cret"),
        "{full}"
    );
    assert!(log.iter().any(|entry| entry["command"] == "incr" && entry["more"] == false), "{full}");
    assert!(restricted.contains(r#""command":"set""#) && !restricted.contains("private"));
}

#[test]
fn blocked_command_ends_with_its_request() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let mut gone = TcpStream::connect(node.address(Port::Http)).unwrap();
    let head = "POST /ui/api/commands HTTP/1.1\r\nHost: localhost\r\nContent-Length: 13";
    write!(gone, "{head}\r\n{RESP}\r\n\r\nBLPOP jobs 0\n").unwrap();
    node.wait_for_blocked_clients(1);
    drop(gone);
    node.wait_for_blocked_clients(0);
    node.resp().call(&["RPUSH", "jobs", "job"]).unwrap();
    assert_eq!(node.resp().call(&["LPOP", "jobs"]).unwrap().text(), Some("job"));
}

#[test]
fn incomplete_body_runs_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    for body in ["SET k v", "SET k v\r\n*2\r\n$3\r\nDEL\r\n$12\r\n", "SET k v\r\n*x\r\n"] {
        let response = send(node, &format!("POST /ui/api/commands {body}"), &[RESP]);
        assert_eq!(response.status(), 400, "{body:?}");
    }
    assert_eq!(node.resp().call(&["GET", "k"]).unwrap().text(), None);
}

#[test]
fn commands_that_outlive_their_requests_are_limited() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    node.resp().call(&["CLIENT", "PAUSE", "600000", "ALL"]).unwrap();
    let get = |time| try_send(node, "POST /ui/api/commands GET n\n", &[RESP], time);
    let refusal = wait_for("a refusal", || get(Duration::from_millis(30)));
    assert_eq!(refusal.status(), 503);
    node.resp().call(&["CLIENT", "UNPAUSE"]).unwrap();
    wait_for("a free connection", || get(TIMEOUT).filter(|it| it.status() == 200));
}
