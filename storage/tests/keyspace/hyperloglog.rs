//! HyperLogLog commands: exact replies, and comparison of replies and bytes with redis-server.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use raftkv_storage::keyspace::Reply;
use raftkv_test_support::random::sample;
use raftkv_test_support::test_each;

use crate::common::{call, script};
use crate::generators::hyperloglog::{KEYS, SHAPES, fill, value};
use crate::keyspace_support::Db;
use crate::keyspace_support::redis::Pair;

#[test]
fn different_elements_are_counted() {
    script(
        r#"
        PFADD h a b c -> 1
        PFADD h a c -> 0
        PFADD h -> 0
        PFCOUNT h -> 3
        PFCOUNT nokey -> 0
        PFADD e -> 1
        GET e -> "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x7f\xff"
        PFCOUNT e -> 0
        PFADD g c d -> 1
        PFCOUNT h g nokey e -> 4
        PFMERGE m h g -> OK
        PFCOUNT m -> 4
        PFMERGE n -> OK
        PFCOUNT n -> 0
        TYPE m -> string
        PFADD z a -> 1
        PFDEBUG DECODE z -> "Z:12711 v:2,1 Z:3672"
        PFDEBUG ENCODING z -> sparse
        PFDEBUG todense z -> 1
        PFDEBUG todense z -> 0
        PFDEBUG ENCODING z -> dense
        PFDEBUG DECODE z -> ERR HLL encoding is not sparse
        STRLEN z -> 12304
        PFCOUNT z -> 1
        PFMERGE m z -> OK
        PFDEBUG ENCODING m -> dense
        PFCOUNT m h -> 4
        PFDEBUG ENCODING nokey -> ERR The specified key does not exist
        PFDEBUG nonsense z -> ERR Unknown PFDEBUG subcommand 'nonsense'
        PFSELFTEST -> OK
        HSET hash a b -> 1
        PFADD hash a -> WRONGTYPE Operation against a key holding the wrong kind of value
        PFCOUNT h hash -> WRONGTYPE Operation against a key holding the wrong kind of value
        SET s HYLL -> OK
        PFADD s a -> WRONGTYPE Key is not a valid HyperLogLog string value.
        PFMERGE m s -> WRONGTYPE Key is not a valid HyperLogLog string value.
        SET s "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x7f\xfe" -> OK
        PFCOUNT s -> INVALIDOBJ Corrupted HLL object detected
        PFADD s a -> INVALIDOBJ Corrupted HLL object detected
        PFADD s -> 0
        PFMERGE new s -> INVALIDOBJ Corrupted HLL object detected
        PFDEBUG GETREG s -> INVALIDOBJ Corrupted HLL object detected
        EXISTS new -> 0
        # A count that is there, and not marked, is taken at its word.
        SET s "HYLL\x01\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x7f\xff" -> OK
        PFCOUNT s -> 7
        PFCOUNT s nokey -> 0
        "#,
    );
}

/// Every HyperLogLog call on the key `k`.
const CALLS: [&str; 9] = [
    "PFCOUNT k",
    "PFCOUNT k other",
    "PFADD k a b c d e f",
    "PFMERGE new k",
    "PFMERGE k other",
    "PFDEBUG DECODE k",
    "PFDEBUG ENCODING k",
    "PFDEBUG TODENSE k",
    "PFDEBUG GETREG k",
];

