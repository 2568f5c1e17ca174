//! From feature level 11 on, no step overwrites or undoes what a client has written.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::{self, Record, StepKind};
use raftkv_storage::keyspace::rdb_file::Part;

use super::restore::parts_after;
use super::{Importer, run};
use crate::common::{at_level, batch, restart};
use crate::keyspace_support::Db;

const STATE: &str = "GET k; PTTL k";

fn replacing(db: &mut Db) -> Importer {
    Importer { replaces: true, ..Importer::NEW }.begin(db)
}

fn add_many_keys(db: &mut Db) {
    (0..100).for_each(|number| drop(db.run(&format!("SET own{number} 1"))));
}

fn copy(db: &mut Db, importer: &mut Importer, kind: StepKind, parts: &[Part]) -> String {
    let mut commands = Batch::new();
    parts.iter().for_each(|part| part.push_to(&mut commands));
    let request = import::decode_request(&importer.request(kind, &commands)).unwrap();
    importer.token += 1;
    run(db, request)
}

#[track_caller]
fn assert_refused(replies: &str) {
    assert_eq!(replies, format!("OK {}", Record::CLIENT_CONFLICT));
}

#[test]
fn no_command_changes_a_key_that_a_client_has_written_renewed_or_deleted() {
    for imported in ["SET k 1 EX 100", "SET other 1"] {
        for client in ["SET k 2", "EXPIRE k 900", "PERSIST k", "GETEX k EX 900", "DEL k"] {
            if imported == "SET other 1" && client != "SET k 2" {
                continue;
            }
            for source in ["DEL k", "SET k 3", "INCR k", "PEXPIREAT k 5", "import.claim k"] {
                let mut db = Db::upgraded();
                let mut importer = replacing(&mut db);
                importer.step(&mut db, imported);
                db.run(client);
                // Neither a pause nor a snapshot forgets the write.
                importer.send(&mut db, StepKind::Pause, "");
                restart(&mut db);
                let before = run(&mut db, batch(STATE));
                assert_refused(&importer.step(&mut db, source));
                assert_eq!(run(&mut db, batch(STATE)), before, "{client}; {source}");
                assert!(importer.record(&mut db).has_client_writes);
            }
        }
    }
}

#[test]
fn steps_overwrite_clients_below_feature_level_11() {
    let mut db = at_level(FeatureLevel::V10);
    let mut importer = replacing(&mut db);
    importer.step(&mut db, "SET k 1");
    db.execute(batch("SET new 2; SET k 2"));
    importer.step(&mut db, "DEL k new");
    assert_eq!(run(&mut db, batch("EXISTS k new")), "0");
}

#[test]
fn reads_definitions_a_few_keys_and_other_databases_do_not_stop_an_import() {
    let mut db = Db::upgraded();
    let mut importer = Importer::NEW.begin(&mut db);
    importer.step(&mut db, "SET k 1; HSET h city oslo");
    db.execute(batch("GET k; SET k 2 NX; DEL missing; INCR health; INCR health"));
    db.run("FT.CREATE people SCHEMA city TAG");
    (0..100).for_each(|number| drop(db.execute(batch(&format!("SELECT 1; SET own{number} 1")))));
    assert_eq!(importer.step(&mut db, "INCR k; DEL h"), "OK 2 1");
}

#[test]
fn first_copy_continues_beside_busy_clients_but_not_onto_their_keys() {
    let mut db = Db::upgraded();
    db.run("SET old 1");
    let mut importer = replacing(&mut db);
    add_many_keys(&mut db);
    for part in [parts_after("RPUSH l a b c"), parts_after("SET old 2")].concat() {
        assert_eq!(copy(&mut db, &mut importer, StepKind::Continue, &[part]), "OK OK");
        db.run("INCR own99");
        restart(&mut db);
    }
    assert_refused(&copy(&mut db, &mut importer, StepKind::Continue, &parts_after("SET own99 0")));
    assert_eq!(run(&mut db, batch("LLEN l; MGET old own99")), r#"3 ["2" "5"]"#);
}

#[test]
fn later_part_does_not_overwrite_a_change_to_the_incomplete_value() {
    for client in ["HSET h b mine", "EXPIRE h 100"] {
        let (mut db, parts) = (Db::upgraded(), parts_after("HSET h a 1 b 2"));
        let mut importer = Importer::NEW.begin(&mut db);
        copy(&mut db, &mut importer, StepKind::Continue, &parts[..1]);
        db.run(client);
        assert_refused(&copy(&mut db, &mut importer, StepKind::Continue, &parts[1..]));
    }
}

#[test]
fn repair_does_not_bring_back_a_key_that_a_client_has_deleted() {
    let (mut db, parts) = (Db::upgraded(), parts_after("SET lock worker"));
    let mut importer = Importer { holds_expiry: false, ..Importer::NEW }.begin(&mut db);
    copy(&mut db, &mut importer, StepKind::Continue, &parts);
    assert_eq!(copy(&mut db, &mut importer, StepKind::Repair, &parts), "OK OK");
    db.run("DEL lock");
    assert_refused(&copy(&mut db, &mut importer, StepKind::Repair, &parts));
    assert_eq!(db.run("DBSIZE"), "0");
}

#[test]
fn undo_without_replace_spares_a_key_whose_ttl_a_client_has_renewed() {
    let mut db = Db::upgraded();
    let mut importer = Importer::NEW.begin(&mut db);
    importer.step(&mut db, "SET k 1 EX 10");
    db.run("EXPIRE k 900");
    assert_refused(&importer.send(&mut db, StepKind::Undo, "import.flush"));
    assert_eq!(db.run("TTL k"), "900");
}
