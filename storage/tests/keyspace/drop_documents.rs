//! `FT.DROPINDEX DD` has the effects of a DEL of the documents, however it removes them.

use std::ops::ControlFlow;

use bytes::Bytes;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::feed::{Event, Feed, Filter, Position};
use raftkv_storage::keyspace::{ClusterSettings, DbIndex, Reply, http};
use raftkv_test_support::needs;

use crate::common::{batch, bytes_of, call, items, reloaded, transaction};
use crate::keyspace_support::{Db, Random, seed, show};
use crate::notifications::{notifying, take_events};

const FEED_BYTES: usize = 16 << 20;
/// Index names and key prefixes. A name tells how its documents compare with those of `dropped`.
const INDEXES: [(&str, &str); 5] =
    [("dropped", "doc:"), ("same", "doc:"), ("more", "d"), ("fewer", "doc:1"), ("apart", "data:")];
const SCHEMA: &str = "n NUMERIC t TAG s TEXT INDEXMISSING \
                      v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
const QUERIES: [&str; 4] =
    ["@t:{x1}", "run|tea|dog", "ismissing(@s)", "\"@v:[VECTOR_RANGE 4 $p]\""];

/// Returns random keys and indexes. The builds of search indexes and the ordered index may be
/// incomplete, and more keys may be due than the next entry removes.
fn random_keyspace(mut random: Random) -> Db {
    let mut db = notifying("KEA");
    if random.coin() {
        db.execute(ClusterSettings::config_batch(&[(CacheScope::PREFIXES, "doc:2 data:".into())]));
    }
    let (documents, others) = (random.pick(&[30, 150, 600]), random.pick(&[0, 0, 100, 3_000]));
    let mut lines = Vec::new();
    for at in 0..documents + others {
        let key = format!("{}:{at}", if at < documents { "doc" } else { "data" });
        lines.push(match random.below(if others > 0 { 10 } else { 8 }) {
            8 => format!("SET {key} string"),
            9 => format!("HSET {key} n invalid"),
            _ => format!("HSET {key} n {} t x{}", random.below(50), random.below(5)),
        });
        let words = ["running,", "runs,", "tea,", if at < documents { "lost," } else { "kept," }];
        let text = random.pick(&words).repeat(random.pick(&[1, 2, 20])) + "cats";
        lines.push(match random.below(3) {
            0 if at < documents => format!("HSET {key} s {text},dogs v {}", at % 10),
            1 => format!("HSET {key} s {text} v {}", at % 10),
            _ => format!("HSET {key} other 1"),
        });
        let ttl_ms = if random.coin() { 10 } else { 1_000 + random.below(20) };
        match random.below(4) {
            _ if at >= documents && random.coin() => lines.push(format!("PEXPIRE {key} 9")),
            0 => lines.push(format!("PEXPIRE {key} {ttl_ms}")),
            1 => lines.push(format!("HPEXPIRE {key} {ttl_ms} FIELDS 1 n")),
            _ => {}
        }
    }
    db.execute(batch(&lines.join("; ")));
    for (name, prefix) in INDEXES {
        let line = format!("FT.CREATE {name} PREFIX 1 {prefix} SCHEMA {SCHEMA}");
        assert_eq!(db.run(&line), "OK");
    }
    for _ in 0..random.pick(&[0, 2, 30]) {
        db.execute(Batch::building_index(10_000));
    }
    db.keyspace.build_ordered_index(DbIndex::ZERO, random.pick(&[50, 10_000]));
    db.pass(random.pick(&[0, 10]));
    db
}

/// Runs a transaction, and describes all its effects.
fn effects(db: &mut Db, commands: &str) -> Vec<String> {
    let mut feed = Feed::new(FEED_BYTES);
    db.keyspace.record_feed(FEED_BYTES);
    feed.publish(db.keyspace.feed(), db.index, drop);
    let filter = Filter { db: DbIndex::ZERO, key: Bytes::new(), is_prefix: true };
    let watcher = feed.add(filter, Position::end_of(db.index));
    db.keyspace.changes().set_enabled(true);
    take_events(db);
    let (view, digest) = (db.keyspace.view(), db.keyspace.view().digest());

    assert_eq!(db.execute(transaction(commands))[0], Reply::Ok);

    assert_eq!(view.digest(), digest, "an earlier view keeps its keys");
    feed.publish(db.keyspace.feed(), db.index, drop);
    let mut effects = Vec::from_iter(take_events(db).split(", ").map(str::to_owned));
    let mut note = |event: Event<'_>| {
        effects.push(format!("{event:?}"));
        ControlFlow::Continue(())
    };
    while !feed.read(watcher, &mut note).unwrap().is_idle {}
    effects.push(format!("{:?}", (db.keyspace.changes().count(), db.keyspace.changes().take())));
    // Later entries find stale deadlines and postings.
    for _ in 0..3 {
        reloaded(&db.keyspace);
        let (keyspace, digest) = (&db.keyspace, db.keyspace.view().digest());
        let memory = (keyspace.used_memory(), keyspace.cache_bytes(), keyspace.search_indexes());
        effects.push(format!("{:?}", (digest, memory, keyspace.next_deadline())));
        for (name, _) in &INDEXES[1..] {
            for query in QUERIES {
                let options = "NOCONTENT WITHSCORES LIMIT 0 9999 DIALECT 2 PARAMS 2 p 5";
                let reply = call(db, &format!("FT.SEARCH {name} {query} {options}"));
                assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
                effects.push(show(reply.in_protocol(false)));
            }
            effects.push(db.run(&format!("FT.INFO {name}")));
        }
        while !db.keyspace.build_ordered_index(DbIndex::ZERO, 10_000) {}
        effects.push(format!("{:?}", db.execute(http::list(b"do", None, 1_000, &[]))));
        db.run("HSET doc:2 n 1 t x1 s dogs,runs");
        db.pass(1_010);
    }
    effects
}

#[needs("slow-tests")]
#[test]
fn dropping_an_index_with_its_documents_equals_deleting_them() {
    let (mut random, mut emptied, mut thinned) = (Random(seed()), 0, 0);
    for _ in 0..24 {
        let seed = random.below(usize::MAX) as u64;
        let [mut dropping, mut deleting] = [seed; 2].map(Random).map(random_keyspace);
        let found = call(&mut deleting, "FT.SEARCH dropped * NOCONTENT LIMIT 0 9999");
        let found = items(found.in_protocol(false).clone());
        let keys = found.into_iter().skip(1).map(|key| String::from_utf8(bytes_of(key)).unwrap());
        let mut keys = Vec::from_iter(keys);
        keys.sort();
        let is_all = deleting.run("DBSIZE") == keys.len().to_string();
        emptied += usize::from(keys.len() > 100 && is_all);
        thinned += usize::from(keys.len() > 100 && !is_all);
        let expected = format!("FT.DROPINDEX dropped; DEL {}", keys.join(" "));
        let expected = effects(&mut deleting, &expected);
        let actual = effects(&mut dropping, "FT.DROPINDEX dropped DD");
        actual.iter().zip(&expected).for_each(|(actual, expected)| assert_eq!(actual, expected));
        assert_eq!(actual.len(), expected.len());
    }
    assert!(emptied > 0 && thinned > 0, "{emptied} databases emptied, {thinned} not");
}
