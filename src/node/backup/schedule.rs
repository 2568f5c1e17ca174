//! Scheduled backups (`--backup-dir`): timing, retries and the `backup_failed` alarm.
//!
//! The interval counts from the newest file, so restarts neither delay nor repeat a backup. A
//! backup is also due when a resharding has moved data here that the newest file lacks.
//!
//! An import is followed by an additional backup. Within one interval, each of those replaces the
//! previous one, so that a series of imports does not use up `--backup-retain`.
//!
//! The node never waits for the backups' location, which may be unusable or hang at any time.

use std::io::Write;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use backon::{ConstantBuilder, Retryable};
use raftkv_archive::{Archive, FlushSeries, Series, create_object};
use raftkv_config::{BackupSchedule, Config};
use raftkv_frontends::Alarm;
use raftkv_frontends::backend::Backend;
use raftkv_replica::persist::backup::Backup;
use raftkv_replica::{Effects, Replica};
use raftkv_storage::reshard::Record;
use raftkv_support::task;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info};

use super::flushes::{Flushes, pause_after};
use super::offload::offload;
use super::space::{self, DataDisk, NoRoom, SPACE_CHECK_BYTES, Space};
use crate::peers::contacts::Contacts;

pub(super) const ALARM: &str = "backup_failed";
/// The longest wait after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a backup waits for an election or a join before it counts as failed.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the location may take to list its backups, or to create a file.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A backup is overdue after a minute, plus the time that its data takes at this rate.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The time between two checks of the free space. The shorter one applies while the writes of
/// clients could use up the space within the longer one.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
const LOW_SPACE_INTERVAL: Duration = Duration::from_millis(100);
const LOW_SPACE_BYTES: i128 = 1 << 30;

#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    /// Raised while the last backup has failed.
    alarm: watch::Sender<Option<Alarm>>,
    /// Raised while the data disk holds too few backups for lack of space.
    space_alarm: watch::Sender<Option<Alarm>>,
    /// The attempt of the last resharding that has moved data into this cluster.
    moved_in: watch::Sender<Option<u64>>,
    /// Whether an importer has stopped since the last backup began.
    has_import: watch::Sender<bool>,
    data_bytes: Arc<AtomicU64>,
    pub(crate) flushes: Arc<Flushes>,
}

/// The settings, the destination and the node of a scheduled backup.
struct Target<'a> {
    config: &'a BackupSchedule,
    series: &'a Series,
    space: &'a Arc<Space>,
    backend: &'a Backend,
}

impl Schedule {
    /// Takes backups until the result is dropped.
    pub(crate) fn start(
        &self,
        config: &Config,
        backend: Backend,
        contacts: watch::Receiver<Contacts>,
    ) -> anyhow::Result<JoinSet<()>> {
        let mut task = JoinSet::new();
        if let Some(backups @ BackupSchedule { location, access, .. }) = config.backups.as_ref() {
            let place = Archive::open(location, access)
                .with_context(|| format!("--backup-dir: cannot write to {location}"))?;
            let disk = DataDisk::new(config, Arc::clone(&self.data_bytes));
            let run = self.clone().run(backups.clone(), place, disk, backend, contacts);
            task::spawn_in(&mut task, run);
            self.flushes.enable();
            let (this, limit_bytes) = (self.clone(), config.limits.node_memory_bytes());
            let guard =
                async move { this.flushes.guard_memory(&this.data_bytes, limit_bytes).await };
            task::spawn_in(&mut task, guard);
        }
        Ok(task)
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        self.alarm.borrow().clone().or_else(|| self.space_alarm.borrow().clone())
    }

