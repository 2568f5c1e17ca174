//! Bulk loads: pipelines that are sent before any reply is read, and requests at the size limits.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::resp::{Options, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep};

use crate::support::{Memory, ask, request, talk, talk_to, words};

const OVER_LIMIT: &str = "-ERR too much input is held by all clients: the client buffer limit is \
                          4194304 bytes (grows with --node-memory)\r\n";

fn small_server(kv: &Memory) -> Arc<Server> {
    let options = Options {
        max_bulk_bytes: 200_000,
        max_request_bytes: 600_000,
        max_held_bytes: 4 << 20,
        ..Options::default()
    };
    Server::new(kv.clone(), options, 7001)
}

fn connect(server: &Arc<Server>) -> DuplexStream {
    crate::conversation::connect(server, 4096).0
}

/// Sends everything, half-closes, and only then reads.
async fn send_then_read(mut client: DuplexStream, input: &[u8]) -> String {
    client.write_all(input).await.unwrap();
    client.shutdown().await.unwrap();
    let mut replies = String::new();
    client.read_to_string(&mut replies).await.unwrap();
    replies
}

/// Returns `count` times SET, GET and INCR with values of `bytes`, and their replies.
fn rounds(count: usize, bytes: usize) -> (Vec<u8>, String) {
    let (mut input, mut replies) = (Vec::new(), String::new());
    for round in 1..=count {
        let value = format!("{round:010}").repeat(bytes / 10);
        input.extend([words(&format!("SET k {value}")), words("GET k"), words("INCR n")].concat());
        replies += &format!("+OK\r\n${bytes}\r\n{value}\r\n:{round}\r\n");
    }
    (input, replies)
}

