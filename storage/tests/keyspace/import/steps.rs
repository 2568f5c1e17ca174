//! Import steps: order, atomicity, failure, and the record that replicas keep.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::import::{self, HOLD_MS, POSITION_BYTES_MAX, StepKind};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;

use super::{Importer, REFUSED, run, started, started_at};
use crate::common::{batch, reloaded, restart};
use crate::keyspace_support::Db;

#[test]
fn repeated_or_superseded_step_changes_nothing() {
    let (mut db, mut importer) = started();
    let rival = importer.next(StepKind::Continue, "INCRBY n 100");
    let first = importer.next(StepKind::Continue, "INCR n; RPUSH l a");
    assert_eq!(importer.step(&mut db, "INCR n; RPUSH l a"), "OK 1 1");
    let record = importer.record(&mut db);
    assert_eq!((record.token, &record.position[..]), (2, &b"2"[..]));
    let begin = Importer::NEW.next(StepKind::Begin, "");
    for stale in [first.clone(), rival, begin, import::end(1, 1)] {
        assert_eq!(db.execute(stale).len(), 1);
        assert_eq!(importer.record(&mut db), record);
    }
    assert_eq!(importer.step(&mut db, "INCR n; RPUSH l b"), "OK 2 2");
    assert_eq!(run(&mut db, first), REFUSED);

    db.execute(import::end(1, importer.token));
    assert_eq!(importer.state(&mut db).record, None);
    assert_eq!(importer.step(&mut db, "INCR n"), REFUSED);
    assert_eq!(run(&mut db, Importer::NEW.next(StepKind::Continue, "INCR n")), REFUSED);
    assert_eq!(db.run("GET n"), r#""2""#);
}

#[test]
fn malformed_guard_stops_its_step() {
    let (mut db, importer) = started();
    let long = format!("1 1 2 0 {}", "x".repeat(POSITION_BYTES_MAX + 1));
    // A token that equals its predecessor would let the step apply again.
    for args in ["1 1 0 0 p", "1 1 1 0 p", "1 1 x 0 p", "1 1 2 -1 p", &long] {
        let step = batch(&format!("import.step {args}; INCR n"));
        assert_eq!(run(&mut db, step), "ERR syntax error", "{args}");
    }
    assert_eq!(importer.record(&mut db).token, 1);
}

#[test]
fn long_position_needs_level_11_and_survives_a_restart() {
    let step = |bytes| batch(&format!("import.step 1 1 2 0 {}", "x".repeat(bytes)));
    assert_eq!(run(&mut started_at(FeatureLevel::V10, "").0, step(1025)), "ERR syntax error");
    let (mut db, importer) = started();
    assert_eq!(run(&mut db, step(POSITION_BYTES_MAX)), "OK");
    restart(&mut db);
    assert_eq!(importer.record(&mut db).position.len(), POSITION_BYTES_MAX);
}

#[test]
fn step_is_atomic_under_maxmemory_and_can_be_retried() {
    // The first limit refuses the step before it runs. The second rolls it back at the ceiling.
    for limit in [1, 4 << 10] {
        let (mut db, mut importer) = started();
        importer.step(&mut db, "SET a 1");
        db.execute(AdminEntry::SetMaxmemory(Some(limit)).batch());
        let before = importer.record(&mut db);
        let commands = "DEL a; INCR n; SETRANGE b 9000 x; SETRANGE c 9000 x; SETRANGE d 9000 x";
        let header = EntryHeader { value_bytes_max: 10_000, ..EntryHeader::new(db.now, 0) };
        let entry = importer.next(StepKind::Continue, commands).into_parts(header).1.unwrap();
        db.index += 1;
        assert_eq!(db.keyspace.apply(db.index, &entry), vec![TRANSACTION_OUT_OF_MEMORY; 6]);
        assert_eq!(importer.record(&mut db), before);
        assert_eq!(db.run("KEYS *"), r#"["a"]"#);

        db.execute(AdminEntry::SetMaxmemory(None).batch());
        assert_eq!(importer.step(&mut db, commands), "OK 1 1 9001 9001 9001");
    }
}

#[test]
fn failing_command_stops_the_step_and_is_recorded() {
    let (mut db, mut importer) = started();
    let replies = importer.step(&mut db, r#"SELECT 3; SET "k\x0a" v; INCR "k\x0a"; SET later 1"#);
    assert_eq!(replies, "OK OK ERR value is not an integer or out of range");
    let record = importer.record(&mut db);
    assert_eq!(
        record.failure.unwrap(),
        r#"incr of the key "k\n" in database 3 failed: ERR value is not an integer or out of range"#
    );
    assert!(!record.holds_expiry, "a failed import has no use for expired keys");
    assert_eq!(importer.step(&mut db, "SET later 1"), REFUSED);
    assert_eq!(importer.send(&mut db, StepKind::Pause, ""), REFUSED);
    assert_eq!(db.keyspace.view().len(), 1);

    assert_eq!(importer.send(&mut db, StepKind::Undo, "SELECT 3; import.flush"), "OK OK");
    assert!(db.keyspace.view().is_empty());
    assert_eq!(importer.step(&mut db, ""), REFUSED);
    assert_eq!(importer.begin(&mut db).step(&mut db, "SET later 1"), "OK OK");
}

#[test]
fn records_are_limited_in_number_and_age() {
    let (mut db, idlest) = started();
    let mut newest = idlest;
    for id in 2..=257 {
        assert!(idlest.state(&mut db).record.is_some());
        db.now += 1;
        newest = Importer { id, ..Importer::NEW }.begin(&mut db);
    }
    assert_eq!(idlest.state(&mut db).record, None);
    restart(&mut db);
    db.pass(7 * 24 * 60 * 60 * 1000 - 1);
    assert!(newest.state(&mut db).record.is_some());
    db.pass(1);
    assert_eq!(newest.state(&mut db).record, None);
}

#[test]
fn replica_that_restores_a_snapshot_before_each_entry_agrees() {
    let mut db = Db::upgraded();
    let (mut follower, mut importer) = (reloaded(&db.keyspace), Importer::NEW);
    let (client, step) = (None, Some(StepKind::Continue));
    for (kind, commands, passed_ms, expected) in [
        (client, "SET old 1", 0, "OK"),
        (Some(StepKind::Begin), "", 0, "OK"),
        (step, "SET k 1 PXAT 5; HSETEX h PXAT 5 FIELDS 1 f 1", 0, "OK OK 1"),
        (client, "SELECT 1; SET client 1 PX 10", 0, "OK"),
        (step, "INCR k; HINCRBY h f 1", 100, "OK 2 2"),
        (step, "import.flush; SET k 1 PXAT 5", 0, "OK OK OK"),
        (step, "INCR k", HOLD_MS, REFUSED),
        (Some(StepKind::Undo), "SELECT 1; SET a 1; SELECT 0; INCR old", 0, "OK OK BUSYKEY"),
    ] {
        let batch = kind.map_or_else(|| batch(commands), |kind| importer.next(kind, commands));
        db.now += passed_ms;
        let entry = batch.clone().into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        let replies = run(&mut db, batch);
        assert!(replies.starts_with(expected), "{commands}: {replies}");
        importer.token += u64::from(kind.is_some() && replies != REFUSED);
        follower = reloaded(&follower);
        follower.apply_without_replies(db.index, &entry);
        assert_eq!(follower.view().digest(), db.keyspace.view().digest(), "{commands}");
        assert_eq!(follower.cluster(), db.keyspace.cluster(), "{commands}");
    }
}

#[test]
fn digest_covers_the_position() {
    let digest_after = |steps| {
        let (mut db, mut importer) = started();
        (0..steps).for_each(|_| _ = importer.step(&mut db, ""));
        (steps..2).for_each(|_| db.pass(0));
        db.keyspace.view().digest()
    };
    assert_ne!(digest_after(1), digest_after(2));
}
