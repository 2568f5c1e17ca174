//! Keeps scheduled backups out of the disk space that the log and the snapshots need.
//!
//! This applies only while `--backup-dir` is on the file system of `--data-dir`. When the free
//! space falls below the *reserve*, the node deletes its oldest backups. It never deletes the
//! newest, or the largest that is held from before a loss of data. A backup that would itself take
//! the reserve is skipped, or aborted. Every call blocks.
//!
//! The backups of routine flushes are deleted before all others, and displace no other backup. The
//! remaining flush backups are deleted last.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::bail;
use raftkv_archive::{Error, FlushSeries, Generation, Series, StoredFlush};
use raftkv_config::{BackupSchedule, Config};
use raftkv_frontends::Alarm;
use tokio::sync::watch;
use tracing::{info, warn};

use super::schedule::ALARM;
use crate::peers::contacts::Contacts;

/// Backups of this total size are always allowed. Deleting them would not gain a log segment.
const NEGLIGIBLE_BYTES: u64 = 4 << 20;
/// The bytes of a backup that are written between two checks of the free space.
pub(super) const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// How long a file system may take to report freed space. btrfs commits every 30 s.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(60);
pub(super) const ADVICE: &str =
    "give --backup-dir another volume or s3://BUCKET/PREFIX, or free space";

/// The settings that bound the size of the log.
#[derive(Clone, Copy, Debug)]
struct LogLimits {
    segment_bytes: u64,
    /// A snapshot is due after as much log as the last snapshot's size, within these two bounds.
    threshold_min_bytes: u64,
    threshold_max_bytes: u64,
}

impl LogLimits {
    /// Returns the free space that the data directory may yet need, given its present files.
    ///
    /// Its peak is the documented minimum: three snapshots, twice the log that causes a snapshot,
    /// and two segments. The log can grow further, but only into space that it finds free.
    fn reserve_bytes(self, data_bytes: u64, snapshots: &[u64], segments: &[u64]) -> u64 {
        let snapshot = snapshots.iter().copied().fold(data_bytes, u64::max);
        let threshold = snapshot.min(self.threshold_max_bytes).max(self.threshold_min_bytes);
        let log = (2 * (threshold + self.segment_bytes)).saturating_sub(segments.iter().sum());
        (3 * snapshot).saturating_sub(snapshots.iter().sum()) + log.max(self.segment_bytes)
    }
}

/// The disk that the data directory may share with the backups.
#[derive(Clone, Debug)]
pub(super) struct DataDisk {
    data_dir: PathBuf,
    limits: LogLimits,
    data_bytes: Arc<AtomicU64>,
}

impl DataDisk {
    /// `data_bytes` follows the size of the data in memory.
    pub(super) fn new(config: &Config, data_bytes: Arc<AtomicU64>) -> Self {
        let limits = LogLimits {
            segment_bytes: config.wal_segment_bytes as u64,
            threshold_min_bytes: config.snapshot_log_bytes as u64,
            threshold_max_bytes: config.limits.log_bytes() as u64,
        };
        Self { data_dir: config.data_dir.clone(), limits, data_bytes }
    }

