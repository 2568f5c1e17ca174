//! Builds in steps, the memory limit, views, and the cost estimates.

use raftkv_storage::keyspace::Cost;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;

use super::{check, finish_builds, found, info, prepared, resp2, run_all};
use crate::common::{batch, call, restart, shown};
use crate::keyspace_support::{Db, show};

const CREATE: &str = "FT.CREATE i PREFIX 1 k SCHEMA rare TAG common TAG n NUMERIC s TEXT";
const KEYS: usize = 2_000;

fn filled() -> Db {
    let mut db = Db::upgraded();
    for n in 0..KEYS {
        db.run(&format!("HSET k{n} rare r{} common c n {n}", n % 1000));
    }
    db
}

fn indexed() -> Db {
    let mut db = filled();
    db.run(CREATE);
    finish_builds(&mut db, 10_000);
    db
}

#[test]
fn results_are_complete_at_every_step_of_a_build_and_after_a_restart() {
    let db = &mut filled();
    db.run(CREATE);
    let mut steps = 0;
    while db.keyspace.is_building_index() {
        assert_eq!([info(db, "indexing"), info(db, "num_docs")], ["1", "2000"]);
        check(db, "", "@rare:{r7} @common:{c} -> k1007 k7");
        restart(db);
        db.execute(Batch::building_index(20_000));
        steps += 1;
    }
    assert!(steps > 2, "{steps} steps");
    assert_eq!([info(db, "indexing"), info(db, "num_records")], ["0", "6000"]);
    check(db, "", "@rare:{r7} @common:{c} -> k1007 k7");
}

#[test]
fn index_counts_toward_the_memory_limit_and_its_build_pauses_there() {
    let db = &mut filled();
    let (before, whole) = (db.keyspace.used_memory(), indexed().keyspace.used_memory());
    assert!(whole > before + 50 * KEYS as u64);
    let limit = before.midpoint(whole);
    db.execute(AdminEntry::SetMaxmemory(Some(limit)).batch());
    db.run(CREATE);
    finish_builds(db, 1_000);
    assert!((limit..limit + 8_000).contains(&db.keyspace.used_memory()));
    assert_eq!(info(db, "indexing"), "1");
    assert_eq!(call(db, "HSET k n 1"), OUT_OF_MEMORY);
    check(db, "", "@rare:{r7} -> k1007 k7");
    db.execute(AdminEntry::SetMaxmemory(None).batch());
    finish_builds(db, 1_000);
    assert_eq!(db.keyspace.used_memory(), whole);
    db.run("FT.DROPINDEX i");
    assert_eq!(db.keyspace.used_memory(), before);
}

#[test]
fn expired_keys_and_fields_are_hidden_before_they_are_removed() {
    let db = &mut indexed();
    for n in 0..KEYS {
        db.run(&format!("PEXPIRE k{n} 10"));
    }
    run_all(db, "PERSIST k1\nPERSIST k2\nHPEXPIRE k2 20 FIELDS 1 rare");
    db.pass(30);
    assert!(db.keyspace.view().len() > 100, "the expired keys were removed at once");
    check(db, "", "* -> k1 k2\n @rare:{r*} -> k1\n -@rare:{r2} -> k1 k2");
    assert_eq!(resp2(db, "FT.SEARCH i @n:[2]"), r#"[1 "k2" {"common": "c", "n": "2"}]"#);
    assert_eq!(info(db, "num_docs"), "2");
}

#[test]
fn flush_drops_indexes_and_swapdb_keeps_them_with_their_database() {
    let db = &mut prepared(&format!("{CREATE}\nHSET k0 n 0"));
    db.execute(batch("SELECT 1; HSET k1 n 1; FT.CREATE j SCHEMA n TAG; SWAPDB 0 1"));
    assert_eq!(found(db, "*", ""), "k1");
    let lists = "FT._LIST; SELECT 1; FT._LIST";
    assert_eq!(shown(&db.execute(batch(&format!("FLUSHDB; {lists}")))), r#"OK ~[] ~["j"]"#);
    assert_eq!(shown(&db.execute(batch(&format!("FLUSHALL; {lists}")))), "OK ~[] ~[]");
    assert_eq!(db.keyspace.used_memory(), 0);
}

#[test]
fn view_keeps_its_results_and_the_digest_covers_definitions() {
    let db = &mut prepared(&format!("{CREATE}\nHSET k0 rare a"));
    let view = db.keyspace.view();
    db.run("FT.ALIASADD other i");
    assert_ne!(db.keyspace.view().digest(), view.digest());
    run_all(db, "HSET k0 rare b\nHSET k1 rare a\nFT.DROPINDEX i");
    let (reads, _) = batch("FT.SEARCH i @rare:{a} NOCONTENT").into_parts(EntryHeader::new(0, 0));
    assert_eq!(show(view.read(&reads, 0)[0].in_protocol(false)), r#"[1 "k0"]"#);
}

#[test]
fn only_selective_searches_and_small_writes_run_on_the_event_loop() {
    let db = &mut indexed();
    db.call(&[b"HSET", b"k9", b"s", "word ".repeat(400).as_bytes()]);
    let is_light = |db: &Db, line: &str| {
        let (reads, entry) = batch(line).into_parts(EntryHeader::new(db.now, 0));
        let cost = match entry {
            Some(entry) => db.keyspace.estimate_entry_cost(None, &entry, 1_000),
            None => db.keyspace.estimate_cost(&reads, 1_000),
        };
        cost != Cost::Heavy
    };
    let selective = "FT.SEARCH i \"@common:{c} @n:[0 inf] @rare:{r1}\"";
    for line in [selective, "HSET k1 n 5", "FT.INFO i", "FT.DROPINDEX i"] {
        assert!(is_light(db, line), "{line}");
    }
    for line in ["FT.SEARCH i * SORTBY n", "DEL k9", "COPY k9 k", "FT.DROPINDEX i DD"] {
        assert!(!is_light(db, line), "{line}");
    }
    run_all(db, "FT.CREATE j ON JSON SCHEMA $.t AS t TAG\nJSON.SET json $ {}");
    let first = |keys: usize| {
        let order = " t".repeat(keys);
        format!("FT.AGGREGATE j * GROUPBY 0 REDUCE FIRST_VALUE {} t BY{order}", 2 + keys)
    };
    for (light, heavy) in [
        (first(1), first(240)),
        ("FT.AGGREGATE j * LOAD 1 $.t".into(), "FT.AGGREGATE j * LOAD 1 $..*..t".into()),
        ("FT.SEARCH j * RETURN 1 $.t".into(), "FT.SEARCH j * RETURN 1 $..*..t".into()),
        ("FT.SEARCH j * RETURN 1 $[0][0]".into(), "FT.SEARCH j * RETURN 1 $[0,0][0,0]".into()),
    ] {
        assert!(is_light(db, &light) && !is_light(db, &heavy), "{light}");
    }
    db.run("FT.ALTER i SCHEMA ADD more TAG");
    assert!(!is_light(db, selective) && !is_light(db, "FT.INFO i"));
}
