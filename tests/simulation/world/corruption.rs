//! Corruption sweep (`--rot`): corrupts each sector, and deletes each file, of one node of three.
//!
//! Either the node refuses to start or the damaged data was not needed. In both cases it must end
//! up with the same state as the others, fetching lost data from the leader. All the usual checkers
//! run, so the node must not serve or vote on the basis of lost data, and no acknowledged write may
//! be missing.

use std::fmt;
use std::path::{Path, PathBuf};

use raftkv_raft::Options;
use raftkv_test_support::disk::{Corruption, SECTOR, Survival};

use crate::leases::Leases;
use crate::mechanisms::Mechanisms;
use crate::plan::{MS, Plan, SECOND, Workload};
use crate::world::{Event, World};

/// What has decayed, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    node: usize,
    path: PathBuf,
    harm: Harm,
}

/// What a file has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Sector(usize, Corruption),
    Gone,
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, path, harm } = self;
        let file = format!("{} of n{}", path.display(), node + 1);
        match harm {
            Harm::Sector(sector, corruption) => {
                write!(formatter, "{corruption:?} in sector {sector} of {file}")
            }
            Harm::Gone => write!(formatter, "the loss of {file}"),
        }
    }
}

impl Damage {
    /// Returns the kind of file: the first name in the data directory.
    pub(crate) fn kind(&self) -> String {
        let mut names = self.path.strip_prefix("/data").unwrap_or(&self.path).iter();
        names.next().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn sector(&self) -> Option<usize> {
        match self.harm {
            Harm::Sector(sector, _) => Some(sector),
            Harm::Gone => None,
        }
    }
}

/// What came of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Found {
    /// The file holds what it held.
    Nothing,
    /// The node has started, and is no worse.
    Harmless,
    /// The node has refused to start, and was repaired.
    Damage,
}

impl fmt::Display for Found {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Nothing => "changed nothing",
            Self::Harmless => "were harmless",
            Self::Damage => "were refused, and the node repaired",
        })
    }
}

/// A cluster of three that is asked for much in a short time, and in which nothing goes wrong by
/// itself. It takes some snapshots and fills some segments.
pub(crate) fn plan(seed: u64) -> Plan {
    let drawn = Plan::draw(seed);
    let options = Options {
        election_ticks: 10..20,
        heartbeat_ticks: 1,
        trailing_bytes: 300,
        catch_up_bytes: 0,
        ..Options::default()
    };
    Plan {
        nodes: 3,
        changes_members: false,
        reuses_ids: false,
        focus: None,
        mechanisms: Mechanisms::default(),
        tick: 10 * MS,
        options,
        leases: Leases::All,
        applications: None,
        clients: 4,
        workers: Vec::new(),
        keys: 3,
        workload: Workload::Mixed,
        think: 100..4 * MS,
        timeout: SECOND,
        chaos: SECOND,
        faults: Vec::new(),
        latency: 50..200,
        sync: 50..200,
        segment_bytes: 16 << 10,
        snapshot_bytes: 20_000,
        value_bytes: 100,
        gather: 0,
        quiet: 20 * MS,
        ..drawn
    }
}

/// Returns every file of every node, and every sector of it, with everything that may happen to it.
pub(crate) fn damages(plan: &Plan) -> Vec<Damage> {
    let mut world = World::new(plan.clone(), false);
    world.come_to_rest();
    let mut damages = Vec::new();
    for node in 0..plan.nodes {
        for (path, length) in world.servers[node].disk.files() {
            let sectors = usize::try_from(length).expect("a short file").div_ceil(SECTOR);
            let damage = |harm| Damage { node, path: path.clone(), harm };
            for sector in 0..sectors {
                let rots = [Corruption::FlipBit, Corruption::Zero, Corruption::Garbage];
                damages.extend(rots.map(|corruption| damage(Harm::Sector(sector, corruption))));
            }
            damages.push(damage(Harm::Gone));
        }
    }
    damages
}

