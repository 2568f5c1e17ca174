//! Log entries that hold the effects of several requests.

use raftkv_storage::keyspace::Reply::{self, Integer};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, pair, upgraded};
use raftkv_test_support::generators;
use raftkv_test_support::keyspace::interpreter::Steps;
use raftkv_test_support::keyspace::{Random, seed};

use super::dedup::{id, tagged};
use super::scripts::{evaluate, random_batch};

/// Runs scripts as one job. Returns their replies, and the number of new entries.
fn run_job(cluster: &mut Cluster, leader: NodeId, scripts: &[&str]) -> (Vec<Reply>, u64) {
    let before = cluster.replica(leader).raft().last().index;
    let requests =
        Vec::from_iter(scripts.iter().map(|it| cluster.submit(leader, &format!("EVAL s {it}"))));
    evaluate(cluster, leader);
    let replies = requests.iter().flat_map(|it| cluster.outcome(*it).unwrap().clone().unwrap());
    (replies.collect(), cluster.replica(leader).raft().last().index - before)
}

#[test]
fn only_requests_that_write_different_keys_share_an_entry() {
    for (scripts, entries) in [
        (&["0 INCR a", "0 GET a", "0 INCR b | PUBLISH c m", "0 GET b | INCR c"][..], 1),
        (&["1 a INCR a", "1 b INCR b", "1 a INCR a", "1 b INCR b"], 2),
        (&["0 INCR a", "0 INCR b | INCR a"], 2),
        (&["0 RPUSH a 1", "0 SORT b STORE a"], 2),
        (&["0 INCR a", "0 FLUSHALL"], 2),
        (&["0 SWAPDB 0 1", "0 INCR a"], 2),
    ] {
        let (mut cluster, leader) = upgraded();
        assert_eq!(run_job(&mut cluster, leader, scripts).1, entries, "{scripts:?}");
    }
}

#[test]
fn scripts_share_an_entry_in_a_database_whose_keys_are_prefetched() {
    let (mut cluster, leader) = upgraded();
    let pairs: String = (0..10_000).map(|key| format!(" k{key} {key}")).collect();
    cluster.run(leader, &format!("MSET{pairs}")).unwrap();
    let scripts = Vec::from_iter((0..100).map(|key| format!("1 k{key} INCR k{key}")));
    let scripts = Vec::from_iter(scripts.iter().map(String::as_str));
    assert_eq!(run_job(&mut cluster, leader, &scripts), ((1..=100).map(Integer).collect(), 1));
    let values = cluster.run(leader, "GET k0; GET k99; GET k100");
    assert_eq!(values, Ok(["1", "100", "100"].map(bulk).into()));
}

#[test]
fn scripts_on_an_undeclared_key_read_its_true_and_rising_versions() {
    let (mut cluster, leader) = upgraded();
    let last = cluster.replica(leader).raft().last().index as i64;
    let (versions, _) = run_job(&mut cluster, leader, &["0 INCR a | KEYVERSION a"; 3]);
    assert_eq!(versions, [1, 2, 3].map(|it| Integer(last + it)));
    assert_eq!(cluster.run(leader, "GET a; KEYVERSION a"), Ok(vec![bulk("3"), Integer(last + 3)]));
}

#[test]
fn hash_that_loses_a_field_gets_another_version_from_the_next_write() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "HSET h due 1 n 1; HPEXPIRE h 5 FIELDS 1 due").unwrap();
    cluster.set_wall(leader, cluster.wall_ms[&leader] + 10);
    let (replies, _) =
        run_job(&mut cluster, leader, &["0 INCR a", "0 KEYVERSION h", "0 HINCRBY h n 1"]);
    assert_ne!(cluster.run(leader, "KEYVERSION h").unwrap()[0], replies[1]);
}

#[test]
fn aborted_script_leaves_the_others_in_one_entry() {
    let (mut cluster, leader) = upgraded();
    let scripts = ["0 INCR a", "0 INCR b", "0 DEL a b | ABORT", "0 INCR c | EXISTS a b c"];
    let replies = vec![Integer(1), Integer(1), Reply::error("ERR aborted"), Integer(3)];
    assert_eq!(run_job(&mut cluster, leader, &scripts), (replies, 1));
    assert_eq!(cluster.run(leader, "EXISTS a b c"), Ok(vec![Integer(3)]));
}

