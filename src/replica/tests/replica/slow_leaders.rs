//! Slow leaders: the rules that depend on settings, traffic and CPU quotas. The simulator checks
//! the common cases, in which the nodes measure real delays.

use raftkv_raft::{ElectionEvent, Message, Unfitness};
use raftkv_replica::{Input, Sample, Settings};
use raftkv_storage::health::Problem;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, node};
use raftkv_test_support::needs;
use raftkv_test_support::random::Random;

/// The measurements of one node. Its links add `network_us` to each round trip.
#[derive(Clone, Copy)]
struct Speed {
    syncs_per_s: usize,
    sync_us: u64,
    batch_bytes: u64,
    network_us: u64,
    stall_us: u64,
    used_millicores: u64,
    allowed_millicores: u64,
    sent_bytes_per_s: u64,
}

const FAST: Speed = Speed {
    syncs_per_s: 20,
    sync_us: 1_000,
    batch_bytes: 1_000,
    network_us: 500,
    stall_us: 0,
    used_millicores: 100,
    allowed_millicores: 1_000,
    sent_bytes_per_s: 0,
};
const IDLE: Speed = Speed { syncs_per_s: 0, ..FAST };
const SLOW_DISK: Speed = Speed { sync_us: 15_000, ..FAST };
const FAR: Speed = Speed { network_us: 40_000, ..FAST };

/// Returns a cluster of three that A leads by its priority. C has the second highest.
fn led_by_a(keeps_slow_leader: bool) -> Cluster {
    let mut cluster = Cluster::reporting(&[2, 0, 1]);
    let mut settings = Settings::default();
    (settings.priority, settings.keeps_slow_leader) = (2, keeps_slow_leader);
    cluster.configure(node("A"), |replica| replica.with_settings(settings));
    assert_eq!(cluster.elect(), node("A"));
    cluster
}

/// Gives A, B and C these measurements.
fn measure(cluster: &mut Cluster, speeds: [Speed; 3]) {
    let nodes = Vec::from_iter(cluster.ids().into_iter().zip(speeds));
    for &(id, speed) in &nodes {
        let Speed { stall_us, used_millicores, allowed_millicores, .. } = speed;
        let mut samples = vec![
            Sample::Cpu { stall_us, used_millicores, allowed_millicores },
            Sample::Traffic(speed.sent_bytes_per_s),
        ];
        let sync = Sample::Sync { us: speed.sync_us, bytes: speed.batch_bytes };
        samples.extend(vec![sync; speed.syncs_per_s]);
        for &(peer, other) in nodes.iter().filter(|(peer, _)| *peer != id) {
            let total_us = speed.network_us + other.network_us;
            samples.push(Sample::RoundTrip { peer, total_us, waited_us: total_us });
        }
        samples.into_iter().for_each(|it| cluster.replica(id).handle(Input::Measured(it)));
    }
}

/// Runs with these measurements, and returns the leader at the end.
fn run(cluster: &mut Cluster, speeds: [Speed; 3], seconds: usize) -> NodeId {
    for _ in 0..seconds {
        measure(cluster, speeds);
        cluster.tick(100);
    }
    cluster.elect()
}

/// Takes the cause and the target of each transfer that A has begun.
fn transfers(cluster: &mut Cluster) -> Vec<(Unfitness, NodeId)> {
    let transfer = |event| match event {
        ElectionEvent::Unfit { reason, successor } => Some((reason, successor?)),
        _ => None,
    };
    cluster.output(node("A")).election_events.drain(..).filter_map(transfer).collect()
}

#[test]
fn slow_leader_hands_over_to_the_next_in_priority_and_names_the_cause() {
    for (slow, cause, alarm) in [
        (SLOW_DISK, Unfitness::SlowDisk, "slow_disk"),
        (Speed { stall_us: 60_000, ..FAST }, Unfitness::SlowCpu, "slow_cpu"),
        (FAR, Unfitness::SlowNetwork, "slow_network"),
    ] {
        let mut cluster = led_by_a(false);
        let speeds = [slow, FAST, FAST];
        assert_eq!(run(&mut cluster, speeds, 3), node("A"));
        assert_eq!(run(&mut cluster, speeds, 60), node("C"), "{alarm}");
        assert_eq!(transfers(&mut cluster), [(cause, node("C"))]);
        assert_eq!(cluster.alarms(node("A")), [alarm]);
        assert!(cluster.alarms(node("B")).is_empty());
    }
}

