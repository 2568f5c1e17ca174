//! The founding guard: unanimity and holds. Also a new leader's wait for the other founders.

use raftkv_replica::LocalFacts;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, node};

fn guarded(size: usize, needs_all: bool) -> Cluster {
    let mut cluster = Cluster::reporting(&vec![0; size]);
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_founding_guard());
        let facts = LocalFacts { is_forced: !needs_all, ..LocalFacts::default() };
        cluster.replica(id).set_local_facts(facts);
    }
    cluster
}

fn is_founded(cluster: &mut Cluster) -> bool {
    cluster.tick(600);
    cluster.replicas.values().any(|replica| replica.raft().term() > 0)
}

fn hold(cluster: &mut Cluster, name: &str, reason: Option<&str>) {
    let facts = LocalFacts { founding_hold: reason.map(str::to_owned), ..LocalFacts::default() };
    cluster.replica(node(name)).set_local_facts(facts);
}

#[test]
fn majority_founds_a_cluster_only_if_the_start_is_forced() {
    for needs_all in [false, true] {
        let mut cluster = guarded(3, needs_all);
        cluster.cut_off.insert(node("C"));
        assert_eq!(is_founded(&mut cluster), !needs_all);
        cluster.cut_off.clear();
        assert!(is_founded(&mut cluster));
    }
}

#[test]
fn hold_on_one_founder_stops_all_and_gives_its_reason() {
    for size in [1, 3] {
        let mut cluster = guarded(size, true);
        hold(&mut cluster, "A", Some("the archive has data"));
        assert!(!is_founded(&mut cluster));
        assert_eq!(cluster.alarms(node("A")), ["founding_held"]);
        let reason = cluster.replica(node("A")).health().readiness.unwrap().not_ready.unwrap();
        assert_eq!((reason.code, &*reason.message), ("founding_held", "the archive has data"));
        hold(&mut cluster, "A", None);
        assert!(is_founded(&mut cluster));
    }
}

#[test]
fn held_node_recovers_from_an_existing_cluster() {
    let mut cluster = guarded(3, false);
    hold(&mut cluster, "C", Some("the archive has data"));
    assert!(is_founded(&mut cluster));
    cluster.assert_converges();
    assert!(cluster.alarms(node("C")).is_empty());
}

/// Founds a cluster of A, B and C while C is cut off. Its leader waits for the nodes in `founders`.
fn founded_without_c(founders: &[&str]) -> (Cluster, NodeId) {
    let mut cluster = guarded(3, false);
    for id in cluster.ids() {
        let founders = founders.iter().map(|name| node(name)).collect();
        cluster.configure(id, |replica| replica.with_founder_wait(founders));
    }
    cluster.cut_off.insert(node("C"));
    cluster.elected()
}

/// Returns the number of ticks until a write succeeds.
fn ticks_until_write(cluster: &mut Cluster, leader: NodeId) -> usize {
    let request = cluster.submit(leader, "SET k v");
    cluster.settle();
    for ticks in 0..1_000 {
        if let Some(outcome) = cluster.outcome(request) {
            assert!(outcome.is_ok(), "{outcome:?}");
            return ticks;
        }
        cluster.tick(1);
    }
    panic!("no outcome in 1,000 ticks");
}

#[test]
fn new_cluster_acknowledges_no_write_until_a_late_founder_can_vote() {
    for (founders, is_awaited) in [(&["A", "B", "C"][..], true), (&[], false)] {
        let (mut cluster, leader) = founded_without_c(founders);
        cluster.cut_off.clear();
        assert!(ticks_until_write(&mut cluster, leader) < 100);
        let late = cluster.replica(node("C")).raft();
        assert_eq!(late.last().index > 0 && !late.is_recovering(), is_awaited);
        if is_awaited {
            cluster.cut_off.insert(leader);
            let successor = cluster.elect();
            assert_eq!(ticks_until_write(&mut cluster, successor), 0);
        }
    }
}

#[test]
fn wait_for_a_founder_that_is_down_or_never_joins_is_bounded() {
    for (missing, ticks) in [("C", 50), ("D", 300)] {
        let (mut cluster, leader) = founded_without_c(&["A", "B", missing]);
        assert!(ticks_until_write(&mut cluster, leader).abs_diff(ticks) <= 2, "{missing}");
        assert_eq!(ticks_until_write(&mut cluster, leader), 0);
    }
}
