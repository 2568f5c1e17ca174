//! The guard's rules that the search leaves out: peer flags, peers without a state, and suspended
//! processes.

use raftkv_storage::health::Health;
use raftkv_storage::members::{Addresses, MemberRequest, Roster};
use raftkv_storage::reshard::{Ancestry, Group, Phase, Record};
use raftkv_storage::types::{
    ClusterId, Configuration, EntryId, NodeId, RESTORE_TERM_GAP, SnapshotMeta,
};

use super::ids;
use crate::timeline::automatic::Finding;
use crate::timeline::candidate::SETTLE_MS;
use crate::timeline::{
    Advice, Event, Guard, Heard, Move, Origin, Peer, Purpose, Seat, Standing, Start, State, Stored,
    Timeline, View, begin, keep_site,
};

pub(super) const OURS: ClusterId = ClusterId(1);
const THEIRS: ClusterId = ClusterId(2);
pub(super) const LAST: EntryId = EntryId { term: RESTORE_TERM_GAP + 1, index: 1 << 40 };
const UNCONFIRMED: Stored = Stored {
    is_unconfirmed: true,
    origin: None,
    can_return: false,
    is_replaced: false,
    takeover: None,
    stopped_by: None,
};

pub(super) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// The log of node A, which leads a restored cluster.
pub(super) struct Log(pub(super) Configuration, pub(super) Roster);

impl Log {
    pub(super) fn new(voters: &str) -> Self {
        let members =
            Configuration { cluster: Some(OURS), ..Configuration::bootstrap(ids(voters)) };
        Self(members, Roster::without_founders())
    }

    pub(super) fn with_standby() -> Self {
        let mut log = Self::new("A");
        log.0.learners = ids("C");
        for (node, site) in [("A", "east"), ("C", "west")] {
            let record = log.1.members.entry(id(node)).or_default();
            (record.site, record.addresses.grpc) = (Some(id(site)), format!("{node}:9001"));
        }
        log
    }

    pub(super) fn view(&self) -> View<'_> {
        View {
            id: id("A"),
            leader: Some(id("A")),
            last: LAST,
            snapshot: LAST,
            configuration: &self.0,
            committed: &self.0,
            roster: &self.1,
            claim: None,
            can_vote: true,
            is_diverged: false,
            reshard: None,
        }
    }

    pub(super) fn start(&self, named: &str, stored: Stored) -> Guard {
        Guard::new(Start { named: ids(named), ..Start::default() }, stored, &self.view())
    }

    fn is_suspended_after(&self, guard: &mut Guard, peer: &str, answer: Option<Peer>) -> bool {
        guard.step(&self.view(), 0, Event::Polled(id(peer), answer));
        guard.is_suspended(&self.view())
    }
}

/// Returns the answer of node C, in another cluster.
fn foreign(members: &str, standing: Option<Standing>) -> Option<Peer> {
    let peer = Peer::new(id("C"), Some(THEIRS), standing.unwrap_or_else(Standing::unknown));
    Some(Peer { members: ids(members), ..peer })
}

/// Returns the standing of a node whose cluster replaces ours.
fn replacement(is_serving: bool) -> Standing {
    let timeline = Timeline {
        cluster: THEIRS,
        shard: None,
        purpose: Purpose::Replacement,
        replaces: vec![OURS],
        sources: Vec::new(),
        requested_ms: u64::MAX,
        ancestors: vec![OURS],
        rank_ms: Some(u64::MAX),
    };
    Standing { state: State::Serving, is_serving, timeline: Some(timeline), ..Standing::default() }
}

#[test]
fn only_named_voters_and_removed_nodes_count_toward_the_majority() {
    for (named, voters, removed, is_candidate) in [
        ("B", "A", "", true),
        ("BC", "AXY", "", true),
        ("BC", "AB", "", false),
        ("BC", "A", "B", false),
        ("BCD", "AB", "", true),
        ("BCDE", "AB", "", true),
        ("BCDE", "ABE", "", false),
    ] {
        let mut log = Log::new(voters);
        ids(removed).into_iter().for_each(|id| log.1.remove(id));
        let state = log.start(named, UNCONFIRMED).state();
        assert_eq!(state.is_candidate(), is_candidate, "{voters} of A{named}");
    }
}

