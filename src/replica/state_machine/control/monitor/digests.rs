//! Divergence detection: replicas compare keyspace digests at common indexes.
//!
//! A comparison needs no log entry. Every replica hashes its keyspace after the first entry of each
//! period of log time, which is the same entry everywhere, and at the last entry when writes pause.
//! The period grows with the data. Periods are powers of two, so replicas that choose different
//! ones still share checkpoints.
//!
//! A replica is *diverged* when a majority of the members agrees on another digest. It then neither
//! serves nor leads until it matches a majority again, at that index or a later one.

use std::collections::VecDeque;

use raftkv_storage::keyspace::{Keyspace, View};
use raftkv_storage::types::Index;

use crate::state_machine::peers::report::{Checkpoint, Report};

/// The period for up to [`PERIOD_BYTES`] of data.
const PERIOD_MS_MIN: u64 = 1 << 13;
const PERIOD_BYTES: u64 = 16 << 20;
/// Writes have paused when nothing was applied for this long.
const PAUSE_MS: u64 = 1_000;

/// A replica's checkpoints, and the schedule of the next one.
#[derive(Debug, Default)]
pub(super) struct Digests {
    checkpoints: VecDeque<Checkpoint>,
    /// The view to be hashed, until the caller takes it.
    due: Option<View>,
    is_running: bool,
    /// The index of the previous entry, and the log time after it.
    previous: (Index, u64),
    /// The applied index, and the monotonic time at which a tick first saw it.
    applied_since: (Index, u64),
    /// A pause before this monotonic time is not hashed.
    next_pause_ms: u64,
    diverged_at: Option<Index>,
}

fn period_ms(keyspace: &Keyspace) -> u64 {
    let bytes = keyspace.used_memory();
    PERIOD_MS_MIN * bytes.div_ceil(PERIOD_BYTES).next_power_of_two()
}

impl Digests {
    pub(super) fn checkpoints(&self) -> impl DoubleEndedIterator<Item = Checkpoint> {
        self.checkpoints.iter().copied()
    }

    /// Starts a digest if the entry that was just applied is the first of its period.
    pub(super) fn note_entry(&mut self, keyspace: &Keyspace, now_ms: u64) {
        let (index, log_ms) = (keyspace.applied(), keyspace.time_ms());
        let (before, before_ms) = std::mem::replace(&mut self.previous, (index, log_ms));
        // After a restart or a snapshot, the time of the entry before this one is unknown. A digest
        // would take seconds of CPU time, and most likely no other replica has one at this index.
        if before + 1 != index || before_ms / PERIOD_MS_MIN == log_ms / PERIOD_MS_MIN {
            return;
        }
        let period_ms = period_ms(keyspace);
        let is_replay = now_ms.saturating_sub(log_ms) > period_ms;
        if before_ms / period_ms != log_ms / period_ms && !is_replay {
            self.start(keyspace);
        }
    }

    /// Starts a digest if writes have paused.
    pub(super) fn tick(&mut self, keyspace: &Keyspace, monotonic_ms: u64) {
        if self.applied_since.0 != keyspace.applied() {
            self.applied_since = (keyspace.applied(), monotonic_ms);
        }
        let due_ms = self.next_pause_ms.max(self.applied_since.1 + PAUSE_MS);
        if monotonic_ms >= due_ms && self.start(keyspace) {
            self.next_pause_ms = monotonic_ms + period_ms(keyspace);
        }
    }

    fn start(&mut self, keyspace: &Keyspace) -> bool {
        let last = self.checkpoints.back().map_or(0, |checkpoint| checkpoint.index);
        let starts = !self.is_running && keyspace.applied() > last;
        if starts {
            (self.due, self.is_running) = (Some(keyspace.view()), true);
        }
        starts
    }

    pub(super) fn take_due(&mut self) -> Option<View> {
        self.due.take()
    }

    /// Records the digest of the view that was taken.
    pub(super) fn finish(&mut self, checkpoint: Checkpoint) {
        self.is_running = false;
        self.checkpoints.push_back(checkpoint);
        if self.checkpoints.len() > Checkpoint::KEPT {
            self.checkpoints.pop_front();
        }
    }

    pub(super) fn diverged_at(&self) -> Option<Index> {
        self.diverged_at
    }

    pub(super) fn set_diverged_at(&mut self, index: Option<Index>) {
        self.diverged_at = index;
    }

    /// Returns the latest index that both have hashed, if the digests differ there.
    pub(super) fn mismatch_with(&self, report: &Report) -> Option<Index> {
        let compare = |own: Checkpoint| Some((own, digest_at(report, own.index)?));
        let (own, theirs) = self.checkpoints().rev().find_map(compare)?;
        (own.digest != theirs).then_some(own.index)
    }

    /// Decides by the latest checkpoint on which a majority agrees.
    pub(super) fn compare<'a>(
        &mut self,
        reports: impl Iterator<Item = &'a Report> + Clone,
        majority: usize,
    ) {
        let from = self.diverged_at.unwrap_or(0);
        for own in self.checkpoints.iter().rev().take_while(|own| own.index >= from) {
            let theirs = reports.clone().filter_map(|report| digest_at(report, own.index));
            let all = theirs.chain([own.digest]);
            let count = |digest: u128| all.clone().filter(|other| *other == digest).count();
            if let Some(agreed) = all.clone().find(|digest| count(*digest) >= majority) {
                let first = self.diverged_at.unwrap_or(own.index);
                self.diverged_at = (agreed != own.digest).then_some(first);
                return;
            }
        }
    }
}

fn digest_at(report: &Report, index: Index) -> Option<u128> {
    Some(report.checkpoints.iter().find(|checkpoint| checkpoint.index == index)?.digest)
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::FeatureLevel;
    use raftkv_storage::keyspace::admin::AdminEntry;
    use raftkv_storage::keyspace::command::EntryHeader;

    use super::*;

    #[test]
    fn only_the_first_entry_of_a_period_starts_a_digest() {
        let (mut digests, mut keyspace) = (Digests::default(), Keyspace::default());
        let mut starts_digest = |index: Index, period: u64| {
            let time_ms = period * PERIOD_MS_MIN;
            let batch = AdminEntry::Upgrade(FeatureLevel::V2).batch();
            keyspace.skip_to(index - 1);
            keyspace.apply(index, &batch.into_parts(EntryHeader::new(time_ms, 0)).1.unwrap());
            digests.note_entry(&keyspace, time_ms);
            digests.take_due().map(|view| digests.finish(Checkpoint::of(view))).is_some()
        };
        assert!(!starts_digest(10, 5), "the first entry after a restart");
        assert!(!starts_digest(11, 5));
        assert!(starts_digest(12, 6));
        assert!(!starts_digest(50, 9), "the first entry after a snapshot");
        assert!(starts_digest(51, 10));
    }
}
