//! Bases (full snapshots in the archive): takes one periodically, and applies the retention.
//!
//! A base is due after `--archive-base-interval`, or when the log since the last one has outgrown
//! it. That bounds the time of a restore, and bases then cost no more than the log does. A base is
//! also due on request, when a scrub has found damage, and after a change of the encryption key, so
//! that the current key alone can restore the latest state.
//!
//! Bases and retention fail independently: a full store needs retention before it takes a base, and
//! a store that refuses deletes still needs bases.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use raftkv_archive::{Base, Error};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::link::{Activity, ArchiveContext, Backoff, POLL_INTERVAL, Source, offload};
use crate::process::clock;

/// Less log than this never makes a base due.
const LOG_BYTES_MIN: u64 = 64 << 20;
/// How long a base waits for the log up to its index to be archived, so that no gap appears.
const LOG_WAIT: Duration = Duration::from_secs(2);
/// The longest time between two listings of the bases.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);
/// The longest time before retention downloads a damaged base again.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The newest base, as last listed.
#[derive(Clone, Copy)]
struct Listed {
    newest: Option<Base>,
    /// Whether it has another key, or is unreadable.
    is_outdated: bool,
    at: Instant,
}

#[derive(Default)]
struct Maintenance {
    listed: Option<Listed>,
    base_failures: Backoff,
    /// Set by each listing, until retention has succeeded.
    is_retention_due: bool,
    retention_failures: Backoff,
    /// The last base that retention has verified.
    intact: Option<Base>,
    /// When retention last found a damaged base.
    damaged_at: Option<Instant>,
}

