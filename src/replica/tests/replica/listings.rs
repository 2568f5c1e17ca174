//! Listings wait for the ordered index, which the replica builds in steps and later drops.

use raftkv_replica::RequestId;
use raftkv_storage::keyspace::http;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, upgraded};

fn with_keys() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    let pairs: String = (0..8_000).map(|key| format!(" {key:04} v")).collect();
    cluster.run(leader, &format!("MSET{pairs}")).unwrap();
    (cluster, leader)
}

/// Starts a listing, and takes turns until it is answered or the index is being built.
fn begin_listing(cluster: &mut Cluster, leader: NodeId) -> RequestId {
    let request = cluster.submit_batch(leader, http::list(b"12", Some(b"1207"), 2, &[b"*"]));
    while cluster.outcome(request).is_none() && cluster.replica(leader).wake_at_ms() != Some(0) {
        for id in cluster.ids() {
            cluster.turn(id);
        }
        for envelope in std::mem::take(&mut cluster.network) {
            cluster.replica(envelope.to).step(envelope);
        }
    }
    request
}

fn keys(cluster: &Cluster, request: RequestId) -> Option<Vec<bytes::Bytes>> {
    let (items, _) = http::listed(&cluster.outcome(request)?.as_ref().unwrap()[0])?;
    Some(items.into_iter().map(|item| item.key).collect())
}

#[test]
fn only_the_first_listing_waits_until_the_index_is_unused_for_an_hour() {
    let (mut cluster, leader) = with_keys();
    for (idle_ms, waits) in [(0, true), (3_000_000, false), (3_000_000, false), (3_700_000, true)] {
        cluster.now_us += idle_ms * 1_000;
        cluster.tick(1);
        let request = begin_listing(&mut cluster, leader);
        assert_eq!(cluster.outcome(request).is_none(), waits);
        cluster.settle();
        assert_eq!(keys(&cluster, request).unwrap(), ["1208", "1209"]);
    }
}

#[test]
fn listing_scans_if_the_index_takes_too_long() {
    let (mut cluster, leader) = with_keys();
    let request = begin_listing(&mut cluster, leader);
    let (wall_ms, now_us) = (cluster.true_ms(), cluster.now_us);
    cluster.replica(leader).set_clocks(wall_ms + 3_000, now_us + 3_000_000);
    cluster.turn(leader);
    assert_eq!(keys(&cluster, request).unwrap(), ["1208", "1209"]);
    assert_eq!(cluster.replica(leader).wake_at_ms(), Some(0), "the build continues");
}
