//! Exhaustive search of the timeline rules (`docs/internals/timelines.md`). It runs the real code
//! of `src/replica/timeline`, over a model of Raft, the disks and the network.
//!
//! A fault or an operator's action costs 1, and the nodes' own steps are free. A fault can follow
//! any step that changes a node's state or log. The properties are:
//!
//! 1. Clusters of one deployment that reach each other do not both keep serving.
//! 2. Only a requested replacement that serves stops a cluster. An automatic restore also gives
//!    way to its parent.
//! 3. Nothing takes over without a command, and no command hides a longer log.
//! 4. From every state, the advice leads to one serving cluster, and drops no served data.
//! 5. A restore from the archive takes the history that was written last, or refuses.
//! 6. No shard map names an address of another deployment.
//! 7. In a resharding, no slot has two serving owners, no write is lost, and no pause lasts.
//! 8. A serving cluster has higher key versions than any node in contact with it has served.
//! 9. A node of `--replace` does not begin to serve while it can reach a serving ancestor.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod ancestry;
mod operator;
mod shards;
mod switch;
mod world;

use std::fmt::Debug;

use raftkv_storage::platform::allocator::Allocator;
use raftkv_test_raft::explore::{Model, explore};
use raftkv_test_support::needs;

use operator::Sites;
use world::World;

/// With the system allocator, the search spends a fifth of its time on allocation.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The number of nodes in each site, the main site first, and the small and the large bound.
const LAYOUTS: [(&[usize], [u8; 2]); 5] = [
    (&[1, 1], [4, 6]),
    (&[1, 2], [4, 5]),
    (&[1, 1, 1], [4, 5]),
    (&[3, 1], [3, 4]),
    (&[1, 3], [3, 5]),
];
/// The numbers of old and of new shards, and the bounds.
const SWITCHES: [(usize, usize, [u8; 2]); 3] = [(2, 1, [4, 5]), (1, 3, [3, 4]), (3, 2, [2, 3])];
const ANCESTRY_BOUNDS: [u8; 2] = [4, 5];

/// Returns a violation of the named property unless the condition holds.
macro_rules! require {
    ($condition:expr, $property:literal, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(($property, format!($($message)+)));
        }
    };
}
use require;

fn search<M: Model<Step: Debug>>(name: &str, mut model: M, initial: &M::State, bound: u8) {
    match explore(&mut model, initial, bound) {
        Ok(found) => {
            println!("{name}, bound {bound}: {} states, {} steps", found.states, found.steps)
        }
        Err(found) => {
            let (property, message) = found.violation;
            println!("# Counterexample of {name}, at cost {}: {property}", found.cost);
            found.steps.iter().for_each(|step| println!("{step:?}"));
            println!("VIOLATION of {property}: {message}");
            panic!("the search has found a violation");
        }
    }
}

fn search_all(size: usize) {
    for (name, has_wrong_clocks) in [("ancestry", false), ("ancestry with wrong clocks", true)] {
        let model = ancestry::Ancestry { has_wrong_clocks };
        search(name, model, &ancestry::founder(), ANCESTRY_BOUNDS[size]);
    }
    for (old, new, bounds) in SWITCHES {
        let name = format!("switch from {old} to {new}");
        search(&name, switch::Switch, &switch::World::new(old, new), bounds[size] + 1);
    }
    for (sites, bounds) in LAYOUTS {
        search(&format!("sites {sites:?}"), Sites::default(), &World::new(sites), bounds[size]);
    }
    let search_shards =
        |name, world, bounds: [u8; 2]| search(name, shards::Shards, &world, bounds[size]);
    search_shards("two shards", shards::World::new(2), [4, 5]);
    search_shards("isolated shards", shards::World::isolated(), [3, 4]);
    search_shards("rehearsed shards", shards::World::rehearsing(), [4, 5]);
    search_shards("three shards", shards::World::new(3), [2, 3]);
    search_shards("copied shards", shards::World::copied(), [3, 4]);
    search_shards("restored shards", shards::World::restored(), [3, 4]);
}

#[needs("slow-tests")]
#[test]
fn small_bounds_have_no_violation() {
    search_all(0);
}

#[test]
#[ignore = "takes minutes; the full tier runs it"]
fn large_bounds_have_no_violation() {
    search_all(1);
}
