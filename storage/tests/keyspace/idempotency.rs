//! Idempotency keys: replay, retention, bounds, and the paths that rebuild a batch.

use std::sync::Arc;

use raftkv_storage::keyspace::acl::{Caller, Operation, Rules};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::dedup::{
    DedupId, IdempotencyKey, KEY_OUT_OF_MEMORY, KEY_REUSED, REPLIES_DROPPED, TOO_MANY_KEYS,
};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{DbIndex, Reply};

use crate::common::{batch, restart};
use crate::keyspace_support::interpreter::Steps;
use crate::keyspace_support::{Db, show};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// Returns commands, separated by `; `, with the key `id`. The fingerprint is their length.
fn keyed(id: u128, lines: &str) -> Batch {
    let mut batch = batch(lines);
    let fingerprint = (lines.len() as u128).to_le_bytes();
    batch.set_idempotency_key(IdempotencyKey { id: id.to_le_bytes(), part: 0, fingerprint });
    batch
}

fn shown(replies: &[Reply]) -> String {
    replies.iter().map(show).collect::<Vec<_>>().join("; ")
}

fn run(db: &mut Db, id: u128, lines: &str) -> String {
    shown(&db.execute(keyed(id, lines)))
}

/// Returns a keyspace on nodes so small that the table has its lowest bounds.
fn on_small_nodes() -> Db {
    let mut db = Db::upgraded();
    db.execute(AdminEntry::DefaultMaxmemory(16 << 20).batch());
    db
}

#[test]
fn a_repeat_gets_the_first_replies_and_another_request_is_refused() {
    let mut db = Db::upgraded();
    let request = "GET n; INCR n; SET n 9 NX";
    assert_eq!(run(&mut db, 1, request), "null; 1; null");
    db.run("FLUSHALL");
    restart(&mut db);
    assert_eq!(run(&mut db, 1, request), "null; 1; null");
    assert_eq!(db.execute(keyed(1, "INCR n")), [KEY_REUSED]);
    assert_eq!(db.run("EXISTS n"), "0");
}

#[test]
fn a_keyed_no_op_is_logged_and_changes_the_digest() {
    let mut db = Db::upgraded();
    let digest = db.keyspace.view().digest();
    assert!(db.keyspace.dry_run(&keyed(1, "DEL a"), EntryHeader::new(db.now, 0), 1000).is_none());
    assert_eq!(run(&mut db, 1, "DEL a"), "0");
    assert_ne!(db.keyspace.view().digest(), digest);
}

