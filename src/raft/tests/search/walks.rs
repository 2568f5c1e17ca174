//! Random walks through each searched model.
//!
//! `SEED=N` chooses other walks, and `SEEDS=N` sets their number for each search.

use raftkv_test_raft::explore::fingerprint;
use raftkv_test_raft::search::walks::{shrink, walk};
use raftkv_types::random::SplitMix64;

use crate::{number, report, selected, start};

#[test]
fn no_violation_in_random_walks() {
    for search in selected() {
        let mut random = SplitMix64::new(number("SEED").unwrap_or(1));
        let (mut model, mut initial) = start(search);
        for _ in 0..number("SEEDS").unwrap_or(150) {
            let (steps, violation) = walk(&mut model, &mut initial.clone(), &mut random);
            let Some((property, _)) = violation else { continue };
            let steps = shrink(&mut model, &initial, steps);
            let (scenario, _) =
                report::play(&report::script(search, &mut model, &mut initial, &steps));
            println!("\n# Counterexample from a random walk in `{}`.\n{scenario}", search.name);
            panic!("a random walk has violated {property}");
        }
    }
}

/// The scenario runs without the search's cache, so this also tests the cache.
#[test]
fn printed_scenario_reaches_the_same_state_as_the_search() {
    let mut random = SplitMix64::new(1);
    for search in selected() {
        let (mut model, initial) = start(search);
        for _ in 0..10 {
            let mut world = initial.clone();
            let (steps, _) = walk(&mut model, &mut world, &mut random);
            let script = report::script(search, &mut model, &mut initial.clone(), &steps);
            let (scenario, cluster) = report::play(&script);
            for (node, server) in cluster.nodes.values().zip(&world.servers) {
                let [played, searched] = [node, &server.node].map(|it| (&it.raft, &it.disk));
                assert_eq!(fingerprint(&played), fingerprint(&searched), "{}\n{scenario}", node.id);
            }
        }
    }
}
