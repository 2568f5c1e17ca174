//! RDB version 15 and its hash templates. The test servers are older, so the data is built here.

use raftkv_storage::keyspace::rdb_file::FileReader;
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::import;
use crate::common::{at_level, restore};
use crate::keyspace_support::rdb::{document, entry, file, limits, payload, records, string};
use crate::keyspace_support::{Db, show};

const NAMES: [&str; 3] = ["7", "age", "name"];
const VALUES: [&str; 3] = ["", "42", "Ada"];
const WRONG_VERSION: &str = "ERR DUMP payload version or checksum are wrong";

fn strings(texts: &[&str]) -> Vec<u8> {
    texts.iter().flat_map(|text| string(text.as_bytes())).collect()
}

fn counted(texts: &[&str]) -> Vec<u8> {
    [vec![texts.len() as u8], strings(texts)].concat()
}

/// Returns a string with a listpack of short texts. Numbers below 128 are stored as integers.
fn listpack(texts: &[&str]) -> Vec<u8> {
    let item = |text: &&str| match text.parse::<u8>() {
        Ok(number) => vec![number, 1],
        Err(_) => [&[0x80 | text.len() as u8], text.as_bytes(), &[text.len() as u8 + 1]].concat(),
    };
    let items: Vec<u8> = texts.iter().flat_map(item).collect();
    let size = (items.len() as u32 + 7).to_le_bytes();
    string(&[&size[..], &(texts.len() as u16).to_le_bytes(), &items, &[0xff]].concat())
}

fn template(id: u8, names: &[&str]) -> Vec<u8> {
    [vec![242, id], counted(names)].concat()
}

/// Returns a hash in the four encodings that carry their names.
fn self_contained(names: &[&str], values: &[&str]) -> [Vec<u8>; 4] {
    let packed_values = listpack(&[&["9"], values].concat());
    [
        [vec![29, 0], listpack(names), packed_values.clone()].concat(),
        [vec![29, 1], counted(names), packed_values].concat(),
        [vec![31, 0], listpack(names), strings(values)].concat(),
        [vec![31, 1], counted(names), strings(values)].concat(),
    ]
}

/// Returns a hash in the two encodings that refer to template 5.
fn referring(values: &[&str]) -> [Vec<u8>; 2] {
    [
        [vec![30], listpack(&[&["5"], values].concat())].concat(),
        [vec![32, 5], strings(values)].concat(),
    ]
}

fn keyed(key: &str, value: &[u8]) -> Vec<u8> {
    entry(key.as_bytes(), &payload(value, 15))
}

fn assert_hash(db: &mut Db, key: &str) {
    db.script(&format!("HMGET {key} 7 age name -> [\"\" \"42\" \"Ada\"]\nHLEN {key} -> 3"));
}

/// Returns a file with two templates, and the keys `h0` to `h5` in databases 0 and 16.
fn sample_file() -> Vec<u8> {
    let values = self_contained(&NAMES, &VALUES).into_iter().chain(referring(&VALUES));
    let keys: Vec<u8> =
        values.zip(0..).flat_map(|(it, at)| keyed(&format!("h{at}"), &it)).collect();
    let content = [template(0, &["x"]), template(5, &NAMES), keys.clone(), vec![254, 16], keys];
    file("REDIS0015", &content.concat())
}

#[test]
fn every_template_encoding_is_imported_below_level_9() {
    for part_bytes in [1, 1000] {
        let mut db = at_level(FeatureLevel::V4);
        let records = import(&mut db, &sample_file(), limits(part_bytes));
        (0..6).for_each(|at| assert_hash(&mut db, &format!("h{at}")));
        let skipped = format!("{records:?}").matches("database 16 does not exist").count();
        assert_eq!(skipped, 6);
    }
}

#[test]
fn truncated_or_corrupted_templates_never_panic() {
    let file = sample_file();
    for offset in 0..file.len() {
        assert!(records(&file[..offset], limits(30)).unwrap_err().is_truncation(), "{offset}");
        for bit in 0..8 {
            let mut damaged = file.clone();
            damaged[offset] ^= 1 << bit;
            assert!(records(&damaged, limits(30)).is_err(), "{offset}");
        }
    }
}

