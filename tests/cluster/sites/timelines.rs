//! Steps beside the runbook: drills, forgotten machines, rebuilt sites and rival promotions.

use raftkv_storage::timeline::Purpose;
use raftkv_test_support::needs;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, assert_says, cli, wait_for, wait_until,
};

use crate::automatic_restore::next_version;

/// Starts A in `east`, and a standby node in each of these sites.
fn deployment(sites: &[&str]) -> Cluster {
    let mut cluster = Cluster::ready(1, &["--site=east", DEFAULT_TIMEOUT]);
    for site in sites {
        let at = cluster.add_joiner(0, &["--learner"]);
        cluster.nodes[at].remove_flag("--site=east");
        cluster.nodes[at].add_flag(&format!("--site={site}"));
        cluster.nodes[at].start();
        cluster.nodes[at].wait_until_joined();
    }
    cluster.put("key", "first");
    cluster.assert_converged();
    cluster
}

fn run(node: &Node, words: &str) -> Result<String, String> {
    node.cli(&Vec::from_iter(["cluster"].into_iter().chain(words.split(' '))))
}

fn cluster_of(node: &Node) -> String {
    wait_for("a cluster id", || node.cluster_status()?.cluster)
}

#[test]
#[ignore = "long"]
fn drill_is_given_up_and_its_forgotten_node_stops_nobody() {
    let mut cluster = deployment(&["west", "west", "north"]);
    let [east, first, forgotten, north] = &mut cluster.nodes[..] else { unreachable!() };
    let old = cluster_of(east);
    east.kill();
    let plan = run(first, "promote-site west --dry-run").unwrap();
    assert_says(&plan, &format!("plan: replace cluster {old}"));
    for _ in 0..2 {
        assert_says(
            &run(first, "promote-site west --yes").unwrap(),
            &format!("old cluster: {old}"),
        );
    }
    assert_says(&run(first, "status").unwrap(), &format!("replacement of its parent {old}"));
    north.wait_for_alarm("superseded", true);
    let drill = cluster_of(first);
    forgotten.kill();
    assert_says(&run(first, "promote-site west --give-up --yes").unwrap(), "C is missing");
    let aside = first.data_dir.join(format!("superseded-{drill}"));
    assert_says(
        &cli(&["recover", "--dry-run", "--data-dir", aside.to_str().unwrap()]).unwrap(),
        &drill,
    );

    [&mut *forgotten, &mut *east].into_iter().for_each(Node::start);
    [&*forgotten, &*east].iter().for_each(|node| node.wait_for_alarm("split_cluster", true));
    east.wait_for_write();
    wait_until("advice that does not bring the drill back", || {
        let (is_ok, text) = crate::health::status(forgotten, &[]);
        !is_ok && text.contains("there is a second cluster")
    });
    run(east, "promote-site west --give-up --yes").unwrap();
    for node in &cluster.nodes {
        node.wait_for_readiness(true);
        assert_eq!((cluster_of(node), node.read("key")), (old.clone(), "first".to_owned()));
    }
}

#[test]
#[ignore = "long"]
fn versions_rise_through_promotions_that_are_given_up() {
    let mut cluster = deployment(&["west"]);
    let [east, west] = &mut cluster.nodes[..] else { unreachable!() };
    let mut versions = Vec::new();
    for _ in 0..2 {
        east.kill();
        run(west, "promote-site west --yes").unwrap();
        versions.push(next_version(west));
        assert_says(&run(west, "promote-site west --give-up --yes").unwrap(), "fencing tokens");
        west.kill();
        west.start();
        wait_until("the standby's log", || west.cluster_status().is_some());
        east.start();
        versions.push(next_version(east));
        west.wait_for_readiness(true);
    }
    assert!(versions.is_sorted_by(|old, new| old < new), "{versions:?}");
}

