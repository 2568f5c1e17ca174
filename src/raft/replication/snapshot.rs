//! Log compaction and InstallSnapshot (§7).
//!
//! The caller writes snapshots on its own schedule, or when a follower needs one
//! ([`Raft::wants_snapshot`]), and then calls [`Raft::compact`]. A follower whose next entry has
//! been compacted is sent the snapshot:
//!
//! ```text
//!  leader                                   follower
//!  send_snapshot: InstallSnapshot ───────►  (the transport brings the bytes into a file)
//!  report_snapshot(delivered) ◄─ transport
//!                                           handle_install_snapshot: the file becomes
//!                                           log and state, in one write
//!  handle_install_snapshot_response ◄─────  InstallSnapshotResponse, when that is durable
//!  Replicate from there on
//! ```
//!
//! The snapshot data travels outside the core, so that neither the core nor heartbeats wait for it.

use std::collections::VecDeque;

use crate::log::replicated_bytes_max;
use crate::message::Message;
use crate::{
    Configurations, Entry, EntryId, INDEX_LIMIT, Index, NodeId, Progress, Raft, RoleState,
    SnapshotMeta,
};

/// After this many election timeouts of silence, the leader keeps no entries for a learner.
const LEARNER_ABSENCE_TIMEOUTS: u32 = 64;

