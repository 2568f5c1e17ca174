//! INFO's counts of errors and calls, compared with Redis 7.0.

use raftkv_frontends::Error;
use raftkv_test_support::test_each;

use crate::conversation::Subject;
use crate::support::{Memory, ask, talk, words};

/// Every result of a call, including suppressed errors.
const CALLS: &str = "\
    CONFIG RESETSTAT|SET a 1|SET a 2|GET a|INCR a|LPUSH a x|SET a 1 EX x|SET a 1 PX 0|GET|GET a b|\
    NOSUCH|NOSUCH a|OBJECT|OBJECT nosuch a|OBJECT ENCODING a|OBJECT HELP|CLIENT ID|CLIENT nosuch|\
    CLIENT REPLY x|XGROUP CREATE s g $|XREADGROUP GROUP g c STREAMS s >|XINFO STREAM s|BLPOP a 1|\
    BLPOP nosuch x|AUTH x|MULTI|GET|EXEC|MULTI|LPUSH a y|GET a|CLIENT ID|SELECT x|EXEC|EXEC|\
    DISCARD|WATCH a|SET a 3|MULTI|GET a|EXEC|CLIENT REPLY SKIP|LPUSH a z|CLIENT REPLY SKIP|NOSUCH|\
    SET a 5|SET a 5|HELLO 9|RESTORE k 0 x";

/// Returns the counts in an INFO reply, without the times.
fn counts(answers: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(answers);
    let is_count = |line: &&str| {
        ["errorstat_", "cmdstat_", "total_error_replies"].iter().any(|head| line.starts_with(head))
    };
    let without_times = |line: &str| {
        let fields = line.split(',').filter(|field| !field.starts_with("usec"));
        fields.collect::<Vec<_>>().join(",")
    };
    let mut counts: Vec<_> = text.lines().filter(is_count).map(without_times).collect();
    counts.sort_unstable();
    counts
}

#[test_each("raftkv", "redis-7.0")]
async fn calls_and_errors_count_as_in_redis(server: &str) {
    let calls = CALLS.split('|').chain(["INFO everything", "QUIT"]);
    let input: Vec<u8> = calls.flat_map(words).collect();
    let ours = counts(&talk(&Memory::new(), &input).await);
    assert!(ours.contains(&"errorstat_EXECABORT:count=1".to_owned()), "{ours:?}");
    assert!(ours.contains(&"errorstat_NOGROUP:count=1".to_owned()), "{ours:?}");
    let lpush = "cmdstat_lpush:calls=3,rejected_calls=0,failed_calls=3".to_owned();
    assert!(ours.contains(&lpush), "{ours:?}");
    assert_eq!(counts(&Subject::start(server).talk(&Memory::new(), &input).await), ours);
}

#[tokio::test]
async fn calls_without_a_leader_count_as_rejected() {
    let kv = Memory::new();
    kv.fail([Error::Unknown]);
    // A session command between the two puts them into separate batches.
    let calls = ["CONFIG RESETSTAT", "SET a 1", "SLOWLOG RESET", "GET a"];
    let input: Vec<u8> = calls.into_iter().flat_map(words).collect();
    let asked = words("INFO commandstats errorstats");
    assert_eq!(
        counts(&talk(&kv, &[input, asked].concat()).await),
        [
            "cmdstat_config|resetstat:calls=1,rejected_calls=0,failed_calls=0",
            "cmdstat_get:calls=1,rejected_calls=0,failed_calls=0",
            "cmdstat_set:calls=1,rejected_calls=0,failed_calls=1",
            "cmdstat_slowlog|reset:calls=1,rejected_calls=0,failed_calls=0",
            "errorstat_TIMEOUT:count=1",
        ]
    );
    kv.follow(Some("B"));
    let input: Vec<u8> = ["GET a", "INFO all"].into_iter().flat_map(words).collect();
    assert_eq!(
        counts(&talk(&kv, &input).await),
        [
            "cmdstat_get:calls=0,rejected_calls=1,failed_calls=0",
            "errorstat_MOVED:count=1",
            "total_error_replies:1",
        ]
    );
}

#[tokio::test]
async fn commandstats_is_shown_only_on_request() {
    let kv = Memory::new();
    for (asked, has_calls) in [
        ("INFO", false),
        ("INFO default", false),
        ("INFO CommandStats", true),
        ("INFO default commandstats", true),
        ("INFO all", true),
        ("INFO everything", true),
    ] {
        let info = ask(&kv, asked).await;
        assert_eq!(info.contains("# Commandstats\r\n"), has_calls, "{asked}");
        assert_eq!(info.contains("# Errorstats\r\n"), asked != "INFO CommandStats", "{asked}");
    }
}
