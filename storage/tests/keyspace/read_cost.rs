//! The costs of commands: which ones need a worker thread, and how much their replies copy.

use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::resp::Protocol;
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{Cost, FeatureLevel, Reply};
use raftkv_test_support::keyspace::Db;

use crate::common::{at_level, batch, items, transaction, with_user};

const ELEMENTS_MAX: usize = 2_000;

fn is_heavy(db: &Db, lines: &str) -> bool {
    let reads = batch(lines).into_parts(EntryHeader::new(0, 0)).0;
    db.keyspace.estimate_cost(&reads, ELEMENTS_MAX) == Cost::Heavy
}

#[test]
fn keys_and_lcs_need_a_worker_only_if_they_may_be_slow() {
    let mut db = Db::upgraded();
    db.run("MSET a abc b abd");
    assert!(!is_heavy(&db, "KEYS *; LCS a b; GET a"));
    db.run("SETRANGE a 100000 x");
    assert!(is_heavy(&db, "GET b; LCS b a; LCS a a") && !is_heavy(&db, "KEYS *a*b"));
    // One long name makes a pattern slow, however few keys there are.
    db.run(&format!("SET {} 1", "a".repeat(200_000)));
    assert!(is_heavy(&db, "KEYS *aaaaaaab"));
    db.run("FLUSHALL");
    (0..=ELEMENTS_MAX).for_each(|key| drop(db.run(&format!("SET {key} 1"))));
    assert!(is_heavy(&db, "KEYS *"));
}

#[test]
fn reads_of_a_small_part_of_a_large_key_need_no_worker() {
    let mut db = Db::upgraded();
    for at in 0..=ELEMENTS_MAX {
        for line in
            ["SADD s #", "SADD apart a#", "ZADD z 1 #", "XADD x * f #", "GEOADD g 10.# 10 #"]
        {
            db.run(&line.replace('#', &at.to_string()));
        }
    }
    db.script("SADD few 1 -> 1\nSETRANGE b 4000000 x -> 4000001\nXGROUP CREATE x g 0 -> OK");
    // The set `wide` has fewer members than `three`, but one of them is long.
    db.run(&format!("SADD wide a {}", "w".repeat(3 << 20)));
    db.run("SADD three 1 2 3");
    (0..200).for_each(|member| drop(db.run(&format!("ZADD some 1 {member}"))));
    for (light, heavy) in [
        ("SINTER s few", "SINTER s s"),
        ("SINTERCARD 2 s few", "SINTERCARD 1 s LIMIT 0"),
        ("SDIFF few s", "SDIFF s few"),
        ("ZINTER 2 z few", "ZINTER 2 z s"),
        ("ZINTERCARD 2 z missing", "ZINTERCARD 2 z s"),
        ("ZDIFF 2 few z", "ZDIFF 2 z few"),
        ("XINFO GROUPS x; XINFO STREAM x; XINFO CONSUMERS x g", "XINFO STREAM x FULL COUNT 0"),
        ("BITCOUNT b -100 -1", "BITCOUNT b 8000000 -1 BIT"),
        ("GEORADIUS_RO g 10.5 10 100 m", "GEOSEARCH g FROMMEMBER 1 BYRADIUS 900 km COUNT 1"),
        // The second area holds no member, but its cells hold all of them.
        ("GEORADIUS_RO g 10 10 900 km COUNT 1 ANY", "GEORADIUS_RO g 10 18.5 900 km COUNT 1 ANY"),
        ("XREAD STREAMS x x $ +", "XREAD STREAMS x x $ 0"),
        ("SINTERCARD 2 few wide", "SINTERCARD 2 three wide"),
        ("SDIFF few wide", "SDIFF three wide"),
        ("ZDIFF 2 some few", &format!("ZDIFF 21 some{}", " few".repeat(20))),
        ("BITPOS b 1 0 99", "BITPOS b 1 0"),
        ("SINTERCARD 2 s s LIMIT 5", "SINTERCARD 2 s s LIMIT 2000"),
        ("ZINTERCARD 2 z s LIMIT 5", "ZINTERCARD 2 z apart LIMIT 1"),
        ("SINTERCARD 2 apart apart LIMIT 1", "SINTERCARD 2 s apart LIMIT 1"),
        ("SORT_RO z BY nosort LIMIT 0 5 GET #", "SORT_RO z LIMIT 0 5"),
        (
            "SORT_RO z BY nosort LIMIT 0 99 GET p*",
            &format!("SORT_RO z BY nosort LIMIT 0 99 GET {}*", "p".repeat(30_000)),
        ),
        ("SORT_RO s BY nosort LIMIT 1990 -1", "SORT_RO z BY nosort"),
        ("XINFO STREAM x FULL", "XINFO STREAM x FULL COUNT 0"),
    ] {
        assert!(!is_heavy(&db, light) && is_heavy(&db, heavy), "{light}, {heavy}");
    }
}