#[test]
fn unnamed_node_joins_only_a_confirmed_cluster() {
    for (voters, name, is_refused) in [("A", "B", false), ("A", "D", true), ("AB", "D", false)] {
        let addresses = Addresses::default();
        let join = MemberRequest::Join { id: id(name), addresses, stays_learner: false };
        assert_eq!(Log::new(voters).start("BC", UNCONFIRMED).refusal(&join).is_some(), is_refused);
    }
}

#[test]
fn majority_pauses_while_a_named_peer_serves_another_cluster() {
    let standing = |is_serving| Some(Standing { is_serving, ..Standing::default() });
    let log = Log::new("AB");
    let mut guard = log.start("BC", UNCONFIRMED);
    for (answer, expected) in [
        (foreign("ABCDE", standing(true)), true),
        (foreign("ABCDE", standing(false)), false),
        // An unrelated cluster has reused the id and the address.
        (foreign("CDE", standing(true)), false),
        (foreign("ABC", None), false),
        (foreign("C", None), false),
        (None, false),
    ] {
        assert_eq!(log.is_suspended_after(&mut guard, "C", answer.clone()), expected, "{answer:?}");
    }
}

#[test]
fn minority_that_has_served_asks_its_peers_first_and_becomes_a_candidate() {
    let log = Log::new("A");
    let mut guard = log.start("BC", Stored::default());
    let rival = foreign("AC", Some(Standing { is_serving: true, ..Standing::default() }));
    for (peer, answer, expected) in
        [("B", None, true), ("C", None, false), ("C", rival, true), ("C", None, true)]
    {
        assert_eq!(log.is_suspended_after(&mut guard, peer, answer), expected);
    }
    assert_eq!(guard.stored(), UNCONFIRMED);
}

/// A restore's index comes from the clock of its machine.
#[test]
fn node_with_a_fast_clock_adopts_the_other_restore() {
    let log = Log::new("A");
    let own = Origin { cluster: OURS, voter: id("A"), last: LAST, payload_hash: 7 };
    for (index, is_adopted) in [(LAST.index - 1, true), (LAST.index + 1, false)] {
        let theirs =
            Origin { cluster: THEIRS, voter: id("C"), last: EntryId { index, ..LAST }, ..own };
        let standing = Standing { awaited: ids("A"), origin: Some(theirs), ..Standing::default() };
        let mut guard = log.start("BC", Stored { origin: Some(own), ..UNCONFIRMED });
        assert!(log.is_suspended_after(&mut guard, "C", foreign("C", Some(standing))));
        let moves = guard.step(&log.view(), SETTLE_MS, Event::Tick).moves;
        assert_eq!(moves, is_adopted.then_some(Move::Adopt(theirs)));
    }
}

#[test]
fn starting_voter_polls_the_standby_and_stops_if_a_promotion_serves() {
    let log = Log::with_standby();
    for serves in [None, Some(false), Some(true)] {
        let mut guard = log.start("", Stored::default());
        assert!(guard.is_suspended(&log.view()));
        let answer = serves.and_then(|serves| foreign("C", Some(replacement(serves))));
        assert_eq!(log.is_suspended_after(&mut guard, "C", answer), serves == Some(true));
    }
}

#[test]
fn peer_without_a_state_stops_no_cluster() {
    let log = Log::with_standby();
    let mut guard = log.start("", Stored::default());
    assert!(!log.is_suspended_after(&mut guard, "C", foreign("C", None)));
    let peer = foreign("AC", None).unwrap();
    guard.step(&log.view(), 0, Event::Contact { peer, lists_us: true });
    assert!(guard.is_serving());
}

