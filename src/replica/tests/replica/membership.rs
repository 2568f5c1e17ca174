//! Membership requests: joins, automatic promotion, the quorum guard and the roster.

use raftkv_raft::{Options, Recovered};
use raftkv_replica::limits::Limits;
use raftkv_replica::{Replica, RequestId, Settings};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::members::MemberRequest::{self, Promote, Remove, TransferLeader};
use raftkv_storage::members::{Addresses, MEMBERS_MAX};
use raftkv_storage::types::{Configuration, HardState, NodeId};
use raftkv_test_replicas::{Cluster, Shorthands, bulk, node};

fn at(host: &str) -> Addresses {
    Addresses { grpc: format!("{host}:9001"), ..Addresses::default() }
}

pub(super) fn join(name: &str, host: &str, stays_learner: bool) -> MemberRequest {
    MemberRequest::Join { id: node(name), addresses: at(host), stays_learner }
}

pub(super) fn founded(size: usize) -> Cluster {
    let mut cluster = Cluster::reporting(&vec![0; size]);
    cluster.replicas.iter_mut().for_each(|(id, replica)| replica.advertise(at(id.as_str())));
    ask(&mut cluster, TransferLeader(Some(node("A")))).unwrap();
    cluster.tick(10);
    cluster
}

fn submit(cluster: &mut Cluster, to: NodeId, change: MemberRequest) -> RequestId {
    cluster.next += 1;
    let request = RequestId(cluster.next);
    cluster.replica(to).change_members(request, change);
    request
}

pub(super) fn ask(cluster: &mut Cluster, change: MemberRequest) -> Result<i64, String> {
    let leader = cluster.elect();
    let request = submit(cluster, leader, change);
    cluster.await_admin(request)
}

#[track_caller]
pub(super) fn assert_refused(cluster: &mut Cluster, change: MemberRequest, reason: &str) {
    let leader = cluster.elect();
    let last = cluster.replica(leader).raft().last();
    let error = ask(cluster, change).unwrap_err();
    assert!(error.contains(reason), "{error}");
    assert_eq!(cluster.replica(leader).raft().last(), last);
}

fn start(cluster: &mut Cluster, name: &str, recovered: Recovered, keyspace: Keyspace) {
    let (id, seed) = (node(name), cluster.now_us + u64::from(name.as_bytes()[0]));
    let bootstrap = Configuration::bootstrap([id]);
    let mut replica = Replica::new(id, Options::default(), bootstrap, recovered, keyspace, seed)
        .with_settings(Settings::default());
    replica.advertise(at(name));
    cluster.replicas.insert(id, replica);
    cluster.wall_ms.insert(id, cluster.true_ms());
}

pub(super) fn start_empty(cluster: &mut Cluster, name: &str) {
    let recovered = Recovered { is_recovering: true, ..Recovered::default() };
    start(cluster, name, recovered, Keyspace::default());
}

pub(super) fn add(cluster: &mut Cluster, name: &str, stays_learner: bool) {
    start_empty(cluster, name);
    assert_eq!(ask(cluster, join(name, name, stays_learner)), Ok(1));
    cluster.tick(200);
}

/// Returns the leader's members: voters in upper case, learners in lower case.
pub(super) fn members(cluster: &mut Cluster) -> String {
    let leader = cluster.elect();
    let status = cluster.replica(leader).cluster_status();
    assert!(!status.change_in_progress);
    let members = status.members.into_iter();
    members.map(|member| if member.voter { member.id } else { member.id.to_lowercase() }).collect()
}

#[test]
fn joiner_is_promoted_unless_it_asked_to_stay_a_learner() {
    let mut cluster = founded(1);
    cluster.run(node("A"), "SET k v").unwrap();
    for (name, stays_learner) in [("B", true), ("C", true), ("D", false)] {
        add(&mut cluster, name, stays_learner);
        assert_eq!(ask(&mut cluster, join(name, name, stays_learner)), Ok(0));
    }
    assert_eq!(members(&mut cluster), "AbcD");
    assert_eq!(ask(&mut cluster, Promote(node("B"))), Ok(1));
    assert_eq!(ask(&mut cluster, Promote(node("B"))), Ok(0));
    assert_eq!(ask(&mut cluster, join("B", "B", true)), Ok(0));
    assert_eq!(members(&mut cluster), "ABcD");
    cluster.assert_converges();
    assert!(cluster.replicas.keys().all(|id| cluster.alarms(*id).is_empty()));
}

