//! The reserve above `maxmemory`: which requests may use it, and where it ends.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Step, StepKind};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::needs;

use crate::common::{at_level, batch, restart, shown, transaction};
use crate::keyspace_support::Db;
use crate::keyspace_support::interpreter::Steps;

/// Runs commands as one request, and returns the replies.
type Form = fn(&mut Db, &str) -> Vec<Reply>;

const SCRIPT: Form = |db, lines| evaluate(db, &batch(&script(lines)));
const PIPELINES: [Form; 2] =
    [|db, lines| db.execute(batch(lines)), |db, lines| evaluate(db, &joined(batch(lines)))];
const ATOMIC: [Form; 5] = [
    |db, lines| db.execute(transaction(lines)),
    |db, lines| evaluate(db, &transaction(lines)),
    |db, lines| evaluate(db, &joined(transaction(lines))),
    |db, lines| evaluate(db, &transaction(&format!("{}; INCR calls", script(lines)))),
    SCRIPT,
];

fn script(lines: &str) -> String {
    format!("EVAL #! 0 {}", lines.replace("; ", " | "))
}

fn joined(batch: Batch) -> Batch {
    Batch::join(vec![Step::new(batch, StepKind::Commands)])
}

/// Runs a batch on a fork, and checks that its logged effects reproduce the fork.
fn evaluate(db: &mut Db, batch: &Batch) -> Vec<Reply> {
    let (mut fork, header) = (Speculation::new(&db.keyspace), EntryHeader::new(db.now, 0));
    let evaluated = fork.evaluate(batch, db.index + 1, header, 1 << 20, &mut Steps);
    if let Some(payload) = evaluated.effects.and_then(|effects| effects.into_parts(header).1) {
        db.index += 1;
        db.keyspace.apply_without_replies(db.index, &payload);
    }
    assert_eq!(fork.tip().used_memory(), db.keyspace.used_memory());
    evaluated.replies
}

fn full(level: FeatureLevel) -> Db {
    let mut db = at_level(level);
    db.execute(batch(
        "RPUSH list a b c d e f g h i j k l; ZADD zset 1 a 2 b; SET lock token EX 30; SET k v; \
         XADD stream 1 f v; XADD stream 2 f v; XGROUP CREATE stream g 0; \
         XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
    ));
    db.execute(AdminEntry::SetMaxmemory(Some(1)).batch());
    db
}

/// Returns whether the memory limit refuses a request, which must then have changed nothing.
fn is_refused(db: &mut Db, form: Form, lines: &str) -> bool {
    let state = |db: &mut Db| (db.keyspace.used_memory(), db.run("LRANGE list 0 -1"));
    let before = state(db);
    let replies = form(db, lines);
    if !replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
        return false;
    }
    assert!(shown(&replies).contains("OOM command not allowed"), "{lines}: {replies:?}");
    assert_eq!(state(db), before, "{lines}");
    true
}

fn assert_admitted_from_level_9(forms: &[Form], requests: &[&str]) {
    for (number, form) in forms.iter().enumerate() {
        for lines in requests {
            assert!(!is_refused(&mut full(FeatureLevel::V9), *form, lines), "{number}: {lines}");
            assert!(is_refused(&mut full(FeatureLevel::V8), *form, lines), "{number}: {lines}");
        }
    }
}

fn assert_refused(forms: &[Form], requests: &[&str]) {
    for (number, form) in forms.iter().enumerate() {
        for lines in requests {
            assert!(is_refused(&mut full(FeatureLevel::V9), *form, lines), "{number}: {lines}");
        }
    }
}

#[test]
fn single_commands_of_workers_use_the_reserve() {
    let workers = [
        "LMOVE list active LEFT RIGHT",
        "BLMOVE none active LEFT RIGHT 0",
        "RPOPLPUSH list active",
        "BRPOPLPUSH list active 0",
        "XGROUP CREATE stream other 0 MKSTREAM",
        "XGROUP CREATECONSUMER stream g other",
    ];
    assert_admitted_from_level_9(&PIPELINES, &workers);
    let others = ["RPUSH list x", "XADD stream MAXLEN 1 * f v", "XGROUP CREATE new g 0 MKSTREAM"];
    assert_refused(&PIPELINES, &others);
}

#[test]
fn transactions_and_scripts_that_take_work_use_the_reserve() {
    let requests = [
        "LMOVE list active LEFT RIGHT; HSET job started 1",
        "SET result 1; LREM list 1 a",
        "LRANGE list 0 1; RPUSH active a b; LTRIM list 2 -1",
        "LPOP list 100; INCR done",
        "ZPOPMIN zset; RPUSH list a",
        "ZADD active 1 a; ZREM zset a",
        "XREADGROUP GROUP g c STREAMS stream >; INCR taken",
        "XAUTOCLAIM stream g other 0 0; INCR claimed",
        "XADD stream * retry 1; XACK stream g 1",
        "XADD results * f v; XACKDEL stream g IDS 1 1",
        "INCR done; XRANGE stream - +; DEL stream",
    ];
    assert_admitted_from_level_9(&ATOMIC, &requests);
}

