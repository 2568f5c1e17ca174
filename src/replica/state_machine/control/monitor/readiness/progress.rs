//! Progress: whether this node keeps up with the leader's log, and whether a leader commits.
//!
//! Lag is measured in time, not in entries. The node takes the end of the leader's log as its
//! target, and is behind if it needs too long to store and apply that entry. It then takes the next
//! target. A node is also behind from its start, and after a long time without a leader, until it
//! has reached one target in time.

use raftkv_raft::Role;
use raftkv_storage::types::{Index, Term};

use super::{Inputs, Period};

/// The longest time for reaching a target, or between two commits. It allows for two syncs of a
/// disk that just does not count as hung, and is below the request timeout.
const LAG_MAX: Period = Period { ms_min: 6_000, election_timeouts: 3 };
/// After this long without a leader, a node may have missed any number of entries.
const LEADERLESS_MAX: Period = Period { ms_min: 2_000, election_timeouts: 3 };
/// How long a node that is behind waits for the leader's report. It then trusts its commit index.
const REPORT_TIMEOUT: Period = Period { ms_min: 2_000, election_timeouts: 3 };

#[derive(Clone, Copy, Debug)]
struct IndexTarget {
    index: Index,
    term: Term,
    since_ms: u64,
}

/// All times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Progress {
    is_current: bool,
    target: Option<IndexTarget>,
    /// When the node last had a leader, and when it last had none.
    had_leader_ms: u64,
    had_no_leader_ms: Option<u64>,
    /// When the node was last current, and when it was last recovering.
    was_current_ms: u64,
    was_recovering_ms: u64,
    /// On a leader with uncommitted entries: its commit index, and since when that has been so.
    waiting: Option<(Index, u64)>,
}

impl Progress {
    pub(super) fn tick(&mut self, inputs: Inputs<'_>, applied: Index) {
        let Inputs { raft, now_ms, .. } = inputs;
        let (leads, commit) = (raft.role() == Role::Leader, raft.committed());
        let unchanged = self.waiting.filter(|(index, _)| *index == commit);
        self.waiting =
            (leads && commit < raft.last().index).then(|| unchanged.unwrap_or((commit, now_ms)));
        if self.is_current {
            self.was_current_ms = now_ms;
        }
        if raft.is_recovering() {
            self.was_recovering_ms = now_ms;
        }
        if raft.leader().is_none() || self.had_no_leader_ms.is_none() {
            self.had_no_leader_ms = Some(now_ms);
            if now_ms.saturating_sub(self.had_leader_ms) > LEADERLESS_MAX.ms(raft) {
                (self.is_current, self.target) = (false, None);
            }
            return;
        }
        self.had_leader_ms = now_ms;
        if inputs.leader_health().is_some_and(|leader| leader.unserved.contains(&raft.id())) {
            (self.is_current, self.target) = (false, None);
            return;
        }
        // A leader commits without its own disk. A follower gets entries only as it syncs.
        self.follow_target(
            inputs,
            if leads { applied } else { applied.min(raft.persisted_index()) },
        );
    }

    /// Gives a node that is not behind the full time for its target again.
    pub(super) fn restart_lag_timer(&mut self, now_ms: u64) {
        if let Some(target) = self.target.as_mut().filter(|_| self.is_current) {
            target.since_ms = now_ms;
        }
    }

    fn follow_target(&mut self, inputs: Inputs<'_>, reached: Index) {
        let Inputs { raft, now_ms, .. } = inputs;
        let new = |index| IndexTarget { index, term: raft.term(), since_ms: now_ms };
        let Some(mut target) = self.target.or_else(|| self.next_index(inputs).map(new)) else {
            return;
        };
        if target.term != raft.term() {
            // The new leader may lack the uncommitted entries of the old one.
            if !self.is_current {
                self.target = None;
                return;
            }
            target = IndexTarget { index: target.index.min(raft.committed()), ..target };
        }
        let is_late = now_ms.saturating_sub(target.since_ms) > LAG_MAX.ms(raft);
        let is_reached = reached >= target.index;
        self.is_current = !is_late && (is_reached || self.is_current);
        self.target = if is_reached { self.next_index(inputs).map(new) } else { Some(target) };
    }

    /// Returns the next target, unless this node does not know yet how far the log goes.
    fn next_index(&self, inputs: Inputs<'_>) -> Option<Index> {
        let commit = inputs.raft.committed();
        if !self.is_current && self.awaits_report(inputs) {
            return None;
        }
        let of_leader = inputs.leader_report().map(|report| report.last.index.max(commit));
        of_leader.or(inputs.knows_commit().then_some(commit))
    }

    /// Returns whether the leader's report dates from before this node fell behind.
    fn awaits_report(&self, inputs: Inputs<'_>) -> bool {
        let Inputs { raft, peers, now_ms, .. } = inputs;
        let Some(leader) = raft.leader().filter(|id| *id != raft.id()) else { return false };
        let since_ms = self.was_current_ms.max(self.had_no_leader_ms.unwrap_or(now_ms));
        let has_report = inputs.leader_report().is_some();
        peers.own().is_some()
            && !(has_report && peers.has_answered_since(leader, since_ms))
            && now_ms.saturating_sub(since_ms) < REPORT_TIMEOUT.ms(raft)
    }

    pub(super) fn is_behind(&self) -> bool {
        !self.is_current
    }

    /// Returns whether this node leads, and has not committed any of its pending entries for long.
    pub(super) fn is_commit_stalled(&self, Inputs { raft, now_ms, .. }: Inputs<'_>) -> bool {
        self.waiting.is_some_and(|(_, since_ms)| now_ms.saturating_sub(since_ms) > LAG_MAX.ms(raft))
    }

    /// Returns the time since the node found its leader or, if that was later, ended its recovery.
    pub(super) fn with_leader_ms(&self, Inputs { now_ms, .. }: Inputs<'_>) -> u64 {
        now_ms.saturating_sub(self.had_no_leader_ms.unwrap_or(now_ms).max(self.was_recovering_ms))
    }
}