#[test]
fn invalid_templates_are_refused() {
    let error = |header, content: &[Vec<u8>]| {
        records(&file(header, &content.concat()), limits(100)).unwrap_err().to_string()
    };
    let [packed, plain] = referring(&VALUES).map(|value| keyed("h", &value));
    for (content, expected) in [
        (vec![template(5, &[])], "a hash template has no fields"),
        (vec![template(5, &["name", "zip"])], "out of order"),
        (vec![template(5, &["a", "a"])], "out of order"),
        (vec![template(5, &NAMES), template(5, &NAMES)], "hash template 5 is defined twice"),
        (vec![packed.clone()], "in key \"h\": hash template 5 is missing"),
        (vec![plain.clone()], "in key \"h\": hash template 5 is missing"),
        (vec![template(5, &["a", "b"]), packed.clone()], "one value for each"),
        (vec![template(5, &["a", "b", "c", "d"]), packed], "one value for each"),
        (vec![keyed("h", &[29, 2])], "in key \"h\": unknown format 2"),
        (vec![keyed("limiter", &[33, 0])], "in key \"limiter\": unknown value type 33"),
        (vec![vec![241]], "unknown opcode 241"),
    ] {
        let error = error("REDIS0015", &content);
        assert!(error.contains(expected), "{error}");
    }
    for header in ["REDIS0014", "VALKEY080"] {
        assert!(error(header, &[template(5, &NAMES)]).ends_with("unknown opcode 242"));
        assert!(error(header, std::slice::from_ref(&plain)).ends_with("unknown value type 32"));
    }
}

#[test]
fn small_file_cannot_expand_without_bound() {
    let name = "n".repeat(1 << 16);
    let hashes = keyed("h", &[32, 5, 0]).repeat(10_000);
    let file = file("REDIS0015", &[template(5, &[&name]), hashes].concat());
    let mut reader = FileReader::new(&file[..], limits(1000)).unwrap();
    let error = std::iter::from_fn(|| reader.next_record().transpose()).find_map(Result::err);
    let error = error.unwrap();
    assert!(error.is_unsupported() && error.to_string().contains("1024 times"), "{error}");
}

#[test]
fn restore_of_version_15_needs_level_9() {
    let (mut old, mut new) = (at_level(FeatureLevel::V8), at_level(FeatureLevel::V9));
    for value in [b"\x00\x01v".to_vec(), document(3, b"[1]")] {
        let value = payload(&value, 15);
        assert_eq!(show(&restore(&mut old, "k", &value)), WRONG_VERSION);
        assert_eq!(restore(&mut new, "k", &value), Reply::Ok);
    }
}

#[test]
fn restore_takes_only_hashes_that_carry_their_template() {
    let mut db = Db::upgraded();
    for value in self_contained(&NAMES, &VALUES) {
        assert_eq!(restore(&mut db, "h", &payload(&value, 15)), Reply::Ok);
        assert_hash(&mut db, "h");
        assert_eq!(show(&restore(&mut db, "h", &payload(&value, 14))), "ERR Bad data format");
    }
    let invalid = [
        self_contained(&[], &[]),
        self_contained(&["b", "a"], &["1", "2"]),
        self_contained(&["a", "b"], &["1"]),
    ];
    for value in invalid.into_iter().flatten().chain(referring(&VALUES)) {
        assert_eq!(show(&restore(&mut db, "h", &payload(&value, 15))), "ERR Bad data format");
    }
    assert_hash(&mut db, "h");
}

#[test]
fn only_version_15_may_omit_its_checksum() {
    let mut db = Db::upgraded();
    for (version, checksum, expected) in
        [(15, 0, "OK"), (15, 1, WRONG_VERSION), (14, 0, WRONG_VERSION)]
    {
        let value = [&b"\x00\x01v"[..], &[version, 0], &[checksum; 8]].concat();
        assert_eq!(show(&restore(&mut db, "k", &value)), expected);
    }
}
