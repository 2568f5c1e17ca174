//! Tests of the directory, with feeds and mirrors connected by hand.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::proptest;
use raftkv_storage::keyspace::glob;
use raftkv_storage::keyspace::pubsub::{Audience, ChannelKind};
use tokio::time::{Instant, sleep};

use super::directory::{PEER_BYTES_MAX, SYNC_TIMEOUT};
use super::*;

fn mirror(directory: &Arc<Directory>) -> Mirror {
    directory.mirror("B".parse().expect("a valid id"))
}

fn channel_update(name: impl Into<Bytes>, subscribers: u32) -> Update {
    let count = Count { topic: Topic::Channel, name: name.into(), subscribers };
    Update { is_reset: false, counts: vec![count] }
}

/// Subscribes, and returns the simulated time until the peers know.
async fn subscribe(directory: &Directory) -> Duration {
    let start = Instant::now();
    directory.add(Topic::Channel, b"a");
    directory.synced().await;
    start.elapsed()
}

#[tokio::test]
async fn peer_counts_are_added_until_the_mirror_is_dropped() {
    let [here, there]: [Arc<Directory>; 2] = Default::default();
    here.add(Topic::Pattern, b"a");
    Topic::ALL.into_iter().for_each(|topic| there.add(topic, b"a"));
    let (mut feed, mirror) = (there.feed(), mirror(&here));
    assert_eq!(mirror.apply(&feed.next().await), Ok(()));
    assert_eq!(here.receivers(ChannelKind::Plain, b"a"), 3);
    assert_eq!(here.receivers(ChannelKind::Shard, b"a"), 1);
    assert_eq!(here.count(Scope::Local, Topic::Channel, b"a"), 0);
    assert_eq!(here.names(Scope::Cluster, Topic::Pattern), ["a"]);
    assert_eq!(here.pattern_count(Scope::Cluster), 1);

    there.remove(Topic::Channel, b"a");
    assert_eq!(feed.next().await, channel_update("a", 0));
    here.remove(Topic::Pattern, b"a");
    assert!(there.is_listening() && !here.is_listening());
    drop(mirror);
    assert_eq!(here.receivers(ChannelKind::Plain, b"a"), 0);
    assert_eq!(here.pattern_count(Scope::Cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn subscriber_waits_for_a_peer_only_while_it_is_a_voter() {
    let (directory, peer) = (Arc::<Directory>::default(), "D".parse().expect("a valid id"));
    let _feed = directory.feed_to(peer);
    directory.set_learners([peer].into());
    assert_eq!(subscribe(&directory).await, Duration::ZERO);
    directory.set_learners([].into());
    assert_eq!(subscribe(&directory).await, SYNC_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn subscriber_that_has_moved_between_two_peers_is_counted_once() {
    let directory = Arc::<Directory>::default();
    let [hung, healthy] = ["B", "C"].map(|id| id.parse().expect("a valid id"));
    let (_unanswered, mut feed) = (directory.feed_to(hung), directory.feed_to(healthy));
    tokio::spawn(async move {
        loop {
            feed.next().await;
            feed.acknowledge();
        }
    });
    let mirrors = [hung, healthy].map(|peer| directory.mirror(peer));
    // The hung peer's count stands in for the subscriber until it has arrived on the other peer.
    for (mirror, wait) in mirrors.iter().zip([Duration::ZERO, SYNC_TIMEOUT]) {
        assert_eq!(mirror.apply(&channel_update("a", 1)), Ok(()));
        let start = Instant::now();
        directory.probe_peers(Topic::Channel, &[b"a"]).await;
        assert_eq!((directory.count_responsive(Topic::Channel, b"a"), start.elapsed()), (1, wait));
    }
}

#[test]
fn replaced_mirror_cannot_change_the_counts() {
    let directory = Arc::default();
    let (old, new) = (mirror(&directory), mirror(&directory));
    assert_eq!(new.apply(&channel_update("a", 2)), Ok(()));
    assert_eq!(old.apply(&channel_update("a", 5)), Err(MirrorError::Replaced));
    drop(old);
    assert_eq!(directory.count(Scope::Cluster, Topic::Channel, b"a"), 2);
}

#[tokio::test(start_paused = true)]
async fn hung_peer_costs_one_timeout_and_is_awaited_again_after_it_recovers() {
    const ROUND_TRIP: Duration = Duration::from_millis(10);
    let directory = Arc::<Directory>::default();
    let mut feed = directory.feed();
    feed.next().await;
    assert_eq!(subscribe(&directory).await, SYNC_TIMEOUT);
    assert_eq!(subscribe(&directory).await, Duration::ZERO);
    let peer = tokio::spawn(async move {
        loop {
            feed.acknowledge();
            feed.next().await;
            sleep(ROUND_TRIP).await;
        }
    });
    sleep(ROUND_TRIP * 2).await;
    assert_eq!(subscribe(&directory).await, ROUND_TRIP);
    peer.abort();
    assert_eq!(subscribe(&directory).await, Duration::ZERO);
}

#[tokio::test]
async fn long_backlog_is_replaced_by_the_whole_table() {
    let directory = Arc::<Directory>::default();
    let mut feed = directory.feed();
    feed.next().await;
    directory.add(Topic::Channel, b"a");
    for _ in 0..300 {
        directory.add(Topic::Channel, &[0; SHARED_NAME_BYTES_MAX + 1]);
    }
    assert_eq!(feed.next().await, Update { is_reset: true, ..channel_update("a", 1) });
}

#[test]
fn full_mirror_skips_new_names_and_accepts_removals() {
    let mirror = mirror(&Arc::default());
    let name = Bytes::from(vec![0; PEER_BYTES_MAX / 100]);
    let set = |at: usize, subscribers| mirror.apply(&channel_update(name.slice(at..), subscribers));
    assert_eq!((0..200).position(|at| set(at, 1) == Err(MirrorError::Full)), Some(99));
    assert_eq!([set(0, 0), set(99, 1)], [Ok(()); 2]);
}

#[test]
fn patterns_with_other_prefixes_do_not_use_up_the_step_budget() {
    let directory = Directory::default();
    for user in 0..10_000 {
        directory.add(Topic::Pattern, format!("application:events:user:{user}:*").as_bytes());
    }
    assert_eq!(directory.receivers(ChannelKind::Plain, b"application:events:user:9999:x"), 1);
}

proptest! {
    #[test]
    fn prefix_index_agrees_with_testing_every_pattern(
        patterns in vec(r"[ab]{0,3}[ab*?\[\]\\]{0,3}", 0..40),
        channel in r"[ab]{0,4}[*\\]?",
    ) {
        let (directory, mut expected) = (Directory::default(), 0);
        let (channel, mut steps) = (channel.as_bytes(), glob::STEPS_MAX);
        for pattern in patterns.iter().map(String::as_bytes) {
            directory.add(Topic::Pattern, pattern);
            expected += usize::from(glob::matches(pattern, channel, &mut steps));
        }
        assert_eq!(directory.receivers(ChannelKind::Plain, channel), expected);
    }
}
