//! Requests that a web page can make a browser send, to every port.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use raftkv_frontends::http;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, TIMEOUT};

const BROWSER: &str = "User-Agent: Mozilla/5.0|Accept-Language: en";
const LINK: &str = "Sec-Fetch-Site: cross-site|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: document";
/// A link to a plaintext host other than loopback, or its address bar.
const PLAINTEXT_LINK: &str = "Upgrade-Insecure-Requests: 1";

/// Returns an HTTP request. `headers` are separated by `|`.
fn request(line: &str, headers: &str, body: &str) -> String {
    let host = if headers.contains("|Host:") { "" } else { "Host: 127.0.0.1:1|" };
    let headers = format!("{host}{headers}|Content-Length: {}|Connection: close", body.len());
    let headers: Vec<_> = headers.split('|').filter(|header| !header.is_empty()).collect();
    format!("{line} HTTP/1.1\r\n{}\r\n\r\n{body}", headers.join("\r\n"))
}

fn send(port: u16, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

fn status(port: u16, line: &str, headers: &str) -> u16 {
    let mut start = [0; 12];
    send(port, request(line, headers, "").as_bytes()).read_exact(&mut start).unwrap();
    str::from_utf8(&start[9..]).unwrap().parse().unwrap()
}

#[test]
fn other_protocols_run_no_command_on_the_redis_sentinel_and_grpc_ports() {
    let mut cluster = Cluster::stopped(1, &[]);
    let sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    let node = &cluster.nodes[cluster.leader()];
    let body = "\r\nSET page 1\r\nSENTINEL FAILOVER mymaster\r\nPING\r\n";
    let lines = ["POST /", "POST /it's", "GET /", "HEAD /", "OPTIONS /", "PUT /"];
    let mut requests = lines.map(|line| request(line, BROWSER, body)).to_vec();
    // The first bytes of a TLS handshake and of a STUN message, and a lone header.
    requests
        .extend(["\x16\x03\x01\x02\0", "\0\x60\0\x01", "Host: a"].map(|it| it.to_owned() + body));
    for port in [node.resp, sentinel, node.grpc] {
        for request in &requests {
            let (mut stream, mut reply) = (send(port, request.as_bytes()), Vec::new());
            let _ = stream.shutdown(Shutdown::Write);
            let ended = stream.read_to_end(&mut reply).map_err(|error| error.kind());
            assert!(matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)), "{ended:?}");
            let reply = String::from_utf8_lossy(&reply);
            assert!(!reply.contains("PONG") && !reply.contains("HTTP/"), "{request:?}: {reply}");
        }
    }
    assert_eq!(node.resp().call(&["GET", "page"]), Ok(Value::Null));
    assert!(!node.log().contains("administrative request"));
    let mut inline = Resp::connect(sentinel).unwrap();
    inline.send_raw(b"PING\r\n").unwrap();
    assert_eq!(inline.receive().unwrap().text(), Some("PONG"));
}

#[test]
fn every_route_refuses_a_foreign_page() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let described = ["/", "/openapi.json", "/status", "/metrics", "/livez", "/readyz", "/shards"];
    let pages = [
        "Sec-Fetch-Site: cross-site|Sec-Fetch-Mode: no-cors|Sec-Fetch-Dest: image",
        "Sec-Fetch-Site: same-site|Sec-Fetch-Mode: navigate|Sec-Fetch-Dest: iframe",
        "Sec-Fetch-Site: none|Sec-Purpose: prefetch",
        "Origin: null",
        "Origin: http://127.0.0.1:2|Access-Control-Request-Method: PUT",
        "Origin: http://page.test|Upgrade: websocket",
        "Referer: http://page.test/127.0.0.1:1",
        "Accept: image/*",
        "Host: page.test|Referer: http://page.test/",
        LINK,
        PLAINTEXT_LINK,
    ];
    for path in http::paths().chain(["/kv/k", "/status?digest=true", "/backup?stale=true"]) {
        for (page, method) in
            pages.iter().flat_map(|page| ["GET", "HEAD", "POST", "OPTIONS"].map(|it| (*page, it)))
        {
            let status =
                status(node.http, &format!("{method} {path}"), &format!("{BROWSER}|{page}"));
            let is_harmless_link = [LINK, PLAINTEXT_LINK].contains(&page)
                && method == "GET"
                && (described.contains(&path)
                    || ["/cluster/status", "/cluster/site"].contains(&path));
            let expected: &[u16] = if is_harmless_link { &[200] } else { &[403, 415, 421] };
            assert!(expected.contains(&status), "{method} {path} with {page}: {status}");
        }
    }
    let with_password = format!("{LINK}|Authorization: Bearer guess");
    assert_eq!(status(node.http, "GET /status", &with_password), 403);
    assert!(!node.log().contains("administrative request"));
}

#[test]
fn other_clients_and_links_to_the_console_are_served() {
    let cluster = Cluster::start(1, &[]);
    let port = cluster.nodes[cluster.leader()].http;
    for client in [
        "User-Agent: curl/8|Referer: http://page.test/",
        "User-Agent: node|Accept-Language: *|Sec-Fetch-Mode: cors|Host: service",
        "User-Agent: Deno/2.1|Accept-Language: *|Accept-Encoding: gzip,br|Host: service",
        "User-Agent: Deno/2.5|Accept-Language: *|Accept-Encoding: identity|Host: service",
        "User-Agent: shop/1|Accept-Language: *|Accept-Encoding: gzip,br|Host: service",
        "User-Agent: Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4",
        &format!("{BROWSER}|Sec-Fetch-Site: none"),
        &format!("{BROWSER}|Referer: http://127.0.0.1:1/ui"),
        &format!("{BROWSER}|Sec-Fetch-Site: same-origin|Origin: https://proxy.test"),
        &format!("{BROWSER}|Referer: http://proxy.test/app|X-Forwarded-Host: proxy.test"),
    ] {
        for line in ["GET /kv", "GET /backup", "GET /metrics", "GET /ui/api/node"] {
            let expected =
                if client.contains("Origin") && line == "GET /backup" { 403 } else { 200 };
            assert_eq!(status(port, line, client), expected, "{line} with {client}");
        }
    }
    for disguised in [
        "User-Agent: Deno/2|Accept-Encoding: gzip",
        "User-Agent: Deno/2|Accept-Encoding: identity|Range: bytes=0-",
        "User-Agent: Mozilla/5.0|Accept-Encoding: gzip, deflate, br",
    ] {
        let headers = format!("{disguised}|Accept-Language: *|Host: page.test");
        assert_eq!(status(port, "GET /kv", &headers), 421, "{disguised}");
    }
    for link in [LINK, PLAINTEXT_LINK].map(|link| format!("{BROWSER}|{link}|Accept: text/html")) {
        assert_eq!(["GET /", "GET /ui"].map(|line| status(port, line, &link)), [302, 200]);
    }
}