#[test]
fn leader_hands_over_if_a_write_would_take_well_under_two_thirds_of_the_time() {
    // Round trips take 5 ms, so a write takes 11 ms under B or C, and 5 ms and a sync under A.
    let busy = Speed { network_us: 2_500, ..FAST };
    for (sync_us, expected) in [(12_000, 0), (15_000, 1)] {
        let mut cluster = led_by_a(false);
        run(&mut cluster, [Speed { sync_us, ..busy }, busy, busy], 20);
        assert_eq!(transfers(&mut cluster).len(), expected, "{sync_us} µs");
    }
}

#[test]
fn keep_slow_leader_keeps_leadership_and_priority_but_raises_the_alarm() {
    let (mut cluster, speeds) = (led_by_a(true), [SLOW_DISK, FAST, FAST]);
    assert_eq!(run(&mut cluster, speeds, 20), node("A"));
    assert_eq!(transfers(&mut cluster), []);
    assert_eq!(cluster.alarms(node("A")), ["slow_disk"]);
    cluster.cut_off.insert(node("A"));
    assert_ne!(run(&mut cluster, speeds, 2), node("A"));
    cluster.cut_off.clear();
    assert_eq!(run(&mut cluster, speeds, 10), node("A"));
}

#[test]
fn leader_whose_own_traffic_may_fill_its_link_waits_a_minute() {
    let mut cluster = led_by_a(false);
    run(&mut cluster, [FAST; 3], 15);
    let speeds = [Speed { sent_bytes_per_s: 50 << 20, ..FAR }, FAST, FAST];
    assert_eq!(run(&mut cluster, speeds, 55), node("A"));
    assert_ne!(run(&mut cluster, speeds, 20), node("A"));
}

#[test]
fn leader_that_exhausts_its_cpu_quota_hands_over_only_to_a_much_larger_quota() {
    let mut cluster = led_by_a(false);
    let throttled = Speed { stall_us: 30_000, used_millicores: 1_000, ..FAST };
    let quota = |allowed_millicores| Speed { allowed_millicores, ..FAST };
    assert_eq!(run(&mut cluster, [throttled, quota(1_500), FAST], 20), node("A"));
    run(&mut cluster, [throttled, quota(2_000), FAST], 10);
    assert_eq!(transfers(&mut cluster), [(Unfitness::SlowCpu, node("B"))]);
    // As a follower, A stays below its quota. It leads again only with a larger one.
    assert_ne!(run(&mut cluster, [FAST; 3], 90), node("A"));
    assert_eq!(run(&mut cluster, [quota(2_000), FAST, FAST], 10), node("A"));
}

#[test]
fn leader_that_exhausts_its_cpu_quota_still_hands_over_for_a_slow_network() {
    let busy = Speed { stall_us: 1_000, used_millicores: 1_000, ..FAR };
    assert_ne!(run(&mut led_by_a(false), [busy, FAST, FAST], 10), node("A"));
}

#[test]
fn link_that_turns_slow_under_a_steady_load_causes_a_prompt_hand_over() {
    let (mut cluster, sent_bytes_per_s) = (led_by_a(false), 50 << 20);
    run(&mut cluster, [Speed { sent_bytes_per_s, ..FAST }, FAST, FAST], 15);
    assert_ne!(run(&mut cluster, [Speed { sent_bytes_per_s, ..FAR }, FAST, FAST], 10), node("A"));
}

