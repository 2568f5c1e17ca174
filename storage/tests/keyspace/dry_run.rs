//! Dry runs: a no-op write gets the same reply with and without a log entry.

use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::{Reply, watch};
use raftkv_test_support::needs;

use crate::common::{batch, batch_of, shown};
use crate::keyspace_support::{Db, Random, push, seed};

/// A limit above the work of any command here.
const MANY: usize = 16 << 10;

/// Returns whether a dry run finds a batch to be a no-op within `entries_max` elements.
fn is_no_op(db: &Db, batch: &Batch, entries_max: usize) -> bool {
    db.keyspace.dry_run(batch, EntryHeader::new(db.now, 1), entries_max).is_some()
}

/// Applies a batch, and returns whether the dry run found a no-op. If so, checks that it predicted
/// the replies and that nothing changed.
fn check(db: &mut Db, commands: &[Vec<Vec<u8>>]) -> bool {
    let batch = batch_of(commands);
    let before = db.keyspace.view();
    let header = EntryHeader::new(db.now, db.index.wrapping_add(db.now));
    let dry_run = db.keyspace.dry_run_replies(&batch, header, MANY).map(|it| it.0);
    assert_eq!(db.keyspace.dry_run(&batch, header, MANY).is_some(), dry_run.is_some());
    let replies = db.execute(batch);
    let Some(dry_run) = dry_run else { return false };
    let lines: Vec<_> =
        commands.iter().map(|command| command.join(&b' ').escape_ascii().to_string()).collect();
    assert_eq!(dry_run, replies, "{lines:?}");
    let after = db.keyspace.view();
    assert_eq!(before.digest(), after.digest(), "{lines:?} changes something");
    assert_eq!(before.changed(), after.changed(), "{lines:?} counts as a change");
    true
}

/// Random reads and writes, alone and in batches, while time passes.
#[needs("slow-tests")]
#[test]
fn dry_run_replies_match_apply() {
    let mut random = Random(seed());
    for mut generator in crate::generators::all() {
        let mut found = 0;
        for round in 0..40 {
            let mut db = if round % 2 == 0 { Db::new() } else { Db::upgraded() };
            for command in &generator.setup {
                check(&mut db, std::slice::from_ref(command));
            }
            for _ in 0..150 {
                // Time advances between log entries, as it does on a leader.
                db.now += [0, 0, 1, 40, 2_000][random.below(5)];
                let count = [1, 1, 1, 2, 3][random.below(5)];
                let commands: Vec<_> = (0..count).map(|_| generator.draw(&mut random)).collect();
                found += usize::from(check(&mut db, &commands));
            }
        }
        println!("{}: {found}", generator.name);
        assert!(found > 20, "{}: {found}", generator.name);
    }
}

/// Each case has a set-up, a no-op write and its reply.
const NO_OPS: &str = "
    SADD s a b 3 | SADD s a 3 -> 0
    SADD s a b | SREM s c d -> 0
    SADD s a b | SMOVE s t c -> 0
    SET s a | SADD s a -> WRONGTYPE Operation against a key holding the wrong kind of value
    PING | SREM s c; SPOP s; SPOP s 3 -> 0 null ~[]
    PING | LPOP l; RPOP l 2; LPUSHX l a; RPUSHX l a; LREM l 0 a -> null null array 0 0 0
    PING | LTRIM l 0 -1; LMPOP 2 l k LEFT; LMOVE l k LEFT LEFT; RPOPLPUSH l k -> OK null array null null
    RPUSH l a b | LTRIM l 0 1 -> OK
    PING | ZPOPMIN z; ZPOPMAX z 3; ZMPOP 1 z MIN; ZREM z a; ZADD z XX 1 a -> [] [] null array 0 0
    ZADD z 1 a 2 b | ZADD z 1 a 2 b; ZADD z NX 5 a; ZADD z GT CH 1 b; ZADD z INCR 0 a -> 0 0 0 1
    ZADD z 1 a 2 b | ZREM z c; ZREMRANGEBYSCORE z 3 +inf; ZREMRANGEBYRANK z 5 9 -> 0 0 0
    HSET h f 1 | HSETNX h f 2; HDEL h g -> 0 0
    PING | HDEL h g; DEL k l; UNLINK k; GETDEL k; DELIFEQ k v; DELEX k; DELEX k IFEQ v -> 0 0 0 null 0 0 0
    SET k v | SETNX k w; SET k w NX; SET k w NX EX 10 -> 0 null null
    SET k v | SET k w IFEQ x; SET k w NX GET; DELIFEQ k x; MSETNX j 1 k 1 -> null \"v\" 0 0
    SET k v | RENAMENX k k -> 0
    PING | SET k w XX; GETEX k EX 10 -> null null
    PING | EXPIRE k 10; PEXPIRE k 10; EXPIREAT k 10; PEXPIREAT k 10; PERSIST k -> 0 0 0 0 0
    SET k v PX 5000 | EXPIRE k 9 NX; EXPIRE k 1 GT; EXPIRE k 9 LT -> 0 0 0
    SET k v | PERSIST k; EXPIRE k 9 XX -> 0 0
    PFADD p a b | PFADD p b a -> 0
    GEOADD g 13 38 a | GEOADD g 13 38 a -> 0
    PING | XACK x g 1-1; XDEL x 1-1 -> 0 0
    XADD x 1-1 f v; XGROUP CREATE x g 0 | XACK x g 1-1; XDEL x 1-2 -> 0 0
    XADD x 1-1 f v; XGROUP CREATE x g 0 | XGROUP CREATE x g 0 -> BUSYGROUP Consumer Group name already exists
    SADD s a | GET k; SADD s a; SCARD s; SREM s b -> null 0 1 0
