//! Stream commands: exact replies, and comparison with redis-server.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};
use raftkv_test_support::test_each;

use crate::common::{at_level, restart, script};
use crate::generators::streams::{KEYS, SHAPES, fill};
use crate::keyspace_support::redis::Pair;
use crate::keyspace_support::{Db, Random, seed};

#[test]
fn entries_come_in_the_order_of_their_ids() {
    script(
        r#"
        XADD s 5 a 1 -> "5-0"
        XADD s 5-* b 2 c 3 -> "5-1"
        XADD s * d 4 -> "1000000-0"
        XADD s * e "" -> "1000000-1"
        +7
        XADD s * f 5 -> "1000007-0"
        XADD s 0-0 a 1 -> ERR The ID specified in XADD must be greater than 0-0
        XADD s 2000000 a -> ERR wrong number of arguments for 'xadd' command
        XADD n NOMKSTREAM * a 1 -> null
        XLEN s -> 5
        XLEN n -> 0
        XRANGE s - 5 -> [["5-0" ["a" "1"]] ["5-1" ["b" "2" "c" "3"]]]
        XRANGE s (5-1 + COUNT 1 -> [["1000000-0" ["d" "4"]]]
        XREVRANGE s + (5-0 COUNT 2 -> [["1000007-0" ["f" "5"]] ["1000000-1" ["e" ""]]]
        XRANGE s - + COUNT 0 -> null array
        XRANGE n - + COUNT 0 -> []
        XRANGE s 9 2 -> []
        XDEL s 5-1 5-1 77 -> 1
        XDEL s 1 x -> ERR Invalid stream ID specified as stream command argument
        XTRIM s MAXLEN 2 -> 2
        XTRIM s MINID 1000007 -> 1
        XADD s MAXLEN 1 3000000 z 6 -> "3000000-0"
        XLEN s -> 1
        XDEL s 3000000 -> 1
        TYPE s -> stream
        OBJECT ENCODING s -> "stream"
        XLEN s -> 0
        XSETID s 18446744073709551615-18446744073709551615 -> OK
        XADD s * a 1 -> ERR The stream has exhausted the last possible ID, unable to add more items
        DEL s -> 1
        EXISTS s -> 0
        SET s v -> OK
        XADD s * a 1 -> WRONGTYPE Operation against a key holding the wrong kind of value
        XLEN s -> WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn groups_share_new_entries_and_track_pending_ones() {
    script(
        r#"
        XGROUP CREATE s g $ MKSTREAM -> OK
        XGROUP CREATE s g $ -> BUSYGROUP Consumer Group name already exists
        XADD s 1 a 1 -> "1-0"
        XADD s 2 b 2 -> "2-0"
        XADD s 3 c 3 -> "3-0"
        XREADGROUP GROUP g alice COUNT 2 STREAMS s > -> {"s": [["1-0" ["a" "1"]] ["2-0" ["b" "2"]]]}
        XREADGROUP GROUP g bob STREAMS s > -> {"s": [["3-0" ["c" "3"]]]}
        XREADGROUP GROUP g carol STREAMS s > -> null array
        XPENDING s g -> [3 "1-0" "3-0" [["alice" "2"] ["bob" "1"]]]
        +100
        XREADGROUP GROUP g alice STREAMS s 1 -> {"s": [["2-0" ["b" "2"]]]}
        XPENDING s g - + 10 -> [["1-0" "alice" 100 1] ["2-0" "alice" 0 2] ["3-0" "bob" 100 1]]
        XPENDING s g IDLE 50 - + 10 alice -> [["1-0" "alice" 100 1]]
        XPENDING s g IDLE 101 - + 10 -> []
        XPENDING s g - + 10 nobody -> []
        XACK s g 2 2 9 -> 1
        XACK s n 1 -> 0
        XCLAIM s g bob 101 1 -> []
        XCLAIM s g bob 100 1 -> [["1-0" ["a" "1"]]]
        XCLAIM s g alice 0 2 FORCE JUSTID IDLE 30 RETRYCOUNT 7 -> ["2-0"]
        XPENDING s g (1 2-0 10 -> [["2-0" "alice" 30 7]]
        XDEL s 3 -> 1
        XREADGROUP GROUP g bob STREAMS s 0 -> {"s": [["1-0" ["a" "1"]] ["3-0" null array]]}
        XAUTOCLAIM s g dave 0 - COUNT 1 -> ["2-0" [["1-0" ["a" "1"]]] []]
        XAUTOCLAIM s g dave 0 2 JUSTID -> ["0-0" ["2-0"] ["3-0"]]
        XINFO CONSUMERS s g -> [{"name": "alice", "pending": 0, "idle": 0} {"name": "bob", "pending": 0, "idle": 0} {"name": "dave", "pending": 2, "idle": 0}]
        XGROUP CREATECONSUMER s g erin -> 1
        XGROUP CREATECONSUMER s g erin -> 0
        XGROUP DELCONSUMER s g dave -> 2
        XGROUP DELCONSUMER s g dave -> 0
        XPENDING s g -> [0 null null null array]
        XREADGROUP GROUP g alice NOACK STREAMS s 0 -> {"s": []}
        XGROUP SETID s g 0 -> OK
        XREADGROUP GROUP g alice NOACK COUNT 1 STREAMS s > -> {"s": [["1-0" ["a" "1"]]]}
        XPENDING s g -> [0 null null null array]
        XGROUP DESTROY s g -> 1
        XGROUP DESTROY s g -> 0
        XINFO GROUPS s -> []
        "#,
    );
}

#[test]
fn group_lag_is_reported_when_known() {
    script(
        r#"
        XADD s 1 a 1 -> "1-0"
        XADD s 2 a 1 -> "2-0"
        XADD s 3 a 1 -> "3-0"
        XGROUP CREATE s g 0 -> OK
        XINFO GROUPS s -> [{"name": "g", "consumers": 0, "pending": 0, "last-delivered-id": "0-0", "entries-read": null, "lag": 3}]
        XREADGROUP GROUP g c COUNT 1 STREAMS s > -> {"s": [["1-0" ["a" "1"]]]}
        XINFO GROUPS s -> [{"name": "g", "consumers": 1, "pending": 1, "last-delivered-id": "1-0", "entries-read": 1, "lag": 2}]
        XDEL s 2 -> 1
        XINFO GROUPS s -> [{"name": "g", "consumers": 1, "pending": 1, "last-delivered-id": "1-0", "entries-read": 1, "lag": null}]
        XINFO STREAM s -> {"length": 2, "radix-tree-keys": 1, "radix-tree-nodes": 2, "last-generated-id": "3-0", "max-deleted-entry-id": "2-0", "entries-added": 3, "recorded-first-entry-id": "1-0", "groups": 1, "first-entry": ["1-0" ["a" "1"]], "last-entry": ["3-0" ["a" "1"]]}
        XINFO STREAM s FULL COUNT 1 -> {"length": 2, "radix-tree-keys": 1, "radix-tree-nodes": 2, "last-generated-id": "3-0", "max-deleted-entry-id": "2-0", "entries-added": 3, "recorded-first-entry-id": "1-0", "entries": [["1-0" ["a" "1"]]], "groups": [{"name": "g", "last-delivered-id": "1-0", "entries-read": 1, "lag": null, "pel-count": 1, "pending": [["1-0" "c" 1000000 1]], "consumers": [{"name": "c", "seen-time": 1000000, "pel-count": 1, "pending": [["1-0" 1000000 1]]}]}]}
        XINFO STREAM n -> ERR no such key
        "#,
    );
}

#[test]
fn blocking_read_makes_one_attempt() {
    script(
        r#"
        XREAD BLOCK 0 STREAMS s $ -> null array
        XADD s 1 a 1 -> "1-0"
        XREAD BLOCK 0 STREAMS s $ -> null array
        XREAD COUNT 1 STREAMS s n 0 0 -> {"s": [["1-0" ["a" "1"]]]}
        XREAD BLOCK -1 STREAMS s 0 -> ERR timeout is negative
        XREAD BLOCK x STREAMS s 0 -> ERR timeout is not an integer or out of range
        XREAD STREAMS s -> ERR wrong number of arguments for 'xread' command
        "#,
    );
}

#[test]
fn invalid_calls_are_refused() {
    let mut db = Db::new();
    db.script(
        r#"
        XADD s 5-1 a 1 -> "5-1"
        XADD full 5-18446744073709551615 a 1 -> "5-18446744073709551615"
        XADD last 18446744073709551615-18446744073709551615 a 1 -> "18446744073709551615-18446744073709551615"
        SET string v -> OK
        "#,
    );
    let small = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    let last = "ERR The stream has exhausted the last possible ID, unable to add more items";
    let wrong_type = "WRONGTYPE Operation against a key holding the wrong kind of value";
    let no_key = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
                  want to use the MKSTREAM option to create an empty stream automatically.";
    let no_group = "NOGROUP No such key 's' or consumer group 'g'";
    let unbalanced = "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                      specified.";
    for (line, error) in [
        ("XADD s 5-1 a 1", small),
        ("XADD s 4-* a 1", small),
        ("XADD full 5-* a 1", "ERR Elements are too large to be stored"),
        ("XADD last * a 1", last),
        ("XADD string * a 1", wrong_type),
        ("XLEN string", wrong_type),
        ("XREAD STREAMS s string 0 0", wrong_type),
        ("XGROUP CREATE n g $", no_key),
        ("XGROUP DESTROY n g", no_key),
        ("XGROUP SETID s g 0", "NOGROUP No such consumer group 'g' for key name 's'"),
        ("XPENDING s g", no_group),
        ("XCLAIM s g c 0 1", no_group),
        (
            "XREADGROUP GROUP g c STREAMS s >",
            &format!("{no_group} in XREADGROUP with GROUP option"),
        ),
        ("XREAD STREAMS s n 0", unbalanced),
    ] {
        assert_eq!(db.run(line), *error, "{line}");
    }
}

/// As in Redis, it removes whole nodes of a hundred entries, up to a limit.
#[test]
fn approximate_trimming_removes_whole_nodes() {
    let mut db = Db::new();
    for number in 1..=1234 {
        db.run(&format!("XADD s {number} a 1"));
    }
    db.script(
        r#"
        XTRIM s MAXLEN ~ 1135 -> 0
        XTRIM s MAXLEN ~ 1134 -> 100
        XTRIM s MINID ~ 350 -> 200
        XTRIM s MAXLEN ~ 0 LIMIT 250 -> 200
        XADD s MAXLEN ~ 700 9999 a 1 -> "9999-0"
        XLEN s -> 735
        XTRIM s MAXLEN = 650 -> 85
        XTRIM s MAXLEN ~ 0 -> 650
        "#,
    );
}

/// WATCH sees added and removed entries, but not reads by consumers.
#[test]
fn group_changes_do_not_modify_the_key() {
    let mut db = Db::new();
    db.keyspace.changes().set_enabled(true);
    for (line, is_change) in [
        ("XADD s 1 a 1", true),
        ("XADD s 1 a 1", false),
        ("XGROUP CREATE s g 0", false),
        ("XREADGROUP GROUP g c STREAMS s >", false),
        ("XREADGROUP GROUP g d STREAMS s >", false),
        ("XCLAIM s g d 0 1", false),
        ("XACK s g 1", false),
        ("XDEL s 2", false),
        ("XDEL s 1", true),
        ("XTRIM s MAXLEN 0", false),
        ("XGROUP CREATE n g 0 MKSTREAM", true),
        // Clients that are blocked on the group must be woken.
        ("XGROUP DESTROY s g", true),
    ] {
        db.run(line);
        assert_eq!(!db.keyspace.changes().take().is_empty(), is_change, "{line}");
    }
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_match_redis(server: &str) {
    let mut pair = Pair::start(server);
    let mut last = 3;
    pair.check_random(SHAPES, &KEYS, |shape, random| fill(shape, random, &mut last));
}

/// With small entries and no deletions, Redis' nodes also hold a hundred entries.
#[test_each("redis-7.0", "redis-8.8")]
fn approximate_trimming_matches_redis(server: &str) {
    let mut pair = Pair::start(server);
    let shapes = [
        "XADD k i a 1",
        "XADD k i a 1",
        "XADD k i a 1",
        "XADD k i a 1",
        "XADD k i a 1",
        "XADD k MAXLEN ~ m i a 1",
        "XADD k MAXLEN ~ m LIMIT m i a 1",
        "XTRIM k MAXLEN ~ m",
        "XTRIM k MINID ~ j",
        "XTRIM k MINID ~ j LIMIT m",
        "XTRIM k MAXLEN ~ m LIMIT 0",
        "XLEN k",
        "XINFO STREAM k",
    ];
    let mut last = 3;
    pair.check_random(&shapes, &KEYS, |shape, random| {
        let mut word = |word: &str, random: &mut Random| match word {
            "j" => (last - last.min(random.below(900) as u64)).to_string(),
            "m" => (100 + random.below(500)).to_string(),
            "i" => {
                last += 1;
                last.to_string()
            }
            "k" => random.pick(&KEYS).to_owned(),
            other => other.to_owned(),
        };
        shape.split(' ').map(|text| word(text, random).into_bytes()).collect()
    });
}

#[test]
fn approximate_trimming_keeps_few_large_entries_from_level_9() {
    for (level, length) in [(FeatureLevel::V8, "50"), (FeatureLevel::V9, "10")] {
        let mut db = at_level(level);
        for _ in 0..50 {
            db.run(&format!("XADD s MAXLEN ~ 10 * f {}", "x".repeat(8000)));
        }
        assert_eq!(db.run("XLEN s"), length);
    }
}

/// The cost estimate asks for these commands' work on a stream of the largest possible length.
#[test]
fn cost_of_an_approximate_trim_with_references_does_not_overflow() {
    for line in ["XADD s MAXLEN ~ 50 ACKED * n 2", "XADD s MAXLEN ~ 2 LIMIT 1 DELREF * n 2"] {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut batch = Batch::new();
        batch.push(lookup(words[0]).unwrap(), &words[1..]);
        let payload = batch.into_parts(EntryHeader::new(1, 0)).1.unwrap();
        assert!(Keyspace::default().estimate_entry_cost(None, &payload, 1000).elements().is_some());
    }
}

/// Returns an XADD or an approximate trim. IDs, names and values cover the listpack encodings.
fn add_or_trim(last_ms: &mut usize, random: &mut Random) -> String {
    let (length, limit) = (random.below(150), random.below(120));
    let trim = match random.below(40) {
        0 => return format!("XTRIM s MAXLEN ~ {length} LIMIT {limit}"),
        1 => return format!("XTRIM s MINID ~ {}", last_ms.saturating_sub(length * 10_000)),
        2..20 => "MAXLEN ~ 100 ",
        _ => "",
    };
    *last_ms += random.pick(&[0, 0, 1, 200, 40_000]);
    let mut line = format!("XADD s {trim}{last_ms}-*");
    for _ in 0..random.pick(&[1, 2, 2, 2, 3]) {
        let value = match random.below(200) {
            0 => "x".repeat(1 + random.below(6000)),
            1..40 => "x".repeat(1 + random.below(140)),
            _ => (random.next().cast_signed() >> random.below(64)).to_string(),
        };
        line += &format!(" {} {value}", random.pick(&["event", "event", "event", "7"]));
    }
    line
}

#[test_each("redis-8.8")]
fn approximate_trimming_by_size_matches_redis(server: &str) {
    let (mut pair, mut random, mut last_ms) = (Pair::start(server), Random(seed()), 1);
    for _ in 0..10_000 {
        pair.check_line(&add_or_trim(&mut last_ms, &mut random));
        pair.check_line("XLEN s");
    }
}

#[test]
fn approximate_trimming_is_the_same_after_a_snapshot() {
    let (mut running, mut restarted) = (Db::upgraded(), Db::upgraded());
    let (mut random, mut last_ms) = (Random(seed()), 1);
    for _ in 0..3000 {
        let line = match random.below(100) {
            0 => "XTRIM s MAXLEN 110".to_owned(),
            1 => "XTRIM s MAXLEN ~ 90 LIMIT 40 ACKED".to_owned(),
            2..5 => {
                let first = running.run("XRANGE s - + COUNT 1");
                format!("XDEL s {}", first.split('"').nth(1).unwrap_or("1"))
            }
            _ => add_or_trim(&mut last_ms, &mut random),
        };
        restart(&mut restarted);
        assert_eq!(running.run(&line), restarted.run(&line));
        assert_eq!(running.run("XLEN s"), restarted.run("XLEN s"), "{line}");
    }
}
