//! RESTORE and DUMP from feature level 4 on.

use raftkv_storage::keyspace::script::parse_libraries;
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::samples::{self, DEADLINE, bytes};
use crate::common::{at_level, bytes_of, dump, restore};
use crate::keyspace_support::rdb::{payload, string};
use crate::keyspace_support::{Db, show};

const WRONG_VERSION: &str = "ERR DUMP payload version or checksum are wrong";

#[test]
fn newer_versions_need_level_4() {
    let (mut old, mut new) = (at_level(FeatureLevel::V3), Db::upgraded());
    for version in [11, 12, 13, 14, 80] {
        let value = payload(b"\x00\x01v", version);
        assert_eq!(show(&restore(&mut old, "k", &value)), WRONG_VERSION);
        assert_eq!(restore(&mut new, "k", &value), Reply::Ok);
        let libraries = payload(b"\xf5\x01f", version);
        assert_eq!(parse_libraries(&libraries), Ok(vec![b"f".to_vec()]));
    }
    for version in [16, 79, 81] {
        let value = payload(b"\x00\x01v", version);
        assert_eq!(show(&restore(&mut new, "k", &value)), WRONG_VERSION);
    }
    let set = bytes(samples::SET_LISTPACK);
    let mislabelled = payload(&set[..set.len() - 10], 10);
    assert_eq!(show(&restore(&mut old, "k", &mislabelled)), "ERR Bad data format");
}

/// Returns the hash samples, and the same hash in the two encodings of the previews of Redis 7.4.
fn hashes() -> [Vec<u8>; 5] {
    let listpack = bytes(samples::HASH_LISTPACK);
    let time = |time: u64| [&[0x81], &time.to_be_bytes()[..]].concat();
    let (a, b) = (time(DEADLINE), time(DEADLINE + 500));
    let table: [&[u8]; _] = [b"\x16\x03", &a, b"\x01a\x011", &b, b"\x01b\x012\x00\x01c\x013"];
    [
        payload(&[&[23], &listpack[9..listpack.len() - 10]].concat(), 12),
        payload(&table.concat(), 12),
        listpack,
        bytes(samples::HASH_TABLE),
        bytes(samples::HASH_VALKEY),
    ]
}

#[test]
fn field_deadlines_survive_restore_and_dump() {
    for hash in hashes() {
        let mut db = Db::upgraded();
        assert_eq!(restore(&mut db, "h", &hash), Reply::Ok);
        let dumped = dump(&mut db, "h");
        assert_eq!(dumped, payload(&dumped[..dumped.len() - 10], 12));
        assert_eq!(restore(&mut db, "copy", &dumped), Reply::Ok);
        db.script(
            r#"
            HMGET copy a b c -> ["1" "2" "3"]
            HPEXPIRETIME copy FIELDS 3 a b c -> [4000000000000 4000000000500 -1]
            "#,
        );
        db.now = DEADLINE + 500;
        assert_eq!(restore(&mut db, "late", &hash), Reply::Ok);
        for key in [&b"h"[..], b"late"] {
            assert_eq!(bytes_of(db.call(&[b"DUMP", key])), payload(b"\x04\x01\x01c\xc0\x03", 10));
        }
    }
}

#[test]
fn hash_with_only_expired_fields_leaves_no_key() {
    let mut db = Db::upgraded();
    db.run("SET h old");
    assert_eq!(restore(&mut db, "h", &payload(b"\x16\x01\x07\x01a\x011", 12)), Reply::Ok);
    db.script("DBSIZE -> 0");
}

#[test]
fn streams_keep_active_times_and_released_entries() {
    let mut db = Db::upgraded();
    assert_eq!(restore(&mut db, "s", &bytes(samples::STREAM_7_2)), Reply::Ok);
    assert_eq!(restore(&mut db, "r", &bytes(samples::STREAM_RELEASED)), Reply::Ok);
    assert_eq!(restore(&mut db, "i", &bytes(samples::STREAM_IDMP)), Reply::Ok);
    let consumers = db.run("XINFO CONSUMERS s g");
    assert!(
        consumers.ends_with(r#""bob", "pending": 0, "idle": 0, "inactive": -1}]"#),
        "{consumers}"
    );
    db.script(
        r#"
        XLEN i -> 1
        XPENDING s g -> [2 "1-1" "2-1" [["alice" "2"]]]
        XPENDING r g -> [2 "1-1" "2-1" [["alice" "1"]]]
        XAUTOCLAIM r g bob 1000 0 JUSTID -> ["0-0" ["1-1"] []]
        "#,
    );
}

#[test]
fn unsupported_types_are_named_and_key_metadata_is_dropped() {
    let mut db = Db::upgraded();
    for (sample, name) in
        [(samples::ARRAY, "type array"), (samples::VECTOR_SET, "module type vectorset")]
    {
        let error = format!("ERR Bad data format: {name} is not supported");
        assert_eq!(show(&restore(&mut db, "k", &bytes(sample))), error);
    }
    let value = [samples::KEY_METADATA, b"\x00\x01v"].concat();
    assert_eq!(show(&restore(&mut db, "k", &payload(&value, 80))), "ERR Bad data format");
    assert_eq!(restore(&mut db, "k", &payload(&value, 14)), Reply::Ok);
    db.script(r#"GET k -> "v""#);
}

#[test]
fn expansion_is_limited() {
    let mut db = Db::upgraded();
    let too_long = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    let lzf = |references: u32| {
        let packed = [b"\x00a".to_vec(), b"\xe0\xff\x00".repeat(references as usize)].concat();
        let length = (1 + 264 * references).to_be_bytes();
        [b"\xc3", &string(&packed)[..5], b"\x80", &length, &packed].concat()
    };
    let text = payload(&[&[0], &lzf(32_000)[..]].concat(), 11);
    assert_eq!(show(&restore(&mut db, "k", &text)), too_long);
    let list = payload(&[&[1, 19], &lzf(30_000).repeat(19)[..]].concat(), 11);
    assert_eq!(show(&restore(&mut db, "k", &list)), too_long);
    db.script("DBSIZE -> 0");
}
