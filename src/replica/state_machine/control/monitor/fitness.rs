//! Leader fitness: a leader that cannot do its job gives way to a voter that can.
//!
//! Check-quorum only proves that heartbeats are answered. A leader also needs a disk that takes
//! writes, a majority whose disks do, and followers that can connect to it to forward requests.
//! The node reports say who has such a disk and who reaches whom.
//!
//! An unfit leader transfers leadership (thesis §3.10), and steps down if that fails. It does so
//! only for a successor that has a working majority: without one, it can at least serve reads.
//!
//! A leader that works, but has stayed much slower than another voter (`slowness.rs`), transfers
//! leadership too. It never steps down for that reason.

use raftkv_raft::{ProgressState, Raft, Role, Unfitness};
use raftkv_storage::types::NodeId;

use super::comparison::Deficit;
use super::topology::Topology;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::DiskState;

/// Reports of other nodes are acted on once they have lasted for this many election timeouts.
const CONFIRM_TIMEOUTS: u32 = 2;
/// The same while a majority is served. It outlasts a poll that began before a partition healed.
const MINORITY_TIMEOUTS: u32 = 8;
/// Each failed transfer pauses writes, so it doubles that wait, up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// A slow leader waits this many election timeouts after a failed transfer, with those doublings.
const SLOW_RETRY_TIMEOUTS: u32 = 4;
/// A leader that has stepped down lets the others campaign for this many election timeouts.
const ABSTAIN_TIMEOUTS: u32 = 5;

impl Topology<'_> {
    /// Returns why this leader is unfit, if it is.
    fn unfitness(&self) -> Option<Unfitness> {
        let own = self.raft.id();
        let is_cut_off = |voter: &NodeId| self.is_active(*voter) && !self.dials(*voter, own);
        match self.disk {
            DiskState::Full => Some(Unfitness::DiskFull),
            DiskState::Hung => Some(Unfitness::DiskHung),
            DiskState::Overloaded => Some(Unfitness::DiskOverloaded),
            _ if !self.raft.is_quorum(|id| self.is_active(id) && self.can_sync(id)) => {
                Some(Unfitness::NoDurableQuorum)
            }
            _ => {
                let voters = &self.raft.configuration().voters;
                voters.iter().copied().find(is_cut_off).map(Unfitness::UnreachableFrom)
            }
        }
    }

    /// Returns why this leader should give way, and to which voters.
    fn diagnose(&self) -> Option<(Unfitness, Vec<NodeId>)> {
        let (reason, own) = (self.unfitness()?, self.raft.id());
        let voters = self.raft.configuration().voters.iter().copied();
        let mut successors: Vec<_> =
            voters.filter(|id| *id != own && self.is_viable(*id)).collect();
        let best = successors.iter().map(|id| self.served_by(*id)).max()?;
        successors.retain(|id| self.served_by(*id) == best);
        // Each transfer for this reason serves more voters, so leadership cannot go in a circle.
        let is_futile =
            matches!(reason, Unfitness::UnreachableFrom(_)) && best <= self.served_by(own);
        (!is_futile).then_some((reason, successors))
    }

    /// Returns the cause of this leader's slowness, and the faster voters that could take over.
    fn diagnose_slowness(&self, deficit: &Deficit) -> (Unfitness, Vec<NodeId>) {
        let served = self.served_by(self.raft.id());
        let keeps_up =
            |id| self.raft.peer(id).is_some_and(|it| it.state == ProgressState::Replicate);
        // `diagnose` would move leadership back from a node that fewer voters can reach.
        let is_eligible = |id| self.is_viable(id) && keeps_up(id) && self.served_by(id) >= served;
        (deficit.cause, deficit.faster.iter().copied().filter(|id| is_eligible(*id)).collect())
    }

    /// Returns whether this node leads, is unfit, and has a successor.
    pub(super) fn should_yield(&self) -> bool {
        self.raft.role() == Role::Leader && self.diagnose().is_some()
    }
}

