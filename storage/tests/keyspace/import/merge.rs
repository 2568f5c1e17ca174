//! `import.merge`, which adds a saved collection to one that clients have created again.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::MergeOutcome::{self, Complete, Kept, Merged, Written};
use raftkv_storage::keyspace::import::{self, StepKind};
use raftkv_storage::keyspace::rdb_file::Part;
use raftkv_storage::keyspace::script::Speculation;

use super::restore::parts_after;
use super::{Importer, REFUSED, run, started_at};
use crate::common::{batch, restart};
use crate::keyspace_support::Db;

fn begin(commands: &str) -> (Db, Importer) {
    let mut db = Db::upgraded();
    db.execute(batch(commands));
    let importer = Importer { holds_expiry: false, ..Importer::NEW }.begin(&mut db);
    (db, importer)
}

fn merge(db: &mut Db, importer: &mut Importer, parts: &[Part]) -> Vec<MergeOutcome> {
    let mut commands = Batch::new();
    parts.iter().for_each(|part| part.push_merge_to(&mut commands));
    assert_eq!(commands.required_level(), FeatureLevel::V11);
    let step = import::decode_request(&importer.request(StepKind::Continue, &commands)).unwrap();
    importer.token += 1;
    db.execute(step).iter().filter_map(MergeOutcome::decode).collect()
}

/// Merges the one key that `saved` writes, twice, and returns the keyspace after a restart.
#[track_caller]
fn merged(saved: &str, current: &str, outcomes: [MergeOutcome; 2]) -> Db {
    let (parts, (mut db, mut importer)) = (parts_after(saved), begin(current));
    for outcome in outcomes {
        assert_eq!(merge(&mut db, &mut importer, &parts), [outcome], "{saved} and {current}");
    }
    restart(&mut db);
    db.script("DBSIZE -> 1");
    db
}

