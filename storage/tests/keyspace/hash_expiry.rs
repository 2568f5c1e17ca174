//! Hash field expiry by example. The clock of a new [`Db`] is at 1,000,000 ms.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::changes::{Change, NOBODY};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::{self, Step, StepKind};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply, watch};

use crate::common::{batch, dump, snapshot, transaction};
use crate::keyspace_support::Db;
use crate::notifications::{notifying, take_events};

/// Starts an import that replays commands, which puts active expiry on hold.
pub(crate) fn hold_expiry(db: &mut Db, commands: &[&str]) -> Vec<Reply> {
    let begin = Step {
        id: 1,
        expected: 0,
        token: 2,
        kind: StepKind::Begin,
        holds_expiry: true,
        replaces: true,
        position: b"",
    };
    db.execute(import::decode_request(&begin.encode(&Batch::new())).unwrap());
    let step = Step { expected: 2, token: 1, kind: StepKind::Continue, ..begin };
    let replies =
        db.execute(import::decode_request(&step.encode(&batch(&commands.join("; ")))).unwrap());
    assert_eq!(replies[0], Reply::Ok);
    replies
}

pub(crate) fn resume_expiry(db: &mut Db) {
    db.execute(import::end(1, 1));
}

#[test]
fn deadlines_are_set_read_and_cleared() {
    Db::upgraded().script(
        r#"
        HSET h a 1 b 2 c 3 -> 3
        HEXPIRE h 10 FIELDS 2 a x -> [1 -2]
        HPEXPIRE h 1200 FIELDS 2 a b NX -> [0 1]
        OBJECT ENCODING h -> "listpackex"
        HTTL h FIELDS 4 a b c x -> [10 2 -1 -2]
        HPEXPIRETIME h FIELDS 2 a b -> [1010000 1001200]
        HEXPIRETIME h FIELDS 1 b -> [1002]
        HKEYS h -> ["b" "a" "c"]
        HEXPIREAT h 1005 GT FIELDS 3 a b c -> [0 1 0]
        HPEXPIREAT h 1006000 LT FIELDS 3 a b c -> [1 0 1]
        HPERSIST h FIELDS 3 c c x -> [1 -1 -2]
        +1000
        HINCRBY h a 1 -> 2
        HINCRBYFLOAT h a 0.5 -> "2.5"
        HSET h b 4 -> 0
        HPTTL h FIELDS 2 a b -> [5000 -1]
        +4999
        HLEN h -> 3
        +1
        HGETALL h -> {"c": "3", "b": "4"}
        HEXPIRE h 0 FIELDS 3 b c c -> [2 2 -2]
        EXISTS h -> 0
        HEXPIRE h 1 FIELDS 1 a -> [-2]
        "#,
    );
}

#[test]
fn hsetex_hgetex_and_hgetdel_combine_a_value_with_its_deadline() {
    Db::upgraded().script(
        r#"
        HSETEX h FXX FIELDS 1 a 1 -> 0
        HSETEX h FIELDS 2 a 1 b 2 FNX EX 10 -> 1
        HSETEX h FNX FIELDS 2 a 9 c 9 -> 0
        HSETEX h KEEPTTL FIELDS 2 a 3 c 4 -> 1
        HSETEX h FXX FIELDS 1 b 5 -> 1
        HTTL h FIELDS 3 a b c -> [10 -1 -1]
        HGETEX h PX 500 FIELDS 2 b x -> ["5" null]
        HGETEX h PERSIST FIELDS 1 a -> ["3"]
        HGETEX h FIELDS 1 b -> ["5"]
        HPTTL h FIELDS 2 a b -> [-1 500]
        HGETEX h PXAT 1 FIELDS 2 b b -> ["5" null]
        HSETEX h EXAT 1 FIELDS 1 c 6 -> 1
        HGETDEL h FIELDS 3 a a c -> ["3" null null]
        EXISTS h -> 0
        "#,
    );
}

