//! The declared cache: its settings, its accounting, and evictions at apply.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::{CacheScope, Evictor};
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel, Reply, watch};

use crate::common::{at_level, batch, batch_of, bytes_of, items, reloaded, transaction};
use crate::keyspace_support::{Db, Random, push, seed};

const MIB: u64 = 1 << 20;

fn declare(db: &mut Db, prefixes: &str, databases: &str) {
    let values =
        [(CacheScope::PREFIXES, prefixes.into()), (CacheScope::DATABASES, databases.into())];
    assert_eq!(db.execute(ClusterSettings::config_batch(&values)), [Reply::Ok]);
}

fn set_limit(db: &mut Db, bytes: u64) {
    db.execute(AdminEntry::SetMaxmemory(Some(bytes)).batch());
}

pub(crate) fn with_cache() -> Db {
    let mut db = at_level(FeatureLevel::V7);
    declare(&mut db, "c: c:longer page", "1");
    db
}

fn plan(db: &Db) -> Option<Batch> {
    Evictor::default().plan(&db.keyspace, db.index + 1, 0, None, 1000)
}

/// Returns the entry that evicts the whole cache.
pub(crate) fn plan_all(db: &mut Db) -> Batch {
    set_limit(db, 1);
    let entry = plan(db).unwrap();
    set_limit(db, 0);
    entry
}

fn large_writes(prefix: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|key| format!("SETRANGE {prefix}{key} 1000000 x"))).join("; ")
}

#[test]
fn settings_are_normalised_or_refused() {
    let parse = |name, value: &[u8]| CacheScope::default().with(name, value).map(|it| it.get(name));
    assert_eq!(parse(CacheScope::PREFIXES, b"  b:  a* :1:").ok(), None);
    assert_eq!(parse(CacheScope::PREFIXES, b"  b:  :1: ").unwrap(), "b: :1:");
    assert_eq!(parse(CacheScope::DATABASES, b"15, 2 2").unwrap(), "2 15");
    assert_eq!(CacheScope::default().with(CacheScope::PREFIXES, b" "), Ok(CacheScope::default()));
    for value in
        [&b"*"[..], b"a:,b:", b"a, b", b"default", b"'a b'", b"a\nb", b"\xff", &[b'a'; 70_000]]
    {
        assert!(parse(CacheScope::PREFIXES, value).is_err());
    }
    for value in ["16", "-1", "1 x", "1-3", "256"] {
        assert!(parse(CacheScope::DATABASES, value.as_bytes()).is_err(), "{value}");
    }
}

#[test]
fn only_declared_keys_are_evicted() {
    let mut db = with_cache();
    let keys = "MSET c 1 c: 1 c:z 1 C:a 1 d 1 pages 1 raftkv-import:0 1";
    db.execute(batch(&format!("{keys}; SELECT 1; {keys}; SELECT 9; {keys}")));
    let entry = plan_all(&mut db);
    db.execute(entry);
    let sizes = db.execute(batch("EXISTS c C:a d; DBSIZE; SELECT 1; DBSIZE; SELECT 9; DBSIZE"));
    assert_eq!(sizes, [3, 4, 1, 4].map(Reply::Integer));
    assert_eq!(db.keyspace.take_evicted(), 12);
}

#[test]
fn eviction_in_flight_spares_keys_that_were_rewritten_or_have_left_the_cache() {
    let mut db = with_cache();
    db.execute(batch("MSET c:old 1 c:new 1 c:renamed 1 page 1; SELECT 1; SET swapped 1"));
    let entry = plan_all(&mut db);
    db.execute(batch("SET c:new 2; RENAME c:renamed lock; SWAPDB 1 2"));
    declare(&mut db, "c:", "1");
    db.execute(entry);
    let found = db.execute(batch("EXISTS c:old; EXISTS c:new lock page; SELECT 2; DBSIZE"));
    assert_eq!(found, [0, 3, 1].map(Reply::Integer));
}

#[test]
fn eviction_aborts_a_watching_transaction_and_updates_search() {
    let mut db = with_cache();
    db.execute(batch("FT.CREATE i SCHEMA t TAG; HSET c:a t x; HSET b t x"));
    let seen = bytes_of(items(db.execute(watch::versions(&[b"c:a"])).remove(0)).remove(0));
    let exec = |db: &mut Db| {
        let mut exec = Batch::new();
        exec.set_atomic();
        watch::guard(&mut exec, &[b"c:a", &seen]);
        push(&mut exec, &[b"INCR", b"runs"]);
        db.execute(exec).len()
    };
    assert_eq!(exec(&mut db), 2);
    let entry = plan_all(&mut db);
    db.execute(entry);
    assert_eq!(exec(&mut db), 1);
    let found = db.execute(batch("FT.SEARCH i @t:{x} NOCONTENT"));
    assert_eq!(
        *found[0].in_protocol(false),
        Reply::Array(vec![Reply::Integer(1), Reply::bulk("b")])
    );
}

#[test]
fn data_stays_bounded_without_the_leader_and_oom_begins_with_an_empty_cache() {
    let mut db = with_cache();
    set_limit(&mut db, 40 * MIB);
    for writes in [batch(&large_writes("c:", 150)), transaction(&large_writes("page", 30))] {
        assert!(db.execute(writes).iter().all(|reply| *reply == Reply::Integer(1_000_001)));
        assert!((40 * MIB..=48 * MIB).contains(&db.keyspace.used_memory()));
    }
    let replies = db.execute(batch(&large_writes("kept", 60)));
    let accepted = replies.iter().position(|reply| *reply == OUT_OF_MEMORY).unwrap();
    assert_eq!(db.execute(batch("DBSIZE")), [Reply::Integer(accepted as i64)]);
    assert!((40 * MIB..=50 * MIB).contains(&db.keyspace.used_memory()));
}

