//! Decides which scheduled backups outlive `--backup-retain`, because data was lost after them.
//!
//! A mistake may be noticed only after the rotation has replaced every backup from before it. So
//! the last backup before a flush or a sudden loss is *held*. So is the largest backup, once half
//! of its data is gone, which covers a loss that is spread over many backups.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use raftkv_replica::persist::backup::Summary;
use raftkv_storage::types::Index;

/// How long data from before a loss is held.
pub(crate) const HOLD_TIME: Duration = Duration::from_secs(30 * 86_400);
/// The largest backups that are held for sudden losses, beside the one for the latest loss.
const LARGEST_HELD: usize = 2;
/// Smaller changes are ordinary, whatever their share of the data.
const LOST_KEYS_MIN: u64 = 10;
const LOST_BYTES_MIN: u64 = 4 << 10;

/// The amount of data in a backup or an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Amount {
    pub bytes: u64,
    /// `None` if the number is unknown.
    pub keys: Option<u64>,
    /// The index of the last flush that has deleted keys, or zero.
    pub flushed_at: Index,
    /// Whether `bytes` is the size after compression, which comes with encryption.
    pub is_compressed: bool,
}

impl Amount {
    /// Returns the amount in a backup whose file has `bytes`.
    #[must_use]
    pub fn of(summary: &Summary, bytes: u64) -> Self {
        let (keys, flushed_at) = (Some(summary.keys), summary.preamble.cluster.flushed_at);
        Self { bytes, keys, flushed_at, is_compressed: false }
    }

    /// Returns whether `later` has lost at least one in `parts` of the keys or of the bytes.
    #[must_use]
    pub fn has_shrunk(self, later: Self, parts: u64) -> bool {
        let falls = |old: u64, new: u64, min: u64| old.saturating_sub(new) >= min.max(old / parts);
        self.is_compressed == later.is_compressed && falls(self.bytes, later.bytes, LOST_BYTES_MIN)
            || self.keys.zip(later.keys).is_some_and(|(old, new)| falls(old, new, LOST_KEYS_MIN))
    }

    /// Returns whether a flush or the loss of a quarter of the data lies before the `next` backup.
    #[must_use]
    pub fn precedes_loss(self, next: Self) -> bool {
        let is_flushed = self.keys > Some(0) && next.flushed_at > self.flushed_at;
        is_flushed || self.has_shrunk(next, 4)
    }
}

/// One backup of a series.
#[derive(Clone, Copy, Debug)]
pub struct Generation {
    /// The time in its name.
    pub time: SystemTime,
    /// The default, except for its size, if the backup cannot be read.
    pub amount: Amount,
    /// Whether it is the last backup before a flush or a sudden loss.
    pub precedes_loss: bool,
    /// Whether it outlives the rotation.
    pub is_held: bool,
}

/// Sets the flags of backups that are ordered from the oldest data to the newest. Only the newest
/// `count` are known to follow their predecessors directly.
pub(super) fn hold(backups: &mut [Generation], count: usize) {
    let Some(&newest) = backups.last() else { return };
    for at in backups.len().saturating_sub(count).max(1)..backups.len() {
        let next = backups[at].amount;
        let backup = &mut backups[at - 1];
        backup.precedes_loss |= backup.amount.precedes_loss(next);
    }
    let is_recent = |it: &Generation| {
        newest.time.duration_since(it.time).ok().is_none_or(|age| age < HOLD_TIME)
    };
    let mut losses =
        Vec::from_iter(backups.iter_mut().filter(|it| it.precedes_loss && is_recent(it)));
    let latest = losses.pop();
    losses.sort_by_key(|it| Reverse(it.amount));
    losses.into_iter().take(LARGEST_HELD).chain(latest).for_each(|it| it.is_held = true);

    let shrunk = backups.iter_mut().filter(|it| it.amount.has_shrunk(newest.amount, 2));
    // Sizes vary a little even if no data changes, and the later backup then has more writes.
    let largest = shrunk.reduce(|best, next| match best.amount.has_shrunk(next.amount, 100) {
        true => best,
        false if next.precedes_loss || next.amount.keys >= best.amount.keys => next,
        false => best,
    });
    largest.into_iter().for_each(|it| it.is_held = true);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a backup of each amount, an hour apart, and keeps two. Returns the hours of the
    /// others that remain.
    fn rotate(amounts: impl IntoIterator<Item = (u64, Index)>) -> Vec<u64> {
        let mut backups = Vec::new();
        for (hour, (keys, flushed_at)) in (0..).zip(amounts) {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(hour * 3_600);
            let amount =
                Amount { bytes: keys * 100, keys: Some(keys), flushed_at, is_compressed: false };
            backups.push(Generation { time, amount, precedes_loss: false, is_held: false });
            backups.iter_mut().for_each(|it| it.is_held = false);
            hold(&mut backups, 2);
            let newest = backups.split_off(backups.len().saturating_sub(2));
            backups.retain(|it| it.is_held);
            backups.extend(newest);
        }
        let hour = |it: &Generation| it.time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        backups[..backups.len() - 2].iter().map(|it| hour(it).as_secs() / 3_600).collect()
    }

    fn with_keys(keys: impl IntoIterator<Item = u64>) -> Vec<u64> {
        rotate(keys.into_iter().map(|keys| (keys, 0)))
    }

    #[test]
    fn ordinary_changes_hold_nothing() {
        assert!(with_keys([0, 5, 0, 1_000, 900, 1_100, 1_000, 850, 2_000, 2_000]).is_empty());
    }

    #[test]
    fn last_backup_before_a_loss_is_held_even_if_the_data_grows_again() {
        assert_eq!(with_keys([1_001, 1_000, 0, 0, 0, 0]), [1]);
        assert_eq!(with_keys([1_000, 1_000, 600, 2_000, 2_000, 2_000]), [1]);
        assert_eq!(rotate([(9, 0), (9, 0), (20, 7), (20, 7), (20, 7)]), [1]);
    }

    #[test]
    fn later_losses_do_not_displace_the_largest_and_are_bounded() {
        let held = with_keys([1_000].into_iter().chain([0, 50].repeat(20)).chain([0; 3]));
        assert_eq!((held.len(), held[0], held[2]), (3, 0, 40));
    }

    #[test]
    fn hold_ends_after_30_days_unless_half_of_the_data_is_still_missing() {
        assert!(with_keys([1_000, 0].into_iter().chain([1_000; 730])).is_empty());
        assert_eq!(with_keys([1_000].into_iter().chain([0; 730])), [0]);
    }

    #[test]
    fn largest_backup_is_held_during_a_gradual_loss() {
        let mut backups = [1_000, 780, 600, 460].map(|keys| {
            let amount = Amount { keys: Some(keys), ..Amount::default() };
            Generation {
                time: SystemTime::UNIX_EPOCH,
                amount,
                precedes_loss: false,
                is_held: false,
            }
        });
        hold(&mut backups, 4);
        assert_eq!(backups.map(|it| it.is_held), [true, false, false, false]);
    }

    #[test]
    fn compression_is_no_loss() {
        let plain = Amount { bytes: 1 << 20, keys: Some(9), ..Amount::default() };
        assert!(!plain.precedes_loss(Amount { bytes: 1 << 10, is_compressed: true, ..plain }));
    }
}
