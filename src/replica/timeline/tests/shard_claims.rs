//! The decision on a shard's slots, and a simulation of groups with right and wrong flags.

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::timeline::EPOCH_MS;
use raftkv_storage::types::ClusterId;
use raftkv_test_support::random::{Random, seed};

use super::ids;
use crate::timeline::shards::{Answer, Decision, Facts, GroupInfo, Ownership, Takeover};
use crate::timeline::succession::{of_new_claim, succeeds};
use crate::timeline::{Purpose, Timeline};

const NODES: [&str; 4] = ["ABC", "DEF", "GHI", "JKL"];

fn shard(index: u16) -> Shard {
    Shard::new(index, 3).unwrap()
}

fn record(index: u16, owner: u128, epoch: u64, claimed_ms: u64) -> ShardRecord {
    let mut record = ShardRecord::new(shard(index), ClusterId(100));
    (record.owner, record.epoch, record.claimed_ms) = (Some(ClusterId(owner)), epoch, claimed_ms);
    record
}

/// Returns the facts of a new group, whose cluster id is 100 + `at`.
fn founded(at: usize, shard: Shard) -> Facts {
    let cluster = Some(ClusterId(100 + at as u128));
    Facts {
        own: GroupInfo { shard, cluster, record: None, members: ids(NODES[at]) },
        owners: [].into(),
        answers: [].into(),
        contenders: Vec::new(),
        serving_contenders: None,
        takeover: Takeover::Nobody,
        archive_restore: false,
        wall_ms: 0,
    }
}

fn answer(from: &Facts, listed: usize) -> Answer {
    Answer {
        party: from.own.clone(),
        listed: ids(NODES[listed]),
        owner: None,
        reaches_owner: false,
        owner_has_leader: false,
        is_owner_reinstalled: false,
    }
}

/// Returns the decision of shard 1, after shard 0 has claimed its slots.
fn decision(words: &str) -> String {
    let (mut facts, mut timeline) = (founded(1, shard(1)), None);
    let [mut first, mut last] = [0, 2].map(|at| answer(&founded(at.into(), shard(at)), 1));
    first.party.record = Some(record(0, 100, 0, 1));
    let mut ownership = Ownership::default();
    for word in words.split(' ') {
        match word {
            "owner" => facts.own.record = Some(record(1, 101, 0, 5)),
            "restored" => facts.own.record = Some(record(1, 7, 0, 1)),
            "rival" => (first.owner, first.reaches_owner) = (Some(record(1, 7, 0, 1)), true),
            "lost-rival" => first.owner = Some(record(1, 7, 0, 1)),
            "earlier-request" => first.owner = Some(record(1, 8, EPOCH_MS + 50, EPOCH_MS + 60)),
            "later-request" => first.owner = Some(record(1, 8, EPOCH_MS + 80, EPOCH_MS + 90)),
            "restored-successor" => facts.own.record = Some(record(1, 7, 3, 4)),
            "in-copy" => first.owner.as_mut().unwrap().founded_ms = 9,
            "source" => last.owner = Some(record(1, 7, 0, 1)),
            "unclaimed" => facts.own.record = Some(ShardRecord::new(shard(1), ClusterId(100))),
            "met" => ownership.earlier_rival = Some(ClusterId(8)),
            "in-place" => first.is_owner_reinstalled = true,
            "later" => first.owner = Some(record(1, 7, 0, 9)),
            "original" => _ = facts.owners.insert(1, record(1, 7, 0, 1)),
            "trial" => _ = facts.owners.insert(1, record(1, 7, 0, 9)),
            "successor" => _ = facts.owners.insert(1, record(1, 7, 1, 9)),
            "fences" => {
                timeline = Some(Timeline {
                    cluster: ClusterId(101),
                    shard: None,
                    purpose: Purpose::Replacement,
                    replaces: vec![ClusterId(7)],
                    sources: Vec::new(),
                    ancestors: Vec::new(),
                    rank_ms: None,
                    requested_ms: EPOCH_MS + 77,
                })
            }
            "copy" => timeline.as_mut().unwrap().purpose = Purpose::Copy,
            "names-7" => facts.takeover = Takeover::Group(ClusterId(7)),
            "names-8" => facts.takeover = Takeover::Group(ClusterId(8)),
            "replace" => facts.takeover = Takeover::AnyOwner,
            "clock" => facts.wall_ms = EPOCH_MS + 5_000,
            "archive" => facts.archive_restore = true,
            "count" => last.party.shard = Shard::new(2, 4).unwrap(),
            "twice" => last.party.shard = shard(1),
            "namesake" => last.party.members = ids("DHI"),
            "foreign" => last.party.record = Some(ShardRecord::new(shard(2), ClusterId(8))),
            "others-restored" => first.party.cluster = Some(ClusterId(9)),
            "early" => first.party.record = None,
            "minority" => facts.own.members = ids("D"),
            _ => assert!(["new", "one-down", "all-down"].contains(&word), "{word}"),
        }
    }
    facts.answers.insert(0, (!words.contains("all-down")).then_some(first));
    facts.answers.insert(2, (!words.contains("-down")).then_some(last));
    format!("{:?}", ownership.step(&facts, timeline.as_ref()))
}