#[test]
fn empty_node_that_a_peer_without_a_state_lists_neither_joins_nor_founds() {
    let mut heard = Heard::default();
    assert!(!heard.hear(id("A"), &Start::default(), &Standing::unknown(), Some((THEIRS, 0))));
    assert!(heard.hold().is_some() && !heard.has_caller(THEIRS));
}

#[test]
fn automatic_restore_waits_for_a_peer_without_a_state() {
    let log = Log::new("A");
    let parent = SnapshotMeta { last: LAST, configuration: log.0.clone() };
    let roster = begin(&log.1, &parent, Purpose::AutomaticRestore);
    for cluster in [None, Some(OURS), Some(THEIRS)] {
        let answers = [Some(Peer::new(id("A"), cluster, Standing::unknown()))];
        assert_eq!(Finding::of(&log.0, &roster, None, &answers), Finding::Running);
    }
}

#[test]
fn replacement_that_was_suspended_serves_only_after_new_polls() {
    let mut log = Log::new("AB");
    log.1.fenced.push((THEIRS, id("X"), String::new()));
    let (mut guard, view) = (log.start("", Stored::default()), log.view());
    let voter = Peer { can_vote: true, ..Peer::new(id("B"), Some(OURS), Standing::default()) };
    for _ in 0..2 {
        assert!(!guard.standing(&view).is_serving);
        guard.step(&view, 0, Event::Polled(voter.id, Some(voter.clone())));
        assert!(guard.standing(&view).is_serving);
        guard.step(&view, 60_000, Event::Tick);
    }
}

#[test]
fn promotion_is_not_confirmed_while_a_peer_without_a_state_answers() {
    let Log(members, old) = Log::with_standby();
    let parent = SnapshotMeta {
        last: LAST,
        configuration: Configuration { cluster: Some(THEIRS), ..members },
    };
    let mut log = Log(Log::new("A").0, begin(&old, &parent, Purpose::Replacement));
    keep_site(&mut log.1, &old, &parent, id("A"), 0);
    let (start, stored) = (
        Start { holds_request: true, ..Start::default() },
        Stored { can_return: true, ..Stored::default() },
    );
    let mut guard = Guard::new(start, stored, &log.view());
    for (answer, confirms) in [(foreign("AC", None), false), (None, true)] {
        let effects = guard.step(&log.view(), 0, Event::Polled(id("C"), answer));
        assert_eq!((effects.moves, effects.confirms), (None, confirms));
    }
}

#[test]
fn automatic_restore_keeps_the_deployment_and_its_parents_fences() {
    let mut log = Log::new("A");
    let original = Timeline::of(OURS, None, &log.view());
    let [replacement, automatic] =
        [(5, Purpose::Replacement), (6, Purpose::AutomaticRestore)].map(|(id, purpose)| {
            log.1 =
                begin(&log.1, &SnapshotMeta { last: LAST, configuration: log.0.clone() }, purpose);
            log.0.cluster = Some(ClusterId(id));
            Timeline::of(ClusterId(id), None, &log.view())
        });
    assert!(automatic.outranks(&original) && !automatic.outranks(&replacement));
    let status = log.start("", Stored::default()).status(&log.view()).unwrap();
    assert_eq!(status.deployment, OURS.to_string());
}

#[test]
fn copy_stops_a_mistaken_cluster_on_its_machines_but_never_its_source() {
    for (source, is_stopped) in [(ClusterId(3), true), (OURS, false)] {
        let mut copy = Log::new("ABC");
        // A copy of a copy.
        for parent in [source, ClusterId(4)] {
            copy.0.cluster = Some(parent);
            let parent = SnapshotMeta { last: LAST, configuration: copy.0.clone() };
            copy.1 = begin(&copy.1, &parent, Purpose::Copy);
        }
        copy.0.cluster = Some(THEIRS);
        let mut founded = Log(Log::new("A").0, Roster::default());
        for log in [&mut copy, &mut founded] {
            log.1.members.entry(id("A")).or_default().addresses.grpc = "A:9001".to_owned();
        }
        let view = View { id: id("B"), ..copy.view() };
        let standing = copy.start("", Stored::default()).standing_with_seats(&view);
        let view = View { last: EntryId { term: 1, index: 1 }, ..founded.view() };
        let mut guard = Guard::new(Start::default(), Stored::default(), &view);
        let peer = Peer::new(id("B"), Some(THEIRS), standing);
        guard.step(&view, 0, Event::Contact { peer, lists_us: true });
        assert_eq!(guard.state().is_replaced(), is_stopped);
    }
}

