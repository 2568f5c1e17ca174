//! Uploads the log: each second, the newly committed entries as one chunk, or a marker when idle.
//!
//! Chunks are stored one at a time, and none is stored after a gap before a base closes that gap.
//! So the end of the archive can always be restored, and a successor needs to know only that end.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{anyhow, bail};
use raftkv_storage::types::{Entry, EntryId, Index};
use raftkv_storage::wal::Reader;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::bases;
use super::link::{Activity, Context, Source, offload};
use crate::archive::LogWriter;
use crate::node::snapshots::read_barrier;
use crate::replica::{ArchiveDuty, ArchiveEnd};

const INTERVAL: Duration = Duration::from_secs(1);
/// A chunk ends with the read that passes this size.
const CHUNK_BYTES: usize = 16 << 20;
/// The time between markers, after the first that follows a chunk.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);
/// A call that has not ended by then counts as failing, and is still awaited.
const SLOW_CALL: Duration = Duration::from_secs(7);
/// After this many failed reads in a row, a base replaces the entries.
const READ_FAILURES_MAX: u32 = 10;
/// Longer than a tick, so that the event loop reports its state again.
const REPORT_DELAY: Duration = Duration::from_millis(50);

/// The end of the archive, as listed and then extended by this node.
struct Position {
    writer: LogWriter,
    base: Option<Index>,
    /// Set if the archive continues beyond the leader's log, so it cannot be this log's beginning.
    is_foreign: bool,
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
}

/// Uploads until `stop` is set, and then once more.
pub(super) async fn run(
    cx: &Context<impl Source>,
    reader: Reader,
    mut stop: watch::Receiver<bool>,
) {
    let mut uploader = Uploader { cx, reader, position: None, read_failures: 0, unreadable: 0 };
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
        cx.report(Activity::Log, result);
        tokio::select! {
            () = sleep_until(started + INTERVAL) => {}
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
        let mut position = Position { writer, base, is_foreign: false, marker_due };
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
            if let Some(end) = end {
                tracing::warn!(after = end, "the archive has a gap; taking a new base");
            }
            let base = bases::take(self.cx, |index| self.cx.status().pending_base = index).await?;
            if let Some(position) = &mut self.position {
                (position.base, position.is_foreign) = (Some(base.index), false);
            }
            if is_foreign {
                self.unreadable = base.index;
            }
            self.publish();
        }
        Ok(self.continuation())
    }

    /// Returns whether this log ends before `end` even after a read barrier.
    async fn is_log_behind(&self, end: Option<Index>) -> bool {
        self.synchronize().await && end > Some(self.cx.input().task.last_index)
    }

    /// Waits until the input covers every write that was acknowledged before the call.
    async fn synchronize(&self) -> bool {
        let is_confirmed =
            matches!(timeout(INTERVAL, read_barrier(&self.cx.node)).await, Ok(Ok(())));
        sleep(REPORT_DELAY).await;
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
            let entries = read_chunk(&reader, after, through)?;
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

/// Reads one chunk of the entries after an index. Blocks on the disk.
fn read_chunk(reader: &Reader, after: Index, through: EntryId) -> anyhow::Result<Vec<Entry>> {
    // By Log Matching, a log that contains `through` has only committed entries before it.
    let found = reader.read(through.index, through.index)?;
    if found.first().map(|entry| entry.id) != Some(through) {
        bail!("entry {through} is not in the log on disk yet");
    }
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while after + (entries.len() as Index) < through.index && bytes < CHUNK_BYTES {
        let more = reader.read(after + entries.len() as Index + 1, through.index)?;
        bytes += more.iter().map(|it| it.payload.size() + size_of::<Entry>()).sum::<usize>();
        entries.extend(more);
    }
    Ok(entries)
}