/// Generates sparse runs that cover all, too many or too few registers, often with equal ranks.
fn runs() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![
        1 => any::<u8>(),
        9 => proptest::sample::select(vec![0, 1, 0x80, 0x80, 0x81, 0x84, 0x84, 0x85, 0x86]),
    ];
    let more = prop_oneof![Just(0), -2..3i64];
    (proptest::collection::vec(byte, 0..3000), more).prop_map(|(mut bytes, more)| {
        let mut registers = 0;
        let mut at = 0;
        while at < bytes.len() {
            let byte = i64::from(bytes[at]);
            let (count, width) = match byte >> 6 {
                0 => (byte + 1, 1),
                1 => {
                    (i64::from(bytes.get(at + 1).copied().unwrap_or(0)) + 1 + (byte & 63) * 256, 2)
                }
                _ => ((byte & 3) + 1, 1),
            };
            // Skip runs beyond the last register, so that the rest is valid.
            if registers + count > 16_300 || at + width > bytes.len() {
                bytes.remove(at);
            } else {
                (registers, at) = (registers + count, at + width);
            }
        }
        let left = 16_384 - registers - 1 + more;
        bytes.extend([0x40 | (left >> 8) as u8, left as u8]);
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// No string makes a command panic, and a valid HyperLogLog has the same count in both
    /// encodings.
    #[test]
    fn any_bytes_are_counted_or_refused(
        form in 0..3u8,
        bytes in prop_oneof![proptest::collection::vec(any::<u8>(), 0..300), runs()],
        is_whole in any::<bool>(),
    ) {
        let mut value = value(form, &bytes);
        if form == 0 && is_whole {
            value.resize(12_304, 0x5a);
        }
        for line in CALLS {
            let mut db = Db::new();
            db.call(&[b"SET", b"k", &value]);
            db.run("PFADD other x y z");
            let before = db.call(&[b"GET", b"k"]);
            let reply = call(&mut db, line);
            if matches!(reply, Reply::Error(_)) {
                prop_assert_eq!(before, db.call(&[b"GET", b"k"]));
                continue;
            }
            let counts = db.run("PFCOUNT k other");
            db.run("PFDEBUG TODENSE k");
            if !line.contains("ENCODING") {
                prop_assert_eq!(counts, db.run("PFCOUNT k other"), "{}", line);
            }
        }
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn unusual_values_are_treated_as_in_redis(server: &str) {
    let mut pair = Pair::start(server);
    let add = (0..300).fold("PFADD other".to_owned(), |add, number| format!("{add} {number}"));
    pair.check_line(&add);
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let rounds = std::env::var("ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
    for _ in 0..rounds.unwrap_or(sample(2_000)) / 20 {
        let tree = runs().new_tree(&mut runner).expect("bytes");
        let value = value(1, &tree.current());
        for line in CALLS {
            pair.check(&["SET".into(), "k".into(), value.clone()]);
            pair.check_line("DEL new");
            let refused = Reply::error("INVALIDOBJ Corrupted HLL object detected");
            // We refuse every corrupt value; Redis may not read all of it.
            let mut ours = Db::new();
            ours.call(&[b"SET", b"k", &value]);
            if call(&mut ours, line) == refused {
                continue;
            }
            pair.check_line(line);
            pair.check_line("GET k");
            pair.check_line("GET new");
        }
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn counts_match_redis_from_one_to_a_million(server: &str) {
    let mut pair = Pair::start(server);
    let (mut next, mut batch) = (0u64, 1);
    while next < 1_000_000 {
        let mut args: Vec<Vec<u8>> = vec!["PFADD".into(), "k".into()];
        args.extend((next..next + batch).map(|number| format!("element:{number}").into_bytes()));
        pair.check(&args);
        next += batch;
        batch = (next / 20).max(1);
        pair.check_line("PFCOUNT k");
        pair.check_line("GET k");
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_match_redis(server: &str) {
    let mut pair = Pair::start(server);
    pair.check_random(SHAPES, &KEYS, fill);
}

/// A count over two keys is never cached.
#[test]
fn cached_count_follows_every_kind_of_write() {
    let mut db = Db::new();
    for (key, count) in [("dense", 5_000), ("sparse", 800), ("other", 9_000)] {
        let elements: Vec<String> = (0..count).map(|number| format!("{key}{number}")).collect();
        db.run(&format!("PFADD {key} {}", elements.join(" ")));
    }
    let add = |key| format!("PFADD {key} a b c d e f g h i j k l m n o p");
    for (key, write) in [
        ("sparse", &add("sparse")[..]),
        ("dense", &add("dense")),
        ("dense", "SETRANGE dense 100 zzzzzzzzzzzzzzzzzzzzzzzzzzzzzz"),
        ("dense", "PFMERGE dense other"),
        ("dense", "COPY sparse dense REPLACE"),
        ("sparse", "APPEND sparse x"),
    ] {
        let before = db.run(&format!("PFCOUNT {key}"));
        assert_eq!(db.run(&format!("PFCOUNT {key}")), before);
        db.run(write);
        let after = db.run(&format!("PFCOUNT {key}"));
        assert_ne!(after, before, "{write}");
        assert_eq!(db.run(&format!("PFCOUNT {key} missing")), after, "{write}");
    }
}
