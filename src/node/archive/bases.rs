//! Bases of the archive: takes one periodically, and applies the retention.
//!
//! A base is due after `--archive-base-interval`, or when the log since the last one has outgrown
//! it. That bounds the time of a restore, and bases then cost no more than the log does. It is also
//! due after a change of the key, so that the current key alone restores the end.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::anyhow;
use raftkv_ops::archive::{Base, Error};
use raftkv_storage::types::Index;
use tokio::time::{Instant, sleep};

use super::link::{Activity, Context, Source, offload};
use crate::node::clock;
use crate::replica::ArchiveDuty;

/// Less log than this never makes a base due.
const LOG_BYTES_MIN: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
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

pub(super) async fn run(cx: &Context<impl Source>) -> ! {
    let (mut listed, mut damage) = (None, None);
    loop {
        // Until the archive has an end, `log` takes the base.
        let is_active = cx.input().task.duty == ArchiveDuty::Upload && cx.status().end.is_some();
        let result = if is_active {
            maintain(cx, &mut listed, &mut damage).await
        } else {
            (listed, damage) = (None, None);
            Ok(())
        };
        let wait = if result.is_ok() { POLL_INTERVAL } else { RETRY_INTERVAL };
        cx.report(Activity::Bases, result);
        sleep(wait).await;
    }
}

/// `damage` is the time and the error of the last retention, if it found a damaged base.
async fn maintain(
    cx: &Context<impl Source>,
    listed: &mut Option<Listed>,
    damage: &mut Option<(Instant, Error)>,
) -> anyhow::Result<()> {
    let interval = cx.config.base_interval.min(cx.config.retain);
    damage.take_if(|(at, _)| at.elapsed() >= interval.min(DAMAGE_INTERVAL));
    let is_fresh = |it: &Listed| it.at.elapsed() < interval.min(LISTING_INTERVAL);
    if !listed.is_some_and(|it| is_fresh(&it) && !is_due(cx, it)) {
        let mut found = list(cx, *listed).await?;
        if is_due(cx, found) {
            (found.newest, found.is_outdated) = (Some(take(cx, |_| {}).await?), false);
        }
        if damage.is_none() {
            *damage = prune(cx).await?.map(|error| (Instant::now(), error));
        }
        *listed = Some(Listed { at: Instant::now(), ..found });
    }
    damage.as_ref().map_or(Ok(()), |(_, error)| Err(error.clone().into()))
}

async fn list(cx: &Context<impl Source>, last: Option<Listed>) -> anyhow::Result<Listed> {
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

/// Applies the retention. Returns the error of a damaged base that has limited it.
async fn prune(cx: &Context<impl Source>) -> anyhow::Result<Option<Error>> {
    let retain_ms = u64::try_from(cx.config.retain.as_millis()).unwrap_or(u64::MAX);
    // One wrong clock must not empty the archive.
    let cutoff_ms = clock::wall_ms().min(cx.input().task.now_ms).saturating_sub(retain_ms);
    let folder = cx.folder.clone();
    match offload(move || folder.prune(cutoff_ms)).await? {
        Ok(pruned) if pruned.bases > 0 => {
            tracing::info!(bases = pruned.bases, chunks = pruned.chunks, "pruned the archive");
            Ok(None)
        }
        Ok(_) => Ok(None),
        Err(error) if error.is_about_content() => Ok(Some(error)),
        Err(error) => Err(error.into()),
    }
}

fn is_due(cx: &Context<impl Source>, listed: Listed) -> bool {
    let Some(base) = listed.newest else { return true };
    let task = cx.input().task;
    let is_old =
        Duration::from_millis(task.now_ms.saturating_sub(base.time_ms)) >= cx.config.base_interval;
    let is_outgrown = cx.log_bytes.load(Relaxed) > base.bytes.max(LOG_BYTES_MIN);
    task.through.index > base.index && (is_old || is_outgrown || listed.is_outdated)
}

/// Uploads the applied state as a base. `on_start` gets its index.
pub(super) async fn take(
    cx: &Context<impl Source>,
    on_start: impl FnOnce(Index),
) -> anyhow::Result<Base> {
    let _lock = cx.base_lock.lock().await;
    let frozen = cx.node.freeze().await?;
    let (origin, view) = *frozen.map_err(|reason| anyhow!("cannot take a base: {reason}"))?;
    on_start(origin.meta.last.index);
    let (folder, covered_bytes) = (cx.folder.clone(), cx.log_bytes.load(Relaxed));
    let (started, time_ms) = (Instant::now(), cx.input().task.now_ms);
    let base = offload(move || folder.put_base(&origin, view, time_ms)).await??;
    cx.log_bytes.store(cx.log_bytes.load(Relaxed).saturating_sub(covered_bytes), Relaxed);
    let (index, bytes, elapsed) = (base.index, base.bytes, started.elapsed());
    tracing::info!(index, bytes, ?elapsed, "archived a base");
    Ok(base)
}
