//! Script scheduling and effects replication, with a minimal interpreter in place of Lua.

use raftkv_storage::keyspace::Reply::{self, Integer, Null};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{ClusterSettings, DbIndex, FeatureLevel};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, bulk, led, pair, upgraded};
use raftkv_test_support::generators::{self, Generator};
use raftkv_test_support::keyspace::interpreter::Steps;
use raftkv_test_support::keyspace::{Db, Random, push, seed};

use super::dedup::{id, tagged};

/// Runs the queued scripts as one job.
pub(super) fn evaluate(cluster: &mut Cluster, leader: NodeId) {
    let work = cluster.start_scripts(leader).unwrap();
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    cluster.settle();
}

#[test]
fn script_sees_uncommitted_writes_and_holds_later_ones() {
    for (mut cluster, leader) in [led(), upgraded()] {
        let before = cluster.submit(leader, "INCR n");
        let script = cluster.submit(leader, "EVAL s 0 INCR n");
        let work = cluster.start_scripts(leader).unwrap();
        let after = cluster.submit(leader, "INCR n");
        let term = cluster.replica(leader).raft().term();
        cluster.tick(200);
        assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("1")]));
        cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
        cluster.assert_converges();
        for (count, request) in (1..).zip([before, script, after]) {
            assert_eq!(cluster.outcome(request), Some(&Ok(vec![Integer(count)])));
        }
        assert_eq!(cluster.replica(leader).raft().term(), term);
    }
}

#[test]
fn aborted_script_loses_only_its_own_writes() {
    let (mut cluster, leader) = upgraded();
    cluster.submit(leader, "EVAL s 0 INCR n");
    let request = cluster.submit(leader, "GET n; INCR n; EVAL s 0 FLUSHALL | ABORT; INCR n");
    evaluate(&mut cluster, leader);
    let replies = vec![bulk("1"), Integer(2), Reply::error("ERR aborted"), Integer(3)];
    assert_eq!(cluster.outcome(request), Some(&Ok(replies)));
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("3")]));
}

/// Runs one script as a job, and returns how many key changes its fork has made so far.
fn changes_on_fork(cluster: &mut Cluster, leader: NodeId, script: &str) -> u64 {
    cluster.submit(leader, &format!("EVAL s 0 {script}"));
    let mut changes = 0;
    let done = cluster.start_scripts(leader).unwrap().run(&mut Steps, |_, tip| {
        changes = tip.view().changed();
        false
    });
    cluster.replica(leader).finish_scripts(done);
    cluster.settle();
    changes
}

#[test]
fn fork_is_kept_only_while_it_is_current_small_and_in_use() {
    let (mut cluster, leader) = upgraded();
    let incr = |cluster: &mut Cluster| changes_on_fork(cluster, leader, "INCR n");
    assert_eq!([incr(&mut cluster), incr(&mut cluster)], [1, 2]);
    cluster.submit(leader, "INCR n");
    assert_eq!(incr(&mut cluster), 4, "it catches up with an unapplied write");
    cluster.run(leader, "SETRANGE long 50000 x").unwrap();
    assert_eq!(incr(&mut cluster), 1, "the keyspace has passed it");
    cluster.wait(leader, "BLPOP q 0");
    for script in ["LPUSH q a", "SETBIT long 7 1", "SETRANGE large 2000000 x"] {
        changes_on_fork(&mut cluster, leader, script);
        assert_eq!(incr(&mut cluster), 1, "after {script}");
    }
    cluster.tick(100);
    assert!(cluster.start_scripts(leader).is_none());
    assert_eq!(incr(&mut cluster), 1, "after a pause");
}

#[test]
fn abort_on_a_kept_fork_keeps_the_unapplied_effects_of_earlier_jobs() {
    let (mut cluster, leader) = upgraded();
    let [.., last] = ["INCR n", "INCR n", "FLUSHALL | ABORT", "INCR n"].map(|script| {
        let request = cluster.submit(leader, &format!("EVAL s 0 {script}"));
        let work = cluster.start_scripts(leader).unwrap();
        cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
        request
    });
    cluster.settle();
    assert_eq!(cluster.outcome(last), Some(&Ok(vec![Integer(3)])));
}

