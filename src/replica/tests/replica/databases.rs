//! Numbered databases: isolation, expiry and blocked clients.

use raftkv_storage::keyspace::Reply::{self, Integer, Null};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{DbIndex, watch};
use raftkv_test_replicas::{batch, bulk, pair, upgraded};

#[test]
fn databases_are_isolated() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SET k 0; SELECT 15; SET k 15; SELECT 1; SET k 1").unwrap();
    let replies = cluster.run(leader, "SELECT 1; GET k; FLUSHDB; GET k; SELECT 0; GET k");
    assert_eq!(replies, Ok(vec![bulk("1"), Reply::Ok, Null, bulk("0")]));
    let moved = batch("GET k; INCR k").in_database(DbIndex::new(15).unwrap());
    let forwarded = Batch::from_wire(&moved.to_wire()).unwrap();
    assert_eq!(cluster.run_batch(leader, forwarded), Ok(vec![bulk("15"), Integer(16)]));
    cluster.assert_converges();
    cluster.run(leader, "FLUSHALL").unwrap();
    assert_eq!(cluster.replica(leader).view().used_memory(), 0);
}

#[test]
fn rest_of_a_divided_read_keeps_its_database() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SELECT 2; SET k v").unwrap();
    let mut reads = batch("SELECT 2; GET a; GET k; SELECT 0; GET k");
    reads.skip(1);
    assert_eq!(cluster.run_batch(leader, reads), Ok(vec![bulk("v"), Null]));
}

#[test]
fn deadlines_follow_swapdb() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SET k short PX 50; SELECT 3; SET k long PX 9000; SWAPDB 0 3").unwrap();
    cluster.tick(10);
    assert_eq!(cluster.run(leader, "GET k; SELECT 3; DBSIZE"), Ok(vec![bulk("long"), Integer(0)]));
    cluster.assert_converges();
}

#[test]
fn swapdb_aborts_a_watch_even_if_both_keys_have_one_version() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SET k a; SELECT 1; SET k b").unwrap();
    let seen = cluster.run_batch(leader, watch::versions(&[b"k"])).unwrap();
    let [Reply::Array(versions)] = &seen[..] else { panic!("{seen:?}") };
    let [Reply::Bulk(version)] = &versions[..] else { panic!("{versions:?}") };
    let mut guard = Batch::new();
    watch::guard(&mut guard, &[b"k", version]);
    assert_eq!(cluster.run_batch(leader, guard.clone()), Ok(vec![Reply::Ok]));
    cluster.run(leader, "SWAPDB 0 1").unwrap();
    assert_eq!(cluster.run_batch(leader, guard), Ok(vec![Null]));
}

#[test]
fn blocked_clients_are_served_from_their_own_database() {
    let (mut cluster, leader) = upgraded();
    let clients = [1, 2, 3].map(|db| cluster.block(leader, "BLPOP q 0", db, None));
    cluster.settle();
    let replies = cluster.run(leader, "RPUSH q a; SELECT 1; RPUSH q b; LLEN q");
    assert_eq!(replies, Ok(vec![Integer(1), Integer(1), Integer(0)]));
    assert_eq!(clients.map(|client| cluster.outcome(client)), [Some(&pair("q", "b")), None, None]);
    cluster.run(leader, "MOVE q 2; RPUSH q c; SWAPDB 0 3").unwrap();
    assert_eq!(cluster.outcome(clients[1]), Some(&pair("q", "a")));
    assert_eq!(cluster.outcome(clients[2]), Some(&pair("q", "c")));
    assert!(!cluster.replica(leader).has_blocked_clients());
}
