//! Serving blocked clients at apply: order, timing, and agreement between leader and followers.

use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{Keyspace, Reply, watch};
use raftkv_test_support::needs;

use crate::common::{batch, parse, shown, transaction};
use crate::keyspace_support::{Db, Random, push, seed};

/// Returns a batch of `commands` that serves the blocked `calls`.
fn serving(calls: &str, commands: &str, is_atomic: bool) -> Batch {
    let mut batch = if is_atomic { transaction(commands) } else { batch(commands) };
    batch.serve(&calls.split("; ").map(|call| parse(call).into()).collect::<Vec<_>>());
    batch
}

/// Each case has a set-up, the blocked calls, the commands, and the replies, with those of the
/// calls last.
const SERVED: &[[&str; 4]] = &[
    ["", "BLPOP k 0; BLPOP k 0", "DEL k; RPUSH k x; LLEN k", r#"0 1 0 ["k" "x"] null array"#],
    ["", "BLPOP k 0; BRPOP k 0", "RPUSH k a b c; LLEN k", r#"3 1 ["k" "a"] ["k" "c"]"#],
    // The commands add nothing, or a value of another type.
    ["", "BLPOP k 0", "RPUSHX k x; SET k v; DEL k; ZADD k 1 a", "0 OK 1 1 null array"],
    ["", "BLPOP k 0; BZPOPMIN k 0", "ZADD k 1 a", r#"1 null array ["k" "a" 1]"#],
    // A served client leaves the remaining elements to the next one.
    [
        "",
        "BLPOP a b 0; BLPOP b 0",
        "RPUSH a x; RPUSH b y; RPUSH b z; LLEN b",
        r#"1 1 1 1 ["a" "x"] ["b" "y"]"#,
    ],
    // A moved element is served at its destination.
    ["", "BLPOP b 0; BLMOVE a b LEFT LEFT 0", "RPUSH a x; LLEN b", r#"1 0 ["b" "x"] "x""#],
    [
        "SET v v",
        "BLMOVE a v LEFT LEFT 0; BLPOP a 0",
        "RPUSH a x",
        "1 WRONGTYPE Operation against a key holding the wrong kind of value [\"a\" \"x\"]",
    ],
    // Data that existed before is served at the end of the entry.
    ["RPUSH k a b", "BLPOP k 0; BLMPOP 0 1 k LEFT COUNT 9", "", r#"["k" "a"] ["k" ["b"]]"#],
    ["RPUSH k a", "BLPOP other 0; BLPOP k 0", "LPOP k; RPUSH k b", r#""a" 1 null array ["k" "b"]"#],
    // A blocked group reader gets an error when its group is removed.
    [
        "XGROUP CREATE s g $ MKSTREAM",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "DEL s; XADD s 1-1 f v",
        r#"1 "1-1" UNBLOCKED the stream key no longer exists"#,
    ],
    [
        "XGROUP CREATE s g $ MKSTREAM",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "XGROUP DESTROY s g",
        "1 NOGROUP the consumer group this client was blocked on no longer exists",
    ],
];

#[test]
fn oldest_blocked_client_is_served_after_the_command_that_adds_data() {
    for [before, calls, commands, expected] in SERVED {
        let mut db = Db::new();
        if !before.is_empty() {
            db.run(before);
        }
        let replies = db.execute(serving(calls, commands, false));
        assert_eq!(shown(&replies), *expected, "{commands}");
    }
}

/// A transaction serves blocked clients only at its end, by key in the order of change.
#[test]
fn a_transaction_serves_at_its_end() {
    let mut db = Db::new();
    let replies =
        db.execute(serving("BLPOP a b 0; BLPOP b 0", "RPUSH b x; RPUSH a y; LLEN b", true));
    assert_eq!(shown(&replies), r#"1 1 1 ["b" "x"] null array"#);
    assert_eq!(db.run("LLEN a"), "1");
    let mut batch = Batch::new();
    batch.set_atomic();
    watch::guard(&mut batch, &[b"a", b"another"]);
    push(&mut batch, &[b"RPUSH", b"a", b"z"]);
    batch.serve(&[parse("BLPOP a 0")].map(Into::into));
    assert_eq!(shown(&db.execute(batch)), "null null array");
    assert_eq!(db.run("LLEN a"), "1");
}

/// Entries of older versions, which put attempts between the commands, replay unchanged.
#[test]
fn blocking_call_without_a_serve_marker_is_one_attempt() {
    let replies = Db::new().execute(batch("DEL k; BLPOP k 0; RPUSH k x; BLPOP k 0"));
    assert_eq!(shown(&replies), r#"0 null array 1 ["k" "x"]"#);
}

/// For any calls and commands, with or without replies: replicas agree, each gets a reply, and no
/// client stays blocked on available data.
#[needs("slow-tests")]
#[test]
fn replicas_serve_blocked_clients_identically() {
    const CALLS: [&str; 7] = [
        "BLPOP K 0",
        "BRPOP K K 0",
        "BLMPOP 0 2 K K LEFT COUNT 2",
        "BLMOVE K K LEFT RIGHT 0",
        "BZPOPMIN K K 0",
        "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS K >",
        "XREADGROUP GROUP h c BLOCK 0 STREAMS K K > >",
    ];
    const COMMANDS: [&str; 14] = [
        "RPUSH K x y",
        "LPUSHX K z",
        "ZADD K 1 a 2 b",
        "XADD K * f v",
        "XGROUP CREATE K g $ MKSTREAM",
        "XGROUP CREATE K h 0 MKSTREAM",
        "XGROUP DESTROY K g",
        "LMOVE K K LEFT LEFT",
        "RENAME K K",
        "DEL K",
        "LLEN K",
        "SET K v",
        "LPOP K",
        "EXPIRE K 1",
    ];
    let mut random = Random(seed());
    let (mut db, mut other, mut served) = (Db::new(), Keyspace::default(), 0);
    for _ in 0..20_000 {
        let mut lines = |from: &[&str], count: usize| {
            let line = |_| {
                let words = random.pick(from).split(' ').map(|word| match word {
                    "K" => random.pick(&["a", "b", "c"]).to_owned(),
                    word => word.to_owned(),
                });
                words.collect::<Vec<_>>().join(" ")
            };
            (0..count).map(line).collect::<Vec<_>>()
        };
        let calls = lines(&CALLS, 4);
        let commands = lines(&COMMANDS, 5);
        db.now += 300;
        db.index += 1;
        let made = serving(&calls.join("; "), &commands.join("; "), random.below(3) == 0);
        let (reads, payload) = made.into_parts(EntryHeader::new(db.now, 7));
        let payload = payload.expect("an entry");
        let reads = db.keyspace.read(&reads, db.now).len();
        let replies = db.keyspace.apply(db.index, &payload);
        other.apply_without_replies(db.index, &payload);
        let what = format!("{calls:?} {commands:?} {replies:?}");
        assert_eq!(db.keyspace.view().digest(), other.view().digest(), "{what}");
        assert_eq!(reads + replies.len(), calls.len() + commands.len(), "{what}");
        for (call, reply) in calls.iter().zip(&replies[replies.len() - calls.len()..]) {
            served += usize::from(*reply != Reply::NullArray);
            let is_left = |queue| db.keyspace.available(&queue) != Ok(0);
            let queues = BlockedCall::from(parse(call)).queues();
            assert!(*reply != Reply::NullArray || !queues.into_iter().any(is_left), "{what}");
        }
    }
    assert!(served > 1000, "{served}");
}