#[test]
fn valkey_options_are_accepted() {
    let mut db = Db::upgraded();
    db.script(
        r#"
        HSETEX h XX FIELDS 1 a 1 -> 0
        HSETEX h NX EX 10 FIELDS 1 a 1 -> 1
        HSETEX h NX FIELDS 1 b 1 -> 0
        HSETEX h XX FIELDS 1 b 1 -> 1
        HSETEX h NX XX FIELDS 1 b 1 -> ERR syntax error
        HEXPIRE h 5 XX LT FIELDS 2 a b -> [1 0]
        HPEXPIREAT h 70368744177664 FIELDS 1 a -> ERR invalid expire time in 'hpexpireat' command
        ZADD z 1 m -> 1
        ZSCAN z 0 NOSCORES -> ["0" ["m"]]
        "#,
    );
    // An import keeps deadlines beyond Redis' limit, and those that have passed.
    hold_expiry(&mut db, &["HSET h a 1", "HPEXPIREAT h 9000000000000000000 FIELDS 1 a"]);
    assert_eq!(db.run("HPEXPIRETIME h FIELDS 1 a"), "[9000000000000000000]");
    resume_expiry(&mut db);
    let replies = hold_expiry(&mut db, &["HSETEX i PXAT 1 FIELDS 1 a 1", "HINCRBY i a 1"]);
    assert_eq!(replies[2], Reply::Integer(2));
    assert_eq!(db.run("EXISTS i"), "0");
}

#[test]
fn new_commands_and_options_need_feature_level_4() {
    let refusal = FeatureLevel::V1.require(FeatureLevel::V4).unwrap_err();
    let mut db = Db::new();
    db.run("HSET h a 1");
    assert_eq!(db.execute(batch("HEXPIRE h 1 FIELDS 1 a")), [refusal]);
    for line in ["HSCAN h 0 COUNT 1 NOVALUES", "ZSCAN z 0 NOSCORES"] {
        db.run("ZADD z 1 a");
        assert_eq!(db.run(line), "ERR syntax error", "{line}");
    }
}

#[test]
fn mass_expiry_is_invisible_at_once_and_removed_over_several_entries() {
    let mut db = Db::upgraded();
    db.run("HSET h stays 1");
    db.run("RPUSH l h");
    let used = db.keyspace.used_memory();
    let pairs: String = (0..5000).map(|number| format!(" f{number} v")).collect();
    db.run(&format!("HSETEX h PX 10 FIELDS 5000{pairs}"));
    db.run("HSETEX gone PX 11 FIELDS 1 a 1");
    db.script(
        r#"
        +11
        HLEN h -> 1
        HGETALL h -> {"stays": "1"}
        HMGET h f999 stays -> [null "1"]
        HRANDFIELD h -> "stays"
        HRANDFIELD h -2 -> ["stays" "stays"]
        HRANDFIELD h 5 WITHVALUES -> [["stays" "1"]]
        SORT_RO l BY nosort GET *->f999 GET *->stays -> [null "1"]
        EXISTS gone -> 0
        TYPE gone -> none
        KEYS g* -> []
        SCAN 0 MATCH g* -> ["0" []]
        DUMP gone -> null
        MEMORY USAGE gone -> null
        "#,
    );
    let payload = dump(&mut db, "h");
    assert!(payload.len() < 100, "{} bytes", payload.len());
    assert!(!db.run("HSCAN h 0 COUNT 1000 NOVALUES").contains('f'));
    let mut removed = vec![db.keyspace.take_expired_fields()];
    while db.keyspace.next_deadline().is_some() {
        db.pass(0);
        removed.push(db.keyspace.take_expired_fields());
    }
    assert_eq!(removed, [1024, 1024, 1024, 1024, 905]);
    assert_eq!((db.keyspace.used_memory(), db.keyspace.take_expired()), (used, 0));
}

#[test]
fn expiry_publishes_events_and_invalidates_without_any_access() {
    let mut db = notifying("KA");
    db.run("HSETEX h PX 10 FIELDS 2 a 1 b 2");
    db.run("HPEXPIRE h 20 FIELDS 1 b");
    assert_eq!(take_events(&mut db), "h hset, h hexpire, h hexpire");
    db.keyspace.changes().set_enabled(true);
    db.pass(10);
    assert_eq!(take_events(&mut db), "h hexpired");
    assert_eq!(db.keyspace.changes().take(), [Change { key: Some("h".into()), origin: NOBODY }]);
    db.pass(10);
    assert_eq!(take_events(&mut db), "h hexpired, h del");
    assert_eq!(db.keyspace.view().len(), 0);
}