pub(super) async fn run(cx: &ArchiveContext<impl Source>) -> ! {
    let mut maintenance = Maintenance::default();
    loop {
        if cx.maintained_end().is_some() {
            maintenance.poll(cx).await;
        } else {
            maintenance = Maintenance::default();
            cx.report(Activity::Bases, Ok(()));
            cx.report(Activity::Retention, Ok(()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Maintenance {
    async fn poll(&mut self, cx: &ArchiveContext<impl Source>) {
        let interval = cx.config.base_interval.min(cx.config.retain);
        if self.base_failures.is_over() {
            let result = self.renew(cx, interval.min(LISTING_INTERVAL)).await;
            self.base_failures.record(result.is_ok());
            cx.report(Activity::Bases, result);
        }
        self.damaged_at.take_if(|at| at.elapsed() >= interval.min(DAMAGE_INTERVAL));
        let may_prune = self.retention_failures.is_over() && self.damaged_at.is_none();
        if self.is_retention_due && may_prune && cx.maintained_end().is_some() {
            let result = self.prune(cx).await;
            self.is_retention_due = result.is_err();
            self.retention_failures.record(result.is_ok());
            cx.report(Activity::Retention, result);
        }
    }

    /// Takes a base if one is due. Lists the bases before that, and at least once per `interval`.
    async fn renew(
        &mut self,
        cx: &ArchiveContext<impl Source>,
        interval: Duration,
    ) -> anyhow::Result<()> {
        if self.listed.is_some_and(|it| it.at.elapsed() < interval && !is_due(cx, it)) {
            return Ok(());
        }
        let found = *self.listed.insert(list(cx, self.listed).await?);
        self.is_retention_due = true;
        if is_due(cx, found) {
            let newest = Some(take(cx, Activity::Bases).await?);
            self.listed = Some(Listed { newest, is_outdated: false, at: Instant::now() });
        }
        Ok(())
    }

    async fn prune(&mut self, cx: &ArchiveContext<impl Source>) -> anyhow::Result<()> {
        let retain_ms = u64::try_from(cx.config.retain.as_millis()).unwrap_or(u64::MAX);
        // Use the earlier of two clocks, so that one fast clock cannot prune the whole archive.
        let cutoff_ms = clock::wall_ms().min(cx.input().task.now_ms).saturating_sub(retain_ms);
        let (folder, mut intact) = (cx.folder.clone(), self.intact);
        let prune = move || (folder.prune(cutoff_ms, &mut intact), intact);
        let (result, intact) = offload(prune).await?;
        self.intact = intact;
        self.damaged_at = result.as_ref().is_err_and(Error::is_about_content).then(Instant::now);
        let pruned = result.context("retention fails")?;
        if pruned.bases > 0 {
            info!(bases = pruned.bases, chunks = pruned.chunks, "pruned the archive");
            // Pruning has freed space, so retry a failed base at once.
            self.base_failures = Backoff::default();
        }
        Ok(())
    }
}

async fn list(cx: &ArchiveContext<impl Source>, last: Option<Listed>) -> anyhow::Result<Listed> {
    // A base that `log` is taking must be in the listing.
    drop(cx.base_lock.lock().await);
    let folder = cx.folder.clone();
    let newest = offload(move || folder.bases()).await??.pop();
    let mut is_outdated = last.is_some_and(|last| last.is_outdated);
    if let Some(base) = newest.filter(|_| last.is_none()) {
        let folder = cx.folder.clone();
        let examine = move || {
            anyhow::Ok((folder.log_bytes_after(base.index)?, folder.has_current_key(base)?))
        };
        let (log_bytes, has_current_key) = offload(examine).await??;
        cx.log_bytes.store(log_bytes, Relaxed);
        is_outdated = !has_current_key;
    }
    Ok(Listed { newest, is_outdated, at: Instant::now() })
}

fn is_due(cx: &ArchiveContext<impl Source>, listed: Listed) -> bool {
    let Some(base) = listed.newest else { return true };
    let task = cx.input().task;
    let is_old =
        Duration::from_millis(task.now_ms.saturating_sub(base.time_ms)) >= cx.config.base_interval;
    let is_outgrown = cx.log_bytes.load(Relaxed) > base.bytes.max(LOG_BYTES_MIN);
    let (has_writes, status) = (task.through.index > base.index, cx.status());
    let is_wanted =
        status.to_renew >= Some(base) || status.repair_due.is_some_and(|due| due <= Instant::now());
    // Without new writes, a new base sorts after the old one only if its time is later.
    let is_later =
        task.through.index == base.index && task.now_ms.max(clock::wall_ms()) > base.time_ms;
    has_writes && (is_old || is_outgrown || listed.is_outdated)
        || is_wanted && (has_writes || is_later)
}

/// Uploads the applied state as a base. `activity` identifies the caller.
pub(super) async fn take(
    cx: &ArchiveContext<impl Source>,
    activity: Activity,
) -> anyhow::Result<Base> {
    let _lock = cx.base_lock.lock().await;
    let frozen = cx.node.freeze().await?;
    let (origin, view) = *frozen.map_err(|reason| anyhow!("cannot take a base: {reason}"))?;
    let (index, started, time_ms) =
        (origin.meta.last.index, Instant::now(), cx.input().task.now_ms);
    if matches!(activity, Activity::Log) {
        cx.status().pending_base = index;
    } else {
        while cx.status().end < Some(index) && started.elapsed() < LOG_WAIT {
            cx.next_input().await;
        }
        ensure!(cx.status().obstacle.is_none(), "the archive has another history");
    }
    cx.status().storing_base = Some(index);
    let (folder, covered_bytes) = (cx.folder.clone(), cx.log_bytes.load(Relaxed));
    let base = offload(move || folder.put_base(&origin, view, time_ms)).await??;
    cx.log_bytes.store(cx.log_bytes.load(Relaxed).saturating_sub(covered_bytes), Relaxed);
    info!(index, bytes = base.bytes, elapsed = ?started.elapsed(), "archived a base");
    let mut status = cx.status();
    status.new_bases.push(base);
    status.repair_due = None;
    Ok(base)
}