/// The progress of an unfit leader in giving way.
#[derive(Debug, Default)]
pub(super) struct Fitness {
    /// Ticks for which this leader has been unfit, with a successor, since its last attempt.
    unfit_ticks: u32,
    /// Transfers begun since it became unfit.
    attempts: u32,
    /// Ticks until this node campaigns again.
    abstain_ticks: u32,
    /// Transfers begun in this term because of slowness, and the ticks until the next may begin.
    slow_attempts: u32,
    slow_backoff_ticks: u32,
}

impl Fitness {
    /// Returns whether this node has just stepped down, and leaves the election to the others.
    pub(super) fn abstains(&self) -> bool {
        self.abstain_ticks > 0
    }

    /// Begins a transfer or steps down, if this node is an unfit leader, or a leader whose
    /// `deficit` in speed has lasted.
    pub(super) fn tick(
        &mut self,
        raft: &mut Raft,
        peers: &Peers,
        disk: DiskState,
        deficit: Option<&Deficit>,
    ) {
        self.abstain_ticks = self.abstain_ticks.saturating_sub(1);
        let topology = Topology { raft, peers, disk };
        let diagnosis = (raft.role() == Role::Leader).then(|| topology.diagnose()).flatten();
        let Some((reason, successors)) = diagnosis else {
            (self.unfit_ticks, self.attempts) = (0, 0);
            let diagnosis = deficit.map(|deficit| topology.diagnose_slowness(deficit));
            return self.yield_if_slow(diagnosis, raft);
        };
        if raft.is_transferring() {
            return;
        }
        let own = raft.id();
        let (timeouts, is_urgent) = match reason {
            Unfitness::UnreachableFrom(_)
                if raft.is_quorum(|id| topology.is_served_by(own, id)) =>
            {
                (MINORITY_TIMEOUTS << self.attempts.min(BACKOFF_DOUBLINGS_MAX), false)
            }
            _ if disk != DiskState::Healthy || self.attempts > 0 => (0, true),
            _ => (CONFIRM_TIMEOUTS, true),
        };
        let timeout_ticks = raft.options().election_ticks.start;
        self.unfit_ticks = self.unfit_ticks.saturating_add(1);
        if self.unfit_ticks < timeouts.saturating_mul(timeout_ticks) {
            return;
        }
        // Unlike an election, a transfer needs the whole log committed within a timeout.
        if is_urgent && self.attempts > 0 {
            raft.note_unfit(reason, None);
            raft.step_down();
            self.abstain_ticks = ABSTAIN_TIMEOUTS.saturating_mul(timeout_ticks);
        } else if let Some(to) = raft.transfer_leadership_among(|id| successors.contains(&id)) {
            raft.note_unfit(reason, Some(to));
        }
        (self.unfit_ticks, self.attempts) = (0, self.attempts.saturating_add(1));
    }

    /// Begins a transfer to a faster voter, unless an earlier one of this term has just failed.
    fn yield_if_slow(&mut self, diagnosis: Option<(Unfitness, Vec<NodeId>)>, raft: &mut Raft) {
        if raft.role() != Role::Leader {
            (self.slow_attempts, self.slow_backoff_ticks) = (0, 0);
        }
        self.slow_backoff_ticks = self.slow_backoff_ticks.saturating_sub(1);
        let may_begin = self.slow_backoff_ticks == 0 && !raft.is_transferring();
        if let Some((cause, faster)) = diagnosis.filter(|_| may_begin)
            && let Some(successor) = raft.transfer_leadership_among(|id| faster.contains(&id))
        {
            raft.note_unfit(cause, Some(successor));
            let timeouts = SLOW_RETRY_TIMEOUTS << self.slow_attempts.min(BACKOFF_DOUBLINGS_MAX);
            self.slow_backoff_ticks = timeouts.saturating_mul(raft.options().election_ticks.start);
            self.slow_attempts = self.slow_attempts.saturating_add(1);
        }
    }
}