#[test]
fn joiner_never_founds_a_cluster_or_vouches_for_its_clock() {
    let mut cluster = founded(1);
    start_empty(&mut cluster, "B");
    cluster.tick(500);
    let joiner = cluster.replica(node("B"));
    assert_eq!((joiner.raft().term(), joiner.report().verified_ms), (0, 0));
}

#[test]
fn unreachable_learner_is_not_promoted_and_can_correct_its_address() {
    let mut cluster = founded(3);
    cluster.cut_off.insert(node("D"));
    add(&mut cluster, "D", false);
    assert_refused(&mut cluster, Promote(node("D")), "unreachable or has not caught up");
    assert_refused(&mut cluster, TransferLeader(Some(node("D"))), "it is a learner");
    assert_eq!(ask(&mut cluster, join("D", "corrected", false)), Ok(1));
    assert_eq!(members(&mut cluster), "ABCd");
}

#[test]
fn with_one_node_down_only_changes_that_keep_a_live_quorum_are_accepted() {
    let mut cluster = founded(3);
    cluster.cut_off.insert(node("C"));
    for live in ["A", "B"] {
        assert_refused(&mut cluster, Remove(node(live)), "no live quorum (down or catching up: C)");
    }
    assert_refused(&mut cluster, TransferLeader(Some(node("C"))), "unreachable");
    add(&mut cluster, "D", false);
    assert_eq!(members(&mut cluster), "ABCD");
    assert_eq!(ask(&mut cluster, Remove(node("C"))), Ok(1));
    assert_eq!(members(&mut cluster), "ABD");
}

#[test]
fn guard_relies_only_on_reports_from_after_the_request() {
    let mut cluster = founded(3);
    cluster.cut_off.insert(node("C"));
    let request = submit(&mut cluster, node("A"), Remove(node("B")));
    cluster.settle();
    assert!(cluster.await_admin(request).unwrap_err().contains("no live quorum"));
}

#[test]
fn concurrent_removals_are_checked_one_after_another() {
    let mut cluster = founded(5);
    cluster.cut_off.insert(node("E"));
    let requests = ["B", "C", "D"].map(|name| submit(&mut cluster, node("A"), Remove(node(name))));
    assert_eq!(requests.map(|request| cluster.await_admin(request).is_ok()), [true, true, false]);
    assert_eq!(members(&mut cluster), "ADE");
}

#[test]
fn leader_transfers_before_it_is_removed() {
    let mut cluster = founded(2);
    assert_eq!(ask(&mut cluster, Remove(node("A"))), Err("not the leader".to_owned()));
    assert!(!cluster.replica(node("A")).is_removed());
    assert_eq!(ask(&mut cluster, Remove(node("A"))), Ok(1));
    assert_eq!(ask(&mut cluster, Remove(node("A"))), Ok(0));
    assert!(cluster.replica(node("A")).is_removed());
    assert_eq!(cluster.run(node("B"), "SET k v"), Ok(vec![Reply::Ok]));
    assert_refused(&mut cluster, Remove(node("B")), "last voter");
    assert_refused(&mut cluster, TransferLeader(None), "no other voter");
}

#[test]
fn used_ids_and_addresses_are_refused() {
    let mut cluster = founded(4);
    ask(&mut cluster, Remove(node("D"))).unwrap();
    cluster.cut_off.insert(node("C"));
    assert_refused(&mut cluster, join("D", "new", false), "was removed");
    assert_refused(&mut cluster, join("C", "new", false), "already a member");
    assert_refused(&mut cluster, join("E", "C", false), "belongs to node C");
    assert_refused(&mut cluster, Remove(node("Z")), "not a member");
}

#[test]
fn number_of_members_is_limited() {
    let mut cluster = founded(1);
    for name in (1..MEMBERS_MAX).map(|number| number.to_string()) {
        cluster.cut_off.insert(node(&name));
        assert_eq!(ask(&mut cluster, join(&name, &name, true)), Ok(1));
    }
    assert_refused(&mut cluster, join("Z", "Z", true), "at most 64 members");
}