#[tokio::test(start_paused = true)]
async fn pipeline_within_the_buffer_limit_is_answered_in_order() {
    for (count, bytes) in [(30, 100_000), (3000, 1000), (15_000, 10)] {
        let (input, expected) = rounds(count, bytes);
        let replies = send_then_read(connect(&small_server(&Memory::new())), &input).await;
        assert!(replies == expected, "values of {bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn pipeline_with_small_replies_may_exceed_the_buffer_limit() {
    let input = request(&[b"SET", b"k", &[b'v'; 1000]]).repeat(30_000);
    let replies = send_then_read(connect(&small_server(&Memory::new())), &input).await;
    assert!(replies == "+OK\r\n".repeat(30_000));
}

#[tokio::test(start_paused = true)]
async fn pipeline_over_the_buffer_limit_gets_its_replies_and_then_an_error() {
    let (kv, start) = (Memory::new(), Instant::now());
    let server = small_server(&kv);
    let (input, expected) = rounds(300, 100_000);
    let replies = send_then_read(connect(&server), &input).await;
    assert!(start.elapsed() < Duration::from_secs(3));
    let answered = replies.strip_suffix(OVER_LIMIT).expect("the error comes last");
    assert!(expected.starts_with(answered));
    // Exactly the answered commands ran, and the memory is available again.
    let increments = answered.matches(':').count();
    assert_eq!(ask(&kv, &format!("DECRBY n {increments}")).await, ":0\r\n");
    let (input, expected) = rounds(30, 100_000);
    assert!(send_then_read(connect(&server), &input).await == expected);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_at_the_buffer_limit_is_throttled_and_others_are_served() {
    let server = small_server(&Memory::new());
    let (input, expected) = rounds(100, 100_000);
    let (mut from, mut to) = tokio::io::split(connect(&server));
    tokio::spawn(async move { to.write_all(&input).await });
    let other = request(&[b"SET", b"other", &vec![b'v'; 200_000]]);
    let mut replies = vec![0; expected.len()];
    for part in replies.chunks_mut(500_000) {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(talk_to(&server, &[&other]).await, b"+OK\r\n");
        from.read_exact(part).await.unwrap();
    }
    assert!(replies == expected.as_bytes());
}

#[tokio::test(start_paused = true)]
async fn slow_upload_outlasts_the_write_timeout() {
    let (input, expected) = rounds(20, 100_000);
    let mut client = connect(&small_server(&Memory::new()));
    for part in input.chunks(100_000) {
        client.write_all(part).await.unwrap();
        sleep(Duration::from_secs(10)).await;
    }
    assert!(send_then_read(client, b"").await == expected);
}

#[tokio::test(start_paused = true)]
async fn pipeline_behind_a_blocked_command_is_buffered_up_to_the_limit() {
    let kv = Memory::new();
    let (input, expected) = rounds(30, 100_000);
    let mut client = connect(&small_server(&kv));
    client.write_all(&[words("BLPOP list 10"), input].concat()).await.unwrap();
    sleep(Duration::from_secs(11)).await;
    assert!(send_then_read(client, b"").await == format!("*-1\r\n{expected}"));

    let input = [words("BLPOP list 0"), rounds(100, 100_000).0].concat();
    assert_eq!(send_then_read(connect(&small_server(&kv)), &input).await, OVER_LIMIT);
    assert_eq!(ask(&kv, "GET n").await, "$2\r\n30\r\n");
}

#[tokio::test(start_paused = true)]
async fn client_that_is_still_sending_sees_the_limit_and_its_flag() {
    let value = vec![b'v'; 40 << 20];
    let many = |count, bytes| request(&vec![&value[..bytes]; count]);
    for (input, error) in [
        (many(1, 40 << 20), "invalid bulk length: the limit is 200000 bytes per argument ("),
        (many(400, 100_000), "too big request: the limit is 600000 bytes (grows with "),
        (
            many(100_001, 400),
            "invalid multibulk length: the limit is 100000 arguments (grows with ",
        ),
    ] {
        let reply = send_then_read(connect(&small_server(&Memory::new())), &input).await;
        assert_eq!(reply, format!("-ERR Protocol error: {error}--max-value-bytes)\r\n"));
    }
}

#[tokio::test]
async fn restore_payload_may_be_larger_than_a_value() {
    let (kv, element) = (Memory::new(), vec![b'v'; 150_000]);
    talk(&kv, &request(&[b"RPUSH", b"list", &element, &element, &element])).await;
    let dump = talk(&kv, &words("DUMP list")).await;
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    assert!(payload.len() > 200_000);
    let input = [request(&[b"RESTORE", b"copy", b"0", payload]), words("LLEN copy")].concat();
    assert_eq!(talk_to(&small_server(&kv), &[&input]).await, b"+OK\r\n:3\r\n");
}

#[tokio::test]
async fn blocking_and_connection_commands_take_at_most_65536_arguments() {
    let (kv, args) = (Memory::new(), " 1".repeat(70_000));
    assert_eq!(ask(&kv, &format!("RPUSH list{args}")).await, ":70000\r\n");
    for command in ["BLPOP", "CONFIG GET"] {
        let reply = ask(&kv, &format!("{command}{args}")).await;
        assert!(reply.ends_with("the fixed limit is 65536\r\n"), "{reply}");
    }
}

#[tokio::test]
async fn large_command_leaves_the_same_value_as_many_small_ones() {
    for (add, remove) in [("SADD", "SREM"), ("HSET", "HDEL")] {
        // Members repeat, and the value ends up in its small or in its large encoding.
        for distinct in [301, 3001] {
            let args: Vec<_> =
                (0..10_000).map(|n| ((n + n / 999) % distinct).to_string()).collect();
            let removed: Vec<_> = (0..5000).map(|n| (n * 3).to_string()).collect();
            let mut dumps = Vec::new();
            for at_once in [10_000, 100] {
                let kv = Memory::new();
                for (name, args) in [(add, &args), (remove, &removed)] {
                    for args in args.chunks(at_once) {
                        let reply = ask(&kv, &format!("{name} k {}", args.join(" "))).await;
                        assert!(reply.starts_with(':'), "{reply}");
                    }
                }
                dumps.push(talk(&kv, &words("DUMP k")).await);
            }
            assert!(dumps[0].len() > 100 && dumps[0] == dumps[1], "{add} of {distinct}");
        }
    }
}
