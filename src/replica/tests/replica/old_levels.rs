//! The automatic raise of an old feature level, and the refusal of peers that are too old.

use raftkv_raft::{Envelope, Message, Options, Recovered, Role};
use raftkv_replica::{Polled, Replica, Settings};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::{ClusterId, Configuration, Entry, EntryId, HardState, NodeId, Payload};
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, node};

/// Returns an empty keyspace at a feature level.
pub(super) fn keyspace_at(level: FeatureLevel) -> Keyspace {
    let (_, payload) = AdminEntry::Upgrade(level).batch().into_parts(EntryHeader::new(1, 0));
    let mut keyspace = Keyspace::default();
    keyspace.apply(1, &payload.unwrap());
    keyspace
}

fn command(cluster: &Cluster, batch: Batch) -> Payload {
    Payload::Command(batch.into_parts(EntryHeader::new(cluster.true_ms(), 0)).1.unwrap())
}

/// Returns voters A, B and C, and these standby learners. They have all started from a log that an
/// old release has written at `level`, and that ends with `SET k old`.
pub(super) fn stored_at(level: FeatureLevel, standby: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::reporting(&vec![0; 3 + standby.len()]);
    let bootstrap = Configuration::bootstrap(["A", "B", "C"].map(node));
    let mut named = Configuration { cluster: Some(ClusterId(1)), ..bootstrap.clone() };
    named.learners.extend(standby);
    let mut payloads = vec![Payload::Configuration(named), Payload::Noop];
    if level > FeatureLevel::V1 {
        payloads.push(command(&cluster, AdminEntry::Upgrade(level).batch()));
    }
    payloads.push(command(&cluster, batch("SET k old")));
    let entry = |(index, payload)| Entry { id: EntryId { term: 1, index }, payload };
    let entries: Vec<_> = (1..).zip(payloads).map(entry).collect();
    for (seed, id) in (1..).zip(cluster.ids()) {
        let hard_state = HardState { term: 1, vote: None };
        let recovered = Recovered { hard_state, entries: entries.clone(), ..Recovered::default() };
        let (options, keyspace) = (Options::default(), Keyspace::default());
        let replica = Replica::new(id, options, bootstrap.clone(), recovered, keyspace, seed);
        let site = if standby.contains(&id) { "west" } else { "east" };
        let site = site.parse().ok().filter(|_| !standby.is_empty());
        cluster
            .replicas
            .insert(id, replica.with_settings(Settings { site, ..Settings::default() }));
    }
    cluster
}

fn level_of(cluster: &Cluster, id: NodeId) -> FeatureLevel {
    cluster.replicas[&id].keyspace().cluster().level
}

fn follower_read() -> Batch {
    let mut read = batch("GET k");
    read.allow_follower_read();
    read
}

/// Returns the messages of a node's alarms about peers that are too old.
fn refusals(cluster: &Cluster, at: NodeId) -> Vec<String> {
    let alarms = cluster.replicas[&at].health().alarms.into_iter();
    alarms.filter(|it| it.code == "version_too_old").map(|it| it.message).collect()
}

fn claims_priority(replica: &Replica) -> bool {
    replica.report().settings.priority == u32::MAX
}

#[test]
fn first_leader_raises_an_old_level_with_a_node_down_before_it_serves() {
    for level in [1, 5, 9, 10].map(FeatureLevel) {
        let (mut cluster, down) = (stored_at(level, &[]), node("C"));
        cluster.cut_off.insert(down);
        cluster.loses = Some(|message| matches!(message, Message::AppendEntries { .. }));
        let leader = cluster.elect();
        let follower = cluster.others(leader)[0];
        let last = cluster.replica(leader).raft().last();
        let requests = ["GET k", "SET n new"].map(|commands| cluster.submit(leader, commands));
        cluster.tick(5);
        assert_eq!(requests.map(|it| cluster.outcome(it)), [None, None]);
        assert_eq!(cluster.replica(leader).raft().last(), last, "the write is not logged yet");
        assert_eq!(cluster.run_batch(follower, follower_read()), Err(Error::NotLeader { leader }));

        cluster.loses = None;
        cluster.tick(50);
        assert_eq!(
            [leader, follower].map(|id| level_of(&cluster, id)),
            [FeatureLevel::PREVIOUS; 2]
        );
        assert_eq!(cluster.outcome(requests[0]), Some(&Ok(vec![bulk("old")])));
        assert_eq!(cluster.outcome(requests[1]), Some(&Ok(vec![Reply::Ok])));
        cluster.assert_converges();
        assert_eq!(level_of(&cluster, down), FeatureLevel::PREVIOUS);
    }
}

#[test]
fn standby_learner_follows_the_raise() {
    let standby = node("D");
    let (mut cluster, _) = stored_at(FeatureLevel::V9, &[standby]).elected();
    cluster.assert_converges();
    assert!(cluster.replica(standby).raft().configuration().learners.contains(&standby));
    assert_eq!(level_of(&cluster, standby), FeatureLevel::PREVIOUS);
    assert_eq!(cluster.run_batch(standby, follower_read()), Ok(vec![bulk("old")]));
}

