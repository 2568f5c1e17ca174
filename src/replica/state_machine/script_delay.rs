//! Longer request timeouts during a long script.
//!
//! A script that keeps changing data may run for longer than a request normally waits. Neither its
//! own client nor the requests behind it should time out, so the leader extends its timeouts, and
//! reports the extension to the other nodes. At all other times, a fault is reported as quickly as
//! without scripts.

use super::peers::Peers;

/// A job that makes progress for less time fits into the normal timeouts.
const LONG_JOB_MS: u64 = 2_000;
/// The leader and then a follower apply a job's effects, and reads on that follower wait for both.
/// Each is expected to take at most twice as long as the job.
const APPLY_FACTOR: u64 = 4;
/// The time for committing the effects and serving the waiting requests, or for a failover.
const GRACE_MS: u64 = 10_000;

/// The extension of the timeouts on a leader. All times are monotonic.
#[derive(Debug, Default)]
pub(super) struct ScriptDelay {
    /// The start of the first of the long jobs that have followed each other closely.
    since_ms: u64,
    until_ms: u64,
}

impl ScriptDelay {
    /// The limit of the extension, which bounds the wait behind an endless series of long jobs.
    const MS_MAX: u64 = 300_000;

    /// Records the start of the running job, and the time of its last progress.
    pub(super) fn note_progress(&mut self, started_ms: u64, progress_ms: u64) {
        let run_ms = progress_ms.saturating_sub(started_ms);
        if run_ms < LONG_JOB_MS {
            return;
        }
        if self.until_ms < started_ms {
            self.since_ms = started_ms;
        }
        self.until_ms = self.until_ms.max(progress_ms + APPLY_FACTOR * run_ms + GRACE_MS);
    }

    /// Returns how much longer than usual a request may wait.
    pub(super) fn ms(&self, now_ms: u64) -> u64 {
        if now_ms < self.until_ms { (self.until_ms - self.since_ms).min(Self::MS_MAX) } else { 0 }
    }

    /// Returns the longest extension that a peer has recently reported. That of a former leader
    /// counts too, so that the requests which waited for it can still be retried.
    pub(super) fn reported_ms(peers: &Peers, now_ms: u64) -> u64 {
        let is_recent = |id| peers.has_answered_since(id, now_ms.saturating_sub(GRACE_MS));
        let reports = peers.iter().filter(|(id, _)| is_recent(*id)).map(|(_, peer)| peer.report());
        reports.map(|report| report.script_delay_ms).max().unwrap_or(0).min(Self::MS_MAX)
    }
}
