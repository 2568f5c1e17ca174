//! No-op writes: they are served like reads, and stay correct when the state changes between the
//! dry run and the reply.

use raftkv_raft::{Envelope, Message, Options};
use raftkv_replica::{LeaseReads, RequestId};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, alone, bulk, led};

fn last(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.replicas[&id].status().last.index
}

/// Begins a request, and keeps back what the leader asks the others for it.
fn ask(cluster: &mut Cluster, leader: NodeId, commands: &str) -> RequestId {
    let request = cluster.submit(leader, commands);
    cluster.turn(leader);
    let is_round = |envelope: &Envelope| matches!(envelope.message, Message::Heartbeat { .. });
    assert!(!cluster.network.is_empty() && cluster.network.iter().all(is_round));
    request
}

#[test]
fn what_changes_nothing_takes_a_round_and_no_entry() {
    let (mut cluster, leader) = led();
    cluster.run(leader, "SADD s a; SET lock me").unwrap();
    let before = last(&cluster, leader);
    let request = ask(&mut cluster, leader, "GET lock; SADD s a; SET lock you NX; SCARD s");
    assert_eq!(cluster.outcome(request), None, "nobody has confirmed the leader");
    cluster.settle();
    let expected = vec![bulk("me"), Reply::Integer(0), Reply::Null, Reply::Integer(1)];
    assert_eq!(cluster.outcome(request), Some(&Ok(expected)));
    assert_eq!(last(&cluster, leader), before);
    // One command of all that has something to do.
    assert!(cluster.run(leader, "SADD s a; SADD s b").is_ok());
    assert_eq!(last(&cluster, leader), before + 1);
}

/// What was under way when it came is applied before the answer.
#[test]
fn what_has_something_to_do_after_all_becomes_an_entry() {
    for options in [Options::default(), Options { lease_reads: true, ..Options::default() }] {
        let (mut cluster, leader) = Cluster::with(&["A", "B", "C"], &options).elected();
        cluster.run(leader, "SET lock me").unwrap();
        cluster.tick(5);
        let release = cluster.submit(leader, "DEL lock");
        cluster.turn(leader);
        let taken = cluster.submit(leader, "SET lock you NX; GET lock");
        let again = cluster.submit(leader, "SET lock them NX");
        cluster.settle();
        assert_eq!(cluster.outcome(release), Some(&Ok(vec![Reply::Integer(1)])));
        let got = [taken, again].map(|request| cluster.outcome(request).unwrap().clone().unwrap());
        if options.lease_reads {
            // They were answered before the lock was released.
            assert_eq!(got, [vec![Reply::Null, bulk("me")], vec![Reply::Null]]);
            assert_eq!(cluster.run(leader, "GET lock"), Ok(vec![Reply::Null]));
        } else {
            assert_eq!(got, [vec![Reply::Ok, bulk("you")], vec![Reply::Null]]);
            assert_eq!(cluster.run(leader, "GET lock"), Ok(vec![bulk("you")]));
        }
    }
}

/// The leader takes a turn for it at once, not with the next tick.
#[test]
fn a_late_entry_asks_for_a_turn() {
    let (mut cluster, leader) = alone();
    cluster.run(leader, "SET lock me").unwrap();
    cluster.submit(leader, "DEL lock");
    cluster.turn(leader);
    let taken = cluster.submit(leader, "SET lock you NX");
    assert_eq!(cluster.replicas[&leader].wake_at_ms(), None);
    cluster.turn(leader);
    assert_eq!(cluster.outcome(taken), None);
    assert_eq!(cluster.replicas[&leader].wake_at_ms(), Some(0));
    cluster.settle();
    assert_eq!(cluster.outcome(taken), Some(&Ok(vec![Reply::Ok])));
}

#[test]
fn what_was_never_an_entry_is_not_done_when_leadership_is_lost() {
    let (mut cluster, old) = led();
    cluster.run(old, "SET lock me").unwrap();
    cluster.cut_off.insert(old);
    let idle = cluster.submit(old, "SET lock you NX");
    let new = cluster.elect();
    cluster.run(new, "DEL lock").unwrap();
    cluster.tick(200);
    assert_eq!(cluster.outcome(idle), Some(&Err(Error::NoLeader)));
    // A follower refuses it as it does everything.
    cluster.cut_off.clear();
    cluster.tick(50);
    let new = cluster.elect();
    let follower = cluster.others(new)[0];
    assert_eq!(cluster.run(follower, "DEL lock"), Err(Error::NotLeader { leader: new }));
}

#[test]
fn on_a_lease_it_takes_no_round() {
    let options = Options { lease_reads: true, ..Options::default() };
    let (mut cluster, leader) = Cluster::with(&["A", "B", "C"], &options).elected();
    cluster.run(leader, "SADD s a").unwrap();
    cluster.tick(5);
    let before = last(&cluster, leader);
    let request = cluster.submit(leader, "SADD s a");
    cluster.turn(leader);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::Integer(0)])));
    assert_eq!(last(&cluster, leader), before);
    assert_eq!(cluster.replicas[&leader].lease_reads(), LeaseReads { answered: 1, too_late: 0 });
}

/// SET NX of a key whose time is over finds it dead, whoever has to say so first.
#[test]
fn a_key_that_is_due_is_no_hindrance() {
    let (mut cluster, leader) = led();
    cluster.set_wall(leader, 2_000_000);
    cluster.run(leader, "SET lock me PX 500").unwrap();
    cluster.set_wall(leader, 2_000_499);
    assert_eq!(cluster.run(leader, "SET lock you NX"), Ok(vec![Reply::Null]));
    let request = ask(&mut cluster, leader, "SET lock you NX");
    cluster.set_wall(leader, 2_000_500);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::Ok])), "it died meanwhile");
    cluster.run(leader, "DEL lock; SET lock me PX 500").unwrap();
    cluster.set_wall(leader, 2_001_000);
    assert_eq!(cluster.run(leader, "SET lock you NX"), Ok(vec![Reply::Ok]));
}
