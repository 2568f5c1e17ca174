//! The replicated settings: their flags, eviction under `volatile-lru`, and the nodes' limits.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::{CacheScope, Evictor};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::{ClusterLimits, ClusterSettings, FeatureLevel, Reply};

use crate::cache::plan_all;
use crate::common::{at_level, batch, batch_of, reloaded, restart};
use crate::keyspace_support::{Db, Random, seed};

const POLICY: &str = ClusterSettings::POLICY;
const LANGUAGE: &str = ClusterSettings::LANGUAGE;

fn set(db: &mut Db, name: &str, value: &str) {
    assert_eq!(db.execute(ClusterSettings::config_batch(&[(name, value.into())])), [Reply::Ok]);
}

fn with_volatile_cache() -> Db {
    let mut db = at_level(FeatureLevel::V8);
    set(&mut db, CacheScope::PREFIXES, "c:");
    set(&mut db, POLICY, "volatile-lru");
    db
}

#[test]
fn volatile_lru_evicts_only_declared_keys_that_have_a_ttl_when_the_entry_is_applied() {
    let mut db = with_volatile_cache();
    db.execute(batch(
        "SET c:item 1 EX 100; SET c:persisted 1 EX 100; SET c:later 1; EXPIRE c:later 100; \
         SADD c:tag item; HSET c:hash f v; HEXPIRE c:hash 100 FIELDS 1 f; SET lock 1 EX 100",
    ));
    assert_eq!(db.keyspace.cache_keys(), 3);
    let entry = plan_all(&mut db);
    db.run("PERSIST c:persisted");
    db.execute(entry);
    db.script("EXISTS c:item c:later -> 0\nEXISTS c:persisted c:tag c:hash lock -> 4");
    assert_eq!(db.keyspace.cache_bytes(), 0);
}

#[test]
fn change_of_policy_applies_to_existing_keys_and_to_evictions_in_flight() {
    let mut db = with_volatile_cache();
    db.execute(batch("SET c:item 1 EX 100; SADD c:tag item"));
    set(&mut db, POLICY, "noeviction");
    assert_eq!(db.keyspace.cache_keys(), 2);
    let entry = plan_all(&mut db);
    set(&mut db, POLICY, "volatile-lru");
    db.execute(entry);
    db.script("EXISTS c:item -> 0\nEXISTS c:tag -> 1");
}

#[test]
fn writes_evict_keys_with_a_ttl_and_are_then_refused() {
    let mut db = with_volatile_cache();
    db.execute(AdminEntry::SetMaxmemory(Some(20 << 20)).batch());
    let items = (0..15).map(|key| format!("SETRANGE c:{key} 1000000 x; EXPIRE c:{key} 100"));
    db.execute(batch(&Vec::from_iter(items).join("; ")));
    let kept = (0..40).map(|key| format!("SETRANGE c:kept{key} 1000000 x"));
    let replies = db.execute(batch(&Vec::from_iter(kept).join("; ")));
    let accepted = replies.iter().position(|reply| *reply == OUT_OF_MEMORY).unwrap();
    assert_eq!(db.keyspace.take_evicted(), 15);
    assert_eq!(db.execute(batch("DBSIZE")), [Reply::Integer(accepted as i64)]);
    assert!(Evictor::default().plan(&db.keyspace, db.index + 1, 0, None, 1000).is_none());
}

/// A reloaded keyspace builds its index from the keys, while the original has followed each write.
#[test]
fn cache_index_follows_every_change_of_a_ttl() {
    let (mut random, mut indexed) = (Random(seed()), 0);
    for mut generator in crate::generators::all() {
        let mut db = with_volatile_cache();
        set(&mut db, CacheScope::DATABASES, "0");
        for _ in 0..40 {
            db.now += [0, 1, 2_000][random.below(3)];
            db.execute(batch_of(&Vec::from_iter((0..5).map(|_| generator.draw(&mut random)))));
            let [followed, built] = [&db.keyspace, &reloaded(&db.keyspace)]
                .map(|it| (it.used_memory(), it.cache_bytes(), it.cache_keys()));
            assert_eq!(followed, built, "{generator:?}");
            indexed += db.keyspace.cache_keys();
        }
    }
    assert!(indexed > 0);
}

#[test]
fn removed_flag_restores_the_clusters_default_unless_config_set_came_later() {
    let follow = |db: &mut Db, flags: &[(&str, &str)]| {
        let add = |all: ClusterSettings, (name, value): &(&str, &str)| {
            all.with(name, value.as_bytes()).unwrap()
        };
        let flags = flags.iter().fold(ClusterSettings::default(), add);
        db.execute(flags.flags_batch());
        restart(db);
        assert_eq!(db.keyspace.cluster().cache_flags(), flags.fingerprint());
        [POLICY, LANGUAGE].map(|name| db.keyspace.cluster().settings().get(name))
    };
    let db = &mut at_level(FeatureLevel::V6);
    db.execute(AdminEntry::Upgrade(FeatureLevel::V8).batch());
    let both = [(POLICY, "Volatile-LRU"), (LANGUAGE, "english")];
    assert_eq!(follow(db, &both), ["volatile-lru", "english"]);
    assert_eq!(follow(db, &[]), ["noeviction", "none"]);
    set(db, POLICY, "volatile-lru");
    assert_eq!(follow(db, &[(LANGUAGE, "english")]), ["volatile-lru", "english"]);
    assert_eq!(follow(db, &[(POLICY, "noeviction")]), ["noeviction", "none"]);
}

#[test]
fn cache_flags_alone_keep_the_level_and_the_fingerprint_of_older_nodes() {
    let scope = CacheScope::default().with(CacheScope::PREFIXES, b"c:").unwrap();
    let flags = ClusterSettings::from(scope.clone());
    assert_eq!(flags.fingerprint(), scope.fingerprint());
    assert_eq!(flags.flags_batch().required_level(), FeatureLevel::V7);
    let flags = flags.with(POLICY, b"volatile-lru").unwrap();
    assert_eq!(flags.flags_batch().required_level(), FeatureLevel::V8);
}

#[test]
fn latest_limit_wins_in_any_log_order_and_survives_a_snapshot() {
    const NAME: &str = "script-time-limit";
    let db = &mut at_level(FeatureLevel::V9);
    for (set_at_us, value, expected) in
        [(20, "1", "1"), (10, "2", "1"), (30, "default", "default"), (20, "1", "default")]
    {
        let batch = ClusterLimits::config_batch(set_at_us, &[(NAME, value.into())]);
        assert_eq!(batch.required_level(), FeatureLevel::V9);
        assert_eq!(db.execute(batch), [Reply::Ok]);
        restart(db);
        let limits = db.keyspace.cluster().limits.as_ref().unwrap();
        assert_eq!(limits.get(NAME).unwrap().text, expected);
    }
}