#[test]
fn script_without_writes_needs_no_entry_but_a_majority() {
    let (mut cluster, leader) = upgraded();
    let last = cluster.replica(leader).raft().last();
    let confirmed = cluster.submit(leader, "EVAL s 0 GET k");
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(confirmed), Some(&Ok(vec![Null])));
    assert_eq!(cluster.replica(leader).raft().last(), last);

    cluster.cut_off.insert(leader);
    let [stale, _, dirty] = ["GET k", "SET k v", "GET k"]
        .map(|command| cluster.submit(leader, &format!("EVAL s 0 {command}")));
    evaluate(&mut cluster, leader);
    cluster.tick(200);
    assert_eq!([stale, dirty].map(|read| cluster.outcome(read)), [Some(&Err(Error::NoLeader)); 2]);
}

#[test]
fn job_of_a_deposed_leader_is_not_done() {
    let (mut cluster, old) = upgraded();
    let script = cluster.submit(old, "EVAL s 0 INCR n");
    let work = cluster.start_scripts(old).unwrap();
    let held = cluster.submit(old, "INCR n");
    cluster.cut_off.insert(old);
    cluster.tick(200);
    cluster.replica(old).finish_scripts(work.run(&mut Steps, |_, _| false));
    cluster.assert_converges();
    assert_eq!(
        [script, held].map(|write| cluster.outcome(write)),
        [Some(&Err(Error::NoLeader)); 2]
    );
    assert!(cluster.replica(old).view().is_empty());
}

#[test]
fn abandoned_job_releases_writes_and_has_no_effect() {
    let (mut cluster, leader) = upgraded();
    let script = cluster.submit(leader, "EVAL s 0 INCR n");
    let work = cluster.start_scripts(leader).unwrap();
    let held = cluster.submit(leader, "INCR n");
    cluster.replica(leader).abandon_scripts();
    cluster.settle();
    assert_eq!(cluster.outcome(held), Some(&Ok(vec![Integer(1)])));
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    assert_eq!(cluster.run(leader, "GET n"), Ok(vec![bulk("1")]));
    assert_eq!(cluster.outcome(script), Some(&Err(Error::Unavailable(Unavailable::Busy))));
}

#[test]
fn script_that_waits_too_long_is_refused() {
    let (mut cluster, leader) = upgraded();
    cluster.submit(leader, "EVAL s 0 INCR n");
    let _running = cluster.start_scripts(leader).unwrap();
    let queued = cluster.submit(leader, "EVAL s 0 INCR n");
    cluster.tick(900);
    assert_eq!(cluster.outcome(queued), Some(&Err(Error::Unavailable(Unavailable::Busy))));
}

#[test]
fn retried_script_runs_once() {
    let (mut cluster, old) = upgraded();
    let script = |attempt| tagged("EVAL s 0 INCR n | GET n", id(1, attempt));
    cluster.submit_batch(old, script(0));
    let in_same_job = cluster.submit_batch(old, script(1));
    evaluate(&mut cluster, old);
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    let after_failover = cluster.submit_batch(new, script(2));
    evaluate(&mut cluster, new);
    for request in [in_same_job, after_failover] {
        assert_eq!(cluster.outcome(request), Some(&Ok(vec![bulk("1")])));
    }
    assert_eq!(cluster.run(new, "GET n"), Ok(vec![bulk("1")]));
}

#[test]
fn blocked_client_is_served_after_the_whole_script() {
    let (mut cluster, leader) = upgraded();
    let blocked = cluster.wait(leader, "BLPOP q 0");
    let script = cluster.submit(leader, "EVAL s 0 LPUSH q a | LPUSH q b");
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(script), Some(&Ok(vec![Integer(2)])));
    assert_eq!(cluster.outcome(blocked), Some(&pair("q", "b")));
}

