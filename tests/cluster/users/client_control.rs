//! In forward mode and through the proxy, CLIENT PAUSE, KILL and UNBLOCK cover every node.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp};
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, Port, TIMEOUT, assert_says, wait_until,
};

use super::{converse, log_in};

const HELD: Duration = Duration::from_millis(300);

fn assert_holds_writes(node: &Node) {
    let mut client = Resp::connect_within(node.address(Port::Resp), HELD).unwrap();
    assert!(client.call(&["SET", "k", "resp"]).is_err());
    let mut http = Http::connect_within(node.address(Port::Http), HELD).unwrap();
    assert!(http.call("PUT", "/kv/k", &[], br#"{"value":"http"}"#).is_err());
    assert_eq!(node.say("GET k"), "before");
}

#[needs("slow-tests")]
#[test]
fn pause_holds_the_writes_of_every_node_also_after_a_restart() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut admin = cluster.nodes[leader].resp();
    converse(&mut admin, "SET k before => OK\n CLIENT PAUSE 600000 WRITE => OK");
    cluster.nodes.iter().for_each(assert_holds_writes);
    cluster.nodes[follower].restart();
    cluster.nodes[follower].wait_for_readiness(true);
    assert_holds_writes(&cluster.nodes[follower]);
    assert_eq!(cluster.nodes[follower].say("CLIENT UNPAUSE"), "OK");
    cluster.nodes.iter().for_each(|node| assert_eq!(node.say("SET k after"), "OK"));

    cluster.nodes[follower].kill();
    assert_says(&admin.say("CLIENT PAUSE 600000 WRITE"), "nothing was done");
    assert_says(&admin.say("CLIENT KILL TYPE pubsub"), "no confirmation from node");
    assert_eq!(admin.say("SET k again"), "OK");
}

#[needs("slow-tests")]
#[test]
fn kill_and_unblock_through_the_proxy_reach_every_node() {
    let cluster = Cluster::ready(2, &[]);
    let proxy = cluster.proxy(&[]);
    let mut admin = proxy.resp();
    converse(&mut admin, "ACL SETUSER app on >pw ~* +@all => OK");
    let follower = &cluster.nodes[cluster.follower()];
    let mut reader = follower.resp();
    let id = reader.say("CLIENT ID");
    converse(&mut reader, "READONLY => OK");
    reader.send_line("XREAD BLOCK 0 STREAMS jobs $");
    wait_until("the blocked client", || admin.say(&format!("CLIENT UNBLOCK {id}")) == "1");
    assert_eq!(admin.say(&format!("CLIENT KILL ID {id}")), "1");

    let mut clients = Vec::from_iter(cluster.nodes.iter().map(|node| log_in(node, "app pw")));
    let mut watch = TcpStream::connect(follower.address(Port::Http)).unwrap();
    watch.set_read_timeout(Some(TIMEOUT)).unwrap();
    watch
        .write_all(b"GET /watch HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer app:pw\r\n\r\n")
        .unwrap();
    watch.read_exact(&mut [0; 12]).unwrap();
    assert_eq!(admin.say("CLIENT KILL USER app"), "3");
    clients.iter_mut().for_each(|client| assert_eq!(client.say("PING"), "closed"));
    let mut events = String::new();
    watch.read_to_string(&mut events).unwrap();
    assert_says(&events, "CLIENT KILL");
}