";

/// Each case has a set-up, and a write that changes something or is too costly for a dry run.
const BUSY: &str = "
    SADD s a | SADD s a b
    SADD s a | SREM s b a
    SADD s a | SPOP s
    SADD s a | SREM s b; SADD s b
    SADD s a | SREM s b; SET k v
    SET k v | DEL j k
    SET k v | SET k v
    SET k v | SET k v XX
    RPUSH l a b | LPOP l
    RPUSH l a b | LREM l 0 c
    RPUSH l a b | LTRIM l 0 0
    ZADD z 1 a | ZADD z 2 a
    ZADD z 1 a | ZADD z 1 a 1 b
    ZADD z 1 a | ZPOPMIN z
    HSET h f 1 | HSET h f 1
    SET k v PX 5000 | EXPIRE k 9 GT
    XADD x 1-1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x > | XACK x g 1-1
    SADD s a | GET k; SCARD s
";

fn cases(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| line.split_once(" | ").unwrap())
}

fn db_with(setup: &str) -> Db {
    let mut db = Db::new();
    if setup != "PING" {
        db.execute(batch(setup));
    }
    db
}

#[test]
fn common_no_op_writes_are_detected() {
    for (setup, case) in cases(NO_OPS) {
        let (commands, expected) = case.split_once(" -> ").unwrap();
        let db = db_with(setup);
        let replies = db
            .keyspace
            .dry_run_replies(&batch(commands), EntryHeader::new(db.now, 1), MANY)
            .map(|it| it.0);
        let replies = replies.unwrap_or_else(|| panic!("{commands} is not detected as a no-op"));
        assert_eq!(shown(&replies), expected, "{commands}");
    }
}

#[test]
fn an_effective_write_is_not_a_no_op() {
    for (setup, commands) in cases(BUSY) {
        let db = db_with(setup);
        assert!(!is_no_op(&db, &batch(commands), MANY), "{commands}");
    }
}

/// An entry would expire the key, so one must be logged.
#[test]
fn due_expiry_prevents_a_dry_run() {
    let mut db = db_with("SET k v PX 500; SADD s a");
    let is_no_op = |db: &Db, commands| is_no_op(db, &batch(commands), MANY);
    db.now += 499;
    assert!(is_no_op(&db, "SETNX k w") && is_no_op(&db, "SADD s a"));
    db.now += 1;
    assert!(!is_no_op(&db, "SETNX k w") && !is_no_op(&db, "DEL k") && !is_no_op(&db, "SADD s a"));
    db.pass(0);
    assert!(!is_no_op(&db, "SETNX k w") && is_no_op(&db, "DEL k") && is_no_op(&db, "SADD s a"));
}

/// The result is discarded once another entry is applied.
#[test]
fn dry_run_result_is_valid_until_the_next_apply() {
    let mut db = db_with("SADD s a; SET k v");
    let dry_run = |db: &Db, commands| {
        db.keyspace.dry_run(&batch(commands), EntryHeader::new(db.now, 1), MANY).unwrap()
    };
    let mut result = dry_run(&db, "SADD s a; SETNX k w");
    assert_eq!(result.take(&db.keyspace), Some(vec![Reply::Integer(0), Reply::Integer(0)]));
    assert_eq!(result.take(&db.keyspace), None, "replies are taken only once");
    let mut result = dry_run(&db, "SADD s a");
    db.run("SREM s a");
    assert_eq!(result.take(&db.keyspace), None);
    let mut result = dry_run(&db, "SETNX k w; GET k");
    assert_eq!(result.take(&db.keyspace), None, "reads are deferred");
}

/// A transaction that its guard aborts is a no-op, regardless of its commands.
#[test]
fn an_aborted_transaction_is_a_no_op() {
    let mut db = db_with("SET k v");
    let seen = db.execute(watch::versions(&[b"k"]));
    let [Reply::Array(seen)] = &seen[..] else { panic!("{seen:?}") };
    let [Reply::Bulk(seen)] = &seen[..] else { panic!("{seen:?}") };
    let look = |db: &Db| {
        let mut batch = Batch::new();
        batch.set_atomic();
        watch::guard(&mut batch, &[b"k", seen]);
        push(&mut batch, &[b"SET", b"k", b"w"]);
        db.keyspace.dry_run_replies(&batch, EntryHeader::new(db.now, 1), MANY).map(|it| it.0)
    };
    assert_eq!(look(&db), None);
    db.run("SET k x");
    assert_eq!(look(&db), Some(vec![Reply::Null]));
}

/// A dry run would visit all the members twice.
#[test]
fn a_call_with_many_arguments_gets_no_dry_run() {
    let db = Db::new();
    let is_no_op = |count| is_no_op(&db, &batch(&format!("DEL{}", " k".repeat(count))), MANY);
    assert!(is_no_op(64) && !is_no_op(65));
}

/// A dry run has no log entry whose buffer a large value could share.
#[test]
fn dry_run_does_not_keep_a_large_value() {
    let db = Db::new();
    let mut batch = Batch::new();
    push(&mut batch, &[b"SETNX", b"k", &vec![b'v'; 2 << 20]]);
    assert!(!is_no_op(&db, &batch, MANY));
}

/// The reads of a no-op batch run in its dry run, so they must be cheap.
#[test]
fn a_batch_with_heavy_reads_gets_no_dry_run() {
    let db = db_with("SADD s a b c d; SET k v");
    for commands in ["SMEMBERS s; SETNX k w", "SETNX k w; SMEMBERS s"] {
        let is_no_op = |most| is_no_op(&db, &batch(commands), most);
        assert!(is_no_op(MANY) && !is_no_op(3), "{commands}");
    }
}
