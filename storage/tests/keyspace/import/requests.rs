//! Import requests: queries, the feature level, and what the decoder refuses.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::{Batch, Flags, by_id};
use raftkv_storage::keyspace::import::{self, StepKind};

use super::{Importer, db_index, run, started};
use crate::common::{at_level, batch};
use crate::keyspace_support::{Db, show};

#[test]
fn queries_tell_imports_owners_and_deadlines() {
    let (mut db, mut importer) = started();
    let (soon, later) = (db.now + 500, db.now + 5000);
    importer.step(&mut db, &format!("SET soon 1 PXAT {soon}; SET later 1 PXAT {later}"));
    importer.step(&mut db, &format!("HSET h f 1 g 1; HPEXPIREAT h {soon} FIELDS 1 f"));
    db.run("SET client 1");
    assert_eq!(run(&mut db, import::ids()), "[1]");
    assert_eq!(run(&mut db, import::keys()), "[4]");
    let keys = ["soon", "client", "missing"].map(|key| (db_index(0), key.into()));
    assert_eq!(run(&mut db, import::owned(1, &keys)), "[1 0 0]");
    let keys = [("soon", None), ("later", None), ("h", Some("f")), ("h", Some("g"))];
    let keys = keys.map(|(key, field)| (db_index(0), key.into(), field.map(Vec::from)));
    assert_eq!(run(&mut db, import::lasting(1000, &keys)), "[0 1 0 1]");
    assert_eq!(run(&mut db, batch("import.state owned 1 0")), "ERR syntax error");
}

#[test]
fn nothing_works_below_feature_level_4() {
    let mut db = at_level(FeatureLevel::V3);
    let cluster = db.keyspace.cluster().clone();
    let step = Importer::NEW.next(StepKind::Begin, "SET k 1");
    for request in [step, import::end(1, 1), batch("import.flush"), batch("import.claim k")] {
        assert_eq!(request.required_level(), FeatureLevel::V4);
        let replies = db.execute(request);
        assert!(matches!(&replies[..], [only] if show(only).contains("feature level 4")));
    }
    assert!(db.keyspace.view().is_empty());
    assert_eq!(*db.keyspace.cluster(), cluster);
}

#[test]
fn decode_request_refuses_other_internal_commands() {
    let (mut alone, mut in_step) = (Vec::new(), Vec::new());
    for spec in (0..=u16::MAX).filter_map(by_id) {
        let count = (0..).find(|count| spec.accepts(*count)).unwrap();
        let mut command = Batch::new();
        command.push(spec, &vec![&b"1"[..]; count]);
        alone.extend(import::decode_request(&command.to_wire()).map(|_| spec.name));
        let mut commands = batch("SET k v");
        commands.push(spec, &vec![&b"1"[..]; count]);
        let step = import::decode_request(&Importer::NEW.request(StepKind::Begin, &commands));
        if spec.flags.contains(Flags::INTERNAL) || spec.is_scripting() || !spec.is_write() {
            in_step.extend(step.map(|_| spec.name));
        } else {
            assert!(step.is_some(), "{}", spec.name);
        }
    }
    assert_eq!(alone, ["exists", "import.state", "import.end", "function"]);
    let expected = "exists rdb.part import.flush import.claim import.restore import.merge";
    assert_eq!(in_step.join(" "), expected);
}

#[test]
fn decode_request_refuses_malformed_steps() {
    let request = |commands: &str| Importer::NEW.request(StepKind::Begin, &batch(commands));
    let long_key = format!("MSET a 1 {} v", "k".repeat((64 << 10) + 1));
    assert!(import::decode_request(&request("SET k")).is_none());
    assert!(import::decode_request(&request(&long_key)).is_none());
    for commands in ["SET k v; import.step 1 0 1 1 p", "EXISTS k; import.step 1 0 1 1 p; SET k v"] {
        let mut misplaced = batch(commands);
        misplaced.set_atomic();
        assert!(import::decode_request(&misplaced.to_wire()).is_none(), "{commands}");
    }
    // Whatever a damaged request decodes to can be applied.
    let whole = request("SET k v; SELECT 1; import.claim k; import.flush");
    for offset in 0..whole.len() {
        for byte in [0, 1, b'9', 0xff] {
            let mut damaged = whole.clone();
            damaged[offset] = byte;
            for batch in [&damaged, &whole[..offset]].into_iter().filter_map(import::decode_request)
            {
                assert!(!Db::upgraded().execute(batch).is_empty());
            }
        }
    }
}
