//! String, bitmap, list, set, sorted set and geospatial behaviour that feature level 4 adds, and
//! the old behaviour below it. The differential tests cover the same commands in more depth.

use raftkv_storage::keyspace::reply::shortest_text;
use raftkv_test_support::needs;
use raftkv_test_support::process::redis::CURRENT;

use crate::common::restart;
use crate::keyspace_support::redis::Pair;
use crate::keyspace_support::{Db, Random, seed};

#[test]
fn set_and_delex_compare_values_and_digests() {
    Db::upgraded().script(
        r#"
        SET k x IFDEQ 9555e8555c62dcfd -> null
        SET k hello IFNE hello -> OK
        DIGEST k -> "9555e8555c62dcfd"
        SET k x IFNE hello GET -> "hello"
        SET k x IFDNE 9555E8555C62DCFD -> null
        SET k x IFDEQ 9555 GET -> ERR must be exactly 16 hexadecimal characters
        SET k x IFEQ hello NX -> ERR syntax error
        DELEX k IFDNE 9555e8555c62dcfd -> 0
        DELEX k IFDEQ 9555e8555c62dcfd -> 1
        DIGEST k -> null
        "#,
    );
}

#[test]
fn msetex_writes_all_keys_or_none() {
    Db::upgraded().script(
        r#"
        MSETEX 2 a 1 b 2 NX PX 100 -> 1
        MSETEX 2 b 3 c 3 NX -> 0
        MSETEX 2 b 3 c 3 XX -> 0
        MSETEX 2 a 4 c 4 KEEPTTL -> 1
        MGET a b c -> ["4" "2" "4"]
        +100
        MGET a b c -> [null null "4"]
        MSETEX 2 a 1 -> ERR wrong number of key-value pairs
        "#,
    );
}

#[test]
fn bitop_has_set_operators_and_zrank_returns_scores() {
    Db::upgraded().script(
        r#"
        MSET a "\x0f\xff" b "\x33" c "\x55" -> OK
        BITOP DIFF w a b c -> 2
        BITOP DIFF1 x a b c -> 2
        BITOP ANDOR y a b c -> 2
        BITOP ONE z a b c -> 2
        MGET w x y z -> ["\x08\xff" "p\x00" "\x07\x00" "h\xff"]
        ZADD s 1.1 a 2 b -> 2
        ZREVRANK s a WITHSCORE -> [1 1.1]
        ZRANK s c WITHSCORE -> null array
        ZSCAN s 0 -> ["0" ["a" "1.1" "b" "2"]]
        "#,
    );
}

/// An older leader logs such calls from scripts and transactions, and caches their replies.
#[test]
fn new_options_need_level_4_and_keep_their_old_errors_at_apply() {
    for (command, error) in [
        ("SET k v IFNE x", "ERR syntax error"),
        ("SET k v IFEQ x IFEQ x", "ERR syntax error"),
        ("DELEX k IFDEQ 9555e8555c62dcfd", "ERR Invalid condition. Use IFEQ or IFNE"),
        ("BITOP ONE k a", "ERR syntax error"),
        ("GEOSEARCHSTORE k g BYPOLYGON 3 0 0 0 1 1 0", "ERR syntax error"),
    ] {
        assert_eq!(Db::new().run(command), error);
    }
}

#[test]
fn small_sets_keep_insertion_order_until_they_outgrow_a_listpack() {
    let mut db = Db::upgraded();
    db.script(
        r#"
        SADD s 2 1 c a b -> 5
        SREM s a -> 1
        SMEMBERS s -> ~["1" "2" "c" "b"]
        SSCAN s 0 COUNT 1 -> ["0" ["1" "2" "c" "b"]]
        OBJECT ENCODING s -> "listpack"
        "#,
    );
    restart(&mut db);
    assert_eq!(db.run("SMEMBERS s"), r#"~["1" "2" "c" "b"]"#);
    for member in 0..124 {
        db.run(&format!("SADD s x{member}"));
    }
    db.script("OBJECT ENCODING s -> \"listpack\"\nSADD s d -> 1\nSCARD s -> 129");
    assert_eq!(db.run("OBJECT ENCODING s"), "\"hashtable\"");
    Db::new().script("SADD s a -> 1\nOBJECT ENCODING s -> \"hashtable\"");
}

#[test]
fn arguments_that_redis_7_0_accepted_are_refused() {
    let commands = ["SORT l", "LREM l -9223372036854775808 x", "BITCOUNT k 0", "BITPOS k 0 x"];
    for (mut db, is_refused) in [(Db::new(), false), (Db::upgraded(), true)] {
        db.run("RPUSH l \"\"");
        for command in commands {
            assert_eq!(db.run(command).starts_with("ERR"), is_refused, "{command}");
        }
    }
    Db::upgraded().script("BLPOP k 1e19 -> ERR timeout is out of range");
}

#[test]
fn doubles_are_formatted_as_by_redis() {
    for text in "1.1 -0 inf 100000000000000000 5e+18 0.00001 1.5e-7 1.2345e-4 5e-324".split(' ') {
        assert_eq!(shortest_text(text.parse().unwrap()), text);
    }
    assert_eq!(shortest_text(1e23), "99999999999999990000000");
}

#[needs("redis-8.8")]
#[test]
fn random_doubles_are_formatted_as_by_redis() {
    let mut pair = Pair::start(CURRENT);
    let mut random = Random(seed());
    for _ in 0..100 {
        let mut add = "ZADD z".to_owned();
        for member in 0..100 {
            let (digits, exponent) =
                ((random.next() >> random.below(64)).max(1), random.below(50) as i32);
            let any = f64::from_bits(random.next() >> 1).min(f64::MAX);
            add += &format!(" {any:e} a{member} -{digits}e{} b{member}", exponent - 30);
        }
        pair.check_line(&add);
        pair.check_line("ZRANGE z 0 -1 WITHSCORES");
    }
}

#[test]
fn polygon_search_finds_members_inside() {
    Db::upgraded().script(
        r#"
        GEOADD g 1 1 inside 3 3 outside -> 2
        GEOSEARCH g BYPOLYGON 3 0 0 4 0 0 4 -> ["inside"]
        GEOSEARCH g BYPOLYGON 4 0 0 4 0 0 4 -> ERR GEOSEARCH BYPOLYGON must have at least 3 vertices
        DEL g -> 1
        "#,
    );
}

#[needs("valkey-9.1")]
#[test]
fn polygon_search_matches_valkey() {
    let (mut pair, mut random) = (Pair::start("valkey-9.1"), Random(seed()));
    let mut point = || format!("{}.5 {}.25", random.below(40), random.below(40));
    for member in 0..200 {
        pair.check_line(&format!("GEOADD g {} m{member}", point()));
    }
    for count in (3..8).cycle().take(100) {
        let vertices = (0..count).map(|_| point()).collect::<Vec<_>>().join(" ");
        pair.check_line(&format!("GEOSEARCH g BYPOLYGON {count} {vertices} WITHDIST"));
        pair.check_line(&format!("GEOSEARCHSTORE d g BYPOLYGON {count} {vertices}"));
        pair.check_line("ZRANGE d 0 -1 WITHSCORES");
    }
}
