//! A node that has no leader for longer than an election sends its clients away.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::resp::Server;
use raftkv_frontends::{Error, Routing};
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
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "CLUSTER REPLICAS id"] {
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
async fn forwarding_node_disconnects_a_client_that_it_keeps_refusing() {
    let (kv, server, _) = deposed(Routing::Forward).await;
    sleep(Duration::from_secs(11)).await;
    kv.fail([Error::NoLeader, Error::NoLeader]);
    let mut client = Client::connect(&server);
    assert_eq!(client.ask("GET k").await, DOWN);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(client.ask("GET k").await, format!("{DOWN} EOF"));
}
