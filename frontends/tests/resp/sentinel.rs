//! The Sentinel port, over real connections to a server with a scripted cluster view.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::resp::sentinel::{Options, PeerTable, serve};
use raftkv_frontends::{Role, Routing, resp};
use raftkv_test_mock::http::{Client, Memory, node, patiently};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use crate::conversation::connect;

const ADDRESS: &str = "SENTINEL get-master-addr-by-name main";

/// The sentinel of node A (127.0.0.1:7001), which leads node B (`[::1]:7002`).
struct Sentinel {
    kv: Memory,
    peers: PeerTable,
    address: SocketAddr,
}

impl Sentinel {
    async fn start(configure: impl FnOnce(&mut Options)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, kv) = (listener.local_addr().unwrap(), Memory::new());
        let (peers, mut options) = (PeerTable::default(), Options::new("main"));
        peers.set_port(node("B"), Some(26_002));
        configure(&mut options);
        let (backend, stop) = (kv.clone().into(), std::future::pending());
        tokio::spawn(serve(listener, None, backend, peers.clone(), options, stop));
        Self { kv, peers, address }
    }

    /// Connects and sends commands that are separated by semicolons.
    async fn send(&self, commands: &str) -> Client {
        let mut client = Client(TcpStream::connect(self.address).await.unwrap());
        client.send(commands.replace(';', "\r\n") + "\r\n").await;
        client
    }

    async fn expect(&self, commands: &str, part: &str) {
        let replies = flatten(&self.send(&format!("{commands};QUIT")).await.rest().await);
        assert!(replies.contains(part), "{commands}: {replies}");
    }
}

