//! CONFIG SET validation, the limits on clients, and CLIENT PAUSE.

use raftkv_frontends::Routing;
use tokio::time::{Duration, Instant};

use crate::conversation::{Client, assert_contains, server};
use crate::redis::failed;
use crate::session::lines;
use crate::support::Memory;

#[tokio::test]
async fn config_set_rejects_the_same_values_as_redis() {
    for (name, value, why) in [
        ("timeout", "abc", "argument couldn't be parsed into an integer"),
        ("timeout", "-1", "argument must be between 0 and 2147483647 inclusive"),
        ("slowlog-max-len", "-5", "argument must be between 0 and 9223372036854775807 inclusive"),
        ("latency-tracking", "maybe", "argument must be 'yes' or 'no'"),
        ("proto-max-bulk-len", "1x", "argument must be a memory value"),
        ("appendonly", "no", "can't set immutable config"),
    ] {
        let reply = lines(&format!("CONFIG SET {name} {value}\r\n")).await;
        assert_eq!(reply, failed(name, why) + "\r\n", "{name} {value}");
    }
    let reply =
        lines("CONFIG SET proto-max-bulk-len 2mb\r\nCONFIG GET proto-max-bulk-len\r\n").await;
    assert_eq!(reply, "+OK\r\n*2\r\n$18\r\nproto-max-bulk-len\r\n$7\r\n2097152\r\n");
}

#[tokio::test(start_paused = true)]
async fn client_pause_delays_only_data_commands() {
    for (text, reply, waits) in [
        ("CLIENT PAUSE abc", "-ERR timeout is not an integer or out of range\r\n", false),
        ("CLIENT PAUSE -1", "-ERR timeout is negative\r\n", false),
        ("CLIENT PAUSE x FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL\r\n", false),
        ("CLIENT PAUSE 5000\r\nPING", "+OK\r\n+PONG\r\n", false),
        ("CLIENT PAUSE 5000\r\nGET k", "+OK\r\n$-1\r\n", true),
        ("CLIENT PAUSE 5000 WRITE\r\nGET k", "+OK\r\n$-1\r\n", false),
        ("CLIENT PAUSE 5000\r\nCLIENT UNPAUSE\r\nSET k v", "+OK\r\n+OK\r\n+OK\r\n", false),
        // A second pause can only extend the first or make it stricter.
        ("CLIENT PAUSE 5000\r\nCLIENT PAUSE 1 WRITE\r\nGET k", "+OK\r\n+OK\r\n$-1\r\n", true),
    ] {
        let started = Instant::now();
        assert_eq!(lines(&format!("{text}\r\n")).await, reply, "{text}");
        let waited = started.elapsed() >= Duration::from_millis(5000);
        assert_eq!(waited, waits, "{text}: {:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn size_limits_take_effect_on_open_connections_or_are_refused() {
    let value = "x".repeat((1 << 20) + 1);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}", value.len());
    for (name, error) in [
        ("proto-max-bulk-len", "invalid bulk length"),
        ("client-query-buffer-limit", "too big request"),
    ] {
        let server = server(&Memory::new());
        let [mut admin, mut first, mut second] = [&server; 3].map(Client::connect);
        let before = admin.ask(&format!("CONFIG GET {name}")).await;
        let refused = admin.ask(&format!("CONFIG SET timeout 1 {name} 512mb")).await;
        assert_contains(&refused, &["-ERR CONFIG SET failed", "--max-value-bytes"]);
        assert_eq!(admin.ask(&format!("CONFIG GET {name}")).await, before);
        assert_eq!(admin.ask(&format!("CONFIG SET {name} 1mb")).await, "+OK");
        assert_contains(&first.ask(&set).await, &[error]);
        assert_eq!(admin.ask(&format!("CONFIG SET {name} 8mb")).await, "+OK");
        assert_eq!(second.ask(&set).await, "+OK");
    }
    let refused = lines("CONFIG SET client-output-buffer-limit 'normal 1mb 0 0'\r\n").await;
    assert_contains(&refused, &["the normal class takes no limit"]);
}

#[tokio::test(start_paused = true)]
async fn timeout_closes_only_idle_clients() {
    let server = server(&Memory::upgraded(Routing::Redirect));
    let [mut active, mut idle, mut subscriber, mut blocked] = [&server; 4].map(Client::connect);
    subscriber.ask("SUBSCRIBE c").await;
    blocked.ask("BLPOP l 0").await;
    assert_eq!(active.ask("CONFIG SET timeout 3").await, "+OK");
    for second in 1..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(active.ask("PING").await, "+PONG");
        assert_eq!(idle.read().await, if second < 4 { "" } else { "EOF" }, "{second} s");
    }
    assert_eq!([subscriber.read().await, blocked.read().await], ["", ""]);
}
