//! WAIT on any node: relays the leader's replication progress while a client watches it.

use raftkv_storage::types::Index;

use super::message::Progress;
use super::output::Output;

/// How long a new watcher waits for the leader. This covers an election.
const TIMEOUT_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct ProgressWatch {
    is_active: bool,
    /// Set while a watcher has had no report.
    deadline_ms: Option<u64>,
    reported: Progress,
    /// The highest index that a reply has shown. A new leader's commit index may still be lower.
    answered: Index,
}

impl ProgressWatch {
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn start(&mut self, now_ms: u64) {
        self.is_active = true;
        self.deadline_ms.get_or_insert(now_ms + TIMEOUT_MS);
    }

    pub(super) fn stop(&mut self) {
        (self.is_active, self.deadline_ms) = (false, None);
    }

    pub(super) fn note_answered(&mut self, index: Index) {
        self.answered = self.answered.max(index);
    }

    /// Returns a report if the progress has changed or a watcher is new.
    pub(super) fn update(&mut self, mut progress: Progress) -> Option<Output> {
        progress.commit = progress.commit.max(self.answered);
        let is_due = self.deadline_ms.take().is_some() || progress != self.reported;
        (self.is_active && is_due).then(|| {
            self.reported = progress.clone();
            Output::Progress(progress)
        })
    }

    /// Returns an empty report if the leader has not answered in time.
    pub(super) fn expire(&mut self, now_ms: u64) -> Option<Output> {
        self.deadline_ms.filter(|deadline_ms| *deadline_ms <= now_ms)?;
        self.update(Progress::default())
    }
}
