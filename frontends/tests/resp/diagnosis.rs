//! SLOWLOG, LATENCY, MONITOR and MODULE: replies, redaction and limits.

use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_test_support::test_each;

use crate::conversation::{Client, Subject, assert_as_in_redis, assert_contains, server};
use crate::support::{Memory, request, talk, talk_to, words};

/// Returns the commands in a reply to SLOWLOG GET at the end of `replies`, oldest first.
fn slow_commands(replies: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(replies);
    let entries = text.split("*6\r\n:").skip(1).map(|entry| {
        // An entry's lines are three numbers, the length of its array, then the words.
        let mut lines = entry.split("\r\n").skip(3);
        let count = lines.next().unwrap()[1..].parse().unwrap();
        lines.skip(1).step_by(2).take(count).collect::<Vec<_>>().join(" ")
    });
    let mut commands: Vec<_> = entries.collect();
    commands.reverse();
    commands
}

/// Removes the times and the client addresses from MONITOR lines.
fn monitored(text: &str) -> Vec<String> {
    let lines = text.split(" [").skip(1).map(|line| {
        let (source, command) = line.split_once("] ").unwrap();
        format!(
            "{} {}",
            source.split(' ').next().unwrap(),
            &command[..=command.rfind('"').unwrap()]
        )
    });
    lines.collect()
}

#[test_each("raftkv", "redis-7.0")]
async fn replies_and_errors_match_redis(name: &str) {
    assert_as_in_redis(name, &[
        ("SLOWLOG RESET", "+OK"),
        (
            "SLOWLOG GET -2|SLOWLOG GET x|SLOWLOG GET 0",
            "-ERR count should be greater than or equal to -1 \
             -ERR count should be greater than or equal to -1 *0",
        ),
        (
            "SLOWLOG GET 1 2",
            "-ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.",
        ),
        (
            "LATENCY LATEST|LATENCY HISTORY x|LATENCY RESET|LATENCY GRAPH x|LATENCY HISTOGRAM x",
            "*0 *0 :0 -ERR No samples available for event 'x' *0",
        ),
        (
            "CONFIG SET latency-tracking-info-percentiles '0.0 99.90'|CONFIG GET latency-tracking-i*",
            "+OK *2 $33 latency-tracking-info-percentiles $6 0 99.9",
        ),
        (
            "MULTI|MONITOR|EXEC",
            "+OK +QUEUED *1 -ERR MONITOR isn't allowed for DENY BLOCKING client",
        ),
    ])
    .await;
}

#[test_each("raftkv", "redis-7.0")]
async fn slow_log_shortens_and_redacts_as_redis_does(name: &str) {
    let many: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    let calls = format!(
        "CONFIG SET slowlog-log-slower-than 0|SLOWLOG RESET|Set k {}|GET k|SADD s {}|CLIENT ID|\
         AUTH user s3cret|HELLO 2 AUTH user s3cret SETNAME n|CONFIG SET requirepass s3cret x y|\
         ACL SETUSER u s3cret|GET|NOSUCH s3cret|MULTI|hSet h f v|PING|EXEC",
        "v".repeat(130),
        many.join(" "),
    );
    let mut input: Vec<u8> = calls.split('|').flat_map(words).collect();
    input.extend(b"DEL 'a b' c\r\nSLOWLOG GET -1\r\nQUIT\r\n");
    let logged = slow_commands(&Subject::start(name).talk(&Memory::new(), &input).await);
    let expected = [
        "SLOWLOG RESET",
        &format!("Set k {}... (2 more bytes)", "v".repeat(128)),
        "GET k",
        &format!("SADD s {} ... (11 more arguments)", many[..29].join(" ")),
        "CLIENT ID",
        "AUTH (redacted) (redacted)",
        "HELLO 2 AUTH (redacted) (redacted) SETNAME n",
        "CONFIG SET requirepass (redacted) x y",
        "ACL SETUSER (redacted) (redacted)",
        "MULTI",
        "hSet h f v",
        "PING",
        "DEL a b c",
    ];
    assert_eq!(logged, expected);
}

#[tokio::test]
async fn password_in_a_malformed_hello_is_redacted() {
    let calls = ["CONFIG SET slowlog-log-slower-than 0", "HELLO s3cret", "HELLO 3 u s3cret"];
    let calls = calls.into_iter().chain(["HELLO 3 AUTH s3cret", "AUTH a b s3cret", "SLOWLOG GET"]);
    let input: Vec<u8> = calls.flat_map(words).collect();
    let logged = slow_commands(&talk(&Memory::new(), &input).await);
    assert!(logged.len() == 5 && !logged.concat().contains("s3cret"), "{logged:?}");
}