impl Raft {
    /// Sets, for each learner, the index below which it cannot follow the log entry by entry. It
    /// then waits for a snapshot that reaches this index. `Index::MAX` pauses its replication.
    /// Learners count for no quorum, so this affects no safety property.
    pub fn set_learner_floors(&mut self, floor: impl Fn(NodeId) -> Index) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let configuration = self.configurations.in_force();
        for (id, peer) in leader.peers.iter_mut() {
            peer.floor = if configuration.is_voter(*id) { 0 } else { floor(*id) };
        }
    }

    /// Returns the metadata for a snapshot up to `index`. That entry must have been returned in
    /// [`Ready::committed`](crate::Ready::committed), and must not precede the newest snapshot or
    /// the base of the in-memory log.
    #[must_use]
    pub fn snapshot_meta(&self, index: Index) -> SnapshotMeta {
        assert!(index <= self.applied_index, "snapshot must not exceed the applied index");
        assert!(index >= self.snapshot.index, "snapshot must not precede the previous one");
        let term = self.log.term_at(index).expect("the snapshot's last entry must be in memory");
        self.meta_of(EntryId { term, index })
    }

    fn meta_of(&self, last: EntryId) -> SnapshotMeta {
        SnapshotMeta { last, configuration: self.configurations.at(last.index).clone() }
    }

    /// Reports that a snapshot up to `last` is durable, and compacts the log. Does nothing if the
    /// newest snapshot already covers `last`. Returns the removed entries, because dropping them
    /// takes time.
    pub fn compact(&mut self, last: EntryId) -> VecDeque<Vec<Entry>> {
        if last.index <= self.snapshot.index {
            return VecDeque::new();
        }
        assert!(last.index <= self.applied_index, "snapshot must not exceed the applied index");
        self.snapshot = last;
        self.configurations.compact(last.index);
        let above = self.log.bytes_above_snapshot();
        let followers = self.followers_reach();
        let cut = self.log.compact(last.index, followers.into_iter(), &self.options);
        self.applied_bytes -= above - self.log.bytes_above_snapshot();
        // The snapshot makes its entries durable, even if their log write has not finished.
        self.persisted_index = self.persisted_index.max(last.index);
        self.release_stored();
        cut
    }

    /// Evicts the oldest entries if there are too many in memory, if every member has them, or if
    /// they can be [read back](Raft::with_stored_log); the disk keeps them. `applied` is the last
    /// that the state machine is done with, or an earlier one: the next snapshot may end there.
    /// Returns the entries, because dropping them takes time. Call it periodically.
    pub fn trim(&mut self, applied: Index) -> VecDeque<Vec<Entry>> {
        self.release_stored();
        let is_stored = self.log.evicted().is_some();
        let replicated = if is_stored { self.applied_index } else { self.replicated_index() };
        let bytes_max = if replicated > self.log.base().index {
            replicated_bytes_max(&self.options) * 2
        } else {
            self.options.memory_bytes.saturating_add(self.options.memory_bytes / 16)
        };
        // A follower that waits for a snapshot will need the entries after it.
        if self.log.bytes() <= bytes_max || !is_stored && self.wants_snapshot() {
            return VecDeque::new();
        }
        let to = applied.min(self.applied_index).min(self.persisted_index);
        self.log.trim(to, replicated, self.followers_reach().into_iter(), &self.options)
    }

    /// Returns the last index that every other member has on disk, except learners that are paused
    /// or long absent. Only a leader knows it; other nodes return zero, and so keep entries for
    /// when they are elected.
    fn replicated_index(&self) -> Index {
        let RoleState::Leader(leader) = &self.role else { return 0 };
        let absent_ticks =
            self.options.election_ticks.start.saturating_mul(LEARNER_ABSENCE_TIMEOUTS);
        let counted = leader.peers.iter().filter(|(id, peer)| {
            self.configuration().is_voter(**id)
                || !peer.is_paused() && peer.silent_ticks < absent_ticks
        });
        counted.map(|(_, peer)| peer.match_index).min().unwrap_or(self.persisted_index)
    }

    /// Returns whether a follower waits for a newer snapshot than there is: its next entry is
    /// unavailable or below its floor, and so is the entry after the newest snapshot. Also true
    /// while entries above that snapshot cannot be read back.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        let base = self.log.available_above();
        if self.log.evicted().is_some() && base > self.snapshot.index {
            return true;
        }
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.peers.values().any(|peer| {
            let least = base.max(peer.floor);
            peer.is_recently_active(&self.options)
                && peer.floor <= self.applied_index
                && self.snapshot.index < least
                && peer.needs(least)
        })
    }

    /// Returns, for each follower, the index after which it needs entries: the index that it has
    /// reached, or the newest snapshot's if it is below the log's base. Skips silent and paused
    /// followers.
    fn followers_reach(&self) -> Vec<Index> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        let base = self.log.base().index;
        let heard = leader.peers.values().filter(|peer| peer.is_recently_active(&self.options));
        let reach = heard.filter(|peer| !peer.is_paused()).map(Progress::reaches);
        reach.map(|index| if index < base { self.snapshot.index } else { index }).collect()
    }

    /// Sends InstallSnapshot, if the entries after the newest snapshot are available and it reaches
    /// the follower's floor. The transport sends the data.
    pub(crate) fn send_snapshot(&mut self, to: NodeId) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&to) else { return };
        if self.snapshot.index < self.log.available_above().max(progress.floor) {
            return;
        }
        progress.sent_snapshot(self.snapshot.index);
        let meta = self.meta_of(self.snapshot);
        self.send(to, Message::InstallSnapshot { meta });
    }

    /// Sends the newest snapshot to a follower that has the log, but cannot apply it. Replication
    /// to that follower goes on, and it keeps its log.
    pub fn offer_snapshot(&mut self, to: NodeId) {
        if matches!(self.role, RoleState::Leader(_)) && self.snapshot.index > 0 {
            let meta = self.meta_of(self.snapshot);
            self.send(to, Message::InstallSnapshot { meta });
        }
    }

    /// Reports the result of a snapshot transfer. Call it once for every `InstallSnapshot` in
    /// [`Ready::messages`](crate::Ready::messages); the leader does not retry a transfer before
    /// that.
    pub fn report_snapshot(&mut self, to: NodeId, delivered: bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.peers.get_mut(&to) {
            progress.reported_snapshot(delivered);
        }
    }

    /// Handles a completely received snapshot. If this turn's
    /// [`Write::snapshot`](crate::Write::snapshot) does not name it, its file may be deleted.
    pub(crate) fn handle_install_snapshot(&mut self, from: NodeId, meta: SnapshotMeta) {
        let last = meta.last;
        let sound = last.index > 0
            && last.index < INDEX_LIMIT
            && last.term <= self.term()
            && self.accepts_configuration(&meta.configuration);
        if !sound || !self.follow(from) {
            return;
        }
        if last.index > self.commit_index {
            if self.log.contains(last) {
                // The snapshot covers a prefix of the log, and proves that prefix committed. Keep
                // the log, because later entries may have been acknowledged (Figure 13, rule 6).
                self.commit_to(last.index);
            } else {
                self.restore(meta);
            }
        }
        // Committed entries match the leader's log (Leader Completeness).
        let matched = self.commit_index;
        self.note_agreement(matched);
        self.send_after_sync(from, Message::InstallSnapshotResponse { matched });
    }

    /// Replaces log and state by a snapshot.
    fn restore(&mut self, meta: SnapshotMeta) {
        let last = meta.last;
        self.log.reset(last);
        self.configurations = Configurations::new(last.index, meta.configuration.clone());
        self.snapshot = last;
        // Until the snapshot is synced, only old entries that were committed count as durable.
        self.persisted_index = self.persisted_index.min(self.commit_index);
        self.written_index = last.index;
        self.commit_index = last.index;
        self.applied_index = last.index;
        self.applied_bytes = 0;
        self.effects.write.snapshot = Some(meta);
    }

    /// Resumes log replication after the snapshot's last entry.
    pub(crate) fn handle_install_snapshot_response(&mut self, from: NodeId, matched: Index) {
        self.handle_append_entries_response(from, matched);
    }
}
