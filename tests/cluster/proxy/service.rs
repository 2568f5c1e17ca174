//! The proxy as a service: its addresses, its readiness, DNS, and what an operator sees of it.

use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, io, thread};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, http_get};
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{
    Cluster, Host, Port, assert_says, cli, free_port, wait_for, wait_until,
};

use super::{check, receive};

fn why_not_ready(proxy: &Proxy) -> String {
    proxy.wait_for_readiness(false);
    String::from_utf8(http_get(proxy.http, "/readyz").unwrap().1).unwrap()
}

#[test]
fn clients_connect_on_both_loopback_addresses_and_on_a_unix_socket() {
    let (cluster, port) = (Cluster::ready(1, &[]), free_port());
    let path = cluster.dir().join("redis.sock");
    // An earlier process has left its socket's file.
    drop(UnixListener::bind(&path).unwrap());
    wait_until("the socket to close", || UnixStream::connect(&path).is_err());
    let listen = format!("--listen={port},{}", path.display());
    let proxy = cluster.proxy(&[&listen]);
    let mut local = Resp::unix(UnixStream::connect(&path).unwrap());
    assert_eq!(local.say("INCR n"), "1");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
    let node = cluster.nodes[0].address(Port::Resp).to_string();
    let second = cli(&["proxy", &format!("--listen={}", path.display()), &node]);
    assert_says(&second.unwrap_err(), "in use");
    proxy.reload();
    assert_eq!(local.say("INCR n"), "2");
    check(&mut Resp::connect(port).unwrap(), "INCR n -> 3");
    if TcpListener::bind("[::1]:0").is_ok() {
        let address = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
        check(&mut Resp::connect(address).unwrap(), "GET n -> 3");
    }
}

#[test]
fn check_opens_no_port_and_names_a_mistake() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let check = |flag: &str| cli(&["proxy", "--check", "127.0.0.1:1", flag]);
    assert_says(&check(&format!("--listen={}", taken.local_addr().unwrap())).unwrap(), "is valid");
    for (flag, reason) in [
        ("--listen=/no/such/redis.sock", "is missing"),
        ("--listen=redis.sock", "./redis.sock"),
        ("--listen=0.0.0.0:6379", "not a loopback address"),
        ("--listen=/", "is not a socket"),
        ("--listen=unix:", "HOST:PORT"),
        ("--socket-mode=432", "octal"),
        ("--tls-ca-cert-file=/no/such/ca.pem", "ca.pem"),
    ] {
        assert_says(&check(flag).unwrap_err(), reason);
    }
}

#[test]
fn low_limit_on_open_files_is_shared_with_the_clients_and_a_full_proxy_is_not_ready() {
    let cluster = Cluster::ready(1, &[]);
    let enter = ["sh", "-c", r#"ulimit -n 256; exec "$@""#, "sh"].map(String::from).to_vec();
    let seeds = [cluster.nodes[0].address(Port::Resp)];
    let proxy = Proxy::start_on(&Host { enter, ..Host::default() }, &seeds, &[]);
    proxy.wait_for_readiness(true);
    let mut clients = Vec::from_iter((0..192).map(|_| proxy.resp()));
    clients.iter_mut().for_each(|client| check(client, "PING -> PONG"));
    assert_says(&why_not_ready(&proxy), "--max-clients");
    assert_says(&receive(&mut proxy.resp()), "max number of clients");
    clients.pop().unwrap().close();
    proxy.wait_for_readiness(true);
}

#[test]
fn new_client_is_closed_without_an_error_reply_once_the_outage_has_lasted() {
    let mut cluster = Cluster::ready(1, &[]);
    let proxy = cluster.proxy(&["--timeout=1s"]);
    cluster.nodes[0].kill();
    assert_says(&why_not_ready(&proxy), "has failed");
    wait_until("a client to be turned away", || {
        assert_eq!(receive(&mut proxy.resp()), "closed");
        proxy.metric("refused_total") > 0
    });
    cluster.nodes[0].start();
    proxy.wait_for_readiness(true);
    check(&mut proxy.resp(), "PING -> PONG");
}

#[needs("slow-tests")]
#[test]
fn status_lists_each_proxy_while_it_runs() {
    let cluster = Cluster::ready(3, &[]);
    let [first, mut second] = [(); 2].map(|()| cluster.proxy(&[]));
    let _clients = [first.resp(), first.resp(), second.resp()];
    let wait_for_rows = |counts: &[&str]| {
        wait_until("the list of proxies", || {
            let text = cluster.nodes[cluster.follower()].cli(&["cluster", "status"]);
            let text = text.unwrap_or_default();
            let rows = text.lines().skip_while(|line| !line.starts_with("PROXY")).skip(1);
            let mut rows = Vec::from_iter(
                rows.take_while(|line| !line.is_empty())
                    .map(|line| Vec::from_iter(line.split_whitespace().skip(1)).join(" ")),
            );
            rows.sort();
            let expected = |count| format!("127.0.0.1 {} {count}", env!("CARGO_PKG_VERSION"));
            rows == Vec::from_iter(counts.iter().map(expected))
        });
    };
    wait_for_rows(&["1", "2"]);
    second.stop();
    wait_for_rows(&["2"]);
}

/// Passes the connections of a second loopback address to `target`, until the test ends.
fn forward_from_second_address(target: SocketAddr) {
    let listener = TcpListener::bind(("127.0.0.2", target.port())).unwrap();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(target) else { continue };
            let copies = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), copies] {
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
}

/// The proxy gets its own hosts file, and no other source of names.
#[needs("mount-namespaces", "slow-tests")]
#[test]
fn name_that_is_lost_or_wrong_does_no_harm_and_one_that_has_moved_is_followed() {
    const ENTER: &str = r#"cd "$0" && echo 'hosts: files' > nsswitch.conf &&
        mount --bind nsswitch.conf /etc/nsswitch.conf && mount --bind hosts /etc/hosts && exec "$@""#;
    let mut cluster = Cluster::stopped(1, &[]);
    let (dir, node) = (cluster.dir().to_owned(), &mut cluster.nodes[0]);
    let seed = format!("node.test:{}", node.resp);
    node.remove_flag("--resp-peers");
    node.remove_flag(&format!("{}={}", node.id, node.address(Port::Resp)));
    node.add_flag(&format!("--resp-peers={}={seed}", node.id));
    node.start();
    let publish = |address: &str| fs::write(dir.join("hosts"), format!("{address}\n")).unwrap();
    let enter = ["unshare", "--map-root-user", "--mount", "sh", "-c", ENTER, dir.to_str().unwrap()];
    let host = Host { enter: enter.map(String::from).to_vec(), ..Host::default() };
    publish("127.0.0.1 node.test");
    let proxy = Proxy::start_on(&host, &[seed], &["--timeout=60s"]);
    let mut client = proxy.resp();
    check(&mut client, "INCR n -> 1");
    for (round, line) in [(2, "127.0.0.3 node.test"), (3, "")] {
        publish(line);
        node.restart();
        check(&mut client, &format!("INCR n -> {round}"));
        proxy.reload();
        check(&mut proxy.resp(), &format!("GET n -> {round}"));
    }
    wait_until("the warning", || proxy.log().contains("cannot look up a node's name"));
    forward_from_second_address(node.address(Port::Resp));
    publish("127.0.0.2 node.test");
    wait_for("the new address", || proxy.log().find("to=127.0.0.2"));
    check(&mut client, "INCR n -> 4");
}