#[test]
fn refused_peers_elect_no_node_until_they_are_updated() {
    let (mut cluster, [a, b, c]) = (stored_at(FeatureLevel::V9, &[]), ["A", "B", "C"].map(node));
    let last = cluster.replica(a).raft().last();
    cluster.old.extend([b, c]);
    for _ in 0..500 {
        cluster.tick(1);
        assert_ne!(cluster.replica(a).raft().role(), Role::Leader);
    }
    assert_eq!(cluster.replica(a).raft().last(), last);
    let reason = cluster.replica(a).health().readiness.unwrap().not_ready.unwrap().message;
    assert!(reason.contains("node B runs release 0.1.3"), "{reason}");
    let [of_b, of_c] = refusals(&cluster, a).try_into().unwrap();
    assert!(of_b.starts_with("node B runs release 0.1.3"), "{of_b}");
    assert!(of_c.starts_with("node C runs release 0.1.3"), "{of_c}");

    cluster.old.remove(&b);
    cluster.elect();
    cluster.tick(20);
    assert_eq!(level_of(&cluster, a), FeatureLevel::PREVIOUS);
    assert_eq!(refusals(&cluster, a), [of_c]);
    cluster.old.clear();
    cluster.assert_converges();
    assert!(refusals(&cluster, a).is_empty());
}

#[test]
fn address_without_reports_is_refused_only_in_a_cluster_that_may_have_the_first_release() {
    let [a, b] = ["A", "B"].map(node);
    for (level, refused) in [(FeatureLevel::V9, 1), (FeatureLevel::PREVIOUS, 0)] {
        let mut cluster = stored_at(level, &[]);
        // As a leader of the previous release, C commits the stored log without raising the level.
        let prev = cluster.replica(a).raft().last();
        let message = Message::AppendEntries { prev, entries: Vec::new(), commit: prev.index };
        cluster.replica(a).step(Envelope { from: node("C"), to: a, term: 1, message });
        cluster.settle();
        assert_eq!(level_of(&cluster, a), level);
        cluster.replica(a).handle_polled(b, 1_000, Polled::NoReport);
        let refusals = refusals(&cluster, a);
        assert_eq!(refusals.len(), refused, "{level}");
        assert!(refusals.iter().all(|it| it.starts_with("node B runs an unknown release")));
    }
}

/// The test acts as leader A, because a leader of this release would raise the level at once.
#[test]
fn follower_claims_priority_while_the_previous_release_leads_at_an_old_level() {
    let old_level = FeatureLevel(FeatureLevel::PREVIOUS.0 - 1);
    for is_previous_release in [true, false] {
        let (mut cluster, [a, b]) = (stored_at(old_level, &[]), ["A", "B"].map(node));
        cluster.cut_off.insert(a);
        let mut report = cluster.replica(a).report();
        if is_previous_release {
            report.settings.supported_level = FeatureLevel::PREVIOUS;
            report.version = FeatureLevel::PREVIOUS_RELEASE.to_owned();
        }
        cluster.replica(b).handle_polled(a, 0, Polled::Report(report));
        let prev = cluster.replica(b).raft().last();
        let payload = command(&cluster, AdminEntry::Upgrade(FeatureLevel::PREVIOUS).batch());
        let raise = Entry { id: EntryId { index: prev.index + 1, ..prev }, payload };
        let mut replicate = |entries: Vec<Entry>| {
            let commit = prev.index + entries.len() as u64;
            let message = Message::AppendEntries { prev, entries, commit };
            cluster.replica(b).step(Envelope { from: a, to: b, term: 1, message });
            cluster.settle();
            (level_of(&cluster, b), claims_priority(cluster.replica(b)))
        };
        assert_eq!(replicate(Vec::new()), (old_level, is_previous_release));
        assert_eq!(replicate(vec![raise]), (FeatureLevel::PREVIOUS, false));
    }
}

#[test]
fn no_node_claims_priority_during_or_after_a_founding() {
    for level in [FeatureLevel::PREVIOUS, FeatureLevel::LATEST] {
        let (mut cluster, a) = (Cluster::reporting(&[0; 3]), node("A"));
        let settings = Settings { supported_level: level, ..Settings::default() };
        cluster.configure(a, |replica| replica.with_settings(settings));
        cluster.tick(3);
        // Only A's election timeout fires. The reports are checked after every message.
        for _ in 0..200 {
            cluster.replica(a).tick(false);
            cluster.turn(a);
            while let Some(envelope) = cluster.network.pop_front() {
                let to = envelope.to;
                cluster.replica(to).step(envelope);
                while cluster.turn(to) {}
                assert!(!claims_priority(cluster.replica(to)), "{to} beside level {level}");
            }
        }
        cluster.assert_converges();
        assert_eq!((cluster.elect(), level_of(&cluster, a)), (a, level));
        assert!(!cluster.replicas.values().any(claims_priority));
    }
}
