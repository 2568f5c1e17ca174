//! Sources with RDB version 15, or with a format that the importer does not know. The test servers
//! are older, so a proxy changes the version in their replies.

use std::collections::BTreeSet;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::thread::spawn;

use raftkv_test_support::keyspace::rdb::{entry, file, payload};
use raftkv_test_support::needs;
use raftkv_test_support::process::Port;
use raftkv_test_support::process::client::{Resp, Value, encode};

use super::content::{assert_equal, assert_equals_shards, bytes, field, fill, items};
use super::harness::{
    Importer, SYSTEM, Server, assert_says, await_copy, call, import, start_cluster,
};
use super::shards::start_redis_cluster;

const FALLBACK: &str = "falls back to ordinary read commands";

/// Starts a proxy for a server, and returns its URL. `intercept` gets each command and the
/// connection to the server. If it returns a reply, the command is not passed on.
fn start_proxy(
    server: &Server,
    intercept: impl Fn(&[&[u8]], &mut Resp) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, port) = (format!("redis://{}", listener.local_addr().unwrap()), server.port);
    let serve = Arc::new(move |client: TcpStream| -> Option<()> {
        client.set_nodelay(true).ok()?;
        let (mut client, mut server) = (Resp::over(client), Resp::connect(port).ok()?);
        loop {
            let command = items(client.receive().ok()?);
            let command: Vec<_> = command.iter().map(bytes).collect();
            if let Some(reply) = intercept(&command, &mut server) {
                client.send_raw(&reply).ok()?;
                continue;
            }
            server.send(&command).ok()?;
            loop {
                server.receive().ok()?;
                client.send_raw(server.raw()).ok()?;
                if command[0] != b"PSUBSCRIBE" {
                    break;
                }
            }
        }
    });
    spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = Arc::clone(&serve);
            spawn(move || serve(client));
        }
    });
    url
}

fn bulk(content: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", content.len()).as_bytes(), content, b"\r\n"].concat()
}

/// Returns the reply to PSYNC that sends this snapshot.
fn full_resync(snapshot: &[u8]) -> Vec<u8> {
    let head = format!("+FULLRESYNC {} 1\r\n${}\r\n", "a".repeat(40), snapshot.len());
    [head.as_bytes(), snapshot].concat()
}

/// Starts a proxy whose snapshot and payloads have this version, and a content that no version has.
fn start_newer(server: &Server, version: u16) -> String {
    let header =
        if version < 80 { format!("REDIS00{version}") } else { format!("VALKEY0{version}") };
    start_proxy(server, move |command, _| match command {
        [b"PSYNC", ..] => Some(full_resync(&file(&header, b"\x63"))),
        [b"DUMP", _] | [b"FUNCTION", b"DUMP"] => Some(bulk(&payload(b"\x00\x05wrong", version))),
        _ => None,
    })
}

#[needs("redis-7.0", "redis-8.8", "valkey-9.1", "slow-tests")]
#[test]
fn unknown_version_is_copied_with_ordinary_commands() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let sources: [(_, _, &[&str]); 3] =
        [("redis-8.8", 16, &[]), ("valkey-9.1", 81, &["--scan"]), (SYSTEM, 17, &[])];
    for (name, version, flags) in sources {
        let server = Server::start(name, &[]);
        call(&mut node.resp(), "FLUSHALL");
        fill(&mut server.resp());
        server.run(&["ZADD big-zset inf top 5e-324 tiny", "SETRANGE long 600000 x"]);
        let wide = "local t={} for i=1,400 do t[i]=i end t[2]=string.rep('x',16378) \
                    return redis.call('xadd','wide','18446744073709551615-*',unpack(t))";
        server.resp().call(&["EVAL", wide, "0"]).unwrap();
        let url = start_newer(&server, version);
        let output = Importer::start(node, &url, flags).end().unwrap();
        let cause = format!("RDB version {version} is not supported");
        assert_says(&output, &[&cause, FALLBACK, "verified: 28 keys and 1 function libraries"]);
        assert_says(
            &output,
            &["left out: any state of keys", "left out: the exact delivery times"],
        );
        assert_equal(server.resp(), node.resp(), name);
        // This compares with the server's own snapshot.
        assert_says(&node.cli(&["import", &server.url(), "--verify"]).unwrap(), &["verified"]);
    }
}