#[needs("slow-tests")]
#[test]
fn fault_that_comes_and_goes_moves_leadership_once_if_it_prevails() {
    for slow in [SLOW_DISK, FAR] {
        for (on_seconds, off_seconds, expected) in [(2, 1, 1), (5, 2, 1), (2, 3, 0), (4, 8, 0)] {
            let mut cluster = led_by_a(false);
            for _ in 0..12 {
                run(&mut cluster, [FAST; 3], off_seconds);
                run(&mut cluster, [slow, FAST, FAST], on_seconds);
            }
            assert_eq!(transfers(&mut cluster).len(), expected, "{on_seconds} s, {off_seconds} s");
        }
    }
}

#[test]
fn large_batches_do_not_make_a_disk_slow() {
    let (mut cluster, bulk) = (led_by_a(false), Speed { batch_bytes: 2 << 20, ..SLOW_DISK });
    assert_eq!(run(&mut cluster, [bulk, FAST, bulk], 20), node("A"));
    assert!(cluster.alarms(node("A")).is_empty() && cluster.alarms(node("C")).is_empty());
}

#[test]
fn distant_leader_with_keep_slow_leader_raises_no_alarm() {
    let mut cluster = led_by_a(true);
    assert_eq!(run(&mut cluster, [FAR, FAST, FAST], 20), node("A"));
    assert!(cluster.alarms(node("A")).is_empty());
}

#[test]
fn old_slow_syncs_of_an_idle_leader_do_not_move_leadership() {
    let mut cluster = led_by_a(false);
    run(&mut cluster, [SLOW_DISK, FAST, FAST], 1);
    assert_eq!(run(&mut cluster, [IDLE; 3], 20), node("A"));
    assert!(cluster.alarms(node("A")).is_empty());
}

#[needs("slow-tests")]
#[test]
fn equal_disks_with_uneven_syncs_raise_no_alarm_in_a_nearly_idle_cluster() {
    let (mut cluster, mut random) = (led_by_a(false), Random::for_part(1, "uneven syncs"));
    for write in 0..200 {
        // Half of the syncs wait for the writes of other programs.
        let sync_us = [(); 3].map(|()| random.pick(&[1_000, 1_000, 1_000, 8_000, 20_000, 40_000]));
        run(&mut cluster, sync_us.map(|sync_us| Speed { syncs_per_s: 1, sync_us, ..FAST }), 1);
        assert_eq!(run(&mut cluster, [IDLE; 3], write % 4), node("A"), "write {write}");
        assert!(cluster.ids().into_iter().all(|id| cluster.alarms(id).is_empty()), "write {write}");
    }
}

#[test]
fn few_slow_syncs_do_not_turn_a_slight_stall_into_a_slow_cpu() {
    let (mut cluster, near) = (led_by_a(false), Speed { network_us: 250, ..IDLE });
    run(&mut cluster, [Speed { syncs_per_s: 20, ..near }; 3], 5);
    run(&mut cluster, [Speed { syncs_per_s: 1, sync_us: 4_000, ..near }, near, near], 3);
    assert_eq!(run(&mut cluster, [Speed { stall_us: 1_600, ..near }, near, near], 20), node("A"));
}

#[test]
fn idle_node_whose_last_sync_was_fast_takes_leadership_back() {
    let mut cluster = led_by_a(false);
    assert_eq!(run(&mut cluster, [SLOW_DISK, FAST, FAST], 10), node("C"));
    run(&mut cluster, [Speed { syncs_per_s: 1, ..FAST }; 3], 1);
    assert_eq!(run(&mut cluster, [IDLE; 3], 40), node("A"));
}

#[test]
fn slow_disk_of_a_nearly_idle_leader_is_found_sooner_if_it_is_very_slow() {
    for (sync_us, seconds) in [(15_000, 21), (800_000, 9)] {
        let mut cluster = led_by_a(false);
        run(&mut cluster, [FAST; 3], 5);
        let rare = Speed { syncs_per_s: 1, ..FAST };
        assert_eq!(run(&mut cluster, [Speed { sync_us, ..rare }, rare, rare], seconds), node("C"));
    }
}

#[test]
fn follower_raises_the_network_alarm_only_if_it_was_once_near() {
    let mut cluster = led_by_a(false);
    run(&mut cluster, [FAST, FAST, FAR], 10);
    assert!(cluster.alarms(node("C")).is_empty());
    run(&mut cluster, [FAST; 3], 10);
    assert_eq!(run(&mut cluster, [FAST, FAST, FAR], 10), node("A"));
    assert_eq!(cluster.alarms(node("C")), ["slow_network"]);
}