/// Joins the lines of RESP with spaces, without the lengths of bulk strings.
fn flatten(wire: &str) -> String {
    wire.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

async fn read_until(client: &mut Client, end: &str) -> String {
    let mut wire = String::new();
    while !wire.ends_with(&format!("{end}\r\n")) {
        wire.push(patiently(client.0.read_u8()).await.unwrap().into());
    }
    flatten(&wire)
}

#[tokio::test]
async fn panic_closes_only_its_connection_after_an_error() {
    let sentinel = Sentinel::start(|_| ()).await;
    sentinel.kv.panic_next();
    sentinel.expect("PING;SENTINEL FAILOVER main", "+PONG -TIMEOUT The outcome is unknown").await;
    raftkv_test_mock::assert_panic_reported("Sentinel connection");
    sentinel.expect(ADDRESS, "*2 127.0.0.1 7001").await;
}

#[tokio::test]
async fn commands_describe_the_cluster() {
    let sentinel = Sentinel::start(|_| ()).await;
    sentinel.kv.change(|cluster| cluster.members[0].resp_host = "0.0.0.0".into());
    for (commands, part) in [
        (ADDRESS, "*2 127.0.0.1 7001"),
        ("SENTINEL MASTERS", "*1 *40 name main ip 127.0.0.1 port 7001 runid"),
        ("HELLO 3;SENTINEL MASTERS", "mode sentinel modules *0 *1 %20 name main"),
        ("SENTINEL MASTER main", "config-epoch 7 num-slaves 1 num-other-sentinels 1 quorum 2"),
        ("SENTINEL REPLICAS main", "*1 *42 name [::1]:7002 ip ::1 port 7002"),
        ("SENTINEL SLAVES main", "master-link-status ok master-host 127.0.0.1 master-port 7001"),
        ("SENTINEL SENTINELS main", "ip ::1 port 26002"),
        ("SENTINEL CKQUORUM main", "+OK 2 usable Sentinels"),
        ("ROLE;PING;PING x", "*2 sentinel *1 main +PONG x"),
        ("INFO", "redis_mode:sentinel"),
        ("INFO sentinel", "name=main,status=ok,address=127.0.0.1:7001,slaves=1,sentinels=2"),
        ("CLIENT SETINFO lib-name x;CLIENT SETNAME n;CLIENT GETNAME", "+OK +OK n"),
        ("AUTH default x;AUTH other x", "+OK -WRONGPASS"),
        ("SENTINEL get-master-addr-by-name other", "*-1"),
        ("SENTINEL MASTER other", "-ERR No such master with that name"),
        ("SENTINEL MASTER", "-ERR wrong number of arguments for 'sentinel|master'"),
        ("SENTINEL FAILOVER other", "-ERR No such master"),
        ("SENTINEL RESET main", "-ERR 'sentinel|reset' is not supported"),
        ("GET key", "-ERR unknown command 'GET'"),
        ("SUBSCRIBE a;PING;ROLE", "*3 subscribe a :1 *2 pong  -ERR Can't execute 'role'"),
        ("PSUBSCRIBE a;UNSUBSCRIBE;PUNSUBSCRIBE;PING", ":1 *3 punsubscribe a :0 +PONG"),
        ("HELLO 3;SUBSCRIBE a;PING", ">3 subscribe a :1 +PONG"),
    ] {
        sentinel.expect(commands, part).await;
    }
}

#[tokio::test]
async fn learner_is_no_candidate_and_does_not_count_toward_the_quorum() {
    let sentinel = Sentinel::start(|_| ()).await;
    sentinel.peers.set_learners([node("B")].into());
    sentinel.expect("SENTINEL REPLICAS main", "slave-priority 0").await;
    sentinel.expect("SENTINEL MASTER main", "quorum 1").await;
    sentinel.expect("SENTINEL CKQUORUM main", "+OK 1 usable").await;
}

#[tokio::test]
async fn follower_that_forwards_or_redirects_reads_is_no_replica_but_votes() {
    for (routing, port) in [(Routing::Forward, Some(26_002)), (Routing::Redirect, None)] {
        let sentinel = Sentinel::start(|_| ()).await;
        sentinel.kv.set_routing(routing);
        sentinel.peers.set_port(node("B"), port);
        sentinel.expect("SENTINEL REPLICAS main;SENTINEL CKQUORUM main", "*0 +OK 2 usable").await;
        sentinel.expect("SENTINEL MASTER main", "num-slaves 0").await;
    }
}

#[tokio::test]
async fn query_waits_through_an_election() {
    let sentinel = Sentinel::start(|options| options.leader_timeout = Duration::MAX).await;
    sentinel.kv.change(|cluster| cluster.leader = None);
    let mut client = sentinel.send(&format!("{ADDRESS};QUIT")).await;
    sentinel.expect("INFO", "status=sdown").await;
    sentinel.kv.change(|cluster| cluster.leader = Some(node("B")));
    assert_eq!(flatten(&client.rest().await), "*2 ::1 7002 +OK");
}

#[tokio::test]
async fn node_without_a_leader_offers_no_master() {
    let sentinel = Sentinel::start(|options| options.leader_timeout = Duration::ZERO).await;
    sentinel.kv.change(|cluster| cluster.leader = None);
    sentinel.expect(ADDRESS, "*-1").await;
    sentinel.expect("SENTINEL MASTERS", "flags s_down,master").await;
    sentinel.expect("SENTINEL CKQUORUM main", "-NOQUORUM").await;
}

#[tokio::test]
async fn instance_has_a_down_time_while_it_is_down() {
    let sentinel = Sentinel::start(|options| options.leader_timeout = Duration::ZERO).await;
    let down_ms = async |query| {
        let reply = flatten(&sentinel.send(&format!("SENTINEL {query};QUIT")).await.rest().await);
        let (_, rest) = reply.split_once("last-ping-reply 0 s-down-time ")?;
        Some(rest.split_once(" down-after-milliseconds")?.0.parse::<u64>().unwrap())
    };
    let queries = ["MASTERS", "MASTER main", "REPLICAS main", "SLAVES main", "SENTINELS main"];
    for _ in 0..2 {
        for query in queries {
            assert_eq!(down_ms(query).await, None, "{query}");
        }
        let began = Instant::now();
        sentinel.kv.change(|cluster| (cluster.leader, cluster.members[1].live) = (None, false));
        sentinel.expect("INFO", "status=sdown").await;
        sleep(Duration::from_millis(50)).await;
        for query in queries {
            let down_ms = u128::from(down_ms(query).await.expect(query));
            assert!((50..=began.elapsed().as_millis()).contains(&down_ms), "{query}: {down_ms}");
        }
        sentinel.kv.change(|it| (it.leader, it.members[1].live) = (Some(node("A")), true));
    }
}

#[tokio::test]
async fn failover_is_published() {
    let sentinel = Sentinel::start(|_| ()).await;
    let mut client = sentinel.send("SUBSCRIBE +switch-master +slave;PSUBSCRIBE [-+]sdown").await;
    read_until(&mut client, ":3").await;
    sentinel.kv.change(|cluster| cluster.leader = None);
    let lost = read_until(&mut client, "7001").await;
    assert_eq!(lost, "*4 pmessage [-+]sdown +sdown master main 127.0.0.1 7001");
    sentinel.kv.change(|cluster| cluster.leader = Some(node("B")));
    sentinel.kv.change(|cluster| cluster.members[0].live = false);
    for expected in [
        "*3 message +switch-master main 127.0.0.1 7001 ::1 7002",
        "*3 message +slave slave 127.0.0.1:7001 127.0.0.1 7001 @ main ::1 7002",
        "*4 pmessage [-+]sdown +sdown slave 127.0.0.1:7001 127.0.0.1 7001 @ main ::1 7002",
    ] {
        assert_eq!(read_until(&mut client, "7002").await, expected);
    }
}

#[tokio::test]
async fn replica_that_is_no_longer_listed_is_published_as_down() {
    let sentinel = Sentinel::start(|_| ()).await;
    let mut client = sentinel.send("SUBSCRIBE +sdown").await;
    read_until(&mut client, ":1").await;
    sentinel.kv.change(|cluster| cluster.members.truncate(1));
    let event = read_until(&mut client, "7001").await;
    assert!(event.ends_with("::1 7002 @ main 127.0.0.1 7001"), "{event}");
}

#[tokio::test]
async fn port_refuses_connections_while_the_node_has_no_master() {
    let sentinel = Sentinel::start(|options| {
        (options.refuses_without_master, options.leader_timeout) = (true, Duration::ZERO);
    })
    .await;
    let until_listening = async |wanted: bool| {
        while TcpStream::connect(sentinel.address).await.is_ok() != wanted {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let mut subscriber = sentinel.send("SUBSCRIBE +switch-master").await;
    read_until(&mut subscriber, ":1").await;
    sentinel.kv.change(|cluster| cluster.leader = None);
    patiently(until_listening(false)).await;
    sentinel.kv.change(|cluster| cluster.leader = Some(node("B")));
    patiently(until_listening(true)).await;
    sentinel.expect(ADDRESS, "*2 ::1 7002").await;
    assert!(read_until(&mut subscriber, "7002").await.contains("+switch-master"));
}

#[tokio::test]
async fn first_reply_after_a_start_lists_the_other_sentinels() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, kv, peers) =
        (listener.local_addr().unwrap(), Memory::new(), PeerTable::default());
    let mut options = Options::new("main");
    (options.refuses_without_master, options.leader_timeout) = (true, Duration::MAX);
    let (backend, stop) = (kv.clone().into(), std::future::pending());
    tokio::spawn(serve(listener, None, backend, peers.clone(), options, stop));
    let sentinel = Sentinel { kv, peers, address };
    let mut client = sentinel.send("SENTINEL SENTINELS main;QUIT").await;
    assert!(timeout(Duration::from_millis(50), client.0.read_u8()).await.is_err());
    sentinel.peers.set_port(node("B"), Some(26_002));
    assert!(flatten(&client.rest().await).contains("port 26002"));
}

#[tokio::test]
async fn switch_between_a_query_and_the_subscription_is_published() {
    let sentinel = Sentinel::start(|options| options.leader_timeout = Duration::ZERO).await;
    for (leader, reply) in [(Some(node("A")), "7001"), (None, "*-1")] {
        sentinel.kv.change(|cluster| (cluster.leader, cluster.last_leader) = (leader, leader));
        let mut client = sentinel.send(ADDRESS).await;
        read_until(&mut client, reply).await;
        sentinel.kv.change(|cluster| cluster.leader = Some(node("B")));
        client.send("SUBSCRIBE +switch-master\r\n").await;
        assert!(read_until(&mut client, "::1 7002").await.contains("message +switch-master main"));
    }
}

#[tokio::test]
async fn input_over_a_limit_gets_an_error_that_names_it() {
    let sentinel = Sentinel::start(|_| ()).await;
    for input in ["*257", "*1;$20000", &"x".repeat(20_000), &"x ".repeat(257)] {
        sentinel.expect(input, "limited to 256 arguments and 16384 bytes").await;
    }
    sentinel.expect("*1;:1", "-ERR Protocol error: expected '$'").await;
    let many: Vec<_> = (0..129).map(|number| number.to_string()).collect();
    for names in [many.join(" "), "x".repeat(129)] {
        let commands = format!("SUBSCRIBE {names};PING");
        sentinel.expect(&commands, "128 subscriptions of 128 bytes each +PONG").await;
    }
}

#[tokio::test]
async fn connection_over_the_limit_is_refused() {
    let sentinel = Sentinel::start(|options| options.max_connections = 1).await;
    let _first = sentinel.send("PING").await;
    let mut second = Client(TcpStream::connect(sentinel.address).await.unwrap());
    assert_eq!(second.rest().await, "-ERR max number of clients reached\r\n");
}

/// Connects to the Redis port in memory, and lets the server start on `input`.
async fn data_client(server: &Arc<resp::Server>, input: &str) -> DuplexStream {
    let (mut client, _) = connect(server, 1024);
    client.write_all(input.as_bytes()).await.unwrap();
    sleep(Duration::from_millis(1)).await;
    client
}

/// Returns the remaining output, or `None` if the connection stays open for a simulated minute.
async fn until_closed(client: &mut DuplexStream) -> Option<String> {
    let mut output = String::new();
    timeout(Duration::from_secs(60), client.read_to_string(&mut output)).await.ok()?.unwrap();
    Some(output)
}

fn demote(kv: &Memory) {
    kv.change(|cluster| (cluster.role, cluster.leader) = (Role::Follower, Some(node("B"))));
}

#[tokio::test(start_paused = true)]
async fn demoted_node_finishes_commands_and_disconnects_clients_with_its_address() {
    let kv = Memory::new();
    let server = resp::Server::new(kv.clone(), resp::Options::default(), 7001);
    kv.hold(true);
    let mut writing = data_client(&server, "SET a 1\r\n").await;
    let mut blocked = data_client(&server, "BLPOP queue 0\r\n").await;
    demote(&kv);
    sleep(Duration::from_millis(1)).await;
    kv.hold(false);
    assert_eq!(until_closed(&mut writing).await.unwrap(), "+OK\r\n");
    assert_eq!(until_closed(&mut blocked).await.unwrap(), "");

    let mut late = data_client(&server, "SET a 2\r\n").await;
    assert!(until_closed(&mut late).await.unwrap().starts_with("-MOVED"));
    sleep(Duration::from_secs(6)).await;
    assert_eq!(until_closed(&mut data_client(&server, "SET a 3\r\n").await).await, None);
}

#[tokio::test(start_paused = true)]
async fn forwarding_node_disconnects_clients_only_when_it_is_cut_off() {
    let kv = Memory::new();
    kv.set_routing(Routing::Forward);
    let server = resp::Server::new(kv.clone(), resp::Options::default(), 7001);
    let mut client = data_client(&server, "").await;
    demote(&kv);
    assert_eq!(until_closed(&mut client).await, None);
    kv.change(|cluster| cluster.leader = None);
    assert_eq!(until_closed(&mut client).await.unwrap(), "");
}
