//! The search features of level 7, and the behaviour of an older index after the upgrade.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel, Reply};

use super::{assert_refused, check, finish_builds, found, prepared, run_all, unbuild};
use crate::common::{at_level, batch, call, required_level, restart};
use crate::keyspace_support::ranking::{entry, is_ranking_of, ranking};
use crate::keyspace_support::{Db, show};

const CREATE: &str = "FT.CREATE i SCHEMA s TEXT WEIGHT 2 u TEXT t TAG";
const DOCUMENTS: &str = "HSET a s tea,green,black,white t x
    HSET b s tea,tea,running
    HSET c s run u tea";

fn old_index() -> Db {
    let mut db = at_level(FeatureLevel::V6);
    run_all(&mut db, &format!("{CREATE}\n{DOCUMENTS}"));
    db
}

fn upgrade(db: &mut Db) {
    db.execute(AdminEntry::Upgrade(FeatureLevel::V7).batch());
}

#[test]
fn new_commands_and_options_are_refused_below_level_7() {
    for line in [
        "FT.AGGREGATE i *",
        "FT.TAGVALS i t",
        "FT.CREATE j SCHEMA g GEO",
        "FT.ALTER i SCHEMA ADD g GEO",
        "FT.CREATE j LANGUAGE english SCHEMA s TEXT",
        "FT.SEARCH i tea LANGUAGE english",
        "FT.SEARCH i tea WITHSCORES",
        "FT.SEARCH i tea SCORER BM25",
        "FT.SEARCH i ~tea",
        "FT.SEARCH i \"(tea)=>{$weight: 2}\" DIALECT 2",
    ] {
        let db = &mut old_index();
        if required_level(line) != FeatureLevel::V7 {
            assert_refused(&call(db, line), "is not supported", line);
        }
        upgrade(db);
        run_all(db, line);
    }
}

/// The replies of a forwarded batch are replicated state, so they must be those of a released node.
#[test]
fn logged_commands_keep_their_refusals_below_level_7() {
    for (line, expected) in [
        ("FT.CREATE j SCHEMA g GEO", "ERR the field type GEO is not supported"),
        ("FT.SEARCH i tea WITHSCORES", "ERR the FT.SEARCH option WITHSCORES is not supported"),
        ("FT.SEARCH i tea SCORER BM25 QUICKLY", "ERR the FT.SEARCH option SCORER is not supported"),
        ("FT.SEARCH i ~tea", "ERR the optional operator ~ is not supported"),
        ("FT.SEARCH i \"(tea)=>{$weight: 2}\"", "ERR a query attribute such as $weight"),
    ] {
        let (db, mut request) = (&mut old_index(), batch(&format!("SET k v; {line}")));
        request.set_dedup_id(DedupId { session: 1, slot: 0, sequence: 1, attempt: 0 });
        let payload = request.into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        assert_refused(&db.keyspace.apply(db.index + 1, &payload)[1], expected, line);
    }
}

#[test]
fn old_index_keeps_its_matches_order_and_size() {
    let db = &mut old_index();
    let size = db.keyspace.used_memory();
    let steps: [fn(&mut Db); 5] =
        [|_| (), upgrade, restart, |db| run_all(db, "DEL b\nHSET b s tea,tea,running"), unbuild];
    for step in steps {
        step(db);
        check(db, "", "tea -> a b c\n run -> c\n runs ->");
        finish_builds(db, 100);
        assert_eq!(db.keyspace.used_memory(), size);
    }
    let altered_before = &mut old_index();
    for db in [&mut *db, altered_before] {
        run_all(db, "FT.ALTER i SCHEMA ADD more TEXT\nHSET d more running");
        finish_builds(db, 100);
        restart(db);
        check(db, "", "tea -> a b c\n run -> c\n running -> b d");
        assert!(!db.run("FT.INFO i").contains("default_language"));
    }
    assert_eq!(db.keyspace.used_memory(), altered_before.keyspace.used_memory());
}

#[test]
fn old_index_ranks_on_request_without_stemming() {
    let (old, new) = (&mut old_index(), &mut prepared(&format!("{CREATE}\n{DOCUMENTS}")));
    upgrade(old);
    assert_eq!(found(old, "tea", "SCORER BM25STD"), "b a c");
    let line = "FT.SEARCH i \"tea | run\" WITHSCORES";
    let expected = ranking(&call(new, &format!("{line} VERBATIM")));
    assert!(is_ranking_of(&ranking(&call(old, line)), &expected), "{}", show(&call(old, line)));
}

#[test]
fn language_none_creates_an_index_of_the_old_kind() {
    let create = CREATE.replace("SCHEMA", "LANGUAGE none SCHEMA");
    let db = &mut prepared(&format!("{create}\n{DOCUMENTS}"));
    restart(db);
    check(db, "", "tea -> a b c\n runs ->");
}

/// Creates the index again with some options, and returns whether it stems.
fn new_index_stems(db: &mut Db, options: &str) -> bool {
    let create = CREATE.replace("SCHEMA", &format!("{options}SCHEMA"));
    run_all(db, &format!("FLUSHALL\n{create}\n{DOCUMENTS}"));
    !found(db, "runs", "").is_empty()
}

#[test]
fn default_language_applies_only_to_new_indexes_without_a_language() {
    let set_language = |db: &mut Db, value: &str| {
        let batch = ClusterSettings::config_batch(&[(ClusterSettings::LANGUAGE, value.into())]);
        assert_eq!(batch.required_level(), FeatureLevel::V8);
        assert_eq!(db.execute(batch), [Reply::Ok]);
    };
    let db = &mut at_level(FeatureLevel::V8);
    for (language, other, stems) in [("none", "english", false), ("english", "none", true)] {
        set_language(db, language);
        restart(db);
        assert_eq!(new_index_stems(db, &format!("ON HASH LANGUAGE {other} ")), !stems);
        assert_eq!(new_index_stems(db, ""), stems);
        set_language(db, other);
        run_all(db, "FT.ALTER i SCHEMA ADD more TEXT");
        restart(db);
        assert_eq!(found(db, "runs", "").is_empty(), !stems);
    }
}

#[test]
fn upgrade_from_below_level_7_keeps_new_indexes_unstemmed() {
    for (level, has_keys, stems) in
        [(1, false, true), (1, true, false), (6, false, false), (6, true, false), (7, true, true)]
    {
        let db = &mut at_level(FeatureLevel(level));
        if has_keys {
            db.run("SET k v");
        }
        db.execute(AdminEntry::Upgrade(FeatureLevel::V8).batch());
        restart(db);
        assert_eq!(new_index_stems(db, ""), stems, "from level {level}");
    }
}

#[test]
fn index_created_after_the_upgrade_stems_and_ranks() {
    let db = &mut old_index();
    upgrade(db);
    run_all(db, &format!("FT.DROPINDEX i\n{CREATE}"));
    for _ in ["created", "reloaded"] {
        check(db, "", "tea -> b a c\n runs -> c b");
        let language = Reply::Simple("english");
        let info = call(db, "FT.INFO i");
        let definition = entry(&info, "index_definition").unwrap();
        assert_eq!(entry(definition, "default_language"), Some(&language));
        restart(db);
    }
}
