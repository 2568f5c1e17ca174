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

/// One case of the sweep: a file of one node, and the damage done to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    node: usize,
    path: PathBuf,
    harm: Harm,
}

/// The damage to a file: a corrupt sector, or deletion.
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
    /// Returns the kind of file: the first component of its path within the data directory.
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

/// The outcome of one case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Found {
    /// The corruption did not change the file's content.
    Nothing,
    /// The node started without a repair.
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

/// Returns the plan of the sweep: three nodes under a short, heavy load, with no faults. The run
/// takes several snapshots and fills several segments.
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

/// Returns all cases: for each file of each node, every corruption of every sector, and the file's
/// deletion.
pub(crate) fn damages(plan: &Plan) -> Vec<Damage> {
    let mut world = World::new(plan.clone(), false);
    world.come_to_rest();
    let mut damages = Vec::new();
    for (node, server) in world.servers.iter().enumerate().take(plan.nodes) {
        for (path, length) in server.disk.files() {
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

/// At least this many of a full segment's 32 sectors hold batches. The rest may be unused, because
/// the next batch did not fit.
const FULL_SECTORS: usize = 24;

/// Returns the cases with an unexpected outcome. A node must detect damage to data that it needs,
/// and must start despite damage to data that it does not need.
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
            // Either of the two slots of VOTE holds a complete record. The content of LOCK is
            // unused.
            ("VOTE", _) | ("LOCK", _) => false,
            ("snapshots", _) => is_newest,
            // A spare segment holds no live entries.
            _ if is_spare(&damage.path) => false,
            // Either outcome is allowed: the oldest segment is not needed if the newest snapshot
            // covers it.
            (_, Harm::Gone) if !is_newest && paths().min() == Some(&damage.path) => return false,
            (_, Harm::Gone) => true,
            (_, Harm::Sector(sector, corruption)) => {
                let missed = outcomes.iter().filter(|(other, found)| {
                    (other.node, &other.path) == (damage.node, &damage.path)
                        && *found == Found::Damage
                });
                let last = missed.filter_map(|(other, _)| other.sector()).max();
                if corruption == Corruption::FlipBit && last == Some(sector) {
                    // The flipped bit may lie after the last batch, where it does no harm.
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
    /// Damages one node of an idle cluster, restarts it under load, and returns the outcome. Panics
    /// if a check fails.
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

    /// Runs the plan, stops the clients, and waits until the servers have converged and are idle.
    fn come_to_rest(&mut self) {
        self.start_all();
        self.run_until(self.plan.chaos);
        for client in &mut self.clients {
            client.retired = true;
        }
        let limit = self.now + 30 * SECOND;
        self.run_while(limit, "the servers did not converge", |world| !world.agree());
        // Wait for the WAL's sync marker, after which recovery detects corruption of any batch.
        self.run_until(self.now + 5 * self.plan.quiet);
    }
}