#[needs("redis-8.8")]
#[test]
fn unknown_version_is_followed_verified_and_filtered() {
    let server = Server::start("redis-8.8", &["--notify-keyspace-events", "EA"]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, url) = (&cluster.nodes[0], start_newer(&server, 16));
    server.run(&["MSET chosen 1 gone 2", "HSET h a 1"]);
    let output = Importer::start(node, &url, &["--match", "chosen"]).end().unwrap();
    assert_says(&output, &[FALLBACK, "imported 1 keys"]);
    assert_says(&node.cli(&["import", &url, "--verify"]).unwrap_err(), &["differ in 2 of 3 keys"]);

    let mut importer = Importer::start(node, &url, &["--follow", "--replace"]);
    importer.await_output("imported 3 keys");
    server.run(&["DEL gone", "HPEXPIREAT h 4102444800000 FIELDS 1 a", "RPUSH list a b"]);
    await_copy(&server, node);
    importer.await_safe();
    assert_eq!(importer.stop().unwrap().matches(FALLBACK).count(), 1);
    assert_equal(server.resp(), node.resp(), "after following");
}

#[needs("redis-8.8")]
#[test]
fn key_with_unknown_encoding_is_named_and_copied() {
    let server = Server::start("redis-8.8", &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    server.run(&["HSET odd a 1", "SET plain v"]);
    for (first_byte, flags) in [(99, &[][..]), (99, &["--scan"]), (241, &["--scan"])] {
        let odd = payload(&[first_byte, 0], 15);
        let url = start_proxy(&server, move |command, _| match command {
            [b"PSYNC", ..] => Some(full_resync(&file("REDIS0015", &entry(b"odd", &odd)))),
            [b"DUMP", b"odd"] => Some(bulk(&odd)),
            _ => None,
        });
        call(&mut node.resp(), "FLUSHALL");
        let output = Importer::start(node, &url, flags).end().unwrap();
        assert_says(&output, &["key \"odd\"", &format!(" {first_byte})"), FALLBACK]);
        assert_equal(server.resp(), node.resp(), "an unknown encoding");
    }
}

#[needs("redis-8.8")]
#[test]
fn ordinary_commands_name_what_they_cannot_copy() {
    let server = Server::start("redis-8.8", &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    server.run(&[
        "VADD vectors VALUES 2 1 2 a",
        "XADD s 1-1 a 1",
        "XADD s 2-1 a 2",
        "XCFGSET s IDMP-MAXSIZE 7",
        "XADD s IDMP producer message * a 3",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g alice STREAMS s >",
        "XNACK s g FAIL IDS 2 2-1 1-1",
    ]);
    let run = |flags: &[&str]| {
        Importer::start(node, &server.url(), &[&["--read-commands"], flags].concat()).end()
    };
    let refusal = "key \"vectors\" in database 0: type vectorset is not supported";
    assert_says(&run(&[]).unwrap_err(), &[refusal, "Nothing was imported"]);
    assert_eq!(call(&mut resp, "DBSIZE"), Value::Integer(0));

    let output = run(&["--skip-unsupported"]).unwrap();
    for lost in ["the state of idempotent producers", "the order in which XNACK"] {
        assert_says(&output, &[&format!("key \"s\" in database 0 is imported without {lost}")]);
    }
    let info = call(&mut resp, "XINFO STREAM s");
    assert_eq!(field(&info, "idmp-maxsize"), Value::Integer(7));
    for line in ["XPENDING s g - 2-1 10", "XINFO GROUPS s"] {
        assert_eq!(call(&mut resp, line), call(&mut server.resp(), line), "{line}");
    }

    server.run(&["HSETEX h EX 1000 FIELDS 1 a 1", "ACL SETUSER default -hpexpiretime"]);
    assert_says(&run(&["--skip-unsupported"]).unwrap_err(), &["key \"h\"", "NOPERM"]);
}

#[needs("redis-7.0")]
#[test]
fn values_that_change_between_pages_are_copied() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let script = "for i=1,1500 do for _,k in ipairs{'retyped','deleted'} do redis.call('rpush',k,i) \
                  end end redis.call('sadd','set','a','b') redis.call('xadd','s','1-1','a',1)";
    server.resp().call(&["EVAL", script, "0"]).unwrap();
    let has_added = AtomicBool::new(false);
    let url = start_proxy(&server, move |command, server| {
        match command {
            [b"LRANGE", b"retyped", b"32", _] => drop(call(server, "SET retyped text")),
            [b"LLEN", b"deleted"] => drop(call(server, "DEL deleted")),
            [b"XRANGE", ..] if !has_added.swap(true, SeqCst) => {
                drop(call(server, "XADD s 2-1 a 2"))
            }
            // Both pages have the member "a", as after a table has shrunk.
            [b"SSCAN", _, b"0", ..] => return Some(b"*2\r\n$1\r\n7\r\n*1\r\n$1\r\na\r\n".to_vec()),
            [b"SSCAN", ..] => {
                return Some(b"*2\r\n$1\r\n0\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n".to_vec());
            }
            _ => {}
        }
        None
    });
    let output = Importer::start(node, &url, &["--read-commands"]).end().unwrap();
    assert_says(&output, &["imported 3 keys", "1 keys differ", "verified: 3 keys"]);
    assert_equal(server.resp(), node.resp(), "after the changes");
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn only_values_with_many_or_large_elements_are_read_alone() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let script = "for i=1,900 do for k=1,20 do redis.call('rpush','medium'..k,i) end end \
                  for i=1,1100 do redis.call('rpush','many',i) end \
                  for i=1,40 do redis.call('rpush','large',string.rep('x',2000)) end \
                  for i=1,200 do redis.call('rpush','mixed',('x'):rep(i>32 and 2000 or 1)) end";
    server.resp().call(&["EVAL", script, "0"]).unwrap();
    // The importer asks for the length only of a list that it reads alone.
    let (lengths, asked) = mpsc::channel();
    let url = start_proxy(&server, move |command, _| {
        if let [b"LLEN", key] = command {
            lengths.send(String::from_utf8_lossy(key).into_owned()).unwrap();
        }
        None
    });
    Importer::start(&cluster.nodes[0], &url, &["--read-commands"]).end().unwrap();
    assert_equal(server.resp(), cluster.nodes[0].resp(), "lists of several sizes");
    let expected = ["large", "many", "mixed"].map(String::from);
    assert_eq!(BTreeSet::from_iter(asked.try_iter()), expected.into());
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn redis_cluster_is_copied_with_ordinary_commands() {
    let servers = start_redis_cluster(0);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    node.cli(&["import", &servers[0].url(), "--read-commands"]).unwrap();
    assert_equals_shards(servers.iter().map(Server::resp).collect(), node.resp(), "three shards");
}

/// The test servers lack the JSON module, so the source is another raftkv.
#[test]
fn documents_are_copied_with_ordinary_commands() {
    let ((source, _), (target, _)) = (start_cluster(1, &[]), start_cluster(1, &[]));
    let text = r#"{"a":[1,2.5,null],"b":"é"}"#;
    source.nodes[0].resp().call(&["JSON.SET", "doc", "$", text]).unwrap();
    let url = format!("redis://{}", source.nodes[0].address(Port::Resp));
    target.nodes[0].cli(&["import", &url, "--read-commands"]).unwrap();
    assert_eq!(call(&mut target.nodes[0].resp(), "JSON.GET doc").text(), Some(text));
}

#[needs("redis-7.0")]
#[test]
fn document_is_copied_under_the_type_name_of_upstash() {
    let (server, (target, _)) = (Server::start(SYSTEM, &[]), start_cluster(1, &[]));
    server.run(&["SET doc placeholder"]);
    let url = start_proxy(&server, |command, _| match command[0] {
        b"TYPE" => Some(b"+json\r\n".to_vec()),
        b"JSON.GET" => Some(bulk(b"[1]")),
        _ => None,
    });
    target.nodes[0].cli(&["import", &url, "--read-commands"]).unwrap();
    assert_eq!(call(&mut target.nodes[0].resp(), "JSON.GET doc").text(), Some("[1]"));
}

#[test]
fn files_of_version_15_are_read_and_newer_ones_refused() {
    let (cluster, _) = start_cluster(1, &[]);
    let (node, path) = (&cluster.nodes[0], cluster.dir().join("appendonly.aof"));
    // A template with the field "f", a hash that refers to it, and what HIMPORT SET logs.
    let aof = |header, version| {
        let mut aof = file(header, b"\xf2\x00\x01\x01f\x20\x01h\x00\x01v");
        let hash = [&b"\x1f\x01\x01\x01g\x01w"[..], &[version, 0], &[0; 8]].concat();
        encode(&[&b"RESTORE"[..], b"later", b"0", &hash, b"REPLACE"], &mut aof);
        aof
    };
    let unknown_type = file("REDIS0015", b"\x21\x07limiter\x00");
    for (content, expected) in [
        (aof("REDIS0016", 15), ["appendonly.aof", "RDB version 16", "import redis://HOST:PORT"]),
        (aof("VALKEY081", 15), ["appendonly.aof", "RDB version 81", "import redis://HOST:PORT"]),
        (unknown_type, ["key \"limiter\"", "value type 33", "import redis://HOST:PORT"]),
        (aof("REDIS0015", 16), ["key \"later\"", "RESTORE", "--read-commands"]),
    ] {
        fs::write(&path, content).unwrap();
        assert_says(&import(node, &path, &[]).unwrap_err(), &expected);
    }
    assert_eq!(call(&mut node.resp(), "DBSIZE"), Value::Integer(0));
    fs::write(&path, aof("REDIS0015", 15)).unwrap();
    import(node, &path, &[]).unwrap();
    let values = ["HGET h f", "HGET later g"].map(|line| call(&mut node.resp(), line));
    assert_eq!(values, [Value::Bulk(b"v".to_vec()), Value::Bulk(b"w".to_vec())]);
}
