//! The founding guard: unanimity, and holds.

use raftkv_replica::LocalFacts;
use raftkv_test_replicas::{Cluster, node};

fn guarded(size: usize, needs_all: bool) -> Cluster {
    let mut cluster = Cluster::reporting(&vec![0; size]);
    for id in cluster.ids() {
        cluster.configure(id, |replica| replica.with_founding_guard(needs_all));
    }
    cluster
}

fn is_founded(cluster: &mut Cluster) -> bool {
    cluster.tick(600);
    cluster.replicas.values().any(|replica| replica.raft().term() > 0)
}

fn hold(cluster: &mut Cluster, name: &str, reason: Option<&str>) {
    let mut facts = LocalFacts::default();
    facts.founding_hold = reason.map(str::to_owned);
    cluster.replica(node(name)).set_local_facts(facts);
}

#[test]
fn majority_founds_a_cluster_unless_all_founders_are_needed() {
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
