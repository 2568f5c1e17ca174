//! The RDB file reader, on files that are built from samples.

use std::io::{BufReader, Read};

use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, PartError, Record};
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_test_support::needs;

use super::import;
use super::samples::{self, DEADLINE, bytes, redis_file};
use crate::common::{dump, reloaded};
use crate::keyspace_support::rdb::{entry, file, fingerprints, limits, parts, records, string};
use crate::keyspace_support::{Db, Random, seed, show};

fn describe(record: &Record) -> String {
    match record {
        Record::Aux { name, value } => format!("{}={}", name.escape_ascii(), value.escape_ascii()),
        Record::Library(source) => source.escape_ascii().to_string(),
        Record::Part(part) => {
            let deadline = part.deadline_ms.map(|time| format!(" until {time}"));
            let key = part.key.escape_ascii();
            format!("{} {key}: {}{}", part.db, part.type_name, deadline.unwrap_or_default())
        }
        Record::Unsupported { db, key, reason } => {
            format!("{db} {}: {reason}", key[..key.len().min(9)].escape_ascii())
        }
        Record::Dropped { db, key, what } => format!("{db} {}: dropped {what}", key.escape_ascii()),
    }
}

fn describe_all(file: &[u8], limits: Limits) -> Vec<String> {
    records(file, limits).unwrap().iter().map(describe).collect()
}

#[test]
fn every_opcode_is_read() {
    let expected = [
        "redis-ver=8.8.0",
        "ctime=7",
        "module-aux=vectorset",
        "#!lua name=a\\ncode",
        "#!LUA name=b\\ncode",
        "0 list: list until 4000000000000",
        "0 set: set",
        "0 set: dropped key metadata of a module",
        "0 ints: set",
        "0 zset: zset",
        "0 array: type array is not supported",
        "0 small: hash",
        "0 large: hash",
        "0 vectors: module type vectorset is not supported",
        "0 stream: stream",
        "0 released: stream",
        "0 idmp: stream",
        "0 idmp: dropped the state of idempotent producers (IDMP)",
        "16 far: database 16 does not exist; the highest is 15",
        "15 7: string until 1879048192000",
    ];
    assert_eq!(describe_all(&redis_file(), limits(1000)), expected);

    let slot_import = b"\xf3\x03job\x02\x01\x02\x05\x7f\xff";
    let content = [&slot_import[..], &entry(b"h", &bytes(samples::HASH_VALKEY))].concat();
    assert_eq!(describe_all(&file("VALKEY080", &content), limits(1000)), ["0 h: hash"]);
}

