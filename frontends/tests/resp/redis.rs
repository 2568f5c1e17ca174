//! Redis conformance of session commands. Each request must get the expected reply from raftkv and
//! from Redis 7.0.
//!
//! These deliberate differences are not compared:
//!
//! - HELP, LOLWUT without arguments, INFO and `CONFIG GET *` describe raftkv.
//! - Names over 1 KiB, requests over 60 MiB, arguments over 8 MiB, a missing CRLF and a NUL in an
//!   inline request are rejected.
//! - HELLO applies all its options or none.
//! - WAIT does not wait for more followers than exist.
//! - An empty request does not consume CLIENT REPLY SKIP.
//! - QUIT and protocol errors close the connection even when replies are off.
//! - CLIENT REPLY OFF and SKIP return null inside a transaction, where Redis omits the element.

use raftkv_test_support::test_each;

use crate::conversation::Subject;
use crate::support::{Memory, ask, talk, words};

/// Checks a server's reply to each request. A request without a line end gets one.
async fn agree(server: &str, cases: &[(&[u8], &[u8])]) {
    let subject = Subject::start(server);
    for (request, expected) in cases {
        let line_end: &[u8] = if request.ends_with(b"\n") { b"" } else { b"\r\n" };
        let input = [request, line_end, b"QUIT\r\n"].concat();
        let end: &[u8] =
            if expected.starts_with(b"-ERR Protocol error") { b"" } else { b"+OK\r\n" };
        let expected = [*expected, line_end_of(expected), end].concat();
        let show = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let replies = subject.talk(&Memory::new(), &input).await;
        assert_eq!(show(&replies), show(&expected), "{}", show(request));
    }
}

/// As [`agree`], for requests and replies that are built at run time.
async fn agree_on(server: &str, cases: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) {
    let cases: Vec<_> = cases.iter().map(|case| (case.0.as_ref(), case.1.as_ref())).collect();
    agree(server, &cases).await;
}

fn line_end_of(text: &[u8]) -> &'static [u8] {
    if text.is_empty() || text.ends_with(b"\n") { b"" } else { b"\r\n" }
}

#[test_each("raftkv", "redis-7.0")]
async fn errors_quote_the_client_byte_for_byte(server: &str) {
    agree(
        server,
        &[
            (
                b"\"\\xff\\x80\" \"\\xff\"",
                b"-ERR unknown command '\xff\x80', with args beginning with: '\xff' ",
            ),
            (b"CLIENT \"\\xff\\x80\"", b"-ERR unknown subcommand '\xff\x80'. Try CLIENT HELP."),
            (b"object \"a\\x00b\" k", b"-ERR unknown subcommand 'a'. Try OBJECT HELP."),
            (b"CONFIG \"a\\r\\nb\"", b"-ERR unknown subcommand 'a  b'. Try CONFIG HELP."),
            (b"CLIENT LIST TYPE \"\\xe9\\x00b\"", b"-ERR Unknown client type '\xe9'"),
            (b"CLIENT KILL TYPE \"\\xe9\"", b"-ERR Unknown client type '\xe9'"),
            (b"CLIENT KILL USER \"\\xe9\\n\"", b"-ERR No such user '\xe9 '"),
            (b"HELLO 3 \"\\xff\"", b"-ERR Syntax error in HELLO option '\xff'"),
            (b"HELLO 3 \"a\\x00b\"", b"-ERR Syntax error in HELLO option 'a'"),
            (b"EXPIRE k 1 \"\\xff\\r\\nb\"", b"-ERR Unsupported option \xff  b"),
            (b"EXPIRE k 1 \"\\xff\\r\\n\"", b"-ERR Unsupported option \xff"),
            (b"EXPIRE k 1 \"a\\x00b\"", b"-ERR Unsupported option a"),
            (
                b"CLIENT TRACKING ON BCAST PREFIX \"\\xff\" PREFIX \"\\xff\\x00b\"",
                b"-ERR Prefix '\xff' overlaps with another provided prefix '\xff'. Prefixes for a \
              single client must not overlap.",
            ),
            (
                b"CONFIG SET \"\\xff\" 1",
                b"-ERR Unknown option or number of arguments for CONFIG SET - '\xff'",
            ),
            (
                b"CONFIG SET FOO 1",
                b"-ERR Unknown option or number of arguments for CONFIG SET - 'FOO'",
            ),
        ],
    )
    .await;
}

