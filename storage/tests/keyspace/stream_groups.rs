//! Consumer groups from feature level 4 on: deletion policies, CLAIM, consumer times and lag.

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::needs;
use raftkv_test_support::process::redis::CURRENT;

use crate::common::call;
use crate::generators::streams::{KEYS, fill};
use crate::keyspace_support::Db;
use crate::keyspace_support::redis::Pair;

/// Returns a stream `s` with the entries 1 to 4, and a group `g` that has read none.
fn four_entries(mut db: Db) -> Db {
    (1..=4).for_each(|id| drop(db.run(&format!("XADD s {id} f v"))));
    db.run("XGROUP CREATE s g 0");
    db
}

#[test]
fn deletion_keeps_drops_or_respects_references() {
    four_entries(Db::upgraded()).script(
        r#"
        XGROUP CREATE s h 3 -> OK
        XCLAIM s g c 0 1 2 3 FORCE JUSTID LASTID 3 -> ["1-0" "2-0" "3-0"]
        XCLAIM s h c 0 1 2 FORCE JUSTID -> ["1-0" "2-0"]
        XDELEX s ACKED IDS 2 1 4 -> [2 2]
        XACKDEL s g ACKED IDS 3 1 3 4 -> [2 1 -1]
        XDELEX s IDS 2 1 1 -> [1 -1]
        XPENDING s h -> [2 "1-0" "2-0" [["c" "2"]]]
        XDELEX s DELREF IDS 2 1 2 -> [-1 1]
        XPENDING s h -> [0 null null null array]
        XPENDING s g -> [0 null null null array]
        XDELEX s IDS 2 4 x -> ERR Invalid stream ID specified as stream command argument
        XDELEX s IDS 2 4 -> ERR The `numids` parameter must match the number of arguments
        XACKDEL s nobody IDS 1 4 -> [-1]
        XLEN s -> 1
        "#,
    );
}

#[test]
fn trimming_keeps_drops_or_respects_references() {
    four_entries(Db::upgraded()).script(
        r#"
        XTRIM s MAXLEN 0 ACKED -> 0
        XCLAIM s g c 0 2 FORCE JUSTID LASTID 3 -> ["2-0"]
        XADD s ACKED MAXLEN 1 5 f v -> "5-0"
        XRANGE s - 4 -> [["2-0" ["f" "v"]] ["4-0" ["f" "v"]]]
        XTRIM s MINID ~ 3 DELREF -> 1
        XPENDING s g -> [0 null null null array]
        "#,
    );
}

#[test]
fn claim_delivers_the_longest_idle_entries_before_new_ones() {
    four_entries(Db::upgraded()).script(
        r#"
        XREADGROUP GROUP g a COUNT 1 CLAIM 50 STREAMS s > -> {"s": [["1-0" ["f" "v"] 0 0]]}
        XCLAIM s g a 0 2 FORCE JUSTID IDLE 30 LASTID 3 -> ["2-0"]
        XCLAIM s g a 0 3 FORCE JUSTID IDLE 90 -> ["3-0"]
        XDEL s 3 -> 1
        +50
        XREADGROUP GROUP g b COUNT 1 CLAIM 50 STREAMS s > -> {"s": [["2-0" ["f" "v"] 80 1]]}
        XREADGROUP GROUP g b CLAIM 50 STREAMS s > -> {"s": [["1-0" ["f" "v"] 50 1] ["4-0" ["f" "v"] 0 0]]}
        XREADGROUP GROUP g b CLAIM 1 STREAMS s > -> null array
        XPENDING s g - + 9 -> [["1-0" "b" 0 2] ["2-0" "b" 0 2] ["3-0" "a" 140 1] ["4-0" "b" 0 1]]
        "#,
    );
}

/// The index by idle time forgets deleted entries, and a replica may not have it.
#[test]
fn claim_finds_an_id_that_was_added_again() {
    four_entries(Db::upgraded()).script(
        r#"
        XCLAIM s g a 0 4 FORCE JUSTID LASTID 4 -> ["4-0"]
        XTRIM s MAXLEN 0 -> 4
        XREADGROUP GROUP g b CLAIM 0 STREAMS s > -> null array
        XSETID s 3 -> OK
        XREADGROUP GROUP g b CLAIM 0 STREAMS s > -> null array
        XADD s 4 f w -> "4-0"
        XREADGROUP GROUP g b CLAIM 0 STREAMS s > -> {"s": [["4-0" ["f" "w"] 0 1]]}
        "#,
    );
}

