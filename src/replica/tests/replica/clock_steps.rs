//! A relative TTL lasts its duration through steps of the wall clocks, restarts and failovers.

use raftkv_raft::{Options, Recovered};
use raftkv_replica::{Replica, Settings};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::dedup::IdempotencyKey;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::types::{Configuration, Entry, HardState, NodeId};
use raftkv_test_replicas::{Cluster, batch, node};

use super::clocks::{integer, log_skew_ms};

const DAY_MS: i64 = 86_400_000;

/// Returns a new cluster whose clocks are wrong by these amounts, and its leader.
fn founded(skews_ms: &[i64], level: FeatureLevel) -> (Cluster, NodeId) {
    let mut cluster = Cluster::reporting(&vec![0; skews_ms.len()]);
    for (id, skew_ms) in cluster.ids().into_iter().zip(skews_ms) {
        restart_at_level(&mut cluster, id, level);
        cluster.skew(id, *skew_ms);
    }
    let leader = cluster.elect();
    cluster.tick(20);
    (cluster, leader)
}

fn restart(cluster: &mut Cluster, id: NodeId) {
    restart_at_level(cluster, id, FeatureLevel::LATEST);
}

/// Replaces a replica by one that has only its log.
fn restart_at_level(cluster: &mut Cluster, id: NodeId, level: FeatureLevel) {
    let mut entries: Vec<Entry> = Vec::new();
    for entry in cluster.logs.get(&id).into_iter().flatten() {
        entries.truncate(entry.id.index as usize - 1);
        entries.push(entry.clone());
    }
    let hard_state = HardState { term: cluster.replicas[&id].raft().term(), vote: None };
    let recovered = Recovered { hard_state, entries, ..Recovered::default() };
    let (bootstrap, mut settings) = (Configuration::bootstrap(cluster.ids()), Settings::default());
    settings.supported_level = level;
    let seed = cluster.now_us + cluster.ids().partition_point(|other| *other < id) as u64;
    let replica =
        Replica::new(id, Options::default(), bootstrap, recovered, Keyspace::default(), seed);
    cluster.replicas.insert(id, replica.with_settings(settings));
}

fn skew_all(cluster: &mut Cluster, skew_ms: i64) {
    cluster.ids().into_iter().for_each(|id| cluster.skew(id, skew_ms));
}

/// Stops all nodes for a time, and returns the next leader.
fn restart_all(cluster: &mut Cluster, down_ms: u64) -> NodeId {
    cluster.now_us += down_ms * 1_000;
    for id in cluster.ids() {
        *cluster.wall_ms.get_mut(&id).unwrap() += down_ms;
        restart(cluster, id);
    }
    cluster.elect()
}

/// A lock with a TTL of 15 s, and the true time at which it ends.
struct Lock(u64);

impl Lock {
    fn take(cluster: &mut Cluster, leader: NodeId) -> Self {
        assert_eq!(cluster.run(leader, "SET lock mine NX EX 15"), Ok(vec![Reply::Ok]));
        Self(cluster.true_ms() + 15_000)
    }

    /// Checks that it ends within 30 ms of its time.
    #[track_caller]
    fn assert_lasts(self, cluster: &mut Cluster) {
        let leader = cluster.elect();
        cluster.tick((self.0 - 30 - cluster.true_ms()) as usize / 10);
        assert_eq!(integer(cluster, leader, "EXISTS lock"), 1, "the lock has ended early");
        cluster.tick(6);
        assert_eq!(integer(cluster, leader, "EXISTS lock"), 0, "the lock has ended late");
    }
}

fn increment_once(cluster: &mut Cluster, leader: NodeId) -> Vec<Reply> {
    let mut batch = batch("INCR counter");
    batch.set_idempotency_key(IdempotencyKey { id: [1; 16], part: 0, fingerprint: [1; 16] });
    cluster.run_batch(leader, batch).unwrap()
}

#[test]
fn forward_step_on_a_new_cluster_keeps_ttls_and_idempotency_keys() {
    for (nodes, stepped) in [(1, 1), (3, 1), (3, 2), (3, 3)] {
        let (mut cluster, leader) = founded(&vec![-2 * DAY_MS; nodes], FeatureLevel::LATEST);
        let lock = Lock::take(&mut cluster, leader);
        assert_eq!(increment_once(&mut cluster, leader), [Reply::Integer(1)]);
        let at_ms = cluster.true_ms() + 60_000;
        cluster.run(leader, &format!("SET absolute v PXAT {at_ms}")).unwrap();
        for id in cluster.ids().into_iter().take(stepped) {
            cluster.skew(id, 0);
            cluster.tick(10);
        }
        let is_majority = stepped > nodes / 2;
        assert_eq!(log_skew_ms(&mut cluster, leader), if is_majority { 0 } else { -2 * DAY_MS });
        assert_eq!(integer(&mut cluster, leader, "PEXPIRETIME absolute"), at_ms.cast_signed());
        assert_eq!(increment_once(&mut cluster, leader), [Reply::Integer(1)]);
        lock.assert_lasts(&mut cluster);
        cluster.assert_converges();
    }
}

#[test]
fn many_small_steps_do_not_add_up() {
    let (mut cluster, leader) = founded(&[0; 3], FeatureLevel::LATEST);
    let lock = Lock::take(&mut cluster, leader);
    for step in 1..=50 {
        skew_all(&mut cluster, step * 100);
        cluster.tick(2);
    }
    lock.assert_lasts(&mut cluster);
}

