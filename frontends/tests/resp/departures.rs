//! A connection withdraws the writes of a client that has left, but not after a mere half-close.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::backend::Backend;
use raftkv_frontends::disruptions::Disruptions;
use raftkv_frontends::resp::{Options, Server};
use raftkv_storage::keyspace::Reply;
use tokio::time::sleep;

use crate::conversation::{Client, assert_contains};
use crate::support::Memory;

fn start() -> (Memory, Arc<Server>, Arc<Disruptions>) {
    let kv = Memory::upgraded(Routing::Forward);
    let backend = Backend::from(kv.clone());
    let disruptions = Arc::clone(&backend.services.disruptions);
    (kv, Server::new(backend, Options::default(), 7001), disruptions)
}

#[tokio::test(start_paused = true)]
async fn half_closed_client_has_left_once_it_has_waited_for_a_second() {
    let (kv, server, _) = start();
    let (mut client, started) = (Client::connect(&server), kv.intercept());
    client.ask_arrays("INCR n").await;
    let (_, sender) = started.try_recv().unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(!sender.is_withdrawn(), "a connected client waits for any time");

    let mut client = Client::connect(&server);
    client.ask_arrays("INCR n").await;
    client.half_close().await;
    let (_, sender) = started.try_recv().unwrap();
    sleep(Duration::from_millis(900)).await;
    assert!(!sender.is_withdrawn());
    sleep(Duration::from_millis(200)).await;
    assert!(sender.is_withdrawn());
}

#[tokio::test(start_paused = true)]
async fn end_of_the_input_is_a_departure_during_a_disruption_even_behind_much_input() {
    for pending_bytes in [0, 100 << 10] {
        let (kv, server, disruptions) = start();
        let (mut client, started) = (Client::connect(&server), kv.intercept());
        disruptions.set_active(true);
        client.ask_arrays("INCR n").await;
        client.ask_arrays(&format!("SET k x{}", "x".repeat(pending_bytes))).await;
        client.half_close().await;
        sleep(Duration::from_millis(150)).await;
        assert!(started.try_recv().unwrap().1.is_withdrawn(), "{pending_bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn connection_that_is_asked_to_stop_still_notices_a_departure() {
    let (kv, server, disruptions) = start();
    let (mut client, started) = (Client::connect(&server), kv.intercept());
    disruptions.set_active(true);
    client.ask_arrays("INCR n").await;
    server.stop();
    client.half_close().await;
    sleep(Duration::from_millis(150)).await;
    assert!(started.try_recv().unwrap().1.is_withdrawn());
}

#[tokio::test(start_paused = true)]
async fn write_behind_reads_that_have_waited_is_dropped_unless_its_client_has_stayed() {
    for has_stayed in [false, true] {
        let (kv, server, _) = start();
        let (mut client, started) = (Client::connect(&server), kv.intercept());
        client.ask_arrays("GET k").await;
        let (_, read) = started.try_recv().unwrap();
        if !has_stayed {
            client.ask("GET k|SLOWLOG RESET|INCR n").await;
            client.half_close().await;
        }
        let later = std::time::Instant::now() + Duration::from_secs(3);
        read.send(Ok(vec![Reply::Null]), later).into_iter().for_each(Waker::wake);
        if has_stayed {
            assert_eq!(client.read().await, "$-1");
            client.ask_arrays("INCR n").await;
            client.half_close().await;
            assert!(!started.try_recv().unwrap().1.is_withdrawn());
        } else {
            assert_contains(&client.read().await, &["$-1 $-1 +OK -TRYAGAIN"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_pause_drops_the_write_of_a_client_that_has_left() {
    let (_kv, server, _) = start();
    let [mut admin, mut gone, mut waiting] = [&server; 3].map(Client::connect);
    admin.ask("CLIENT PAUSE 500 WRITE").await;
    assert_eq!([gone.ask("INCR n").await, waiting.ask("INCR n").await], ["", ""]);
    gone.half_close().await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(waiting.read().await, ":1");
    assert_eq!(admin.ask("GET n").await, "$1 1");
}

#[tokio::test(start_paused = true)]
async fn first_write_after_a_pause_waits_for_the_end_of_its_connection() {
    let (_kv, server, disruptions) = start();
    let [mut gone, mut waiting] = [&server; 2].map(Client::connect);
    assert_eq!([gone.ask("PING").await, waiting.ask("PING").await], ["+PONG"; 2]);
    disruptions.note_pause(Duration::from_secs(60));
    disruptions.set_active(true);
    let mut accepted = Client::connect(&server);
    assert_eq!(accepted.ask("PING").await, "+PONG");
    disruptions.set_active(false);
    for client in [&mut gone, &mut accepted, &mut waiting] {
        assert_eq!(client.ask("INCR n").await, "");
    }
    sleep(Duration::from_millis(20)).await;
    for client in [&mut gone, &mut accepted] {
        client.half_close().await;
        assert_contains(&client.read().await, &["-TRYAGAIN", "nothing was done"]);
    }
    sleep(Duration::from_millis(50)).await;
    assert_eq!(waiting.read().await, ":1");
    assert_eq!(waiting.ask("INCR n").await, ":2");
    assert_eq!(Client::connect(&server).ask("INCR n").await, ":3");
}
