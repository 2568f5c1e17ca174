//! Pipelining tests: reply order, batching, limits, fragmented input and clients that do not read.

use std::time::Duration;

use bytes::Bytes;
use raftkv_frontends::resp::{Options, Server};
use raftkv_storage::keyspace::Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::conversation::{connect, server, text};
use crate::keyspace_support::Random;
use crate::support::{Memory, request, talk, talk_to, words};

/// A mix of arrays and inline requests, data and session commands, errors and suppressed replies.
fn mixed() -> Vec<u8> {
    [
        words("SET a 1"),
        words("PING"),
        b"get a\r\n".to_vec(),
        words("nonsense x y"),
        words("MSET a 1 b 2 c 3"),
        words("GET"),
        b"*0\r\n\r\n".to_vec(),
        words("HELLO 3"),
        words("GET nokey"),
        words("CLIENT REPLY SKIP"),
        words("GET silent"),
        words("ECHO hello"),
        words("KEYS *"),
        words("APPEND a b"),
        words("CONFIG GET save"),
        words("RESET"),
        words("GET nokey"),
        words("CLUSTER KEYSLOT a"),
        request(&[b"SET", b"\0\r\n\xff", &[b'v'; 300]]),
        request(&[b"GET", b"\0\r\n\xff"]),
        words("QUIT"),
    ]
    .concat()
}

#[tokio::test]
async fn pipeline_replies_do_not_depend_on_fragmentation() {
    let input = mixed();
    let fresh = || Server::new(Memory::new(), Options::default(), 7001);
    let whole = talk_to(&fresh(), &[&input]).await;
    assert!(whole.starts_with(b"+OK\r\n+PONG\r\n$1\r\n1\r\n-ERR unknown command 'nonsense'"));
    assert!(whole.ends_with(b"+OK\r\n"));
    for cut in 0..=input.len() {
        let (head, tail) = input.split_at(cut);
        let answers = talk_to(&fresh(), &[head, tail]).await;
        assert_eq!(answers.escape_ascii().to_string(), whole.escape_ascii().to_string(), "{cut}");
    }
    let bytes: Vec<&[u8]> = input.chunks(1).collect();
    assert_eq!(talk_to(&fresh(), &bytes).await, whole);
}

#[tokio::test]
async fn one_socket_read_becomes_one_batch() {
    let kv = Memory::counting();
    let input = [words("GET a"), words("PING"), words("SET a 1"), b"GET b\r\n".to_vec()].concat();
    assert_eq!(talk(&kv, &input).await, b":1\r\n+PONG\r\n:2\r\n:3\r\n");
    assert_eq!(kv.batches(), [3]);
}

#[tokio::test]
async fn session_command_divides_a_batch_only_if_later_commands_may_depend_on_it() {
    let late = ["CLIENT ID", "WAIT 0 0", "INFO cluster", "TIME", "HELLO 2", "CLUSTER MYID"];
    for command in late.into_iter().chain(["HELLO 3", "SLOWLOG RESET", "CONFIG RESETSTAT"]) {
        let kv = Memory::counting();
        talk(&kv, &[words("SET a 1"), words(command), words("SET a 2")].concat()).await;
        let batches: &[usize] = if late.contains(&command) { &[2] } else { &[1, 1] };
        assert_eq!(kv.batches(), batches, "{command}");
    }
}

#[tokio::test]
async fn heavy_commands_share_a_batch_only_with_reads_and_only_if_they_have_an_estimate() {
    for (calls, batches) in [
        ("SET a 1|KEYS *|LCS a b|GET a|SET a 2", &[1, 3, 1][..]),
        ("GET a|PFSELFTEST|GET a", &[1, 1, 1]),
        ("EVAL_RO s 0|KEYS *|EVAL_RO s 0", &[1, 1, 1]),
    ] {
        let kv = Memory::counting();
        talk(&kv, &calls.split('|').flat_map(words).collect::<Vec<_>>()).await;
        assert_eq!(kv.batches(), batches, "{calls}");
    }
}

#[tokio::test]
async fn a_batch_delivers_at_most_100_stream_entries() {
    let many_ids = format!("XCLAIM s g c 0{}", " 1-1".repeat(101));
    for (command, batches) in [
        ("APPEND a b", &[3][..]),
        ("SETRANGE a 5 b", &[3]),
        ("GEORADIUS a 0 0 5 km STORE b", &[3]),
        ("XCLAIM s g c 0 1-1", &[3]),
        ("XAUTOCLAIM s g c 0 0 COUNT 33", &[3]),
        ("XREADGROUP GROUP g c COUNT 50 STREAMS s >", &[2, 1]),
        ("XAUTOCLAIM s g c 0 0", &[1, 1, 1]),
        (&many_ids, &[1, 1, 1]),
        ("XAUTOCLAIM s g c 0 0 COUNT 101", &[1, 1, 1]),
        ("XREADGROUP GROUP g c COUNT 51 STREAMS s t > >", &[1, 1, 1]),
        ("XREADGROUP GROUP g c STREAMS s >", &[1, 1, 1]),
    ] {
        let kv = Memory::counting();
        talk(&kv, &words(command).repeat(3)).await;
        assert_eq!(kv.batches(), batches, "{command}");
    }
}

