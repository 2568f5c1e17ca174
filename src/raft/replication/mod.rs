//! Log replication and the commit rule (§5.3, §5.4.2).
//!
//! 1. [`Raft::propose`] appends a command to the leader's log.
//! 2. At the end of the turn, the leader sends the new entries in one AppendEntries per follower,
//!    in parallel with its own disk write. Followers outside the preferred quorum may have to wait
//!    for the next heartbeat (`preferred_quorum.rs`).
//! 3. A follower checks that it has the preceding entry, appends the new ones, and acknowledges
//!    them after fsync.
//! 4. The leader records each follower's match index. Its own disk counts as one acknowledgement
//!    ([`Raft::persisted`]).
//! 5. An entry of the leader's own term is committed once a majority has it, and so are all earlier
//!    entries. Followers learn the commit index from the next AppendEntries or heartbeat.

pub(crate) mod eager;
pub(crate) mod preferred_quorum;
pub(crate) mod progress;
mod snapshot;
pub(crate) mod stored;
mod withheld;

use crate::log::size_of_entries;
use crate::membership::quorum::quorum_reached;
use crate::message::{Message, Round, first_round};
use crate::{
    Bytes, Configuration, Entry, EntryId, INDEX_LIMIT, Index, NodeId, NotLeader, Payload, Raft,
    RoleState, Term,
};