#[test]
fn inherited_time_is_passed_on_through_restarts() {
    let (mut cluster, _) = founded(&[-DAY_MS, 0, 0], FeatureLevel::LATEST);
    cluster.cut_off.insert(node("C"));
    let leader = cluster.elect();
    let lock = Lock::take(&mut cluster, leader);
    cluster.tick(300);
    for name in ["A", "B", "A", "B"] {
        restart(&mut cluster, node(name));
        let leader = cluster.elect();
        cluster.tick(30);
        assert_eq!(log_skew_ms(&mut cluster, leader), 0);
    }
    cluster.skew(node("A"), 0);
    lock.assert_lasts(&mut cluster);
}

#[test]
fn step_is_followed_once_if_the_leader_fails_meanwhile() {
    for ticks_before_failure in [0, 1, 2, 20] {
        let (mut cluster, old) = founded(&[-DAY_MS; 3], FeatureLevel::LATEST);
        let lock = Lock::take(&mut cluster, old);
        cluster.tick(300);
        // No replica gets to apply the new offset.
        cluster.holds_work = true;
        skew_all(&mut cluster, 0);
        cluster.tick(ticks_before_failure);
        cluster.cut_off.insert(old);
        let new = cluster.elect();
        cluster.submit(new, "SET behind v EX 20");
        cluster.holds_work = false;
        cluster.tick(10);
        assert_eq!(log_skew_ms(&mut cluster, new), 0);
        assert_eq!(integer(&mut cluster, new, "TTL behind"), 20);
        lock.assert_lasts(&mut cluster);
    }
}

#[test]
fn cluster_restart_with_one_node_down_and_one_slow_clock_keeps_new_ttls() {
    let (mut cluster, _) = founded(&[0; 3], FeatureLevel::LATEST);
    cluster.cut_off.insert(node("C"));
    cluster.skew(node("A"), -DAY_MS);
    let leader = restart_all(&mut cluster, 3_600_000);
    let lock = Lock::take(&mut cluster, leader);
    cluster.skew(node("A"), 0);
    cluster.tick(10);
    assert_eq!(log_skew_ms(&mut cluster, leader), 0);
    lock.assert_lasts(&mut cluster);
}

#[test]
fn leader_whose_clock_samples_have_expired_starts_log_time_at_the_present() {
    for (is_new, skew_ms) in [(true, 0), (false, 0), (true, DAY_MS), (false, DAY_MS)] {
        let mut cluster = Cluster::reporting(&[0; 3]);
        let ids = cluster.ids();
        if !is_new {
            cluster.elect();
            cluster.tick(20);
            cluster.now_us += 3_600_000_000;
            ids.iter().for_each(|id| restart(&mut cluster, *id));
        }
        skew_all(&mut cluster, 0);
        cluster.skew(node("A"), skew_ms);
        // The nodes compare their clocks once, and then all polls fail.
        cluster.tick(1);
        cluster.failed_polls.extend(ids.iter().flat_map(|to| ids.iter().map(|from| (*to, *from))));
        let leader = cluster.elect();
        assert_eq!(log_skew_ms(&mut cluster, leader), 0, "new: {is_new}");
        // Log time that had started too early would now jump, and that would count as downtime.
        let lock = Lock::take(&mut cluster, leader);
        cluster.failed_polls.clear();
        restart_all(&mut cluster, 1_000);
        lock.assert_lasts(&mut cluster);
    }
}

#[test]
fn downtime_counts_after_a_step_and_once_a_majority_confirms_it() {
    for has_slow_clock in [false, true] {
        let (mut cluster, leader) = founded(&[-DAY_MS; 3], FeatureLevel::LATEST);
        let lock = Lock::take(&mut cluster, leader);
        cluster.run(leader, "SET short v EX 5").unwrap();
        skew_all(&mut cluster, 0);
        cluster.tick(20);
        if has_slow_clock {
            cluster.cut_off.insert(node("C"));
            cluster.skew(node("A"), -DAY_MS);
        }
        let leader = restart_all(&mut cluster, 8_000);
        cluster.skew(node("A"), 0);
        cluster.tick(10);
        assert_eq!(integer(&mut cluster, leader, "EXISTS short"), 0);
        lock.assert_lasts(&mut cluster);
    }
}

#[test]
fn wrong_step_forward_is_undone_and_revives_no_key() {
    let (mut cluster, leader) = founded(&[0; 3], FeatureLevel::LATEST);
    let lock = Lock::take(&mut cluster, leader);
    cluster.run(leader, &format!("SET absolute v PXAT {}", cluster.true_ms() + 60_000)).unwrap();
    for skew_ms in [DAY_MS, 0] {
        skew_all(&mut cluster, skew_ms);
        cluster.tick(100);
        assert_eq!(log_skew_ms(&mut cluster, leader), DAY_MS);
    }
    cluster.tick(500);
    assert_eq!((log_skew_ms(&mut cluster, leader), cluster.alarms(leader)), (0, vec![]));
    assert_eq!(integer(&mut cluster, leader, "EXISTS absolute"), 0);
    lock.assert_lasts(&mut cluster);
}

#[test]
fn step_back_keeps_ttls_through_a_failover_and_a_reset() {
    for level in [FeatureLevel::PREVIOUS, FeatureLevel::LATEST] {
        let (mut cluster, old) = founded(&[DAY_MS; 3], level);
        let lock = Lock::take(&mut cluster, old);
        skew_all(&mut cluster, 0);
        cluster.tick(600);
        cluster.cut_off.insert(old);
        let new = cluster.elect();
        assert_eq!(cluster.alarms(new), ["log_time_ahead"]);
        assert_eq!(cluster.administer(new, AdminAction::ResetClock), Ok(DAY_MS));
        cluster.cut_off.clear();
        cluster.tick(50);
        restart_at_level(&mut cluster, new, level);
        let leader = cluster.elect();
        assert_eq!(log_skew_ms(&mut cluster, leader), 0);
        lock.assert_lasts(&mut cluster);
    }
}
