//! Scripted probes and lookups.

use core::net::SocketAddr;

use raftkv_storage::keyspace::FeatureLevel;

use super::TIMEOUT_MS;
use crate::protocol::{NodeReport, ProxyReport};
use crate::{Address, Locator, Nodes, RunningClock};

/// Three nodes, named by their ports. Only the first is a seed.
struct Probes {
    nodes: Nodes,
    now_ms: u64,
}

fn address(port: u16) -> Address {
    Address { host: "h".to_owned(), port }
}

fn report(cluster: &str, term: u64, is_leader: bool) -> NodeReport {
    NodeReport {
        cluster: cluster.to_owned(),
        feature_level: FeatureLevel::PREVIOUS.0,
        term,
        has_leader: true,
        is_leader,
        is_ready: true,
        members: Vec::from_iter((1..=3).map(|port| ("h".to_owned(), port))),
        ..NodeReport::default()
    }
}

impl Probes {
    fn unprobed(seeds: &[u16]) -> Self {
        let seeds = Vec::from_iter(seeds.iter().copied().map(address));
        Self { nodes: Nodes::new(seeds, TIMEOUT_MS), now_ms: 0 }
    }

    /// Returns the nodes of the cluster `a`, whose leader has port 2.
    fn new(seeds: &[u16]) -> Self {
        let mut probes = Self::unprobed(seeds);
        probes.fail(9);
        (1..=3).for_each(|port| probes.answer(port, report("a", 1, port == 2), 0));
        assert_eq!(probes.best(), Some(2));
        probes
    }

    fn answer(&mut self, port: u16, report: NodeReport, latency_ms: u64) {
        self.nodes.note_probe(&address(port), self.now_ms);
        self.now_ms += latency_ms;
        self.nodes.note_report(&address(port), report, self.now_ms);
        self.nodes.update(self.now_ms);
    }

    fn fail(&mut self, port: u16) {
        self.nodes.note_failure(&address(port), "refused".to_owned(), false, self.now_ms);
    }

    fn best(&mut self) -> Option<u16> {
        self.nodes.update(self.now_ms);
        self.nodes.route().nodes.first().map(|address| address.port)
    }
}

#[test]
fn leader_is_left_if_it_hangs_is_deposed_or_is_slow() {
    let mut probes = Probes::new(&[1]);
    probes.nodes.note_probe(&address(2), 0);
    probes.now_ms = 600;
    assert_eq!(probes.nodes.update(600).unwrap().reason, "h:2 does not answer");
    assert!(!probes.nodes.route().nodes.contains(&address(2)));

    let mut probes = Probes::new(&[1]);
    probes.answer(3, report("a", 2, false), 0);
    assert_eq!((probes.best(), probes.nodes.route().serving), (Some(3), 1));

    let mut probes = Probes::new(&[1]);
    (0..10).for_each(|_| probes.answer(2, report("a", 1, true), 200));
    assert_eq!(probes.best(), Some(1));
    (0..20).for_each(|_| probes.answer(2, report("a", 1, true), 0));
    assert_eq!(probes.best(), Some(2));
}

#[test]
fn connections_stay_if_all_nodes_hang_together() {
    let mut probes = Probes::new(&[1]);
    (1..=3).for_each(|port| probes.nodes.note_probe(&address(port), 0));
    probes.now_ms = TIMEOUT_MS - 1;
    assert_eq!(probes.best(), Some(2));
    probes.now_ms = TIMEOUT_MS;
    assert_eq!(probes.best(), None);
}

#[test]
fn proxy_follows_a_restored_seed_but_not_a_seed_of_another_cluster() {
    let mut probes = Probes::new(&[1, 9]);
    probes.answer(9, report("f", 1, true), 0);
    (1..=3).for_each(|port| probes.fail(port));
    probes.now_ms = 2 * TIMEOUT_MS;
    assert_eq!([probes.best(), probes.best()], [None; 2]);
    probes.answer(1, report("b", 1, true), 0);
    assert_eq!((probes.best(), probes.nodes.route().cluster.unwrap().0), (Some(1), 0xb));
}

