//! Membership changes, made through the command line as an operator makes them.

mod discovery;
mod history;
mod joining;
mod learners;
mod one_list;
mod removal;
mod replacement;
mod returning;
mod self_restart;
mod snapshots;

use raftkv_test_support::process::{Cluster, Node, wait_for, wait_until};

/// Starts one joining node for each list of flags, all at once, and waits until they have joined.
fn join_all<const N: usize>(cluster: &mut Cluster, via: usize, flags: [&[&str]; N]) -> [usize; N] {
    let joiners = flags.map(|flags| cluster.add_joiner(via, flags));
    joiners.iter().for_each(|at| cluster.nodes[*at].start());
    for at in joiners {
        cluster.nodes[at].wait_until_joined();
    }
    joiners
}

/// Runs `raftkv cluster ACTION ID`, which must fail and print `reason`.
#[track_caller]
fn assert_refused(via: &Node, action: &str, id: &str, reason: &str) {
    let error = via.cli(&["cluster", action, id]).unwrap_err();
    assert!(error.contains(reason), "{action} {id}: {error}");
}

/// Removes a running node, and waits for its clean exit.
#[track_caller]
fn remove(cluster: &mut Cluster, via: usize, at: usize) {
    cluster.nodes[via].admin("remove", &cluster.nodes[at].id);
    let node = &mut cluster.nodes[at];
    assert!(node.end().success());
    assert!(node.log_of_this_run().contains("removed"));
}

/// Starts a node, which must exit and log `reason`. Returns its exit code.
#[track_caller]
fn start_and_exit(node: &mut Node, reason: &str) -> Option<i32> {
    node.start();
    let (status, log) = (node.end(), node.log_of_this_run());
    assert!(log.contains(reason), "{log}");
    status.code()
}

/// Waits until every running node reports these members, given as strings of one-letter ids.
fn assert_members(cluster: &Cluster, voters: &str, learners: &str) {
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        wait_for(&format!("voters {voters:?} and learners {learners:?} on {}", node.id), || {
            let status = node.cluster_status().filter(|status| !status.change_in_progress)?;
            let ids = |is_voter| -> String {
                let members = status.members.iter().filter(|member| member.voter == is_voter);
                members.map(|member| member.id.as_str()).collect()
            };
            (ids(true) == voters && ids(false) == learners).then_some(())
        });
    }
}

/// Writes the keys `PREFIX:0` and so on, with values of this size.
pub(crate) fn fill(cluster: &Cluster, prefix: &str, count: usize, bytes: usize) {
    for number in 0..count {
        cluster.run(&format!("SET {prefix}:{number} {}", "x".repeat(bytes)));
    }
}

/// Makes all nodes drop their current log, so that they have to send snapshots.
fn compact(cluster: &Cluster) {
    // More than the log that stays in memory below a snapshot.
    fill(cluster, "fill", 8, 256 << 10);
    for node in &cluster.nodes {
        node.read("fill:7");
        wait_until("a snapshot", || node.say("SAVE") == "OK");
    }
}
