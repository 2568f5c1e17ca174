//! `INFO keysizes`, compared with Redis 8.8, and the memory profile that shares its pass.

use raftkv_frontends::Routing;
use raftkv_frontends::backend::Backend;
use raftkv_test_support::test_each;

use crate::conversation::Subject;
use crate::support::{Memory, ask, request, talk, words};

const CALLS: &str = "\
    SET a 1|SET b 123|SET c ab|SETRANGE d 1022 x|SETRANGE e 1023 x|SETRANGE f 600000 x|\
    RPUSH l a b c d|SADD s a|ZADD z 1 a 2 b|HSET h a b|XADD x 1-1 a b|SET gone 1|DEL gone|\
    SELECT 3|SADD s a b c|INFO keysizes|QUIT";

#[test_each("raftkv", "redis-8.8")]
async fn key_sizes_are_as_in_redis(server: &str) {
    let empty = request(&[b"SET", b"empty", b""]);
    let input: Vec<u8> = empty.into_iter().chain(CALLS.split('|').flat_map(words)).collect();
    let replies = Subject::start(server).talk(&Memory::upgraded(Routing::Redirect), &input).await;
    let replies = String::from_utf8(replies).unwrap();
    assert_eq!(
        replies.split_once("# Keysizes\r\n").expect(&replies).1,
        "db0_distrib_strings_sizes:0=1,1=1,2=2,512=1,1K=1,512K=1\r\n\
         db0_distrib_lists_items:4=1\r\n\
         db0_distrib_sets_items:1=1\r\n\
         db0_distrib_zsets_items:2=1\r\n\
         db0_distrib_hashes_items:1=1\r\n\
         db3_distrib_sets_items:2=1\r\n\r\n+OK\r\n"
    );
}

#[tokio::test]
async fn key_sizes_are_measured_only_if_the_section_is_named() {
    let kv = Memory::new();
    for asked in ["INFO", "INFO all", "INFO everything"] {
        assert!(!ask(&kv, asked).await.contains("# Keysizes"), "{asked}");
    }
    assert!(ask(&kv, "INFO all KeySizes").await.contains("# Keysizes"));
}

#[tokio::test]
async fn the_memory_profile_has_the_largest_keys_of_all_databases_as_text() {
    let kv = Memory::upgraded(Routing::Redirect);
    let long = "€".repeat(100);
    let calls = [
        request(&[b"SETRANGE", b"\xff:1", b"5000", b"x"]),
        words("SET small 1"),
        words("SELECT 2"),
        request(&[b"SETRANGE", long.as_bytes(), b"9000", b"x"]),
    ];
    talk(&kv, &calls.concat()).await;
    let profile = Backend::from(kv).memory_profile(None, 2).await.unwrap();
    assert_eq!((profile.is_estimate, profile.sampled_keys, profile.databases.len()), (false, 3, 2));
    let [cut, binary] = &profile.largest_keys[..] else { panic!("{profile:?}") };
    assert_eq!((cut.db, cut.is_truncated, &cut.key_base64), (2, true, &None));
    assert_eq!(cut.key, "€".repeat(85));
    assert_eq!((binary.key_base64.as_deref(), binary.elements), (Some("/zox"), 5001));
    assert_eq!(profile.prefixes[1].prefix_base64.as_deref(), Some("/zo="));
}
