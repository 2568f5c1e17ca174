//! The rows of the start-up table, and a simulation of three nodes that start in every order, with
//! every mix of directories.

mod automatic;
mod guard;
mod owners;
mod shard_claims;
mod takeover;
mod world;

use std::collections::BTreeSet;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::{ClusterId, NodeId};

use super::startup::*;
use world::{Backup, Disk, Node, World};

fn ids(names: &str) -> BTreeSet<NodeId> {
    names.chars().map(|name| name.to_string().parse().unwrap()).collect()
}

/// Returns the facts of node B, which are given as words.
fn facts(words: &str) -> Facts {
    let mut facts = Facts::default();
    let seeds = |names| Some(Seeds { ids: ids(names), agree: true, may_hide_others: false });
    for word in words.split(' ') {
        match word {
            "--peers" => facts.flags.peers = ids("AC"),
            "--join" => facts.flags.join = true,
            "--auto-join" => facts.flags.auto_join = true,
            "--repair" => facts.flags.repair = true,
            "--restore" => facts.flags.archive_restore = true,
            "--site" => facts.flags.site = "east".parse().ok(),
            "successor" => facts.heard.serving = Some((Some(1), ClusterId(1))),
            "serves" => facts.heard.serving = Some((None, ClusterId(1))),
            "electing" => facts.is_listed_by_replacement = true,
            "awaited" => facts.heard.is_awaited = true,
            "seat" => facts.heard.has_seat = true,
            "new" => facts.directory.is_new = true,
            "member" => facts.directory.cluster = Some(ClusterId(1)),
            "founder" => facts.directory.founders = Some(ids("AB")),
            "removed" => facts.directory.removed = Some(0),
            "lost-log" => facts.directory.has_lost_log = true,
            "listened" => facts.listened_ms = u64::MAX,
            "called" => facts.heard.callers.push((ClusterId(1), 0)),
            "fenced" => facts.heard.has_fenced_caller = true,
            "added-again" => facts.heard.callers.push((ClusterId(1), 1)),
            "first-seed" => facts.seeds = seeds("BC"),
            "second-seed" => facts.seeds = seeds("AB"),
            "balanced" => facts.seeds.as_mut().unwrap().may_hide_others = true,
            "vetoed" => facts.seeds.as_mut().unwrap().agree = false,
            "blank" => facts.founders.get_or_insert_default().is_blank = true,
            "first" => facts.founders.get_or_insert_default().is_first_founder = true,
            "host" => facts.founders.get_or_insert_default().hosts = ids("A"),
            "archive" => facts.archive = Archive::HasData,
            "unreadable" => facts.archive = Archive::Unreadable,
            _ => panic!("{word}"),
        }
    }
    facts
}

fn decision(words: &str) -> String {
    format!("{:?}", decide("B".parse().unwrap(), &facts(words)))
}

#[test]
fn empty_node_listens_for_its_own_cluster_before_it_asks_the_seeds() {
    for (words, wait_ms) in [
        ("--join", 300),
        ("--join called serves", 300),
        ("--join called electing", 6_000),
        ("--join called electing successor", 0),
        ("--join member", 0),
        ("--peers", 0),
    ] {
        let defers =
            |listened_ms: &u64| Facts { listened_ms: *listened_ms, ..facts(words) }.defers_seeds();
        assert_eq!((0..).step_by(100).find(|ms| !defers(ms)), Some(wait_ms), "{words}");
    }
}