#[test]
fn mistaken_cluster_that_has_grown_stops_unless_the_other_votes_on_its_standby() {
    for has_standby in [false, true] {
        let (mut real, mut grown) = (Log::new("BCD"), Log::new("A"));
        real.0.cluster = Some(THEIRS);
        for log in [&mut real, &mut grown] {
            log.1.is_reconfigured = true;
            let member = log.1.members.entry(id("A")).or_default();
            (member.addresses.grpc, member.has_voted) = ("A:9001".to_owned(), true);
        }
        grown.0.learners.extend(has_standby.then(|| id("B")));
        let last = EntryId { term: 1, index: 1 };
        let view = View { id: id("B"), last, ..real.view() };
        let caller = Guard::new(Start::default(), Stored::default(), &view);
        let peer = Peer::new(id("B"), Some(THEIRS), caller.standing_with_seats(&view));
        let view = View { last, ..grown.view() };
        let mut guard = Guard::new(Start::default(), Stored::default(), &view);
        guard.step(&view, 0, Event::Contact { peer, lists_us: true });
        assert_eq!(guard.state().is_replaced(), !has_standby);
    }
}

#[test]
fn replaced_node_names_the_later_rival_to_the_earlier_one() {
    let log = Log::new("A");
    let mut guard = log.start("", Stored::default());
    let [earlier, later] = [("X", 5), ("Y", 6)].map(|(name, requested_ms)| {
        let mut peer = Peer::new(id(name), Some(THEIRS), replacement(true));
        let timeline = peer.standing.timeline.as_mut().unwrap();
        (timeline.cluster, timeline.requested_ms) = (ClusterId(requested_ms.into()), requested_ms);
        timeline.rank_ms = Some(requested_ms);
        peer.addresses.grpc = format!("{name}:9001");
        guard.step(&log.view(), 0, Event::Contact { peer: peer.clone(), lists_us: false });
        peer
    });
    assert_eq!(guard.rivals_of(&earlier)[0].grpc, "Y:9001");
    assert_eq!(guard.rivals_of(&later), []);
}

#[test]
fn target_of_a_resharding_and_an_open_replacement_of_its_source_are_rivals() {
    use Purpose::{AutomaticRestore, Copy, Replacement};
    let source = Group {
        cluster: OURS.to_string(),
        members: vec![("A".into(), Addresses::default())],
        offered: 1,
    };
    let record = |phase, is_inherited| Record {
        id: 5_000,
        phase,
        coordinator: source.clone(),
        pause_ms: None,
        others: vec![source.clone()],
        progress: Default::default(),
        is_inherited,
        ancestry: Ancestry::default(),
    };
    let ancestry = Ancestry {
        attempt: Some(5_000),
        clusters: vec![OURS.to_string()],
        sources: vec![OURS.to_string()],
        nodes: source.nodes().collect(),
    };
    let (empty, active) = (Log::new("A"), Record { ancestry, ..record(Phase::Active, false) });
    let view = View { reshard: Some(&active), last: EntryId::default(), ..empty.view() };
    let target = Timeline::of(THEIRS, None, &view);
    assert!(!target.is_related_to(&Timeline::of(OURS, None, &empty.view())));
    // The last value says whether the restored cluster wins, and whether the target does.
    for (purpose, phase, requested_ms, expected) in [
        (Replacement, None, 6, (true, false)),
        (Replacement, None, 4, (false, true)),
        (Replacement, Some(Phase::Paused), 6, (false, false)),
        (Replacement, Some(Phase::Moved), 6, (false, false)),
        (Copy, None, 6, (false, false)),
        (AutomaticRestore, None, 6, (false, true)),
        (AutomaticRestore, Some(Phase::Aborted), 6, (false, true)),
    ] {
        let parent = SnapshotMeta { last: EntryId::default(), configuration: empty.0.clone() };
        let mut log = Log(empty.0.clone(), begin(&empty.1, &parent, purpose));
        log.1.lineage.as_mut().unwrap().requested_ms = requested_ms;
        let inherited = phase.map(|phase| record(phase, true));
        let restored =
            Timeline::of(ClusterId(3), None, &View { reshard: inherited.as_ref(), ..log.view() });
        assert_eq!(
            (restored.outranks(&target), target.outranks(&restored)),
            expected,
            "{purpose:?} in {phase:?}"
        );
    }
}

