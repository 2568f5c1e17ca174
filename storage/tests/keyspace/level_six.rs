//! The commands and options of Redis 8.6 and 8.8, and the old behaviour below feature level 6.

use std::sync::Arc;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::rdb_file::{FileReader, Record};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::needs;
use raftkv_test_support::process::redis::{CURRENT, Redis};

use crate::common::{at_level, dump, restart};
use crate::generators::streams;
use crate::keyspace_support::comparison::clock_ms;
use crate::keyspace_support::rdb::{entry, file, limits, parts, records};
use crate::keyspace_support::redis::Pair;
use crate::keyspace_support::{Db, Random, seed, show, split};
use crate::notifications::{Listener, take_events};

/// Returns the numbers of producers, messages, added messages and duplicates.
fn tracked(db: &mut Db) -> String {
    let Reply::Map(fields) = db.call(&[b"XINFO", b"STREAM", b"s"]) else { panic!("no stream") };
    fields[9..13].iter().map(|(_, value)| show(value)).collect::<Vec<_>>().join(" ")
}

#[test]
fn additions_need_level_6_and_keep_their_old_errors_at_apply() {
    for (command, error) in [
        ("INCREX k", "ERR this request needs cluster feature level 6"),
        ("SCAN 0 WITHTYPE", "ERR syntax error"),
        ("XNACK s g FAIL IDS 1 1", "ERR this request needs cluster feature level 6"),
        ("XCFGSET s IDMP-MAXSIZE 1", "ERR this request needs cluster feature level 6"),
        ("XIDMPRECORD s p m 1", "ERR this request needs cluster feature level 6"),
        ("XADD s IDMP p m * f v", "ERR Invalid stream ID"),
        ("XADD s MAXLEN 1 IDMPAUTO p * f v", "ERR Invalid stream ID"),
        ("ZUNIONSTORE d 1 z AGGREGATE COUNT", "ERR syntax error"),
        ("ZINTERSTORE d 1 z WEIGHTS 1 aggregate count", "ERR syntax error"),
        ("ZUNION 1 z AGGREGATE COUNT", "ERR syntax error"),
        ("ZINTER 1 z AGGREGATE COUNT", "ERR syntax error"),
    ] {
        let reply = at_level(FeatureLevel::V5).run(command);
        assert!(reply.starts_with(error), "{command}: {reply}");
    }
    let subkeys = AdminEntry::SetNotifiedEvents(EventSetting::parse(b"hS").unwrap());
    assert_eq!(subkeys.batch().required_level(), FeatureLevel::V6);
    assert_eq!(AdminEntry::of_batch(&subkeys.batch()), Some(subkeys));

    let mut db = at_level(FeatureLevel::V5);
    db.run("XADD s 1 f v");
    assert!(!db.run("XINFO STREAM s").contains("idmp"));
    assert_eq!(FeatureLevel::V5.redis_version(), [8, 4, 0]);
}

#[test]
fn increx_limits_a_rate_within_a_window() {
    Db::upgraded().script(
        r#"
        INCREX k BYINT 2 UBOUND 3 PX 100 ENX -> [2 2]
        +60
        INCREX k BYINT 2 UBOUND 3 PX 100 ENX -> [2 0]
        INCREX k BYINT 2 UBOUND 3 PX 100 ENX SATURATE -> [3 1]
        PTTL k -> 40
        +40
        INCREX k BYFLOAT 0.25 LBOUND 1 -> [0 0]
        EXISTS k -> 0
        INCREX k BYFLOAT 0.25 LBOUND 1.5 SATURATE -> [1.5 1.5]
        INCREX k -> ERR value is not an integer or out of range
        "#,
    );
}

