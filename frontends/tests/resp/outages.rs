//! A node that has no leader for longer than an election sends its clients away.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raftkv_frontends::backend::Backend;
use raftkv_frontends::resp::{Options, Server};
use raftkv_frontends::{Error, Routing, Unavailable};
use raftkv_proxy::protocol::Greeting;
use tokio::time::sleep;

use crate::conversation::{Client, assert_contains, server};
use crate::support::Memory;

const DOWN: &str = "-CLUSTERDOWN The cluster is down";
const MOVED: &str = "-MOVED 7629 127.0.0.1:7002";

/// Returns the server of A, which has just lost its leadership, and a client from before that.
async fn deposed(routing: Routing) -> (Memory, Arc<Server>, Client) {
    let kv = Memory::upgraded(routing);
    let server = server(&kv);
    let mut client = Client::connect(&server);
    assert_eq!(client.ask("PING").await, "+PONG");
    kv.follow(None);
    (kv, server, client)
}

/// Sends requests that wait for a leader before they are refused.
async fn refused(client: &mut Client, requests: &str) -> String {
    let first = client.ask(requests).await;
    format!("{first} {}", client.read().await).trim().to_owned()
}

#[tokio::test(start_paused = true)]
async fn election_keeps_the_connections_and_the_slot_map() {
    let (kv, _server, mut client) = deposed(Routing::Redirect).await;
    for _ in 0..2 {
        for _ in 0..3 {
            sleep(Duration::from_secs(3)).await;
            assert_contains(&client.ask("CLUSTER NODES").await, &["myself,master"]);
            assert_eq!(refused(&mut client, "GET k").await, DOWN);
        }
        // A leader restarts the timeout.
        kv.change(|cluster| cluster.leader = Some(cluster.node));
        client.read().await;
        kv.follow(None);
    }
}