#[test]
fn slow_leader_backs_off_after_each_failed_transfer() {
    let (mut cluster, speeds) = (led_by_a(false), [SLOW_DISK, FAST, FAST]);
    cluster.loses = Some(|message| matches!(message, Message::TimeoutNow));
    assert_eq!(run(&mut cluster, speeds, 60), node("A"));
    // The first begins after 4 s. The waits are 1.6 s, 3.2 s, 6.4 s, 12.8 s and 25.6 s.
    assert_eq!(transfers(&mut cluster).len(), 6);
}

#[test]
fn stopping_leader_hands_over_by_priority_and_then_to_the_fastest_voter() {
    for (priorities, speeds, expected) in [
        ([2, 0, 0], [FAST, FAST, FAR], "B"),
        ([2, 0, 0], [FAST, FAR, FAST], "C"),
        ([2, 0, 0], [FAST, FAST, SLOW_DISK], "B"),
        ([2, 1, 0], [FAST; 3], "B"),
        ([2, 0, 1], [FAST; 3], "C"),
        ([2, 0, 1], [FAST, FAST, FAR], "B"),
    ] {
        let mut cluster = Cluster::reporting(&priorities);
        assert_eq!(cluster.elect(), node("A"));
        assert_eq!(run(&mut cluster, speeds, 3), node("A"));
        assert_eq!(cluster.replica(node("A")).transfer_leadership(), Some(node(expected)));
    }
}

#[test]
fn distant_node_that_was_elected_hands_over_without_an_alarm() {
    let mut cluster = Cluster::reporting(&[0; 3]);
    let far = cluster.elect();
    let speeds = ["A", "B", "C"].map(|id| if node(id) == far { FAR } else { FAST });
    assert_ne!(run(&mut cluster, speeds, 10), far);
    assert!(cluster.alarms(far).is_empty());
}

#[test]
fn alarm_of_a_distant_node_with_the_highest_priority_is_marked_as_no_fault() {
    let mut cluster = led_by_a(false);
    assert_ne!(run(&mut cluster, [FAR, FAST, FAST], 10), node("A"));
    assert_eq!(cluster.replica(node("A")).health().alarms[0].detail, Problem::DISTANT);
}

#[test]
fn node_that_every_leader_would_wait_for_raises_an_alarm_without_a_hand_over() {
    let (disk, cpu) = (Speed { sync_us: 30_000, ..FAST }, Speed { stall_us: 30_000, ..FAST });
    let throttled = Speed { used_millicores: 1_000, ..cpu };
    for (speeds, expected) in [
        ([disk, FAST, FAR], ["slow_disk", "", ""]),
        ([FAST, disk, FAR], ["", "slow_disk", ""]),
        ([disk, disk, FAR], ["slow_disk", "slow_disk", ""]),
        ([FAST, cpu, FAR], ["", "slow_cpu", ""]),
        ([FAST, throttled, FAR], [""; 3]),
        ([disk, disk, Speed { network_us: FAR.network_us, ..disk }], [""; 3]),
    ] {
        let mut cluster = Cluster::reporting(&[1, 0, 0]);
        assert_eq!(cluster.elect(), node("A"));
        run(&mut cluster, [FAST, FAST, FAR], 6);
        assert_eq!(run(&mut cluster, speeds, 12), node("A"));
        assert_eq!(transfers(&mut cluster), []);
        assert_eq!(["A", "B", "C"].map(|id| cluster.alarms(node(id)).concat()), expected);
    }
}

#[test]
fn one_fast_disk_does_not_make_the_usual_ones_slow() {
    let mut cluster = led_by_a(false);
    assert_eq!(run(&mut cluster, [SLOW_DISK, SLOW_DISK, FAST], 12), node("A"));
    assert!(cluster.ids().into_iter().all(|id| cluster.alarms(id).is_empty()));
}
