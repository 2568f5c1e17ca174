//! Decisions that replicas take on node reports: feature level, settings, divergence and priority.

use raftkv_raft::{Envelope, Message, Options, Recovered, Role};
use raftkv_replica::limits::Limits;
use raftkv_replica::persist::DisklessSnapshot;
use raftkv_replica::{Polled, Replica, Settings};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, is_valid};
use raftkv_storage::keyspace::{ClusterLimits, FeatureLevel, Keyspace, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{ClusterId, Configuration, Entry, EntryId, NodeId, Payload, Term};
use raftkv_test_replicas::{Cluster, Shorthands, batch, node};

use super::old_levels::stored_at;

const LATEST: u32 = FeatureLevel::LATEST.0;
const PREVIOUS: u32 = FeatureLevel::PREVIOUS.0;

fn levels(cluster: &mut Cluster) -> Vec<u32> {
    cluster.tick(20);
    cluster.replicas.values().map(|replica| replica.health().feature_level).collect()
}

/// Lets node C run the release that supports this level.
fn set_level_of_c(cluster: &mut Cluster, supported_level: FeatureLevel) {
    let settings = Settings { supported_level, ..Settings::default() };
    cluster.configure(node("C"), |replica| replica.with_settings(settings));
}

/// Returns a request that needs the latest level.
fn gated_request() -> Batch {
    let batch = ClusterLimits::config_batch(1, &[("timeout", "5".to_owned())]);
    assert_eq!(batch.required_level(), FeatureLevel::LATEST, "use a request of the new level");
    batch
}

#[test]
fn new_cluster_starts_at_the_latest_level_also_with_two_of_three() {
    let mut cluster = Cluster::reporting(&[0, 0, 0]);
    cluster.cut_off.insert(node("C"));
    cluster.elect();
    assert_eq!(levels(&mut cluster), [LATEST, LATEST, 1]);
}

#[test]
fn next_leader_sets_the_level_if_the_first_failed_to_replicate_it() {
    for replicated in [1, 2] {
        let (mut cluster, a) = (Cluster::reporting(&[0, 0, 0]), node("A"));
        let mut named = Configuration::bootstrap(cluster.ids());
        named.cluster = Some(ClusterId(1));
        let payloads = (1..=replicated).zip([Payload::Configuration(named), Payload::Noop]);
        let entry = |(index, payload)| Entry { id: EntryId { term: 1, index }, payload };
        let entries: Vec<_> = payloads.map(entry).collect();
        // The nodes find each other empty, and no election timeout fires yet.
        cluster.tick(3);
        cluster.cut_off.insert(a);
        for to in cluster.others(a) {
            assert_eq!(cluster.replica(to).raft().last().index, 0);
            let (prev, entries) = (EntryId::default(), entries.clone());
            let message = Message::AppendEntries { prev, entries, commit: 0 };
            cluster.replica(to).step(Envelope { from: a, to, term: 1, message });
        }
        cluster.elect();
        assert_eq!(levels(&mut cluster), [1, LATEST, LATEST]);
    }
}

#[test]
fn node_that_the_list_does_not_name_raises_no_alarm_before_or_after_the_founding() {
    let (mut cluster, d) = (Cluster::reporting(&[0, 0, 0]), node("D"));
    let mut newcomer = Cluster::reporting(&[0, 0, 0, 0]);
    for _ in 0..2 {
        let report = cluster.replica(node("A")).report_by_id(d);
        newcomer.replica(d).handle_polled(node("A"), 0, Polled::Report(report));
        assert!(!newcomer.alarms(d).contains(&"members_mismatch"));
        cluster.elect();
    }
}

#[test]
fn upgrade_needs_every_member() {
    // The previous release may support the latest level, so A and B pose as the next release.
    let (mut cluster, next_level) = (Cluster::reporting(&[0, 0, 0]), FeatureLevel(LATEST + 1));
    for (id, priority) in [("A", 1), ("B", 0)] {
        let settings = Settings { supported_level: next_level, priority, ..Settings::default() };
        cluster.configure(node(id), |replica| replica.with_settings(settings));
    }
    let leader = cluster.elect();
    let refusal = cluster.administer(leader, AdminAction::Upgrade).unwrap_err();
    assert!(refusal.contains("node C is too old"), "{refusal}");
    set_level_of_c(&mut cluster, next_level);
    cluster.tick(10);
    cluster.cut_off.insert(leader);
    let next = cluster.elect();
    let refusal = cluster.administer(next, AdminAction::Upgrade).unwrap_err();
    assert!(refusal.contains("node A is unreachable"), "{refusal}");
    cluster.cut_off.clear();
    assert_eq!(levels(&mut cluster), [LATEST; 3]);
}

#[test]
fn level_of_the_previous_release_stays_until_an_operator_upgrades() {
    let mut cluster = Cluster::reporting(&[1, 0, 0]);
    set_level_of_c(&mut cluster, FeatureLevel::PREVIOUS);
    let leader = cluster.elect();
    set_level_of_c(&mut cluster, FeatureLevel::LATEST);
    assert_eq!(levels(&mut cluster), [PREVIOUS; 3]);
    assert_eq!(cluster.administer(leader, AdminAction::Upgrade), Ok(LATEST.into()));
    assert_eq!(levels(&mut cluster), [LATEST; 3]);
}

#[test]
fn new_leader_knows_of_an_upgrade_that_its_worker_thread_is_applying() {
    let mut cluster = stored_at(FeatureLevel(PREVIOUS - 1), &[]);
    let settings = Settings { priority: 1, ..Settings::default() };
    cluster.configure(node("A"), |replica| replica.with_settings(settings));
    let limits = Limits::default().with_entries_on_loop(0);
    for id in cluster.others(node("A")) {
        cluster.configure(id, |replica| replica.with_limits(limits));
    }
    cluster.holds_work = true;
    let leader = cluster.elect();
    assert_eq!(levels(&mut cluster)[0], PREVIOUS);
    cluster.cut_off.insert(leader);
    let next = cluster.elect();
    assert!(cluster.replica(next).keyspace().cluster().level < FeatureLevel::PREVIOUS);
    let request = cluster.submit(next, "SET n new");
    cluster.holds_work = false;
    cluster.finish(next);
    cluster.tick(10);
    assert_eq!(cluster.outcome(request), Some(&Ok(vec![Reply::Ok])));
    let is_upgrade = |entry: &&Entry| {
        matches!(&entry.payload, Payload::Command(payload)
            if matches!(AdminEntry::decode(payload), Some(AdminEntry::Upgrade(_))))
    };
    assert_eq!(cluster.logs[&next].iter().filter(is_upgrade).count(), 1);
}

#[test]
fn gated_command_reaches_the_log_only_at_its_level() {
    for level in [FeatureLevel::PREVIOUS, FeatureLevel::LATEST] {
        let mut cluster = Cluster::reporting(&[1, 0, 0]);
        set_level_of_c(&mut cluster, level);
        let leader = cluster.elect();
        let last = cluster.replica(leader).raft().last();
        let replies = cluster.run_batch(leader, gated_request()).unwrap();
        let is_logged = cluster.replicas[&leader].raft().last() != last;
        assert_eq!(is_logged, level == FeatureLevel::LATEST);
        match &replies[..] {
            [Reply::Ok] if is_logged => {}
            [Reply::Error(text)] if !is_logged => {
                assert!(String::from_utf8_lossy(text).contains("raftkv cluster upgrade"));
            }
            _ => panic!("{replies:?}"),
        }
    }
}

#[test]
fn level_is_in_snapshots_and_digests_and_an_unknown_one_is_rejected() {
    let upgrade =
        |level| AdminEntry::Upgrade(level).batch().into_parts(EntryHeader::new(1, 0)).1.unwrap();
    assert!(!is_valid(&upgrade(FeatureLevel(FeatureLevel::LATEST.0 + 1))));
    let mut keyspace = Keyspace::default();
    let before = keyspace.view().digest();
    keyspace.apply(1, &upgrade(FeatureLevel::V2));
    keyspace.apply(2, &upgrade(FeatureLevel::V1));
    assert_ne!(keyspace.view().digest(), before);
    let mut bytes = Vec::new();
    keyspace.view().write_to(&mut bytes).unwrap();
    assert_eq!(Keyspace::read_from(&mut &bytes[..]).unwrap().cluster().level, FeatureLevel::V2);
    for length in 0..bytes.len() {
        assert!(Keyspace::read_from(&mut &bytes[..length]).is_err());
    }
}

#[test]
fn leader_refuses_an_entry_that_one_member_would_reject() {
    let mut cluster = Cluster::reporting(&[1, 0, 0]);
    let small = Limits::of_values(1 << 20);
    cluster.configure(node("C"), |replica| replica.with_limits(small));
    let leader = cluster.elect();
    assert_eq!(cluster.alarms(leader), ["max_value_bytes_mismatch"]);
    let outcome = cluster.run(leader, &format!("SET k {}", "v".repeat(small.entry_bytes())));
    assert_eq!(outcome, Err(Error::Unavailable(Unavailable::TooLarge)));
}

#[test]
fn nodes_with_different_member_lists_found_no_cluster() {
    let mut cluster = Cluster::reporting(&[0, 0, 0]);
    let (b, members) = (node("B"), Configuration::bootstrap(["A", "B"].map(node)));
    let replica =
        Replica::new(b, Options::default(), members, Recovered::default(), Keyspace::default(), 7);
    cluster.replicas.insert(b, replica.with_settings(Settings::default()));
    cluster.cut_off.insert(node("C"));
    cluster.tick(1_000);
    assert!(cluster.replicas.values().all(|replica| replica.raft().last().index == 0));
    assert_eq!(cluster.alarms(b), ["members_mismatch"]);
}

/// The voter may lose its disk while its vote waits, and then vote again.
#[test]
fn vote_that_waits_for_a_report_expires_with_the_election_timeout() {
    for (is_late, expected) in [(false, Role::Leader), (true, Role::Candidate)] {
        let mut cluster = Cluster::reporting(&[0, 0, 0]);
        let [a, b, c] = ["A", "B", "C"].map(node);
        let poll = |cluster: &mut Cluster, peer| {
            let (report, now_us) = (cluster.replicas[&peer].report_by_id(a), cluster.now_us);
            cluster.replica(a).handle_polled(peer, now_us, Polled::Report(report));
        };
        let grant = |cluster: &mut Cluster, from, term, pre| {
            let message = Message::RequestVoteResponse { pre, granted: true };
            cluster.replica(a).step(Envelope { from, to: a, term, message });
            cluster.settle();
        };
        let timeout = Options::default().election_ticks.end as usize;
        cluster.exchanges_reports = false;
        cluster.cut_off.insert(a);
        cluster.cut_off.insert(b);
        poll(&mut cluster, c);
        // The answer to the probe of a new cluster.
        grant(&mut cluster, c, Term::MAX, true);
        cluster.tick(4 * timeout);
        grant(&mut cluster, c, 1, true);
        grant(&mut cluster, b, 1, false);
        assert_eq!(cluster.replicas[&a].raft().role(), Role::Candidate);
        cluster.tick(if is_late { timeout } else { 0 });
        poll(&mut cluster, b);
        cluster.settle();
        assert_eq!(cluster.replicas[&a].raft().role(), expected);
    }
}

/// Writes a key, and has these followers apply another value than the leader.
fn diverge(cluster: &mut Cluster, leader: NodeId, followers: &[NodeId]) {
    cluster.submit(leader, "SET k a");
    cluster.turn(leader);
    for envelope in cluster.network.iter_mut().filter(|sent| followers.contains(&sent.to)) {
        if let Message::AppendEntries { entries, .. } = &mut envelope.message
            && let Payload::Command(payload) = &mut entries[0].payload
        {
            *payload = [&payload[..payload.len() - 1], b"b"].concat().into();
        }
    }
    cluster.settle();
}

fn diverged(cluster: &Cluster) -> Vec<NodeId> {
    let replicas = cluster.replicas.iter();
    replicas.filter(|(_, replica)| replica.diverged_at().is_some()).map(|(id, _)| *id).collect()
}

#[test]
fn leader_that_differs_from_its_only_follower_offers_no_diskless_snapshot() {
    let (mut cluster, leader) = Cluster::reporting(&[1, 0, 0]).elected();
    cluster.cut_off.insert(node("B"));
    let offers = |cluster: &Cluster| DisklessSnapshot::of(&cluster.replicas[&leader], 0).is_some();
    cluster.run(leader, "SET k a").unwrap();
    assert!(offers(&cluster));
    diverge(&mut cluster, leader, &[node("C")]);
    cluster.tick(200);
    assert_eq!((diverged(&cluster), offers(&cluster)), (vec![], false));
}

#[test]
fn diverged_follower_serves_no_reads_until_it_matches_again() {
    let (mut cluster, c) = (Cluster::reporting(&[1, 0, 0]), node("C"));
    let leader = cluster.elect();
    diverge(&mut cluster, leader, &[c]);
    cluster.tick(200);
    assert_eq!((diverged(&cluster), cluster.alarms(leader)), (vec![c], vec!["digest_mismatch"]));
    let mut read = batch("GET k");
    read.allow_follower_read();
    assert_eq!(cluster.run_batch(c, read), Err(Error::NotLeader { leader }));
    cluster.run(leader, "DEL k").unwrap();
    cluster.tick(1_000);
    assert_eq!((diverged(&cluster), cluster.alarms(leader)), (vec![], vec![]));
}

#[test]
fn diverged_leader_steps_down_under_load_and_only_votes() {
    let (mut cluster, first) = Cluster::reporting(&[1, 0, 0]).elected();
    diverge(&mut cluster, first, &["B", "C"].map(node));
    for _ in 0..100 {
        cluster.submit(first, "INCR load");
        cluster.tick(9);
    }
    assert_eq!(diverged(&cluster), [first]);
    cluster.tick(1_000);
    let second = cluster.elect();
    cluster.cut_off.insert(second);
    assert!(second != first && cluster.elect() != first);
}

#[test]
fn mismatch_without_a_majority_raises_an_alarm_and_blames_no_node() {
    let (mut cluster, leader) = Cluster::reporting(&[1, 0, 0]).elected();
    cluster.cut_off.insert(node("C"));
    diverge(&mut cluster, leader, &[node("B")]);
    cluster.tick(200);
    assert_eq!((diverged(&cluster), cluster.alarms(leader)), (vec![], vec!["digest_mismatch"]));
}

/// Only A has the last write: B is rolled back, and C was down.
#[test]
fn most_recent_log_wins_after_a_restart_whatever_the_priority() {
    for (seed, c_restarts) in (0..20).flat_map(|seed| [(seed, true), (seed, false)]) {
        let (mut cluster, [a, b, c]) = (Cluster::reporting(&[1, 0, 0]), ["A", "B", "C"].map(node));
        assert_eq!(cluster.elect(), a);
        cluster.cut_off.insert(c);
        cluster.run(a, "SET k v").unwrap();
        cluster.tick(100);
        cluster.logs.get_mut(&b).unwrap().pop();
        for (priority, id) in (0..).zip([a, b].into_iter().chain(c_restarts.then_some(c))) {
            let settings = Settings { priority, ..Settings::default() };
            let members = Configuration::bootstrap([a, b, c]);
            let disk = Recovered { entries: cluster.logs[&id].clone(), ..Recovered::default() };
            let seed = seed * 3 + u64::from(priority);
            let replica =
                Replica::new(id, Options::default(), members, disk, Keyspace::default(), seed);
            cluster.replicas.insert(id, replica.with_settings(settings));
        }
        if c_restarts {
            // A takes a second longer to load its log.
            cluster.cut_off = [a].into();
            cluster.tick(100);
        }
        cluster.cut_off.clear();
        let leader = cluster.elect();
        assert_eq!(cluster.run(leader, "GET k"), Ok(vec![Reply::bulk("v")]), "seed {seed}");
    }
}

#[test]
fn leadership_moves_to_the_highest_priority_once_it_is_stable() {
    let (mut cluster, [b, c]) = (Cluster::reporting(&[0, 1, 2]), ["B", "C"].map(node));
    assert_eq!(cluster.elect(), c);
    cluster.cut_off.insert(c);
    cluster.tick(500);
    for _ in 0..10 {
        cluster.cut_off.clear();
        cluster.tick(100);
        assert_eq!(cluster.replicas[&b].raft().role(), Role::Leader, "C is flapping");
        cluster.cut_off.insert(c);
        cluster.tick(10);
    }
    cluster.cut_off.clear();
    cluster.tick(300);
    assert_eq!(cluster.elect(), c);
    let term = cluster.replicas[&c].raft().term();
    cluster.tick(1_000);
    assert_eq!(cluster.replicas[&c].raft().term(), term);
}