#[test]
fn writes_remove_the_expired_fields_that_they_name() {
    let mut db = notifying("KAn");
    db.run("HSETEX h PX 10 FIELDS 3 a 1 b 2 c 3");
    db.run("COPY h emptied");
    db.run("HSET h stays 1");
    hold_expiry(&mut db, &[]);
    db.pass(10);
    take_events(&mut db);
    for (command, reply, events) in [
        ("HINCRBY h a 5", "5", "h hexpired, h hincrby"),
        ("HPERSIST h FIELDS 1 b", "[-2]", "h hexpired"),
        ("HDEL h a stays", "2", "h hdel"),
        ("DEL h", "0", "h hexpired, h del"),
        ("SADD emptied m", "1", "emptied hexpired, emptied del, emptied new, emptied sadd"),
    ] {
        assert_eq!((&db.run(command)[..], &take_events(&mut db)[..]), (reply, events), "{command}");
    }
    assert_eq!(db.keyspace.take_expired_fields(), 6);
}

#[test]
fn expiry_changes_the_watch_version_even_before_the_removal() {
    for is_held in [false, true] {
        let mut db = Db::upgraded();
        db.run("HSET h a 1 b 2");
        db.run("HPEXPIRE h 10 FIELDS 1 a");
        if is_held {
            hold_expiry(&mut db, &[]);
        }
        let before = db.execute(watch::versions(&[b"h"]));
        db.pass(9);
        assert_eq!(db.execute(watch::versions(&[b"h"])), before);
        db.pass(1);
        assert_ne!(db.execute(watch::versions(&[b"h"])), before, "held: {is_held}");
    }
}

#[test]
fn deadlines_count_toward_the_memory_limit_and_roll_back_with_a_transaction() {
    let mut db = Db::upgraded();
    db.run("HSET h a 1 b 2");
    let plain = db.keyspace.used_memory();
    db.run("HPEXPIRE h 10 FIELDS 1 a");
    // Replicas with different formulas diverge. A change needs a new feature level.
    assert_eq!(db.keyspace.used_memory() - plain, 337);
    db.execute(AdminEntry::SetMaxmemory(Some(10_000)).batch());
    let bitmaps: String = (0..50).map(|key| format!("; SETBIT bits{key} 60000000 1")).collect();
    let lines = format!("HPERSIST h FIELDS 1 a; HEXPIRE h 0 FIELDS 1 b{bitmaps}");
    assert_eq!(db.execute(transaction(&lines))[0], TRANSACTION_OUT_OF_MEMORY);
    assert_eq!(db.keyspace.next_deadline(), Some(db.now + 10));
    db.pass(10);
    assert_eq!((&db.run("HKEYS h")[..], db.keyspace.take_expired_fields()), (r#"["b"]"#, 1));
}

#[test]
fn damaged_snapshot_of_field_deadlines_is_refused_or_consistent() {
    let mut db = Db::upgraded();
    db.run("HSETEX small PX 10 FIELDS 2 a 1 b 2");
    db.run(&format!("HSETEX large PX 10 FIELDS 2 a 1 b {}", "x".repeat(65)));
    let bytes = snapshot(&db.keyspace);
    let mut refused = 0;
    for (position, flip) in (17..bytes.len()).flat_map(|it| [(it, 1), (it, 2), (it, 3)]) {
        let mut damaged = bytes.clone();
        damaged[position] ^= flip;
        let Ok(keyspace) = Keyspace::read_from(&mut &damaged[..]) else {
            refused += 1;
            continue;
        };
        let mut loaded = Db { keyspace, ..db };
        loaded.pass(1 << 62);
        assert_eq!(loaded.keyspace.used_memory(), 0, "byte {position}");
    }
    assert!(refused > 100, "{refused}");
}
