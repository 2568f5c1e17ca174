//! Disk space returns on every node after data is removed, without SAVE.

use std::path::Path;

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, Permit, wait_until};

const MIB: u64 = 1 << 20;
/// The segment size of test clusters.
const SEGMENT_BYTES: u64 = 48 * MIB;

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().flatten();
    // A file may be removed meanwhile.
    let size = |file: std::fs::DirEntry| match file.metadata().ok()? {
        metadata if metadata.is_dir() => Some(bytes_in(&file.path())),
        metadata => Some(metadata.len()),
    };
    files.filter_map(size).sum()
}

#[test]
#[ignore = "heavy"]
fn flush_and_expiry_free_the_log_and_the_snapshots_of_every_node() {
    let _alone = Permit::exclusive();
    let cluster = Cluster::start(2, &[]);
    let mut resp = cluster.nodes[cluster.leader()].resp();
    let value = "x".repeat(1_000_000);
    let keys: Vec<_> = (0..110).map(|key| key.to_string()).collect();
    for key in &keys {
        assert_eq!(resp.call(&["SET", key, &value]), Ok(Value::Simple("OK".into())));
    }
    for node in &cluster.nodes {
        assert_eq!(node.resp().call(&["SAVE"]), Ok(Value::Simple("OK".into())));
    }
    let wait_for_snapshots_below = |bytes| {
        for node in &cluster.nodes {
            // The active segment and the next one are preallocated.
            let limit = 2 * SEGMENT_BYTES + bytes;
            wait_until("free disk space", || bytes_in(&node.data_dir) < limit);
        }
    };
    for key in &keys[40..] {
        assert_eq!(resp.call(&["PEXPIRE", key, "1"]), Ok(Value::Integer(1)));
    }
    wait_for_snapshots_below(40 * MIB);
    resp.call(&["FLUSHALL"]).unwrap();
    wait_for_snapshots_below(MIB);
}