    /// Returns the bytes that must stay free, or `None` unless `dir` is on this disk.
    fn reserve_bytes(&self, dir: &Path) -> Option<u64> {
        if fs::metadata(dir).ok()?.dev() != fs::metadata(&self.data_dir).ok()?.dev() {
            return None;
        }
        let [snapshots, segments] = ["snapshots", "wal"].map(|name| {
            let files = fs::read_dir(self.data_dir.join(name)).into_iter().flatten();
            Vec::from_iter(files.filter_map(|file| Some(size_of_file(file.ok()?.metadata().ok()?))))
        });
        let data_bytes = self.data_bytes.load(Ordering::Relaxed);
        Some(self.limits.reserve_bytes(data_bytes, &snapshots, &segments))
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.data_dir).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

/// Returns the bytes that a file takes. While a log segment is being preallocated, it already takes
/// blocks, but its length is still zero.
fn size_of_file(file: fs::Metadata) -> u64 {
    file.len().max(file.blocks() * 512)
}

/// The space of deleted backups that the file system has not yet reported as free. Without it,
/// each check would delete more backups for the same shortage.
#[derive(Debug, Default)]
struct Unreported {
    /// The time and the bytes of each deletion, oldest first.
    deletions: Vec<(Instant, u64)>,
    last_free_bytes: u64,
}

impl Unreported {
    /// Takes the reported free bytes, and returns them together with the unreported ones.
    fn add_to(&mut self, free_bytes: u64, now: Instant) -> u64 {
        let mut gained = free_bytes.saturating_sub(self.last_free_bytes);
        self.last_free_bytes = free_bytes;
        self.deletions.retain(|(time, bytes)| {
            // Other files have grown meanwhile, so the gain is less than the size of the backup.
            let is_reported = gained > bytes / 2;
            gained = gained.saturating_sub(if is_reported { *bytes } else { 0 });
            !is_reported && now.duration_since(*time) < REPORT_DELAY_MAX
        });
        self.deletions.iter().fold(free_bytes, |sum, it| sum.saturating_add(it.1))
    }
}

struct Stored {
    series: Series,
    time: SystemTime,
    bytes: u64,
    is_held: bool,
}

struct FlushBackup {
    series: FlushSeries,
    flush: StoredFlush,
    is_routine: bool,
}

/// The space of one node's scheduled backups.
pub(super) struct Space {
    disk: DataDisk,
    config: BackupSchedule,
    series: Series,
    /// Names the clusters that this one has replaced.
    contacts: watch::Receiver<Contacts>,
    /// Raised after a deletion, until there is room for `--backup-retain` backups.
    alarm: watch::Sender<Option<Alarm>>,
    /// The estimated size of the last backup if it was aborted, so that retries do not repeat it.
    aborted_bytes: AtomicU64,
    /// Keeps two threads from each deleting backups for the same shortage.
    deleting: Mutex<()>,
    unreported: Mutex<Unreported>,
}

impl Space {
    pub(super) fn new(
        disk: DataDisk,
        config: BackupSchedule,
        series: Series,
        contacts: watch::Receiver<Contacts>,
        alarm: watch::Sender<Option<Alarm>>,
    ) -> Self {
        let (aborted_bytes, deleting, unreported) = Default::default();
        Self { disk, config, series, contacts, alarm, aborted_bytes, deleting, unreported }
    }

