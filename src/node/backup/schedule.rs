//! Scheduled backups (`--backup-dir`): timing, retries and the `backup_failed` alarm.
//!
//! The interval counts from the newest file, so restarts neither delay nor repeat a backup. A
//! backup is also due when a resharding has moved data here that the newest file lacks.

use std::io::Write;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use raftkv_archive::{Archive, Series, create_object};
use raftkv_config::{BackupSchedule, checks};
use raftkv_frontends::backend::Backend;
use raftkv_frontends::{Alarm, task};
use raftkv_replica::persist::backup::Backup;
use raftkv_storage::log::{error, info};
use raftkv_storage::reshard::Record;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::offload::offload;

const ALARM: &str = "backup_failed";
/// The longest wait after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a backup waits for an election or a join before it counts as failed.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    /// Raised while the last backup has failed.
    alarm: watch::Sender<Option<Alarm>>,
    /// The attempt of the last resharding that has moved data into this cluster.
    moved_in: watch::Sender<Option<u64>>,
}

impl Schedule {
    /// Checks the directory, and takes backups until the result is dropped.
    pub(crate) fn start(
        &self,
        config: Option<&BackupSchedule>,
        backend: Backend,
    ) -> anyhow::Result<JoinSet<()>> {
        let mut task = JoinSet::new();
        if let Some(config @ BackupSchedule { location, access, .. }) = config {
            let probe =
                location.as_path().map(|dir| create_object(&dir.join("probe").into(), access));
            let place = probe.transpose().and_then(|_| Archive::open(location, access));
            if let (Err(_), Some(dir)) = (&place, location.as_path()) {
                // An unwritable directory is a configuration error, with its own exit status.
                checks::check_writable("--backup-dir", dir)?;
            }
            let place =
                place.with_context(|| format!("--backup-dir: cannot write to {location}"))?;
            task::spawn_in(&mut task, self.clone().run(config.clone(), place, backend));
        }
        Ok(task)
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        self.alarm.borrow().clone()
    }

    /// Takes a newly applied resharding record.
    pub(crate) fn note_resharding(&self, record: &Record) {
        self.moved_in.send_replace(record.ancestry.attempt);
    }

    /// Waits until a resharding after `attempt` has moved data into this cluster.
    async fn wait_for_move(&self, attempt: Option<u64>) {
        let _ = self.moved_in.subscribe().wait_for(|it| *it > attempt).await;
    }

    async fn run(self, config: BackupSchedule, place: Archive, backend: Backend) {
        let Some(series) = wait_for_cluster(place, &backend).await else { return };
        // A restored node may never serve. Its backup would hide a newer one from the next restore.
        let mut availability = backend.services.availability.subscribe();
        drop(availability.wait_for(|it| it.hold.is_none()).await);
        let metrics = &backend.services.metrics;
        if let Some(time) = newest_time(series.clone()).await {
            metrics.last_backup_s.set_time(time);
            let outdated = async {
                // Only a cluster that a resharding has filled needs to read the file.
                self.wait_for_move(None).await;
                self.wait_for_move(attempt_in(series.clone(), time).await).await;
            };
            let age = time.elapsed().unwrap_or_default();
            let _ = timeout(config.interval.saturating_sub(age), outdated).await;
        }
        loop {
            let (started, attempt) = (Instant::now(), *self.moved_in.borrow());
            let wait = match take(&backend, series.clone(), config.retain).await {
                Ok(name) => {
                    let (path, elapsed) = (config.dir.join(name), started.elapsed());
                    info!(path = %path.display(), ?elapsed, "wrote scheduled backup");
                    metrics.last_backup_s.set_time(SystemTime::now());
                    if self.alarm.send_replace(None).is_some() {
                        info!(alarm = ALARM, "alarm cleared");
                    }
                    config.interval.saturating_sub(elapsed)
                }
                Err(error) => {
                    metrics.backup_failures.add(1);
                    let wait = config.interval.min(RETRY_INTERVAL);
                    let message = format!(
                        "the scheduled backup to {} failed: {error:#}; retrying in {wait:?}; check \
                         that location and the quorum",
                        config.dir.display()
                    );
                    error!(alarm = ALARM, "{message}");
                    self.alarm.send_replace(Some(Alarm::new(ALARM, None, message)));
                    wait
                }
            };
            let _ = timeout(wait, self.wait_for_move(attempt)).await;
        }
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

async fn take(backend: &Backend, series: Series, retain: usize) -> anyhow::Result<String> {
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
    let mut chunks = loop {
        match admin.backup(false).await.unwrap_or_else(|error| Err(error.to_string())) {
            Err(_) if Instant::now() < deadline => sleep(START_POLL_INTERVAL).await,
            started => break started.map_err(anyhow::Error::msg)?,
        }
    };
    let data_bytes = admin.health().await?.unwrap_or_default().used_memory_dataset;
    let store = move || {
        let time = SystemTime::now();
        let mut upload = series.create(time, data_bytes)?;
        // A complete stream ends with an empty chunk.
        while let chunk @ [_, ..] = &*chunks.blocking_recv().context("writing it has stalled")? {
            upload.write_all(chunk)?;
        }
        upload.finish()?;
        series.retain(retain, time).context("it is stored, but older ones remain")?;
        Ok(series.name(time))
    };
    offload(store).await?
}
