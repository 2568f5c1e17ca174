//! `GET /watch` on real clusters: formats, resuming, limits, permissions and lost leaders.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp, Value, http, http_get};
use raftkv_test_support::process::events::{Block, Event, EventStream, OpenError};
use raftkv_test_support::process::{Cluster, Node, Port, TIMEOUT, wait_for};
use serde_json::{Value as Json, json};

fn open(node: &Node, query: &str, headers: &[&str]) -> Result<EventStream, (u16, Json)> {
    match EventStream::open(node.address(Port::Http), &format!("/watch?{query}"), headers, TIMEOUT)
    {
        Ok(stream) => Ok(stream),
        Err(OpenError::Refused(status, body)) => Err((status, body)),
        Err(OpenError::Connection(error)) => panic!("{query}: {error}"),
    }
}

/// Opens a watch, waiting for the node to have a leader.
fn watch(node: &Node, query: &str, headers: &[&str]) -> EventStream {
    wait_for("a watch", || match open(node, query, headers) {
        Err((503, _)) => None,
        opened => Some(opened.unwrap()),
    })
}

fn refusal(node: &Node, query: &str, headers: &[&str]) -> (u16, String) {
    let Err((status, body)) = open(node, query, headers) else { panic!("{query} was accepted") };
    (status, format!("{}: {}", body["error"].as_str().unwrap(), body["message"].as_str().unwrap()))
}

fn call(resp: &mut Resp, line: &str) {
    let reply = resp.run(line);
    assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
}

fn next(stream: &mut EventStream) -> Event {
    stream.next_event().unwrap().expect("the stream has ended")
}

/// Returns the kind and key of the next change.
fn next_change(stream: &mut EventStream) -> String {
    let data = next(stream).data;
    format!("{} {}", data["event"].as_str().unwrap(), data["key"].as_str().unwrap())
}

/// Reads to the end of a stream, and returns its error code.
fn end(stream: &mut EventStream) -> Json {
    let last = std::iter::from_fn(|| stream.next_event().unwrap()).last().unwrap();
    assert_eq!(last.name, "end");
    last.data["error"].clone()
}

#[needs("slow-tests")]
#[test]
fn watch_resumes_on_another_node_within_a_transaction_after_a_failover() {
    let mut cluster = Cluster::ready(3, &[]);
    let leader = cluster.leader();
    let [second, third] = [1, 2].map(|offset| (leader + offset) % 3);
    let mut resp = cluster.nodes[leader].resp();
    call(&mut resp, "SET app/old 1");
    let page = http_get(cluster.nodes[leader].address(Port::Http), "/kv?prefix=app/").unwrap().1;
    let query =
        format!("prefix=app/&after={}", serde_json::from_slice::<Json>(&page).unwrap()["revision"]);
    for line in ["MULTI", "SET app/a 1", "SET other 1", "HSET app/h f v", "DEL app/old", "EXEC"] {
        call(&mut resp, line);
    }
    let mut first = watch(&cluster.nodes[leader], &query, &[]);
    let put = next(&mut first);
    let revision = put.data["revision"].as_u64().unwrap();
    let expected = json!({"event": "put", "key": "app/a", "type": "string", "value": "1", "version": revision, "revision": revision});
    assert_eq!((&put.id, &put.data), (&format!("{revision}.0"), &expected));

    cluster.nodes[leader].kill();
    let new_leader = cluster.leader();
    call(&mut cluster.nodes[new_leader].resp(), "SET app/short 1 PX 1");
    let header = format!("Last-Event-ID: {}", put.id);
    let mut streams = [second, third].map(|at| watch(&cluster.nodes[at], &query, &[&header]));
    for stream in &mut streams {
        let changes = [(); 4].map(|()| next_change(stream));
        assert_eq!(changes, ["put app/h", "delete app/old", "put app/short", "expire app/short"]);
    }

    // The last node has no quorum. A browser must get a stream that ends, or it gives up.
    cluster.nodes[new_leader].kill();
    let alone = usize::from(new_leader == second);
    assert_eq!(end(&mut streams[alone]), "no_leader");
    let node = &cluster.nodes[[second, third][alone]];
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(refusal(node, "", &[]).0, 503));
        // The credentials are meant for a proxy.
        let browser =
            ["Accept: text/event-stream", "Accept-Language: en", "Authorization: Bearer p"];
        let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
        let (status, body) = http.call("GET", "/watch", &browser, b"").unwrap();
        let expected = b"retry: 500\nevent: end\ndata: {\"error\":\"no_leader\"";
        assert!(status == 200 && body.starts_with(expected), "{}", body.escape_ascii());
    });
}