#[tokio::test]
async fn wait_for_the_store_counts_as_latency() {
    let kv = Memory::new();
    kv.hold(true);
    let calls = "CONFIG SET latency-monitor-threshold 20 slowlog-log-slower-than 20000|\
                 CLIENT SETNAME app|GET a|LRANGE l 0 1|GET b|SLOWLOG GET|LATENCY LATEST|\
                 LATENCY GRAPH command|LATENCY DOCTOR|INFO commandstats latencystats|\
                 LATENCY HISTOGRAM get|LATENCY RESET fsync|LATENCY RESET command|\
                 CONFIG RESETSTAT|LATENCY HISTOGRAM get";
    let input: Vec<u8> = calls.split('|').flat_map(words).collect();
    let release = async {
        while kv.batches().is_empty() {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
        kv.hold(false);
    };
    let (replies, ()) = tokio::join!(talk(&kv, &input), release);
    let logged = slow_commands(&replies);
    assert!(logged.contains(&"LRANGE l 0 1".into()) && !logged.contains(&"GET a".into()));
    let text = String::from_utf8_lossy(&replies).replace("\r\n", " ");
    assert_contains(
        &text,
        &["$3 app", "*1 *4 $7 command :", "command - high ", "\n#", "raftkv cluster top"],
    );
    assert_contains(&text, &["$3 get *4 $5 calls :2 $14 histogram_usec *2 :", ":2 :0 :1 +OK *0"]);
    let number = |name: &str| -> f64 {
        let rest = text.split_once(name).unwrap().1;
        rest.split([',', ' ']).next().unwrap().parse().unwrap()
    };
    // Each command has waited for the whole batch, and is charged a third of it.
    let (latency_us, time_us) = (number("usec_get:p50="), number("cmdstat_get:calls=2,usec="));
    assert!(latency_us >= 30_000.0 && (20_000.0..latency_us).contains(&time_us), "{text}");
}

#[tokio::test(start_paused = true)]
async fn monitor_shows_commands_in_order_without_secrets() {
    let kv = Memory::upgraded(Routing::Forward);
    let [mut monitor, mut client] = [&server(&kv); 2].map(Client::connect);
    assert_eq!(monitor.ask("MONITOR|MONITOR").await, "+OK");
    let replies = client
        .ask(
            "set k \"a\\\"\\r\\n\\xff\\a'\"|SELECT 2|AUTH u s3cret|HELLO 2 AUTH u s3cret|GET|\
             CONFIG SET requirepass s3cret x y|ACL SETUSER u s3cret|MULTI|Incr n|PING|EXEC|\
             WATCH n|INCR n|MULTI|DEL n|EXEC|CLIENT LIST",
        )
        .await;
    assert_contains(&replies, &["flags=O "]);
    let expected = [
        r#"0 "set" "k" "a\"\r\n\xff\a'""#,
        r#"2 "SELECT" "2""#,
        r#"2 "AUTH" "(redacted)" "(redacted)""#,
        r#"2 "HELLO" "2" "AUTH" "(redacted)" "(redacted)""#,
        r#"2 "MULTI""#,
        r#"2 "Incr" "n""#,
        r#"2 "PING""#,
        r#"2 "EXEC""#,
        r#"2 "WATCH" "n""#,
        r#"2 "INCR" "n""#,
        r#"2 "MULTI""#,
        r#"2 "EXEC""#,
    ];
    let lines = monitor.read().await;
    assert!(lines.starts_with('+') && lines.contains(" [0 peer] "), "{lines}");
    assert_eq!(monitored(&lines), expected);

    assert_eq!(monitor.ask("GET k").await, "-ERR Replica can't interact with the keyspace");
    assert_eq!(monitor.ask("RESET|EXISTS k").await, "+RESET :1");
    client.ask("PING").await;
    assert_eq!(monitor.read().await, "");
}

#[tokio::test(start_paused = true)]
async fn slow_monitor_is_disconnected_and_long_lines_are_cut() {
    let server = server(&Memory::new());
    let [mut slow, mut fast, mut other] = [&server; 3].map(Client::connect);
    slow.ask("MONITOR").await;
    fast.ask("MONITOR").await;
    // Each of these bytes takes four in a line.
    let long = request(&[b"MSET", b"k", &vec![0xff; 3 << 20], b"a", b"b"]);
    for _ in 0..5 {
        assert_eq!(talk_to(&server, &[&long]).await, b"+OK\r\n");
        let line = fast.read().await;
        assert!(
            line.len() < 9 << 20 && line.ends_with(r#" more bytes)" "... (2 more arguments)""#)
        );
    }
    assert!(slow.read().await.ends_with("EOF"));
    assert_contains(&other.ask("INFO stats").await, &["limit_disconnections:1 "]);
}
