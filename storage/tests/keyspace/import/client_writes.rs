//! Writes of clients during an import, and what a flush or an undo may then delete.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::import::StepKind;
use raftkv_storage::keyspace::script::Speculation;
use raftkv_test_support::http;

use super::{Importer, REFUSED, SHARED, db_index, run, started, started_after, started_at};
use crate::common::{at_level, batch, parse, restart};
use crate::keyspace_support::Db;
use crate::keyspace_support::interpreter::Steps;

fn run_as_script(db: &mut Db, command: &str) {
    let (mut speculation, header) = (Speculation::new(&db.keyspace), EntryHeader::new(db.now, 0));
    let script = batch(&format!("EVAL script 0 {command}"));
    db.index += 1;
    let evaluated = speculation.evaluate(&script, db.index, header, 1 << 20, &mut Steps);
    db.keyspace.apply(db.index, &evaluated.effects.unwrap().into_parts(header).1.unwrap());
    assert_eq!(speculation.tip().view().digest(), db.keyspace.view().digest());
}

fn serve(db: &mut Db, call: &str) {
    let mut batch = Batch::new();
    batch.serve(&[parse(call)].map(Into::into));
    db.execute(batch);
}

#[test]
fn key_of_a_client_is_old_and_leaves_its_database_unshared() {
    let writes: [fn(&mut Db); 5] = [
        |db| _ = db.execute(batch("INCR canary; INCR canary")),
        |db| _ = db.execute(batch("SET other 1; RENAME other canary")),
        |db| _ = db.execute(http::put(b"canary", b"1", None, http::Condition::None)),
        |db| run_as_script(db, "SET canary 1"),
        |db| {
            db.run("RPUSH other a");
            serve(db, "BLMOVE other canary LEFT LEFT 0");
        },
    ];
    for (case, write) in writes.into_iter().enumerate() {
        let (mut db, mut importer) = started();
        importer.step(&mut db, "SET a 1");
        write(&mut db);
        restart(&mut db);
        let record = importer.record(&mut db);
        assert!(!record.has_client_writes && record.shared_dbs.is_empty(), "case {case}");
        assert_eq!(importer.step(&mut db, "import.flush; SELECT 1; INCR canary"), "OK OK 1");
        assert_eq!(db.run("KEYS *"), r#"["canary"]"#);
        assert!(importer.step(&mut db, "INCR canary").starts_with("OK BUSYKEY"), "case {case}");
    }
}

#[test]
fn old_key_stays_old_when_a_client_writes_it() {
    let (mut db, mut importer) = started_after("SET old 1");
    db.run("INCR old");
    assert!(importer.step(&mut db, "import.flush; INCR old").starts_with("OK OK BUSYKEY"));
    assert_eq!(db.run("GET old"), r#""2""#);
}

#[test]
fn import_takes_over_a_key_of_a_client_that_it_replaces_or_that_is_gone() {
    for (replaces, client, imported) in [
        (true, "SET k 7", "SET a 1"),
        (false, "SET k 7; DEL k", "SET a 1"),
        (false, "SET k 7 PX 5", "SET a 1"),
        (false, "SET k 7 PX 5", ""),
    ] {
        let mut db = if replaces { at_level(FeatureLevel::V10) } else { Db::upgraded() };
        let mut importer =
            Importer { replaces, holds_expiry: false, ..Importer::NEW }.begin(&mut db);
        importer.step(&mut db, imported);
        db.execute(batch(client));
        db.pass(5);
        assert_eq!(importer.step(&mut db, "INCR k; INCR k"), "OK 1 2", "{client}");
        db.run("SET canary 1");
        assert_eq!(importer.step(&mut db, "INCR k; import.flush"), "OK 3 OK", "{client}");
        assert_eq!(db.run("KEYS *"), r#"["canary"]"#);
    }
}

#[test]
fn database_is_shared_once_clients_have_more_than_64_keys() {
    let (mut db, mut importer) = started();
    for number in 0..64 {
        db.execute(batch(&format!("SET brief{number} 1; DEL brief{number}; SET k{number} 1")));
    }
    restart(&mut db);
    db.execute(batch("INCR k0; RENAME k1 renamed"));
    assert_eq!(importer.step(&mut db, "SET a 1; import.flush"), "OK OK OK");
    assert_eq!(db.run("DBSIZE"), "64");
    db.run("SET k64 1");
    assert!(importer.record(&mut db).has_client_writes);
    assert_eq!(importer.step(&mut db, "import.flush"), SHARED);
}

#[test]
fn move_out_of_a_shared_database_shares_the_other_one() {
    let (mut db, mut importer) = started();
    importer.step(&mut db, "SET k 1; SELECT 1; SET k 1");
    importer.send(&mut db, StepKind::Pause, "");
    db.run("MSET k 2 client 1");
    db.run("SET k 3");
    assert!(!importer.record(&mut db).shared_dbs.contains(db_index(1)));
    db.run("MOVE client 1");
    assert!(importer.record(&mut db).shared_dbs.contains(db_index(1)));
}

#[test]
fn flush_refuses_a_database_that_clients_have_written_to() {
    let writes: [fn(&mut Db); 10] = [
        |db| _ = db.run("MSET client 1 l 1"),
        |db| _ = db.run("PEXPIRE l 100000"),
        |db| _ = db.execute(batch("SELECT 1; SET client 1; MOVE client 0")),
        |db| _ = db.execute(batch("SELECT 1; SET client 1; COPY client client DB 0")),
        |db| _ = db.execute(http::delete(b"k", http::Condition::None)),
        |db| run_as_script(db, "LPOP l"),
        |db| serve(db, "BLMOVE l client LEFT LEFT 0"),
        |db| _ = db.run(&format!("MSET{} k 1", " client 1".repeat(65))),
        // These two do not count as changes of a key.
        |db| _ = db.run("XREADGROUP GROUP g c STREAMS s >"),
        |db| _ = db.run("HDEL h expired"),
    ];
    for (case, write) in writes.into_iter().enumerate() {
        let (mut db, mut importer) = started();
        importer.step(&mut db, "SET k 1; RPUSH l a b; XADD s 1-1 f v; XGROUP CREATE s g 0");
        importer.step(&mut db, "HSET h f 1 expired 1; HPEXPIREAT h 5 FIELDS 1 expired");
        assert!(!importer.record(&mut db).has_client_writes);
        write(&mut db);
        assert!(importer.record(&mut db).has_client_writes, "case {case}");
        let keys = db.keyspace.view().len();
        assert_eq!(importer.step(&mut db, "import.flush"), SHARED, "case {case}");
        assert_eq!(db.keyspace.view().len(), keys);
    }
}

#[test]
fn undo_in_a_shared_database_deletes_only_keys_from_before_it_was_shared() {
    let (mut db, mut importer) = started_at(FeatureLevel::V10, "SET old 1");
    importer.step(&mut db, "MSET a 1 changed 1");
    db.run("SET tracked 1");
    importer.step(&mut db, "SET b 1");
    db.run("MSET changed 2 untracked 1");
    importer.step(&mut db, "SET uncertain 1");
    restart(&mut db);
    assert_eq!(importer.send(&mut db, StepKind::Undo, "import.flush"), "OK OK");
    assert_eq!(db.run("EXISTS old tracked changed untracked uncertain"), "5");
    assert_eq!(db.run("DBSIZE"), "5");
}

#[test]
fn undo_spares_the_keys_of_a_client_that_has_swapped_databases() {
    let (mut db, mut importer) = started();
    importer.step(&mut db, "SET imported 1");
    db.execute(batch("SET client 1; SWAPDB 0 1"));
    importer.replaces = true;
    importer.send(&mut db, StepKind::Undo, "SELECT 1; import.flush");
    // The swap hides which keys are the client's, so the imported one stays too.
    assert_eq!(run(&mut db, batch("SELECT 1; EXISTS client imported")), "2");
}

#[test]
fn undo_spares_a_tracked_key_that_a_swap_has_moved() {
    let (mut db, mut importer) = started();
    db.run("SET client 1");
    importer.step(&mut db, "SET imported 1");
    db.run("SWAPDB 0 1");
    importer.replaces = true;
    importer.send(&mut db, StepKind::Undo, "SELECT 1; import.flush");
    assert_eq!(run(&mut db, batch("SELECT 1; EXISTS client")), "1");
}

#[test]
fn undo_refuses_a_shared_database_below_feature_level_6() {
    let mut db = at_level(FeatureLevel::V5);
    let mut importer = Importer::NEW.begin(&mut db);
    importer.step(&mut db, "MSET a 1 b 1");
    db.run("INCR a");
    assert_eq!(importer.send(&mut db, StepKind::Undo, "import.flush"), SHARED);
}

#[test]
fn blocked_client_is_served_after_the_step_and_as_a_client() {
    let (mut db, mut importer) = started();
    let commands = "RPUSH l a; RPUSH l b; RPUSH expired x; PEXPIREAT expired 5";
    let mut step = importer.next(StepKind::Continue, commands);
    step.serve(&[parse("BLPOP l 0"), parse("BLPOP expired 0")].map(Into::into));
    assert_eq!(run(&mut db, step), r#"OK 1 2 1 1 ["l" "a"] null array"#);
    importer.token += 1;
    assert!(importer.record(&mut db).has_client_writes);
    assert_eq!(importer.step(&mut db, "import.flush"), SHARED);
}

#[test]
fn pause_and_an_emptied_database_forget_client_writes_below_feature_level_11() {
    let (mut db, mut importer) = started_at(FeatureLevel::V10, "");
    importer.step(&mut db, "SET a 1");
    db.run("INCR a");
    importer.send(&mut db, StepKind::Pause, "");
    let record = importer.record(&mut db);
    assert!(!record.has_client_writes && record.shared_dbs.contains(db_index(0)));
    db.run("DEL a");
    assert!(importer.record(&mut db).has_client_writes);
    assert_eq!(importer.step(&mut db, "SET a 1; import.flush"), "OK OK OK");
}

#[test]
fn client_flush_swap_and_clock_reset_fail_the_import() {
    const FLUSHED: &str = "a client has flushed or swapped a database";
    let causes: [(fn(&mut Db), _); 5] = [
        (|db| _ = db.run("FLUSHALL"), FLUSHED),
        (|db| _ = db.run("FLUSHDB"), FLUSHED),
        (|db| _ = db.run("SWAPDB 0 1"), FLUSHED),
        (|db| run_as_script(db, "FLUSHALL"), FLUSHED),
        (|db| _ = db.execute(AdminEntry::ResetClock(5).batch()), "the cluster's clock was reset"),
    ];
    for (cause, failure) in causes {
        let (mut db, mut importer) = started();
        importer.step(&mut db, "SET a 1");
        cause(&mut db);
        let record = importer.record(&mut db);
        assert_eq!((record.failure.as_deref(), record.holds_expiry), (Some(failure), false));
        assert_eq!(importer.step(&mut db, "SET b 1"), REFUSED);
    }
}

#[test]
fn undo_keeps_search_indexes_from_feature_level_7_on() {
    for (level, is_kept) in [(FeatureLevel::V6, false), (FeatureLevel::V7, true)] {
        let mut db = at_level(level);
        db.run("FT.CREATE people SCHEMA city TAG");
        let mut importer = Importer::NEW.begin(&mut db);
        importer.step(&mut db, "HSET stale city oslo");
        importer.send(&mut db, StepKind::Undo, "import.flush");
        importer.step(&mut db, "HSET fresh city oslo");
        let found = db.run("FT.SEARCH people @city:{oslo} NOCONTENT");
        assert_eq!((found.contains("fresh"), found.contains("stale")), (is_kept, false), "{found}");
    }
}