#[tokio::test]
async fn long_pipelines_become_several_batches_in_order() {
    let kv = Memory::counting();
    let options = Options { max_batch_commands: 10, ..Options::default() };
    let server = Server::new(kv.clone(), options, 7001);
    let answers = talk_to(&server, &[&words("INCR a").repeat(25)]).await;
    let expected: String = (1..=25).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(String::from_utf8(answers).unwrap(), expected);
    assert_eq!(kv.batches(), [10, 10, 5]);

    let kv = Memory::counting();
    let options = Options { max_batch_bytes: 1000, ..Options::default() };
    let server = Server::new(kv.clone(), options, 7001);
    let value = vec![b'v'; 400];
    let large = vec![b'v'; 2000];
    let input = [
        request(&[b"SET", b"a", &value]).repeat(5),
        request(&[b"SET", b"a", &large]),
        request(&[b"SET", b"a", &value]),
    ]
    .concat();
    talk_to(&server, &[&input]).await;
    assert_eq!(kv.batches(), [2, 2, 1, 1, 1]);
}

#[tokio::test]
async fn pipeline_depth_is_unlimited() {
    let kv = Memory::counting();
    let count = 20_000;
    let answers = talk(&kv, &words("GET a").repeat(count)).await;
    let expected: String = (1..=count).map(|number| format!(":{number}\r\n")).collect();
    assert_eq!(answers, expected.as_bytes());
    assert!(kv.batches().iter().all(|length| *length <= 1024));
}

#[tokio::test]
async fn an_error_for_one_command_does_not_stop_the_others() {
    let input = b"SET s x\r\nINCR s\r\nSET s 5\r\nINCR s\r\nGET\r\nGET s\r\n";
    let expected = "+OK\r\n-ERR value is not an integer or out of range\r\n+OK\r\n:6\r\n\
        -ERR wrong number of arguments for 'get' command\r\n$1\r\n6\r\n";
    let answers = talk(&Memory::new(), input).await;
    assert_eq!(String::from_utf8(answers).unwrap(), expected);
}

