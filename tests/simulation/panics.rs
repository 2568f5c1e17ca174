//! Planted panics: commands on certain keys panic, on all servers or on some.
//!
//! The clients of `workers/saboteur.rs` send those commands, and check their counters. All other
//! checks apply as usual, so no other client may lose a command. The operator acts only when the
//! leader's alarm asks for it.

use std::cell::Cell;
use std::collections::BTreeMap;

use raftkv_raft::Role;
use raftkv_replica::persist;
use raftkv_replica::{Input, Reload};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::keyspace::panics::{self, Point};
use raftkv_storage::types::{Entry, Index};
use raftkv_test_replicas::Shorthands;
use raftkv_test_support::disk::Survival;
use raftkv_test_support::random::Random;

use crate::mechanisms::Case;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::workers::Work;
use crate::world::{ServerEvent, World};

/// The remainders modulo 20 of the seeds with panics. One is that of application runs.
const SEEDS: [u64; 5] = [1, 2, 11, 12, 15];

thread_local! {
    /// Whether the server whose code runs on this thread has the bug.
    static HAS_BUG: Cell<bool> = const { Cell::new(false) };
}

/// The servers on which the planted commands panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Panics {
    Everywhere,
    OnFollowers,
    OnLeaders,
    /// The servers whose position is a set bit of this number.
    OnServers(u64),
    /// Half of all processes, as if each restart installed a release with or without the bug.
    OnSomeProcesses,
}

/// Finds the entries whose effects a skip entry drops. A retry of their requests learns no outcome.
#[derive(Debug, Default)]
pub(crate) struct DroppedEffects {
    written: BTreeMap<Index, Entry>,
    /// The highest index of such an entry.
    pub(crate) last: Index,
}

impl DroppedEffects {
    pub(crate) fn observe(&mut self, entries: &[Entry]) {
        for entry in entries {
            let mut skips = Skips::default();
            let range = skips.note(entry).unwrap_or(entry.id.index)..entry.id.index;
            let resolved = self.written.range(range).filter_map(|(_, it)| skips.resolve(it));
            let dropped = resolved.filter(|it| it.has_lost_effects).map(|it| it.entry.id.index);
            self.last = dropped.fold(self.last, Index::max);
            self.written.insert(entry.id.index, entry.clone());
        }
    }
}

impl Plan {
    /// Planted bugs depend on the exact runs of the seeds up to 200.
    pub(crate) fn with_panics(mut self) -> Self {
        let is_eligible = self.seed > 200
            && SEEDS.contains(&(self.seed % 20))
            && self.focus.is_none()
            && !self.is_old_cluster()
            && !self.faults.contains(&Fault::RollingUpgrade);
        if is_eligible {
            let mut random = Random::for_part(self.seed, "panics");
            let some = Panics::OnServers(random.next());
            let kinds = [Panics::OnFollowers, Panics::OnLeaders, some, Panics::OnSomeProcesses];
            self.panics =
                Some(if random.one_in(3) { Panics::Everywhere } else { random.pick(&kinds) });
            self.faults.retain(|fault| *fault != Fault::FullMemory);
            self.workers.extend([Work::Saboteur; 2]);
        }
        self
    }
}

/// Makes a command panic if its key begins with the name of the point.
pub(crate) fn install_probe() {
    panics::set_probe(|point, _, args| {
        let prefix: &[u8] = match point {
            Point::Estimate => b"panic:estimate",
            Point::Start => b"panic:start",
            _ => b"panic:changed",
        };
        assert!(
            !(HAS_BUG.get() && args.first().is_some_and(|key| key.starts_with(prefix))),
            "planted"
        );
    });
}

/// Switches the bug off for the checkers' own keyspaces, and for the next run on this thread.
pub(crate) fn leave_server() {
    HAS_BUG.set(false);
}

impl World {
    /// Switches the bug on or off for the server whose code is about to run.
    pub(crate) fn enter_server(&self, at: usize) {
        let Some(panics) = self.plan.panics.filter(|_| !self.is_bug_fixed) else { return };
        let server = &self.servers[at];
        let life = server.life + u32::from(server.process.is_none());
        HAS_BUG.set(match panics {
            Panics::Everywhere => true,
            Panics::OnFollowers => !server.leads(),
            Panics::OnLeaders => server.leads(),
            Panics::OnServers(bits) => bits >> (at % 64) & 1 == 1,
            Panics::OnSomeProcesses => {
                Random::for_part(self.plan.seed, &format!("process {at} {life}")).coin()
            }
        });
    }

    pub(crate) fn start_reload(&mut self, at: usize, job: Box<Reload>) {
        let longest = self.work_random.pick(&[10 * MS, 200 * MS, 3 * SECOND]);
        let delay = self.work_random.below_u64(longest);
        self.notify(at, delay, ServerEvent::Reload(job));
    }

    /// Performs a reload. Returns whether the process is still running.
    pub(crate) fn reload(&mut self, at: usize, job: Reload) -> bool {
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return false };
        let reloaded = persist::reload(job, &server.disk.place("/data/snapshots"), &process.reader);
        if server.disk.is_off() {
            self.disk_failed(at, "the power failed");
            return false;
        }
        process.replica.handle(Input::Reloaded(Box::new(reloaded)));
        self.count(Case::Reload);
        true
    }

    /// Counts a snapshot that has ended a halt.
    pub(crate) fn note_snapshot(&mut self, at: usize, was_halted: bool) {
        if was_halted && self.servers[at].replica().is_some_and(|it| it.halted_at().is_none()) {
            self.count(Case::SnapshotAfterPanic);
        }
    }

    /// Does what the manual says once the faults are healed, if a leader stays halted: skips an
    /// entry that no server has applied, and otherwise installs a release without the bug.
    pub(crate) fn tend_halted_leader(&mut self, at: usize) {
        let Some(replica) = self.servers[at].replica().filter(|_| !self.chaos) else { return };
        let Some(index) = replica.halted_at().filter(|_| replica.raft().role() == Role::Leader)
        else {
            return;
        };
        // The leader first hands over to each running server in turn.
        let running = self.servers.iter().filter(|it| it.process.is_some()).count() as u64;
        let patience = (4 + 2 * running) * SECOND;
        let (_, since) = *self
            .halt_seen
            .insert(self.halt_seen.filter(|it| it.0 == index).unwrap_or((index, self.now)));
        if self.now < since + patience {
            return;
        }
        self.halt_seen = None;
        if self.checks.highest_applied < index {
            self.ask_leader(|replica, request| {
                replica.administer(request, AdminAction::SkipEntry(index))
            });
        } else {
            self.is_bug_fixed = true;
            leave_server();
            self.crash_and_restart(at, Survival::KeepAll);
        }
    }
}