#[test]
fn change_that_loses_its_leader_is_unknown_and_its_roster_is_undone() {
    let mut cluster = founded(3);
    cluster.cut_off.extend([node("A"), node("D")]);
    let request = submit(&mut cluster, node("A"), join("D", "D", false));
    assert!(cluster.await_admin(request).unwrap_err().contains("unknown"));
    assert_eq!(cluster.replica(node("A")).roster().members.len(), 4);
    cluster.elect();
    cluster.assert_converges();
    assert_eq!(cluster.replica(node("A")).roster().members.len(), 3);
}

#[test]
fn new_address_is_logged_and_keeps_the_role() {
    let mut cluster = founded(2);
    add(&mut cluster, "C", true);
    for (name, founding) in [("A", at("A")), ("B", at("B")), ("C", Addresses::default())] {
        let moved = at(&format!("new-{name}"));
        cluster.replica(node(name)).advertise(moved.clone());
        cluster.tick(100);
        let record = &cluster.replica(node("B")).keyspace().cluster().roster.members[&node(name)];
        assert_eq!((&record.addresses, &record.founding), (&moved, &founding));
    }
    assert_eq!(members(&mut cluster), "ABc");
}

#[test]
fn restart_at_every_entry_of_a_change_completes_or_undoes_it() {
    let mut cluster = founded(1);
    add(&mut cluster, "B", false);
    ask(&mut cluster, Remove(node("B"))).unwrap();
    let log = cluster.logs[&node("A")].clone();
    let mut outcomes = Vec::new();
    for end in 3..=log.len() {
        let hard_state = HardState { term: 1, vote: None };
        let recovered =
            Recovered { hard_state, entries: log[..end].to_vec(), ..Recovered::default() };
        for name in ["A", "B"] {
            start(&mut cluster, name, recovered.clone(), Keyspace::default());
        }
        cluster.tick(300);
        outcomes.push((members(&mut cluster), cluster.replica(node("B")).is_removed()));
    }
    outcomes.dedup();
    // The learner stays one if the crash came before its wish for promotion was logged.
    let expected = [("A", false), ("Ab", false), ("AB", false), ("A", true)];
    assert_eq!(outcomes, expected.map(|(members, is_removed)| (members.to_owned(), is_removed)));
}

#[test]
fn snapshot_keeps_roles_addresses_and_tombstones() {
    let mut cluster = founded(2);
    add(&mut cluster, "C", false);
    add(&mut cluster, "D", true);
    ask(&mut cluster, Remove(node("B"))).unwrap();
    let roster = cluster.replica(node("A")).roster().clone();
    let ((meta, view), mut bytes) = (cluster.replica(node("A")).snapshot(), Vec::new());
    view.write_to(&mut bytes).unwrap();
    let recovered = Recovered { base: meta.last, snapshot: Some(meta), ..Recovered::default() };
    for name in ["A", "C", "D"] {
        start(&mut cluster, name, recovered.clone(), Keyspace::read_from(&mut &bytes[..]).unwrap());
        assert_eq!(*cluster.replica(node(name)).roster(), roster);
    }
    assert_eq!(members(&mut cluster), "ACd");
}

#[test]
fn clocks_of_learners_do_not_count_and_those_of_new_voters_do() {
    let mut cluster = founded(1);
    for (name, stays_learner) in [("B", false), ("C", false), ("D", true), ("E", true)] {
        add(&mut cluster, name, stays_learner);
    }
    cluster.run(node("A"), "SET k v EX 60").unwrap();
    for name in ["A", "D", "E"] {
        cluster.skew(node(name), 3_600_000);
    }
    cluster.tick(50);
    assert_eq!(cluster.run(node("A"), "GET k"), Ok(vec![bulk("v")]));
}