#[test]
fn a_follower_records_the_replies_of_reads() {
    let mut db = Db::upgraded();
    let payload = keyed(1, "INCR n; GET n").into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
    db.index += 1;
    db.keyspace.apply_without_replies(db.index, &payload);
    assert_eq!(run(&mut db, 1, "INCR n; GET n"), r#"1; "1""#);
}

#[test]
fn a_keyed_batch_moves_to_another_database_as_a_whole() {
    let mut db = Db::upgraded();
    db.execute(keyed(1, "GET n; INCR n").in_database(DbIndex::new(2).unwrap()));
    assert_eq!(db.run("EXISTS n"), "0");
}

#[test]
fn the_key_survives_forwarding_through_different_nodes() {
    let mut db = Db::upgraded();
    for session in [1, 2] {
        for attempt in [0, 1] {
            let mut batch = Batch::from_wire(&keyed(1, "GET n; INCR n").to_wire()).unwrap();
            batch.set_dedup_id(DedupId { session, slot: 0, sequence: 1, attempt });
            assert_eq!(shown(&db.execute(batch)), "null; 1");
        }
    }
}

#[test]
fn a_key_lasts_a_day_of_log_time_also_across_a_clock_reset() {
    let mut db = Db::upgraded();
    db.pass(30 * DAY_MS);
    assert_eq!(run(&mut db, 1, "INCR n"), "1");
    db.now -= 20 * DAY_MS;
    db.execute(AdminEntry::ResetClock(db.now).batch());
    restart(&mut db);
    db.pass(DAY_MS - 1);
    assert_eq!(run(&mut db, 1, "INCR n"), "1");
    db.now += 1;
    assert_eq!(run(&mut db, 1, "INCR n"), "2");
    db.pass(DAY_MS);
    let mut without_keys = Db::upgraded();
    without_keys.run("INCR n");
    assert_eq!(db.keyspace.cluster(), without_keys.keyspace.cluster());
}

#[test]
fn a_full_table_refuses_new_keys_until_the_oldest_are_ten_minutes_old() {
    const RECORDS_MAX: u128 = 20_000;
    let mut db = on_small_nodes();
    let start = db.now;
    for id in 1..=RECORDS_MAX {
        db.now += 1;
        db.execute(keyed(id, "INCR n"));
    }
    db.now = start + 10 * MINUTE_MS;
    assert_eq!(db.execute(keyed(0, "INCR n")), [TOO_MANY_KEYS]);
    assert_eq!(run(&mut db, 1, "INCR n"), "1");
    db.now += 1;
    assert_eq!(run(&mut db, 0, "INCR n"), "20001");
    (0..100).for_each(|_| db.pass(MINUTE_MS));
    assert_eq!(run(&mut db, 10_002, "INCR n"), "10002");
    assert_eq!(run(&mut db, 10_001, "INCR n"), "20002");
}

#[test]
fn large_replies_displace_only_each_other_and_their_requests_are_not_repeated() {
    let mut db = on_small_nodes();
    db.call(&[b"SET", b"large", &vec![b'x'; 4 << 20]]);
    db.call(&[b"SET", b"medium", &[b'x'; 1000]]);
    let medium = db.execute(keyed(0, "INCR n; GET medium"));
    for id in 1..=3 {
        db.now += 1;
        db.execute(keyed(id, "INCR n; GET large"));
    }
    restart(&mut db);
    assert_eq!(db.execute(keyed(0, "INCR n; GET medium")), medium);
    assert_eq!(db.execute(keyed(1, "INCR n; GET large")), [REPLIES_DROPPED]);
    assert_eq!(db.execute(keyed(2, "INCR n; GET large"))[0], Reply::Integer(3));
    assert_eq!(db.run("GET n"), r#""4""#);
}

#[test]
fn the_memory_limit_uses_up_a_key_only_if_a_write_has_run() {
    let mut db = Db::upgraded();
    db.script("SET a 1 -> OK \n SET b 1 -> OK");
    db.execute(AdminEntry::SetMaxmemory(Some(1)).batch());
    let mut atomic = keyed(2, "DEL none; INCR m");
    atomic.set_atomic();
    assert_eq!(db.execute(keyed(1, "GET a; INCR n")), [KEY_OUT_OF_MEMORY]);
    assert_eq!(db.execute(atomic.clone()), [KEY_OUT_OF_MEMORY]);
    let partial = run(&mut db, 3, "DEL b; INCR n");
    db.execute(AdminEntry::SetMaxmemory(None).batch());
    assert_eq!(run(&mut db, 1, "GET a; INCR n"), r#""1"; 1"#);
    assert_eq!(shown(&db.execute(atomic)), "0; 1");
    assert_eq!(run(&mut db, 3, "DEL b; INCR n"), partial);
}

#[test]
fn a_request_denied_at_the_second_check_neither_reads_nor_uses_its_key() {
    let mut db = Db::upgraded();
    let set_user = |db: &mut Db, rules: &str| {
        let words: Vec<_> = rules.split(' ').map(str::as_bytes).collect();
        let rules = Rules::parse(&words, &|_, _, _| Ok(())).unwrap();
        db.execute(Batch::changing_users(&Operation::Set("u".into(), rules).into()));
    };
    set_user(&mut db, "on nopass ~* +@all");
    let users = &db.keyspace.cluster().users;
    let caller = Arc::new(Caller::log_in(users, users.revision(), b"u", None).unwrap());
    let run_as_user = |db: &mut Db, id| {
        let mut batch = keyed(id, "INCR n; GET n");
        batch.set_caller(Arc::clone(&caller));
        batch.reauthorize(&db.keyspace.cluster().users);
        shown(&db.execute(batch))
    };
    assert_eq!(run_as_user(&mut db, 1), r#"1; "1""#);
    set_user(&mut db, "-get");
    for id in [1, 2] {
        assert_eq!(run_as_user(&mut db, id).matches("NOPERM").count(), 2);
    }
    set_user(&mut db, "+get");
    assert_eq!(run_as_user(&mut db, 1), r#"1; "1""#);
    assert_eq!(run_as_user(&mut db, 2), r#"2; "2""#);
}

/// Evaluates a batch with scripts as a leader does, and applies its entry.
fn evaluate(db: &mut Db, batch: &Batch) -> String {
    let (mut speculation, header) = (Speculation::new(&db.keyspace), EntryHeader::new(db.now, 0));
    let evaluated = speculation.evaluate(batch, db.index + 1, header, 1 << 20, &mut Steps);
    if let Some(effects) = evaluated.effects {
        db.index += 1;
        db.keyspace.apply_without_replies(db.index, &effects.into_parts(header).1.unwrap());
    }
    assert_eq!(speculation.tip().view().digest(), db.keyspace.view().digest());
    shown(&evaluated.replies)
}

#[test]
fn a_script_runs_once_with_or_without_effects() {
    let mut db = Db::upgraded();
    for _ in 0..2 {
        assert_eq!(evaluate(&mut db, &keyed(1, "EVAL s 0 GET n")), "null");
        assert_eq!(evaluate(&mut db, &keyed(2, "EVAL s 0 INCR n")), "1");
    }
    assert_eq!(evaluate(&mut db, &keyed(1, "EVAL s 0 DECR n")), show(&KEY_REUSED));
    db.now += DAY_MS;
    assert_eq!(evaluate(&mut db, &keyed(2, "EVAL s 0 INCR n")), "2");
}

#[test]
fn the_rest_of_a_divided_pipeline_has_its_own_record() {
    let mut db = Db::upgraded();
    let whole = keyed(1, "EVAL s 0 INCR n; INCR n");
    let mut rest = whole.divisible().unwrap();
    rest.skip(1);
    assert_eq!(rest.idempotency_key().unwrap().part, 1);
    for _ in 0..2 {
        assert_eq!(shown(&db.execute(rest.clone())), "1");
    }
    assert_eq!(evaluate(&mut db, &whole), "2; 3");
}
