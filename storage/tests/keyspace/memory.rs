//! Memory accounting and the memory limit.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::memory::{OUT_OF_MEMORY, TRANSACTION_OUT_OF_MEMORY};
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::common::{
    at_level, batch, batch_of, lacks_working_memory, parse, reloaded, transaction,
};
use crate::keyspace_support::{Db, Random, seed, show};

const MIB: u64 = 1 << 20;

fn limited(bytes: u64) -> Db {
    let mut db = at_level(FeatureLevel::V2);
    assert_eq!(db.execute(AdminEntry::DefaultMaxmemory(bytes).batch()), [Reply::Ok]);
    db
}

fn set_limit(db: &mut Db, bytes: Option<u64>) {
    assert_eq!(db.execute(AdminEntry::SetMaxmemory(bytes).batch()), [Reply::Ok]);
}

/// Returns commands that each create a string of 7.5 MB.
fn bitmaps(count: usize) -> String {
    (0..count).map(|key| format!("SETBIT bits{key} 60000000 1")).collect::<Vec<_>>().join("; ")
}

/// Replicas with different formulas diverge. A change needs a new feature level.
#[test]
fn accounting_formula_is_pinned() {
    let long = "x".repeat(2000);
    let used = [
        "SET key value",
        "SET key value EX 10",
        &format!("SET key {long}"),
        "RPUSH key a b",
        &format!("RPUSH key {long}"),
        "HSET key f v",
        "SADD key 1",
        "SADD key a",
        "ZADD key 1 a",
        &format!("ZADD key 1 {long}"),
        "XADD key 1-1 f v",
        "XADD key 1-1 f v; XGROUP CREATE key g 0; XREADGROUP GROUP g c STREAMS key >",
    ]
    .map(|lines| {
        let mut db = Db::new();
        db.execute(batch(lines));
        db.keyspace.used_memory()
    });
    assert_eq!(used, [64, 131, 2421, 241, 2743, 248, 249, 244, 251, 5337, 268, 1638]);
}

/// The follower discards replies and is rebuilt from a snapshot, so it counts from scratch.
#[test]
fn leader_follower_and_dry_run_agree_under_a_changing_limit() {
    let mut random = Random(seed());
    for mut generator in crate::generators::all() {
        let (mut db, mut refused) = (limited(0), 0);
        db.execute(batch_of(&generator.setup));
        for round in 0..60 {
            if round == 30 {
                db.execute(AdminEntry::Upgrade(FeatureLevel::LATEST).batch());
            }
            let limit = [0, 0, 1, db.keyspace.used_memory() + 100][random.below(4)];
            set_limit(&mut db, Some(limit));
            let mut follower = reloaded(&db.keyspace);
            for _ in 0..20 {
                assert_eq!(follower.used_memory(), db.keyspace.used_memory(), "{generator:?}");
                db.now += [0, 1, 2_000][random.below(3)];
                let commands = (0..=random.below(3)).map(|_| generator.draw(&mut random));
                let mut batch = batch_of(&commands.collect::<Vec<_>>());
                if random.below(2) == 0 {
                    batch.set_atomic();
                }
                let header = EntryHeader::new(db.now, db.index + db.now);
                let Some(payload) = batch.clone().into_parts(header).1 else { continue };
                let dry_run = db.keyspace.dry_run_replies(&batch, header, 1 << 20).map(|it| it.0);
                let replies = db.execute(batch);
                follower.apply_without_replies(db.index, &payload);
                refused += usize::from(replies.contains(&OUT_OF_MEMORY));
                assert!(dry_run.is_none_or(|dry_run| dry_run == replies), "{replies:?}");
            }
            assert_eq!(follower.view().digest(), db.keyspace.view().digest(), "{generator:?}");
        }
        assert!(refused > 0, "{generator:?}");
        while let Reply::Bulk(key) = db.call(&[b"RANDOMKEY"]) {
            db.call(&[b"DEL", &key]);
        }
        assert_eq!(db.keyspace.used_memory(), 0, "{generator:?}");
    }
}

#[test]
fn pipeline_stops_growing_at_the_limit_and_resumes_after_a_delete() {
    let mut db = limited(20 * MIB);
    let replies = db.execute(batch(&format!("{}; DEL bits0; SET k v", bitmaps(100))));
    assert_eq!(replies[..3], vec![Reply::Integer(0); 3]);
    assert_eq!(replies[3..100], vec![OUT_OF_MEMORY; 97]);
    assert_eq!(replies[100..], [Reply::Integer(1), Reply::Ok]);
}