#[test]
fn writes_that_copy_or_deliver_little_of_a_large_key_need_no_worker() {
    let mut db = Db::upgraded();
    for at in 0..=ELEMENTS_MAX {
        for line in ["SADD s #", "RPUSH l #", "XADD x * f #", "GEOADD g 10.# 10 #"] {
            db.run(&line.replace('#', &at.to_string()));
        }
    }
    db.script("XGROUP CREATE x behind 0 -> OK\nXGROUP CREATE x g 0 -> OK");
    db.run("XREADGROUP GROUP g busy STREAMS x >");
    for at in 0..3 {
        let long = format!("{at}{}", "m".repeat(900_000));
        db.run(&format!("GEOADD g 50 50 {long}"));
        db.run(&format!("RPUSH l {long}"));
    }
    db.now += 1_000;
    db.run("XADD x * f new");
    let mut applies_on_loop = |lines| {
        let payload = batch(lines).into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        db.index += 1;
        db.keyspace.apply_if_light(db.index, &payload, false, ELEMENTS_MAX).is_some()
    };
    for (light, heavy) in [
        ("ZRANGESTORE d g 0 4", "ZRANGESTORE d g 0 -1"),
        // The last three elements are long.
        ("ZRANGESTORE d g -6 -4", "ZRANGESTORE d g -3 -1"),
        ("GEORADIUS g 40 40 1 m STORE d", "GEORADIUS g 50 50 9 m COUNT 3 ANY STORE d"),
        ("SORT l BY nosort LIMIT 0 3 STORE d", "SORT l BY nosort DESC LIMIT 0 3 STORE d"),
        ("GEORADIUS g 10.5 10 100 m STORE d", "GEORADIUS g 10.5 10 900 km STORE d"),
        (
            "GEOSEARCHSTORE d g FROMMEMBER 5 BYBOX 9 9 m",
            "GEOSEARCHSTORE d g FROMMEMBER 5 BYBOX 900 900 km",
        ),
        // STORE sorts a set even with BY nosort.
        ("SORT l BY nosort LIMIT 0 5 STORE d", "SORT s BY nosort LIMIT 0 5 STORE d"),
        ("XREADGROUP GROUP g idle STREAMS x >", "XREADGROUP GROUP behind c STREAMS x >"),
        ("XREADGROUP GROUP g idle STREAMS x 0", "XREADGROUP GROUP g busy STREAMS x 0"),
        (
            "XACK x g 0-1; XREADGROUP GROUP g c STREAMS x >",
            "XREADGROUP GROUP g c CLAIM 1 STREAMS x >",
        ),
        ("XGROUP SETID x g $", "XGROUP SETID x g 0; XREADGROUP GROUP g c STREAMS x >"),
        ("SET a 1; XPENDING x g IDLE 500 - + 10", "SET a 1; XPENDING x g IDLE 5000 - + 10"),
    ] {
        assert!(applies_on_loop(light) && !applies_on_loop(heavy), "{light}, {heavy}");
    }
}

#[test]
fn search_after_a_write_is_not_estimated_from_the_old_keys() {
    let mut db = Db::upgraded();
    (0..=ELEMENTS_MAX).for_each(|at| drop(db.run(&format!("GEOADD g 10.{at} 10 {at}"))));
    db.run("GEOADD g 90 0 me");
    let cost = |lines| {
        let payload = batch(lines).into_parts(EntryHeader::new(0, 0)).1.unwrap();
        db.keyspace.estimate_entry_cost(None, &payload, ELEMENTS_MAX)
    };
    assert_eq!(cost("GEOADD g 10 10 me; GEOSEARCH g FROMMEMBER me BYRADIUS 500 km"), Cost::Heavy);
    assert_ne!(cost("ZINTERSTORE d 2 g missing"), Cost::Heavy);
}

