//! Real processes under operating conditions: changed files, slow links and mixed versions.

mod data_dir;
mod partial_failures;
mod portable;
pub(crate) mod released_data;
mod released_flushes;
mod released_shards;
mod released_timelines;
mod service_manager;
mod slow_link;
mod stalls;
mod upgrade;

use raftkv_test_support::process::client::Value;
pub(crate) use raftkv_test_support::process::relay;
use raftkv_test_support::process::{Node, wait_for, wait_until};

/// Writes `count` keys with values of this size.
fn fill(leader: &Node, count: usize, bytes: usize) {
    let (mut client, value) = (leader.resp(), "x".repeat(bytes));
    for number in 0..count {
        let reply = client.call(&["SET", &format!("fill:{number}"), &value]);
        assert_eq!(reply, Ok(Value::Simple("OK".into())));
    }
}

/// Writes until the leader has a snapshot of its current state, and has dropped the log before it.
pub(crate) fn compact(leader: &Node) {
    // More than the snapshot's size, which the leader retains for a silent follower.
    (0..2).for_each(|_| fill(leader, 8, 256 << 10));
    let index = leader.number("applied_index");
    wait_until("a snapshot", || {
        fill(leader, 1, 128 << 10);
        leader.number("snapshot_index") >= index
    });
}

/// Waits until the leader counts a follower as silent, and so retains less log for it.
pub(crate) fn wait_until_silent(leader: &Node) {
    let is_silent = || Some(leader.status()?.to_string().contains(r#""live":false"#));
    wait_for("a silent follower", || is_silent()?.then_some(()));
}
