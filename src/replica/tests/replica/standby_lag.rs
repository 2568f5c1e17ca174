//! The standby's lag in seconds, and its alarm. A tick is 10 ms.

use std::ops::Range;

use raftkv_test_replicas::{Cluster, node};

use super::membership::start_empty;
use super::sites::{switch, two_sites};

fn lag_ms(cluster: &Cluster, at: &str, of: &str) -> Option<u64> {
    let members = cluster.replicas[&node(at)].cluster_status().members;
    members.iter().find(|member| member.id == of).unwrap().lag_seconds.map(|lag| lag.ms)
}

#[track_caller]
fn assert_lag(cluster: &Cluster, viewers: &str, of: &str, expected_ms: Range<u64>) {
    for at in viewers.split(' ') {
        let lag_ms = lag_ms(cluster, at, of);
        assert!(lag_ms.is_some_and(|ms| expected_ms.contains(&ms)), "{of} on {at}: {lag_ms:?}");
    }
}

fn alarmed(cluster: &Cluster) -> String {
    let ids = cluster.ids().into_iter();
    ids.filter(|id| cluster.alarms(*id).contains(&"standby_lag")).map(|id| id.to_string()).collect()
}

#[test]
fn silence_counts_as_lag_on_both_sides_of_an_idle_cluster() {
    let mut cluster = two_sites(3, "D E");
    assert_lag(&cluster, "A B D E", "D", 0..50);
    assert_eq!(lag_ms(&cluster, "A", "B"), None);
    cluster.cut_off.insert(node("D"));
    cluster.tick(990);
    assert_eq!(alarmed(&cluster), "");
    cluster.tick(10);
    assert_lag(&cluster, "A B D E", "D", 10_000..10_050);
    assert_eq!(alarmed(&cluster), "ABCD");
    let status = cluster.replica(node("A")).cluster_status();
    assert!(status.members[..3].iter().all(|member| member.ready == Some(true)));
    assert_eq!(status.failures_tolerated, Some(1));
    assert_lag(&cluster, "A", "E", 0..50);
    cluster.cut_off.clear();
    cluster.tick(20);
    assert_eq!(alarmed(&cluster), "");
}

#[test]
fn lag_outlasts_a_restart_and_a_failover() {
    let mut cluster = two_sites(3, "D");
    cluster.cut_off.insert(node("D"));
    cluster.tick(100);
    for name in ["B", "C"] {
        start_empty(&mut cluster, name);
        cluster.tick(200);
    }
    cluster.cut_off.insert(node("A"));
    cluster.tick(200);
    cluster.elect();
    assert_lag(&cluster, "B C", "D", 7_000..7_100);
}

#[test]
fn node_without_evidence_never_shows_a_small_lag() {
    let mut cluster = two_sites(3, "D");
    cluster.cut_off.insert(node("D"));
    cluster.failed_polls.extend(["A", "B"].map(|peer| (node("C"), node(peer))));
    start_empty(&mut cluster, "C");
    cluster.tick(500);
    assert_eq!(lag_ms(&cluster, "C", "D"), None);
    cluster.tick(700);
    assert_lag(&cluster, "C", "D", 10_000..12_001);
}

#[test]
fn standby_that_answers_but_stores_nothing_lags_from_the_first_missing_write() {
    let mut cluster = two_sites(3, "D");
    let settings = raftkv_replica::Settings { maxmemory: 1, ..raftkv_replica::Settings::default() };
    cluster.configure(node("D"), |replica| replica.with_settings(settings));
    for _ in 0..4 {
        cluster.run(node("A"), "INCR k").unwrap();
        cluster.tick(100);
    }
    // After the first write, the learner has no memory for the later ones.
    assert_lag(&cluster, "A D", "D", 2_950..3_050);
    cluster.cut_off.insert(node("A"));
    cluster.tick(200);
    assert_lag(&cluster, "B C D", "D", 4_950..5_050);
}

#[test]
fn switch_keeps_the_lag_of_each_old_voter() {
    let mut cluster = two_sites(3, "D E F");
    cluster.cut_off.insert(node("C"));
    cluster.tick(300);
    switch(&mut cluster, "west");
    assert_lag(&cluster, "A D", "A", 0..500);
    assert_lag(&cluster, "A D", "C", 3_000..5_000);
    assert_eq!(lag_ms(&cluster, "D", "E"), None);
}

#[test]
fn standby_that_has_lost_its_disk_shows_no_small_lag() {
    let mut cluster = two_sites(3, "D");
    cluster.run(node("A"), "SET k v").unwrap();
    start_empty(&mut cluster, "D");
    // D's memory limit is too small for the data, so D stays empty.
    let settings = raftkv_replica::Settings { maxmemory: 1, ..raftkv_replica::Settings::default() };
    cluster.configure(node("D"), |replica| replica.with_settings(settings));
    cluster.tick(100);
    assert_eq!(["A", "B"].map(|at| lag_ms(&cluster, at, "D")), [None; 2]);
    cluster.tick(950);
    assert_eq!(alarmed(&cluster), "ABC");
}