#[test]
fn producers_are_refused_even_if_they_remove_elements() {
    let requests = [
        "RPUSH list x",
        "LPUSH list x; LTRIM list 0 1",
        "LTRIM list 0 1; LPUSH list x",
        "RPOP list; LPUSH list x",
        "XADD stream MAXLEN 1 * f v",
        "XTRIM stream MAXLEN 0; XADD stream * f v",
        "XTRIM stream MAXLEN 0; SETRANGE job 10000 x",
        "ZREMRANGEBYSCORE zset 0 5; ZADD zset 9 x; RPUSH list x",
        "LPOP none; RPUSH list x",
        "ZREM zset none; RPUSH list x",
        "LMOVE list list LEFT RIGHT; SET job x",
        "XACK stream g 9; XACKDEL stream g IDS 1 9; RPUSH list x",
        "XAUTOCLAIM stream g c 99999 0; XREADGROUP GROUP g other STREAMS stream 0; RPUSH list x",
        "DEL zset; RPUSH list x",
        "SET unique 1 EX 30; LLEN list; RPUSH list x",
        "SET session 1 EX 30",
        "SET k w",
    ];
    assert_refused(&ATOMIC, &requests);
}

#[test]
fn scripts_renew_leases_and_look_for_stalled_jobs() {
    let requests = [
        "SET lock token EX 60; SREM stalled a",
        "ZADD zset XX 60 a",
        "SET checked 1 EX 30; LRANGE list 0 -1; SADD stalled a b",
        "RPOPLPUSH none active",
    ];
    assert_admitted_from_level_9(&[SCRIPT], &requests);
}

#[test]
fn failed_trial_keeps_the_other_scripts_of_its_pipeline() {
    let mut db = full(FeatureLevel::V9);
    let [take, add] = ["LMOVE list active LEFT RIGHT", "LPUSH list x"].map(script);
    let replies = evaluate(&mut db, &batch(&format!("{take}; {add}; {take}")));
    assert!(shown(&replies[1..]).starts_with("OOM"));
    db.script(r#"LRANGE active 0 -1 -> ["a" "b"]"#);
}

/// Repeats a request that also stores 4.5 MB, and returns how often it was accepted.
fn fill(db: &mut Db, form: Form, line: &str) -> usize {
    let is_accepted = |_: &_| {
        let lines = format!("{line}; SETRANGE result:{} 4000000 x", db.index);
        !is_refused(db, form, &lines)
    };
    (0..10).take_while(is_accepted).count()
}

#[test]
fn reserve_is_bounded_and_other_scripts_leave_half_of_it() {
    let allow_oom: Form = |db, lines| evaluate(db, &batch(&script(lines).replace("#!", "s")));
    for form in ATOMIC {
        let mut db = full(FeatureLevel::V9);
        assert_eq!(fill(&mut db, allow_oom, "DEL none"), 3);
        assert_eq!(fill(&mut db, form, "LPOP list"), 4);
        for form in PIPELINES {
            assert!(!is_refused(&mut db, form, "XREADGROUP GROUP g c STREAMS stream >"));
            assert!(!is_refused(&mut db, form, "LMOVE list active LEFT RIGHT"));
        }
        assert!(is_refused(&mut db, SCRIPT, "SET checked 1 EX 30; LLEN list"));
    }
}

#[needs("slow-tests")]
#[test]
fn reserve_begins_at_the_size_of_the_data_if_the_limit_was_set_below_that() {
    for form in ATOMIC {
        let mut db = full(FeatureLevel::V9);
        db.execute(AdminEntry::DefaultMaxmemory(1 << 30).batch());
        db.execute(AdminEntry::SetMaxmemory(None).batch());
        assert_eq!(fill(&mut db, PIPELINES[0], "DEL none"), 10);
        db.execute(AdminEntry::SetMaxmemory(Some(1)).batch());
        restart(&mut db);
        assert!(!is_refused(&mut db, PIPELINES[0], "LMOVE list active LEFT RIGHT"));
        assert_eq!(fill(&mut db, form, "LPOP list"), 7);
        // The nodes have far more memory, but small requests end with the reserve too.
        assert!(is_refused(&mut db, SCRIPT, "SET checked 1 EX 30; LLEN list; SADD jobs a"));
    }
}

#[test]
fn transaction_that_begins_below_the_limit_runs_all_its_scripts() {
    let mut db = at_level(FeatureLevel::V9);
    db.execute(AdminEntry::SetMaxmemory(Some(50_000)).batch());
    let scripts = ["SETRANGE parent 100000 x", "SET child 1"].map(script).join("; ");
    assert!(!is_refused(&mut db, ATOMIC[1], &scripts));
    assert!(is_refused(&mut db, ATOMIC[1], &scripts));
}

#[test]
fn fields_can_be_replaced_from_level_11_if_they_do_not_grow() {
    for form in PIPELINES.iter().chain(&ATOMIC[..3]) {
        for level in [FeatureLevel::V10, FeatureLevel::V11] {
            let mut db = at_level(level);
            db.run("HSET worker state idle heartbeat 10");
            db.execute(AdminEntry::SetMaxmemory(Some(1)).batch());
            let replaces = "HSET worker state busy heartbeat 11";
            assert_eq!(is_refused(&mut db, *form, replaces), level < FeatureLevel::V11);
            for grows in ["HSET worker heartbeat 100", "HSET worker job 1", "HSET other state a"] {
                assert!(is_refused(&mut db, *form, grows), "{grows}");
            }
        }
    }
}