#[test]
fn reads_deletes_pops_and_expiry_work_when_full() {
    let mut db = limited(0);
    db.execute(batch("SET k v; RPUSH l a b; XADD x 1-1 f v; XGROUP CREATE x g 0"));
    set_limit(&mut db, Some(1));
    for line in ["SET k w", "COPY k j", "LMOVE l m LEFT LEFT", "XGROUP CREATE x h 0"] {
        let dry_run = db
            .keyspace
            .dry_run_replies(&batch(line), EntryHeader::new(db.now, 0), 100)
            .map(|it| it.0);
        assert_eq!(dry_run, Some(vec![OUT_OF_MEMORY]), "{line} needs no log entry");
    }
    db.script(
        r#"GET k -> "v"
        LPOP l -> "a"
        XREADGROUP GROUP g c STREAMS x > -> {"x": [["1-1" ["f" "v"]]]}
        XGROUP DESTROY x g -> 1
        RENAME k j -> OK
        PEXPIRE j 5 -> 1
        +5"#,
    );
    assert_eq!(db.execute(transaction("DEL l; DEL x")), vec![Reply::Integer(1); 2]);
    assert_eq!(db.run("SET k w"), "OK");
}

#[test]
fn transaction_may_cross_the_limit_but_not_start_above_it() {
    let mut db = limited(10);
    assert_eq!(db.execute(transaction("SET a 1; SET b 2")), [Reply::Ok, Reply::Ok]);
    assert_eq!(db.execute(transaction("DEL a; SET b 3")), vec![TRANSACTION_OUT_OF_MEMORY; 2]);
    assert_eq!(db.run("MGET a b"), r#"["1" "2"]"#);
}

#[test]
fn transaction_past_the_ceiling_is_rolled_back_with_its_deadlines() {
    let mut db = limited(MIB);
    db.execute(batch("SET a 1 PX 10; SET b 2 PX 20; SET c 3; RPUSH l x"));
    let state = |db: &Db| {
        let view = db.keyspace.view();
        (view.digest(), view.used_memory(), view.expiring(), view.changed())
    };
    let before = state(&db);
    let changes = "PERSIST a; PEXPIRE c 5; RPUSH l y; FLUSHALL; SET b 4 PX 1";
    let replies = db.execute(transaction(&format!("{changes}; {}", bitmaps(1000))));
    assert_eq!(replies, vec![TRANSACTION_OUT_OF_MEMORY; 1005]);
    assert_eq!(state(&db), before);
    db.script("+9\nDBSIZE -> 4\n+1\nDBSIZE -> 3\n+10\nDBSIZE -> 2");
}

#[test]
fn derived_value_past_the_ceiling_leaves_its_destination_unchanged() {
    let mut db = limited(24 * MIB);
    for member in 0..20 {
        db.call(&[b"SADD", b"set", &vec![member; 1 << 20]]);
    }
    db.run("SET to old PX 10");
    for line in ["COPY set to REPLACE", "SUNIONSTORE to set", "SORT set ALPHA STORE to"] {
        assert_eq!(db.execute(batch(line)), [OUT_OF_MEMORY], "{line}");
    }
    db.script("GET to -> \"old\"\n+10\nDBSIZE -> 1");
}

#[test]
fn growth_through_consumer_names_is_bounded() {
    let mut db = limited(MIB);
    db.run("XGROUP CREATE x g 0 MKSTREAM");
    let mut read = |name| {
        db.call(&[b"XREADGROUP", b"GROUP", b"g", &vec![name; 1 << 20], b"STREAMS", b"x", b"0"])
    };
    assert_eq!((0..40).position(|name| read(name) == OUT_OF_MEMORY), Some(17));
}

#[test]
fn blocked_move_is_served_by_the_push_that_fills_memory() {
    let mut db = limited(10);
    let call = parse("BRPOPLPUSH from to 0");
    let mut batch = batch("RPUSH from a; RPUSH from b");
    batch.serve(&[call.clone(), call].map(Into::into));
    let expected = [Reply::Integer(1), OUT_OF_MEMORY, Reply::bulk("a"), Reply::NullArray];
    assert_eq!(db.execute(batch), expected);
    assert_eq!(db.run("LRANGE to 0 -1"), r#"["a"]"#);
}

#[test]
fn configured_limit_overrides_the_default_and_survives_a_snapshot() {
    let mut db = limited(100);
    for (configured, expected) in [(Some(500), 500), (Some(0), 0), (None, 100)] {
        set_limit(&mut db, configured);
        db.run("FLUSHALL");
        assert_eq!(reloaded(&db.keyspace).cluster().maxmemory(), expected);
    }
    let at_level_1 = Db::new().execute(AdminEntry::SetMaxmemory(Some(1)).batch());
    assert!(show(&at_level_1[0]).contains("raftkv cluster upgrade"));
}

/// Runs a command with `count` more arguments, each `1`.
fn call_with_ones(db: &mut Db, line: &str, count: usize) {
    let words = line.split(' ').map(str::as_bytes);
    db.call(&words.chain(std::iter::repeat_n(&b"1"[..], count)).collect::<Vec<_>>());
}

#[test]
fn working_memory_limits_large_pops_and_sorts_but_not_small_ones() {
    let mut db = limited(32 * MIB);
    call_with_ones(&mut db, "RPUSH l", 1_200_000);
    for line in ["LPOP l 1000000", "LMPOP 2 none l RIGHT COUNT 1000000", "SORT l STORE d"] {
        assert!(lacks_working_memory(&db.execute(batch(line))[0]), "{line}");
    }
    assert!(lacks_working_memory(&db.execute(batch("SORT_RO l"))[0]));
    let replies = db.execute(transaction("LPOP l 600000; LPOP l 600000"));
    assert!(replies == vec![TRANSACTION_OUT_OF_MEMORY; 2]);
    let mut wake = batch("DEL none");
    wake.serve(&[parse("BLMPOP 0 1 l LEFT COUNT 1000000")].map(Into::into));
    assert!(lacks_working_memory(&db.execute(wake)[1]));
    db.script(
        r#"LLEN l -> 1200000
        SORT l BY nosort LIMIT 0 5 STORE d -> 5
        LPOP l 2 -> ["1" "1"]
        LTRIM l 0 0 -> OK
        LPOP l 1000000 -> ["1"]"#,
    );
}

#[test]
fn working_memory_follows_the_nodes_and_not_a_small_override() {
    for (default, is_refused) in [(MIB, true), (1024 * MIB, false)] {
        let mut db = limited(default);
        set_limit(&mut db, Some(MIB));
        db.call(&[b"ZADD", b"z", b"1", &vec![0; 100_000]]);
        let union = batch(&format!("ZUNIONSTORE d 1000{}", " z".repeat(1000)));
        assert_eq!(lacks_working_memory(&db.execute(union)[0]), is_refused);
    }
}

#[test]
fn working_memory_splits_stream_delivery_without_losing_entries() {
    let mut db = limited(32 * MIB);
    db.run("XGROUP CREATE s g 0 MKSTREAM");
    (0..100).for_each(|_| call_with_ones(&mut db, "XADD s *", 20_000));
    let read = batch("XREADGROUP GROUP g c STREAMS s >");
    let mut counts = Vec::new();
    while let [Reply::ByKey(streams)] = &db.execute(read.clone())[..] {
        let Reply::Array(entries) = &streams[0].1 else { panic!("no entries") };
        counts.push(entries.len());
    }
    assert_eq!(counts, [42, 42, 16]);
    for line in ["XREADGROUP GROUP g c STREAMS s 0", "XAUTOCLAIM s g d 0 0"] {
        assert!((20 << 20..40 << 20).contains(&db.execute(batch(line))[0].bytes()), "{line}");
    }
}

#[test]
fn working_memory_bounds_the_versions_that_replies_keep_alive() {
    for read in ["GET k", "GETDEL k", "GET k; GETEX k PERSIST"] {
        let mut db = limited(32 * MIB);
        let mut follower = reloaded(&db.keyspace);
        let batch = transaction(&vec![format!("SETBIT k 60000000 1; {read}"); 20].join("; "));
        let payload = batch.clone().into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        let replies = db.execute(batch);
        assert!(replies.iter().map(Reply::bytes).sum::<usize>() < 64 << 20, "{read}");
        assert_eq!(replies[0] == TRANSACTION_OUT_OF_MEMORY, read != "GET k");
        follower.apply_without_replies(db.index, &payload);
        assert_eq!(follower.view().digest(), db.keyspace.view().digest());
    }
}
