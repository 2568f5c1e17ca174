//! Pub/sub messages: every replica produces them once, and only for committed commands.

use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::pubsub::{Audience, ChannelKind, EventSetting, Message};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, batch, upgraded};

use super::dedup::{id, tagged};
use super::scripts::evaluate;

#[derive(Debug)]
struct Subscribers(usize);

impl Audience for Subscribers {
    fn is_listening(&self) -> bool {
        true
    }

    fn receivers(&self, _: ChannelKind, _: &[u8]) -> usize {
        self.0
    }

    fn matching_steps(&self, channel: &[u8]) -> usize {
        if channel == b"slow" { 1 << 30 } else { 0 }
    }
}

/// Returns a cluster whose nodes disagree on the number of subscribers.
fn subscribed() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    for (id, replica) in &mut cluster.replicas {
        replica.set_audience(Arc::new(Subscribers(if *id == leader { 3 } else { 2 })));
    }
    (cluster, leader)
}

fn assert_delivered(cluster: &mut Cluster, expected: &[&str]) {
    cluster.assert_converges();
    let show = |message: &Message| {
        format!("{} {}", message.channel.escape_ascii(), message.payload.escape_ascii())
    };
    for id in cluster.ids() {
        let published = std::mem::take(&mut cluster.output(id).published);
        assert_eq!(published.iter().map(show).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn retried_publish_is_delivered_once() {
    let (mut cluster, leader) = subscribed();
    for attempt in 0..2 {
        let replies = cluster.run_batch(leader, tagged("PUBLISH c 1", id(1, attempt)));
        assert_eq!(replies, Ok(vec![Reply::Integer(3)]));
    }
    assert_delivered(&mut cluster, &["c 1"]);
}

#[test]
fn aborted_and_uncommitted_scripts_publish_nothing() {
    let (mut cluster, leader) = subscribed();
    cluster.submit(leader, "EVAL s 0 PUBLISH c aborted | ABORT; EVAL s 0 PUBLISH c kept");
    evaluate(&mut cluster, leader);
    cluster.cut_off.insert(leader);
    cluster.submit(leader, "EVAL s 0 PUBLISH c uncommitted");
    evaluate(&mut cluster, leader);
    cluster.elect();
    assert_delivered(&mut cluster, &["c kept"]);
}

#[test]
fn rolled_back_transaction_publishes_nothing() {
    let (mut cluster, leader) = subscribed();
    cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(1 << 20)).batch()).unwrap();
    let mut transaction = batch("PUBLISH c 1; SETRANGE a 8000000 x; COPY a b; COPY a c");
    transaction.set_atomic();
    assert_eq!(cluster.run_batch(leader, transaction), Ok(vec![TRANSACTION_OUT_OF_MEMORY; 4]));
    assert_delivered(&mut cluster, &[]);
}

#[test]
fn creation_misses_and_expiry_are_notified_on_every_node() {
    let (mut cluster, leader) = subscribed();
    let classes = EventSetting::parse(b"Knmx").unwrap();
    cluster.run_batch(leader, AdminEntry::SetNotifiedEvents(classes).batch()).unwrap();
    assert_eq!(cluster.run(leader, "SELECT 4; GET k"), Ok(vec![Reply::Null]));
    cluster.run(leader, "SELECT 4; SET k v PX 20").unwrap();
    let events = ["keymiss", "new", "expired"].map(|event| format!("__keyspace@4__:k {event}"));
    assert_delivered(&mut cluster, &events.each_ref().map(String::as_str));
}

#[test]
fn publish_with_slow_pattern_matching_is_offloaded_and_stays_in_order() {
    let (mut cluster, leader) = subscribed();
    cluster.holds_work = true;
    for command in ["PUBLISH c 1", "PUBLISH slow 2", "PUBLISH c 3"] {
        cluster.submit(leader, command);
    }
    cluster.settle();
    assert_eq!(cluster.work[&leader].len(), 1);
    cluster.holds_work = false;
    assert_delivered(&mut cluster, &["c 1", "slow 2", "c 3"]);
}
