//! The timeouts of an automatic restore. The search checks which of two timelines gives way.

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::types::{ClusterId, SnapshotMeta};

use super::guard::{LAST, Log, OURS, id};
use crate::timeline::automatic::{Finding, Inquiry, note_claim};
use crate::timeline::{Event, Guard, Peer, Purpose, State, Stored, View, begin};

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
    let empty = |name| Peer { cluster: None, ..voter(name) };
    let mut witness = voter("A");
    witness.standing.state = State::Replaced { is_witness: true };
    let mut other_shard = answer(&child(&parent, Purpose::Replacement));
    other_shard.standing.timeline.as_mut().unwrap().shard = Shard::new(1, 2);
    for (answers, expected) in [
        (vec![], Finding::Silent),
        (vec![empty("A")], Finding::Silent),
        (vec![empty("A"), empty("B")], Finding::Wiped),
        (vec![witness], Finding::Replaced),
        (vec![voter("A"), voter("D")], Finding::Silent),
        (vec![voter("A"), voter("B")], Finding::Running),
        (vec![answer(&parent)], Finding::ParentServes),
        (vec![answer(&child(&parent, Purpose::Replacement))], Finding::Running),
        (vec![answer(&child(&parent, Purpose::AutomaticRestore))], Finding::Running),
        (vec![answer(&child(&parent, Purpose::Copy))], Finding::Silent),
        (vec![other_shard], Finding::Silent),
    ] {
        let roster = child(&parent, Purpose::AutomaticRestore).1;
        let answers = Vec::from_iter(answers.into_iter().map(Some));
        let found = Finding::of(&parent.0, &roster, Shard::new(0, 2), &answers);
        assert_eq!(found, expected, "{answers:?}");
    }
}

#[test]
fn forced_wait_ends_once_the_nodes_and_the_archive_have_been_silent() {
    use Finding::{ParentServes, Running, Silent, Wiped};
    use Purpose::{AutomaticRestore, Copy};
    // The archive's age, the usual finding, the finding and the growth in second 5, and the end.
    for (age, usual, fifth, expected) in [
        (0, Wiped, (Wiped, false), Some((0, AutomaticRestore))),
        (90, Silent, (Silent, false), Some((0, AutomaticRestore))),
        (30, Silent, (Silent, false), Some((15, AutomaticRestore))),
        (3, Silent, (Silent, true), Some((20, AutomaticRestore))),
        (3, Silent, (ParentServes, false), Some((20, AutomaticRestore))),
        (60, ParentServes, (Running, false), Some((26, Copy))),
        (60, ParentServes, (ParentServes, true), None),
        (60, Running, (Wiped, false), None),
        (3, Silent, (Finding::Replaced, false), None),
    ] {
        let mut inquiry = Inquiry::new(age * 1_000);
        inquiry.is_forced = true;
        let end = (0..100).find_map(|second| {
            let (finding, grows) = if second == 5 { fifth } else { (usual, false) };
            Some((second, inquiry.step(second * 1_000..second * 1_000, finding, Some(grows))?))
        });
        assert_eq!(end, expected, "{usual:?} and {fifth:?}");
    }
}

#[test]
fn silence_alone_never_ends_the_wait() {
    let (mut inquiry, day_ms) = (Inquiry::new(u64::MAX), 86_400_000);
    assert_eq!(inquiry.step(day_ms..day_ms, Finding::Silent, Some(false)), None);
    let answers = [Some(Peer::new(id("A"), None, Default::default())), None, None];
    let message = inquiry.explain(Finding::Silent, &Log::new("ABC").0, &answers).unwrap();
    assert!(message.contains("(missing: B, C)") && message.contains("force-start"), "{message}");
    assert!(inquiry.step(day_ms..day_ms, Finding::Wiped, Some(false)).is_some());
}

#[test]
fn slow_or_failed_listing_does_not_shorten_the_wait() {
    use Finding::{ParentServes, Silent};
    for (finding, end_ms) in [(Silent, 45_000), (ParentServes, 50_000)] {
        let mut inquiry = Inquiry::new(u64::MAX);
        inquiry.is_forced = true;
        assert_eq!(inquiry.step(0..30_000, ParentServes, None), None);
        assert_eq!(inquiry.step(end_ms - 1..end_ms, finding, Some(false)), None);
        assert_eq!(inquiry.step(end_ms..end_ms, finding, None), None);
        assert!(inquiry.step(end_ms..end_ms, finding, Some(false)).is_some());
    }
}

#[test]
fn many_restores_keep_the_replaced_clusters() {
    let first = child(&Log::new("A"), Purpose::Replacement);
    let last = (0..100).fold(first, |log, _| child(&log, Purpose::AutomaticRestore));
    assert_eq!(Vec::from_iter(last.1.replaced()), [OURS]);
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
        let mut next = child(&log, Purpose::AutomaticRestore).1;
        note_claim(&mut next, &log.1, Some(claim));
        assert_eq!(next.watched().iter().any(|it| it.0 == OURS), pauses);
        assert_eq!(next.replaced().count(), 0);
    }
}
