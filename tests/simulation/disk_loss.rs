//! Faults around empty and rolled-back data directories (`docs/internals/disk-loss.md`).
//!
//! Each fault is injected only where the protocol guarantees to survive it.

use raftkv_raft::{Envelope, Message};
use raftkv_storage::types::{Index, Term};
use raftkv_test_support::disk::{DiskState, Survival};

use crate::leases::Leases;
use crate::plan::{Fault, MS, SECOND};
use crate::world::World;

/// A copy of a server's disk.
pub(crate) struct Backup {
    disk: DiskState,
    term: Term,
    last: Index,
    /// A heartbeat that names an acknowledged entry beyond the copy.
    proof: Option<Envelope>,
}

impl Backup {
    /// Keeps a received message if it would expose a rollback to this copy.
    pub(crate) fn observe(&mut self, envelope: &Envelope) {
        if let Message::Heartbeat { commit, .. } = envelope.message
            && commit.index > self.last
            && envelope.term >= self.term
        {
            self.proof = Some(envelope.clone());
        }
    }
}

impl World {
    /// Restarts a server on an empty disk, without `--repair`. Returns whether it did.
    pub(crate) fn wipe(&mut self, at: usize) -> bool {
        // An empty majority of the founders would found a new cluster, whatever the members are
        // now. With fewer than three founders, a wiped founder therefore starts with the recovery
        // mark.
        let founders = self.plan.nodes;
        let is_marked = at >= founders || founders < 3;
        let empty = self.servers[..founders].iter().filter(|server| !server.has_joined).count();
        // If founding needs all founders, one with data is enough.
        let empty_max = if self.plan.reuses_ids { founders - 1 } else { founders / 2 };
        if !self.may_replace_disk(at) || (!is_marked && empty >= empty_max) {
            return false;
        }
        let node = &mut self.servers[at].node;
        (node.starts_recovering, node.must_join) = (is_marked, at >= founders);
        node.incarnation = 0;
        self.lose_state(at);
        self.servers[at].disk.remove_all();
        true
    }

    /// Restarts a server on an earlier copy of its disk, if there is one. Returns whether it did.
    pub(crate) fn roll_back(&mut self, at: usize) -> bool {
        let may = self.may_replace_disk(at);
        let backup = self.servers[at].backup.take_if(|backup| may && backup.proof.is_some());
        let Some(backup) = backup else { return false };
        self.lose_state(at);
        let server = &mut self.servers[at];
        server.disk.restore(&backup.disk);
        server.disk.crash(Survival::KeepAll);
        server.first_message = backup.proof;
        true
    }

    /// Copies the disk of each healthy, idle server that has no copy, if rollbacks are planned.
    pub(crate) fn take_backups(&mut self) {
        if !self.plan.faults.contains(&Fault::RollBackDisk) {
            return;
        }
        for server in self.servers.iter_mut().filter(|s| s.backup.is_none() && s.is_sound()) {
            if let Some(process) = server.process.as_ref().filter(|process| !process.is_writing()) {
                let (raft, disk) = (process.replica.raft(), server.disk.clone_state());
                let (term, last) = (raft.term(), raft.last().index);
                server.backup = Some(Backup { disk, term, last, proof: None });
            }
        }
    }

    fn may_replace_disk(&self, at: usize) -> bool {
        let server = &self.servers[at];
        server.process.is_some() && server.is_sound() && self.can_spare(at)
    }

    /// Stops a server, makes the checkers forget its votes and its log, and schedules its restart.
    pub(crate) fn lose_state(&mut self, at: usize) {
        self.crash(at, Survival::KeepAll);
        self.servers[at].expect_recovery();
        self.checks.votes.loses_disk(self.names[at], self.checks.elections.last_term());
        self.checks.logs.loses_disk(self.names[at]);
        self.network.forget_messages_to(at);
        self.held_messages.forget(self.names[at]);
        // A forgotten lease grant is honoured only by a server that restarts in the same read mode.
        let least = if self.plan.leases == Leases::Some { self.plan.election() } else { MS };
        let spread = self.fault_random.pick(&[10 * MS, SECOND]);
        let delay = least + self.fault_random.below_u64(spread);
        self.start_after(at, delay);
    }

    /// Returns how much later than usual a server first starts.
    pub(crate) fn start_delay(&mut self) -> u64 {
        if !self.plan.faults.contains(&Fault::LateStart) || !self.fault_random.one_in(3) {
            return 0;
        }
        self.count_fault(Fault::LateStart);
        self.fault_random.below_u64(self.plan.chaos.min(8 * self.plan.election()))
    }

    /// Sometimes crashes a server that has not stored its first entries. Returns whether it did.
    pub(crate) fn crash_in_bootstrap(&mut self, at: usize) -> bool {
        let crashes = self.chaos
            && !self.servers[at].has_joined
            && self.plan.faults.contains(&Fault::CrashInBootstrap)
            && self.fault_random.one_in(12);
        if crashes {
            self.count_fault(Fault::CrashInBootstrap);
            self.crash(at, Survival::Random);
            let delay = self.fault_random.below_u64(self.plan.election());
            self.start_after(at, delay);
        }
        crashes
    }
}