    /// Fails if the next backup would not fit even beside those that must stay. Deletes nothing.
    pub(super) fn check_start(&self) -> anyhow::Result<()> {
        let Some(surplus) = self.surplus_bytes() else { return Ok(()) };
        let stored = self.list()?;
        let newest = stored.last().map_or(0, |it| it.bytes);
        let expected = newest.max(self.aborted_bytes.load(Ordering::Relaxed));
        let expected = expected.min(self.disk.data_bytes.load(Ordering::Relaxed));
        let flushed = flush_bytes(&self.list_flushes()?);
        let room = surplus + i128::from(deletable_bytes(&stored) + flushed);
        if room < expected.into() && newest + expected > NEGLIGIBLE_BYTES {
            bail!(NoRoom);
        }
        self.aborted_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Makes room for a backup of which `written_bytes` are on the disk. Fails if it must stop.
    pub(super) fn check_progress(&self, written_bytes: u64) -> anyhow::Result<()> {
        if !self.free_reserve(written_bytes, false)? {
            self.aborted_bytes.store(written_bytes / 4 * 5, Ordering::Relaxed);
            bail!(NoRoom);
        }
        Ok(())
    }

    /// Fails if the backup of a routine flush of `bytes` might not fit. Deletes nothing.
    pub(super) fn check_routine_flush(&self, bytes: u64) -> anyhow::Result<()> {
        let Some(surplus) = self.surplus_bytes().filter(|it| *it < bytes.into()) else {
            return Ok(());
        };
        let (stored, mut flushes) = (self.list()?, self.list_flushes()?);
        let total = total_bytes(&stored) + flush_bytes(&flushes) + bytes;
        flushes.retain(|it| it.is_routine);
        if surplus + i128::from(flush_bytes(&flushes)) < bytes.into() && total > NEGLIGIBLE_BYTES {
            bail!(NoRoom);
        }
        Ok(())
    }

    /// As [`Space::check_progress`], for a flush backup. It may not fit in the end, so it does not
    /// displace the backups of unusual flushes.
    pub(super) fn check_flush_progress(&self, written_bytes: u64) -> anyhow::Result<()> {
        if self.free_reserve(written_bytes, true)? { Ok(()) } else { bail!(NoRoom) }
    }

    /// Frees the reserve, and clears the alarm if it can. Returns the free bytes beyond the reserve
    /// before that, or `None` if the backups are on another disk.
    pub(super) fn maintain(&self) -> Result<Option<i128>, Error> {
        let surplus = self.surplus_bytes();
        if surplus.is_some_and(i128::is_negative) {
            self.free_reserve(0, false)?;
        } else if self.alarm.borrow().is_some() {
            let sizes = self.series.sizes()?;
            let missing = self.config.retain.saturating_sub(sizes.len()) as i128;
            let needed = missing * i128::from(sizes.last().map_or(0, |it| it.1));
            if surplus.is_none_or(|surplus| surplus >= needed) {
                self.alarm.send_replace(None);
                info!(alarm = ALARM, "the disk has room for all scheduled backups again");
            }
        }
        Ok(surplus)
    }

    /// Returns the free bytes beyond the reserve, or `None` if the backups are on another disk.
    fn surplus_bytes(&self) -> Option<i128> {
        let reserve = || self.disk.reserve_bytes(self.config.location.as_path()?);
        let mut unreported = self.unreported.lock().unwrap_or_else(PoisonError::into_inner);
        let reserve_before = reserve()?;
        let free = unreported.add_to(self.disk.free_bytes()?, Instant::now());
        // A file that appears or goes between two readings must not count as both used and needed.
        let reserve = reserve_before.min(reserve()?);
        Some(i128::from(free) - i128::from(reserve))
    }

    /// Deletes backups until the reserve is free. Returns whether the backups may still grow.
    fn free_reserve(&self, written_bytes: u64, spares_unusual: bool) -> Result<bool, Error> {
        let _deleting = self.deleting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut surplus @ ..0) = self.surplus_bytes() else { return Ok(true) };
        let (mut stored, mut flushes) = (self.list()?, self.list_flushes()?);
        while surplus < 0
            && total_bytes(&stored) + flush_bytes(&flushes) + written_bytes > NEGLIGIBLE_BYTES
        {
            let freed = if flushes.last().is_none_or(|it| !it.is_routine)
                && let Some(at) = next_to_delete(&stored)
            {
                let Stored { series, time, bytes, .. } = stored.remove(at);
                self.delete(&series.name(time), bytes, || series.delete(time))?;
                if series.name(time) == self.series.name(time) {
                    self.raise_alarm(stored.len());
                }
                bytes
            } else if let Some(FlushBackup { series, flush, .. }) =
                flushes.pop_if(|it| it.is_routine || !spares_unusual)
            {
                self.delete(&series.name(&flush), flush.bytes, || series.delete(&flush))?;
                flush.bytes
            } else {
                return Ok(false);
            };
            surplus += i128::from(freed);
        }
        Ok(true)
    }

    /// Runs the deletion of a backup, and records the space that it frees.
    fn delete(
        &self,
        name: &str,
        bytes: u64,
        delete: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        // Locked first, so that no check sees the freed space before the deletion is recorded.
        let mut unreported = self.unreported.lock().unwrap_or_else(PoisonError::into_inner);
        delete()?;
        unreported.deletions.push((Instant::now(), bytes));
        if let Some(free_bytes) = self.disk.free_bytes() {
            unreported.add_to(free_bytes, Instant::now());
        }
        drop(unreported);
        warn!(name, "deleted a backup to leave disk space for the log");
        Ok(())
    }

    fn raise_alarm(&self, count: usize) {
        let BackupSchedule { dir, retain, .. } = &self.config;
        // The next backup would have replaced one anyway.
        if count + 1 >= *retain {
            return;
        }
        let message = format!(
            "the data disk has no room for {retain} backups beside the log and the snapshots, so \
             this node has deleted its oldest ones in {}; lower --backup-retain, {ADVICE}",
            dir.display()
        );
        if self.alarm.send_replace(Some(Alarm::new(ALARM, None, message.clone()))).is_none() {
            warn!(alarm = ALARM, "{message}");
        }
    }

    /// Returns this node's series, first those of the clusters that a restore has replaced.
    fn all_series(&self) -> Vec<Series> {
        let timeline = self.contacts.borrow().caller.clone().and_then(|it| it.standing.timeline);
        let replaced = timeline.iter().flat_map(|it| it.replaces.iter().rev());
        replaced.map(|id| self.series.of_cluster(*id)).chain([self.series.clone()]).collect()
    }

