//! Uploads the log: each second, the newly committed entries as one chunk, or a marker when idle.
//!
//! Chunks are stored one at a time, and none is stored after a gap before a base closes that gap.
//! So the end of the archive can always be restored, and a successor needs to know only that end.
//! Between chunks, a *survey* lists the archive, to detect lost objects and objects that a copy of
//! this cluster has written (another *history*).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{anyhow, bail};
use raftkv_archive::{LocalLog, LogWriter, Survey, Verdict};
use raftkv_frontends::barrier;
use raftkv_replica::persist::read_committed;
use raftkv_replica::{ArchiveDuty, ArchiveEnd};
use raftkv_storage::types::{EntryId, Index};
use raftkv_storage::wal::Reader;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::bases;
use super::link::{Activity, ArchiveContext, Backoff, Source, offload};
use super::ownership::{Observation, Ownership, SILENCE};
use crate::process::clock;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time between surveys. An idle cluster surveys only once per idle marker.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// A chunk ends with the read that passes this size.
const CHUNK_BYTES: usize = 16 << 20;
/// The time between markers, after the first that follows a chunk.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);
/// A call that has not ended by then counts as failing, and is still awaited.
const SLOW_CALL: Duration = Duration::from_secs(7);
/// After this many failed reads in a row, a base replaces the entries.
const READ_FAILURES_MAX: u32 = 10;

/// The end of the archive, as listed and then extended by this node.
struct UploadPosition {
    writer: LogWriter,
    base: Option<Index>,
    listed: Instant,
    /// When the last survey was accepted. It is wall time, so that a suspended VM notices the gap.
    surveyed_ms: u64,
    /// Whether no chunk has been uploaded since the last survey.
    is_idle: bool,
    /// The time spent storing a base since the last survey. `Observation::absence` excludes it.
    busy: Duration,
    marker_due: Instant,
}

impl UploadPosition {
    fn end(&self) -> ArchiveEnd {
        ArchiveEnd::new(self.writer.end(), self.base)
    }

    fn survey_age(&self) -> Duration {
        Duration::from_millis(clock::wall_ms().abs_diff(self.surveyed_ms))
    }
}

struct Uploader<'a, S> {
    cx: &'a ArchiveContext<S>,
    reader: Reader,
    position: Option<UploadPosition>,
    ownership: Ownership,
    read_failures: u32,
    /// The entries up to this index cannot be read.
    unreadable: Index,
    /// Set while attempts to store a base fail.
    lacks_base: bool,
}