#[test]
fn decision_follows_the_table() {
    for (facts, expected) in [
        ("member removed added-again", "Refuse"),
        ("--auto-join member removed called added-again", "Join(Caller"),
        ("--auto-join member removed called", "Wait(Removed"),
        ("--repair member", "Wait(Listening"),
        ("--repair member listened", "Refuse"),
        ("--repair member called", "Serve"),
        ("--peers member founder", "Refuse"),
        ("--peers --auto-join member founder archive", "Serve"),
        ("--peers blank host", "Join(Peers"),
        ("--peers --restore blank first archive", "Restore"),
        ("--peers --restore blank archive", "Wait(Held"),
        ("--peers blank first archive", "Wait(Held"),
        ("--peers blank", "Found"),
        ("--peers --site called awaited", "Join(Peers"),
        ("--peers --site called serves awaited", "Join(Caller"),
        ("--join called", "Join(Seeds"),
        ("--join first-seed balanced", "Join(Seeds"),
        ("--join second-seed called", "Join(Caller"),
        ("--join second-seed", "Join(Seeds"),
        ("--join first-seed vetoed", "Join(Seeds"),
        ("--join first-seed lost-log", "Join(Seeds"),
        ("--join first-seed", "Found"),
        ("--join --peers second-seed", "Found"),
        ("--join called successor", "Join(Caller"),
        ("--join called serves", "Join(Seeds"),
        ("--join called serves listened", "Join(Caller"),
        ("--peers --restore blank first archive seat", "Wait(Held"),
        ("--join first-seed seat", "Join(Seeds"),
        ("--join --site called", "Join(Seeds"),
        ("--join --site called successor", "Join(Caller"),
        ("--peers new", "Found"),
        ("--peers --site new", "Wait(Listening"),
        ("--peers --site new called", "Join(Caller"),
        ("--peers --site new listened", "Found"),
        ("new", "Wait(Listening"),
        ("new called", "Join(Caller"),
        ("lost-log", "Refuse"),
        ("new listened unreadable", "Wait(Held"),
        ("new listened fenced", "Wait(Held"),
        ("new listened", "Found"),
    ] {
        assert!(decision(facts).starts_with(expected), "{facts}: {}", decision(facts));
    }
}

/// The change to a directory while all nodes were down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    Lost,
    RolledBack,
    /// It is kept, and an old copy starts on another machine with the same flags.
    Cloned,
    Restored,
    /// Recovered with `--fence-old-cluster`.
    Recovered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recipe {
    AutoJoin,
    Join,
    /// `--auto-join` and `--archive-restore`.
    Archive,
    /// `--grpc-peers` alone.
    PeerList,
}

/// The disks and a backup after each of two writes.
type History = [(Vec<Disk>, Backup); 2];

fn site(recipe: Recipe) -> World {
    let mut world = World::default();
    for id in ids("ABC") {
        let join = recipe == Recipe::Join;
        let flags = Flags {
            peers: ids("ABC").into_iter().filter(|peer| *peer != id && !join).collect(),
            join,
            auto_join: matches!(recipe, Recipe::AutoJoin | Recipe::Archive),
            archive_restore: recipe == Recipe::Archive,
            ..Flags::default()
        };
        world.nodes.push(Node::new(id, flags, Disk::default()));
    }
    world
}

fn history(recipe: Recipe) -> History {
    let mut world = site(recipe);
    world.nodes.iter_mut().for_each(Node::start);
    (0..100).for_each(|_| world.tick());
    ["old", "new"].map(|value| {
        world.submit("SET", &[b"key", value.as_bytes()]);
        (0..10).for_each(|_| world.tick());
        assert_eq!(world.served[0].1, Reply::bulk(value));
        (world.nodes.iter().map(|node| node.disk.clone()).collect(), world.nodes[0].backup())
    })
}