#[test_each("raftkv", "redis-7.0")]
async fn quoted_arguments_are_truncated_as_in_redis(server: &str) {
    let long = "q".repeat(300);
    let cases = [
        (
            format!("CLIENT {long}"),
            format!("-ERR unknown subcommand '{}'. Try CLIENT HELP.", &long[..128]),
        ),
        (format!("CLIENT LIST TYPE {long}"), format!("-ERR Unknown client type '{long}'")),
        (format!("CLIENT KILL USER {long}"), format!("-ERR No such user '{long}'")),
        (format!("HELLO 3 {long}"), format!("-ERR Syntax error in HELLO option '{long}'")),
        (format!("EXPIRE k 1 {long}"), format!("-ERR Unsupported option {long}")),
        (
            format!("CONFIG SET {long} 1"),
            format!("-ERR Unknown option or number of arguments for CONFIG SET - '{long}'"),
        ),
    ];
    agree_on(server, &cases).await;
}

#[test_each("raftkv", "redis-7.0")]
async fn protocol_error_quotes_the_byte_unescaped(server: &str) {
    // After a NUL Redis would wait for more.
    let bytes = (1..=255_u8).filter(|byte| *byte != b'$');
    let cases = bytes.map(|byte| {
        let shown = if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
        let request = [b"*1\r\n", &[byte][..], b"4\r\nPING\r\n"].concat();
        let error = [b"-ERR Protocol error: expected '$', got '", &[shown][..], b"'\r\n"].concat();
        (request, error)
    });
    agree_on(server, &cases.collect::<Vec<_>>()).await;
    let answer = talk(&Memory::new(), b"*1\r\n\0").await;
    assert_eq!(answer, b"-ERR Protocol error: expected '$', got '\0'\r\n");
}

#[test_each("raftkv", "redis-7.0")]
async fn inline_requests_are_split_as_in_redis(server: &str) {
    let unbalanced: &[u8] = b"-ERR Protocol error: unbalanced quotes in request";
    agree(
        server,
        &[
            (b"echo\ta", b"$1\r\na"),
            (b"echo\ra", b"$1\r\na"),
            (b"echo\x0ba", b"-ERR unknown command 'echo\x0ba', with args beginning with: "),
            (b"echo\x0ca", b"-ERR unknown command 'echo\x0ca', with args beginning with: "),
            (b"PING\x0c", b"-ERR unknown command 'PING\x0c', with args beginning with: "),
            (b"\x0b\x0c PING", b"+PONG"),
            (b"ping \x0ba", b"$1\r\na"),
            (b"\x0b\x0c \r\nPING", b"+PONG"),
            (b"ping \"a\"\x0b", b"$1\r\na"),
            (b"echo \"a\"\x0bb", b"-ERR wrong number of arguments for 'echo' command"),
            (b"ping a\"b\"", b"$2\r\nab"),
            (b"ping \"\\x4z\\x41\\q\"", b"$5\r\nx4zAq"),
            (b"ping 'a\\'\\b'", b"$4\r\na'\\b"),
            (b"ping \"a", unbalanced),
            (b"ping 'a", unbalanced),
            (b"ping \"a\"b", unbalanced),
            (b"ping 'a'b", unbalanced),
            (b"ping a\"b\"c", unbalanced),
            (b"ping \"\\\"", unbalanced),
        ],
    )
    .await;
}

