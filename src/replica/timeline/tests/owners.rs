//! The history of a shard's owners, in the cases that need more than one node in a group.

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::types::ClusterId;

use super::guard::{OURS, id};
use crate::timeline::owners::{Owner, Owners, contender_serves};
use crate::timeline::shards::GroupInfo;

fn claim(epoch: u64) -> ShardRecord {
    let mut record = ShardRecord::new(Shard::new(0, 2).unwrap(), OURS);
    (record.epoch, record.owner) = (epoch, Some(ClusterId(epoch.into())));
    record
}

fn owner(epoch: u64, term: u64, grpc: &str) -> Owner {
    Owner { record: claim(epoch), term, grpc: [(id("A"), grpc.to_owned())].into() }
}

fn group(record: ShardRecord) -> GroupInfo {
    GroupInfo {
        shard: record.shard,
        cluster: record.owner,
        record: Some(record),
        members: [].into(),
    }
}

fn polled_by(owners: &Owners, epoch: u64) -> Vec<String> {
    owners.replaced_by(&claim(epoch)).flat_map(Owner::nodes).map(|it| it.2).collect()
}

#[test]
fn node_outside_the_map_is_believed_only_if_it_names_a_replaced_owner() {
    for (rival, expected) in [(Some(0), 1), (Some(1), 0), (None, 0)] {
        let mut owners = Owners::default();
        owners.hear(&group(claim(1)), None, rival.map(claim), vec![owner(0, 1, "old")]);
        assert_eq!(polled_by(&owners, 1).len(), expected, "{rival:?}");
    }
}

#[test]
fn latest_addresses_of_a_group_are_kept() {
    let mut owners =
        Owners::new([owner(0, 1, "first"), owner(0, 3, "third"), owner(0, 2, "second")]);
    assert_eq!(polled_by(&owners, 1), ["third"]);
    for (term, is_changed) in [(2, false), (3, true), (3, false)] {
        let (polled, history) = (Some(owner(0, term, "moved")), vec![owner(0, 3, "third")]);
        assert_eq!(owners.hear(&group(claim(1)), polled, None, history), is_changed);
    }
    assert_eq!(polled_by(&owners, 1), ["moved"]);
}

#[test]
fn owner_polls_the_last_eight_before_it() {
    let owners = Owners::new((0..=10).map(|epoch| owner(epoch, 1, &epoch.to_string())));
    assert_eq!(polled_by(&owners, 10).concat(), "23456789");
}

#[test]
fn owner_in_an_earlier_copy_is_a_contender_until_all_shards_agree() {
    let [late, other] = [30, 31].map(|epoch| {
        let mut record = claim(epoch);
        record.shard = Shard::new(1, 2).unwrap();
        record
    });
    let ours = |epoch| {
        let mut owner = owner(epoch, 1, "ours");
        owner.record.founded_ms = 1;
        owner
    };
    for (deployment, copied_ms, expected) in [(OURS, 9, 1), (OURS, 21, 0), (ClusterId(99), 9, 0)] {
        // The history of this group's own succession is full.
        let (mut owners, own) = (Owners::new((1..=20).map(ours)), ours(20).record);
        let mut copy = owner(0, 1, "copy");
        (copy.record.deployment, copy.record.claimed_ms) = (deployment, copied_ms);
        for (rival, is_disputed) in [(Some(copy), true), (None, false)] {
            owners.note_dispute(&own, &group(late), rival);
            let count = |mapped: Option<ShardRecord>| {
                owners.contenders(&own, &mapped.map(|it| (1, it)).into_iter().collect()).len()
            };
            let counts = [None, Some(late), Some(other)].map(count);
            assert_eq!(counts, [expected, if is_disputed { expected } else { 0 }, 0]);
        }
    }
}

#[test]
fn contender_serves_only_with_a_leader_and_without_a_successor() {
    let serves = |party, has_leader, named| {
        contender_serves(ClusterId(1), &group(claim(party)), has_leader, [claim(named)])
    };
    assert!(serves(1, true, 1));
    assert!(!serves(1, false, 1) && !serves(1, true, 2) && !serves(2, true, 1));
}
