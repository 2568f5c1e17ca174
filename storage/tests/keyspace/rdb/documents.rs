//! JSON documents in payloads and files. The samples are built from the encodings' descriptions.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::rdb_file::{Limits, Part, Record};
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::generators::json;
use crate::keyspace_support::rdb::{
    document, file, fingerprints, limits, parts, payload, records_at, string,
};
use crate::keyspace_support::{Db, Random, seed, show};

fn bulk(reply: Reply) -> Vec<u8> {
    let Reply::Bulk(bytes) = reply else { panic!("{}", show(&reply)) };
    bytes.to_vec()
}

/// Restores a value, and returns the document's text or the error.
fn restored(value: &[u8]) -> String {
    let mut db = Db::upgraded();
    match db.call(&[b"RESTORE", b"k", b"0", &payload(value, 14)]) {
        Reply::Ok => String::from_utf8(bulk(db.call(&[b"JSON.GET", b"k"]))).unwrap(),
        error => show(&error),
    }
}

fn cbor(hex: &str) -> Vec<u8> {
    let hex = hex.replace(' ', "");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    document(4, &(0..hex.len()).step_by(2).map(byte).collect::<Vec<_>>())
}

/// Reads a file with the value under the key `k`.
fn read(level: FeatureLevel, value: &[u8], limits: Limits) -> Vec<Record> {
    let entry = [&value[..1], &string(b"k"), &value[1..]].concat();
    records_at(level, &file("REDIS0012", &entry), limits).unwrap()
}

fn cut(text: &str, part_bytes: usize) -> Vec<Record> {
    read(FeatureLevel::V6, &document(3, text.as_bytes()), limits(part_bytes))
}

fn refusal(records: &[Record]) -> &str {
    let [Record::Unsupported { reason, .. }] = records else { panic!("{records:?}") };
    reason
}

