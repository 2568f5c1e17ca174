//! Readiness, the alarms for outages, and the number of failures that a cluster tolerates.

use raftkv_replica::{DiskState, LocalFacts, Polled, RequestId};
use raftkv_storage::health::Readiness;
use raftkv_storage::members::MemberRequest::Promote;
use raftkv_test_replicas::{Cluster, Shorthands, batch, node};

use super::membership::{add, ask, founded, join, start_empty};

/// Enough ticks for an alarm, or for a node to count as behind.
const LONG: usize = 700;

fn readiness(cluster: &Cluster, name: &str) -> Readiness {
    cluster.replicas[&node(name)].health().readiness.unwrap()
}

fn reason(cluster: &Cluster, name: &str) -> &'static str {
    readiness(cluster, name).not_ready.map_or("ready", |reason| reason.code)
}

fn reasons(cluster: &Cluster) -> Vec<&'static str> {
    cluster.replicas.keys().map(|id| reason(cluster, id.as_str())).collect()
}

fn tolerated(cluster: &Cluster) -> Vec<u32> {
    cluster.replicas.keys().map(|id| readiness(cluster, id.as_str()).failures_tolerated).collect()
}

fn set_facts(cluster: &mut Cluster, name: &str, change: impl FnOnce(&mut LocalFacts)) {
    let mut facts = LocalFacts::default();
    change(&mut facts);
    cluster.replica(node(name)).set_local_facts(facts);
    cluster.tick(5);
}

fn set_disk(cluster: &mut Cluster, name: &str, disk: DiskState) {
    cluster.replica(node(name)).set_disk(disk);
    cluster.tick(5);
}

#[test]
fn start_up_and_failover_raise_no_alarm() {
    let mut cluster = Cluster::reporting(&[0; 3]);
    let run = |cluster: &mut Cluster| {
        for _ in 0..LONG {
            cluster.tick(1);
            let running = cluster.replicas.keys().filter(|id| !cluster.cut_off.contains(id));
            assert_eq!(running.flat_map(|id| cluster.alarms(*id)).collect::<Vec<_>>(), [""; 0]);
        }
    };
    assert_eq!(reasons(&cluster), ["no_leader"; 3]);
    run(&mut cluster);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![1; 3]));
    let old = cluster.elect();
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    // The survivors need no further poll to be ready again.
    assert_eq!(reasons(&cluster).iter().filter(|reason| **reason == "ready").count(), 2);
    run(&mut cluster);
    assert_eq!((reason(&cluster, new.as_str()), tolerated(&cluster)), ("ready", vec![0; 3]));
}

#[test]
fn lost_quorum_raises_an_alarm_that_names_the_missing_voters() {
    let mut cluster = founded(3);
    cluster.cut_off.extend(["B", "C"].map(node));
    cluster.tick(100);
    assert_eq!((reason(&cluster, "A"), cluster.alarms(node("A"))), ("no_leader", vec![]));
    for _ in 0..LONG {
        cluster.tick(1);
        assert!(!cluster.alarms(node("A")).contains(&"no_leader"));
    }
    assert_eq!(cluster.alarms(node("A")), ["no_quorum"]);
    let status = cluster.replica(node("A")).cluster_status();
    assert_eq!((status.quorum, status.failures_tolerated), (Some(false), Some(0)));
    let own = &status.members[0];
    assert_eq!((&*own.health, own.ready), ("degraded", Some(false)));
    assert!(own.alarms[0].message.contains("B: unreachable, C: unreachable"), "{own:?}");
    cluster.cut_off.clear();
    for _ in 0..200 {
        cluster.tick(1);
        assert_eq!(cluster.alarms(node("A")), [""; 0]);
    }
    assert_eq!(reasons(&cluster), ["ready"; 3]);
}

#[test]
fn voters_that_cannot_sync_do_not_count() {
    let mut cluster = founded(5);
    assert_eq!(tolerated(&cluster), [2; 5]);
    set_disk(&mut cluster, "E", DiskState::Full);
    assert_eq!((tolerated(&cluster), cluster.alarms(node("E"))), (vec![1; 5], vec!["disk_full"]));
    set_disk(&mut cluster, "D", DiskState::Hung);
    assert_eq!(tolerated(&cluster), [0; 5]);
    assert_eq!(reasons(&cluster), ["ready", "ready", "ready", "disk_hung", "disk_full"]);
    set_disk(&mut cluster, "C", DiskState::Overloaded);
    assert_eq!(reasons(&cluster)[..3], ["no_quorum", "no_quorum", "disk_overloaded"]);
    cluster.tick(LONG);
    assert_eq!(cluster.alarms(node("B")), ["no_quorum"]);
    set_disk(&mut cluster, "C", DiskState::Healthy);
    assert_eq!(reasons(&cluster)[..3], ["ready"; 3]);
}

#[test]
fn followers_are_not_ready_while_their_leader_refuses_writes() {
    let mut cluster = founded(1);
    add(&mut cluster, "B", true);
    set_disk(&mut cluster, "A", DiskState::Full);
    assert_eq!(reasons(&cluster), ["disk_full", "no_quorum"]);
    set_disk(&mut cluster, "A", DiskState::Healthy);
    set_facts(&mut cluster, "A", |facts| facts.is_stopping = true);
    assert_eq!(reasons(&cluster), ["stopping", "ready"]);
    set_facts(&mut cluster, "A", |facts| facts.is_locked = true);
    assert_eq!(reasons(&cluster), ["loading", "ready"]);
}