/// Starts the nodes one by one, and returns the first violation.
fn run(
    recipe: Recipe,
    [old, new]: &History,
    fates: [Fate; 3],
    order: [usize; 3],
    seed: u64,
) -> Option<&'static str> {
    let mut world = site(recipe);
    world.now_ms = 60_000 + seed;
    world.archive = (recipe == Recipe::Archive).then(|| new.1.clone());
    for (at, fate) in fates.into_iter().enumerate() {
        let id = world.nodes[at].id;
        world.nodes[at].disk = match fate {
            Fate::Kept | Fate::Cloned => new.0[at].clone(),
            Fate::Lost => Disk::default(),
            Fate::RolledBack => old.0[at].clone(),
            Fate::Restored => world.restore(&old.1, id, false),
            Fate::Recovered => world.restore(&new.1, id, true),
        };
    }
    let count = |wanted: &[Fate]| fates.iter().filter(|fate| wanted.contains(fate)).count();
    let has_data = count(&[Fate::Lost]) < 3 || recipe == Recipe::Archive;
    let (original, mut is_fenced, mut clusters) = (new.0[0].cluster, false, Vec::new());
    for (at, ticks) in order.into_iter().zip([10, 70, 70]) {
        world.nodes[at].start();
        if fates[at] == Fate::Cloned {
            let Node { id, flags, .. } = &world.nodes[at];
            let mut clone = Node::new(*id, flags.clone(), old.0[at].clone());
            clone.start();
            world.nodes.push(clone);
        }
        for _ in 0..ticks {
            world.tick();
            for (at, value) in &world.served {
                let cluster = world.nodes[*at].disk.cluster;
                is_fenced |= cluster != original && fates.contains(&Fate::Recovered);
                if *value == Reply::Null && has_data {
                    return Some("an empty cluster serves");
                } else if is_fenced && cluster == original {
                    return Some("a fenced cluster serves");
                } else if clusters
                    .iter()
                    .any(|it| *it != cluster && !(is_fenced && *it == original))
                {
                    return Some("two clusters serve");
                }
                clusters.push(cluster);
            }
        }
    }
    let expected = match () {
        () if count(&[Fate::Kept]) >= 2 && !is_fenced => Reply::bulk("new"),
        () if !has_data => Reply::Null,
        () if count(&[Fate::Lost]) == 3 => Reply::bulk("new"),
        () if count(&[Fate::Lost, Fate::Recovered]) == 3 && count(&[Fate::Lost]) > 0 => {
            Reply::bulk("new")
        }
        () if count(&[Fate::Lost, Fate::Restored]) == 3
            && (recipe != Recipe::Join || count(&[Fate::Lost]) > 0) =>
        {
            Reply::bulk("old")
        }
        () => return None,
    };
    world.served.iter().all(|(_, value)| *value != expected).then_some("the data is not served")
}

/// Runs every `step`th combination.
fn simulate(step: usize) {
    use Fate::*;
    let all = [Kept, Lost, RolledBack, Cloned, Restored, Recovered];
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    let mut violations = Vec::new();
    for (first, recipe) in [Recipe::AutoJoin, Recipe::Join, Recipe::Archive].into_iter().enumerate()
    {
        let history = history(recipe);
        for case in (first % step..6 * 216).step_by(step) {
            let (fates, order) = ([6, 36, 216].map(|unit| all[case / unit % 6]), orders[case % 6]);
            let violation = run(recipe, &history, fates, order, case as u64);
            violations.extend(violation.map(|it| format!("{recipe:?} {fates:?} {order:?}: {it}")));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[raftkv_test_support::needs("slow-tests")]
#[test]
fn one_cluster_serves_for_a_sample_of_directories_and_orders() {
    simulate(41);
}

#[test]
#[ignore = "takes minutes; the full tier runs it"]
fn one_cluster_serves_for_all_directories_in_every_order() {
    simulate(1);
}

#[test]
fn empty_majority_founds_no_cluster_with_a_plain_peer_list() {
    let (recipe, fates) = (Recipe::PeerList, [Fate::Lost, Fate::Lost, Fate::Kept]);
    assert_eq!(run(recipe, &history(recipe), fates, [0, 1, 2], 0), None);
}

#[test]
fn copy_on_another_machine_stops_the_live_cluster_only_if_it_fences() {
    let [_, (disks, backup)] = history(Recipe::AutoJoin);
    for fences in [false, true] {
        let mut world = site(Recipe::AutoJoin);
        world.now_ms = 60_000;
        world.nodes.iter_mut().zip(&disks).for_each(|(node, disk)| node.disk = disk.clone());
        let id = world.nodes[0].id;
        let copy = Node::new(id, Flags::default(), world.restore(&backup, id, fences));
        world.nodes.push(copy);
        // The fence outlasts the copy and a restart, and reaches a node that was down.
        for running in [[0, 1, 3], [0, 1, 2], [2, 1, 1]] {
            world.nodes.iter_mut().for_each(Node::stop);
            running.into_iter().for_each(|at| world.nodes[at].start());
            (0..80).for_each(|_| world.tick());
            assert_eq!(world.served.iter().any(|(at, _)| *at < 3), !fences, "{running:?}");
        }
        world.nodes[0].disk = Disk::default();
        world.nodes[0].start();
        (0..40).for_each(|_| world.tick());
        assert_eq!(world.nodes[0].disk.cluster.is_none(), fences, "a wiped node");
    }
}
