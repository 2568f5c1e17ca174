//! The reported Redis version, and the session commands of Redis 7.2 to 8.8.

use raftkv_frontends::Routing;

use crate::conversation::{Client, assert_contains, server};
use crate::support::Memory;

#[tokio::test(start_paused = true)]
async fn the_version_is_that_of_the_feature_level() {
    let mut client = Client::connect(&server(&Memory::upgraded(Routing::Redirect)));
    assert_contains(&client.ask("INFO server|HELLO").await, &["version:8.8.0 ", "$5 8.8.0 "]);
}

#[tokio::test(start_paused = true)]
async fn client_list_shows_no_touch_watched_keys_and_traffic() {
    let server = server(&Memory::upgraded(Routing::Redirect));
    let (mut first, mut second) = (Client::connect(&server), Client::connect(&server));
    assert_eq!(first.ask("CLIENT NO-TOUCH ON|WATCH a b|CLIENT CAPA redirect").await, "+OK +OK +OK");
    let others = second.ask("CLIENT LIST SKIPME yes").await;
    assert_contains(&others, &["flags=T ", "watch=2 ", "tot-net-in=53 tot-net-out=15 tot-cmds=3"]);
    assert_eq!(others.matches("addr=peer").count(), 1);
    assert_contains(&first.ask("RESET|CLIENT INFO").await, &["flags=N ", "watch=0 "]);
    assert_eq!(second.ask("CLIENT KILL MAXAGE 100000").await, ":0");
    assert_eq!(second.ask("CLIENT KILL MAXAGE 0").await, "-ERR maxage should be greater than 0");
    // Ages are measured by the real clock.
    while second.ask("CLIENT KILL MAXAGE 1").await == ":0" {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    assert_eq!(first.read().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn slot_stats_count_the_keys_of_slots() {
    let mut client = Client::connect(&server(&Memory::upgraded(Routing::Redirect)));
    client.ask("MSET {k}1 1 {k}2 1|SET foo 1").await;
    let entry = |slot, keys| format!("*2 :{slot} *2 $9 key-count :{keys}");
    for (request, reply) in [
        ("SLOTSRANGE 7628 7629", format!("*2 {} {}", entry(7628, 0), entry(7629, 2))),
        ("ORDERBY key-count LIMIT 2", format!("*2 {} {}", entry(7629, 2), entry(12182, 1))),
        ("ORDERBY key-count ASC LIMIT 1", format!("*1 {}", entry(0, 0))),
        ("SLOTSRANGE 0 16384", "-ERR Invalid or out of range slot".into()),
        ("ORDERBY cpu-usec", "-ERR Unrecognized sort metric for ORDERBY.".into()),
    ] {
        assert_eq!(client.ask(&format!("CLUSTER SLOT-STATS {request}")).await, reply);
    }
}

#[tokio::test(start_paused = true)]
async fn the_event_classes_o_and_c_are_valid_and_others_are_refused() {
    let mut client = Client::connect(&server(&Memory::upgraded(Routing::Redirect)));
    let set = "CONFIG SET notify-keyspace-events";
    assert_contains(&client.ask(&format!("{set} Q")).await, &["Invalid event class character"]);
    let replies = client.ask(&format!("{set} Kco|CONFIG GET notify-keyspace-events")).await;
    assert_eq!(replies, "+OK *2 $22 notify-keyspace-events $3 ocK");
}