#[test]
fn dump_writes_version_3() {
    let (mut db, text) = (Db::upgraded(), br#"{"b":[1,1.0],"a":null}"#);
    db.call(&[b"JSON.SET", b"k", b"$", text]);
    assert_eq!(bulk(db.call(&[b"DUMP", b"k"])), payload(&document(3, text), 10));
    // A short integer has a string encoding of its own.
    db.run("JSON.SET k $ 5");
    let dumped = bulk(db.call(&[b"DUMP", b"k"]));
    assert_eq!(restored(&dumped[..dumped.len() - 10]), "5");
}

#[test]
fn version_2_is_read_with_and_without_its_trailing_strings() {
    let value = document(2, b"[1]");
    for trailer in [&b"\x02\x00\x00"[..], b"\x02\x01\x05\x01i\x05\x01p\x00"] {
        assert_eq!(restored(&[&value[..value.len() - 1], trailer].concat()), "[1]");
    }
}

#[test]
fn version_4_is_read_with_its_typed_arrays() {
    for (hex, text) in [
        ("a2 6162 83 f4 f5 f6 6161 63 22c3a9", r#"{"b":[false,true,null],"a":"\"é"}"#),
        ("bf 60 9f 01 ff ff", r#"{"":[1]}"#),
        ("82 1bffffffffffffffff 3b7fffffffffffffff", "[18446744073709551615,-9223372036854775808]"),
        ("83 f93c00 fa3fc00000 fb3fb999999999999a", "[1.0,1.5,0.1]"),
        ("82 d840 42 01ff d848 42 01ff", "[[1,255],[1,-1]]"),
        ("82 d845 42 00ff d84d 42 00ff", "[[65280],[-256]]"),
        ("82 d846 44 000000ff d84e 44 000000ff", "[[4278190080],[-16777216]]"),
        ("82 d847 48 0001000000000000 d84f 48 feffffffffffffff", "[[256],[-2]]"),
        ("d854 46 003c 0031 fffb", "[1.0,0.15625,-65504.0]"),
        ("d855 48 0000c03f cdcccc3d", "[1.5,0.10000000149011612]"),
        ("d856 48 9a9999999999b93f", "[0.1]"),
        ("da00010000 44 803f 20c0", "[1.0,-2.5]"),
        ("d855 40", "[]"),
    ] {
        assert_eq!(restored(&cbor(hex)), text, "{hex}");
    }
}

#[test]
fn damaged_value_is_refused_without_trusting_its_lengths() {
    let samples = [
        "",
        "01 01",
        "ff",
        "9b7fffffffffffffff 01",
        "bb7fffffffffffffff",
        "7b7fffffffffffffff 61",
        "d855 5b7fffffffffffffff",
        "d855 43 000000",
        "d855 01",
        "d841 42 0001",
        "61 ff",
        "a1 01 01",
        "f97e00",
        "d854 42 007c",
        "f7",
        "41 00",
    ];
    let whole = document(3, b"1");
    let endless = [&whole[..11], b"\x81\x00\x00\x00\x0f\xff\xff\xff\xff1"].concat();
    let texts =
        [document(3, b"{"), document(3, b"1 2"), whole[..whole.len() - 1].to_vec(), endless];
    for value in samples.map(cbor).iter().chain(&texts) {
        assert_eq!(restored(value), "ERR Bad data format", "{}", value.escape_ascii());
    }
}

#[test]
fn unknown_version_and_deep_nesting_are_refused_by_name() {
    let nested = |depth: usize| cbor(&format!("{}80", "81".repeat(depth - 1)));
    assert_eq!(restored(&nested(128)).len(), 256);
    let deep_text = document(3, ["[", "]"].map(|it| it.repeat(129)).concat().as_bytes());
    for (value, part) in [
        (document(0, b"x"), "RedisJSON 1"),
        (document(5, b"x"), "encoding version 5"),
        (nested(129), "128"),
        (nested(100_000), "128"),
        (deep_text, "128"),
    ] {
        assert!(restored(&value).contains(part), "{}", restored(&value));
        assert!(refusal(&read(FeatureLevel::V6, &value, limits(100))).contains(part));
    }
}

#[test]
fn entries_below_level_6_keep_their_result() {
    let (mut db, value) = (Db::new(), document(3, b"{}"));
    db.execute(AdminEntry::Upgrade(FeatureLevel::V5).batch());
    let args: [&[u8]; 4] = [b"RESTORE", b"k", b"0", &payload(&value, 10)];
    let old = "ERR Bad data format: module type ReJSON-RL is not supported";
    assert_eq!(show(&db.call(&args)), old);
    let records = cut("{}", 100);
    let old = "ERR invalid part of an imported value: the header is malformed";
    assert_eq!(show(&db.store_part(parts(&records).next().unwrap())), old);
    let records = read(FeatureLevel::V5, &value, limits(100));
    assert!(refusal(&records).contains("raftkv cluster upgrade"));
}

#[test]
fn parts_of_any_size_rebuild_the_document_and_have_one_fingerprint() {
    let (mut random, mut most) = (Random(seed()), 0);
    for _ in 0..200 {
        let (mut db, text) = (Db::upgraded(), json::value(&mut random, 5));
        db.call(&[b"JSON.SET", b"expected", b"$", text.as_bytes()]);
        let records = cut(&text, random.below(300));
        for part in parts(&records) {
            assert_eq!((part.check(&limits(0)), db.store_part(part)), (Ok(()), Reply::Ok));
        }
        assert_eq!(db.run("JSON.GET k"), db.run("JSON.GET expected"));
        assert_eq!(db.run("JSON.DEBUG MEMORY k"), db.run("JSON.DEBUG MEMORY expected"));
        assert_eq!(fingerprints(&records, 0), fingerprints(&cut(&text, 1 << 20), 0), "{text}");
        most = most.max(records.len());
    }
    assert!(most > 10);
}

#[test]
fn fingerprint_ignores_only_the_order_of_members() {
    let of = |text| fingerprints(&cut(text, 100), 0);
    assert_eq!(of(r#"{"a":1,"b":[2,3]}"#), of(r#"{"b":[2,3],"a":1}"#));
    let texts = ["1", "1.0", r#""1""#, "[]", "{}", "[1,2]", "[2,1]", "[[1],2]", r#"{"0":1,"1":2}"#];
    assert_eq!(std::collections::BTreeSet::from(texts.map(of)).len(), texts.len());
}

#[test]
fn document_may_exceed_a_request_unless_one_string_does() {
    let tight = Limits { value_bytes_max: 500, part_bytes: 400, part_bytes_max: 1000 };
    let of = |text: String| read(FeatureLevel::V6, &document(3, text.as_bytes()), tight);
    let records = of(format!(r#"{{"a":[{}]}}"#, vec![r#""some text""#; 1000].join(",")));
    assert!(records.len() > 10 && parts(&records).count() == records.len());
    assert!(parts(&records).all(|part| part.check(&tight).is_ok()));
    assert!(refusal(&of(format!(r#"[1,"{}"]"#, "x".repeat(1000)))).contains("exceeds the limit"));
}

#[test]
fn part_is_refused_if_a_client_has_changed_its_place() {
    let records = cut("[[1,2,3]]", 0);
    let (last, earlier) = records.split_last().unwrap();
    let last: &Part = parts(std::slice::from_ref(last)).next().unwrap();
    for change in ["JSON.ARRPOP k $[0]", "JSON.SET k $ {}", "JSON.SET k $[0] {}", "DEL k"] {
        let mut db = Db::upgraded();
        parts(earlier).for_each(|part| assert_eq!(db.store_part(part), Reply::Ok));
        db.run(change);
        let before = db.run("JSON.GET k");
        assert!(show(&db.store_part(last)).contains("a client has changed"), "{change}");
        assert_eq!(db.run("JSON.GET k"), before);
    }
}
