//! Cluster administration on the leader: the feature level, and the clock reset.
//!
//! An operator's request is decided on reports that were requested after it arrived: a member may
//! have been rolled back, or its clock set, a moment ago.

use raftkv_frontends::{AdminAction, Error, Unavailable};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::{Entry, EntryId, Index, NodeId, Payload};

use super::{Replica, RequestId, not_done};

/// How long a request waits for the reports of all members.
const REPORTS_TIMEOUT_MS: u64 = 2_000;
/// The most requests that wait at once.
const PENDING_MAX: usize = 64;

/// A leader's administrative state.
#[derive(Debug, Default)]
pub(super) struct Admin {
    pending: Vec<Pending>,
    /// The level of the latest upgrade entry in this leader's log, applied or not.
    logged_level: FeatureLevel,
}

#[derive(Debug)]
struct Pending {
    request: RequestId,
    action: AdminAction,
    /// The monotonic time of its arrival.
    since_ms: u64,
}

/// Returns the administrative command of an entry, if it has one.
pub(super) fn decode(entry: &Entry) -> Option<AdminEntry> {
    let Payload::Command(payload) = &entry.payload else { return None };
    AdminEntry::decode(payload)
}

impl Replica {
    /// Takes an operator's request. Its outcome is one reply: an integer as [`AdminAction`]
    /// describes it, or an error with the reason for the refusal.
    pub fn administer(&mut self, request: RequestId, action: AdminAction) {
        if self.admin.pending.len() == PENDING_MAX {
            return self.outcomes.push((request, Err(Error::Unavailable(Unavailable::Overloaded))));
        }
        self.admin.pending.push(Pending { request, action, since_ms: self.clock.monotonic_ms() });
    }

    /// Returns the feature level at which an entry that is proposed now will be applied.
    pub(super) fn proposal_level(&self) -> FeatureLevel {
        self.keyspace.cluster().level.max(self.admin.logged_level)
    }

    /// Follows a change of leadership. A new leader accounts for the entries that it has yet to
    /// apply, and the first leader of a cluster sets the feature level.
    pub(super) fn restart_admin(&mut self) {
        self.admin.logged_level = FeatureLevel::V1;
        self.memory.restart();
        if self.leads.is_none() {
            return;
        }
        let unapplied = self.backlog.iter().chain(self.raft.unapplied());
        let found = unapplied.filter_map(|entry| Some((entry.id.index, decode(entry)?)));
        for (index, entry) in found.collect::<Vec<_>>() {
            self.note_admin_entry(index, entry);
        }
        // This entry shares a write and a message with the one that names the cluster.
        let first = self.raft.unapplied().next().map(|entry| entry.id);
        let is_founder = first.is_some_and(|id| id.index == 1 && id.term == self.raft.term());
        let level = self.peers.common_level();
        if is_founder && level > FeatureLevel::V1 {
            self.propose_admin_entry(AdminEntry::Upgrade(level));
        }
        self.replicate_maxmemory();
    }

    /// Proposes an entry for which no client waits.
    pub(super) fn propose_admin_entry(&mut self, entry: AdminEntry) -> Option<EntryId> {
        let (_, payload) = entry.batch().into_parts(self.stamp());
        let id = self.raft.propose(payload?).ok()?;
        self.note_admin_entry(id.index, entry);
        Some(id)
    }

    /// Accounts for an entry that will be applied before any that this node proposes from now on.
    pub(super) fn note_admin_entry(&mut self, index: Index, entry: AdminEntry) {
        match entry {
            AdminEntry::Upgrade(level) => {
                self.admin.logged_level = self.admin.logged_level.max(level);
            }
            AdminEntry::ResetClock(time_ms) => self.clock.reset(index, time_ms),
            AdminEntry::DefaultMaxmemory(bytes) => self.memory.logged_default = Some(bytes),
            _ => {}
        }
    }

    /// Decides the requests whose reports have arrived or timed out.
    pub(super) fn decide_admin_requests(&mut self) {
        for pending in std::mem::take(&mut self.admin.pending) {
            let Pending { request, action, since_ms } = pending;
            if self.leads.is_none() {
                self.outcomes.push((request, Err(not_done(self.raft.leader()))));
                continue;
            }
            let silent = self.silent_since(since_ms);
            if !silent.is_empty() && self.clock.monotonic_ms() < since_ms + REPORTS_TIMEOUT_MS {
                self.admin.pending.push(pending);
                continue;
            }
            let entry = match action {
                AdminAction::Upgrade => self.plan_upgrade(&silent),
                AdminAction::ResetClock => self.plan_clock_reset(),
                _ => Err(Reply::error("ERR unsupported administrative action")),
            };
            match entry {
                Ok(entry) if self.append(request, entry.batch(), Vec::new()) => {
                    self.note_admin_entry(self.raft.last().index, entry);
                }
                Ok(_) => {}
                Err(reply) => self.outcomes.push((request, Ok(vec![reply]))),
            }
        }
    }

    /// Returns the other members that have answered no poll that began after this monotonic time.
    fn silent_since(&self, since_ms: u64) -> Vec<NodeId> {
        let is_silent = |id: &NodeId| self.peers.get(*id).is_none_or(|p| p.polled_ms <= since_ms);
        self.raft.status().peers.into_keys().filter(is_silent).collect()
    }

    /// Returns the entry to propose, or the reply if there is none.
    fn plan_upgrade(&self, silent: &[NodeId]) -> Result<AdminEntry, Reply> {
        let target = self.peers.own.unwrap_or_default().supported_level;
        let current = self.keyspace.cluster().level;
        if current >= target {
            return Err(Reply::Integer(current.0.into()));
        }
        let old = self.peers.iter().filter(|(_, peer)| peer.supported_level() < target);
        let old = old.filter(|(id, _)| !silent.contains(id)).map(|(id, peer)| {
            let level = peer.supported_level();
            format!("node {id} is too old (it supports level {level}): update its binary")
        });
        let silent = silent.iter().map(|id| format!("node {id} is unreachable: start it"));
        let obstacles = old.chain(silent).collect::<Vec<_>>().join("; ");
        if obstacles.is_empty() {
            return Ok(AdminEntry::Upgrade(target));
        }
        Err(Reply::error(format!("ERR cannot upgrade to feature level {target}: {obstacles}")))
    }

    /// Returns the entry to propose, or the reply if there is none.
    fn plan_clock_reset(&self) -> Result<AdminEntry, Reply> {
        self.proposal_level().require(FeatureLevel::V2)?;
        let reason = "ERR no majority of the nodes' clocks agrees: correct the clocks first";
        Ok(AdminEntry::ResetClock(self.clock.agreed_ms().ok_or(Reply::error(reason))?))
    }
}