/// So many sectors of a full segment have batches, of 32: the next one did not fit into the rest.
const FULL_SECTORS: usize = 24;

/// Returns the outcomes that should have been others: what a node needs has to be missed, and what
/// it does not need has not.
pub(crate) fn wrong(outcomes: &[(Damage, Found)]) -> Vec<&(Damage, Found)> {
    let is_wrong = |outcome: &&(Damage, Found)| {
        let (damage, found) = *outcome;
        let like = |other: &&(Damage, Found)| {
            other.0.node == damage.node && other.0.kind() == damage.kind()
        };
        let is_spare = |path: &Path| path.extension().is_some_and(|extension| extension == "tmp");
        let paths = || {
            let paths = outcomes.iter().filter(like).map(|other| &other.0.path);
            paths.filter(|path| !is_spare(path))
        };
        let is_newest = paths().max() == Some(&damage.path);
        let needs = match (damage.kind().as_str(), damage.harm) {
            ("IDENTITY", _) | ("VOTE", Harm::Gone) => true,
            // Each of two places has all of it.
            ("VOTE", _) | ("LOCK", _) => false,
            ("snapshots", _) => is_newest,
            // The log has done with it.
            _ if is_spare(&damage.path) => false,
            // Nobody needs the oldest one if the newest snapshot goes as far as that does.
            (_, Harm::Gone) if !is_newest && paths().min() == Some(&damage.path) => return false,
            (_, Harm::Gone) => true,
            (_, Harm::Sector(sector, corruption)) => {
                let missed = outcomes.iter().filter(|(other, found)| {
                    (other.node, &other.path) == (damage.node, &damage.path)
                        && *found == Found::Damage
                });
                let last = missed.filter_map(|(other, _)| other.sector()).max();
                if corruption == Corruption::FlipBit && last == Some(sector) {
                    // The bit may stand behind the last batch, where nothing is missed.
                    return false;
                }
                let is_full = !is_newest && sector < FULL_SECTORS;
                is_full || last.is_some_and(|last| sector <= last)
            }
        };
        *found == if needs { Found::Harmless } else { Found::Damage }
    };
    outcomes.iter().filter(is_wrong).collect()
}

impl World {
    /// Lets something decay on a node of a cluster that is at rest, starts the node again under
    /// load, and returns what it found; panics when something is wrong.
    pub(crate) fn run_with(mut self, damage: &Damage) -> Found {
        self.come_to_rest();
        let node = damage.node;
        let disk = &self.servers[node].disk;
        match damage.harm {
            Harm::Sector(sector, corruption) if !disk.corrupt(&damage.path, sector, corruption) => {
                return Found::Nothing;
            }
            Harm::Sector(..) => {}
            Harm::Gone => disk.lose(&damage.path),
        }
        self.trace.note(self.now, &[8, node as u64], || damage.to_string());
        self.servers[node].is_rotten = true;
        self.crash(node, Survival::KeepAll);
        self.start(node);
        let found =
            if self.servers[node].process.is_some() { Found::Harmless } else { Found::Damage };
        for at in 0..self.clients.len() {
            self.clients[at].retired = false;
            self.at(self.now, Event::Think(at));
        }
        self.mend();
        self.must_recover();
        self.must_agree();
        self.must_expire();
        let server = &self.servers[node];
        assert!(!server.is_lost() && !server.is_rotten, "repair: the node is not what it was");
        self.finish();
        found
    }

    /// Lives through the plan until nobody asks any more, and all has been written.
    fn come_to_rest(&mut self) {
        self.start_all();
        self.run_until(self.plan.chaos);
        for client in &mut self.clients {
            client.retired = true;
        }
        let limit = self.now + 30 * SECOND;
        self.run_while(limit, "the servers did not converge", |world| !world.agree());
        // The log's end is marked: then all of it is vouched for.
        self.run_until(self.now + 5 * self.plan.quiet);
    }
}