    /// Lists the flush backups. The last one is the first to be deleted.
    fn list_flushes(&self) -> Result<Vec<FlushBackup>, Error> {
        let mut flushes = Vec::new();
        for series in self.all_series().iter().rev().map(FlushSeries::beside) {
            let all = series.list()?;
            for flush in &all {
                let (series, is_routine) = (series.clone(), flush.is_routine(&all));
                flushes.push(FlushBackup { series, flush: *flush, is_routine });
            }
        }
        flushes.sort_by_key(|it| it.is_routine);
        Ok(flushes)
    }

    /// Lists the scheduled backups, oldest first.
    fn list(&self) -> Result<Vec<Stored>, Error> {
        let mut stored = Vec::new();
        for series in self.all_series() {
            for Generation { time, amount, is_held, .. } in
                series.generations(self.config.retain)?
            {
                stored.push(Stored { series: series.clone(), time, bytes: amount.bytes, is_held });
            }
        }
        Ok(stored)
    }
}

/// Returns the position of the largest backup from before a loss of data, unless it is the newest.
fn largest_held(stored: &[Stored]) -> Option<usize> {
    let older = 0..stored.len().saturating_sub(1);
    older.filter(|at| stored[*at].is_held).max_by_key(|at| stored[*at].bytes)
}

/// Returns the position of the oldest backup that may be deleted. Held backups come last.
fn next_to_delete(stored: &[Stored]) -> Option<usize> {
    let (newest, older) = stored.split_last()?;
    let kept = largest_held(stored);
    let others = Vec::from_iter((0..older.len()).filter(|at| Some(*at) != kept));
    // The newest backup that remains must be intact.
    if others.len() == 1 && newest.series.is_damaged(newest.time) {
        return Some(older.len());
    }
    others.into_iter().min_by_key(|at| older[*at].is_held)
}

fn total_bytes(stored: &[Stored]) -> u64 {
    stored.iter().map(|it| it.bytes).sum()
}

/// Returns the size of the scheduled backups, less those that are never deleted.
fn deletable_bytes(stored: &[Stored]) -> u64 {
    let held = largest_held(stored).map_or(0, |at| stored[at].bytes);
    total_bytes(stored) - stored.last().map_or(0, |it| it.bytes) - held
}

fn flush_bytes(flushes: &[FlushBackup]) -> u64 {
    flushes.iter().map(|it| it.flush.bytes).sum()
}

/// The error of a backup that would take the reserve.
#[derive(Debug, thiserror::Error)]
#[error("the log and the snapshots need the free space of the data disk")]
pub(super) struct NoRoom;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_backups_count_as_free_until_the_file_system_reports_them() {
        let (mut unreported, now) = (Unreported::default(), Instant::now());
        assert_eq!(unreported.add_to(100, now), 100);
        unreported.deletions.extend([(now, 10), (now, 10), (now, 10)]);
        assert_eq!(unreported.add_to(100, now), 130);
        assert_eq!(unreported.add_to(90, now), 120);
        assert_eq!(unreported.add_to(109, now), 119);
        // A snapshot of the file system keeps the space of the third.
        assert_eq!(unreported.add_to(109, now + REPORT_DELAY_MAX), 109);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn segment_that_is_being_preallocated_lowers_the_reserve() {
        use rustix::fs::{FallocateFlags, fallocate};

        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let limits =
            LogLimits { segment_bytes: MIB, threshold_min_bytes: MIB, threshold_max_bytes: MIB };
        let disk = DataDisk { data_dir: dir.path().into(), limits, data_bytes: Arc::default() };
        fs::create_dir(dir.path().join("wal")).unwrap();
        let segment = fs::File::create(dir.path().join("wal/next")).unwrap();
        assert_eq!(disk.reserve_bytes(dir.path()), Some(4 * MIB));
        fallocate(segment, FallocateFlags::KEEP_SIZE, 0, MIB).unwrap();
        assert!(disk.reserve_bytes(dir.path()) <= Some(3 * MIB));
    }

    #[test]
    fn reserve_is_the_documented_minimum_less_the_present_files() {
        let limits =
            LogLimits { segment_bytes: 64, threshold_min_bytes: 32, threshold_max_bytes: 512 };
        assert_eq!(limits.reserve_bytes(0, &[], &[]), 64 + 128);
        assert_eq!(limits.reserve_bytes(1_000, &[], &[]), 3_000 + 1_024 + 128);
        assert_eq!(limits.reserve_bytes(1_000, &[900, 100], &[64, 64]), 2_000 + 1_024);
        // A long log takes nothing from the next snapshot, which may be as large as the last.
        assert_eq!(limits.reserve_bytes(10, &[1_000], &[64; 100]), 2_000 + 64);
    }
}
