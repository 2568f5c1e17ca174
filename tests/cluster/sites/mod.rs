//! A standby site, with real processes.

mod disaster;
mod observe;
mod runbooks;
mod shards;
mod switch;
mod timelines;

use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT};

/// Starts the voters A, B and C in the site `east`, and the learners D, E and F in `west`.
fn two_sites(extra: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped(3, &[extra, &[DEFAULT_TIMEOUT]].concat());
    cluster.nodes.iter_mut().for_each(|node| node.add_flag("--site=east"));
    cluster.start_all();
    cluster.settle();
    for via in 0..3 {
        cluster.join(via, &["--site=west", "--learner"]);
    }
    cluster
}
