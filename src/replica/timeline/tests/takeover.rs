//! The parts of `--replace` that the search leaves out: peer flags, and the messages.

use raftkv_storage::health::Health;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, Configuration, EntryId, Index, SnapshotMeta};

use super::guard::{LAST, Log, id};
use super::ids;
use crate::timeline::{
    Electorate, Event, Guard, Origin, Peer, Purpose, Source, Standing, Start, State, Stored, View,
    begin,
};

const PARENT: ClusterId = ClusterId(7);

/// A node of A, B and C that has restored a backup which ends at `index`.
struct Restored {
    name: &'static str,
    log: Log,
    guard: Guard,
}

impl Restored {
    fn new(name: &'static str, index: Index, source: Source) -> Self {
        let cluster = ClusterId(name.as_bytes()[0].into());
        let configuration =
            Configuration { cluster: Some(PARENT), ..Configuration::bootstrap(ids("ABC")) };
        let parent = SnapshotMeta { last: EntryId { term: 1, index }, configuration };
        let mut log = Log::new(name);
        (log.0.cluster, log.1) =
            (Some(cluster), begin(&Roster::default(), &parent, Purpose::Replacement));
        let origin = Origin { cluster, voter: id(name), last: LAST, payload_hash: index.into() };
        let stored = Stored { is_unconfirmed: true, origin: Some(origin), ..Stored::default() };
        let start = Start { named: &ids("ABC") - &ids(name), ..Start::default() };
        let stored = Stored { takeover: Some(source), ..stored };
        let guard = Guard::new(start, stored, &view(name, &log));
        Self { name, log, guard }
    }

    fn answer(&self) -> Peer {
        let standing = self.guard.standing(&view(self.name, &self.log));
        let peer = Peer::new(id(self.name), self.log.0.cluster, standing);
        Peer { members: self.log.0.members(), ..peer }
    }

    fn poll(&mut self, other: &Self) {
        let (theirs, peer) = (view(other.name, &other.log), other.answer());
        self.guard.note_found_index(theirs.id, other.guard.found_index(&theirs));
        self.step(0, Event::Polled(theirs.id, Some(peer)));
    }

    /// Returns the number of nodes that it admits.
    fn step(&mut self, elapsed_ms: u64, event: Event) -> usize {
        self.guard.step(&view(self.name, &self.log), elapsed_ms, event).admits.len()
    }
}

fn view<'a>(name: &str, log: &'a Log) -> View<'a> {
    View { id: id(name), leader: Some(id(name)), ..log.view() }
}

#[test]
fn only_found_data_gives_way_to_newer_or_chosen_data() {
    use Source::{Chosen, Found};
    for (own, theirs, starts_empty) in [
        ((5, Found), (9, Found), true),
        ((9, Found), (5, Found), false),
        ((9, Found), (5, Chosen), true),
        ((5, Found), (5, Chosen), false),
        ((5, Chosen), (9, Found), false),
        ((5, Chosen), (9, Chosen), false),
    ] {
        let mut node = Restored::new("A", own.0, own.1);
        node.poll(&Restored::new("B", theirs.0, theirs.1));
        assert_eq!(node.guard.starts_empty(), starts_empty, "{own:?} beside {theirs:?}");
    }
}

#[test]
fn answer_without_a_found_index_decides_nothing_if_it_is_from_a_poll_of_the_parent() {
    let (mut node, older) =
        (Restored::new("A", 9, Source::Found), Restored::new("B", 5, Source::Found));
    node.step(0, Event::Contact { peer: older.answer(), lists_us: false });
    assert!(!node.guard.starts_empty());
}

#[test]
fn newer_data_gives_way_to_a_cluster_that_has_grown() {
    let (mut late, mut grown) =
        (Restored::new("A", 9, Source::Found), Restored::new("B", 5, Source::Found));
    grown.log.0.learners = ids("C");
    late.poll(&grown);
    assert!(late.guard.starts_empty());
    assert_eq!(late.guard.dropped_index(), Some(9));
}