#[test]
fn proxy_does_not_follow_a_former_member_into_another_cluster() {
    let mut probes = Probes::new(&[1]);
    probes.answer(1, report("f", 1, true), 0);
    (2..=3).for_each(|port| probes.nodes.note_probe(&address(port), 0));
    probes.now_ms = 1_000;
    assert_eq!([probes.best(), probes.best()], [Some(2); 2], "a pause is not a restore");

    (2..=3).for_each(|port| probes.answer(port, report("a", 1, port == 2), 0));
    probes.answer(1, report("f", 1, true), 0);
    probes.now_ms = 5_000;
    probes.best();
    (2..=3).for_each(|port| probes.fail(port));
    assert_eq!([probes.best(), probes.best()], [None; 2]);
    // It was a restore after all, of one node after the other.
    probes.answer(2, report("f", 1, false), 0);
    assert_eq!(probes.best(), Some(1));
}

#[test]
fn proxy_starts_with_the_cluster_of_most_seeds_or_with_one_that_lacks_a_leader() {
    let mut probes = Probes::unprobed(&[9, 1, 2]);
    probes.answer(9, report("f", 1, true), 0);
    (1..=2).for_each(|port| probes.answer(port, report("a", 1, port == 2), 0));
    assert_eq!(probes.best(), Some(2));

    let mut probes = Probes::unprobed(&[1]);
    probes.answer(1, NodeReport { has_leader: false, ..report("a", 1, false) }, 0);
    probes.answer(2, report("a", 2, true), 0);
    assert_eq!(probes.best(), Some(2));
}

#[test]
fn seed_that_may_be_a_load_balancer_is_used_only_if_its_member_is_unreachable() {
    let of = |port: u16| NodeReport { node: port.to_string(), ..report("a", 1, port == 2) };
    let mut probes = Probes::unprobed(&[9]);
    probes.answer(9, of(2), 0);
    assert_eq!(probes.best(), None);
    (1..=3).for_each(|port| probes.fail(port));
    assert_eq!((probes.best(), probes.nodes.has_unreached_member()), (Some(9), true));
    (1..=3).for_each(|port| probes.answer(port, of(port), 0));
    assert_eq!((probes.best(), probes.nodes.route().serving), (Some(2), 3));
    assert!(!probes.nodes.has_unreached_member());
}

#[test]
fn sharded_and_old_clusters_are_refused_by_name() {
    let (own, mut refusals) = (report("a", 1, true), Vec::new());
    for report in
        [NodeReport { is_sharded: true, ..own.clone() }, NodeReport { feature_level: 10, ..own }]
    {
        let mut probes = Probes::unprobed(&[1]);
        probes.answer(1, report, 0);
        assert_eq!((probes.best(), probes.nodes.refusal(0)), (None, None));
        refusals.push(probes.nodes.refusal(1_000).unwrap().to_owned());
    }
    assert!(
        refusals[0].contains("sharded") && refusals[1].contains("feature level 10"),
        "{refusals:?}"
    );
}

/// Probes all nodes for 20 s. Returns the number of moves. `delay_ms` gives the round trip of a
/// probe by its node and the time at which it is sent.
fn count_moves(delay_ms: impl Fn(u16, u64) -> u64) -> usize {
    let (mut probes, mut moves) = (Probes::new(&[1]), 0);
    let mut next = [(30, false), (0, false), (60, false)];
    for now_ms in (0..20_000).step_by(10) {
        for (port, (due_ms, is_asked)) in (1..).zip(&mut next).filter(|it| it.1.0 <= now_ms) {
            match is_asked {
                true => probes.nodes.note_report(&address(port), report("a", 1, port == 2), now_ms),
                false => probes.nodes.note_probe(&address(port), now_ms),
            }
            *due_ms = now_ms + if *is_asked { 100 } else { delay_ms(port, now_ms) };
            *is_asked = !*is_asked;
            moves += usize::from(probes.nodes.update(now_ms).is_some());
        }
        moves += usize::from(probes.nodes.update(now_ms).is_some());
    }
    moves
}

