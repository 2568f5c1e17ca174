//! Sites: the standby's rules, and the switch.

use raftkv_replica::Settings;
use raftkv_storage::members::MemberRequest::{CheckSite, Promote, SwitchSite};
use raftkv_test_replicas::{Cluster, bulk, node};

use super::membership::{ask, assert_refused, founded, join, members, start_empty};

fn label(cluster: &mut Cluster, name: &str, site: &str, replace_after_ms: u64) {
    let mut settings = Settings::default();
    (settings.site, settings.replace_after_ms) = (site.parse().ok(), replace_after_ms);
    cluster.configure(node(name), |replica| replica.with_settings(settings));
}

fn add(cluster: &mut Cluster, name: &str, site: &str, stays_learner: bool) {
    start_empty(cluster, name);
    label(cluster, name, site, 0);
    assert_eq!(ask(cluster, join(name, name, stays_learner)), Ok(1));
    cluster.tick(200);
}

/// Returns voters A, B, … in the site `east`, and these learners in `west`.
pub(super) fn two_sites(voters: usize, standby: &str) -> Cluster {
    let mut cluster = founded(voters);
    cluster.ids().iter().for_each(|id| label(&mut cluster, id.as_str(), "east", 0));
    standby.split_whitespace().for_each(|name| add(&mut cluster, name, "west", true));
    cluster
}

/// The old leader cannot see the end of a switch, so the request is repeated, as a node does.
pub(super) fn switch(cluster: &mut Cluster, site: &str) -> String {
    let first = ask(cluster, SwitchSite(node(site)));
    cluster.tick(10);
    assert_eq!(ask(cluster, SwitchSite(node(site))), Ok(0), "after {first:?}");
    members(cluster)
}

#[test]
fn switch_exchanges_voters_and_learners() {
    let mut cluster = two_sites(3, "D E F");
    cluster.run(node("A"), "SET k v").unwrap();
    assert_eq!(ask(&mut cluster, CheckSite(node("west"))), Ok(1));
    assert_eq!(members(&mut cluster), "ABCdef");
    assert_eq!(switch(&mut cluster, "west"), "abcDEF");
    cluster.cut_off.extend(["A", "B", "C"].map(node));
    let leader = cluster.elect();
    assert_eq!(cluster.run(leader, "SET k w GET"), Ok(vec![bulk("v")]));
    cluster.cut_off.clear();
    assert_eq!(switch(&mut cluster, "east"), "ABCdef");
    cluster.assert_converges();
}

#[test]
fn switch_back_restores_the_voters_and_leaves_read_replicas() {
    let mut cluster = two_sites(5, "F G H");
    add(&mut cluster, "AA", "east", true);
    assert_eq!(switch(&mut cluster, "west"), "aaabcdeFGH");
    assert_eq!(switch(&mut cluster, "east"), "AaaBCDEfgh");
}

#[test]
fn refused_switch_names_its_cause() {
    let (mut cluster, west) = (two_sites(3, "D E"), || SwitchSite(node("west")));
    assert_refused(&mut cluster, SwitchSite(node("West")), "unknown (the sites are east, west)");
    assert_refused(&mut cluster, west(), "too small, with 2 of the 3 nodes");
    add(&mut cluster, "F", "west", true);
    cluster.cut_off.insert(node("F"));
    assert_refused(&mut cluster, west(), "behind (node F is unreachable)");
    cluster.cut_off.clear();
    add(&mut cluster, "G", "", false);
    assert_refused(&mut cluster, west(), "could not become the standby: G");
}

#[test]
fn standby_is_no_spare_even_if_it_restarts_without_its_site() {
    let mut cluster = two_sites(3, "D E");
    label(&mut cluster, "D", "west", 1_000);
    label(&mut cluster, "E", "", 1_000);
    cluster.cut_off.insert(node("C"));
    cluster.tick(400);
    assert_eq!(members(&mut cluster), "ABCde");
}

#[test]
fn unlabelled_voter_does_not_count_as_a_second_site() {
    let mut cluster = two_sites(1, "");
    add(&mut cluster, "B", "", false);
    add(&mut cluster, "C", "west", false);
    assert_eq!(members(&mut cluster), "ABc");
}

#[test]
fn only_an_operator_gives_a_second_site_a_vote() {
    let mut cluster = two_sites(1, "");
    add(&mut cluster, "B", "west", false);
    assert_eq!(members(&mut cluster), "Ab");
    assert_eq!(switch(&mut cluster, "west"), "aB");
    assert_eq!(ask(&mut cluster, join("A", "A", false)), Ok(0));
    assert_eq!(ask(&mut cluster, Promote(node("A"))), Ok(1));
    add(&mut cluster, "C", "north", false);
    assert_eq!(members(&mut cluster), "ABC");
}

#[test]
fn learner_flag_does_not_cancel_a_requested_vote() {
    let mut cluster = two_sites(1, "");
    start_empty(&mut cluster, "B");
    label(&mut cluster, "B", "east", 0);
    cluster.cut_off.insert(node("B"));
    assert_eq!(ask(&mut cluster, join("B", "B", false)), Ok(1));
    assert_eq!(ask(&mut cluster, join("B", "B", true)), Ok(0));
    cluster.cut_off.clear();
    cluster.tick(200);
    assert_eq!(members(&mut cluster), "AB");
}

#[test]
fn joiner_gets_its_vote_once_the_voters_have_its_site() {
    let mut cluster = founded(1);
    add(&mut cluster, "B", "east", false);
    add(&mut cluster, "C", "west", false);
    assert_eq!(members(&mut cluster), "Abc");
    label(&mut cluster, "A", "east", 0);
    cluster.tick(200);
    assert_eq!(members(&mut cluster), "ABc");
}