#[test]
fn script_that_removes_the_end_of_a_long_list_is_not_offloaded() {
    let (mut cluster, leader) = upgraded();
    for _ in 0..20 {
        cluster.run(leader, &format!("RPUSH l{}", " x".repeat(1_000))).unwrap();
    }
    cluster.holds_work = true;
    for script in ["LREM l -1 x", "RPUSH l job | LREM l -1 job"] {
        let request = cluster.submit(leader, &format!("EVAL s 0 {script}"));
        evaluate(&mut cluster, leader);
        assert!(cluster.work.values().all(|work| work.is_empty()), "{script}");
        assert_eq!(cluster.outcome(request), Some(&Ok(vec![Integer(1)])), "{script}");
    }
}

#[test]
fn effects_on_a_large_temporary_key_are_offloaded() {
    let (mut cluster, leader) = upgraded();
    cluster.holds_work = true;
    let (elements, scans) = ("a ".repeat(1000), "LREM t 0 b | ".repeat(500));
    cluster.submit(leader, &format!("EVAL s 0 RPUSH t {elements} | {scans} DEL t"));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.work[&leader].len(), 1);
}

pub(super) fn random_batch(
    generator: &mut Generator,
    random: &mut Random,
    databases: usize,
) -> Batch {
    let mut batch = Batch::new();
    for _ in 0..3 {
        let mut words = ["EVAL", "s", "0"].map(Vec::from).to_vec();
        for _ in 0..random.below(5) {
            words.extend(generator.draw(random).into_iter().chain(["|".into()]));
        }
        words.extend(random.one_in(4).then(|| "ABORT".into()));
        batch.select(DbIndex::new(random.below(databases)).unwrap());
        push(&mut batch, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    batch
}

#[test]
fn applying_effects_reproduces_the_speculative_state() {
    let mut random = Random::for_part(seed(), "effects");
    for (level, databases, maxmemory, has_cache) in [
        (FeatureLevel::PREVIOUS, 1, 0, false),
        (FeatureLevel::PREVIOUS, 2, 600, false),
        (FeatureLevel::PREVIOUS, 2, 600, true),
        (FeatureLevel::LATEST, 2, 0, false),
        (FeatureLevel::LATEST, 2, 600, false),
        (FeatureLevel::LATEST, 2, 600, true),
    ] {
        for mut generator in generators::all() {
            let mut db = Db::new();
            db.execute(AdminEntry::Upgrade(level).batch());
            db.execute(AdminEntry::SetMaxmemory(Some(maxmemory)).batch());
            if has_cache {
                db.execute(ClusterSettings::config_batch(&[(CacheScope::DATABASES, "1".into())]));
            }
            let mut speculation = Speculation::new(&db.keyspace);
            for step in 0..30 {
                let batch = random_batch(&mut generator, &mut random, databases);
                let (index, stamp) =
                    (db.index + 1, EntryHeader::new(db.now + 700 * step, random.next()));
                let evaluated = speculation.evaluate(&batch, index, stamp, 1 << 20, &mut Steps);
                if let Some(effects) = evaluated.effects {
                    db.keyspace.apply_without_replies(index, &effects.into_parts(stamp).1.unwrap());
                    db.index = index;
                }
                let [tip, applied] = [speculation.tip(), &db.keyspace]
                    .map(|keyspace| (keyspace.view().digest(), keyspace.used_memory()));
                assert_eq!(tip, applied, "{} at level {level}, step {step}", generator.name);
            }
        }
    }
}

#[test]
fn job_waits_for_edits_of_a_long_string_instead_of_sharing_it() {
    let (mut cluster, leader) = upgraded();
    cluster.run(leader, "SETRANGE k 2000000 x").unwrap();
    cluster.submit(leader, "SETBIT k 7 1");
    let script = cluster.submit(leader, "EVAL s 0 SETBIT k 7 0");
    assert!(cluster.start_scripts(leader).is_none());
    cluster.settle();
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(script), Some(&Ok(vec![Integer(1)])));
}