#[test]
fn no_node_is_ready_while_the_leader_cannot_commit() {
    let mut cluster = founded(1);
    add(&mut cluster, "B", true);
    let replica = cluster.replica(node("A"));
    replica.submit(RequestId(99), batch("SET k v"));
    let last = replica.iterate(|| 0).write.entries.last().unwrap().id;
    cluster.tick(LONG);
    assert_eq!(reasons(&cluster), ["commit_stalled", "leader_not_ready"]);
    assert_eq!(cluster.alarms(node("A")), ["commit_stalled"]);
    cluster.replica(node("A")).persisted(last);
    cluster.tick(20);
    assert_eq!((reasons(&cluster), cluster.alarms(node("A"))), (vec!["ready"; 2], vec![]));
}

#[test]
fn follower_that_does_not_store_the_log_falls_behind() {
    let mut cluster = founded(3);
    cluster.submit(node("A"), "SET k v");
    cluster.turn(node("A"));
    let append = cluster.network.iter().position(|envelope| envelope.to == node("C")).unwrap();
    let append = cluster.network.remove(append).unwrap();
    let replica = cluster.replica(node("C"));
    replica.step(append);
    let last = replica.iterate(|| 0).write.entries.last().unwrap().id;
    cluster.tick(100);
    assert_eq!(reasons(&cluster), ["ready"; 3]);
    cluster.tick(LONG);
    assert_eq!(reasons(&cluster), ["ready", "ready", "catching_up"]);
    assert_eq!(tolerated(&cluster), [0; 3]);
    cluster.replica(node("C")).persisted(last);
    cluster.tick(10);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![1; 3]));
}

#[test]
fn follower_that_cannot_forward_says_so() {
    let mut cluster = founded(3);
    set_facts(&mut cluster, "B", |facts| facts.forwarding_silence_ms = Some(50));
    set_facts(&mut cluster, "C", |facts| facts.forwarding_silence_ms = Some(4_000));
    assert_eq!(reasons(&cluster), ["ready", "ready", "leader_unreachable"]);
    cluster.tick(LONG);
    assert_eq!(cluster.alarms(node("C")), ["leader_unreachable"]);
}

#[test]
fn broken_link_between_followers_costs_a_failure() {
    let mut cluster = founded(3);
    cluster.failed_polls.insert((node("B"), node("C")));
    cluster.tick(LONG);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![0; 3]));
    let alarms: Vec<_> = cluster.replicas.keys().map(|id| cluster.alarms(*id)).collect();
    assert_eq!(alarms, [vec![], vec!["peer_unreachable"], vec![]]);
}

#[test]
fn node_that_no_leader_reaches_does_not_claim_a_lost_quorum() {
    let mut cluster = founded(5);
    cluster.cut_off.insert(node("E"));
    for _ in 0..LONG {
        cluster.tick(1);
        // Only E's polls of B get through. Their later time outdates the harness' failed poll.
        let (report, now_us) = (cluster.replica(node("B")).report(), cluster.now_us);
        cluster.replica(node("E")).handle_polled(
            node("B"),
            now_us + 20_000,
            Polled::Report(report),
        );
    }
    assert_eq!((reason(&cluster, "E"), tolerated(&cluster)), ("no_leader", vec![1; 5]));
    let alarms = cluster.alarms(node("E"));
    assert!(alarms.contains(&"no_leader") && !alarms.contains(&"no_quorum"), "{alarms:?}");
}

#[test]
fn joining_nodes_are_ready_only_when_they_vote() {
    let mut cluster = founded(1);
    for name in ["B", "C"] {
        start_empty(&mut cluster, name);
        ask(&mut cluster, join(name, name, false)).unwrap();
    }
    let mut has_waited = false;
    for _ in 0..300 {
        cluster.tick(1);
        for (id, replica) in &cluster.replicas {
            let votes = replica.raft().committed_configuration().voters.contains(id);
            assert!(votes || reason(&cluster, id.as_str()) != "ready", "{id}");
        }
        has_waited |= reasons(&cluster).contains(&"awaiting_promotion");
    }
    assert!(has_waited);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![1; 3]));
}

#[test]
fn permanent_learner_is_ready_and_does_not_count() {
    let mut cluster = founded(2);
    add(&mut cluster, "C", true);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![0; 3]));
    ask(&mut cluster, Promote(node("C"))).unwrap();
    cluster.tick(10);
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![1; 3]));
}

#[test]
fn late_founder_counts_only_once_it_votes() {
    let mut cluster = Cluster::reporting(&[0; 3]);
    let late = node("C");
    cluster.cut_off.insert(late);
    let leader = cluster.elect();
    cluster.tick(20);
    assert_eq!(reasons(&cluster), ["ready", "ready", "no_leader"]);
    cluster.cut_off.clear();
    for _ in 0..300 {
        let counts = readiness(&cluster, leader.as_str()).failures_tolerated == 1;
        let is_ready = reason(&cluster, "C") == "ready";
        let raft = cluster.replicas[&late].raft();
        assert!(!(counts || is_ready) || !raft.is_recovering() && raft.last().index > 0);
        cluster.tick(1);
    }
    assert_eq!((reasons(&cluster), tolerated(&cluster)), (vec!["ready"; 3], vec![1; 3]));
}
