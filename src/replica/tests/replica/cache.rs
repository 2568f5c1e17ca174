//! Eviction by the leader, and the replication of the cache flags.

use std::ops::Range;

use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::ClusterSettings;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, upgraded};
use raftkv_test_support::keyspace::interpreter::Steps;

const LIMIT: u64 = 400_000;
const LARGE_LIMIT: u64 = 32 << 20;

fn set_prefixes(cluster: &mut Cluster, leader: NodeId, value: &str) {
    let batch = ClusterSettings::config_batch(&[(CacheScope::PREFIXES, value.to_owned())]);
    assert_eq!(cluster.run_batch(leader, batch), Ok(vec![Reply::Ok]));
}

fn with_cache() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(LIMIT)).batch()).unwrap();
    set_prefixes(&mut cluster, leader, "c:");
    (cluster, leader)
}

/// Writes keys of about 200 bytes.
fn fill(cluster: &mut Cluster, leader: NodeId, prefix: &str, keys: Range<usize>) {
    for chunk in Vec::from_iter(keys.map(|key| format!("SET {prefix}{key} {key:0100};"))).chunks(50)
    {
        assert_eq!(cluster.run(leader, &chunk.concat()), Ok(vec![Reply::Ok; chunk.len()]));
        assert!(cluster.replica(leader).keyspace().used_memory() <= LIMIT);
    }
}

/// Runs a command such as `EXISTS c:` on numbered keys, and adds up its replies.
fn count(cluster: &mut Cluster, at: NodeId, command: &str, keys: Range<usize>) -> usize {
    let mut batch = batch(&String::from_iter(keys.map(|key| format!("{command}{key};"))));
    batch.allow_follower_read();
    cluster.run_batch(at, batch).unwrap().iter().filter(|it| **it == Reply::Integer(1)).count()
}

#[test]
fn keys_read_on_a_follower_outlast_the_others_across_a_failover() {
    let (mut cluster, mut leader) = with_cache();
    fill(&mut cluster, leader, "kept", 0..100);
    fill(&mut cluster, leader, "c:", 0..1000);
    for round in 2..12 {
        let others = cluster.others(leader);
        let follower = others.into_iter().find(|id| !cluster.cut_off.contains(id)).unwrap();
        assert_eq!(count(&mut cluster, follower, "TOUCH c:", 0..300), 300, "round {round}");
        count(&mut cluster, follower, "EXISTS c:", 300..600);
        if round == 6 {
            cluster.cut_off.insert(leader);
            leader = cluster.elect();
        }
        fill(&mut cluster, leader, "c:", round * 500..round * 500 + 500);
    }
    assert_eq!(count(&mut cluster, leader, "EXISTS kept", 0..100), 100);
    assert_eq!(count(&mut cluster, leader, "EXISTS c:", 300..4000), 0);
    assert_eq!(count(&mut cluster, leader, "EXISTS c:", 5000..6000), 1000);
    let evicted: u64 = cluster.output(leader).key_counts.iter().map(|it| it.evicted).sum();
    assert_eq!(evicted + cluster.replica(leader).health().cache_keys, 6000);
    cluster.cut_off.clear();
    cluster.assert_converges();
}

/// Repeats a command, with a number in place of each `#`.
fn numbered(command: &str, count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|key| command.replace('#', &key.to_string())))
}

/// Returns a full cache under `LARGE_LIMIT`. Its 50 oldest keys have just been read.
fn with_hot_keys() -> (Cluster, NodeId) {
    let (mut cluster, leader) = with_cache();
    cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(LARGE_LIMIT)).batch()).unwrap();
    for id in cluster.ids() {
        cluster.configure(id, |it| it.with_limits(Limits::of_values(32 << 20)));
    }
    fill(&mut cluster, leader, "c:hot", 0..50);
    cluster.run(leader, "SETRANGE source 1000000 x").unwrap();
    cluster.run(leader, &numbered("SETRANGE c:cold# 30000 x", 900).join(";")).unwrap();
    assert_eq!(count(&mut cluster, leader, "TOUCH c:hot", 0..50), 50);
    (cluster, leader)
}

/// Runs one iteration on each node and at most one script, and delivers the messages.
fn step(cluster: &mut Cluster, leader: NodeId) {
    if let Some(work) = cluster.start_scripts(leader) {
        cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| true));
    }
    for id in cluster.others(leader) {
        cluster.turn(id);
    }
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.replica(envelope.to).step(envelope);
    }
}

/// Submits all requests at once, and runs until they have succeeded. Returns the most data that the
/// leader has held.
fn run_burst(cluster: &mut Cluster, leader: NodeId, requests: &[String]) -> u64 {
    let requests = Vec::from_iter(requests.iter().map(|it| cluster.submit(leader, it)));
    let mut peak = 0;
    for _ in 0..1000 {
        step(cluster, leader);
        peak = peak.max(cluster.replica(leader).keyspace().used_memory());
    }
    for request in requests {
        let replies = cluster.outcome(request).unwrap().as_ref().unwrap();
        assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{replies:?}");
    }
    peak
}

