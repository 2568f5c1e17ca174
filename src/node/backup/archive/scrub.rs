//! Scrubs the newest base and the log after it, and asks for a new base if a restore would fail.
//!
//! The pauses grow with the cost of a pass. So damage in a small archive is found within seconds,
//! and a large one is read once a day.

use std::time::Duration;

use raftkv_archive::{ScrubCost, ScrubProgress};
use raftkv_storage::types::Index;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::link::{Activity, ArchiveContext, Backoff, POLL_INTERVAL, Source, offload};

const PAUSE_PER_LISTING: Duration = Duration::from_secs(5);
const CHUNKS_PER_SECOND: u64 = 2;
const BYTES_PER_SECOND: u64 = 16 << 10;
const READ_PAUSE_MAX: Duration = Duration::from_hours(24);
/// Divides the pause before a new leader's first scrub. Without any pause, each election in a
/// series would read the archive again.
const FIRST_PAUSE_DIVISOR: u32 = 100;

#[derive(Default)]
struct Scrubber {
    /// When the objects are next listed, and next downloaded; `None` until first scheduled.
    listing_due: Option<Instant>,
    reading_due: Option<Instant>,
    progress: ScrubProgress,
    failures: Backoff,
    repairs: Backoff,
}

pub(super) async fn run(cx: &ArchiveContext<impl Source>) -> ! {
    let mut scrubber = Scrubber::default();
    loop {
        if let Some(end) = cx.maintained_end() {
            scrubber.poll(cx, end).await;
        } else {
            scrubber = Scrubber::default();
            cx.report(Activity::Scrub, Ok(()));
            let mut status = cx.status();
            (status.damage, status.repair_due) = (None, None);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Scrubber {
    async fn poll(&mut self, cx: &ArchiveContext<impl Source>, end: Index) {
        if cx.status().repair_due.is_some() || !self.failures.is_over() {
            return;
        }
        let now = Instant::now();
        if std::mem::take(&mut cx.status().suspects_loss) {
            self.reading_due = Some(now);
        }
        let reads = self.reading_due.is_some_and(|due| due <= now);
        if reads || self.listing_due.is_none_or(|due| due <= now) {
            let result = self.run_pass(cx, end, reads).await;
            self.failures.record(result.is_ok());
            cx.report(Activity::Scrub, result);
        }
    }

    async fn run_pass(
        &mut self,
        cx: &ArchiveContext<impl Source>,
        end: Index,
        reads: bool,
    ) -> anyhow::Result<()> {
        let (folder, mut progress) = (cx.folder.clone(), std::mem::take(&mut self.progress));
        let scrub = move || (folder.scrub(end, reads.then_some(&mut progress)), progress);
        let (result, progress) = offload(scrub).await?;
        let mut status = cx.status();
        match result {
            Ok(cost) => {
                self.schedule(cost, reads);
                status.damage = None;
            }
            // The pass stays due, so it is repeated after the repair.
            Err(error) if error.is_about_content() => {
                warn!("the archive needs a new base: {error}");
                status.damage = Some(error.to_string());
                status.repair_due = Some(self.repairs.end());
            }
            Err(error) => {
                self.progress = progress;
                return Err(error.into());
            }
        }
        self.repairs.record(status.damage.is_none());
        Ok(())
    }

    fn schedule(&mut self, cost: ScrubCost, has_read: bool) {
        let listing = PAUSE_PER_LISTING * u32::try_from(cost.listings).unwrap_or(u32::MAX);
        let seconds = cost.chunks / CHUNKS_PER_SECOND + cost.bytes / BYTES_PER_SECOND;
        let reading = Duration::from_secs(seconds).max(listing).min(READ_PAUSE_MAX);
        let now = Instant::now();
        self.listing_due = Some(now + listing);
        if has_read {
            self.reading_due = Some(now + reading);
        }
        self.reading_due.get_or_insert(now + reading / FIRST_PAUSE_DIVISOR);
    }
}