    /// Takes the size of the data in memory.
    pub(crate) fn note_data_bytes(&self, bytes: u64) {
        self.data_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Takes the flushes and the imports of an iteration of the event loop.
    #[inline]
    pub(crate) fn note_effects(&self, effects: &mut Effects, replica: &Replica) {
        if !effects.flushes.is_empty() {
            self.note_data_bytes(replica.keyspace().used_memory());
            self.flushes.submit(effects, replica);
        }
        if effects.has_stopped_import {
            self.has_import.send_replace(true);
        }
    }

    /// Takes a newly applied resharding record.
    pub(crate) fn note_resharding(&self, record: &Record) {
        self.moved_in.send_replace(record.ancestry.attempt);
    }

    /// Waits until a resharding after `attempt` has moved data into this cluster.
    async fn wait_for_move(&self, attempt: Option<u64>) {
        let _ = self.moved_in.subscribe().wait_for(|it| *it > attempt).await;
    }

    async fn run(
        self,
        config: BackupSchedule,
        place: Archive,
        disk: DataDisk,
        backend: Backend,
        contacts: watch::Receiver<Contacts>,
    ) {
        // The operator learns of an unusable directory now, and not when the next backup is due.
        if let Err(error) = self.probe(&config).await {
            self.raise_alarm(&config.dir, &format!("{error:#}; check that location"));
        }
        let Some(series) = wait_for_cluster(place, &backend).await else { return };
        let flushed = self.flushes.enable().get_or_init(|| FlushSeries::beside(&series));
        // A restored node may never serve. Its backup would hide a newer one from the next restore.
        let mut availability = backend.services.availability.subscribe();
        drop(availability.wait_for(|it| it.hold.is_none()).await);
        let alarm = self.space_alarm.clone();
        let space = Arc::new(Space::new(disk, config.clone(), series.clone(), contacts, alarm));
        let backing_up = async {
            let target =
                Target { config: &config, series: &series, space: &space, backend: &backend };
            self.wait_until_due(&target).await;
            loop {
                let (started, attempt) = (Instant::now(), *self.moved_in.borrow());
                let wait = match self.back_up(&target, None).await {
                    Ok(_) => config.interval.saturating_sub(started.elapsed()),
                    Err(wait) => wait,
                };
                self.follow_imports(&target, timeout(wait, self.wait_for_move(attempt))).await;
            }
        };
        let maintaining = async {
            if config.location.as_path().is_some() {
                maintain(&space).await;
            }
        };
        tokio::join!(backing_up, maintaining, self.flushes.run(flushed, &space));
    }

    /// Waits for the first backup after a start. After a failure, it is due at once.
    async fn wait_until_due(&self, target: &Target<'_>) {
        let Target { config, series, backend, .. } = *target;
        let newest =
            self.alarm_after(ANSWER_TIMEOUT, &config.dir, newest_time(series.clone())).await;
        let Some(time) = newest else { return };
        backend.services.metrics.last_backup_s.set_time(time);
        let outdated = async {
            // Only a cluster that a resharding has filled needs to read the file.
            self.wait_for_move(None).await;
            self.wait_for_move(attempt_in(series.clone(), time).await).await;
        };
        if self.alarm.borrow().is_none() {
            let age = time.elapsed().unwrap_or_default();
            let due = timeout(config.interval.saturating_sub(age), outdated);
            self.follow_imports(target, due).await;
        }
    }

    /// Takes a backup after each import, until the next regular backup is `due`.
    async fn follow_imports(&self, target: &Target<'_>, due: impl Future) {
        let (mut due, mut imports) = (pin!(async { drop(due.await) }), self.has_import.subscribe());
        let (mut previous, mut pause) = (None, Duration::ZERO);
        loop {
            let imported = async {
                sleep(pause).await;
                drop(imports.wait_for(|it| *it).await);
            };
            tokio::select! {
                biased;
                () = &mut due => return,
                () = imported => {}
            }
            let started = Instant::now();
            match self.back_up(target, previous).await {
                Ok(time) => (previous, pause) = (Some(time), pause_after(started.elapsed())),
                Err(wait) => return timeout(wait, due).await.unwrap_or_default(),
            }
        }
    }

    /// Takes one backup, which may replace an earlier one. Returns its time, or else the wait
    /// before the next attempt.
    async fn back_up(
        &self,
        target: &Target<'_>,
        replaced: Option<SystemTime>,
    ) -> Result<SystemTime, Duration> {
        let Target { config, series, backend, .. } = *target;
        let (started, metrics) = (Instant::now(), &backend.services.metrics);
        self.has_import.send_replace(false);
        let taken = async {
            self.probe(config).await?;
            let seconds = self.data_bytes.load(Ordering::Relaxed) / BYTES_PER_SECOND_MIN;
            let taking = take(target, replaced);
            self.alarm_after(Duration::from_secs(60 + seconds), &config.dir, taking).await
        };
        match taken.await {
            Ok(time) => {
                let (path, elapsed) = (config.dir.join(series.name(time)), started.elapsed());
                info!(path = %path.display(), ?elapsed, "wrote scheduled backup");
                metrics.last_backup_s.set_time(SystemTime::now());
                if self.alarm.send_replace(None).is_some() && self.alarm().is_none() {
                    info!(alarm = ALARM, "alarm cleared");
                }
                Ok(time)
            }
            Err(error) => {
                metrics.backup_failures.add(1);
                let wait = config.interval.min(RETRY_INTERVAL);
                let advice = match error.is::<NoRoom>() {
                    true => space::ADVICE,
                    false => "check that location and the quorum",
                };
                self.raise_alarm(
                    &config.dir,
                    &format!("{error:#}; retrying in {wait:?}; {advice}"),
                );
                Err(wait)
            }
        }
    }

    /// Creates a missing directory, and checks that a file can be created in it.
    async fn probe(&self, config: &BackupSchedule) -> anyhow::Result<()> {
        let Some(dir) = config.location.as_path() else { return Ok(()) };
        let (file, access) = (dir.join("probe").into(), config.access.clone());
        let probing = offload(move || create_object(&file, &access, 0).map(drop));
        Ok(self.alarm_after(ANSWER_TIMEOUT, &config.dir, probing).await??)
    }

    /// Raises the alarm if `work` takes longer than `limit`, and keeps waiting. A call to a hung
    /// volume cannot be cancelled, so each retry would leave another thread behind.
    async fn alarm_after<T>(
        &self,
        limit: Duration,
        dir: &Path,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        if let Ok(result) = timeout(limit, &mut work).await {
            return result;
        }
        let cause = format!("it has not finished in {limit:?}; check whether that location hangs");
        self.raise_alarm(dir, &cause);
        work.await
    }

    fn raise_alarm(&self, dir: &Path, cause: &str) {
        let message = format!("the scheduled backup to {} failed: {cause}", dir.display());
        error!(alarm = ALARM, "{message}");
        self.alarm.send_replace(Some(Alarm::new(ALARM, None, message)));
    }
}

/// Keeps the reserve of the data disk free between backups, as the data or other files grow.
async fn maintain(space: &Arc<Space>) {
    loop {
        let space = Arc::clone(space);
        // The next backup reports a directory that cannot be listed or changed.
        let surplus = offload(move || space.maintain()).await;
        let is_low = matches!(surplus, Ok(Ok(Some(0..LOW_SPACE_BYTES))));
        sleep(if is_low { LOW_SPACE_INTERVAL } else { SPACE_INTERVAL }).await;
    }
}

/// Waits until the node has loaded its data and knows its cluster id.
async fn wait_for_cluster(place: Archive, backend: &Backend) -> Option<Series> {
    let mut changes = backend.store.cluster();
    let known = changes.wait_for(|known| !known.loading && known.cluster.is_some()).await.ok()?;
    Some(Series::new(place, known.node, known.cluster?))
}

/// Returns the time of the newest backup that is not dated in the future.
async fn newest_time(series: Series) -> Option<SystemTime> {
    let times = offload(move || series.list()).await.ok()?.ok()?;
    times.into_iter().rfind(|time| time.elapsed().is_ok())
}

/// Returns the attempt of the last resharding whose data a backup has. A backup that cannot be read
/// counts as one from before any resharding.
async fn attempt_in(series: Series, time: SystemTime) -> Option<u64> {
    let read = move || {
        let backup = Backup::open(series.name(time).as_ref(), series.open(time).ok()?).ok()?;
        backup.summary().preamble.cluster.reshard.as_ref()?.ancestry.attempt
    };
    offload(read).await.ok()?
}

async fn take(target: &Target<'_>, replaced: Option<SystemTime>) -> anyhow::Result<SystemTime> {
    let (backend, retain) = (target.backend, target.config.retain);
    let (series, space) = (target.series.clone(), Arc::clone(target.space));
    let (admin, deadline) = (&backend.admin, Instant::now() + START_TIMEOUT);
    // A restore takes the newest backup of a shard, so only its owner may write one.
    if let Some(shards) = &backend.services.shards {
        let mut refusal = shards.watch_refusal();
        let is_serving = timeout_at(deadline, refusal.wait_for(Option::is_none)).await.is_ok();
        ensure!(is_serving, "this node does not serve its shard");
    }
    // A new cluster must first log the users from its flags, or a restore would need no password.
    while !backend.services.access.pending_seeds().is_empty() && Instant::now() < deadline {
        sleep(START_POLL_INTERVAL).await;
    }
    let start = || async { admin.backup(false).await.unwrap_or_else(|it| Err(it.to_string())) };
    let backoff = ConstantBuilder::new().with_delay(START_POLL_INTERVAL).without_max_times();
    let started = start.retry(backoff).when(|_| Instant::now() < deadline).await;
    let mut chunks = started.map_err(anyhow::Error::msg)?;
    let data_bytes = admin.health().await?.unwrap_or_default().used_memory_dataset;
    let store = move || {
        let time = SystemTime::now();
        let mut upload = series.create(time, data_bytes)?;
        space.check_start()?;
        let (mut written, mut checked) = (0, 0);
        // A complete stream ends with an empty chunk.
        while let chunk @ [_, ..] = &*chunks.blocking_recv().context("writing it has stalled")? {
            upload.write_all(chunk)?;
            written += chunk.len() as u64;
            if written - checked >= SPACE_CHECK_BYTES {
                checked = written;
                space.check_progress(written)?;
            }
        }
        upload.finish()?;
        let deleted = replaced.map_or(Ok(()), |old| series.delete_unless_held(old, retain));
        let rotated = deleted.and_then(|()| series.retain(retain, time));
        rotated.context("it is stored, but older ones remain")?;
        Ok(time)
    };
    offload(store).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_location_raises_the_alarm_and_is_awaited() {
        let schedule = Schedule::default();
        for (delay, is_raised) in [(ANSWER_TIMEOUT / 2, false), (ANSWER_TIMEOUT * 2, true)] {
            let work = async {
                sleep(delay).await;
                schedule.alarm().is_some()
            };
            assert_eq!(schedule.alarm_after(ANSWER_TIMEOUT, "dir".as_ref(), work).await, is_raised);
        }
    }
}