#[needs("redis-8.8")]
#[test]
fn increx_and_the_count_aggregate_match_redis() {
    const OPTIONS: [&str; 22] = [
        "BYINT n",
        "BYINT n",
        "BYFLOAT f",
        "LBOUND n",
        "UBOUND n",
        "LBOUND n",
        "UBOUND n",
        "LBOUND f",
        "UBOUND f",
        "SATURATE",
        "SATURATE",
        "saturate",
        "ENX",
        "PERSIST",
        "EX 5000",
        "PX 0",
        "PXAT 1",
        "EXAT 4000000000",
        "EX",
        "BYFLOAT inf",
        "LBOUND -inf",
        "UBOUND inf",
    ];
    const INTEGERS: [&str; 9] =
        ["0", "1", "-1", "7", "-20", "50", "x", "9223372036854775807", "-9223372036854775808"];
    const FLOATS: [&str; 6] = ["0", "0.5", "-2.25", "1e2", "-8", "x"];
    let mut pair = Pair::start(CURRENT);
    let mut random = Random(seed());
    for _ in 0..2000 {
        let options: Vec<_> = (0..random.below(5)).map(|_| random.pick(&OPTIONS)).collect();
        // The digits of a float reply are those of a double, so floats stay small.
        let is_float = options.contains(&"BYFLOAT f");
        let words = options.iter().flat_map(|option| option.split(' ')).map(|word| match word {
            "n" if !is_float => random.pick(&INTEGERS),
            "n" | "f" => random.pick(&FLOATS),
            word => word,
        });
        let key = if is_float { "float" } else { "integer" };
        pair.check_line(&format!("INCREX {key} {}", words.collect::<Vec<_>>().join(" ")));
        pair.check_line(&format!("GET {key}"));
        pair.check_line(&format!("TTL {key}"));
    }
    pair.check_line("ZADD z 1 a 2 b inf c");
    pair.check_line("SADD s a d");
    for weights in ["", "WEIGHTS 2 0.5 0", "WEIGHTS inf -inf 1"] {
        for command in ["ZUNION", "ZINTER"] {
            pair.check_line(&format!("{command} 3 z s z {weights} AGGREGATE COUNT WITHSCORES"));
            pair.check_line(&format!("{command}STORE d 3 z s z {weights} AGGREGATE count"));
            pair.check_line("ZRANGE d 0 -1 WITHSCORES");
        }
    }
}

/// Returns a stream `s` in whose group the entries 3, 1 and 2 are released, and with two producers.
fn used_stream() -> Db {
    let mut db = Db::upgraded();
    (1..=4).for_each(|id| drop(db.run(&format!("XADD s {id} f v"))));
    db.run("XGROUP CREATE s g 0");
    db.run("XREADGROUP GROUP g a STREAMS s >");
    db.now = clock_ms();
    db.script(
        "XNACK s g FAIL IDS 2 3 9 -> 1
         XNACK s g SILENT IDS 1 1 -> 1
         XNACK s g FATAL IDS 1 2 -> 1
         XCFGSET s IDMP-DURATION 5000 -> OK",
    );
    for option in ["IDMP p 1", "IDMP p 2", "IDMP q 1", "IDMP p 1"] {
        db.run(&format!("XADD s {option} * f v"));
    }
    db
}

