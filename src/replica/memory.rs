//! The leader's part of the memory limit.
//!
//! From feature level 2 on, the keyspace enforces the limit at apply, and the leader only keeps the
//! replicated default equal to the smallest `--maxmemory`. At level 1 every entry must apply as in
//! the first release, so the leader estimates each batch and refuses it before proposing.

use std::collections::VecDeque;

use raftkv_frontends::{Alarm, Health};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::Index;

use super::Replica;

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The latest default in this leader's log, applied or not.
    pub(super) logged_default: Option<u64>,
    /// Level 1: the estimated growth of unapplied entries, and its sum.
    pending: VecDeque<(Index, u64)>,
    pending_bytes: u64,
    /// Level 1: `CONFIG SET maxmemory 0` has turned this node's check off.
    is_unlimited: bool,
}

impl Memory {
    /// Forgets what was known of the log, after a change of leadership.
    pub(super) fn restart(&mut self) {
        *self = Self { is_unlimited: self.is_unlimited, ..Self::default() };
    }
}

impl Replica {
    /// Proposes the smallest `--maxmemory` as the cluster's default, if that differs.
    pub(super) fn replicate_maxmemory(&mut self) {
        if self.leads.is_none() || self.proposal_level() < FeatureLevel::V2 {
            return;
        }
        let current =
            self.memory.logged_default.unwrap_or(self.keyspace.cluster().default_maxmemory);
        let wanted = self.peers.smallest_maxmemory().unwrap_or(0);
        if wanted == current {
            return;
        }
        // A member that this node has never heard from may be the smallest one.
        let is_lower = current == 0 || (1..current).contains(&wanted);
        if is_lower || self.peers.reports().count() + 1 >= self.raft.configuration().voters.len() {
            self.propose_admin_entry(AdminEntry::DefaultMaxmemory(wanted));
        }
    }

    /// Returns the limit in force, in bytes. Zero means no limit.
    fn maxmemory(&self) -> u64 {
        match self.keyspace.cluster().level {
            FeatureLevel::V1 if self.memory.is_unlimited => 0,
            FeatureLevel::V1 => self.peers.smallest_maxmemory().unwrap_or(0),
            _ => self.keyspace.cluster().maxmemory(),
        }
    }

    /// Handles `CONFIG SET maxmemory 0` at level 1, where the first release accepted it on any
    /// node. Returns whether the batch was that command.
    pub(super) fn lift_local_limit(&mut self, batch: &Batch) -> bool {
        let is_lifted = self.proposal_level() == FeatureLevel::V1
            && AdminEntry::of_batch(batch) == Some(AdminEntry::SetMaxmemory(Some(0)));
        self.memory.is_unlimited |= is_lifted;
        is_lifted
    }

    /// At level 1, reserves memory for the next entry, or returns the replies that refuse it.
    pub(super) fn reserve_memory(&mut self, batch: &Batch) -> Result<(), Vec<Reply>> {
        if self.proposal_level() > FeatureLevel::V1 || self.leads.is_none() {
            return Ok(());
        }
        let (limit @ 1.., applied) = (self.maxmemory(), self.applied()) else { return Ok(()) };
        let Memory { pending, pending_bytes, .. } = &mut self.memory;
        // An index beyond the log belongs to a proposal that the core has rejected.
        let next = self.raft.last().index + 1;
        while let Some((_, bytes)) = pending
            .pop_front_if(|(index, _)| *index <= applied)
            .or_else(|| pending.pop_back_if(|(index, _)| *index >= next))
        {
            *pending_bytes -= bytes;
        }
        let value_bytes = self.limits.value_bytes() as usize;
        let growth = self.keyspace.check_growth(batch, *pending_bytes, limit, value_bytes)?;
        pending.push_back((next, growth));
        *pending_bytes += growth;
        Ok(())
    }

    pub(super) fn check_memory(&self, health: &mut Health) {
        let (used, limit) = (self.keyspace.used_memory(), self.maxmemory());
        (health.used_memory_dataset, health.maxmemory) = (used, limit);
        if limit > 0 && used > limit {
            let message = format!(
                "out of memory: the data exceeds maxmemory ({limit} bytes), so writes that add \
                 data are refused; delete keys, or raise the limit (--maxmemory, CONFIG SET)"
            );
            health.alarms.push(Alarm::new("out_of_memory", None, message));
        }
    }
}
