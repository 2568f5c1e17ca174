//! The timeouts of an automatic restore. The search checks which of two timelines gives way.

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::types::{ClusterId, SnapshotMeta};

use super::guard::{LAST, Log, OURS, id};
use crate::timeline::automatic::{Finding, Inquiry};
use crate::timeline::{Event, Guard, Peer, Purpose, Stored, View, begin};

fn child(parent: &Log, purpose: Purpose) -> Log {
    let meta = SnapshotMeta { last: LAST, configuration: parent.0.clone() };
    let mut log = Log(Log::new("A").0, begin(&parent.1, &meta, purpose));
    log.0.cluster = Some(ClusterId(10 + purpose as u128));
    log
}

fn answer(log: &Log) -> Peer {
    Peer::new(id("A"), log.0.cluster, log.start("", Stored::default()).standing(&log.view()))
}

fn hear(guard: &mut Guard, view: &View<'_>, peer: &Peer, seconds: usize) {
    for _ in 0..seconds {
        guard.step(view, 1_000, Event::Contact { peer: peer.clone(), lists_us: false });
    }
}

#[test]
fn deployment_runs_if_its_voters_have_a_quorum_or_a_relative_serves() {
    let parent = Log::new("ABC");
    let voter =
        |name| Peer { can_vote: true, ..Peer::new(id(name), Some(OURS), Default::default()) };
    let mut other_shard = answer(&child(&parent, Purpose::Replacement));
    other_shard.standing.timeline.as_mut().unwrap().shard = Shard::new(1, 2);
    for (answers, expected) in [
        (vec![], Finding::Lost),
        (vec![voter("A"), voter("D")], Finding::Lost),
        (vec![voter("A"), voter("B")], Finding::Running),
        (vec![answer(&parent)], Finding::ParentServes),
        (vec![answer(&child(&parent, Purpose::Replacement))], Finding::Running),
        (vec![answer(&child(&parent, Purpose::AutomaticRestore))], Finding::Running),
        (vec![answer(&child(&parent, Purpose::Copy))], Finding::Lost),
        (vec![other_shard], Finding::Lost),
    ] {
        let roster = child(&parent, Purpose::AutomaticRestore).1;
        let found = Finding::of(&parent.0, &roster, Shard::new(0, 2), &answers);
        assert_eq!(found, expected, "{answers:?}");
    }
}

#[test]
fn wait_ends_only_after_an_uninterrupted_finding() {
    for (finding, has_grown, expected) in [
        (Finding::Lost, true, Some((16, Purpose::AutomaticRestore))),
        (Finding::ParentServes, false, Some((26, Purpose::Copy))),
        (Finding::ParentServes, true, None),
        (Finding::Running, false, None),
    ] {
        let mut inquiry = Inquiry::default();
        let end = (0..100).find_map(|second| {
            let finding = if second == 5 { Finding::Running } else { finding };
            Some((second, inquiry.step(second * 1_000, finding, has_grown)?))
        });
        assert_eq!(end, expected);
    }
}

#[test]
fn pause_ends_with_the_parent_unless_it_has_lasted_an_hour() {
    let parent = Log::with_standby();
    let (log, mut peer) = (child(&parent, Purpose::AutomaticRestore), answer(&parent));
    let (view, mut guard) = (log.view(), log.start("", Stored::default()));
    assert!(guard.is_suspended(&view), "it must poll the parent first");
    for (seconds, is_fenced) in [(3_000, false), (3_000, false), (3_601, true)] {
        peer.standing.is_serving = true;
        hear(&mut guard, &view, &peer, seconds);
        assert!(guard.is_suspended(&view) && !guard.is_serving());
        peer.standing.is_serving = false;
        hear(&mut guard, &view, &peer, 15);
        assert_eq!([guard.is_suspended(&view), guard.stored().is_replaced], [is_fenced; 2]);
    }
}

#[test]
fn group_that_has_taken_over_a_shard_does_not_pause_for_the_old_owner() {
    let parent = Log::new("A");
    let mut log = child(&parent, Purpose::AutomaticRestore);
    log.1.lineage.as_mut().unwrap().parent_epoch = 7;
    for (epoch, pauses) in [(7, true), (8, false)] {
        let mut claim = ShardRecord::new(Shard::new(0, 2).unwrap(), OURS);
        claim.epoch = epoch;
        let view = View { claim: Some(claim), ..log.view() };
        let mut guard = log.start("", Stored::default());
        hear(&mut guard, &view, &answer(&parent), 1);
        assert_eq!(guard.is_suspended(&view), pauses);
    }
}