#[test]
fn path_that_is_slow_to_all_nodes_causes_no_move() {
    for start_ms in (1_000..1_200).step_by(10) {
        let queue = |now_ms| if (start_ms..9_000).contains(&now_ms) { 1_000 } else { 0 };
        assert_eq!(count_moves(|_, now_ms| queue(now_ms)), 0, "{start_ms}");
        // The queue drops the leader's last probe, and is empty by the time that TCP repeats it.
        let lost = |port, now_ms| if port == 2 && now_ms >= 7_900 { 3 } else { 1 };
        assert_eq!(count_moves(|port, now_ms| lost(port, now_ms) * queue(now_ms)), 0, "{start_ms}");
        assert_eq!(count_moves(|port, now_ms| if port == 2 { queue(now_ms) } else { 0 }), 2);
    }
}

#[test]
fn pause_of_the_proxy_is_not_taken_for_one_of_its_node() {
    let (mut probes, mut clock) = (Probes::new(&[1]), RunningClock::default());
    probes.nodes.note_probe(&address(2), clock.read(0));
    probes.now_ms = clock.read(3 * TIMEOUT_MS);
    assert_eq!((probes.best(), probes.nodes.is_down(probes.now_ms)), (Some(2), false));
    (1..=10).for_each(|step| probes.now_ms = clock.read(3 * TIMEOUT_MS + 50 * step));
    assert_eq!(probes.best(), Some(1));
}

#[test]
fn new_clients_are_expected_only_while_a_node_would_serve_them() {
    let mut probes = Probes::new(&[1]);
    assert!(probes.nodes.takes_clients());
    let unfit = [(false, false), (true, true), (true, true)];
    for (port, (is_ready, is_full)) in (1..).zip(unfit) {
        probes.answer(port, NodeReport { is_ready, is_full, ..report("a", 1, port == 2) }, 0);
    }
    assert!(!probes.nodes.takes_clients());
    probes.answer(3, report("a", 1, false), 0);
    (1..=3).for_each(|port| probes.nodes.note_probe(&address(port), 0));
    for (now_ms, expected) in
        [(0, (true, false)), (TIMEOUT_MS - 1, (false, false)), (TIMEOUT_MS, (false, true))]
    {
        probes.nodes.update(now_ms);
        assert_eq!((probes.nodes.takes_clients(), probes.nodes.is_down(now_ms)), expected);
    }
}

#[test]
fn reload_keeps_the_members_unless_the_seeds_have_changed() {
    for (seed, best) in [(1, Some(2)), (9, None)] {
        let mut probes = Probes::unprobed(&[seed]);
        probes.nodes.resume(Probes::new(&[1]).nodes.known());
        probes.answer(2, report("a", 1, true), 0);
        assert_eq!(probes.best(), best);
    }
}

#[test]
fn name_keeps_its_proven_address_until_another_answers_better() {
    let [old, new] = [1, 2].map(|last| SocketAddr::from(([10, 0, 0, last], 1)));
    let (mut locator, nodes) = (Locator::default(), Probes::new(&[1]).nodes);
    assert!(locator.note_lookup(vec![old]));
    locator.note_answer(old, "A", true);
    assert!(locator.note_lookup(vec![new]));
    locator.note_answer(new, "A", false);
    assert_eq!(locator.candidates(), [old, new]);
    locator.note_answer(new, "B", true);
    assert_eq!(locator.candidates(), [new, old]);
    let value = |address, node, cluster, has_leader| {
        let report = NodeReport { has_leader, ..report(cluster, 1, false) };
        locator.preference(address, node, Some(nodes.rate(&report, 0)))
    };
    assert!(value(new, "A", "a", true) > value(old, "A", "a", true), "the name has moved");
    assert!(value(new, "B", "a", true) < value(old, "A", "a", true), "it names another member");
    assert!(value(new, "A", "f", true) < value(old, "A", "a", false), "or another cluster");
}

#[test]
fn report_of_a_proxy_has_only_short_and_printable_names() {
    let (version, host) = ("1.2".to_owned(), format!("a b\x1b{}", "c".repeat(100)));
    let mut line = bytes::BytesMut::new();
    ProxyReport { id: 7, feature_level: 11, clients: 3, version, host }.encode(&mut line);
    let parsed = ProxyReport::parse(&line).unwrap();
    assert_eq!((parsed.clients, parsed.host), (3, format!("a?b?{}", "c".repeat(60))));
    assert_eq!(ProxyReport::parse(b"PROBE 1 2 3 \x1b[2J <b>\r\n").unwrap().version, "??2J");
    assert_eq!(ProxyReport::parse(b"PROBE\r\n"), None);
}
