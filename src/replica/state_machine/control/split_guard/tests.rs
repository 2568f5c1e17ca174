//! The guard's rules for cases that need five nodes or an older release.

use raftkv_raft::{Options, Recovered};
use raftkv_storage::members::Predecessor;
use raftkv_storage::types::{Configuration, EntryId, HardState, SnapshotMeta};

use super::*;

const OURS: ClusterId = ClusterId(1);
const UNCONFIRMED: Restoration =
    Restoration { is_unconfirmed: true, origin: None, is_superseded: false };

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn ids(names: &str) -> BTreeSet<NodeId> {
    names.split(' ').map(id).collect()
}

/// Returns node A of a restored cluster with these voters.
fn raft(voters: &str) -> Raft {
    raft_with(voters, BTreeSet::new())
}

fn raft_with(voters: &str, learners: BTreeSet<NodeId>) -> Raft {
    let last = EntryId { term: RESTORE_TERM_GAP + 1, index: 1 << 40 };
    let bootstrap = Configuration::bootstrap(ids(voters));
    let configuration = Configuration { cluster: Some(OURS), learners, ..bootstrap.clone() };
    let recovered = Recovered {
        hard_state: HardState { term: last.term, vote: None },
        snapshot: Some(SnapshotMeta { last, configuration }),
        base: last,
        ..Recovered::default()
    };
    Raft::new(id("A"), Options::default(), bootstrap, recovered, 0)
}

fn foreign(members: &str, standing: Option<Standing>) -> Option<Sighting> {
    let (cluster, addresses) = (Some(ClusterId(2)), Addresses::default());
    Some(Sighting { cluster, members: ids(members), addresses, standing })
}

#[test]
fn only_named_voters_and_removed_nodes_count_toward_the_majority() {
    for (named, voters, removed, is_suspended) in [
        ("B", "A", None, true),
        ("B C", "A X Y", None, true),
        ("B C", "A B", None, false),
        ("B C", "A", Some("B"), false),
        ("B C D", "A B", None, true),
        ("B C D E", "A B", None, true),
        ("B C D E", "A B E", None, false),
    ] {
        let (mut guard, mut roster) =
            (SplitGuard::new(ids(named), false, UNCONFIRMED), Roster::without_founders());
        removed.into_iter().for_each(|name| roster.remove(id(name)));
        guard.tick(&raft(voters), &roster, 0);
        assert_eq!(guard.is_suspended(), is_suspended, "{voters} of A {named}");
    }
}

#[test]
fn unnamed_node_joins_only_a_confirmed_cluster() {
    let join = |name| MemberRequest::Join {
        id: id(name),
        addresses: Addresses::default(),
        stays_learner: false,
    };
    let mut guard = SplitGuard::new(ids("B C"), false, UNCONFIRMED);
    assert!(guard.refusal(&join("B")).is_none() && guard.refusal(&join("D")).is_some());
    guard.tick(&raft("A B"), &Roster::without_founders(), 0);
    assert!(guard.refusal(&join("D")).is_none());
}

#[test]
fn majority_pauses_while_a_named_peer_serves_another_cluster() {
    let standing = |is_serving| Some(Standing { is_serving, ..Standing::default() });
    let mut guard = SplitGuard::new(ids("B C"), false, UNCONFIRMED);
    for (sighting, is_suspended) in [
        (foreign("A B C D E", standing(true)), true),
        (foreign("A B C D E", standing(false)), false),
        // An unrelated cluster has reused the id and the address.
        (foreign("C D E", standing(true)), false),
        (foreign("A B C", None), false),
        (foreign("C", None), true),
        (None, false),
    ] {
        guard.observe(id("C"), sighting.clone());
        guard.tick(&raft("A B"), &Roster::without_founders(), 0);
        assert_eq!(guard.is_suspended(), is_suspended, "{sighting:?}");
    }
}