#[test]
fn automatic_restores_keep_the_rank_of_the_last_request() {
    let mut log = Log::new("A");
    let parent = SnapshotMeta { last: LAST, configuration: log.0.clone() };
    for (purpose, requested_ms) in
        [(Purpose::Replacement, 5), (Purpose::AutomaticRestore, 6), (Purpose::AutomaticRestore, 7)]
    {
        log.1 = begin(&log.1, &parent, purpose);
        log.1.lineage.as_mut().unwrap().requested_ms = requested_ms;
        assert_eq!(Timeline::of(THEIRS, None, &log.view()).rank_ms, Some(5));
    }
    log.1.fenced.truncate(log.1.watched().len());
    let lagging_parent =
        Timeline { rank_ms: Some(0), ..Timeline::of(OURS, None, &Log::new("A").view()) };
    assert!(!Timeline::of(THEIRS, None, &log.view()).outranks(&lagging_parent));
}

#[test]
fn automatic_restore_of_an_earlier_request_does_not_end_a_promotion() {
    let mut log = Log::with_standby();
    let (old, parent) = (log.1.clone(), SnapshotMeta { last: LAST, configuration: log.0.clone() });
    (log.0.cluster, log.1) = (Some(ClusterId(3)), begin(&old, &parent, Purpose::Replacement));
    log.0.learners = keep_site(&mut log.1, &old, &parent, id("A"), 0);
    for (purpose, rank_ms, expected) in [
        (Purpose::AutomaticRestore, 1, None),
        (Purpose::AutomaticRestore, u64::MAX, Some(Move::Return)),
        (Purpose::Replacement, 1, Some(Move::Return)),
    ] {
        let start = Start { holds_request: true, ..Start::default() };
        let mut guard =
            Guard::new(start, Stored { can_return: true, ..Stored::default() }, &log.view());
        let rival =
            Timeline { purpose, rank_ms: Some(rank_ms), ..Timeline::of(THEIRS, None, &log.view()) };
        let standing = Standing { is_serving: true, timeline: Some(rival), ..Standing::default() };
        let answer = Event::Polled(id("C"), foreign("C", Some(standing)));
        assert_eq!(guard.step(&log.view(), 0, answer).moves, expected, "{purpose:?} at {rank_ms}");
    }
}

#[test]
fn automatic_restore_on_the_seats_of_an_earlier_rival_keeps_serving() {
    let mut log = Log::with_standby();
    let parent = SnapshotMeta { last: LAST, configuration: log.0.clone() };
    log.1.lineage = begin(&log.1, &parent, Purpose::AutomaticRestore).lineage;
    log.1.lineage.as_mut().unwrap().inherited_ms = 5;
    log.0.cluster = Some(ClusterId(4));
    log.1.fenced = vec![(ClusterId(3), id("B"), String::new())];
    // With the same rank, the caller is the cluster whose archive was restored by mistake.
    for (rank_ms, is_replaced) in [(4, false), (5, true)] {
        let (purpose, sources, rank_ms) = (Purpose::Replacement, Vec::new(), Some(rank_ms));
        let timeline =
            Some(Timeline { purpose, sources, rank_ms, ..Timeline::of(THEIRS, None, &log.view()) });
        let seats = vec![Seat { id: id("A"), grpc: "A:9001".into(), site: None }];
        let standing = Standing { is_serving: true, timeline, seats, ..Standing::default() };
        let mut guard = log.start("", Stored::default());
        guard.step(&log.view(), 0, Event::Polled(id("C"), foreign("C", Some(standing))));
        assert_eq!(guard.state().is_replaced(), is_replaced);
    }
}

