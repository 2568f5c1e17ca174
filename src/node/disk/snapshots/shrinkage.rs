//! Detects that much of the data has been deleted, flushed or expired since the last snapshot.
//!
//! The log and the old snapshot still hold that data, and deletes add too little log to make a
//! snapshot due. The new snapshot is at most three times as large as the data that it drops.

use std::time::Duration;

use tokio::time::Instant;

/// Fewer bytes are not worth a snapshot.
const DELETED_BYTES_MIN: u64 = 16 << 20;
/// The data must have been small for this long, so that a queue or a cache that refills at once
/// causes no snapshots.
const DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Shrinkage {
    bytes: u64,
    /// The most data since the newest snapshot began, and since the last attempt at one.
    peak: u64,
    attempt_peak: u64,
    small_since: Option<Instant>,
    is_due: bool,
}

impl Shrinkage {
    /// Starts from a snapshot of this size.
    pub(super) fn new(peak: u64) -> Self {
        Self { bytes: 0, peak, attempt_peak: 0, small_since: None, is_due: false }
    }

    pub(super) fn observe(&mut self, bytes: u64, now: Instant) {
        self.bytes = bytes;
        self.peak = self.peak.max(bytes);
        self.attempt_peak = self.attempt_peak.max(bytes);
        let is_small = has_shrunk(self.peak, bytes);
        self.small_since = is_small.then(|| self.small_since.unwrap_or(now));
        self.is_due = self.small_since.is_some_and(|since| now - since >= DELAY);
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Returns whether the snapshot in progress is outdated already. It should hurry, because it
    /// keeps the deleted data in memory and delays the next one.
    pub(super) fn is_attempt_outdated(&self) -> bool {
        self.is_due && has_shrunk(self.attempt_peak, self.bytes)
    }

    pub(super) fn begin_snapshot(&mut self) {
        self.attempt_peak = self.bytes;
    }

    /// Records that the snapshot was written. After a failure it stays due.
    pub(super) fn end_snapshot(&mut self) {
        (self.peak, self.small_since, self.is_due) = (self.attempt_peak, None, false);
    }
}

fn has_shrunk(peak: u64, bytes: u64) -> bool {
    peak - bytes >= DELETED_BYTES_MIN.max(peak / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_due_after_a_lasting_and_large_deletion() {
        let (mut shrinkage, mut now) = (Shrinkage::new(100 << 20), Instant::now());
        let mut is_due_after = |shrinkage: &mut Shrinkage, sizes_mib: &[u64]| {
            for size in sizes_mib {
                now += DELAY;
                shrinkage.observe(size << 20, now);
            }
            shrinkage.is_due()
        };
        assert!(!is_due_after(&mut shrinkage, &[80, 80]), "too little was deleted");
        assert!(!is_due_after(&mut shrinkage, &[0, 100, 0]), "the data came back");
        assert!(is_due_after(&mut shrinkage, &[70]));
        shrinkage.begin_snapshot();
        assert!(!shrinkage.is_attempt_outdated());
        assert!(is_due_after(&mut shrinkage, &[10]), "the snapshot may still fail");
        assert!(shrinkage.is_attempt_outdated());
        shrinkage.end_snapshot();
        assert!(is_due_after(&mut shrinkage, &[10, 10]), "more was deleted during the snapshot");
        shrinkage.begin_snapshot();
        shrinkage.end_snapshot();
        assert!(!is_due_after(&mut shrinkage, &[0, 0]));
    }
}
