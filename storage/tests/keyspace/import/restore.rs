//! `import.restore`, which writes beside clients, and the filtered export that feeds it.

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::{self, HOLD_MS, StepKind};
use raftkv_storage::keyspace::rdb_file::{ExportOptions, FileReader, Part};
use raftkv_storage::keyspace::{FeatureLevel, Preamble};

use super::{Importer, run};
use crate::common::{batch, restart, snapshot};
use crate::keyspace_support::Db;
use crate::keyspace_support::rdb::{limits, parts};

const STAGING: &str = "raftkv-import:0000000000000001";
const LIST: &str = "RPUSH l a b c; PEXPIREAT l 4000000000000";

fn options() -> ExportOptions {
    ExportOptions { keeps_stream_state: true, ..ExportOptions::default() }
}

/// Returns the parts of a file, one for each element.
fn split(file: &[u8]) -> Vec<Part> {
    let mut reader = FileReader::new(file, limits(1)).unwrap().for_level(FeatureLevel::V6);
    let records: Vec<_> = std::iter::from_fn(|| reader.next_record().unwrap()).collect();
    parts(&records).cloned().collect()
}

fn exported(db: &Db, is_wanted: fn(&[u8]) -> bool) -> Vec<Part> {
    let mut file = Vec::new();
    let sink = |chunk: Vec<u8>| std::io::Write::write_all(&mut file, &chunk);
    db.keyspace.view().export(options(), is_wanted, sink).unwrap();
    split(&file)
}

fn written(commands: &str) -> Db {
    let mut db = Db::upgraded();
    db.execute(batch(commands));
    db
}

pub(super) fn parts_after(commands: &str) -> Vec<Part> {
    exported(&written(commands), |_| true)
}

fn begin(commands: &str, replaces: bool) -> (Db, Importer) {
    let mut db = written(commands);
    let importer = Importer { holds_expiry: false, replaces, ..Importer::NEW }.begin(&mut db);
    (db, importer)
}

fn request(importer: &Importer, parts: &[Part]) -> Batch {
    let mut commands = Batch::new();
    parts.iter().for_each(|part| part.push_restore_to(&mut commands));
    import::decode_request(&importer.request(StepKind::Continue, &commands)).unwrap()
}

fn restore(db: &mut Db, importer: &mut Importer, parts: &[Part]) -> String {
    let replies = run(db, request(importer, parts));
    importer.token += 1;
    replies
}

#[test]
fn keys_from_before_and_during_the_import_are_kept_and_counted_once() {
    let parts = parts_after("MSET before old during old expired old missing old");
    let (mut db, mut importer) = begin("SET before new; SET expired new PX 10", false);
    // The import tracks at most 64 keys of others.
    (0..100).for_each(|number| drop(db.run(&format!("SET other{number} 1"))));
    db.script("SET during new -> OK");
    db.pass(10);
    let repeated = request(&importer, &parts);
    assert_eq!(restore(&mut db, &mut importer, &parts), "OK OK OK OK OK");
    assert_eq!(run(&mut db, repeated), "null");
    db.script(r#"MGET before during expired missing -> ["new" "new" "old" "old"]"#);
    restart(&mut db);
    assert_eq!(importer.record(&mut db).kept, 2);
}

#[test]
fn replace_keeps_a_key_that_a_client_has_written_during_the_import() {
    let parts = parts_after("MSET before old during old");
    let (mut db, mut importer) = begin("MSET before new during new", true);
    db.run("SET during newer");
    restore(&mut db, &mut importer, &parts);
    db.script(r#"MGET before during -> ["old" "newer"]"#);
    assert_eq!(importer.record(&mut db).kept, 1);
}

#[test]
fn value_of_several_parts_appears_with_its_last_part() {
    let (parts, (mut db, mut importer)) = (parts_after(LIST), begin("SET l new", true));
    assert_eq!(restore(&mut db, &mut importer, &parts[..2]), "OK OK OK");
    db.script(r#"GET l -> "new""#);
    assert_eq!(restore(&mut db, &mut importer, &parts[2..]), "OK OK");
    let state = run(&mut db, batch("LRANGE l 0 -1; PEXPIRETIME l; DBSIZE"));
    assert_eq!(state, r#"["a" "b" "c"] 4000000000000 1"#);
}

#[test]
fn key_that_a_client_creates_between_two_parts_is_kept() {
    let (parts, (mut db, mut importer)) = (parts_after(LIST), begin("", false));
    restore(&mut db, &mut importer, &parts[..1]);
    db.script("RPUSH l new -> 1");
    assert_eq!(restore(&mut db, &mut importer, &parts[1..]), "OK OK OK");
    assert_eq!(run(&mut db, batch("LRANGE l 0 -1; TTL l; DBSIZE")), r#"["new"] -1 1"#);
    assert_eq!(importer.record(&mut db).kept, 1);
}

#[test]
fn incomplete_value_is_discarded_and_never_completed_from_later_parts() {
    let parts = parts_after(LIST);
    let losses: [fn(&mut Db, &mut Importer); 3] = [
        |db, _| db.pass(HOLD_MS),
        |db, _| assert_eq!(db.run(&format!("DEL {STAGING}")), "1"),
        |db, importer| *importer = importer.begin(db),
    ];
    for lose in losses {
        let (mut db, mut importer) = begin("", false);
        restore(&mut db, &mut importer, &parts[..1]);
        lose(&mut db, &mut importer);
        assert!(restore(&mut db, &mut importer, &parts[1..]).contains("ERR its earlier parts"));
        db.script("DBSIZE -> 0");
    }
}

#[test]
fn paused_import_keeps_its_incomplete_value_under_a_long_ttl() {
    let (parts, (mut db, mut importer)) = (parts_after(LIST), begin("", false));
    restore(&mut db, &mut importer, &parts[..1]);
    assert_eq!(importer.send(&mut db, StepKind::Pause, ""), "OK");
    assert_eq!(db.run(&format!("PTTL {STAGING}")), HOLD_MS.to_string());
    db.pass(HOLD_MS - 1);
    assert_eq!(restore(&mut db, &mut importer, &parts[1..]), "OK OK OK");
    db.script("DBSIZE -> 1");
}

#[test]
fn restore_needs_level_6_and_a_step() {
    let mut commands = Batch::new();
    parts_after("SET k v")[0].push_restore_to(&mut commands);
    assert_eq!(commands.required_level(), FeatureLevel::V6);
    assert_eq!(run(&mut Db::upgraded(), commands), "ERR syntax error");
}

#[test]
fn export_of_a_snapshot_equals_that_of_the_keyspace() {
    let db = written(
        "SET a 1 EX 100; SET other 1; HSETEX ah EX 100 FIELDS 1 f v; SELECT 3; RPUSH al x y; \
         XADD as IDMP p 1 * f v; SELECT 4; SET other 2; SELECT 5; ZADD az 1 m",
    );
    let is_wanted = |key: &[u8]| key.starts_with(b"a");
    let (encoded, mut file) = (snapshot(&db.keyspace), Vec::new());
    let mut input = &encoded[..];
    let sink = |chunk: Vec<u8>| std::io::Write::write_all(&mut file, &chunk);
    let preamble = Preamble::read_from(&mut input).unwrap();
    assert_eq!(preamble.export_keys(&mut input, options(), is_wanted, sink).unwrap(), 7);
    let parts = split(&file);
    assert_eq!(parts, exported(&db, is_wanted));
    assert_eq!(parts.iter().filter(|part| part.is_last).count(), 5);
}
