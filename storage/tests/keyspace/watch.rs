//! WATCH: a transaction aborts after the same histories as on Redis.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Reply, watch};
use raftkv_test_support::test_each;

use crate::common::{at_level, batch, bytes_of, items, restart, slices, snapshot};
use crate::generators;
use crate::keyspace_support::redis::Pair;
use crate::keyspace_support::{Db, Random, seed};

/// Watches a key, and returns the guard of its transaction.
fn watch(db: &mut Db, key: &[u8]) -> Batch {
    let token = bytes_of(items(db.execute(watch::start(&[key])).remove(0)).remove(0));
    let mut guard = Batch::new();
    watch::guard(&mut guard, &[key, &token]);
    guard
}

fn commits(db: &mut Db, guard: Batch) -> bool {
    db.execute(guard) == [Reply::Ok]
}

#[test_each("redis-8.8")]
fn random_histories_abort_as_in_redis(server: &str) {
    let (mut pair, mut random) = (Pair::start(server), Random(seed()));
    let mut watcher = pair.redis.connect();
    for mut generator in generators::core() {
        pair.check_line("FLUSHALL");
        generator.setup.iter().for_each(|command| pair.check(command));
        for _ in 0..500 {
            let history: Vec<_> =
                (0..=random.below(3)).map(|_| generator.draw(&mut random)).collect();
            let (spec, args) = (lookup(&history[0][0]).unwrap(), slices(&history[0][1..]));
            let keys: Vec<_> = spec.keys(&args).filter_map(|at| args.get(at).copied()).collect();
            // Redis counts PFCOUNT as a write, but not a key that a failed BITFIELD has extended.
            let differs = |word: &Vec<u8>| {
                matches!(&word.to_ascii_uppercase()[..], b"PFCOUNT" | b"PFDEBUG" | b"FAIL")
            };
            if keys.is_empty() || history.iter().flatten().any(differs) {
                continue;
            }
            let key = random.pick(&keys);
            let guard = watch(&mut pair.db, key);
            watcher.reply_to(&[b"WATCH", key]);
            history.iter().for_each(|command| pair.check(command));
            watcher.reply_to(&["MULTI"]);
            let expected = watcher.reply_to(&["EXEC"]) == Reply::Array(Vec::new());
            let lines: Vec<_> = history.iter().map(|command| command.join(&b' ')).collect();
            let shown = [key, b": ", &lines.join(&b';')].concat();
            assert_eq!(commits(&mut pair.db, guard), expected, "{}", shown.escape_ascii());
        }
    }
}

#[test]
fn changes_that_are_undone_abort_also_after_a_restart() {
    for (before, history, expected) in [
        ("SET k v", "EXPIRE k 100; PERSIST k", false),
        ("SET k v EXAT 9999999", "EXPIREAT k 9999999", false),
        ("", "SET k v; DEL k", false),
        ("", "RPUSH k v; LPOP k", false),
        ("", "SET k v PX 5", false),
        ("", "SET k v; FLUSHALL", false),
        ("", "SELECT 1; SET k v; SELECT 0; SWAPDB 0 1; DEL k", false),
        ("SELECT 1; SET k v", "SWAPDB 0 1; SWAPDB 0 1", false),
        ("SET k v; EXPIRE k 100; PERSIST k", "PERSIST k; SET other v; DEL other", true),
        ("SET k v; DEL k", "SELECT 1; SET k v; EXPIRE k 100; DEL k", true),
        ("", "SWAPDB 0 1; SELECT 1; SET k v; FLUSHALL", true),
    ] {
        let mut db = Db::upgraded();
        db.execute(batch(before));
        let guard = watch(&mut db, b"k");
        db.execute(batch(history));
        db.pass(10);
        restart(&mut db);
        assert_eq!(commits(&mut db, guard), expected, "{history}");
    }
}

#[test]
fn step_of_the_clocks_does_not_abort() {
    let mut db = Db::upgraded();
    db.run("SET k v EX 100");
    let guard = watch(&mut db, b"k");
    db.execute(AdminEntry::SetClockOffset(3_600_000).batch());
    assert!(commits(&mut db, guard));
}

#[test]
fn watch_that_is_older_than_the_kept_touches_aborts_from_level_11() {
    for (level, commits_in_doubt) in [(FeatureLevel::V10, true), (FeatureLevel::V11, false)] {
        let mut db = at_level(level);
        let [undone, changed] = [b"a", b"b"].map(|key| watch(&mut db, key));
        db.execute(batch("MSET a v b v other v; DEL a"));
        let touches = batch(&"EXPIRE other 100; ".repeat(1_000));
        (0..10).for_each(|_| drop(db.execute(touches.clone())));
        let recent = watch(&mut db, b"a");
        (0..130).for_each(|_| drop(db.execute(touches.clone())));
        restart(&mut db);
        assert!(snapshot(&db.keyspace).len() < 1_060_000);
        assert_eq!(commits(&mut db, undone), commits_in_doubt);
        assert!(commits(&mut db, recent) && !commits(&mut db, changed));
    }
}

#[test]
fn key_that_came_with_a_large_database_and_was_deleted_aborts() {
    let mut db = Db::upgraded();
    let others: String = (0..2_000).map(|key| format!(" {key} v")).collect();
    db.execute(batch(&format!("SELECT 1; MSET k v{others}")));
    let before = watch(&mut db, b"k");
    db.execute(batch("SWAPDB 0 1; DEL k"));
    let after = watch(&mut db, b"k");
    assert!(!commits(&mut db, before) && commits(&mut db, after));
}

#[test]
fn watch_from_a_longer_history_aborts() {
    let mut other = Db::upgraded();
    other.run("SET other v");
    assert!(!commits(&mut Db::upgraded(), watch(&mut other, b"k")));
}