/// Checks a copy of [`used_stream`].
fn assert_used(db: &mut Db) {
    assert_eq!(tracked(db), "2 3 3 1");
    db.script(
        r#"
        XPENDING s g -> [4 "1-0" "4-0" [["a" "1"]]]
        XPENDING s g IDLE 99999999999999 - + 2 -> [["1-0" "" -1 0] ["2-0" "" -1 9223372036854775807]]
        "#,
    );
    for id in ["3-0", "1-0", "2-0"] {
        let reply = db.run("XREADGROUP GROUP g b COUNT 1 CLAIM 2000000 STREAMS s >");
        assert!(reply.starts_with(&format!(r#"{{"s": [["{id}""#)), "{reply}");
    }
    db.script(r#"XPENDING s g 2 2 1 -> [["2-0" "b" 0 9223372036854775807]]"#);
    db.run("XADD s IDMP q 1 * f v");
    db.script("XLEN s -> 7");
}

#[test]
fn released_entries_and_producers_survive_snapshots_restore_and_import() {
    assert_used(&mut used_stream());
    let mut source = used_stream();
    let (payload, now) = (dump(&mut source, "s"), source.now);
    restart(&mut source);
    assert_used(&mut source);

    let mut restored = Db { now, ..Db::upgraded() };
    assert_eq!(restored.call(&[b"RESTORE", b"s", b"0", &payload]), Reply::Ok);
    assert_used(&mut restored);

    let (mut imported, mut old) = (Db { now, ..Db::upgraded() }, at_level(FeatureLevel::V5));
    let file = file("REDIS0014", &entry(b"s", &payload));
    let mut reader = FileReader::new(&file[..], limits(1)).unwrap().for_level(FeatureLevel::V6);
    let mut refused = 0;
    while let Some(record) = reader.next_record().unwrap() {
        let Record::Part(part) = record else { panic!("{record:?}") };
        assert_eq!(imported.store_part(&part), Reply::Ok);
        refused += usize::from(old.store_part(&part) != Reply::Ok);
    }
    assert_used(&mut imported);
    assert!(refused > 0);

    let mut old = at_level(FeatureLevel::V5);
    assert_eq!(old.call(&[b"RESTORE", b"s", b"0", &payload]), Reply::Ok);
    old.script(r#"XPENDING s g -> [4 "1-0" "4-0" [["" "3"] ["a" "1"]]]"#);
}

#[needs("redis-8.8")]
#[test]
fn released_entries_and_producers_move_through_redis() {
    let mut redis = Redis::start(CURRENT);
    let mut source = used_stream();
    let restore = ["RESTORE".into(), "s".into(), "0".into(), dump(&mut source, "s")];
    assert_eq!(redis.call(&restore), "OK");
    let Reply::Bulk(payload) = redis.reply_to(&split("DUMP s")) else { panic!("no payload") };
    let mut db = Db { now: source.now, ..Db::upgraded() };
    assert_eq!(db.call(&[b"RESTORE", b"s", b"0", &payload]), Reply::Ok);
    assert_used(&mut db);
}

#[test]
fn export_gives_released_entries_to_the_unnamed_consumer() {
    for count in [3, 4] {
        let (mut source, mut file) = (used_stream(), Vec::new());
        if count == 4 {
            source.run(r#"XCLAIM s g "" 0 4"#);
        }
        let sink = &mut |chunk: Vec<u8>| std::io::Write::write_all(&mut file, &chunk);
        source.keyspace.view().export(Default::default(), |_| true, sink).unwrap();
        assert!(file.starts_with(b"REDIS0010"));
        let (mut db, records) = (Db::upgraded(), records(&file, limits(1000)).unwrap());
        parts(&records).for_each(|part| assert_eq!(db.store_part(part), Reply::Ok));
        let pending = db.run("XPENDING s g");
        assert!(pending.contains(&format!(r#"["" "{count}"]"#)), "{pending}");
    }
}

#[test]
fn producers_are_deduplicated_within_their_window() {
    let mut db = Db::upgraded();
    db.script(
        r#"
        XADD s IDMP p 1 * f v -> "1000000-0"
        XCFGSET s IDMP-DURATION 2 IDMP-MAXSIZE 2 -> OK
        XADD s IDMP p 1 * f v -> "1000000-1"
        XADD s IDMP p 1 MAXLEN 0 * other v -> "1000000-1"
        XADD s IDMPAUTO q * a 1 b 2 -> "1000000-2"
        XADD s IDMPAUTO q * b 2 a 1 -> "1000000-2"
        XADD s IDMPAUTO q * a 2 b 1 -> "1000000-3"
        +1000
        XADD s IDMP p 2 * f v -> "1001000-0"
        XADD s IDMP p 3 * f v -> "1001000-1"
        XADD s IDMP p 1 * f v -> "1001000-2"
        XIDMPRECORD s p 1 1001000-0 -> ERR IID already exists for this producer with a different stream ID
        +999
        "#,
    );
    assert_eq!(tracked(&mut db), "2 4 7 2");
    db.pass(1);
    assert_eq!(tracked(&mut db), "1 2 7 2");
    restart(&mut db);
    db.script(
        r#"
        XADD s IDMP p 3 * f v -> "1001000-1"
        XADD s IDMPAUTO q * a 1 b 2 -> "1002000-0"
        XIDMPRECORD s r 1 1002000-0 -> OK
        XADD s IDMP r 1 * f v -> "1002000-0"
        "#,
    );
}

#[test]
fn producers_that_have_left_take_no_memory() {
    let mut db = Db::upgraded();
    let mut round = |number: usize| {
        for producer in 0..200 {
            db.run(&format!("XADD s MAXLEN 1 IDMP {number}:{producer} m * f v"));
        }
        db.pass(100_000);
        db.keyspace.used_memory()
    };
    assert_eq!(round(1), round(2));
}

#[needs("redis-8.8")]
#[test]
fn random_releases_and_producer_options_match_redis() {
    const SHAPES: [&str; 24] = [
        "XADD a i f v",
        "XADD a i f v",
        "XGROUP CREATE a g 0",
        "XREADGROUP GROUP g c COUNT 2 STREAMS a >",
        "XREADGROUP GROUP g c STREAMS a 0",
        "XNACK a g FAIL IDS 3 o o o",
        "XNACK a g silent IDS 2 o o FORCE",
        "XNACK a g FATAL FORCE IDS 1 o",
        "XNACK k g FAIL RETRYCOUNT n IDS n o o",
        "XNACK a g n IDS 1 o",
        "XCLAIM a g c t o o",
        "XAUTOCLAIM a g c t o COUNT 1",
        "XACK a g o o",
        "XACKDEL a g r IDS 1 o",
        "XDEL a o",
        "XGROUP DELCONSUMER a g c",
        "XPENDING a g",
        "XPENDING a g IDLE t - + 50",
        "XINFO STREAM a FULL",
        "XINFO CONSUMERS a g",
        "XCFGSET k IDMP-MAXSIZE n IDMP-DURATION n",
        "XCFGSET k IDMP-DURATION n n",
        "XADD k IDMP n n o f v",
        "XADD k NOMKSTREAM IDMPAUTO n IDMP n n o f v",
    ];
    let mut pair = Pair::start(CURRENT);
    let (mut random, mut last) = (Random(seed()), 3);
    for step in 0..3000 {
        let shape = random.pick(&SHAPES);
        pair.check(&streams::fill(shape, &mut random, &mut last));
        if step % 500 == 0 {
            restart(&mut pair.db);
        }
    }
}

fn notifying_fields(setting: &str) -> Db {
    let (mut db, parsed) = (Db::upgraded(), EventSetting::parse(setting.as_bytes()).unwrap());
    assert_eq!(db.execute(AdminEntry::SetNotifiedEvents(parsed).batch()), [Reply::Ok]);
    restart(&mut db);
    assert_eq!(db.keyspace.cluster().event_setting().to_string(), setting);
    db.keyspace.messages().set_audience(Arc::new(Listener));
    db
}

#[test]
fn subkey_channels_name_the_fields_of_hash_events() {
    let mut db = notifying_fields("hKSTIV");
    db.run("HSET h a 1 bc 2");
    assert_eq!(
        take_events(&mut db),
        "h hset, __subkeyspace@0__:h hset|1:a,2:bc, __subkeyevent@0__:hset 1:h|1:a,2:bc, \
         __subkeyspaceitem@0__:h\\na hset, __subkeyspaceitem@0__:h\\nbc hset, \
         __subkeyspaceevent@0__:hset|h 1:a,2:bc"
    );
    for setting in ["hI", "gSTV"] {
        let mut db = notifying_fields(setting);
        db.run(r#"HSET "a\x0ab" f v"#);
        assert_eq!(take_events(&mut db), "");
    }
}

#[test]
fn subkey_events_list_only_the_changed_fields() {
    let mut db = notifying_fields("hS");
    for (command, expected) in [
        ("HMSET h a 1 b 1 c 1 d 1 a 2", "hset|1:a,1:b,1:c,1:d,1:a"),
        ("HDEL h z a a", "hdel|1:a"),
        ("HSETNX h b 1", ""),
        ("HSETNX h a 1", "hset|1:a"),
        ("HINCRBY h a 1", "hincrby|1:a"),
        ("HINCRBYFLOAT h a 1", "hincrbyfloat|1:a"),
        ("HEXPIRE h 100 FIELDS 3 a z b", "hexpire|1:a,1:b"),
        ("HPERSIST h FIELDS 3 a c a", "hpersist|1:a"),
        ("HGETEX h PXAT 1 FIELDS 2 b z", "hdel|1:b"),
        ("HGETDEL h FIELDS 3 d z d", "hdel|1:d"),
        ("HSETEX h PXAT 1 FIELDS 1 x 1", "hset|1:x, hdel|1:x"),
        ("HSETEX h PX 50 FIELDS 2 x 1 y 1", "hset|1:x,1:y, hexpire|1:x,1:y"),
    ] {
        db.run(command);
        assert_eq!(take_events(&mut db).replace("__subkeyspace@0__:h ", ""), expected, "{command}");
    }
    db.pass(50);
    assert_eq!(take_events(&mut db), "__subkeyspace@0__:h hexpired|1:x,1:y");
}