#[test]
fn write_larger_than_its_arguments_evicts_the_least_recently_used_keys() {
    let edits = numbered("SETRANGE c:new# 40000 x", 400);
    for burst in [
        vec!["SETBIT visitors 128000000 1".to_owned()],
        vec![format!("EVAL s 0 {}", edits.join(" | "))],
        vec![edits.join(";")],
        vec![numbered("COPY source copy#", 14).join(";")],
        numbered("BITFIELD c:bits# SET u8 8000000 1", 14),
    ] {
        let (mut cluster, leader) = with_hot_keys();
        // The writes behind the large one must not evict by version either.
        let requests = [burst, numbered("SETRANGE c:later# 30000 x", 20)].concat();
        run_burst(&mut cluster, leader, &requests);
        assert_eq!(count(&mut cluster, leader, "EXISTS c:hot", 0..50), 50, "{:.40}", requests[0]);
        assert!(cluster.replica(leader).keyspace().used_memory() <= LARGE_LIMIT);
    }
}

#[test]
fn writes_and_scripts_wait_for_evictions_so_that_a_burst_stays_within_the_slack() {
    let (mut cluster, leader) = with_hot_keys();
    let requests = ["SETRANGE c:a# 1000000 x", "EVAL s 0 SETRANGE c:b# 1000000 x"];
    let peak = run_burst(&mut cluster, leader, &requests.map(|it| numbered(it, 40)).concat());
    assert!(peak < LARGE_LIMIT + (11 << 20), "{peak}");
}

#[test]
fn writes_do_not_wait_until_a_lower_limit_is_met() {
    let (mut cluster, leader) = with_cache();
    fill(&mut cluster, leader, "c:", 0..1500);
    cluster.configure(leader, |it| it.with_limits(Limits::default().with_entries_on_loop(16)));
    cluster.submit_batch(leader, AdminEntry::SetMaxmemory(Some(LIMIT / 10)).batch());
    while cluster.replica(leader).health().cache_keys > 1400 {
        step(&mut cluster, leader);
    }
    let request = cluster.submit(leader, "SET lock 1");
    while cluster.outcome(request).is_none() {
        step(&mut cluster, leader);
    }
    assert!(cluster.replica(leader).keyspace().used_memory() > LIMIT / 4);
}

#[test]
fn leader_evicts_even_if_no_work_is_allowed_on_its_event_loop() {
    let (mut cluster, leader) = with_cache();
    cluster.configure(leader, |it| it.with_limits(Limits::default().with_entries_on_loop(0)));
    run_burst(&mut cluster, leader, &numbered("SETRANGE c:# 50000 x", 20));
    assert!(cluster.replica(leader).keyspace().used_memory() <= LIMIT);
}

#[test]
fn small_cache_keeps_its_share_beside_much_other_data() {
    let (mut cluster, leader) = with_cache();
    fill(&mut cluster, leader, "kept", 0..2200);
    let share = LIMIT - cluster.replica(leader).keyspace().used_memory();
    assert!(share < LIMIT / 25, "{share}");
    fill(&mut cluster, leader, "c:", 0..1000);
    assert!(cluster.replica(leader).keyspace().cache_bytes() > share * 9 / 10);
    assert!(cluster.alarms(leader).is_empty());
}

#[test]
fn value_larger_than_the_cache_evicts_only_itself() {
    let (mut cluster, leader) = with_cache();
    fill(&mut cluster, leader, "c:", 0..1000);
    cluster.run(leader, &format!("SETRANGE c:built {LIMIT} x")).unwrap();
    cluster.run(leader, &format!("SET c:sent {}", "x".repeat(LIMIT as usize))).unwrap();
    assert_eq!(count(&mut cluster, leader, "EXISTS c:", 0..1000), 1000);
    assert_eq!(cluster.replica(leader).health().cache_keys, 1000);
}

#[test]
fn lower_limit_evicts_without_further_writes_and_then_the_log_rests() {
    let (mut cluster, leader) = with_cache();
    fill(&mut cluster, leader, "kept", 0..100);
    fill(&mut cluster, leader, "c:", 0..1500);
    for (limit, alarms) in [(100_000, &[][..]), (1000, &["out_of_memory"])] {
        cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(limit)).batch()).unwrap();
        let health = cluster.replica(leader).health();
        assert_eq!(health.used_memory_dataset > limit, health.cache_keys == 0);
        assert_eq!(cluster.alarms(leader), alarms);
        let last = cluster.replica(leader).raft().last();
        cluster.tick(10);
        assert_eq!(cluster.replica(leader).raft().last(), last);
    }
}

#[test]
fn flags_apply_once_the_voters_agree_and_do_not_undo_config_set() {
    let (mut cluster, leader) = upgraded();
    let set_flags = |cluster: &mut Cluster, nodes: Vec<NodeId>, value: &str| {
        let flags = CacheScope::default().with(CacheScope::PREFIXES, value.as_bytes()).unwrap();
        for id in nodes {
            cluster.configure(id, |replica| replica.with_flags(flags.clone().into()));
        }
        cluster.tick(20);
        cluster.replica(leader).health().cache_prefixes
    };
    assert_eq!(set_flags(&mut cluster, vec![leader], "a b"), "");
    assert_eq!(cluster.alarms(leader), ["cache_flags_mismatch"; 2]);
    let followers = cluster.others(leader);
    assert_eq!(set_flags(&mut cluster, followers, "b a"), "a b");
    set_prefixes(&mut cluster, leader, "set");
    for (flags, expected) in [("b a", "set"), ("", "set"), ("new", "new"), ("", "")] {
        let all = cluster.ids();
        set_flags(&mut cluster, all, flags);
        // A real node changes its flags by a restart.
        let old = cluster.elect();
        cluster.cut_off.insert(old);
        cluster.elect();
        cluster.cut_off.clear();
        cluster.tick(50);
        assert_eq!(cluster.replica(leader).health().cache_prefixes, expected, "{flags}");
    }
}