#[test]
fn status_shows_health_and_lag() {
    let mut cluster = founded(3);
    add(&mut cluster, "D", true);
    cluster.cut_off.insert(node("C"));
    cluster.run(node("A"), "SET k v").unwrap();
    start_empty(&mut cluster, "D");
    cluster.tick(20);
    let status = cluster.replica(node("A")).cluster_status();
    let rows = status.members.iter().map(|row| (&*row.role, &*row.health, row.lag.unwrap()));
    let expected = [
        ("leader", "healthy", 0),
        ("follower", "healthy", 0),
        ("follower", "unreachable", 1),
        ("learner", "catching_up", status.commit_index),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
}

/// Lets an empty node with other settings or limits ask to join.
fn add_with(cluster: &mut Cluster, stays_learner: bool, change: impl Fn(Replica) -> Replica) {
    start_empty(cluster, "D");
    cluster.configure(node("D"), change);
    assert_eq!(ask(cluster, join("D", "D", stays_learner)), Ok(1));
    cluster.tick(200);
}

fn with_maxmemory(bytes: u64) -> impl Fn(Replica) -> Replica {
    let settings = Settings { maxmemory: bytes, ..Settings::default() };
    move |replica| replica.with_settings(settings)
}

#[test]
fn joiner_that_cannot_hold_the_data_gets_none_and_is_not_promoted() {
    let mut cluster = founded(3);
    cluster.run(node("A"), "SETBIT large 8000000 1").unwrap();
    add_with(&mut cluster, false, with_maxmemory(500_000));
    assert_eq!(members(&mut cluster), "ABCd");
    assert_refused(&mut cluster, Promote(node("D")), "its maxmemory is 500000 bytes");
    assert_eq!(cluster.run(node("A"), "SET k v"), Ok(vec![Reply::Ok]));
    assert_eq!(cluster.replica(node("D")).raft().last().index, 0);
    assert_eq!(cluster.alarms(node("B")), ["learner_too_small"]);
}

#[test]
fn learner_as_large_as_the_voters_follows_a_cluster_that_is_over_its_limit() {
    let mut cluster = founded(1);
    cluster.configure(node("A"), with_maxmemory(500_000));
    cluster.tick(10);
    cluster.run(node("A"), "SETBIT large 8000000 1").unwrap();
    add_with(&mut cluster, false, with_maxmemory(500_000));
    assert_eq!(members(&mut cluster), "AD");
    assert_eq!(cluster.alarms(node("D")), ["out_of_memory"]);
}

#[test]
fn learner_does_not_limit_the_size_of_an_entry_and_needs_a_snapshot_for_a_larger_one() {
    let mut cluster = founded(1);
    let limits = Limits::default().within_segment(4 << 20);
    add_with(&mut cluster, true, |replica| replica.with_limits(limits));
    let write = format!("SET k {}", "x".repeat(2 * limits.entry_bytes()));
    assert_eq!(cluster.run(node("A"), &write), Ok(vec![Reply::Ok]));
    cluster.tick(10);
    assert!(cluster.replica(node("A")).raft().wants_snapshot());
}

#[test]
fn learner_below_the_feature_level_gets_no_entries() {
    let mut cluster = founded(1);
    let supported_level = FeatureLevel(FeatureLevel::LATEST.0 - 1);
    let settings = Settings { supported_level, ..Settings::default() };
    add_with(&mut cluster, true, |replica| replica.with_settings(settings));
    assert_eq!(cluster.replica(node("D")).raft().last().index, 0);
    assert_eq!(cluster.alarms(node("A")), ["version_too_old"]);
}

#[test]
fn spare_replaces_a_voter_that_stays_dead_and_a_read_replica_does_not() {
    let mut cluster = founded(3);
    add(&mut cluster, "D", true);
    start_empty(&mut cluster, "E");
    let settings = Settings { replace_after_ms: 3_000, ..Settings::default() };
    cluster.configure(node("E"), |replica| replica.with_settings(settings));
    assert_eq!(ask(&mut cluster, join("E", "E", true)), Ok(1));
    // Two short outages do not add up.
    for _ in 0..2 {
        cluster.tick(200);
        cluster.cut_off.insert(node("C"));
        cluster.tick(250);
        cluster.cut_off.clear();
    }
    cluster.tick(50);
    assert_eq!(members(&mut cluster), "ABCde");
    cluster.cut_off.insert(node("C"));
    cluster.tick(400);
    assert_eq!(members(&mut cluster), "ABdE");
    cluster.cut_off.insert(node("B"));
    cluster.tick(400);
    assert_eq!(members(&mut cluster), "ABdE");
}