#[test]
fn automatic_restore_of_a_released_replacement_keeps_its_rank() {
    let mut log = Log::new("A");
    log.1.fenced = vec![(ClusterId(3), id("B"), String::new())];
    let released = Timeline::of(OURS, None, &log.view());
    let parent = SnapshotMeta { last: LAST, configuration: log.0.clone() };
    log.1 = begin(&log.1, &parent, Purpose::AutomaticRestore);
    assert_eq!(Timeline::of(THEIRS, None, &log.view()).rank_ms, released.rank_ms);
}

#[test]
fn automatic_restore_keeps_the_rank_of_a_request_whose_time_is_not_logged_yet() {
    let mut log = Log::new("A");
    let parent = SnapshotMeta { last: LAST, configuration: log.0.clone() };
    log.1 = begin(&log.1, &parent, Purpose::Replacement);
    let replacement = Timeline::of(OURS, None, &log.view());
    log.1 = begin(&log.1, &parent, Purpose::AutomaticRestore);
    assert_eq!(Timeline::of(THEIRS, None, &log.view()).rank_ms, replacement.rank_ms);
}

#[test]
fn empty_node_names_the_replaced_node_that_lists_it() {
    let log = Log(Configuration::bootstrap(ids("A")), Roster::default());
    let view = View { last: EntryId::default(), ..log.view() };
    let mut guard = Guard::new(Start::default(), Stored::default(), &view);
    let standing = Standing { state: State::Replaced { is_witness: false }, ..Standing::default() };
    let peer = foreign("AC", Some(standing)).unwrap();
    guard.step(&view, 0, Event::Contact { peer, lists_us: true });
    assert_eq!(guard.advice(&view), Some(Advice::StopReplaced(id("C"))));
}

#[test]
fn request_for_a_promotion_lasts_longer_on_a_slow_disk() {
    let log = Log::new("A");
    let view = View { leader: None, last: EntryId::default(), ..log.view() };
    for (sync_ms, moves) in [(1, Some(Move::Return)), (1_000, None)] {
        let start = Start { holds_request: true, sync_ms, ..Start::default() };
        let mut guard = Guard::new(start, Stored { can_return: true, ..Stored::default() }, &view);
        assert_eq!(guard.step(&view, 60_000, Event::Tick).moves, moves);
    }
}

#[test]
fn restored_node_never_advises_emptying_a_peer_that_serves() {
    for is_serving in [false, true] {
        let log = Log::new("A");
        let (mut guard, mut health) = (log.start("BC", UNCONFIRMED), Health::default());
        let standing = Standing { state: State::Serving, is_serving, ..Standing::default() };
        guard.step(&log.view(), 0, Event::Polled(id("C"), foreign("ABC", Some(standing))));
        guard.check(&log.view(), &mut health);
        let codes = Vec::from_iter(health.alarms.iter().map(|alarm| alarm.code));
        assert_eq!(codes, ["awaiting_peers", "split_cluster"]);
        for message in health.alarms.iter().map(|alarm| &alarm.message) {
            assert_eq!(message.starts_with("another cluster serves on"), is_serving, "{message}");
            assert_eq!(message.contains("start them"), !is_serving, "{message}");
        }
    }
}

#[test]
fn serving_node_reports_a_restored_node_that_waits_for_it() {
    let log = Log::new("A");
    let mut guard = log.start("", Stored::default());
    let state = State::Candidate { holds_request: false };
    let standing = Standing { state, awaited: ids("A"), ..Standing::default() };
    guard.step(&log.view(), 0, Event::Polled(id("C"), foreign("C", Some(standing))));
    assert_eq!(guard.advice(&log.view()), Some(Advice::ChooseCluster(id("C"))));
}
