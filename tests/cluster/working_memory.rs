//! Working memory on a real node: large reads at once, and clients that do not read their replies.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use raftkv_test_support::process::client::{Resp, Value, http};
use raftkv_test_support::process::{Cluster, FORWARD, Node, Permit, TIMEOUT};

/// A list of this length takes 4 MB, and a reply with all of it 40 MB.
const ELEMENTS: usize = 1_000_000;
const READ_ALL: &str = "LRANGE list 0 -1\r\n";

/// Starts a node that may allocate 320 MiB, and has 51 MiB of working memory.
fn small_node(flags: &[&str]) -> Cluster {
    let enter = ["prlimit", "--core=0", "--data=335544320"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::stopped(1, flags);
    cluster.nodes[0].host.enter = enter;
    cluster.start_all();
    let mut resp = cluster.nodes[cluster.leader()].resp();
    let push: Vec<_> = ["RPUSH", "list"].into_iter().chain(["abc"; 10_000]).collect();
    for _ in 0..ELEMENTS / 10_000 {
        assert!(matches!(resp.call(&push), Ok(Value::Integer(_))));
    }
    cluster
}

fn send(node: &Node, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", node.resp)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("{requests}QUIT\r\n").as_bytes()).unwrap();
    stream
}

/// Reads replies up to that of QUIT, and returns how many whole lists their size amounts to.
fn lists_received(mut stream: impl Read) -> usize {
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).unwrap();
    assert!(replies.ends_with(b"+OK\r\n"), "the connection was closed early");
    replies.len() / (ELEMENTS * b"$3\r\nabc\r\n".len())
}

fn error(resp: &mut Resp, args: &[&str]) -> String {
    match resp.call(args).unwrap() {
        Value::Error(text) => text,
        _ => panic!("{args:?} was served"),
    }
}

#[test]
#[ignore = "heavy"]
fn large_reads_that_do_not_fit_together_all_succeed() {
    let _alone = Permit::exclusive();
    let cluster = small_node(&[FORWARD]);
    let node = &cluster.nodes[0];
    let transaction = format!("MULTI\r\nSET k v\r\n{READ_ALL}EXEC\r\n");
    let pipeline = READ_ALL.repeat(2);
    std::thread::scope(|scope| {
        for (requests, lists) in [(READ_ALL, 1), (&transaction, 1), (&pipeline, 2)].repeat(3) {
            scope.spawn(move || assert_eq!(lists_received(send(node, requests)), lists));
        }
    });
    // All but the first three replies exceed the limit of a response.
    let body = format!("[{}]", [r#"["LRANGE","list",0,-1]"#; 8].join(","));
    assert_eq!(http(node.http, "POST", "/command", body.as_bytes()).unwrap().0, 200);

    let mut resp = node.resp();
    resp.call(&["SADD", "set", "member"]).unwrap();
    let script = "return redis.call('SRANDMEMBER', 'set', -1000000)";
    for args in [&["SRANDMEMBER", "set", "-1000000"][..], &["EVAL", script, "0"]] {
        let text = error(&mut resp, args);
        assert!(text.starts_with("OOM") && text.contains("--node-memory"), "{text}");
    }
}

#[test]
#[ignore = "heavy"]
fn client_that_reads_nothing_is_closed_only_when_its_memory_is_needed() {
    let _alone = Permit::exclusive();
    let cluster = small_node(&[]);
    let node = &cluster.nodes[0];
    let stall = || {
        let mut stream = BufReader::new(send(node, READ_ALL));
        assert_eq!(stream.fill_buf().unwrap()[0], b'*');
        stream
    };
    let slow = stall();
    let Ok(Value::Array(page)) = node.resp().call(&["LRANGE", "list", "0", "9999"]) else {
        panic!("a moderate read must not wait for a large one")
    };
    assert_eq!((page.len(), lists_received(slow)), (10_000, 1));

    let _stalled = stall();
    assert_eq!(lists_received(send(node, READ_ALL)), 1);
    node.wait_for_log("their memory is needed");
}
