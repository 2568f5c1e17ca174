//! Leader fitness: when a leader gives way for its disk or its connections, and when it stays.

use raftkv_raft::{ElectionEvent, Role, Unfitness};
use raftkv_replica::DiskState;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, node};

/// Far longer than any decision takes.
const SETTLE_TICKS: usize = 1_000;

/// Returns a cluster that A leads by its priority.
fn led_by_a<const NODES: usize>() -> (Cluster, [NodeId; NODES]) {
    let mut cluster = Cluster::reporting(&[1, 0, 0, 0, 0][..NODES]);
    assert_eq!(cluster.elect(), node("A"));
    cluster.tick(20);
    let ids = cluster.ids();
    (cluster, ids.try_into().unwrap())
}

fn reasons(cluster: &mut Cluster, id: NodeId) -> Vec<Unfitness> {
    let events = cluster.output(id).election_events.drain(..);
    let reason = |event| match event {
        ElectionEvent::Unfit { reason, .. } => Some(reason),
        _ => None,
    };
    events.filter_map(reason).collect()
}

/// Returns the leader, after checking that it keeps its term.
fn stable_leader(cluster: &mut Cluster) -> NodeId {
    cluster.tick(SETTLE_TICKS / 2);
    let leader = cluster.elect();
    let term = cluster.replica(leader).raft().term();
    cluster.tick(SETTLE_TICKS);
    let raft = cluster.replica(leader).raft();
    assert_eq!((raft.role(), raft.term()), (Role::Leader, term));
    leader
}

#[test]
fn leader_with_a_faulty_disk_transfers_at_once_and_returns_when_it_is_healthy() {
    for (disk, reason) in [
        (DiskState::Full, Unfitness::DiskFull),
        (DiskState::Hung, Unfitness::DiskHung),
        (DiskState::Overloaded, Unfitness::DiskOverloaded),
    ] {
        let (mut cluster, [a, _, _]) = led_by_a();
        cluster.replica(a).set_disk(disk);
        cluster.tick(1);
        assert_eq!(reasons(&mut cluster, a), [reason]);
        assert_eq!(cluster.replica(a).raft().role(), Role::Follower);
        assert_ne!(stable_leader(&mut cluster), a);
        cluster.replica(a).set_disk(DiskState::Healthy);
        assert_eq!(stable_leader(&mut cluster), a);
    }
}

#[test]
fn full_leader_keeps_serving_reads_if_no_successor_could_commit() {
    for is_down in [true, false] {
        let (mut cluster, [a, b, _]) = led_by_a();
        if is_down {
            cluster.cut_off.insert(b);
        } else {
            cluster.replica(b).set_disk(DiskState::Full);
        }
        cluster.tick(5);
        cluster.replica(a).set_disk(DiskState::Full);
        assert_eq!(stable_leader(&mut cluster), a);
        assert_eq!(reasons(&mut cluster, a), []);
        assert!(cluster.run(a, "GET k").is_ok());
    }
}

#[test]
fn successor_is_a_voter_with_a_healthy_disk() {
    let (mut cluster, [a, _, _, _, e]) = led_by_a();
    cluster.replica(e).set_disk(DiskState::Hung);
    cluster.tick(5);
    cluster.replica(a).set_disk(DiskState::Full);
    assert!(![a, e].contains(&stable_leader(&mut cluster)));
}

#[test]
fn leader_that_no_follower_can_dial_gives_way() {
    let (mut cluster, [a, b, c]) = led_by_a();
    cluster.failed_polls.extend([(b, a), (c, a)]);
    assert_ne!(stable_leader(&mut cluster), a);
    assert_eq!(reasons(&mut cluster, a), [Unfitness::UnreachableFrom(b)]);
}

#[test]
fn leadership_moves_to_the_node_that_all_can_dial_despite_priority() {
    let (mut cluster, [a, b, c]) = led_by_a();
    cluster.failed_polls.insert((c, a));
    assert_eq!(stable_leader(&mut cluster), b);
    cluster.failed_polls.clear();
    assert_eq!(stable_leader(&mut cluster), a);
}

#[test]
fn leader_stays_if_no_node_is_better_connected_or_the_fault_is_brief() {
    let (mut cluster, [a, b, c]) = led_by_a();
    cluster.failed_polls.insert((c, a));
    cluster.tick(220);
    cluster.failed_polls.insert((c, b));
    assert_eq!(stable_leader(&mut cluster), a);
    assert_eq!(reasons(&mut cluster, a), []);
}

#[test]
fn follower_that_may_not_campaign_forgets_a_silent_leader() {
    let (mut cluster, [a, b, c]) = led_by_a();
    cluster.replica(b).set_disk(DiskState::Full);
    cluster.cut_off.extend([a, c]);
    cluster.tick(100);
    let raft = cluster.replica(b).raft();
    assert_eq!((raft.role(), raft.leader()), (Role::Follower, None));
}
