//! The division of the slots, and a group's claim to a shard.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::slots::{Shard, ShardRecord, claim};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::ClusterId;

use crate::keyspace_support::Db;

#[test]
fn every_slot_has_one_owner() {
    let ranges = |count| Vec::from_iter(Shard::new(0, count).unwrap().all().map(Shard::slots));
    assert_eq!(ranges(3), [0..=5460, 5461..=10_922, 10_923..=16_383]);
    for count in 2..=Shard::COUNT_MAX {
        let mut next = 0;
        for shard in Shard::new(0, count).unwrap().all() {
            let (first, last) = shard.slots().into_inner();
            assert_eq!((first, shard.owner(first), shard.owner(last)), (next, shard, shard));
            next = last + 1;
        }
        assert_eq!(next, 16_384);
    }
}

#[test]
fn claim_names_its_succession_only_from_level_8() {
    let mut record = ShardRecord::new(Shard::new(0, 2).unwrap(), ClusterId(1));
    assert_eq!(record.encode().len(), 52);
    record.founded_ms = 7;
    for (level, expected) in [(FeatureLevel::V7, None), (FeatureLevel::V8, Some(7))] {
        let mut db = Db::new();
        db.execute(AdminEntry::Upgrade(level).batch());
        db.execute(claim(&record));
        assert_eq!(db.keyspace.cluster().shard.map(|it| it.founded_ms), expected);
    }
}

#[test]
fn claim_needs_an_empty_keyspace_and_never_changes_the_slots() {
    let claims = |db: &mut Db, index, owner| {
        let mut record = ShardRecord::new(Shard::new(index, 2).unwrap(), ClusterId(1));
        record.owner = Some(ClusterId(owner));
        db.execute(claim(&record)) == [Reply::Ok]
    };
    let mut db = Db::upgraded();
    db.run("SET a 1");
    assert!(!claims(&mut db, 1, 2));
    db.run("DEL a");
    assert!(claims(&mut db, 1, 2));
    let first = db.keyspace.cluster().shard.unwrap();
    assert_eq!(ShardRecord::decode(&first.encode()), Some(first));
    db.pass(10);
    db.run("SET a 1");
    assert!(claims(&mut db, 1, 2) && !claims(&mut db, 0, 3));
    assert_eq!(db.keyspace.cluster().shard, Some(first));
    assert!(claims(&mut db, 1, 3));
    assert!(db.keyspace.cluster().shard.unwrap().rank() < first.rank());
}