fn decide(facts: &Facts) -> Decision {
    Ownership::default().step(facts, None)
}

#[test]
fn decision_follows_the_table() {
    for (words, expected) in [
        ("owner all-down", "Ok(None)"),
        ("owner count foreign trial", "Ok(None)"),
        ("owner successor replace archive", "has replaced this one"),
        ("owner original", "slots overlap"),
        ("owner original replace", "epoch: 1"),
        ("count", "counts differ"),
        ("twice", "groups overlap"),
        ("namesake", "node D too"),
        ("restored foreign", "another deployment"),
        ("rival replace", "slots overlap"),
        ("restored rival archive in-place", "slots overlap"),
        ("restored lost-rival", "--replace-shard"),
        ("lost-rival archive in-place", "--replace-shard"),
        ("lost-rival replace one-down", "epoch: 1"),
        ("restored lost-rival archive", "--replace-shard"),
        ("restored lost-rival archive in-place", "epoch: 1"),
        ("owner later", "Ok(None)"),
        ("owner later one-down", "Ok(None)"),
        ("lost-rival names-7", "epoch: 1"),
        ("lost-rival names-7 clock", "epoch: 1735689605000, claimed_ms: 0, founded_ms: 1 "),
        ("restored lost-rival archive in-place clock", "epoch: 1,"),
        ("restored fences", "founded_ms: 1 "),
        ("restored fences copy", "founded_ms: 0 "),
        (
            "restored-successor fences copy clock",
            "epoch: 3, claimed_ms: 0, founded_ms: 1735689605000",
        ),
        ("restored-successor fences copy", "founded_ms: 5 "),
        ("restored earlier-request in-copy fences", "--replace-shard-group"),
        ("unclaimed fences clock", "founded_ms: 1735689605000"),
        ("earlier-request in-copy original names-7", "a later copy"),
        ("earlier-request in-copy source names-8", "slots overlap"),
        ("earlier-request in-copy source names-7", "600051, claimed_ms: 0, founded_ms: 1 "),
        ("earlier-request replace clock", "epoch: 1735689605000,"),
        ("restored replace clock", "epoch: 0,"),
        ("lost-rival names-8", "--replace-shard-group"),
        ("restored rival fences", "epoch: 1735689600077"),
        ("restored earlier-request fences", "epoch: 1735689600077"),
        ("restored rival earlier-request fences", "still runs"),
        ("restored rival earlier-request fences met", "epoch: 1735689600077"),
        ("restored earlier-request", "--replace-shard-group"),
        ("restored later-request fences", "--replace-shard-group"),
        ("one-down", "no node of shard 2"),
        ("restored all-down", "no node of shard 0"),
        ("restored one-down archive", "epoch: 0"),
        ("others-restored", "restore it too"),
        ("others-restored replace", "epoch: 0"),
        ("minority", "on the nodes D, E, F"),
        ("early", "shard 0 has not claimed"),
        ("new", "epoch: 0"),
    ] {
        assert!(decision(words).contains(expected), "{words}: {}", decision(words));
    }
}