#[test]
#[ignore = "long"]
fn rebuilt_site_founds_no_cluster_or_stops_when_it_is_found() {
    for is_heard_first in [true, false] {
        let mut cluster = deployment(&["west"]);
        let [east, west] = &mut cluster.nodes[..] else { unreachable!() };
        east.wipe();
        run(west, "promote-site west --yes").unwrap();
        if is_heard_first {
            east.start();
            east.wait_for_alarm("founding_held", true);
        } else {
            west.kill();
            east.start();
            east.wait_for_write();
            west.start();
            east.wait_for_alarm("superseded", true);
        }
        west.wait_for_readiness(true);
        run(west, "rejoin-site east --yes").unwrap();
        assert_eq!(east.read("key"), "first");
    }
}

#[test]
#[ignore = "long"]
fn empty_voter_returns_to_its_promoted_site_although_join_names_another_cluster() {
    let mut cluster = deployment(&["west", "west", "west"]);
    let unrelated = Cluster::ready(1, &["--site=east"]);
    let [east, west @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    east.kill();
    run(&west[0], "promote-site west --yes").unwrap();
    west.iter().for_each(|node| node.wait_for_readiness(true));
    let promoted = cluster_of(&west[0]);
    // Without its leader, the site calls the empty node before it serves again.
    let leader = wait_for("a leader", || {
        west.iter().position(|node| node.say("INFO raftkv").contains("role:leader"))
    });
    let voter = &mut west[leader];
    voter.wipe();
    voter.add_flag(&format!("--join={}", unrelated.nodes[0].endpoint()));
    voter.start();
    assert_eq!(cluster_of(voter), promoted);
    voter.wait_for_readiness(true);
    assert_eq!(voter.read("key"), "first");
}

#[needs("slow-tests")]
#[test]
fn later_of_two_promotions_wins() {
    let mut cluster = deployment(&["west", "north"]);
    let [east, west, north] = &mut cluster.nodes[..] else { unreachable!() };
    let old = cluster_of(east);
    [east, &mut *north].into_iter().for_each(Node::kill);
    run(west, "promote-site west --yes").unwrap();
    west.kill();
    north.start();
    run(north, "promote-site north --yes").unwrap();
    west.start();
    west.wait_for_alarm("superseded", true);
    north.wait_for_alarm("split_cluster", true);
    run(north, "rejoin-site west --yes").unwrap();
    wait_until("one cluster", || cluster_of(west) == cluster_of(north));
    north.wait_for_alarm("split_cluster", false);
    let timeline = north.cluster_status().unwrap().timeline.unwrap();
    assert_eq!((timeline.purpose, timeline.deployment), (Purpose::Replacement, old));
}

#[test]
fn dry_run_of_a_restore_names_the_serving_cluster_and_creates_nothing() {
    let cluster = deployment(&[]);
    let [file, dir] = ["backup", "new"].map(|it| cluster.dir().join(it).display().to_string());
    cluster.nodes[0].cli(&["backup", &file]).unwrap();
    for (flags, expected) in [
        (&["--node-id=X"][..], "fenced: no node"),
        (&["--node-id=X", "--fence-old-cluster"], "node A still serves"),
        (&["--node-id=X,Y", "--shards=2", "--fence-old-cluster"], "node A still serves"),
    ] {
        let words = [&["restore", &file, "--data-dir", &dir, "--dry-run"], flags].concat();
        assert_says(&cli(&words).unwrap(), expected);
        assert!(!std::fs::exists(&dir).unwrap());
    }
}

#[needs("slow-tests")]
#[test]
fn recovery_names_a_longer_log_and_the_silent_members() {
    let mut cluster = deployment(&["west", "north"]);
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    cluster.put("key", "second");
    let dir = cluster.nodes[1].data_dir.to_str().unwrap();
    let plan = cli(&["recover", "--dry-run", "--data-dir", dir]).unwrap();
    assert_says(&plan, "node A still serves the old cluster, and has a longer log");
    assert_says(&plan, "node C does not answer");
    assert!(!plan.contains("node B does not answer"), "{plan}");
}
