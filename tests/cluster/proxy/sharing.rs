//! The clients of a proxy share a link and log entries, but each keeps its identity and replies.

use std::io::{Read, Write};
use std::net::TcpStream;

use raftkv_test_support::process::client::encode;
use raftkv_test_support::process::{Cluster, ONE_LEADER, assert_says};

use super::{check, receive};

#[test]
fn mixed_pipelines_share_log_entries_and_get_the_replies_of_a_direct_connection() {
    let cluster = Cluster::ready(1, &[ONE_LEADER]);
    let (node, proxy) = (&cluster.nodes[0], cluster.proxy(&[]));
    for series in [
        "MULTI; INCR n#; EXPIRE n# 600; EXEC",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 n#; GET s#; SET s# v",
        "RPUSH q# job; BLPOP q# 1",
        "WATCH n#; GET n#; MULTI; INCR n#; EXEC; PING",
        "SELECT 1; INCR n#; CLIENT SETNAME c#; SELECT 0; INCR n#",
    ] {
        let mut requests = Vec::new();
        let lines = Vec::from_iter((0..50).map(|task| series.replace('#', &task.to_string())));
        for line in lines.iter().flat_map(|it| it.split("; ")).chain(["QUIT"]) {
            encode(&Vec::from_iter(line.split(' ')), &mut requests);
        }
        let [direct, proxied] = [node.resp(), proxy.resp()].map(|client| {
            node.run("FLUSHALL");
            let before = node.number("commit_index");
            let replies = String::from_utf8(client.converse(&requests)).unwrap();
            (replies, node.number("commit_index") - before)
        });
        assert_eq!(proxied.0, direct.0, "{series}");
        assert!(proxied.1 <= 10, "{series}: {} entries", proxied.1);
    }
}

#[test]
fn writes_of_many_clients_share_one_link_and_log_entries() {
    const CLIENTS: u64 = 100;
    let cluster = Cluster::ready(1, &[ONE_LEADER]);
    let (node, proxy) = (&cluster.nodes[0], cluster.proxy(&[]));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| proxy.resp()));
    clients.iter_mut().for_each(|client| check(client, "PING -> PONG"));
    let before = node.number("commit_index");
    // The proxy reads all writes at once when it continues.
    proxy.signal(rustix::process::Signal::STOP);
    clients.iter_mut().zip(0..).for_each(|(client, at)| client.send_line(&format!("INCR n{at}")));
    proxy.signal(rustix::process::Signal::CONT);
    clients.iter_mut().for_each(|client| assert_eq!(receive(client), "1"));
    assert!(node.number("commit_index") - before < CLIENTS / 2);
    let list = node.say("CLIENT LIST");
    let mut links = Vec::from_iter(list.lines().filter_map(|line| line.split(" proxy=").nth(1)));
    assert_eq!(links.len() as u64, CLIENTS);
    links.dedup();
    assert_eq!(links.len(), 1, "{list}");
}

#[test]
fn node_sees_the_address_of_the_client() {
    let cluster = Cluster::ready(1, &[]);
    let (node, proxy) = (&cluster.nodes[0], cluster.proxy(&[]));
    node.run("CONFIG SET slowlog-log-slower-than 0");
    let mut client = TcpStream::connect(proxy.address).unwrap();
    client.write_all(b"SET k v\r\n").unwrap();
    client.read_exact(&mut [0; 5]).unwrap();
    let address = client.local_addr().unwrap().to_string();
    assert_says(&node.say("CLIENT LIST"), &format!(" addr={address} "));
    assert_says(&node.say("SLOWLOG GET"), &address);
    assert_eq!(node.say(&format!("CLIENT KILL ADDR {address}")), "1");
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
}

#[test]
fn dump_of_redis_cli_arrives_whole() {
    let cluster = Cluster::ready(1, &[]);
    let proxy = cluster.proxy(&[]);
    cluster.nodes[0].run("SETRANGE large 500000 x");
    let output = proxy.resp().converse(b"REPLCONF capa eof\r\nREPLCONF rdb-only 1\r\nSYNC\r\n");
    let (mark, file) = output.strip_prefix(b"+OK\r\n+OK\r\n$EOF:").unwrap().split_at(40);
    assert!(file.starts_with(b"\r\nREDIS") && file.ends_with(mark));
    assert_eq!(proxy.metric("disconnected_total"), 0);
}

#[test]
fn monitor_shows_once_a_command_that_the_proxy_sends_again() {
    let cluster = Cluster::ready(1, &[]);
    let (mut monitor, proxy) = (cluster.nodes[0].resp(), cluster.proxy(&[]));
    check(&mut monitor, "MONITOR -> OK");
    let (lines, mut requests) = (["HGETALL h", "SET a 1", "PING", "KEYS *", "DEL a"], Vec::new());
    for line in lines.into_iter().chain(["QUIT"]) {
        encode(&Vec::from_iter(line.split(' ')), &mut requests);
    }
    proxy.resp().converse(&requests);
    for line in lines {
        assert_says(&receive(&mut monitor), line.split(' ').next().unwrap());
    }
}