#[test]
fn from_level_8_apply_evicts_only_once_a_burst_has_displaced_the_whole_cache() {
    let mut db = with_cache();
    db.execute(AdminEntry::Upgrade(FeatureLevel::V8).batch());
    set_limit(&mut db, 20 * MIB);
    db.execute(batch(&large_writes("c:", 35)));
    assert_eq!(db.keyspace.take_evicted(), 0);
    db.execute(batch(&large_writes("page", 60)));
    assert!((38 * MIB..=40 * MIB).contains(&db.keyspace.used_memory()));
    let replies = db.execute(batch(&large_writes("kept", 60)));
    assert_eq!((replies.last(), db.keyspace.cache_keys()), (Some(&OUT_OF_MEMORY), 0));
    assert!(db.keyspace.used_memory() < 42 * MIB);
}

#[test]
fn moving_a_key_into_the_cache_does_not_lift_the_limit() {
    let mut db = with_cache();
    (0..40).for_each(|key| _ = db.run(&format!("SET {key} 1")));
    set_limit(&mut db, MIB);
    for key in 0..40 {
        db.execute(batch(&format!("MOVE {key} 1; SETRANGE kept{key} 1000000 x")));
    }
    assert!(db.keyspace.used_memory() < 20 * MIB);
}

#[test]
fn short_entry_that_would_evict_many_keys_leaves_the_event_loop() {
    let mut db = with_cache();
    db.execute(batch(&Vec::from_iter((0..5000).map(|key| format!("SET c:{key} 1"))).join("; ")));
    db.run("SETRANGE large 1000000 x");
    let used = db.keyspace.used_memory();
    for (limit, is_light) in [(4 * used, true), (used, false)] {
        set_limit(&mut db, limit);
        for line in ["COPY large copy", "SETRANGE new 1000000 x"] {
            let payload = batch(line).into_parts(EntryHeader::new(0, 0)).1.unwrap();
            let cost = db.keyspace.estimate_entry_cost(None, &payload, 16 << 10);
            assert_eq!(cost.elements().is_some(), is_light, "{line}");
        }
    }
}

#[test]
fn reordered_flags_are_no_change() {
    let flags = |value| ClusterSettings::default().with(CacheScope::PREFIXES, value).unwrap();
    let mut db = with_cache();
    db.execute(flags(b"c: d:").flags_batch());
    declare(&mut db, "c:", "");
    db.execute(flags(b"d: c:").flags_batch());
    assert_eq!(db.keyspace.cluster().settings().get(CacheScope::PREFIXES), "c:");
}

#[test]
fn logged_write_without_an_effect_counts_as_a_read() {
    let mut db = with_cache();
    db.execute(batch("SET c:a 1; SET c:b 1"));
    assert_eq!(db.keyspace.take_cache_reads(), None);
    db.execute(batch("SET c:a 2 NX; SET other 1"));
    assert_eq!(db.keyspace.take_cache_reads().map(|ids| ids.len()), Some(1));
}

#[test]
fn large_overwrite_evicts_nothing_in_advance() {
    let (mut db, write) = (with_cache(), batch(&format!("SET c: {}", "v".repeat(1 << 20))));
    set_limit(&mut db, 2 * MIB);
    db.execute(write.clone());
    assert!(Evictor::default().plan(&db.keyspace, db.index + 1, 0, Some(&write), 10).is_none());
}

/// The follower is rebuilt from a snapshot, so it has a new index and another order of use.
#[test]
fn replicas_agree_on_the_cache_under_random_commands() {
    let (mut random, mut evicted) = (Random(seed()), 0);
    for mut generator in crate::generators::all() {
        let mut db = with_cache();
        for _ in 0..20 {
            declare(&mut db, ["", "k a s"][random.below(2)], ["", "0", "1"][random.below(3)]);
            let limit = [0, 1, db.keyspace.used_memory() + 100][random.below(3)];
            set_limit(&mut db, limit);
            let mut follower = reloaded(&db.keyspace);
            for _ in 0..20 {
                db.now += [0, 1, 2_000][random.below(3)];
                let commands = Vec::from_iter((0..3).map(|_| generator.draw(&mut random)));
                let entry = match random.below(12) {
                    0 => plan(&db).unwrap_or_else(|| batch_of(&generator.setup)),
                    1 => {
                        batch(["SWAPDB 0 1", "SWAPDB 0 1", "FLUSHDB", "FLUSHALL"][random.below(4)])
                    }
                    _ => batch_of(&commands),
                };
                let header = EntryHeader::new(db.now, db.index + db.now);
                let Some(payload) = entry.clone().into_parts(header).1 else { continue };
                db.execute(entry);
                db.keyspace.take_cache_reads();
                follower.apply_without_replies(db.index, &payload);
            }
            let [leader, follower, loaded] = [&db.keyspace, &follower, &reloaded(&db.keyspace)]
                .map(|it| {
                    (it.view().digest(), it.used_memory(), it.cache_bytes(), it.cache_keys())
                });
            assert_eq!([leader; 2], [follower, loaded], "{generator:?}");
        }
        evicted += db.keyspace.take_evicted();
    }
    assert!(evicted > 100, "{evicted}");
}
