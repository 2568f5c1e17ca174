//! Connections that move after their password has been removed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, Node, Port, assert_says, wait_until};

use super::{check, receive};

const CREATE: &str = "on >old ~* +@all";

fn log_in(proxy: &Proxy, user: &str) -> Resp {
    let mut client = proxy.resp();
    check(&mut client, &format!("AUTH {user} old -> OK"));
    client
}

/// Sends `AUTH app old` as a proxy with this secret would. Returns the connection and the reply.
fn speak(node: &Node, header: &str, secret: u8) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(node.address(Port::Resp)).unwrap();
    let login = "*3\r\n$4\r\nAUTH\r\n$3\r\napp\r\n$3\r\nold\r\n";
    write!(stream, "RAFTKV.PROXY 1 - 0 0 0 {secret}\r\n{header}\r\n{login}").unwrap();
    let reply = BufReader::new(&stream).lines().nth(1).unwrap().unwrap();
    (stream, reply)
}

#[needs("slow-tests")]
#[test]
fn connection_outlives_its_password_but_not_its_user() {
    let mut cluster = Cluster::ready(3, &[]);
    let (proxy, users) = (cluster.proxy(&["--timeout=60s"]), ["app", "disabled", "replaced"]);
    users.iter().for_each(|user| _ = cluster.run(&format!("ACL SETUSER {user} {CREATE}")));
    let [mut app, mut disabled, mut replaced] = users.map(|user| log_in(&proxy, user));
    let mut admin = proxy.resp();
    users.iter().for_each(|it| check(&mut admin, &format!("ACL SETUSER {it} >new <old -> OK")));
    check(&mut admin, "ACL SETUSER disabled off -> OK; ACL DELUSER replaced -> 1");
    check(&mut admin, "ACL SETUSER replaced on >new ~* +@all -> OK");
    assert_says(&proxy.resp().say("AUTH app old"), "WRONGPASS");
    for round in 1..=3 {
        check(&mut app, &format!("INCR n -> {round}; ACL WHOAMI -> app"));
        let leader = cluster.settle();
        assert!(cluster.nodes[leader].stop().success());
        check(&mut app, "PING -> PONG");
        cluster.nodes[leader].start();
        cluster.assert_converged();
    }
    proxy.reload();
    check(&mut app, "INCR n -> 4");
    assert_eq!([receive(&mut disabled), receive(&mut replaced)], ["closed"; 2]);
}

#[test]
fn old_password_needs_the_secret_of_an_open_connection_and_ends_with_client_kill() {
    let cluster = Cluster::ready(3, &[]);
    cluster.run(&format!("ACL SETUSER app {CREATE}"));
    let (holder, other) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let (_open, reply) = speak(holder, "RUN 1 0", 7);
    assert_eq!(reply, "+OK");
    cluster.run("ACL SETUSER app >new <old");
    cluster.assert_converged();
    wait_until("the announcement", || speak(other, "RESTORE 1", 7).1 == "+OK");
    assert_says(&speak(other, "RESTORE 1", 8).1, "-");
    assert_says(&speak(other, "RUN 1 0", 7).1, "-");
    // In redirect mode, this command kills the clients of one node.
    holder.run("CLIENT KILL USER app");
    [holder, other].iter().for_each(|node| assert_says(&speak(node, "RESTORE 1", 7).1, "-"));
}