#[tokio::test]
async fn large_values_and_nested_replies_are_complete() {
    let value = Bytes::from(vec![b'x'; 3 << 20]);
    let small = Bytes::from(vec![b'y'; 50_000]);
    let array = Reply::Array(vec![
        Reply::Bulk(value.clone()),
        Reply::Null,
        Reply::Map(vec![(Reply::Bulk(small.clone()), Reply::Bulk(value.clone()))]),
    ]);
    let kv = Memory::scripted([array, Reply::Ok, Reply::Bulk(small.clone())]);
    let bulk =
        |bytes: &Bytes| [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
    let expected = [
        b"*3\r\n".to_vec(),
        bulk(&value),
        b"$-1\r\n*2\r\n".to_vec(),
        bulk(&small),
        bulk(&value),
        b"+OK\r\n".to_vec(),
        bulk(&small),
    ]
    .concat();
    assert!(talk(&kv, &words("GET a").repeat(3)).await == expected);
}

/// A blocking client sends its whole pipeline before it reads. That would deadlock if unsent
/// replies stopped the server from reading.
#[tokio::test(start_paused = true)]
async fn a_client_may_send_much_before_it_reads() {
    let value = Bytes::from(vec![b'x'; 10_000]);
    let count = 5000;
    let kv = Memory::scripted(std::iter::repeat_n(Reply::Bulk(value), count));
    let (client, conversation) = connect(&server(&kv), 16 * 1024);
    let (mut from, mut to) = tokio::io::split(client);
    // Nothing is read until all is written.
    to.write_all(&words("GET a").repeat(count)).await.unwrap();
    to.shutdown().await.unwrap();
    let mut answers = Vec::new();
    from.read_to_end(&mut answers).await.unwrap();
    assert_eq!(answers.len(), count * (b"$10000\r\n".len() + 10_000 + 2));
    conversation.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn write_timeout_closes_a_client_that_does_not_read() {
    let value = Bytes::from(vec![b'x'; 1 << 20]);
    let kv = Memory::scripted([Reply::Bulk(value)]);
    let (mut client, conversation) = connect(&server(&kv), 1024);
    client.write_all(&words("GET a")).await.unwrap();
    let start = tokio::time::Instant::now();
    // Further input does not extend the write timeout.
    let mut dribble = tokio::time::interval(Duration::from_secs(7));
    let mut conversation = std::pin::pin!(conversation);
    let ended = loop {
        tokio::select! {
            ended = &mut conversation => break ended.unwrap(),
            _ = dribble.tick() => {
                assert!(start.elapsed() < Duration::from_secs(120), "still being waited for");
                client.write_all(b"*").await.unwrap();
            }
        }
    };
    assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    assert_eq!(start.elapsed().as_secs(), 60);
}

/// Incomplete requests share the client buffer limit, and small clients are unaffected.
#[tokio::test]
async fn unfinished_requests_share_a_limit() {
    let options = Options { max_held_bytes: 1 << 20, ..Options::default() };
    let server = Server::new(Memory::counting(), options, 7001);
    let half = [b"*2\r\n$3\r\nGET\r\n$4000000\r\n".to_vec(), vec![b'x'; 3_000_000]].concat();
    let answers = talk_to(&server, &[&half]).await;
    let expected = "-ERR too much input is held by all clients: the client buffer limit is \
                    1048576 bytes (grows with --node-memory)\r\n";
    assert_eq!(String::from_utf8(answers).unwrap(), expected);
    // Closing the connection has released its memory.
    let large = request(&[b"SET", b"a", &vec![b'x'; 900_000]]);
    assert_eq!(talk_to(&server, &[&large, &large]).await, b":1\r\n:2\r\n");
}

/// Blocked commands count against the limit, with all their keys.
#[tokio::test]
async fn blocked_commands_count_against_the_buffer_limit() {
    let options = Options { max_held_bytes: 1 << 20, ..Options::default() };
    let server = Server::new(Memory::new(), options, 7001);
    let keys: Vec<String> = (0..8000).map(|at| format!("key:{at}")).collect();
    let mut wait: Vec<&[u8]> = vec![b"BLPOP"];
    wait.extend(keys.iter().map(String::as_bytes));
    wait.push(b"0");
    let few = [request(&wait[..100]), words("PING")].concat();
    let many = [request(&wait), words("PING")].concat();
    let answers = talk_to(&server, &[&many]).await;
    let expected = "-ERR blocked clients hold too much memory: the client buffer limit is \
                    1048576 bytes (grows with --node-memory)\r\n+PONG\r\n";
    assert_eq!(String::from_utf8(answers).unwrap(), expected);
    // An invalid timeout gets its own error, not that of the buffer limit.
    let answers = talk_to(&server, &[&few]).await;
    assert!(answers.starts_with(b"-ERR timeout is not a float"), "{}", answers.escape_ascii());
}

#[tokio::test]
async fn nested_arrays_are_rejected_at_the_first_level() {
    let input = b"*1\r\n".repeat(10 * (1 << 20) / 4);
    assert_eq!(text(&Memory::new(), input).await, "-ERR Protocol error: expected '$', got '*'\r\n");
}

#[tokio::test]
async fn empty_requests_are_consumed_without_replies() {
    let input = [b"*0\r\n".repeat(10 * (1 << 20) / 4), words("PING")].concat();
    assert_eq!(talk(&Memory::new(), &input).await, b"+PONG\r\n");
}

#[tokio::test]
async fn random_input_does_not_break_the_server() {
    // A fixed seed, so that the bytes are the same everywhere.
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let mut next = move || random.next();
    let good = mixed();
    for _ in 0..500 {
        let mut bytes = good.clone();
        for _ in 0..next() % 8 {
            let at = next() as usize % bytes.len();
            bytes[at] = next() as u8;
        }
        bytes.truncate(next() as usize % (bytes.len() + 1));
        talk(&Memory::new(), &bytes).await;
        let noise: Vec<u8> = (0..next() % 200).map(|_| next() as u8).collect();
        talk(&Memory::new(), &noise).await;
    }
}

/// Large ranges are answered completely and in order, although the store executes the batch in
/// parts.
#[tokio::test]
async fn pipeline_with_large_replies_is_executed_in_parts() {
    let kv = Memory::new();
    let element = vec![b'x'; 1 << 20];
    let mut push: Vec<&[u8]> = vec![b"RPUSH", b"l"];
    push.extend(std::iter::repeat_n(&element[..], 7));
    assert_eq!(talk(&kv, &request(&push)).await, b":7\r\n");
    let mut input = words("CLIENT REPLY SKIP");
    input.extend(words("LRANGE l 0 -1"));
    for _ in 0..9 {
        input.extend([words("LRANGE l 0 -1"), words("PING"), words("LLEN l")].concat());
    }
    let before = kv.batches().len();
    let answers = talk(&kv, &input).await;
    let bulk = [b"$1048576\r\n", &element[..], b"\r\n"].concat();
    let one = [b"*7\r\n".to_vec(), bulk.repeat(7), b"+PONG\r\n:7\r\n".to_vec()].concat();
    assert!(answers == one.repeat(9), "{} bytes", answers.len());
    let parts = kv.batches()[before..].to_vec();
    assert!(parts.len() > 3, "{parts:?}");
    assert!(parts.windows(2).all(|pair| pair[1] < pair[0]), "what is left is less: {parts:?}");
}

#[tokio::test]
async fn bitmap_pipeline_is_split_only_if_replies_hold_old_versions() {
    for (read, entries) in [("GETBIT k 7", 1), ("GET k", 5), ("GETDEL k", 5)] {
        let kv = Memory::new();
        talk(&kv, format!("SETBIT k 7 1\r\n{read}\r\n").repeat(20).as_bytes()).await;
        assert_eq!(kv.index(), entries, "{read}");
    }
}