#[test]
fn clients_blocked_on_the_keys_of_any_request_are_served() {
    let (mut cluster, leader) = upgraded();
    let blocked = ["a", "b", "c"].map(|key| (key, cluster.wait(leader, &format!("BLPOP {key} 0"))));
    run_job(&mut cluster, leader, &["0 LPUSH a x", "0 LPUSH b x", "0 LPUSH c x"]);
    cluster.tick(1);
    for (key, request) in blocked {
        assert_eq!(cluster.outcome(request), Some(&pair(key, "x")));
    }
}

#[test]
fn all_requests_of_an_uncommitted_entry_end_as_unknown() {
    let (mut cluster, leader) = upgraded();
    cluster.cut_off.insert(leader);
    let requests = ["a", "b"].map(|key| cluster.submit(leader, &format!("EVAL s 0 INCR {key}")));
    evaluate(&mut cluster, leader);
    cluster.tick(200);
    assert_eq!(requests.map(|it| cluster.outcome(it)), [Some(&Err(Error::Unknown)); 2]);
}

#[test]
fn each_request_keeps_its_deduplication_id_and_its_client() {
    let (mut cluster, mut leader) = upgraded();
    let (observers, id) =
        ([leader, cluster.others(leader)[0]], |slot, attempt| DedupId { slot, ..id(1, attempt) });
    observers.iter().for_each(|node| cluster.replica(*node).want_changes(true));
    for attempt in [0, 1] {
        let requests = [1, 2].map(|slot| {
            let mut script = tagged(&format!("EVAL s 0 INCRBY k{slot} {slot}"), id(slot, attempt));
            script.set_origin(slot.into());
            cluster.replica(observers[1]).set_forwarded_origin(id(slot, 0), slot.into());
            (slot, cluster.submit_batch(leader, script))
        });
        evaluate(&mut cluster, leader);
        cluster.tick(20);
        for (slot, request) in requests {
            assert_eq!(cluster.outcome(request), Some(&Ok(vec![Integer(slot.into())])));
        }
        cluster.cut_off = [leader].into();
        leader = cluster.elect();
    }
    for node in observers {
        let changes = cluster.changes[&node].iter().filter(|it| it.key.is_some());
        assert_eq!(Vec::from_iter(changes.map(|it| it.origin)), [1, 2]);
    }
}

#[test]
fn change_keeps_its_client_if_the_slot_is_reused_before_the_apply() {
    let (mut cluster, leader) = upgraded();
    let follower = cluster.others(leader)[0];
    cluster.replica(follower).want_changes(true);
    cluster.replica(follower).set_forwarded_origin(id(1, 0), 7);
    cluster.replica(follower).set_forwarded_origin(id(2, 0), 8);
    for sequence in [1, 2] {
        cluster.submit_batch(leader, tagged("INCR k", id(sequence, 0)));
        cluster.tick(20);
    }
    assert_eq!(Vec::from_iter(cluster.changes[&follower].iter().map(|it| it.origin)), [7, 8]);
}

#[test]
fn applying_shared_entries_reproduces_the_speculative_state() {
    let (mut random, mut shared) = (Random::for_part(seed(), "shared entries"), 0);
    for mut generator in generators::all() {
        let (mut cluster, leader) = upgraded();
        for step in 0..20 {
            let pop = format!("SELECT {}; EVAL s 0 SADD own 1 2 3 4 5 6 | SPOP own 3", step % 2);
            let mut requests = [
                batch(&pop),
                random_batch(&mut generator, &mut random, 2),
                random_batch(&mut generator, &mut random, 2),
            ];
            requests.rotate_left(step % 3);
            requests.into_iter().for_each(|it| _ = cluster.submit_batch(leader, it));
            let mut tips = Vec::new();
            let work = cluster.start_scripts(leader).unwrap();
            let done = work.run(&mut Steps, |entry, tip| {
                tips.push((entry, tip.view().digest()));
                false
            });
            shared += tips.windows(2).filter(|it| it[0].0 == it[1].0 && it[0].1 != it[1].1).count();
            cluster.replica(leader).finish_scripts(done);
            cluster.settle();
            let applied = cluster.replica(leader).view().digest();
            assert_eq!(tips[2].1, applied, "{}, step {step}", generator.name);
            cluster.tick(random.below(30));
        }
    }
    assert!(shared > 20, "only {shared} requests have shared an entry");
}