/// Uploads until `stop` is set, and then once more.
pub(super) async fn run(
    cx: &ArchiveContext<impl Source>,
    reader: Reader,
    mut stop: watch::Receiver<bool>,
) {
    let mut uploader = Uploader {
        cx,
        reader,
        position: None,
        ownership: Ownership::NEW,
        read_failures: 0,
        unreadable: 0,
        lacks_base: false,
    };
    let (mut duties, mut base_failures) = (cx.duties(), Backoff::default());
    loop {
        let (started, is_stopping) = (Instant::now(), *stop.borrow_and_update());
        let task = duties.borrow_and_update().task;
        let duty = if is_stopping { ArchiveDuty::Flush } else { task.duty };
        let has_more = task.through.index > task.archived.max(cx.status().archived);
        let result = if duty == ArchiveDuty::Upload || duty == ArchiveDuty::Flush && has_more {
            uploader.upload(duty).await
        } else {
            if uploader.ownership != Ownership::Excluded {
                (uploader.position, uploader.ownership) = (None, Ownership::NEW);
            }
            uploader.publish();
            Ok(())
        };
        if is_stopping {
            if let Err(error) = result {
                warn!("cannot archive the last entries: {error:#}");
            }
            return;
        }
        uploader.lacks_base &= result.is_err();
        base_failures.record(!uploader.lacks_base);
        cx.report(Activity::Log, result);
        tokio::select! {
            () = sleep_until(base_failures.end().max(started + INTERVAL)) => {}
            _ = duties.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

impl<S: Source> Uploader<'_, S> {
    /// Uploads everything that is committed now.
    async fn upload(&mut self, duty: ArchiveDuty) -> anyhow::Result<()> {
        let Some(mut after) = self.find_end(duty).await? else { return Ok(()) };
        let task = self.cx.input().task;
        if after >= task.through.index && duty == ArchiveDuty::Upload {
            self.mark_idle(after, task.now_ms).await?;
        }
        while after < task.through.index {
            after = self.upload_chunk(after, task.through).await?;
            let is_deposed =
                duty == ArchiveDuty::Upload && self.cx.input().task.duty == ArchiveDuty::Standby;
            if is_deposed || !self.may_write(SILENCE).await? {
                return Ok(());
            }
        }
        // Survey after the uploads, so that no chunk waits for it.
        if duty == ArchiveDuty::Upload {
            let is_idle = self.position.as_ref().is_some_and(|position| position.is_idle);
            self.may_write(if is_idle { MARKER_INTERVAL } else { SURVEY_INTERVAL }).await?;
        }
        Ok(())
    }

    /// Returns the index after which the log continues the archive. Takes a base if there is none.
    async fn find_end(&mut self, duty: ArchiveDuty) -> anyhow::Result<Option<Index>> {
        let is_waiting = self.ownership == Ownership::Waiting;
        let is_owner = self.may_write(if is_waiting { SURVEY_INTERVAL } else { SILENCE }).await?;
        if self.position.is_none() || is_owner && self.continuation().is_none() {
            // Another node may have extended the archive since the last listing.
            self.list().await?;
        }
        // Even an owner's last survey may have been inconclusive, so require a recent accepted one.
        let is_decided = self.position.as_ref().is_some_and(|it| it.survey_age() < SILENCE);
        if is_decided && self.continuation().is_none() && duty == ArchiveDuty::Upload {
            match self.ownership {
                Ownership::Owner => _ = self.take_base().await?,
                Ownership::Waiting => self.take_over().await?,
                Ownership::Unknown { .. } | Ownership::Excluded => {}
            }
        }
        Ok(if self.may_write(SILENCE).await? { self.continuation() } else { None })
    }

    async fn list(&mut self) -> anyhow::Result<()> {
        self.position = None;
        match self.ownership {
            Ownership::Excluded => return Ok(()),
            Ownership::Owner | Ownership::Waiting => self.ownership = Ownership::NEW,
            Ownership::Unknown { .. } => {}
        }
        let (folder, now_ms) = (self.cx.folder.clone(), self.cx.input().task.now_ms);
        let writer = self.call(move || folder.log_writer()).await??.started_at(now_ms);
        let (listed, surveyed_ms) = (Instant::now(), clock::wall_ms());
        self.position = Some(UploadPosition {
            writer,
            base: None,
            listed,
            surveyed_ms,
            is_idle: false,
            busy: Duration::ZERO,
            marker_due: listed,
        });
        self.survey().await.inspect_err(|_| self.position = None)
    }

    /// Takes a survey if the last is older than `age_max`. Returns whether this node may write.
    async fn may_write(&mut self, age_max: Duration) -> anyhow::Result<bool> {
        if self.position.as_ref().is_some_and(|it| it.survey_age() >= age_max) {
            self.survey().await?;
        }
        let is_fresh = self.position.as_ref().is_some_and(|it| it.survey_age() < age_max);
        Ok(is_fresh && self.ownership == Ownership::Owner)
    }

    async fn survey(&mut self) -> anyhow::Result<()> {
        let own = std::mem::take(&mut self.cx.status().new_bases);
        self.cx.status().storing_base.take_if(|index| own.iter().any(|base| base.index == *index));
        let mut survey = self.write(move |writer| writer.survey(&own)).await??;
        self.cx.status().storing_base.inspect(|index| survey.ignore_base(*index));
        let (verdict, survey) = self.compare_with_log(survey).await?;
        let position = self.position.as_mut().expect("the archive was listed");
        if matches!(self.ownership, Ownership::Unknown { .. }) {
            position.base = survey.base.map(|base| base.index);
        }
        let (has_grown, has_loss) = (survey.reach().is_some(), survey.has_loss);
        let absence = position.survey_age().saturating_sub(position.busy);
        let seen = Observation { verdict: &verdict, has_grown, has_loss, absence };
        self.ownership = self.ownership.after(&seen);
        match (self.ownership, verdict) {
            (Ownership::NEW, Verdict::Undecided) => {
                // Without a leader, no peer reports the archived index, so set it here.
                let task = self.cx.input().task;
                if task.duty == ArchiveDuty::Flush && position.base.is_some() {
                    self.cx.status().archived = task.through.index;
                }
                self.position = None;
            }
            (Ownership::Unknown { .. } | Ownership::Excluded, _) => self.position = None,
            (_, Verdict::Undecided) => {}
            (_, Verdict::Intruded(paths)) => {
                warn!(
                    ?paths,
                    "a copy of this cluster has written to the archive; quarantining its objects"
                );
                let folder = self.cx.folder.clone();
                self.call(move || folder.quarantine(&paths)).await??;
            }
            (_, Verdict::Own | Verdict::Foreign) => {
                let mut status = self.cx.status();
                status.suspects_loss |= has_loss;
                let renews = survey.is_base_requested || survey.has_unproven_base();
                status.to_renew = status.to_renew.max(survey.base.filter(|_| renews));
                position.busy = Duration::ZERO;
                (position.surveyed_ms, position.is_idle) = (clock::wall_ms(), true);
                position.writer.accept(survey);
            }
        }
        self.publish();
        Ok(())
    }

    async fn compare_with_log(&self, survey: Survey) -> anyhow::Result<(Verdict, Survey)> {
        let is_ahead = survey.reach() > Some(self.cx.input().task.through.index);
        let is_current = is_ahead && self.synchronize().await;
        let (task, reader) = (self.cx.input().task, self.reader.clone());
        let judge = move || {
            let read = |index| reader.read(index, index).ok()?.pop();
            let (base, limit) = (reader.base(), is_current.then_some(task.last_index));
            let log = LocalLog { base, through: task.through.index, limit, read: &read };
            (survey.judge(&log), survey)
        };
        offload(judge).await
    }

    /// Takes over the archive by storing a base, once the other history has stopped growing.
    async fn take_over(&mut self) -> anyhow::Result<()> {
        // The base must be past the other history, or a restore would replay that log on top.
        let through = Some(self.cx.input().task.through.index);
        let is_passed = |it: &UploadPosition| it.writer.end().max(it.base) < through;
        if !self.position.as_ref().is_some_and(|it| it.listed.elapsed() >= SILENCE && is_passed(it))
        {
            return Ok(());
        }
        if !self.synchronize().await {
            bail!("cannot take a base without a quorum");
        }
        self.survey().await?;
        if self.ownership == Ownership::Waiting {
            self.unreadable = self.take_base().await?;
            self.ownership = Ownership::Owner;
            self.publish();
        }
        Ok(())
    }

    /// Takes the base from which the log continues, and returns its index.
    async fn take_base(&mut self) -> anyhow::Result<Index> {
        let is_retry = std::mem::replace(&mut self.lacks_base, true);
        let end = self.position.as_ref().and_then(|position| position.end().last());
        if let Some(end) = end.filter(|_| !is_retry) {
            warn!(after = end, "the archive has a gap; taking a new base");
        }
        let started = Instant::now();
        let base = bases::take(self.cx, Activity::Log).await;
        self.position.iter_mut().for_each(|position| position.busy += started.elapsed());
        let index = base?.index;
        self.position.iter_mut().for_each(|position| position.base = Some(index));
        self.lacks_base = false;
        self.publish();
        Ok(index)
    }

    /// Waits until the input covers every write that was acknowledged before the call.
    async fn synchronize(&self) -> bool {
        let is_confirmed = barrier::pass(&self.cx.node, INTERVAL, |_| false).await == Some(Ok(()));
        self.cx.next_input().await;
        is_confirmed
    }

    fn continuation(&self) -> Option<Index> {
        let position = self.position.as_ref().filter(|_| self.ownership == Ownership::Owner)?;
        position.end().continuation(self.reader.base().index.max(self.unreadable))
    }

    fn publish(&self) {
        let position = self.position.as_ref().filter(|_| self.ownership == Ownership::Owner);
        let mut status = self.cx.status();
        status.obstacle = self.ownership.obstacle();
        status.end = position.and_then(|position| position.end().last());
        status.archived = status.archived.max(status.end.unwrap_or_default());
    }

    /// Uploads the next entries, and returns the index of the last.
    async fn upload_chunk(&mut self, after: Index, through: EntryId) -> anyhow::Result<Index> {
        let (reader, offset_ms) = (self.reader.clone(), self.cx.input().clock_offset_ms);
        let stored = self.write(move |writer| {
            let entries = read_committed(&reader, after, through, CHUNK_BYTES)?;
            let last = after + entries.len() as Index;
            anyhow::Ok(writer.put_chunk(&entries, offset_ms).map(|bytes| (last, bytes)))
        });
        let stored = stored.await?;
        self.read_failures = if stored.is_err() { self.read_failures + 1 } else { 0 };
        if self.read_failures >= READ_FAILURES_MAX {
            (self.unreadable, self.read_failures) = (through.index, 0);
        }
        let (last, bytes) = stored??;
        self.cx.log_bytes.fetch_add(bytes, Relaxed);
        if let Some(position) = &mut self.position {
            (position.marker_due, position.is_idle) = (Instant::now(), false);
        }
        self.publish();
        Ok(last)
    }

    /// Stores a marker if one is due. Otherwise a quiet period would look like missing data.
    async fn mark_idle(&mut self, index: Index, time_ms: u64) -> anyhow::Result<()> {
        let is_due = self.position.as_ref().is_some_and(|it| it.marker_due <= Instant::now());
        if is_due && self.synchronize().await && self.cx.input().task.last_index == index {
            self.write(move |writer| writer.put_marker(index, time_ms)).await??;
            let due = Instant::now() + MARKER_INTERVAL;
            self.position.iter_mut().for_each(|position| position.marker_due = due);
        }
        Ok(())
    }

    /// Runs a blocking call with the writer.
    async fn write<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut LogWriter) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut position = self.position.take().expect("the archive was listed");
        let (result, position) = self.call(move || (call(&mut position.writer), position)).await?;
        self.position = Some(position);
        Ok(result)
    }

    /// Runs a blocking call, and reports a failure if it is slow.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut call = std::pin::pin!(offload(call));
        if let Ok(result) = timeout(SLOW_CALL, &mut call).await {
            return result;
        }
        self.cx.report(Activity::Log, Err(anyhow!("a request has taken over {SLOW_CALL:?}")));
        call.await
    }
}