#[test]
fn current_elements_win_and_a_second_merge_adds_nothing() {
    for (saved, current, query, expected) in [
        ("HSET k a old b old", "HSET k b new c new", "HMGET k a b c", r#"["old" "new" "new"]"#),
        ("SADD k 1 2", "SADD k 2 x", "SMISMEMBER k 1 2 x; SCARD k", "[1 1 1] 3"),
        ("ZADD k 1 a 2 b", "ZADD k 0 b 3 c", "ZRANGE k 0 -1", r#"["b" "a" "c"]"#),
        ("RPUSH k a b a", "RPUSH k c a", "LRANGE k 0 -1", r#"["b" "a" "c" "a"]"#),
        ("RPUSH k a", "RPUSH k b", "LRANGE k 0 -1", r#"["a" "b"]"#),
    ] {
        let mut db = merged(saved, current, [Merged, Complete]);
        assert_eq!(run(&mut db, batch(query)), expected);
    }
}

#[test]
fn missing_key_is_written_and_other_values_are_kept() {
    merged("RPUSH k a b", "", [Written, Complete]).script("LLEN k -> 2");
    merged("SET k 7", "SET k 1", [Kept; 2]).script(r#"GET k -> "1""#);
    merged("RPUSH k a b", "SET k 1", [Kept; 2]).script(r#"GET k -> "1""#);
    merged("RPUSH k a b", "SADD k c", [Kept; 2]).script("SCARD k -> 1");
    merged("JSON.SET k $ [1,2]", "JSON.SET k $ [3]", [Kept; 2]).script(r#"JSON.GET k -> "[3]""#);
    merged("XADD k 5-0 f old", "XADD k 5-0 f new", [Kept; 2]).script("XLEN k -> 1");
    merged(QUEUE, "XADD k 3-0 f v", [Kept; 2]).script("XLEN k -> 1");
}

#[test]
fn current_deadlines_stay() {
    let outcomes = [Merged, Complete];
    merged("SADD k a; PEXPIREAT k 4000000000000", "SADD k b", outcomes).script("TTL k -> -1");
    merged("SADD k a", "SADD k b; EXPIRE k 50", outcomes).script("TTL k -> 50");
    let saved = "HSETEX k PXAT 4000000000000 FIELDS 2 a 1 b 1; HSET k c 1";
    let mut db = merged(saved, "HSET k b 2; HSETEX k PXAT 3000000000000 FIELDS 1 c 2", outcomes);
    db.script("HPEXPIRETIME k FIELDS 3 a b c -> [4000000000000 -1 3000000000000]");
}

#[test]
fn writes_between_two_parts_stay() {
    let (parts, (mut db, mut importer)) = (parts_after("RPUSH k a b c"), begin("RPUSH k x y"));
    assert_eq!(merge(&mut db, &mut importer, &parts[..2]), []);
    assert_eq!(run(&mut db, batch("LPOP k; RPUSH k z")), r#""x" 2"#);
    assert_eq!(merge(&mut db, &mut importer, &parts[2..]), [Merged]);
    db.script(r#"LRANGE k 0 -1 -> ["a" "b" "c" "y" "z"]"#);
}

/// Entry 1 is done, entry 2 is pending, and entry 3 is unread.
const QUEUE: &str = "XADD k 1-0 f v; XADD k 2-0 f v; XADD k 3-0 f v; XGROUP CREATE k g 0; \
                     XREADGROUP GROUP g old COUNT 2 STREAMS k >; XACK k g 1-0";
const CLAIM: &str = "XAUTOCLAIM k g other 0 0 JUSTID";

#[test]
fn group_that_has_read_nothing_continues_at_its_saved_position() {
    let current = "XGROUP CREATE k g $ MKSTREAM; XADD k 9-0 f v";
    let mut db = merged(QUEUE, current, [Merged, Complete]);
    db.script(&format!(r#"{CLAIM} -> ["0-0" ["2-0"] []]"#));
    let read = db.run("XREADGROUP GROUP g new STREAMS k >");
    assert_eq!(
        ["1-0", "2-0", "3-0", "9-0"].map(|id| read.contains(id)),
        [false, false, true, true]
    );
}

#[test]
fn entries_that_a_group_has_passed_can_be_claimed() {
    let current = "XADD k 8-0 f v; XADD k 9-0 f v; XGROUP CREATE k g 0; \
                   XREADGROUP GROUP g new STREAMS k >; XACK k g 8-0";
    let mut db = merged(QUEUE, current, [Merged, Complete]);
    db.script("XLEN k -> 5");
    db.script(&format!(r#"{CLAIM} -> ["0-0" ["2-0" "3-0" "9-0"] []]"#));
    assert!(!db.run("XREADGROUP GROUP g new STREAMS k >").contains("-0"));
}

#[test]
fn closed_record_keeps_its_position_and_takes_no_part_in_anything_else() {
    let (mut db, mut importer) = begin("SET k v");
    assert_eq!(importer.send(&mut db, StepKind::Close, ""), "OK");
    db.execute(batch("SET other write; FLUSHALL"));
    assert_eq!(importer.step(&mut db, "SET k v"), REFUSED);
    assert_eq!(run(&mut db, import::ids()), "[]");
    // An open record would keep the leader from reusing its fork for scripts.
    assert!(Speculation::new(&db.keyspace).suspend());

    // The steps of another import make the cluster forget the open records that are old.
    let mut other = Importer { id: 2, ..Importer::NEW }.begin(&mut db);
    db.now += 30 * 24 * 3_600_000;
    other.step(&mut db, "");
    restart(&mut db);
    let record = importer.record(&mut db);
    assert_eq!((&record.position[..], record.failure), (&b"2"[..], None));
    assert_eq!(importer.begin(&mut db).step(&mut db, "SET k v"), "OK OK");
}

#[test]
fn record_is_not_closed_at_level_10() {
    let (mut db, mut importer) = started_at(FeatureLevel::V10, "");
    assert_eq!(importer.send(&mut db, StepKind::Close, ""), "OK");
    assert_eq!(run(&mut db, import::ids()), "[1]");
}
