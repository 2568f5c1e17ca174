//! What the proxy and its protocol refuse: other users' records, memory, and unfit clusters.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{ANSWER_DEADLINE, encode};
use raftkv_test_support::process::redis::{CURRENT, Redis};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, Node, Port, assert_says, cli, free_port, wait_until};

use super::{check, receive};

/// Sends a greeting and requests, as a library would. Returns the output without session states.
fn speak(node: &Node, cluster: &str, requests: &[(&str, &str)]) -> String {
    let mut input = format!("RAFTKV.PROXY 1 {cluster} 0 0\r\n").into_bytes();
    for (header, command) in requests {
        input.extend(format!("{header}\r\n").bytes());
        encode(&Vec::from_iter(command.split(' ')), &mut input);
    }
    input.extend(b"RUN 1 0\r\n*1\r\n$4\r\nQUIT\r\n");
    let mut stream = TcpStream::connect(node.address(Port::Resp)).unwrap();
    stream.set_read_timeout(Some(ANSWER_DEADLINE)).unwrap();
    stream.write_all(&input).unwrap();
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    Vec::from_iter(lines.filter(|line| !line.starts_with("@state"))).join(" ")
}

#[test]
fn record_belongs_to_its_user_and_a_write_needs_an_id_and_a_cluster() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    node.run("ACL SETUSER other on >secret ~* +@all");
    let id = node.status().unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let (run, settle) = (("RUN 1 0 5 0 1", "INCR n"), ("SETTLE 1 5 0 1", "INCR n"));
    let login = ("RUN 1 0", "AUTH other secret");
    assert_eq!(speak(node, &id, &[run]), "@ready :1 @end 1 +OK @close");
    assert_eq!(speak(node, &id, &[login, settle]), "@ready +OK @end 1 @end 0 +OK @close");
    assert_eq!(speak(node, &id, &[settle]), "@ready :1 @end 1 +OK @close");
    assert_eq!(speak(node, &id, &[("RUN 1 0", "INCR n")]), "@ready");
    assert_eq!(speak(node, "-", &[("RUN 1 0 5 0 2", "INCR n")]), "@ready");
    assert_eq!(speak(node, "abc", &[("RUN 1 0 5 0 2", "INCR n")]), "");
    assert_eq!(node.say("GET n"), "1");
}

#[test]
fn monitor_omits_settled_writes_and_restored_sessions() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    let id = node.status().unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let mut monitor = node.resp();
    check(&mut monitor, "MONITOR -> OK");
    speak(node, &id, &[("RUN 1 0 5 0 1", "INCR n")]);
    let moved = [("RESTORE 1", "SELECT 0"), ("SETTLE 1 5 0 1", "INCR n"), ("RUN 1 0", "GET n")];
    speak(node, &id, &moved);
    for command in ["INCR", "QUIT", "GET"] {
        assert_says(&receive(&mut monitor), command);
    }
}

#[test]
fn client_has_the_rights_of_its_login_and_can_be_killed() {
    let cluster = Cluster::ready(1, &[]);
    let (mut admin, proxy) = (cluster.nodes[0].resp(), cluster.proxy(&[]));
    check(
        &mut admin,
        "ACL SETUSER app on >secret ~app:* +get +set -> OK; ACL SETUSER default resetpass >admin -> OK",
    );
    let mut client = proxy.resp();
    assert_says(&client.say("SET app:k v"), "NOAUTH");
    check(&mut client, "AUTH app secret -> OK; SET app:k v -> OK");
    assert_says(&client.say("GET other"), "NOPERM");
    assert_says(&client.say("RAFTKV.VERSIONS x"), "unknown command");
    check(&mut admin, "CLIENT KILL USER app -> 1");
    assert_eq!(receive(&mut client), "closed");
    assert_eq!(proxy.metric("resumed_total"), 0);
}

#[test]
fn half_closed_client_gets_the_replies_to_a_pipeline_that_it_has_sent_without_reading() {
    const COMMANDS: usize = 20_000;
    let cluster = Cluster::ready(1, &[]);
    let proxy = cluster.proxy(&[]);
    let value = "v".repeat(500);
    let mut stream = TcpStream::connect(proxy.address).unwrap();
    stream.write_all(format!("SET k {value} GET\n").repeat(COMMANDS).as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies.matches(&value).count(), COMMANDS - 1);
}

#[test]
fn clients_that_read_nothing_are_closed_at_the_memory_limit_and_others_are_served() {
    const LIMIT: u64 = 4 << 20;
    let cluster = Cluster::ready(1, &[]);
    let proxy = cluster.proxy(&[&format!("--max-memory={LIMIT}")]);
    let (mut client, mut greedy) = (proxy.resp(), proxy.resp());
    check(&mut client, "SETRANGE large 2000000 x -> 2000001");
    let requests = "GET large\n".repeat(10_000);
    while greedy.send_raw(requests.as_bytes()).is_ok() {
        assert!(proxy.metric("memory_bytes") < 2 * LIMIT);
        assert_eq!(client.run("GET large").text().map(str::len), Some(2_000_001));
    }
    wait_until("the memory to be free", || proxy.metric("memory_bytes") < 1 << 10);
    client.send_raw(b"*2\r\n$3\r\nGET\r\n$2000000\r\n").unwrap();
    assert_says(&receive(&mut client), "--max-memory");
}

#[test]
fn sharded_deployment_is_refused() {
    let sharded = Sharded::ready(2, 1, &[]);
    let node = sharded.all.nodes[0].address(Port::Resp).to_string();
    let listen = format!("--listen={}", free_port());
    assert_says(&cli(&["proxy", &listen, &node]).unwrap_err(), "sharded deployment");
}

#[needs("redis-8.8")]
#[test]
fn server_without_the_protocol_is_refused() {
    let redis = Redis::start(CURRENT);
    let listen = format!("--listen={}", free_port());
    let node = format!("127.0.0.1:{}", redis.port);
    assert_says(&cli(&["proxy", &listen, &node]).unwrap_err(), "too old for the proxy");
}