#[test]
fn an_empty_read_creates_its_consumer_and_leaves_it_inactive() {
    four_entries(Db::upgraded()).script(
        r#"
        XGROUP SETID s g $ -> OK
        XREADGROUP GROUP g c STREAMS s > -> null array
        +10
        XINFO CONSUMERS s g -> [{"name": "c", "pending": 0, "idle": 10, "inactive": -1}]
        XCLAIM s g c 0 1 FORCE JUSTID -> ["1-0"]
        +10
        XREADGROUP GROUP g c STREAMS s > -> null array
        +5
        XINFO CONSUMERS s g -> [{"name": "c", "pending": 1, "idle": 5, "inactive": 15}]
        "#,
    );
}

#[test]
fn counters_and_the_last_id_stay_consistent() {
    four_entries(Db::upgraded()).script(
        r#"
        XGROUP SETID s g 4 ENTRIESREAD 7 -> OK
        XINFO GROUPS s -> [{"name": "g", "consumers": 0, "pending": 0, "last-delivered-id": "4-0", "entries-read": 4, "lag": 0}]
        XGROUP SETID s g 1 ENTRIESREAD 1 -> OK
        XTRIM s MAXLEN 2 -> 2
        XINFO GROUPS s -> [{"name": "g", "consumers": 0, "pending": 0, "last-delivered-id": "1-0", "entries-read": 1, "lag": 2}]
        XDEL s 4 -> 1
        XSETID s 3 -> ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
        XREAD BLOCK 9223372036854775807 STREAMS s 0 -> ERR timeout is out of range
        XREAD STREAMS s none + + -> {"s": [["3-0" ["f" "v"]]]}
        "#,
    );
}

#[test]
fn new_options_need_level_4() {
    let mut db = four_entries(Db::new());
    for line in [
        "XDELEX s IDS 1 1",
        "XACKDEL s g IDS 1 1",
        "XADD s NOMKSTREAM MAXLEN 1 KEEPREF * f v",
        "XTRIM s MAXLEN 1 ACKED",
        "XREADGROUP GROUP g c CLAIM 0 STREAMS s >",
        "XREAD STREAMS s +",
    ] {
        assert!(matches!(call(&mut db, line), Reply::Error(_)), "{line}");
    }
    // An older leader may have logged these, and replicas must agree on the replies.
    db.script(
        r#"
        XTRIM s MAXLEN 1 ACKED -> ERR syntax error
        XADD s ACKED 5 f v -> ERR Invalid stream ID specified as stream command argument
        XREADGROUP GROUP g c CLAIM 0 STREAMS s > -> ERR syntax error
        XADD s 5 ACKED DELREF -> "5-0"
        "#,
    );
}

/// The general shapes rarely leave a group with pending entries and a known counter.
#[needs("redis-8.8")]
#[test]
fn busy_groups_match_redis() {
    let mut pair = Pair::start(CURRENT);
    let mut shapes = vec!["XADD a i f v"; 6];
    shapes.extend([
        "XADD a r MAXLEN 12 i f v",
        "XGROUP CREATE a g o ENTRIESREAD n",
        "XGROUP SETID a g o ENTRIESREAD n",
        "XGROUP DELCONSUMER a g c",
        "XSETID a i ENTRIESADDED n",
        "XREADGROUP GROUP g c COUNT 2 STREAMS a >",
        "XREADGROUP GROUP g c COUNT 3 STREAMS a >",
        "XREADGROUP GROUP g c COUNT 1 NOACK STREAMS a >",
        "XREADGROUP GROUP g c COUNT 2 STREAMS a o",
        "XREADGROUP GROUP g c CLAIM t STREAMS a >",
        "XCLAIM a g c t o o IDLE d",
        "XAUTOCLAIM a g c t o COUNT n",
        "XACK a g o o o",
        "XACKDEL a g r IDS 3 o o o",
        "XDELEX a r IDS 1 o",
        "XTRIM a MINID o r",
        "XINFO STREAM a FULL",
        "XINFO STREAM a FULL",
        "XINFO CONSUMERS a g",
        "XINFO GROUPS a",
    ]);
    let (mut last, mut round) = (3, 0);
    pair.check_random(&shapes, &KEYS, |shape, random| {
        // How far Redis trims with ACKED depends on its nodes, so the stream stays within one.
        round += 1;
        fill(if round % 200 == 0 { "DEL a" } else { shape }, random, &mut last)
    });
}
