//! Bitmap commands: exact replies, a bit-level model, and comparison with redis-server.

use proptest::prelude::*;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::test_each;

use crate::common::{at_level, script};
use crate::generators::bitmaps::{KEYS, SHAPES, fill};
use crate::keyspace_support::Db;
use crate::keyspace_support::redis::Pair;

#[test]
fn bits_are_set_and_counted() {
    script(
        r#"
        SETBIT b 1 1 -> 0
        SETBIT b 1 1 -> 1
        SETBIT b 7 1 -> 0
        GET b -> "A"
        SETBIT b 23 0 -> 0
        GET b -> "A\x00\x00"
        GETBIT b 7 -> 1
        GETBIT b 8 -> 0
        GETBIT b 4294967295 -> 0
        GETBIT b 4294967296 -> ERR bit offset is not an integer or out of range
        GETBIT nokey 7 -> 0
        SET n 12 -> OK
        GETBIT n 2 -> 1
        BITCOUNT n -> 6
        BITCOUNT n 1 -1 -> 3
        BITCOUNT n 3 10 BIT -> 3
        BITCOUNT n 0 -> ERR syntax error
        BITPOS n 1 1 -> 10
        BITPOS n 0 2 3 BIT -> -1
        BITPOS n 1 0 0 nonsense -> ERR syntax error
        BITPOS n 2 -> ERR The bit argument must be 1 or 0.
        SET f "\xff\xff" -> OK
        BITPOS f 0 -> 16
        BITPOS f 0 0 -1 -> -1
        BITPOS nokey 0 -> 0
        BITPOS nokey 1 -> -1
        HSET h a b -> 1
        GETBIT h 0 -> WRONGTYPE Operation against a key holding the wrong kind of value
        SETBIT h 0 1 -> WRONGTYPE Operation against a key holding the wrong kind of value
        BITOP OR d n h -> WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn strings_are_combined() {
    script(
        r#"
        MSET a "\xf0\x0f\x01" b "\xff" -> OK
        BITOP AND d a b -> 3
        GET d -> "\xf0\x00\x00"
        EXPIRE d 100 -> 1
        BITOP or d a b nokey -> 3
        GET d -> "\xff\x0f\x01"
        TTL d -> -1
        BITOP XOR d a b a -> 3
        GET d -> "\xff\x00\x00"
        BITOP NOT d a -> 3
        GET d -> "\x0f\xf0\xfe"
        BITOP AND a a nokey -> 3
        GET a -> "\x00\x00\x00"
        BITOP NOT d nokey -> 0
        EXISTS d -> 0
        "#,
    );
}

#[test]
fn fields_are_integers() {
    script(
        r#"
        BITFIELD f SET i5 100 -7 GET u4 0 -> [0 0]
        BITFIELD f INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 9 OVERFLOW FAIL SET u2 102 4 -> [0 3 null]
        STRLEN f -> 14
        BITFIELD f SET u8 #1 255 GET u8 #1 GET i8 8 GET i64 8 -> [0 255 -1 -72057594037927936]
        BITFIELD_RO f GET u8 #1 -> [255]
        BITFIELD_RO f GET u8 #1 SET u8 0 1 -> ERR BITFIELD_RO only supports the GET subcommand
        BITFIELD f -> []
        BITFIELD nokey GET u8 0 -> [0]
        EXISTS nokey -> 0
        # It grows even if nothing is written.
        BITFIELD g OVERFLOW FAIL SET u1 8 2 -> [null]
        GET g -> "\x00\x00"
        "#,
    );
}

/// A script can store an error's text, so the text changes only with the feature level.
#[test]
fn offset_beyond_the_longest_value_names_the_limit_from_level_10() {
    let old = "ERR bit offset is not an integer or out of range";
    let new = format!("{old}: the string would exceed --max-value-bytes (8388608 bytes)");
    for command in ["SETBIT b 67108864 1", "BITFIELD b SET u8 67108857 3"] {
        assert_eq!(at_level(FeatureLevel::V9).run(command), old);
        assert_eq!(at_level(FeatureLevel::V10).run(command), new);
    }
    assert_eq!(at_level(FeatureLevel::V10).run("SETBIT b 4294967296 1"), old);
}

/// The limit is exact to the bit.
#[test]
fn nothing_is_written_beyond_the_longest_value() {
    script(
        r#"
        SETBIT b 67108863 1 -> 0
        STRLEN b -> 8388608
        SETBIT b 67108864 1 -> ERR bit offset is not an integer or out of range
        GETBIT b 67108864 -> 0
        BITFIELD b SET u8 67108856 3 GET u8 67108860 -> [1 48]
        BITFIELD b SET u8 67108857 3 -> ERR bit offset is not an integer or out of range
        BITFIELD b SET i64 #9223372036854775807 3 -> ERR bit offset is not an integer or out of range
        BITPOS b 1 -> 67108862
        BITCOUNT b -> 2
        "#,
    );
}

/// The bits of some bytes, one by one.
fn bits(bytes: &[u8]) -> Vec<bool> {
    bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte & (0x80 >> bit) != 0)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Ranges of every length and alignment.
    #[test]
    fn bitcount_and_bitpos_match_a_bit_model(
        head in proptest::collection::vec(any::<u8>(), 0..4),
        fill in proptest::sample::select(vec![0u8, 0xff]),
        length in 0..60usize,
        tail in proptest::collection::vec(any::<u8>(), 0..4),
        start in any::<prop::sample::Index>(),
        end in any::<prop::sample::Index>(),
    ) {
        let bytes = [head, vec![fill; length], tail, vec![fill]].concat();
        let all = bits(&bytes);
        let (start, end) = (start.index(all.len()), end.index(all.len()));
        let part = all.get(start..=end).unwrap_or_default();
        let mut db = Db::new();
        db.call(&[b"SET", b"k", &bytes]);
        let count = part.iter().filter(|bit| **bit).count();
        prop_assert_eq!(db.run(&format!("BITCOUNT k {start} {end} BIT")), count.to_string());
        for (name, bit) in [("0", false), ("1", true)] {
            let place = part.iter().position(|one| *one == bit);
            let place = place.map_or("-1".to_owned(), |place| (start + place).to_string());
            prop_assert_eq!(db.run(&format!("BITPOS k {name} {start} {end} BIT")), place);
        }
    }

    /// A field reads back what was written, and no other bit changes.
    #[test]
    fn bitfield_changes_only_its_own_bits(
        bytes in proptest::collection::vec(any::<u8>(), 20),
        width in 1..=64usize,
        place in 0..96usize,
        value in any::<i64>(),
    ) {
        let mut db = Db::new();
        db.call(&[b"SET", b"k", &bytes]);
        db.run(&format!("BITFIELD k SET i{width} {place} {value}"));
        let Reply::Bulk(after) = db.call(&[b"GET", b"k"]) else { panic!("a string") };
        let (before, after) = (bits(&bytes), bits(&after));
        for at in (0..before.len()).filter(|at| !(place..place + width).contains(at)) {
            prop_assert_eq!(before[at], after[at]);
        }
        let written = (0..width).map(|bit| value >> (width - 1 - bit) & 1 == 1);
        prop_assert!(written.eq(after[place..place + width].iter().copied()));
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_match_redis(server: &str) {
    let mut pair = Pair::start(server);
    pair.check_random(SHAPES, &KEYS, fill);
}
