//! Change tracking: every key that a command modifies is reported.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::changes::{Change, NOBODY};
use raftkv_storage::keyspace::command::{Batch, EntryHeader, by_id};
use raftkv_storage::keyspace::http::{self, Versions};
use raftkv_storage::keyspace::import::{self, Step, StepKind};
use raftkv_storage::keyspace::txn::{self, Action, Branch};
use raftkv_test_support::needs;

use crate::common::{dump, parse, reloaded};
use crate::keyspace_support::{Db, Random, push, rdb, seed};

/// The arguments of random commands. Each may become a key.
const WORDS: [&str; 26] = [
    "a", "b", "c", "d", "", "EX", "PX", "EXAT", "NX", "XX", "GT", "GET", "KEEPTTL", "PERSIST",
    "REPLACE", "0", "1", "2", "1.5", "-1", "3000", "1003000", "*", "\u{1}", "\u{0}", "+",
];

/// Commands that random arguments rarely satisfy, as a set-up and the calls that each change a key
/// after it.
const PICKY: &[(&str, &str)] = &[
    (
        "SET a 1",
        "SETBIT a 1 1; EXPIRE a 1000; EXPIREAT a 9000; MSETEX 1 a 2; BITFIELD a SET u8 0 1; \
         BITOP NOT b a; DELIFEQ a 1; GETDEL a; SETEX a 100 1; SETRANGE a 1 1; MOVE a 1; \
         SWAPDB 0 1; PSETEX a 100000 1; INCRBY a 2; DECRBY a 2; PEXPIREAT a 9000000",
    ),
    ("DEL c", "PFADD c x"),
    ("PFADD c x", "PFDEBUG TODENSE c"),
    ("SET a 1 EX 1000", "PERSIST a"),
    (
        "HSET a f 1",
        "HINCRBYFLOAT a f 1; HEXPIRE a 9 FIELDS 1 f; HPEXPIRE a 9 FIELDS 1 f; \
         HEXPIREAT a 9000 FIELDS 1 f; HPEXPIREAT a 1 FIELDS 1 f; HGETEX a EX 9 FIELDS 1 f; \
         HSETEX a EX 9 FIELDS 1 f 1; HGETDEL a FIELDS 1 f",
    ),
    ("HSETEX a EX 9 FIELDS 1 f 1", "HPERSIST a FIELDS 1 f"),
    ("SADD a x y", "SPOP a; SMOVE a b x"),
    ("SADD a 2 1", "SORT a STORE b"),
    ("ZADD a 1 x", "ZINCRBY a 1 x; ZADD a 1 y"),
    ("DEL a", "XADD a 1-1 f v; XGROUP CREATE a g $ MKSTREAM"),
    (
        "GEOADD a 1 1 x",
        "GEOADD a 2 2 y; GEORADIUS a 1 1 1 km STORE b; GEORADIUSBYMEMBER a x 1 km STORE b; \
         GEOSEARCHSTORE b a FROMMEMBER x BYRADIUS 1 km",
    ),
    (
        "RPUSH a x y",
        "BLMOVE a b LEFT LEFT 0; BLMPOP 0 1 a LEFT; BLPOP a 0; BRPOP a 0; BRPOPLPUSH a b 0; \
         LINSERT a BEFORE x z; LMOVE a b LEFT LEFT; LMPOP 1 a LEFT; LPOP a; LPUSHX a z; \
         LREM a 0 x; LSET a 0 z; LTRIM a 1 1; RPOP a; RPUSHX a z",
    ),
    (
        "ZADD a 1 x 2 y",
        "BZMPOP 0 1 a MIN; BZPOPMAX a 0; BZPOPMIN a 0; ZINTERSTORE b 1 a; ZUNIONSTORE b 1 a; \
         ZDIFFSTORE b 1 a; ZRANGESTORE b a 0 0; ZMPOP 1 a MIN; ZPOPMAX a; ZPOPMIN a; ZREM a x; \
         ZREMRANGEBYRANK a 0 0; ZREMRANGEBYSCORE a 1 1",
    ),
    ("ZADD a 1 x 1 y", "ZREMRANGEBYLEX a [x [x"),
    ("DEL a", "JSON.SET a $ 1; JSON.MSET a $ 1 b $ 2; JSON.MERGE a $ 1"),
    (
        "JSON.SET a $ [1,true,[1]]",
        "JSON.DEL a $[0]; JSON.FORGET a; JSON.CLEAR a; JSON.NUMINCRBY a $[0] 1; \
         JSON.NUMMULTBY a $[0] 2; JSON.TOGGLE a $[1]; JSON.ARRAPPEND a $ 1; \
         JSON.ARRINSERT a $ 0 1; JSON.ARRPOP a; JSON.ARRTRIM a $ 0 0",
    ),
    (r#"JSON.SET a $ "\x22\x22""#, r#"JSON.STRAPPEND a "\x22x\x22""#),
    ("HSET a f 1;FT.CREATE i SCHEMA f TAG", "FT.DROPINDEX i DD"),
    ("XADD a 1-1 f v", "XDEL a 1-1; XTRIM a MAXLEN 0"),
    ("XADD a 1 f v", "XDELEX a IDS 1 1"),
    ("XADD a 1 f v;XGROUP CREATE a g 0;XCLAIM a g c 0 1 FORCE", "XACKDEL a g IDS 1 1"),
];

/// Commands that never count as changing a key.
const QUIET: &[&str] = &[
    "getex",
    "publish",
    "spublish",
    "script.change",
    "import.step",
    "import.claim",
    "import.end",
    "http.put",
    "http.delete",
    "lock.expire",
    "lock.extend",
    "watch.guard",
    "serve",
    "serve.call",
    "xack",
    "xautoclaim",
    "xclaim",
    "xreadgroup",
    "xsetid",
    "xcfgset",
    "xidmprecord",
    "xnack",
    "ft.create",
    "ft.alter",
    "ft.aliasadd",
    "ft.aliasupdate",
    "ft.aliasdel",
    "ft.build",
    "cache.configure",
    "cache.flags",
    // A target serves no client, so no client tracks its keys.
    "reshard.step",
    "reshard.load",
];

/// Returns the client-visible state of a key, which is empty if the key does not exist.
fn seen(db: &Db, key: &str) -> Vec<Reply> {
    let read = |batch: Batch| {
        db.keyspace.view().read(&batch.into_parts(EntryHeader::new(db.now, 0)).0, db.now)
    };
    let mut exists = Batch::new();
    push(&mut exists, &[b"EXISTS", key.as_bytes()]);
    if read(exists) == [Reply::Integer(0)] {
        return Vec::new();
    }
    let mut batch = Batch::new();
    let key = key.as_bytes();
    push(&mut batch, &[b"GET", key]);
    push(&mut batch, &[b"HGETALL", key]);
    push(&mut batch, &[b"HPEXPIRETIME", key, b"FIELDS", b"1", b"f"]);
    push(&mut batch, &[b"LRANGE", key, b"0", b"-1"]);
    push(&mut batch, &[b"SMEMBERS", key]);
    push(&mut batch, &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
    push(&mut batch, &[b"XRANGE", key, b"-", b"+"]);
    push(&mut batch, &[b"JSON.GET", key]);
    push(&mut batch, &[b"TYPE", key]);
    push(&mut batch, &[b"PEXPIRETIME", key]);
    read(batch)
}

/// Checks that every key that differs from `before` was reported. Returns their number.
fn assert_told(before: &mut [Vec<Reply>], db: &mut Db, what: &str) -> usize {
    let changes = db.keyspace.changes().take();
    let told: BTreeSet<_> = changes.iter().map(|change| change.key.clone()).collect();
    let mut changed = 0;
    for (word, before) in WORDS.iter().zip(before) {
        let now = seen(db, word);
        if now != *before {
            changed += 1;
            *before = now;
            let key = bytes::Bytes::from(*word);
            assert!(
                told.contains(&Some(key)) || told.contains(&None),
                "{what}: {word:?}: {told:?}"
            );
        }
    }
    changed
}

/// Imports a key into a database that has others, and deletes it again.
fn import_and_flush(before: &mut [Vec<Reply>], db: &mut Db) {
    let file = rdb::file("REDIS0010", &[&[0], &rdb::string(b"b")[..], &rdb::string(b"v")].concat());
    let records = rdb::records(&file, rdb::limits(1)).unwrap();
    let mut steps = [(); 7].map(|()| Batch::new());
    rdb::parts(&records).for_each(|part| part.push_to(&mut steps[1]));
    steps[2].push(import::flush(), &[]);
    rdb::parts(&records).for_each(|part| part.push_restore_to(&mut steps[3]));
    steps[4].push(import::flush(), &[]);
    rdb::parts(&records).for_each(|part| part.push_merge_to(&mut steps[5]));
    steps[6].push(import::flush(), &[]);
    for (expected, commands) in (0..).zip(&steps) {
        let kind = if expected == 0 { StepKind::Begin } else { StepKind::Continue };
        let (token, holds_expiry, replaces) = (expected + 1, false, true);
        let step = Step { id: 1, expected, token, kind, holds_expiry, replaces, position: b"" };
        db.execute(import::decode_request(&step.encode(commands)).unwrap());
        assert_eq!(assert_told(before, db, "a step"), commands.len());
    }
    db.execute(import::end(1, 7));
}

#[test]
fn evicted_key_is_reported() {
    let mut db = crate::cache::with_cache();
    db.run("MSET c:1 1 other 1");
    let eviction = crate::cache::plan_all(&mut db);
    db.keyspace.changes().set_enabled(true);
    db.execute(eviction);
    let keys = Vec::from_iter(db.keyspace.changes().take().into_iter().map(|change| change.key));
    assert_eq!(keys, [Some("c:1".into())]);
}

#[needs("slow-tests")]
#[test]
fn every_changed_key_is_reported() {
    let mut random = Random(seed());
    let rows = (0..=u16::MAX).filter_map(by_id);
    let keyless = ["cluster.", "acl.", "limits.", "serve.fence"];
    let has_no_keys = |name: &str| keyless.iter().any(|it| name.starts_with(it));
    let rows: Vec<_> =
        rows.filter(|spec| !has_no_keys(spec.name) && !spec.is_scripting()).collect();
    let mut db = Db::upgraded();
    db.keyspace.changes().set_enabled(true);
    // `evicted_key_is_reported` covers evictions.
    let mut changing = BTreeSet::from(["cache.evict"]);
    let mut before: Vec<_> = WORDS.iter().map(|word| seen(&db, word)).collect();
    let calls =
        PICKY.iter().flat_map(|(setup, lines)| lines.split("; ").map(move |it| (setup, it)));
    for (setup, line) in calls {
        db.run("FLUSHALL");
        setup.split(';').for_each(|line| drop(db.run(line)));
        assert_told(&mut before, &mut db, setup);
        db.run(line);
        assert!(assert_told(&mut before, &mut db, line) > 0, "{line}");
        changing.insert(parse(line).spec.name);
    }
    db.run("SET a 1");
    let payload = dump(&mut db, "a");
    db.call(&[b"RESTORE", b"d", b"0", &payload]);
    assert!(assert_told(&mut before, &mut db, "RESTORE") > 0);
    changing.insert("restore");
    import_and_flush(&mut before, &mut db);
    changing.extend(["rdb.part", "import.restore", "import.merge", "import.flush"]);
    for action in [Action::Put(Branch::Success, None), Action::Delete(Branch::Success)] {
        db.execute(txn::batch(&[txn::Step { action, key: b"a".to_vec(), value: Vec::new() }]));
        assert_eq!(assert_told(&mut before, &mut db, "a transaction"), 1);
    }
    db.execute(http::put_document(b"a", None, b"{}", None, &Versions::NoneOf(Vec::new())));
    assert_eq!(assert_told(&mut before, &mut db, "a document"), 1);
    changing.extend(["http.txn", "http.txn-delete", "http.json-put"]);
    for _ in 0..60_000 {
        if random.below(20) == 0 {
            db.pass(random.below(2000) as u64);
            assert_told(&mut before, &mut db, "time");
            continue;
        }
        if random.below(3) == 0 {
            // One key of each type.
            db.run("DEL a");
            let line = random.pick(&[
                "SET a 1 EX 3000",
                "SADD a a b 1",
                "HSET a a 1 b 2",
                "RPUSH a a b 1",
                "ZADD a 1 a 2 b",
            ]);
            db.run(line);
            assert_told(&mut before, &mut db, line);
        }
        let spec = rows[random.below(rows.len())];
        let args: Vec<&str> = (0..random.below(5))
            .map(|_| if random.below(2) == 0 { "a" } else { random.pick(&WORDS) })
            .collect();
        let mut batch = Batch::new();
        batch.push(spec, &args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
        db.execute(batch);
        if assert_told(&mut before, &mut db, &format!("{} {args:?}", spec.name)) > 0 {
            changing.insert(spec.name);
        }
    }
    // Every write command, except the quiet ones, has changed a key.
    let never: Vec<_> = rows
        .iter()
        .filter(|spec| spec.is_write() && !changing.contains(spec.name))
        .filter(|spec| !QUIET.contains(&spec.name))
        .map(|spec| spec.name)
        .collect();
    assert!(never.is_empty(), "{never:?} never changed anything");
}

/// A command that changes nothing keeps the key's version, and invalidates no client's cache.
#[test]
fn no_op_commands_do_not_modify_the_key() {
    let list = "LTRIM k 0 -1; LREM k 0 x; LPOP k 0; LINSERT k BEFORE x y; LSET k 9 x; LPOP x; \
                LPUSHX x y; LMOVE x k LEFT LEFT";
    let zset = "ZADD k 1 a; ZADD k NX 7 a; ZADD k XX 7 x; ZADD k GT 1 a; ZINCRBY k 0 a; \
                ZINCRBY k nan a; ZREM k x; ZREMRANGEBYSCORE k 5 6; ZPOPMIN k 0; ZMPOP 1 x MIN";
    let bitmap = "SETBIT k 0 1; BITFIELD k GET u8 0 SET u1 0 1 INCRBY u1 0 0";
    for (setup, no_ops, write) in [
        ("RPUSH k a b c", list, "LSET k 0 a"),
        ("ZADD k 1 a 2 b", zset, "ZADD k 2 a"),
        (r#"SET k "\x80""#, bitmap, "BITFIELD k SET u1 0 1 SET u1 0 0 SET u1 0 1"),
        ("PFADD k a b c", "PFADD k c a; PFCOUNT k; PFDEBUG DECODE k", "PFADD k a d"),
    ] {
        let mut db = Db::new();
        db.run(setup);
        db.keyspace.changes().set_enabled(true);
        let digest = db.keyspace.view().digest();
        for line in no_ops.split("; ").chain([write]) {
            db.run(line);
            assert_eq!(db.keyspace.view().digest() != digest, line == write, "{line}");
            assert_eq!(!db.keyspace.changes().take().is_empty(), line == write, "{line}");
        }
    }
}

fn changed(key: &str, origin: u64) -> Change {
    Change { key: Some(key.to_owned().into()), origin }
}

#[test]
fn changes_are_ordered_and_carry_their_origin() {
    let mut db = Db::new();
    db.run("SET unwanted v");
    assert_eq!(db.keyspace.changes().take(), []);
    db.keyspace.changes().set_enabled(true);
    db.keyspace.changes().attribute(7);
    db.run("MSET b 1 a 2");
    db.run("SET mortal v PX 100");
    db.run("SET a 3 NX");
    db.run("DEL none");
    db.run("RENAME a c");
    db.run("GETEX c");
    db.run("GETEX c EX 1");
    let expected = [("b", 7), ("a", 7), ("mortal", 7), ("a", 7), ("c", 7), ("c", 7)];
    assert_eq!(db.keyspace.changes().take(), expected.map(|(key, origin)| changed(key, origin)));
    // An expiry is not attributed to the client whose entry advanced the time.
    db.now += 100;
    db.run("SET d 1");
    assert_eq!(db.keyspace.changes().take(), [changed("mortal", NOBODY), changed("d", 7)]);
    db.run("FLUSHALL");
    db.run("SET e 1");
    let all = Change { key: None, origin: NOBODY };
    assert_eq!(db.keyspace.changes().take(), [all, changed("e", 7)]);
}

#[test]
fn overflow_collapses_to_all_keys() {
    let mut db = Db::new();
    db.keyspace.changes().set_enabled(true);
    let all = [Change { key: None, origin: NOBODY }];
    let key = "k".repeat(60_000);
    for _ in 0..2 {
        for _ in 0..400 {
            db.run(&format!("SET {key} v"));
        }
        assert_eq!(db.keyspace.changes().take(), all);
        db.run("SET k v");
        assert_eq!(db.keyspace.changes().take(), [changed("k", 0)]);
    }
}

#[test]
fn changes_are_counted_while_recording_is_off() {
    let mut db = Db::new();
    let mut count = 0;
    for (line, changes) in [
        ("SETBIT a 0 0", 1),
        ("SETBIT a 0 0", 0),
        ("BITFIELD a SET u8 0 0", 0),
        ("BITFIELD a SET u8 0 7", 1),
        ("SADD s x y", 1),
        ("SADD s x y", 0),
        ("DEL nosuch", 0),
        ("GET a", 0),
        ("EXPIRE a 10", 1),
        ("SETRANGE a 0 x", 1),
        ("LPUSH a x", 0),
        ("FLUSHALL", 2),
        ("FLUSHALL", 0),
    ] {
        db.run(line);
        count += changes;
        assert_eq!(db.keyspace.view().changed(), count, "{line}");
    }
    // Loading a snapshot does not count as a change.
    db.run("SET b 1");
    assert_eq!(reloaded(&db.keyspace).view().changed(), 0);
    count += 1;
    // An expiry does not count as a change.
    db.run("SET a 1 PX 1");
    db.pass(10);
    assert_eq!(db.run("EXISTS a"), "0");
    assert_eq!(db.keyspace.view().changed(), count + 1);
}