#[test]
fn minority_that_has_served_asks_its_peers_first_and_stops_for_good() {
    let mut guard = SplitGuard::new(ids("B C"), false, Restoration::default());
    for (peer, sighting, is_suspended) in
        [("B", None, true), ("C", None, false), ("C", foreign("C", None), true), ("C", None, true)]
    {
        guard.observe(id(peer), sighting);
        guard.tick(&raft("A"), &Roster::without_founders(), 0);
        assert_eq!(guard.is_suspended(), is_suspended);
    }
    assert_eq!(guard.state(), UNCONFIRMED);
}

/// A restore's index comes from the clock of its applier.
#[test]
fn node_with_a_fast_clock_adopts_the_other_restore() {
    let raft = raft("A");
    let own = Origin { cluster: OURS, voter: id("A"), last: raft.snapshot(), payload_hash: 7 };
    for (index, is_adopted) in [(own.last.index - 1, true), (own.last.index + 1, false)] {
        let last = EntryId { index, ..own.last };
        let theirs = Origin { cluster: ClusterId(2), voter: id("B"), last, ..own };
        let standing = Standing { awaited: ids("A"), origin: Some(theirs), ..Standing::default() };
        let state = Restoration { origin: Some(own), ..UNCONFIRMED };
        let mut guard = SplitGuard::new(ids("B C"), false, state);
        guard.observe(id("B"), foreign("B", Some(standing)));
        for now_ms in [0, SETTLE_MS] {
            guard.tick(&raft, &Roster::without_founders(), now_ms);
        }
        assert_eq!(guard.adopted(), is_adopted.then_some(theirs));
    }
}

#[test]
fn starting_voter_serves_only_after_polling_the_standby() {
    let (raft, mut roster) = (raft_with("A", ids("D")), Roster::without_founders());
    for (node, site) in [("A", "east"), ("D", "west")] {
        let record = roster.members.entry(id(node)).or_default();
        (record.site, record.addresses.grpc) = (Some(id(site)), format!("{node}:9001"));
    }
    let promoted = foreign("D", Some(Standing { fenced: [OURS].into(), ..Standing::default() }));
    for answer in [None, promoted] {
        let mut guard = SplitGuard::new(BTreeSet::new(), false, Restoration::default());
        guard.tick(&raft, &roster, 0);
        assert!(guard.is_suspended());
        guard.observe(id("D"), answer.clone());
        guard.tick(&raft, &roster, 0);
        assert_eq!(guard.is_suspended(), answer.is_some());
    }
}

#[test]
fn promotion_is_confirmed_by_a_majority_unless_the_old_cluster_serves() {
    let serving = || foreign("X A", Some(Standing { is_serving: true, ..Standing::default() }));
    for (voters, old, answer, confirms) in [
        ("A", 2, None, false),
        ("A B", 2, None, true),
        ("A B C", 2, serving(), false),
        ("A B C", 3, serving(), true),
    ] {
        let (raft, mut roster) = (raft(voters), Roster::without_founders());
        for (node, site) in [("A", "west"), ("B", "west"), ("C", "west"), ("X", "east")] {
            roster.members.entry(id(node)).or_default().site = Some(id(site));
            roster.fenced.push((ClusterId(old), id(node), String::new()));
        }
        roster.predecessor = Some(Predecessor::new(EntryId::default(), 0, roster.members.clone()));
        let mut guard = SplitGuard::default();
        guard.tick(&raft, &roster, 0);
        assert!(*guard.awaited() == ids("X") && !guard.may_confirm_promotion(&raft));
        guard.observe(id("X"), answer);
        guard.tick(&raft, &roster, 0);
        assert_eq!(guard.may_confirm_promotion(&raft), confirms, "{voters} {old}");
        assert!(guard.is_suspended() && guard.fenced().is_empty());
        roster.predecessor.as_mut().unwrap().is_tentative = false;
        guard.tick(&raft, &roster, 0);
        assert!(!guard.is_suspended() && guard.fenced().contains(&ClusterId(old)));
    }
}
