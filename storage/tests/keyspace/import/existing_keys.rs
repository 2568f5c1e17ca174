//! Keys that do not belong to an import: older ones, and those of another import.

use raftkv_storage::keyspace::FeatureLevel;

use super::{Importer, SHARED, run, started, started_after, started_at};
use crate::common::batch;
use crate::keyspace_support::Db;

#[test]
fn old_keys_are_refused_without_replace() {
    for commands in [
        "APPEND old x",
        "DEL new old",
        "PEXPIRE old 5",
        "RENAME new old",
        "SUNIONSTORE out old",
        "MSET other 1 old 2",
        "import.claim old",
    ] {
        let (mut db, mut importer) = started_after("SET old 1");
        assert_eq!(importer.step(&mut db, "INCR new; INCR new; SELECT 1; INCR old"), "OK 1 2 1");
        assert_eq!(
            importer.step(&mut db, commands),
            "OK BUSYKEY the key 'old' already exists in the cluster; --replace overwrites it"
        );
        assert!(importer.record(&mut db).failure.is_some());
        assert_eq!(run(&mut db, batch("MGET old new; TTL old; DBSIZE")), r#"["1" "2"] -1 2"#);
    }
}

#[test]
fn old_keys_are_deleted_first_with_replace() {
    let mut db = Db::upgraded();
    db.execute(batch("SET n 7 EX 100; RPUSH l old; SET t v; SET kept v; SELECT 1; SET m old"));
    let mut importer = Importer { replaces: true, ..Importer::NEW }.begin(&mut db);
    assert_eq!(importer.step(&mut db, "INCR n; RPUSH l a; SADD t a; INCR n"), "OK 1 1 1 2");
    assert_eq!(importer.step(&mut db, "INCR n; RPUSH l b"), "OK 3 2");
    let moves = "SET m new; SELECT 1; import.claim m; SELECT 0; MOVE m 1";
    assert_eq!(importer.step(&mut db, moves), "OK OK OK 1");
    assert_eq!(run(&mut db, batch("TTL n; GET kept; SELECT 1; GET m")), r#"-1 "v" "new""#);
}

#[test]
fn old_key_that_has_expired_under_the_hold_is_neither_a_conflict_nor_built_on() {
    let (mut db, mut importer) = started_after("SET n 7 PX 10; HSETEX h PX 10 FIELDS 1 f 7");
    db.pass(10);
    assert_eq!(importer.step(&mut db, "INCR n; HINCRBY h f 1"), "OK 1 1");
}

#[test]
fn old_hash_stays_old_if_a_field_expires_in_the_first_step() {
    let mut db = Db::upgraded();
    db.execute(batch("HSET h a 1 b 2; HPEXPIRE h 10 FIELDS 1 a"));
    db.now += 10;
    let mut importer = Importer::NEW.begin(&mut db);
    assert_eq!(importer.step(&mut db, "import.flush"), "OK OK");
    assert_eq!(db.run("HKEYS h"), r#"["b"]"#);
    assert!(importer.step(&mut db, "HSET h c 3").starts_with("OK BUSYKEY"));
}

#[test]
fn flush_deletes_only_the_keys_of_the_import() {
    let (mut db, mut importer) = started_after("SET old 1");
    importer.step(&mut db, "SET a 1; RPUSH l x; SELECT 1; SET b 1; SELECT 2; SET c 1");
    // Reads, writes that change nothing, and writes to other databases do not matter.
    db.execute(batch("GET a; DEL missing; SET a 2 NX; INCR l; SELECT 5; SET client 1"));
    let flush = "SET d 1; import.flush; SELECT 1; import.flush";
    assert_eq!(importer.step(&mut db, flush), "OK OK OK OK");
    let keys = batch("KEYS *; SELECT 1; KEYS *; SELECT 2; KEYS *; SELECT 5; KEYS *");
    assert_eq!(run(&mut db, keys), r#"["old"] [] ["c"] ["client"]"#);
}

#[test]
fn imports_do_not_delete_or_build_on_each_others_keys() {
    // From feature level 11 on, a step replaces no key that was written after its import began.
    let (mut db, mut first) = started_at(FeatureLevel::V10, "");
    let mut second = Importer { id: 2, ..Importer::NEW }.begin(&mut db);
    first.step(&mut db, "SET a 1");
    assert_eq!(second.step(&mut db, "SET b 1; import.flush"), "OK OK OK");
    assert_eq!(db.run("KEYS *"), r#"["a"]"#);
    second.replaces = true;
    assert_eq!(second.step(&mut db, "INCR a"), "OK 1");
    assert!(!first.record(&mut db).has_client_writes);
    assert_eq!(first.step(&mut db, "import.flush"), SHARED);

    // SWAPDB carries the keys into a database that was empty when the other import began.
    for (command, error) in [("import.flush", "OK ERR the source"), ("INCR a", "OK BUSYKEY")] {
        let (mut db, mut first) = started();
        first.step(&mut db, "SET a 1");
        let mut second = Importer { id: 2, ..Importer::NEW }.begin(&mut db);
        assert_eq!(first.step(&mut db, "SWAPDB 0 1"), "OK OK");
        let replies = second.step(&mut db, &format!("SELECT 1; {command}"));
        assert!(replies.starts_with(error), "{replies}");
        assert_eq!(run(&mut db, batch("SELECT 1; GET a")), r#""1""#);
    }
}

#[test]
fn import_cannot_flush_or_swap_the_keys_of_others() {
    for command in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 1 0"] {
        let mut db = Db::upgraded();
        db.run("SET old 1");
        let replies = Importer::NEW.begin(&mut db).step(&mut db, command);
        assert_eq!(replies, "OK ERR database 0 has keys that are not from the source");
        assert_eq!(db.run("EXISTS old"), "1");
    }
}