#[test]
fn values_do_not_depend_on_the_size_of_parts() {
    let whole = records(&redis_file(), limits(1000)).unwrap();
    for part_bytes in (0..200).step_by(7) {
        let mut db = Db::upgraded();
        db.script("SET list old EX 5 -> OK\n SADD set old -> 1");
        let records = import(&mut db, &redis_file(), limits(part_bytes));
        assert!(records.len() > whole.len());
        assert_eq!(fingerprints(&records, db.now), fingerprints(&whole, db.now));
        db.script(
            r#"
            LRANGE list 0 1 -> ["a" "5"]
            PEXPIRETIME list -> 4000000000000
            SMISMEMBER set a 5 b old -> [1 1 1 0]
            SMEMBERS ints -> ~["-70000" "1" "3"]
            ZRANGE zset 0 -1 WITHSCORES -> [["a" 1] ["b" 2.5] ["c" inf]]
            HPEXPIRETIME large FIELDS 3 a b c -> [4000000000000 4000000000500 -1]
            XRANGE stream - + -> [["1-1" ["a" "1"]] ["2-1" ["a" "2"]]]
            XPENDING released g -> [2 "1-1" "2-1" [["" "1"] ["alice" "1"]]]
            DBSIZE -> 9
            "#,
        );
        assert!(db.run("XINFO GROUPS stream").contains(r#""consumers": 2, "pending": 2"#));
        assert_eq!(show(&db.call_in(DbIndex::new(15).unwrap(), &[b"GET", b"7"])), r#""12345""#);
        reloaded(&db.keyspace);
    }
}

#[test]
fn reader_stops_exactly_at_the_end_of_the_file() {
    let mut unchecked = file("REDIS0009", b"\x00\x01k\x01v");
    unchecked.splice(unchecked.len() - 8.., [0; 8]);
    let before_checksums = b"REDIS0004\x00\x01k\x01v\xff".to_vec();
    for file in [redis_file(), unchecked, before_checksums] {
        let expected = records(&file, limits(10)).unwrap();
        assert!(!expected.is_empty());
        for capacity in [1, 2, 7, 64, 1 << 16] {
            let mut input = BufReader::with_capacity(capacity, file.chain(&b"*1\r\n"[..]));
            let mut reader = FileReader::new(&mut input, limits(10)).unwrap();
            let found: Vec<_> = std::iter::from_fn(|| reader.next_record().unwrap()).collect();
            assert_eq!(found, expected);
            assert_eq!(reader.next_record().unwrap(), None);
            assert_eq!(reader.offset(), file.len() as u64);
            assert_eq!(std::io::read_to_string(input).unwrap(), "*1\r\n");
        }
    }
}

#[test]
fn errors_name_the_offset_the_key_and_the_cause() {
    let error = |file: &[u8]| records(file, limits(100)).unwrap_err().to_string();
    assert!(error(b"*2\r\n$6\r\nSELECT").ends_with("does not start with an RDB header"));
    for header in ["REDIS0016", "REDIS0080", "VALKEY081", "VALKEY011"] {
        assert!(error(&file(header, b"")).contains("is not supported; raftkv reads"), "{header}");
    }
    for (content, expected) in [
        (&b"\x63\x01k"[..], r#"12, in key "k": unknown value type 99"#),
        (
            b"\x00\x01\n\x81\x7f\xff\xff\xff\xff\xff\xff\xff",
            r#"21, in key "\n": impossible string length 9223372036854775807"#,
        ),
        (
            b"\x00\x01k\x80\xff\xff\xff\xffabc",
            r#"29, in key "k": the data ends inside a string that claims 4294967295 bytes from offset 17"#,
        ),
        (
            b"\x00\x01k\xc3\x02\x80\x00\x7f\x00\x00\x00a",
            r#"19, in key "k": 2 bytes of LZF data cannot expand to 8323072 bytes"#,
        ),
        (
            b"\x02\x01k\x81\x00\xff\xff\xff\xff\xff\xff\xff",
            r#"21, in key "k": impossible element count 72057594037927935"#,
        ),
        (b"\x14\x01k\x03abc", r#"16, in key "k": invalid listpack"#),
    ] {
        let expected = format!("cannot read RDB data at offset {expected}");
        assert_eq!(error(&file("REDIS0011", content)), expected);
    }
    let twice = records(&file("REDIS0011", b"\x02\x01k\x02\x01a\x01a"), limits(100)).unwrap();
    let checked = parts(&twice).next().unwrap().check(&limits(100));
    assert_eq!(checked, Err(PartError::Damaged("a member or field occurs twice")));
}

#[test]
fn oversized_values_are_listed_and_skipped() {
    let limits = Limits { value_bytes_max: 100, part_bytes: 1, part_bytes_max: 200 };
    let (full, long) = (string(&[b'x'; 100]), string(&[b'x'; 101]));
    let content: [&[u8]; _] = [
        &[&b"\x00\x01a"[..], &long].concat(),
        &[&b"\x01\x01b\x04\x011\x012"[..], &long, b"\x013"].concat(),
        &[&b"\x04\x01c\x01"[..], &full, &full].concat(),
        &[&b"\x00"[..], &string(&[b'k'; 70_000]), b"\x01v"].concat(),
        &[&b"\x00\x01d"[..], &full].concat(),
    ];
    let file = file("REDIS0011", &content.concat());
    let expected = [
        "0 a: a string of 101 bytes exceeds the limit of 100 bytes",
        "0 b: list",
        "0 b: an element of 101 bytes exceeds the limit of 100 bytes",
        "0 c: an element of 203 bytes exceeds the limit of 167 bytes",
        "0 kkkkkkkkk: a key of 70000 bytes exceeds the limit of 168 bytes",
        "0 d: string",
    ];
    assert_eq!(describe_all(&file, limits), expected);
    let records = records(&file, limits).unwrap();
    let checked = parts(&records).last().unwrap().check(&Limits { value_bytes_max: 99, ..limits });
    assert_eq!(checked, Err(PartError::Oversized { what: "a string", bytes: 100, limit: 99 }));
}

#[needs("slow-tests")]
#[test]
fn truncation_and_corruption_at_every_offset_are_refused() {
    let (file, mut random) = (redis_file(), Random(seed()));
    for offset in 0..file.len() {
        let error = records(&file[..offset], limits(30)).unwrap_err();
        assert!(error.is_truncation() && error.offset <= offset as u64, "{offset}: {error}");
        for _ in 0..4 {
            let mut damaged = file.clone();
            damaged[offset] ^= 1 + random.below(255) as u8;
            // Versions before 5 have no checksum.
            let is_unchecked = damaged.starts_with(b"REDIS0004");
            assert!(records(&damaged, limits(30)).is_err() || is_unchecked, "{offset}");

            // Without a checksum, damage can be another valid file.
            damaged[file.len() - 8..].fill(0);
            let Ok(records) = records(&damaged, limits(30)) else { continue };
            if parts(&records).all(|part| part.check(&limits(30)).is_ok()) {
                let mut db = Db::upgraded();
                parts(&records).for_each(|part| assert_eq!(db.store_part(part), Reply::Ok));
                reloaded(&db.keyspace);
            }
        }
    }
}

/// Returns the fingerprint of key `k` after commands that are separated by `;`.
fn fingerprint_after(commands: &str, now_ms: u64) -> Option<u128> {
    let mut db = Db::upgraded();
    for command in commands.split(';') {
        assert!(!db.run(command).starts_with("ERR"), "{command}");
    }
    let file = file("REDIS0012", &entry(b"k", &dump(&mut db, "k")));
    fingerprints(&records(&file, limits(1)).unwrap(), now_ms).into_values().next()
}

#[test]
fn fingerprints_differ_exactly_if_values_do() {
    let stream = |more| format!("XADD k 1 a b;XADD k 2 a b;XGROUP CREATE k g 2;{more}");
    let classes: &[&[&str]] = &[
        &["SET k a"],
        &["SADD k a"],
        &["RPUSH k a"],
        &["RPUSH k a b"],
        &["RPUSH k b a"],
        &["SADD k 1 2", "SADD k x 2 1;SREM k x"],
        &["ZADD k 0 a", "ZADD k -0 a"],
        &["ZADD k 1 a"],
        &["HSET k a b"],
        &["HSET k ab \"\""],
        &["HSET k a 1 b 2", "HSET k b 2 a 1 c 3;HPEXPIREAT k 2000000 FIELDS 1 c"],
        &["HSET k a 1 b 2;HPEXPIREAT k 2000001 FIELDS 1 a"],
        &["HSET k a 1 b 2;HPEXPIREAT k 2000002 FIELDS 1 a"],
        &["PFADD k a", "PFADD k a;PFCOUNT k", "PFADD k a;PFDEBUG TODENSE k"],
        &["PFADD k b"],
        &[
            &stream("XLEN k"),
            &stream("XGROUP SETID k g 2 ENTRIESREAD 1"),
            &stream("XGROUP CREATECONSUMER k g c"),
        ],
        &[&stream("XDEL k 1")],
        &[&stream("XSETID k 3")],
        &[&stream("XGROUP SETID k g 1")],
        &[&stream("XCLAIM k g c 0 1 FORCE"), &stream("XCLAIM k g c 0 1 FORCE TIME 5 RETRYCOUNT 7")],
        &[&stream("XCLAIM k g c 0 1 FORCE;XCLAIM k g d 0 2 FORCE")],
        &[&stream("XCLAIM k g d 0 1 FORCE;XCLAIM k g c 0 2 FORCE")],
    ];
    let mut seen = Vec::new();
    for class in classes {
        let of = |commands| fingerprint_after(commands, 2_000_000).unwrap();
        assert!(class.iter().all(|commands| of(commands) == of(class[0])), "{class:?}");
        assert!(!seen.contains(&of(class[0])), "{class:?}");
        seen.push(of(class[0]));
    }
    assert_eq!(fingerprint_after("HSET k a 1;HPEXPIRE k 5 FIELDS 1 a", DEADLINE), None);
}