#[test]
fn values_of_any_size_and_content_arrive_whole() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let mut stream = watch(node, "prefix=v", &[]);
    let text = "\"é\u{1F600}\n\n\rdata: \\x".repeat(20_000);
    let binary: Vec<u8> = (0..200_003u32).map(|at| (at * 7) as u8).collect();
    for (value, field, expected) in [
        (&b""[..], "value", String::new()),
        (&text.as_bytes()[..36], "value", text[..36].to_owned()),
        (text.as_bytes(), "value", text.clone()),
        (&binary[..100], "value_base64", STANDARD.encode(&binary[..100])),
        (&binary, "value_base64", STANDARD.encode(&binary)),
    ] {
        node.resp().call(&[&b"SET"[..], b"v\xff", value]).unwrap();
        let data = next(&mut stream).data;
        assert!(data[field] == expected && data["key_base64"] == "dv8=", "{} bytes", value.len());
    }
    node.resp().call(&[&b"APPEND"[..], b"v\xff", b"x"]).unwrap();
    assert_eq!(next(&mut stream).data["value_omitted"], true);

    let txn = br#"{"success":[{"op":"put","key":"v","value":""},{"op":"delete","key":"v"}]}"#;
    http(node.http, "POST", "/txn", txn).unwrap();
    assert_eq!([(); 2].map(|()| next_change(&mut stream)), ["put v", "delete v"]);

    let mut other = watch(node, "key=v&db=3", &[]);
    for target in ["/kv/v", "/kv/vv?db=3", "/kv/v?db=3"] {
        http(node.http, "PUT", target, json!({"value": target}).to_string().as_bytes()).unwrap();
    }
    assert_eq!(next(&mut other).data["value"], "/kv/v?db=3");

    for (query, headers, error) in [
        ("key=a&prefix=a", &[][..], "invalid_query: give either"),
        ("key=", &[], "invalid_query: key"),
        ("after=", &[], "invalid_query: after"),
        ("after=1", &["Last-Event-ID: x"], "invalid_query: Last-Event-ID"),
        ("since=1", &[], "invalid_query: unknown parameter"),
        ("after=99999", &[], "future_revision"),
    ] {
        let (status, message) = refusal(node, query, headers);
        assert!(status == 400 && message.starts_with(error), "{query}: {message}");
    }
    assert!(cluster.nodes[0].stop().success());
    assert_eq!(end(&mut other), "stopping");
}

#[test]
fn slow_reader_is_disconnected_and_a_quiet_one_stays_current() {
    let cluster = Cluster::start(1, &["--watch-history=1mb"]);
    let node = &cluster.nodes[cluster.leader()];
    let [mut slow, mut quiet] = ["key=busy", "key=quiet"].map(|query| watch(node, query, &[]));
    // Far more than the history and the socket buffers hold.
    let (mut resp, value) = (node.resp(), "x".repeat(20_000));
    for _ in 0..100 {
        (0..16).for_each(|_| resp.send(&["SET", "busy", &value]).unwrap());
        (0..16).for_each(|_| drop(resp.receive().unwrap()));
    }
    assert_eq!(end(&mut slow), "revision_gone");
    let header = format!("Last-Event-ID: {}", slow.last_event_id().unwrap());
    assert_eq!(refusal(node, "key=busy", &[&header]).0, 410);

    let applied = node.number("applied_index").to_string();
    while quiet.last_event_id() != Some(&applied) {
        assert!(matches!(quiet.next_block().unwrap(), Some(Block::Progress)));
    }
    call(&mut resp, "SET quiet 1");
    assert_eq!(next_change(&mut quiet), "put quiet");
    assert_eq!(next_change(&mut watch(node, &format!("after={applied}"), &[])), "put quiet");
}

#[needs("open-files")]
#[test]
fn watchers_do_not_use_up_the_connection_limit() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit { current: Some(16_000), ..limit };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, raised).unwrap();
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let mut streams: Vec<_> = (0..1_050).map(|_| watch(node, "prefix=k", &[])).collect();
    assert_eq!(http(node.http, "PUT", "/kv/k", br#"{"value":"v"}"#).unwrap().0, 200);
    streams.iter_mut().for_each(|stream| assert_eq!(next_change(stream), "put k"));
    crate::metrics::await_samples(node, "watchers=1050");
    drop(streams);
    crate::metrics::await_samples(node, "watchers=0");
}

#[test]
fn watch_shows_only_readable_keys_and_ends_with_its_permission() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let mut admin = node.resp();
    call(&mut admin, "ACL SETUSER app on >pw +get +scan ~app/a* ~app/b* %W~app/c*");
    call(&mut admin, "ACL SETUSER reader on >pw +get ~app/*");
    let [app, reader] = ["app:pw", "reader:pw"]
        .map(|user| format!("Authorization: Basic {}", STANDARD.encode(user)));
    for (query, user) in
        [("key=app/c", &app), ("prefix=secret", &app), ("db=1", &app), ("prefix=app/", &reader)]
    {
        assert_eq!(refusal(node, query, &[user]).0, 403, "{query}");
    }
    let (mut all, mut one) = (watch(node, "", &[&app]), watch(node, "key=app/a", &[&reader]));
    call(&mut admin, "MSET secret 1 app/c 1 app/b 1 app/aa 1 app/a 1");
    assert_eq!([(); 3].map(|()| next_change(&mut all)), ["put app/b", "put app/aa", "put app/a"]);
    assert_eq!(next_change(&mut one), "put app/a");

    call(&mut admin, "ACL SETUSER app resetkeys ~app/b*");
    call(&mut admin, "ACL DELUSER reader");
    call(&mut admin, "MSET app/a 2 app/b 2");
    assert_eq!(next_change(&mut all), "put app/b");
    assert_eq!(next(&mut one).data["error"], "unauthorized");
    call(&mut admin, "ACL SETUSER app -get");
    assert_eq!(next(&mut all).data["error"], "forbidden");
}