impl Raft {
    /// Appends a command to the leader's log. The command is committed when an entry with the
    /// returned index and term appears in [`Ready::committed`](crate::Ready::committed), and lost
    /// if another entry appears at that index. Until then its outcome is unknown, even if the
    /// leader changes.
    ///
    /// # Errors
    /// Only the leader appends, and not during a leadership transfer. Nothing was appended.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, NotLeader> {
        let RoleState::Leader(_) = self.role else {
            return Err(NotLeader { leader: self.leader() });
        };
        if self.is_transferring() {
            return Err(NotLeader { leader: None });
        }
        Ok(self.append(Payload::Command(command)))
    }

    /// Appends an entry of the current term. A leader never overwrites or deletes its entries
    /// (Leader Append-Only, Figure 3).
    pub(crate) fn append(&mut self, payload: Payload) -> EntryId {
        let id = EntryId { term: self.term(), index: self.log.last().index + 1 };
        self.append_entry(Entry { id, payload });
        id
    }

    fn append_entry(&mut self, entry: Entry) {
        // A configuration takes effect when it is appended, not when it is committed (§6).
        if let Payload::Configuration(configuration) = &entry.payload {
            self.configurations.append(entry.id.index, configuration.clone());
        }
        self.log.append(entry);
    }

    /// Sends missing entries to the followers that are due, within their windows, and a heartbeat
    /// if one is due.
    pub(crate) fn send_to_followers(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let last = self.log.last().index;
        let heartbeat = std::mem::take(&mut leader.heartbeat_due);
        let (mut wanting, configuration) = (Vec::new(), self.configurations.in_force());
        for (id, progress) in leader.peers.iter() {
            if progress.wants_append(last, &self.options)
                && (leader.preferred.is_sent_entries(*id, progress)
                    || leader.read_requests.awaits(*id)
                    || leader.eager.contains(*id)
                    || leader.preferred.bypasses_own_disk && configuration.is_voter(*id))
            {
                wanting.push(*id);
            }
        }
        for to in wanting {
            while self.send_append(to) {}
        }
        // Heartbeats come last, so that their answers tell whether the entries arrived.
        if heartbeat {
            self.send_heartbeats();
        }
        self.send_commit_to_eager();
        if let RoleState::Leader(leader) = &mut self.role {
            leader.preferred.end_turn(last);
        }
    }

    /// Sends one AppendEntries, or the snapshot if the next entry is compacted. Returns whether
    /// there may be more.
    fn send_append(&mut self, to: NodeId) -> bool {
        if self.withholds_entries_from(to) {
            return false;
        }
        let RoleState::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.peers.get_mut(&to) else { return false };
        if !progress.wants_append(self.log.last().index, &self.options) {
            return false;
        }
        let index = progress.next_index - 1;
        let Some(term) = self.log.term_at(index).filter(|_| index >= progress.floor) else {
            return self.send_stored(to);
        };
        let entries = self.log.entries_from(index + 1, self.options.append_bytes_max);
        let end = index + entries.len() as Index;
        progress.sent_append(end, size_of_entries(&entries));
        leader.eager.note_sent(to, self.commit_index.min(end));
        let (prev, commit) = (EntryId { term, index }, self.commit_index);
        self.send(to, Message::AppendEntries { prev, entries, commit });
        true
    }

    fn send_heartbeats(&mut self) {
        let round = self.round_of_heartbeat();
        let RoleState::Leader(leader) = &self.role else { return };
        let asked = leader.peers.iter().filter(|(id, _)| leader.preferred.includes(**id));
        let commits: Vec<(NodeId, Index)> = asked
            .map(|(id, progress)| (*id, self.commit_index.min(progress.match_index)))
            .collect();
        for (to, index) in commits {
            self.send_heartbeat(to, index, round);
        }
    }

    /// Sends a heartbeat that commits up to `index`, which the follower must have acknowledged.
    pub(crate) fn send_heartbeat(&mut self, to: NodeId, index: Index, round: Round) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.eager.note_sent(to, index);
        // Without its term a compacted entry commits nothing, but still exposes a rollback.
        let term = self.log.term_at(index).or(self.detects_disk_loss.then_some(0));
        let commit = term.map_or(EntryId::default(), |term| EntryId { term, index });
        let round = first_round(self.term()).wrapping_add(round);
        self.send(to, Message::Heartbeat { commit, round });
    }

    /// Handles AppendEntries (Figure 2): appends the entries if the log contains `prev`, and
    /// rejects the request otherwise.
    pub(crate) fn handle_append_entries(
        &mut self,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        let Some(end) = self.end_of_append(prev, &entries) else { return };
        if !self.follow(from) {
            return;
        }
        // The consistency check (§5.3). Our committed entries are in the leader's log (Leader
        // Completeness), so a compacted `prev` counts as a match although its term is unknown.
        let differs = self.log.term_at(prev.index) != Some(prev.term);
        if differs && prev.index > self.commit_index {
            let hint = self.conflict_hint(prev);
            let rejected = prev.index;
            self.send_response(from, Message::AppendEntriesRejected { rejected, hint });
            return;
        }
        let undoes_committed = differs && prev.index >= self.log.base().index;
        if undoes_committed || !self.splice(entries) {
            return;
        }
        self.commit_to(commit.min(end));
        self.note_agreement(end);
        // Acknowledge only up to the request's last entry: any later entries in our log have not
        // been compared with the leader's.
        self.send_after_sync(from, Message::AppendEntriesResponse { matched: end });
    }

    /// Validates an AppendEntries, and returns the index of its last entry, or of `prev` if it has
    /// none. Returns `None` if no correct leader could have sent it.
    fn end_of_append(&self, prev: EntryId, entries: &[Entry]) -> Option<Index> {
        let mut last = prev;
        for Entry { id, payload } in entries {
            let follows = last.index.checked_add(1) == Some(id.index) && id.term >= last.term;
            let sound = match payload {
                Payload::Configuration(configuration) => self.accepts_configuration(configuration),
                Payload::Noop | Payload::Command(_) => true,
            };
            if !follows || !sound {
                return None;
            }
            last = *id;
        }
        // No leader has entries of later terms than its own.
        (last.term <= self.term() && last.index < INDEX_LIMIT).then_some(last.index)
    }

    /// Returns whether a received configuration is valid: it has a voter, and does not change a
    /// committed cluster id.
    pub(crate) fn accepts_configuration(&self, configuration: &Configuration) -> bool {
        let cluster = self.committed_configuration().cluster;
        !configuration.voters.is_empty() && (cluster.is_none() || configuration.cluster == cluster)
    }

    /// Returns our highest entry that might match a leader whose log has `prev`. It is never below
    /// the commit index, because committed entries always match.
    fn conflict_hint(&self, prev: EntryId) -> EntryId {
        let index = self.commit_index;
        let term = self.log.term_at(index).expect("the commit index must be in the log");
        self.log.highest_at_most(prev).max(EntryId { term, index })
    }

    /// Merges entries that have passed the consistency check into the log. Returns `false`, and
    /// changes nothing, if they conflict with a committed entry or would make terms decrease.
    ///
    /// The log is truncated only at a conflict: a delayed request must not remove acknowledged
    /// entries that a newer request has appended (§5.3).
    fn splice(&mut self, mut entries: Vec<Entry>) -> bool {
        let Some(at) = self.log.first_unmatched(&entries) else { return true };
        let first = entries[at].id.index;
        if first <= self.commit_index {
            return false; // No correct leader overwrites a committed entry.
        }
        // A compacted `prev` was not compared, so check here that terms do not decrease.
        if self.log.term_at(first - 1).is_none_or(|before| before > entries[at].id.term) {
            return false;
        }
        if first <= self.log.last().index {
            self.truncate(first);
        }
        entries.drain(at..).for_each(|entry| self.append_entry(entry));
        true
    }

    fn truncate(&mut self, from: Index) {
        assert!(from > self.commit_index, "committed entries must not be truncated");
        self.log.truncate(from);
        self.configurations.truncate(from);
        self.written_index = self.written_index.min(from - 1);
        self.persisted_index = self.persisted_index.min(from - 1);
    }

    /// Reports that the log is durable up to `last`: the last entry of a write, or of its snapshot
    /// if it had no entries. On a leader, this counts as its own acknowledgement.
    ///
    /// The report is ignored if an entry of another term has since replaced `last`, because the
    /// replacement may not be durable yet.
    pub fn persisted(&mut self, last: EntryId) {
        if self.log.contains(last) && last.index <= self.written_index {
            self.persisted_index = self.persisted_index.max(last.index);
            self.advance_commit();
        }
    }

    /// Reports that part of a large entry has arrived from the leader of `term`. This resets the
    /// election timer and sends a response that counts for check-quorum. A transport that splits
    /// entries calls this for each part but the last.
    pub fn report_receiving(&mut self, from: NodeId, term: Term) {
        if term == self.term() && self.follow(from) {
            // Index zero acknowledges no entry; it only shows that this follower is alive.
            self.send_response(from, Message::AppendEntriesResponse { matched: 0 });
        }
    }

    /// Reports that the stream to a peer has broken, so messages to it may be lost.
    pub fn report_unreachable(&mut self, to: NodeId) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.peers.get_mut(&to) {
            progress.reported_unreachable();
        }
        // If the peer was preferred, the other followers take over. They get missing entries
        // anyway, but a ReadIndex round in flight reaches them only in a heartbeat.
        leader.heartbeat_due |=
            leader.preferred.remove_unreachable(to) && leader.reads.is_round_in_flight();
        self.abort_transfer_to(to);
    }

    /// Records a follower's acknowledgement, and advances the commit index if possible.
    pub(crate) fn handle_append_entries_response(&mut self, from: NodeId, matched: Index) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if matched > last {
            return; // Invalid: beyond the end of the leader's log.
        }
        progress.silent_ticks = 0;
        // Zero only shows that the follower is alive, for example while it receives a large entry.
        if matched > 0 {
            progress.acknowledged(matched);
            self.advance_commit();
            self.bypass_own_disk_if_late(matched);
        }
    }

    /// Lowers the follower's next index, using its conflict hint (end of §5.3).
    pub(crate) fn handle_append_entries_rejected(
        &mut self,
        from: NodeId,
        rejected: Index,
        hint: EntryId,
    ) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if rejected == 0 || rejected > last {
            return; // Stale: index zero always matches, and no `prev` is beyond `last`.
        }
        progress.silent_ticks = 0;
        // Followers up to version 0.1.1 also echo the `prev` of a request with a stale term. Their
        // hint is then their last entry. After a failed consistency check, it is neither `prev` nor
        // a later entry.
        if hint.index < rejected || hint.index == rejected && !self.log.contains(hint) {
            progress.rejected(rejected, self.log.highest_match(hint));
        }
    }

    /// Returns whether this leader has uncommitted entries, none of which its own sync would
    /// commit.
    pub fn awaits_followers(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let stored = |id| leader.peers.get(&id).map_or(self.log.last().index, |it| it.match_index);
        self.commit_index < self.log.last().index
            && quorum_reached(self.configurations.in_force(), stored) <= self.commit_index
    }

    /// The commit rule: commits up to the highest index that a quorum has stored, if the entry
    /// there is of the current term.
    ///
    /// An entry of an older term may be on a majority and still be overwritten by a leader that
    /// never saw it (Figure 8). It commits only indirectly, with a later entry of the current term
    /// (§5.4.2).
    fn advance_commit(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if self.commit_index == self.log.last().index {
            return;
        }
        let reached = quorum_reached(self.configurations.in_force(), |id| {
            if id == self.id {
                self.persisted_index
            } else {
                leader.peers.get(&id).map_or(0, |progress| progress.match_index)
            }
        });
        if reached > self.commit_index && self.log.term_at(reached) == Some(self.term()) {
            self.commit_to(reached);
            self.choose_followers_after_commit();
        }
    }

    /// Raises the commit index to `index`; never lowers it.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.log.last().index, "the commit index must be in the log");
        self.commit_index = self.commit_index.max(index);
    }
}
