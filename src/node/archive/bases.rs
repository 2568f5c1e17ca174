//! Bases of the archive: takes one periodically, and applies the retention.
//!
//! A base is due after `--archive-base-interval`, or when the log since the last one has outgrown
//! it. That bounds the time of a restore, and bases then cost no more than the log does.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::anyhow;
use raftkv_storage::types::Index;
use tokio::time::{Instant, sleep};

use super::link::{Activity, Context, Source, offload};
use crate::archive::Base;
use crate::node::clock;
use crate::replica::ArchiveDuty;

/// Less log than this never makes a base due.
const LOG_BYTES_MIN: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time between two listings of the bases.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);

/// The newest base, as last listed.
#[derive(Clone, Copy)]
struct Listed {
    newest: Option<Base>,
    at: Instant,
}

pub(super) async fn run(cx: &Context<impl Source>) -> ! {
    let mut listed = None;
    loop {
        // Until the archive has an end, `log` takes the base.
        let is_active = cx.input().task.duty == ArchiveDuty::Upload && cx.status().end.is_some();
        let result = if is_active {
            maintain(cx, &mut listed).await
        } else {
            listed = None;
            Ok(())
        };
        let wait = if result.is_ok() { POLL_INTERVAL } else { RETRY_INTERVAL };
        cx.report(Activity::Bases, result);
        sleep(wait).await;
    }
}

async fn maintain(cx: &Context<impl Source>, listed: &mut Option<Listed>) -> anyhow::Result<()> {
    let interval = cx.config.base_interval.min(cx.config.retain).min(LISTING_INTERVAL);
    if listed.is_some_and(|it| it.at.elapsed() < interval && !is_due(cx, it.newest)) {
        return Ok(());
    }
    // A base that `log` is taking must be in the listing.
    drop(cx.base_lock.lock().await);
    let folder = cx.folder.clone();
    let mut newest = offload(move || folder.bases()).await??.pop();
    if let Some(base) = newest.filter(|_| listed.is_none()) {
        let folder = cx.folder.clone();
        cx.log_bytes.store(offload(move || folder.log_bytes_after(base.index)).await??, Relaxed);
    }
    if is_due(cx, newest) {
        newest = Some(take(cx, |_| {}).await?);
    }
    let retain_ms = u64::try_from(cx.config.retain.as_millis()).unwrap_or(u64::MAX);
    // One wrong clock must not empty the archive.
    let cutoff_ms = clock::wall_ms().min(cx.input().task.now_ms).saturating_sub(retain_ms);
    let folder = cx.folder.clone();
    let pruned = offload(move || folder.prune(cutoff_ms)).await??;
    if pruned.bases > 0 {
        tracing::info!(bases = pruned.bases, chunks = pruned.chunks, "pruned the archive");
    }
    *listed = Some(Listed { newest, at: Instant::now() });
    Ok(())
}

fn is_due(cx: &Context<impl Source>, newest: Option<Base>) -> bool {
    let Some(base) = newest else { return true };
    let task = cx.input().task;
    let age = Duration::from_millis(task.now_ms.saturating_sub(base.time_ms));
    let is_outgrown = cx.log_bytes.load(Relaxed) > base.bytes.max(LOG_BYTES_MIN);
    task.through.index > base.index && (age >= cx.config.base_interval || is_outgrown)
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