#[test]
fn key_patterns_of_a_user_count_as_work() {
    let mut db = Db::upgraded();
    (0..200).for_each(|key| drop(db.run(&format!("SET {key}{} 1", "a".repeat(100)))));
    let slow = String::from_iter((0..100).map(|at| format!("~*aaaaaaaaaab{at} ")));
    let exact = String::from_iter((0..100).map(|at| format!("~some:exact:key:{at} ")));
    // KEYS is estimated by the worst case, whereas SCAN counts the steps that it takes.
    for (patterns, may_be_slow, is_slow) in
        [("~1* ~2*", false, false), (exact.trim(), true, false), (slow.trim(), true, true)]
    {
        let as_user = |line| with_user(batch(line), &format!("+@all {patterns}"));
        let reads = as_user("KEYS *").into_parts(EntryHeader::new(0, 0)).0;
        assert_eq!(db.keyspace.estimate_cost(&reads, ELEMENTS_MAX) == Cost::Heavy, may_be_slow);
        let page = items(db.execute(as_user("SCAN 0 COUNT 1000")).remove(0));
        assert_eq!(page[0] != Reply::bulk("0"), is_slow);
    }
}

#[test]
fn xread_encodes_the_entries_of_only_one_stream() {
    let mut db = Db::upgraded();
    db.run(&format!("XADD s 1 f {}", "x".repeat(4_000)));
    let mut read = batch("XREAD STREAMS s s s 0 0 0");
    read.encode_reads_in(Protocol::Resp2);
    let Reply::ByKey(streams) = db.execute(read).remove(0) else { panic!("there are entries") };
    let is_encoded = streams.iter().map(|(_, entries)| matches!(entries, Reply::Encoded(_)));
    assert_eq!(Vec::from_iter(is_encoded), [true, false, false]);
}

#[test]
fn memory_usage_walks_a_value_only_below_level_11() {
    for (level, walks) in [(FeatureLevel::V10, true), (FeatureLevel::V11, false)] {
        let mut db = at_level(level);
        let usage = |db: &mut Db| db.run("MEMORY USAGE l").parse::<u64>().unwrap();
        db.run("RPUSH l element");
        let (usage_before, used_before) = (usage(&mut db), db.keyspace.used_memory());
        db.run(&format!("RPUSH l{}", " element".repeat(3_000)));
        let growth = if walks { 3_000 * 11 } else { db.keyspace.used_memory() - used_before };
        assert_eq!(usage(&mut db) - usage_before, growth);
        assert_eq!(is_heavy(&db, "MEMORY USAGE l"), walks);
    }
}

#[test]
fn only_short_elements_of_plain_reads_are_encoded() {
    let mut db = Db::upgraded();
    db.run(&format!("RPUSH l a b {} c", "x".repeat(100_000)));
    let mut reads = [batch("LRANGE l 0 -1"), transaction("LRANGE l 0 -1")];
    reads.iter_mut().for_each(|batch| batch.encode_reads_in(Protocol::Resp2));
    let [plain, queued] = reads.map(|batch| db.execute(batch).remove(0));
    let (Reply::Encoded(encoded), Reply::Array(all)) = (plain, queued) else {
        panic!("only the plain read is encoded");
    };
    assert_eq!((encoded.count, &encoded.bytes[..]), (2, &b"$1\r\na\r\n$1\r\nb\r\n"[..]));
    assert_eq!(encoded.rest, Reply::Array(all[2..].to_vec()));
}

#[test]
fn large_intersections_find_every_common_member() {
    let mut db = Db::upgraded();
    // The last set is so much larger than the first that it is searched, and not merged.
    for (key, step, count) in [("a", 6, 200), ("b", 4, 600), ("c", 5, 9_000)] {
        for member in (0..count).map(|at| at * step) {
            db.run(&format!("SADD s{key} m{member}"));
            db.run(&format!("ZADD z{key} {member} m{member}"));
        }
    }
    db.script(
        "SINTERCARD 2 sb sa -> 100\nSINTERCARD 3 sa sb sc -> 20\nZINTERCARD 2 zb za -> 100\n\
         ZINTERCARD 3 sa zb zc -> 20\nZINTERSTORE d 3 za zb zc -> 20",
    );
    assert_eq!(db.run("ZRANGEBYSCORE d 180 360"), r#"["m60" "m120"]"#);
}

#[test]
fn fork_is_kept_unless_its_edits_copy_much_of_a_large_key() {
    let mut db = Db::upgraded();
    (0..400).for_each(|_| drop(db.run(&format!("RPUSH l x{}", " element".repeat(1_000)))));
    assert!(db.keyspace.used_memory() > 4 << 20);
    let is_kept_after = |lines: &str| {
        let mut fork = Speculation::new(&db.keyspace);
        let payload = batch(lines).into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        fork.apply(db.index + 1, payload);
        fork.suspend()
    };
    assert!(is_kept_after(&["RPUSH l job; LPOP l"; 200].join("; ")));
    let scattered = Vec::from_iter((0..400).map(|at| format!("LSET l {} y", at * 1_000)));
    assert!(!is_kept_after(&scattered.join("; ")) && !is_kept_after("LREM l 0 x"));
}
