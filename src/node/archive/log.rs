//! Uploads the log: each second, the newly committed entries as one chunk, or a marker when idle.
//!
//! Chunks are stored one at a time, and none is stored after a gap before a base closes that gap.
//! So the end of the archive can always be restored, and a successor needs to know only that end.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{anyhow, bail};
use raftkv_frontends::barrier;
use raftkv_ops::archive::LogWriter;
use raftkv_storage::types::{EntryId, Index};
use raftkv_storage::wal::Reader;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::bases;
use super::link::{Activity, Context, Source, offload};
use crate::persist::read_committed;
use crate::replica::{ArchiveDuty, ArchiveEnd};

const INTERVAL: Duration = Duration::from_secs(1);
/// The time between attempts to store a base that the log needs. Each freezes the keyspace.
const BASE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A chunk ends with the read that passes this size.
const CHUNK_BYTES: usize = 16 << 20;
/// The time between markers, after the first that follows a chunk.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);
/// A call that has not ended by then counts as failing, and is still awaited.
const SLOW_CALL: Duration = Duration::from_secs(7);
/// After this many failed reads in a row, a base replaces the entries.
const READ_FAILURES_MAX: u32 = 10;

/// The end of the archive, as listed and then extended by this node.
struct Position {
    writer: LogWriter,
    base: Option<Index>,
    /// Set if the archive has entries that the leader's log lacks, as after a rollback.
    is_foreign: bool,
    /// Set once the archive's last entry has been compared with this log.
    is_compared: bool,
    marker_due: Instant,
}

impl Position {
    fn end(&self) -> ArchiveEnd {
        ArchiveEnd::new(self.writer.end(), self.base)
    }
}

struct Uploader<'a, S> {
    cx: &'a Context<S>,
    reader: Reader,
    position: Option<Position>,
    read_failures: u32,
    /// The entries up to this index cannot be read.
    unreadable: Index,
    /// Set while attempts to store a base fail.
    lacks_base: bool,
}

/// Uploads until `stop` is set, and then once more.
pub(super) async fn run(
    cx: &Context<impl Source>,
    reader: Reader,
    mut stop: watch::Receiver<bool>,
) {
    let mut uploader =
        Uploader { cx, reader, position: None, read_failures: 0, unreadable: 0, lacks_base: false };
    let mut duties = cx.duties();
    loop {
        let (started, is_stopping) = (Instant::now(), *stop.borrow_and_update());
        let task = duties.borrow_and_update().task;
        let duty = if is_stopping { ArchiveDuty::Flush } else { task.duty };
        let has_more = task.through.index > task.archived.max(cx.status().archived);
        let result = if duty == ArchiveDuty::Upload || duty == ArchiveDuty::Flush && has_more {
            uploader.upload(duty).await
        } else {
            (uploader.position, cx.status().end) = (None, None);
            Ok(())
        };
        if is_stopping {
            if let Err(error) = result {
                tracing::warn!("cannot archive the last entries: {error:#}");
            }
            return;
        }
        uploader.lacks_base &= result.is_err();
        let interval = if uploader.lacks_base { BASE_RETRY_INTERVAL } else { INTERVAL };
        cx.report(Activity::Log, result);
        tokio::select! {
            () = sleep_until(started + interval) => {}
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
            return self.mark_idle(after, task.now_ms).await;
        }
        if after < task.through.index {
            self.compare_end(after, task.through).await?;
        }
        while after < task.through.index {
            after = self.upload_chunk(after, task.through).await?;
            if duty == ArchiveDuty::Upload && self.cx.input().task.duty == ArchiveDuty::Standby {
                break;
            }
        }
        Ok(())
    }

    /// Returns the index after which the log continues the archive. Takes a base if there is none.
    async fn find_end(&mut self, duty: ArchiveDuty) -> anyhow::Result<Option<Index>> {
        if let Some(after) = self.continuation() {
            return Ok(Some(after));
        }
        // Another node may have extended the archive since the last listing.
        let foreign = self.position.as_ref().filter(|it| it.is_foreign).map(Position::end);
        let folder = self.cx.folder.clone();
        let list = move || anyhow::Ok((folder.log_writer()?, folder.bases()?.pop()));
        let (writer, base) = self.call(list).await??;
        let (base, marker_due) = (base.map(|base| base.index), Instant::now());
        let mut position =
            Position { writer, base, is_foreign: false, is_compared: false, marker_due };
        let (end, task) = (position.end().last(), self.cx.input().task);
        position.is_foreign = foreign == Some(position.end())
            || end > Some(task.last_index) && self.is_log_behind(end).await;
        let is_foreign = position.is_foreign;
        self.position = Some(position);
        if is_foreign && end >= Some(task.through.index) {
            bail!(
                "it holds entries up to index {}, which this cluster does not have; if the data \
                 directories were rolled back, give --archive a new location",
                end.unwrap_or_default()
            );
        }
        self.publish();
        if self.continuation().is_none() && duty == ArchiveDuty::Upload {
            // The base must lie beyond the other history, or a restore would replay that on it.
            if is_foreign && !self.synchronize().await {
                bail!("cannot take a base without a quorum");
            }
            let is_retry = std::mem::replace(&mut self.lacks_base, true);
            if let Some(end) = end.filter(|_| !is_retry) {
                tracing::warn!(after = end, "the archive has a gap; taking a new base");
            }
            let base = bases::take(self.cx, |index| self.cx.status().pending_base = index).await?;
            if let Some(position) = &mut self.position {
                (position.base, position.is_foreign) = (Some(base.index), false);
            }
            self.lacks_base = false;
            if is_foreign {
                self.unreadable = base.index;
            }
            self.publish();
        }
        Ok(self.continuation())
    }

    /// Fails if the archive and this log differ at `end`. The next attempt then takes a base.
    async fn compare_end(&mut self, end: Index, through: EntryId) -> anyhow::Result<()> {
        if self.position.as_ref().is_some_and(|position| position.is_compared) {
            return Ok(());
        }
        let reader = self.reader.clone();
        // The entry may have been compacted.
        let compare = move |writer: &mut LogWriter| {
            let own = read_committed(&reader, end.saturating_sub(1), through, 1);
            own.map_or(Ok(false), |own| writer.conflicts_with(&own[0]))
        };
        let conflicts = self.write(compare).await??;
        if let Some(position) = &mut self.position {
            (position.is_foreign, position.is_compared) = (conflicts, !conflicts);
        }
        if conflicts {
            bail!("its entry {end} differs from this cluster's, whose disks were rolled back");
        }
        Ok(())
    }

    /// Returns whether this log ends before `end` even after a read barrier.
    async fn is_log_behind(&self, end: Option<Index>) -> bool {
        self.synchronize().await && end > Some(self.cx.input().task.last_index)
    }

    /// Waits until the input covers every write that was acknowledged before the call.
    async fn synchronize(&self) -> bool {
        let is_confirmed = barrier::pass(&self.cx.node, INTERVAL, |_| false).await == Some(Ok(()));
        self.cx.next_input().await;
        is_confirmed
    }

    fn continuation(&self) -> Option<Index> {
        let position = self.position.as_ref().filter(|position| !position.is_foreign)?;
        position.end().continuation(self.reader.base().index.max(self.unreadable))
    }

    fn publish(&self) {
        let position = self.position.as_ref().filter(|position| !position.is_foreign);
        let mut status = self.cx.status();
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
        self.position.iter_mut().for_each(|position| position.marker_due = Instant::now());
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
