//! Withheld commits: a leader can delay telling its followers that entries are committed.
//!
//! The caller uses this so that no follower applies an entry before a leader has. Raft's safety
//! does not depend on when a follower learns of a commit, so only the followers' apply is delayed.

use crate::message::Message;
use crate::{EntryId, Index, Raft, RoleState};

impl Raft {
    /// Limits the commit index that later messages tell to followers. At first there is no limit.
    /// Returns whether the new limit releases a commit for which a follower is waiting, so that
    /// [`Raft::ready`] should be called soon.
    #[inline]
    pub fn announce_commits_through(&mut self, index: Index) -> bool {
        let has_risen = std::mem::replace(&mut self.announced_max, index) < index;
        let RoleState::Leader(leader) = &self.role else { return false };
        has_risen && !(leader.eager.is_empty() && leader.read_requests.is_empty())
    }

    /// Returns the highest commit index that followers may learn.
    pub(crate) fn announced_commit(&self) -> Index {
        self.commit_index.min(self.announced_max)
    }

    /// Lowers the commit index in this turn's messages to the limit.
    pub(crate) fn withhold_commits(&mut self) {
        if self.announced_max < self.commit_index {
            let mut messages = std::mem::take(&mut self.effects.messages);
            for envelope in &mut messages {
                self.lower_commit(&mut envelope.message, |index| index.min(self.announced_max));
            }
            self.effects.messages = messages;
        }
    }

    /// Lowers the index up to which a message lets its receiver commit. `lower` gets that index,
    /// and must not return a higher one. A read index cannot be lowered, and becomes a refusal.
    pub fn lower_commit(&self, message: &mut Message, lower: impl Fn(Index) -> Index) {
        match message {
            Message::AppendEntries { prev, entries, commit } => {
                let reached = (prev.index + entries.len() as Index).min(*commit);
                if lower(reached) < reached {
                    *commit = lower(reached);
                }
            }
            Message::Heartbeat { commit, .. } if lower(commit.index) < commit.index => {
                let index = lower(commit.index);
                let entry = self.log.term_at(index).map(|term| EntryId { term, index });
                *commit = entry.unwrap_or_default();
            }
            Message::RequestReadIndexResponse { index, .. } if lower(*index) < *index => *index = 0,
            _ => {}
        }
    }
}
