//! Raises of the key versions: by an entry of their own, and when a group takes over a shard.

use std::ops::ControlFlow;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::feed::{Feed, Filter, Position};
use raftkv_storage::keyspace::slots::{Shard, ShardRecord, claim};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel};
use raftkv_storage::timeline::{EPOCH_MS, clock_index};
use raftkv_storage::types::{ClusterId, Index};

use crate::common::restart;
use crate::keyspace_support::Db;

const FLOOR: Index = 1 << 50;

fn next_version(db: &mut Db) -> Index {
    db.run("INCR lock");
    db.run("KEYVERSION lock").parse().unwrap()
}

fn raise(db: &mut Db, floor: Index) {
    db.execute(AdminEntry::RaiseVersions(floor).batch());
}

#[test]
fn raise_affects_only_later_writes_and_acts_once() {
    let mut db = Db::upgraded();
    let old = next_version(&mut db);
    raise(&mut db, FLOOR);
    assert_eq!(db.run("KEYVERSION lock"), old.to_string());
    let new = next_version(&mut db);
    assert!(new > FLOOR);
    restart(&mut db);
    [FLOOR, 0, Index::MAX].into_iter().for_each(|floor| raise(&mut db, floor));
    assert!((new + 1..new + 10).contains(&next_version(&mut db)));
}

#[test]
fn watch_cannot_resume_from_a_revision_of_the_other_cluster() {
    let (mut db, mut feed) = (Db::upgraded(), Feed::new(1 << 20));
    db.keyspace.record_feed(1 << 20);
    raise(&mut db, FLOOR);
    let version = next_version(&mut db);
    feed.publish(db.keyspace.feed(), version, |_| ());
    let resumes = [FLOOR, version - 1].map(|revision| {
        let filter = Filter { db: DbIndex::ZERO, key: "lock".into(), is_prefix: false };
        let watcher = feed.add(filter, Position::end_of(revision));
        feed.read(watcher, |_| ControlFlow::Continue(())).is_ok()
    });
    assert_eq!(resumes, [false, true]);
}

#[test]
fn empty_group_that_replaces_an_owner_continues_at_the_clock_index_from_level_9() {
    for (level, epoch, is_raised) in [(9, 1, true), (9, 0, false), (8, 1, false)] {
        let mut db = Db::new();
        db.execute(AdminEntry::Upgrade(FeatureLevel(level)).batch());
        db.pass(EPOCH_MS + 1_000);
        let mut record = ShardRecord::new(Shard::new(0, 2).unwrap(), ClusterId(1));
        (record.owner, record.epoch) = (Some(ClusterId(2)), epoch);
        db.execute(claim(&record));
        assert_eq!(next_version(&mut db) > clock_index(db.keyspace.time_ms()), is_raised);
    }
}

#[test]
fn swapdb_raises_the_versions_of_its_keys_from_level_9() {
    for (level, is_raised) in [(9, true), (8, false)] {
        let mut db = Db::new();
        db.execute(AdminEntry::Upgrade(FeatureLevel(level)).batch());
        db.run("SET lock 1");
        db.run("MOVE lock 1");
        let newer = next_version(&mut db);
        db.run("SWAPDB 0 1");
        let swapped: Index = db.run("KEYVERSION lock").parse().unwrap();
        assert_eq!(swapped > newer, is_raised);
    }
}