#[test_each("raftkv", "redis-7.0")]
async fn client_reply_suppresses_the_same_replies_as_redis(server: &str) {
    agree(
        server,
        &[
            (b"CLIENT REPLY SKIP\r\nRESET\r\nECHO a", b"$1\r\na"),
            (b"CLIENT REPLY OFF\r\nRESET\r\nPING", b"+RESET\r\n+PONG"),
            (b"CLIENT REPLY SKIP\r\nHELLO 3\r\nECHO a", b"$1\r\na"),
            (b"CLIENT REPLY SKIP\r\nCLIENT REPLY ON\r\nECHO a", b"+OK\r\n$1\r\na"),
            (b"CLIENT REPLY SKIP\r\n\"\"\r\nECHO a", b"$1\r\na"),
            (b"CLIENT REPLY OFF\r\n\r\nECHO x\r\nCLIENT REPLY ON", b"+OK"),
        ],
    )
    .await;
    // Redis sends no reply either, and keeps the connection open.
    for broken in ["*1\r\nx", "ping \"a\r\n"] {
        for silence in ["SKIP", "OFF"] {
            let input = format!("CLIENT REPLY {silence}\r\n{broken}");
            assert_eq!(talk(&Memory::new(), input.as_bytes()).await, b"", "{input}");
        }
    }
    // An empty request does not count as the next command.
    for empty in ["\r\n", " \r\n", "*0\r\n", "*-1\r\n"] {
        let input = format!("CLIENT REPLY SKIP\r\n{empty}PING\r\nECHO a\r\n");
        assert_eq!(talk(&Memory::new(), input.as_bytes()).await, b"$1\r\na\r\n", "{input}");
    }
}

#[test_each("raftkv", "redis-7.0")]
async fn simple_session_commands_match_redis(server: &str) {
    let not_32_bits: &[u8] =
        b"-ERR value is out of range, value must between -2147483648 and 2147483647";
    agree(server, &[
        (b"SELECT 2147483648", not_32_bits),
        (b"SELECT -9999999999", not_32_bits),
        (b"SELECT 9223372036854775808", b"-ERR value is not an integer or out of range"),
        (b"CLIENT LIST ID 0", b"$0\r\n\r\n"),
        (b"CLIENT LIST ID -1 99999 99999", b"$0\r\n\r\n"),
        (b"CLIENT LIST ID 99999 x", b"-ERR Invalid client ID"),
        (b"CLIENT LIST ID 01", b"-ERR Invalid client ID"),
        (b"CLIENT LIST ID", b"-ERR syntax error"),
        (b"CLIENT KILL ID 0", b"-ERR client-id should be greater than 0"),
        (b"CLIENT KILL ID -1", b"-ERR client-id should be greater than 0"),
        (b"CLIENT KILL ID 9223372036854775808", b"-ERR client-id should be greater than 0"),
        (b"CLIENT KILL USER nosuch ID x", b"-ERR No such user 'nosuch'"),
        (
            b"CLIENT unBlock 1 error x",
            b"-ERR unknown subcommand or wrong number of arguments for 'unBlock'. Try CLIENT HELP.",
        ),
        (
            b"CLIENT Pause 0 foo x",
            b"-ERR unknown subcommand or wrong number of arguments for 'Pause'. Try CLIENT HELP.",
        ),
        (b"OBJECT HELP x", b"-ERR wrong number of arguments for 'object|help' command"),
        (b"LOLWUT VERSION", b"$18\r\nRedis ver. 7.0.15\n\r\n"),
        (b"LOLWUT VERSION 7", b"$18\r\nRedis ver. 7.0.15\n\r\n"),
        (b"LOLWUT VERSION 99 1 x", b"$18\r\nRedis ver. 7.0.15\n\r\n"),
        (b"LOLWUT VERSION -1", b"$18\r\nRedis ver. 7.0.15\n\r\n"),
        (b"LOLWUT foo", b"$18\r\nRedis ver. 7.0.15\n\r\n"),
        (b"LOLWUT VERSION x", b"-ERR value is not an integer or out of range"),
        (b"LOLWUT VERSION 5 1 1 x", b"-ERR value is not an integer or out of range"),
        (b"LOLWUT VERSION 6 x", b"-ERR value is not an integer or out of range"),
    ])
    .await;
    for drawn in ["LOLWUT", "LOLWUT VERSION 5 1 1 1 x", "lolwut version 6 1 1 x"] {
        assert!(ask(&Memory::new(), drawn).await.contains("three of us"), "{drawn}");
    }
}