#[test]
fn found_backup_waits_for_a_silent_peer_until_the_start_is_forced() {
    for (source, is_forced, expected_s) in [
        (Source::Chosen, false, Some(5)),
        (Source::Found, false, None),
        (Source::Found, true, Some(5)),
    ] {
        let mut node = Restored::new("A", 5, source);
        node.guard.set_forced(is_forced);
        let mut empty = Peer::new(id("B"), None, Default::default());
        (empty.standing.chosen, empty.addresses.grpc) = (node.log.0.cluster, "b:9001".to_owned());
        let admits = |_: &u64| node.step(1_000, Event::Polled(id("B"), Some(empty.clone()))) > 0;
        assert_eq!((1..60).find(admits), expected_s, "{source:?}");
        let mut health = Health::default();
        node.guard.check(&view("A", &node.log), &mut health);
        let message = &health.alarms[0].message;
        let names_both = message.contains("(missing: C)") && message.contains("force-start");
        assert_eq!(names_both, expected_s.is_none(), "{message}");
    }
}

#[test]
fn node_that_meets_its_serving_parent_says_so_after_a_restart() {
    let (mut node, mut parent) = (Restored::new("A", 5, Source::Found), Log::new("B"));
    parent.0.cluster = Some(PARENT);
    let serving = view("B", &parent);
    let standing = Guard::new(Start::default(), Stored::default(), &serving).standing(&serving);
    let peer = Peer::new(id("B"), Some(PARENT), standing);
    node.step(0, Event::Contact { peer, lists_us: false });
    node.guard.date_stop(86_400_000);

    let (stored, view) = (node.guard.stored(), view("A", &node.log));
    let (guard, mut health) = (Guard::new(Start::default(), stored, &view), Health::default());
    assert_eq!(guard.state(), State::Replaced { is_witness: false });
    guard.check(&view, &mut health);
    let message = &health.alarms[0].message;
    assert!(
        message.contains("not taken over, because at 1970-01-02T00:00:00Z node B"),
        "{message}"
    );
}

#[test]
fn removed_node_in_the_flags_is_awaited_only_once_the_old_voters_have_a_majority() {
    let (mut node, removed) =
        (Restored::new("A", 5, Source::Chosen), Restored::new("C", 5, Source::Chosen));
    node.guard.set_electorate(Electorate::new(vec![ids("ABD")], ids("C")));
    node.step(0, Event::Contact { peer: removed.answer(), lists_us: false });
    assert!(!node.guard.awaited().contains(&id("C")));

    node.log.0.voters = ids("AB");
    (0..5).for_each(|_| _ = node.step(1_000, Event::Tick));
    assert_eq!(node.guard.state(), State::Serving);
    assert!(node.guard.awaited().contains(&id("C")));
}

#[test]
fn peer_that_the_flags_lack_offers_its_newer_backup() {
    let (mut node, added) =
        (Restored::new("A", 5, Source::Found), Restored::new("D", 9, Source::Found));
    let mut peer = added.answer();
    "d:9001".clone_into(&mut peer.addresses.grpc);
    node.step(0, Event::Contact { peer, lists_us: false });
    assert!(node.guard.awaited().contains(&id("D")));
    assert_eq!(node.guard.caller_address(id("D")).unwrap(), "d:9001");
    node.poll(&added);
    assert!(node.guard.starts_empty());
}

#[test]
fn only_a_member_that_has_restored_the_data_confirms_the_majority() {
    for (has_restored, expected) in [(true, false), (false, true)] {
        let mut node = Restored::new("A", 5, Source::Chosen);
        node.log.0.voters = ids("AD");
        let mut member = Peer { id: id("D"), ..node.answer() };
        member.standing.state = State::Serving;
        member.standing.origin.take_if(|_| !has_restored);
        node.step(0, Event::Polled(id("D"), Some(member)));
        assert_eq!(node.guard.stored().is_unconfirmed, expected);
    }
}

#[test]
fn takeover_waits_while_its_parent_answers_without_a_state() {
    for (source, waits) in [(Source::Chosen, true), (Source::FoundWithOverride, false)] {
        let mut node = Restored::new("A", 5, source);
        for name in ["B", "C"] {
            let empty = Peer::new(id(name), None, Standing::default());
            node.step(0, Event::Polled(id(name), Some(empty)));
        }
        for _ in 0..10 {
            let peer = Peer::new(id("B"), Some(PARENT), Standing::unknown());
            node.step(1_000, Event::Contact { peer, lists_us: false });
        }
        assert_eq!(node.guard.is_looking(), waits, "{source:?}");
    }
}
