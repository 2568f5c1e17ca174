//! Retention: removes what no restore to a time after the cutoff needs.
//!
//! The newest intact base before the cutoff stays, with everything after it. Older bases go first
//! and the log last, so that an interruption leaves no base without its log.
//!
//! After the loss of half of the data, the last base before the loss stays for up to 30 more days.

use raftkv_replica::persist::backup::Backup;

use crate::backups::rotation::{Amount, HOLD_TIME};
use crate::error::Error;
use crate::folder::{Bases, Chunks, Folder};
use crate::objects::names::{BASES, Base, Chunk, Point, RENEW, group_path};

/// The objects that retention has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The number of bases.
    pub bases: usize,
    /// The number of chunks and idle markers.
    pub chunks: usize,
}

/// Returns the position of the oldest base that is twice as large as every later one, unless its
/// hold has ended. Data that shrinks and grows again therefore holds nothing.
fn held_base(bases: &[Base], cutoff_ms: u64) -> Option<usize> {
    let amount = |bytes| Amount { bytes, ..Amount::default() };
    let since_ms = cutoff_ms.saturating_sub(HOLD_TIME.as_millis() as u64);
    let (mut held, mut later_bytes) = (None, 0);
    for (at, pair) in bases.windows(2).enumerate().rev() {
        later_bytes = pair[1].bytes.max(later_bytes);
        if pair[1].time_ms > since_ms && amount(pair[0].bytes).has_shrunk(amount(later_bytes), 2) {
            held = Some(at);
        }
    }
    held
}

impl Folder {
    /// Applies retention. If the base that should stay is damaged, an older one stays instead, and
    /// the damage is the result. `intact` remembers the last verified base, to avoid reading it
    /// again.
    pub fn prune(&self, cutoff_ms: u64, intact: &mut Option<Base>) -> Result<Pruned, Error> {
        let Bases { own: bases, to_renew, .. } = self.list_bases()?;
        let before = bases.iter().rposition(|it| it.time_ms <= cutoff_ms).map_or(0, |at| at + 1);
        let before = held_base(&bases, cutoff_ms).map_or(before, |at| before.min(at + 1));
        let (mut kept, mut damage) = (0, None);
        for at in (1..before).rev() {
            if *intact != Some(bases[at]) {
                match self.allowing_unencrypted().read_base(bases[at], Backup::verify) {
                    Ok(_) => *intact = Some(bases[at]),
                    Err(error) if error.is_about_content() => damage = damage.or(Some(error)),
                    Err(error) => return Err(error),
                }
            }
            if *intact == Some(bases[at]) {
                kept = at;
                break;
            }
        }
        let is_served = |tag: &&Point| bases.get(kept).is_some_and(|base| **tag < base.point());
        let tags = to_renew.iter().filter(is_served).map(|tag| tag.name() + RENEW);
        let names = bases[..kept].iter().map(|base| base.point().name()).chain(tags);
        let pruned = self.store.join(BASES).delete(names.collect()).and_then(|()| {
            let chunks = if before > 0 { self.prune_log(bases[kept], cutoff_ms)? } else { 0 };
            Ok(Pruned { bases: kept, chunks })
        });
        damage.map_or(pruned, Err)
    }

    /// Removes the log before the oldest base, one group at a time. An idle cluster takes no new
    /// base, so its markers also expire by their time, except in the newest group.
    fn prune_log(&self, base: Base, cutoff_ms: u64) -> Result<usize, Error> {
        let groups = self.groups()?;
        let has_expired = |it: &Chunk| it.time_ms < cutoff_ms && Some(&it.group) != groups.last();
        let is_obsolete = |chunk: &Chunk| match chunk.is_marker() {
            true => chunk.end() < base.point() || has_expired(chunk),
            false => chunk.last <= base.index,
        };
        let mut removed = 0;
        let last = Point { index: base.index + 1, time_ms: cutoff_ms };
        for &group in groups.iter().take_while(|group| **group <= last) {
            let chunks = Chunks::new(self, vec![group]).collect::<Result<Vec<_>, _>>()?;
            let names: Vec<_> = chunks.into_iter().filter(is_obsolete).map(Chunk::name).collect();
            removed += names.len();
            self.store.join(&group_path(group)).delete(names)?;
        }
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_before_a_lasting_loss_is_held_for_30_days() {
        const DAY_MS: u64 = 86_400_000;
        let held = |sizes: &[u64], cutoff_day: u64| {
            let base = |(day, size)| Base { index: day, time_ms: day * DAY_MS, bytes: size << 10 };
            let bases = Vec::from_iter((0..).zip(sizes.iter().copied()).map(base));
            held_base(&bases, cutoff_day * DAY_MS)
        };
        assert_eq!(held(&[100, 100, 40, 1, 2], 9), Some(1));
        assert_eq!(held(&[100, 100, 1, 2], 32), None);
        assert_eq!(held(&[100, 10, 100, 90], 9), None);
    }
}