/// As with other containers, HELP needs no leader.
#[test_each("raftkv", "redis-7.0")]
async fn help_of_a_container_is_answered_by_any_node(server: &str) {
    let kv = Memory::new();
    kv.follow(Some("B"));
    assert!(ask(&kv, "OBJECT ENCODING k").await.starts_with("-MOVED"));
    for (container, lines) in [("OBJECT", 15), ("XGROUP", 17), ("XINFO", 9)] {
        let call = format!("{container} HELP");
        let help = talk(&kv, &words(&call)).await;
        let head = format!("*{lines}\r\n+{container} <subcommand> ");
        assert!(help.starts_with(head.as_bytes()), "{}", help.escape_ascii());
        agree(server, &[(call.as_bytes(), &help)]).await;
    }
}

pub(crate) fn failed(name: &str, why: &str) -> String {
    format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
}

/// The expected reply to CONFIG GET.
fn pairs(words: &[&str]) -> String {
    let words: Vec<_> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

#[test_each("raftkv", "redis-7.0")]
async fn parameters_are_found_as_in_redis(server: &str) {
    let cases = [
        ("CONFIG GET MAXMEMORY", pairs(&["MAXMEMORY", "0"])),
        ("CONFIG GET MAXMEM?RY", pairs(&["maxmemory", "0"])),
        ("CONFIG GET MaxMemory maxmemory maxmem?ry", pairs(&["MaxMemory", "0"])),
        ("CONFIG GET maxmem?ry MAXMEMORY", pairs(&["maxmemory", "0"])),
        ("CONFIG GET slave-read-only", pairs(&["slave-read-only", "yes"])),
        ("CONFIG GET nosuch", pairs(&[])),
        ("CONFIG SET timeout 1 TIMEOUT 2", failed("TIMEOUT", "duplicate parameter")),
        ("CONFIG SET DATABASES 7", failed("DATABASES", "can't set immutable config")),
        (
            "CONFIG SET timeout x nosuch 1",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'".to_owned(),
        ),
        ("CONFIG SET timeout x databases 7", failed("databases", "can't set immutable config")),
        (
            "CONFIG SET timeout x hash-max-listpack-entries x",
            failed("timeout", "argument couldn't be parsed into an integer"),
        ),
    ];
    agree_on(server, &cases).await;
}

#[test_each("raftkv", "redis-7.0")]
async fn config_set_accepts_the_same_values_as_redis(server: &str) {
    let accepted = ["hash-max-listpack-value k", "latency-tracking YES"];
    agree_on(server, &accepted.map(|set| (format!("CONFIG SET {set}"), "+OK"))).await;

    let read_back = [
        ("lua-time-limit 6000", "busy-reply-threshold", "6000"),
        ("hash-max-listpack-value 1k", "hash-max-ziplist-value", "1000"),
        ("sanitize-dump-payload Clients", "sanitize-dump-payload", "clients"),
        ("notify-keyspace-events nmEx", "notify-keyspace-events", "xnEm"),
        ("notify-keyspace-events ng$lshzxetdK", "notify-keyspace-events", "AK"),
        ("save \"+60 01 5 0\"", "save", "60 1 5 0"),
    ];
    let read_back = read_back.map(|(set, name, value)| {
        let reply = format!("+OK\r\n{}", pairs(&[name, value]));
        (format!("CONFIG SET {set}\r\nCONFIG GET {name}"), reply)
    });
    agree_on(server, &read_back).await;

    let at_least = |min| format!("argument must be between {min} and {} inclusive", i64::MAX);
    let one_of = "argument(s) must be one of the following: no, yes, clients";
    let refused = [
        ("latency-tracking", "x", "argument must be 'yes' or 'no'"),
        ("proto-max-bulk-len", "10", &at_least(1_048_576)),
        ("hash-max-listpack-value", "99999999999999999999", &at_least(0)),
        ("sanitize-dump-payload", "maybe", one_of),
        ("save", "\"0 1\"", "Invalid save parameters"),
        ("save", "60", "Invalid save parameters"),
        ("timeout", "\"\\xff\"", "argument couldn't be parsed into an integer"),
    ];
    let case = |(name, value, why)| (format!("CONFIG SET {name} {value}"), failed(name, why));
    agree_on(server, &refused.map(case)).await;
}

#[test_each("raftkv", "redis-7.0")]
async fn transaction_replies_match_redis(server: &str) {
    agree(server, &[
        (b"EXEC", b"-ERR EXEC without MULTI"),
        (b"DISCARD", b"-ERR DISCARD without MULTI"),
        (b"UNWATCH", b"+OK"),
        (b"MULTI\r\nEXEC", b"+OK\r\n*0"),
        (b"MULTI\r\nMULTI\r\nEXEC", b"+OK\r\n-ERR MULTI calls can not be nested\r\n*0"),
        (
            b"MULTI\r\nWATCH a\r\nSET a 1\r\nEXEC",
            b"+OK\r\n-ERR WATCH inside MULTI is not allowed\r\n+QUEUED\r\n*1\r\n+OK",
        ),
        (b"MULTI\r\nSET a 1\r\nDISCARD\r\nEXISTS b", b"+OK\r\n+QUEUED\r\n+OK\r\n:0"),
        (
            b"MULTI\r\nnonsense\r\nSET a 1\r\nEXEC",
            b"+OK\r\n-ERR unknown command 'nonsense', with args beginning with: \r\n+QUEUED\r\n\
              -EXECABORT Transaction discarded because of previous errors.",
        ),
        (
            b"MULTI\r\nSET a\r\nEXEC\r\nEXEC",
            b"+OK\r\n-ERR wrong number of arguments for 'set' command\r\n\
              -EXECABORT Transaction discarded because of previous errors.\r\n\
              -ERR EXEC without MULTI",
        ),
        (
            b"EXEC now",
            b"-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' \
              command",
        ),
        (
            b"MULTI\r\nSET a 1\r\nEXEC now\r\nEXISTS b",
            b"+OK\r\n+QUEUED\r\n-EXECABORT Transaction discarded because of: wrong number of \
              arguments for 'exec' command\r\n:0",
        ),
        (
            b"MULTI\r\nSET t 1 NX XX\r\nINCRBY t x\r\nECHO hi\r\nEXEC",
            b"+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n-ERR syntax error\r\n\
              -ERR value is not an integer or out of range\r\n$2\r\nhi",
        ),
        (b"WATCH", b"-ERR wrong number of arguments for 'watch' command"),
        (b"WATCH w w\r\nSET w 1\r\nMULTI\r\nPING\r\nEXEC", b"+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*-1"),
        (
            b"WATCH v\r\nSET v 1\r\nUNWATCH\r\nMULTI\r\nPING\r\nEXEC",
            b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG",
        ),
        (
            b"WATCH u\r\nMULTI\r\nDISCARD\r\nSET u 1\r\nMULTI\r\nPING\r\nEXEC",
            b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG",
        ),
        (b"MULTI\r\nRESET\r\nEXEC", b"+OK\r\n+RESET\r\n-ERR EXEC without MULTI"),
        (b"MULTI\r\nPING\r\nQUIT\r\nEXEC", b"+OK\r\n+QUEUED"),
    ])
    .await;
}