#[tokio::test(start_paused = true)]
async fn outage_closes_connections_in_both_routing_modes() {
    for routing in [Routing::Redirect, Routing::Forward] {
        let (_kv, _server, mut client) = deposed(routing).await;
        sleep(Duration::from_secs(11)).await;
        assert_eq!(client.read().await, "EOF", "{routing:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_in_an_outage_names_no_master_until_it_has_a_leader() {
    let (kv, server, _) = deposed(Routing::Redirect).await;
    kv.change(|cluster| cluster.last_leader = Some(cluster.members[2].id));
    sleep(Duration::from_secs(11)).await;
    let mut client = Client::connect(&server);
    for command in ["CLUSTER NODES", "CLUSTER REPLICAS id"] {
        assert_contains(&client.ask(command).await, &["-CLUSTERDOWN This node has no leader"]);
    }
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let reply = client.ask(command).await;
        assert_contains(&reply, &["-MASTERDOWN This node has no leader"]);
        // rueidis would take the node for a server without cluster support.
        assert!(!reply.to_lowercase().contains("cluster"), "{reply}");
    }
    assert_contains(&client.ask("CLUSTER INFO").await, &["cluster_state:fail"]);
    assert_contains(&client.ask("INFO replication").await, &["master_port:0"]);
    kv.follow(Some("B"));
    assert_contains(&client.ask("CLUSTER NODES").await, &[":7002@17002 master"]);
}

#[tokio::test(start_paused = true)]
async fn client_that_ignores_clusterdown_is_redirected_once_per_interval() {
    let (_kv, server, _) = deposed(Routing::Redirect).await;
    sleep(Duration::from_secs(11)).await;
    let mut client = Client::connect(&server);
    for (requests, replies) in [
        ("SET k 1|GET k", format!("{MOVED} {MOVED}")),
        ("MULTI|SET k 1|DISCARD", format!("+OK {MOVED} +OK")),
    ] {
        for _ in 0..2 {
            assert_eq!(refused(&mut client, "GET k").await, DOWN);
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(refused(&mut client, requests).await, replies);
    }
}

#[tokio::test(start_paused = true)]
async fn forwarding_node_closes_the_connection_in_place_of_a_cluster_error() {
    for error in [Error::NoLeader, Error::Unknown, Error::Unavailable(Unavailable::Stopping)] {
        for (requests, replies) in [
            ("GET k", "EOF"),
            ("ECHO a|SET k 1|ECHO b", "$1 a EOF"),
            ("CLIENT REPLY OFF|SET k 1", "EOF"),
            ("WATCH k", "EOF"),
            ("ECHO a|MULTI|SET k 1|GET k|EXEC", "$1 a EOF"),
            ("ACL SETUSER app|SET k 1", "EOF"),
        ] {
            let kv = Memory::upgraded(Routing::Forward);
            let (mut client, index) = (Client::connect(&server(&kv)), kv.index());
            kv.fail(std::iter::repeat_n(error.clone(), 10_000));
            let first = client.ask(requests).await;
            sleep(Duration::from_secs(11)).await;
            let got = if first.ends_with("EOF") { first } else { first + &client.read().await };
            assert_eq!((got.as_str(), kv.index()), (replies, index), "{requests}: {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_is_never_redirected_after_its_request_has_found_no_leader() {
    let kv = Memory::upgraded(Routing::Redirect);
    let mut link = Client::connect(&server(&kv));
    let mut greeting = BytesMut::new();
    Greeting::default().encode(&mut greeting);
    assert_eq!(link.ask(str::from_utf8(&greeting).unwrap().trim_end()).await, "@ready");
    kv.fail([Error::NoLeader]);
    assert_eq!(link.ask("RUN 1 0|*2|$3|GET|$1|k").await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn forwarding_node_passes_on_errors_that_a_running_redis_has_too() {
    let kv = Memory::upgraded(Routing::Forward);
    let mut client = Client::connect(&server(&kv));
    kv.fail([Unavailable::NoSpace, Unavailable::Overloaded].map(Error::Unavailable));
    assert_contains(&client.ask("SET k 1").await, &["-MISCONF"]);
    assert_contains(&client.ask("SET k 1").await, &["-TRYAGAIN"]);
    assert_eq!(client.ask("SET k 1").await, "+OK");
}

#[tokio::test(start_paused = true)]
async fn stopping_node_closes_a_blocked_client_only_in_forward_mode() {
    let stopping = "-CLUSTERDOWN The node is shutting down EOF";
    for (routing, end) in [(Routing::Forward, "EOF"), (Routing::Redirect, stopping)] {
        let server = server(&Memory::upgraded(routing));
        let mut client = Client::connect(&server);
        assert_eq!(client.ask("BLPOP jobs 0").await, "");
        server.stop();
        assert_eq!(client.read().await, end);
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_node_invalidates_cached_keys_before_it_closes() {
    let server = server(&Memory::upgraded(Routing::Forward));
    let mut client = Client::connect(&server);
    client.ask("HELLO 3|CLIENT TRACKING ON|GET k").await;
    server.stop();
    assert_eq!(client.read().await, ">2 $10 invalidate *1 $1 k EOF");
}

/// The node notices the loss of its leader late, so a request can time out before the outage.
#[tokio::test(start_paused = true)]
async fn client_cannot_reconnect_just_before_an_outage() {
    let kv = Memory::upgraded(Routing::Forward);
    let backend = Backend::from(kv.clone());
    let election_timeout = Duration::from_millis(400);
    backend.services.availability.send_modify(|it| it.election_timeout = election_timeout);
    let server = Server::new(backend, Options::default(), 7001);
    let handshake = async || Client::connect(&server).ask("CLIENT SETINFO lib-name app").await;
    kv.follow(None);
    assert_eq!(handshake().await, "+OK");
    sleep(Duration::from_secs(8)).await;
    assert_eq!(handshake().await, "+OK");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(handshake().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn forwarding_node_disconnects_subscribers_before_requests_time_out() {
    let kv = Memory::upgraded(Routing::Forward);
    let backend = Backend::from(kv.clone());
    let election_timeout = Duration::from_millis(400);
    backend.services.availability.send_modify(|it| it.election_timeout = election_timeout);
    let server = Server::new(backend, Options::default(), 7001);
    let mut subscriber = Client::connect(&server);
    assert_contains(&subscriber.ask("SUBSCRIBE news").await, &["subscribe"]);
    kv.follow(None);
    sleep(Duration::from_secs(8)).await;
    assert_contains(&subscriber.ask("PING").await, &["pong"]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(subscriber.read().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn forwarding_node_in_an_outage_closes_new_connections_soon_and_still_explains_itself() {
    let kv = Memory::upgraded(Routing::Forward);
    let options = Options { leader_patience: Duration::from_secs(1), ..Options::default() };
    let server = Server::new(kv.clone(), options, 7001);
    assert_eq!(Client::connect(&server).ask("PING").await, "+PONG");
    kv.follow(None);
    sleep(Duration::from_secs(11)).await;
    for request in ["GET k", "SET k 1", "BLPOP jobs 0", "MULTI|SET k 1|EXEC"] {
        let mut client = Client::connect(&server);
        assert_contains(&client.ask("INFO raftkv").await, &["role:follower"]);
        assert_eq!(client.ask(request).await, "");
        sleep(Duration::from_secs(1)).await;
        assert_eq!(client.read().await, "EOF", "{request}");
    }
    let handshake = "CLIENT SETINFO lib-name app|PING";
    assert_eq!(Client::connect(&server).ask(handshake).await, "EOF");
    let mut client = Client::connect(&server);
    assert_eq!(client.ask("PING").await, "+PONG");
    assert_eq!(client.ask("SET k 1").await, "");
    kv.follow(Some("B"));
    assert_eq!(client.read().await, "+OK");
    assert_eq!(Client::connect(&server).ask(handshake).await, "+OK +PONG");
}