#[test]
fn serving_group_is_advised_to_join_a_copy_only_if_it_lacks_that_shard() {
    let mut facts = founded(1, shard(1));
    facts.own.record = Some(record(1, 101, 0, 5));
    for is_shard_mapped in [false, true] {
        facts.owners.extend(is_shard_mapped.then(|| (2, record(2, 8, 0, 5))));
        let owner = Some(record(1, 7, 0, 9));
        facts.answers.insert(2, Some(Answer { owner, ..answer(&founded(2, shard(2)), 1) }));
        let flag = format!("--replace-shard-group {}", ClusterId(7));
        assert_eq!(format!("{:?}", facts.alarms()).contains(&flag), !is_shard_mapped);
        assert_eq!(decide(&facts), Ok(None));
    }
}

#[test]
fn group_pauses_only_while_a_contender_serves() {
    let (contender, other) = (ClusterId(8), ClusterId(9));
    for (polled, reported, owner_has_leader, pauses) in [
        (contender, other, false, true),
        (other, contender, true, true),
        (other, contender, false, false),
        (other, other, true, false),
    ] {
        let (mut facts, mut ownership) = (founded(1, shard(1)), Ownership::default());
        (facts.own.record, facts.contenders) = (Some(record(1, 101, 1, 20)), vec![contender]);
        assert!(format!("{:?}", decide(&facts)).contains("checking whether"));
        let owner = Some(record(1, reported.0, 0, 9));
        let late = Answer { owner, owner_has_leader, ..answer(&founded(2, shard(2)), 1) };
        (facts.answers, facts.serving_contenders) =
            ([(2, Some(late))].into(), Some([polled].into()));
        // The pause outlasts a failover of the contender.
        for elapsed_ms in [3_000, 3_000] {
            assert_eq!(ownership.step(&facts, None).is_err(), pauses, "{facts:?}");
            (facts.answers, facts.serving_contenders) = ([].into(), Some([].into()));
            ownership.pass_time(elapsed_ms);
        }
        assert_eq!(ownership.step(&facts, None), Ok(None));
    }
}

#[test]
fn successors_of_a_claim_below_level_8_are_told_from_its_copies() {
    let next = |from: ShardRecord, is_copy, at_ms: u64| {
        let mut claim = record(1, at_ms.into(), if is_copy { from.epoch } else { at_ms }, at_ms);
        claim.founded_ms = of_new_claim(claim.epoch, Some(from), None, is_copy, at_ms);
        claim
    };
    let (first, released) = (record(1, 1, 0, 1), record(1, 10, 1, 10));
    let live = next(next(released, false, 30), false, 31);
    assert!(succeeds(&live, &first) && succeeds(&live, &released));
    assert!(succeeds(&next(first, false, 40), &live));
    for copy in [next(released, true, 20), next(live, true, 35)] {
        assert!(!succeeds(&next(copy, false, 40), &live), "{copy:?}");
    }
}

/// Three groups name each other, and a fourth takes the flags of one of them. Polls fail, answers
/// are stale, and a claim is logged some time after its decision.
#[test]
fn groups_with_wrong_flags_never_share_a_slot() {
    let mut random = Random(seed());
    for _ in 0..200 {
        let mut flags = [shard(0), shard(1), shard(2), shard(random.below(3) as u16)];
        let is_correct = random.coin();
        if !is_correct {
            flags[random.below(3)] =
                Shard::new(random.pick(&[0, 1]), random.pick(&[2, 3, 4])).unwrap();
        }
        let mut groups = [0, 1, 2, 3].map(|at| founded(at, flags[at]));
        let mut proposed = [None; 4];
        for step in 0..600 {
            let at = random.below(4);
            let (own, other) = (flags[at].index().into(), random.below(flags[at].count().into()));
            if other != own {
                let polled = (step > 200 || random.coin()).then(|| answer(&groups[other], own));
                groups[at].answers.insert(other as u16, polled);
            }
            groups[at].own.record = groups[at].own.record.or(proposed[at]);
            proposed[at] = decide(&groups[at]).ok().flatten();
        }
        let serving = Vec::from_iter((0..4).filter(|at| decide(&groups[*at]) == Ok(None)));
        assert!(!is_correct || serving == [0, 1, 2], "{serving:?} of {flags:?}");
        for slot in (0..16_384).step_by(500) {
            let owners = serving.iter().filter(|at| flags[**at].slots().contains(&slot));
            assert!(owners.count() <= 1, "{serving:?} of {flags:?}");
        }
    }
}
