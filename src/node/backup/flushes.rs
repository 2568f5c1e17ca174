//! Flush backups: writes the keys that a FLUSHALL or a FLUSHDB has removed to `--backup-dir`.
//!
//! The event loop hands over an O(1) view of those keys, and never waits. One task writes the views
//! in the order that the [backlog](super::flush_backlog) chooses. Another one gives them up when
//! memory is short, also while the location hangs. A backup has only the flushed keys, so these
//! backups never write more than the clients have written.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use raftkv_archive::{FlushSeries, QUIET_MS, StoredFlush};
use raftkv_frontends::backend::{Download, Flush, FlushList};
use raftkv_replica::persist::backup::{self, Origin};
use raftkv_replica::{Effects, FlushEvent, Replica, Requester};
use raftkv_storage::keyspace::View;
use raftkv_storage::platform;
use raftkv_storage::types::{Index, SnapshotMeta};
use raftkv_support::task;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::flush_backlog::{Backlog, Held};
use super::offload::offload;
use super::space::{SPACE_CHECK_BYTES, Space};
use super::stream::{CHUNKS_MAX, Streams, with_stall_timeout};
use crate::process::clock;

const PAUSE_MIN: Duration = Duration::from_secs(5);
/// A pause is this many times as long as the write before it.
const PAUSE_FACTOR: u32 = 9;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than the timeout of the command line, so that its user learns the cause.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);
const CHUNK_BYTES: u64 = 256 << 10;

/// Returns the pause after an unscheduled backup that took `elapsed`. It keeps the disk idle most
/// of the time, however often clients cause such backups.
pub(super) fn pause_after(elapsed: Duration) -> Duration {
    PAUSE_MIN.max(elapsed * PAUSE_FACTOR)
}

type Frozen = Box<(Origin, View)>;

#[derive(Debug, Default)]
pub(crate) struct Flushes {
    backlog: watch::Sender<Backlog<Frozen>>,
    /// See [`FlushList::latest`].
    latest: watch::Sender<Vec<Flush>>,
    /// Set if the node has `--backup-dir`. The inner value is set once the cluster id is known.
    series: OnceLock<OnceLock<FlushSeries>>,
}

impl Flushes {
    /// Keeps the keys of flushes from now on.
    pub(super) fn enable(&self) -> &OnceLock<FlushSeries> {
        self.series.get_or_init(OnceLock::new)
    }

    /// Takes the flushes out of `effects`, and adds the keys that are not needed to its garbage.
    pub(super) fn submit(&self, effects: &mut Effects, replica: &Replica) {
        for FlushEvent { flushed, entry, requester } in effects.flushes.drain(..) {
            let (db, time_ms, keys) = (flushed.db, flushed.time_ms, flushed.keys() as u64);
            let stored =
                StoredFlush { db, index: entry.index, keys, time_ms, ..Default::default() };
            let flush = Flush { bytes: None, ..describe(&stored, requester) };
            // A flush of nothing must not hide the one before it, whose backup may have failed.
            if keys > 0 || self.latest.borrow().iter().all(|it| it.db != db) {
                self.latest.send_modify(|latest| {
                    latest.retain(|it| it.db != db);
                    latest.insert(0, flush.clone());
                });
            }
            if keys == 0 || self.series.get().is_none() {
                effects.garbage.push(Box::new(flushed));
                continue;
            }
            let configuration = replica.raft().configuration().clone();
            let meta = SnapshotMeta { last: entry, configuration };
            let origin = Origin { meta, created_ms: time_ms, is_stale: false, unapplied: 0 };
            let view = View::before(flushed);
            let (bytes, data_bytes) = (view.used_memory(), replica.keyspace().used_memory());
            self.backlog.send_modify(|backlog| {
                for replaced in backlog.push(flush, bytes, Box::new((origin, view)), data_bytes) {
                    effects.garbage.push(replaced);
                }
            });
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.backlog.borrow().is_writing()
    }

    /// Gives up flushed keys whenever the node, which may use `limit_bytes`, needs their memory.
    pub(super) async fn guard_memory(&self, data_bytes: &AtomicU64, limit_bytes: u64) {
        let mut changes = self.backlog.subscribe();
        while changes.wait_for(|it| !it.held.is_empty()).await.is_ok() {
            sleep(MEMORY_INTERVAL).await;
            let (heap, mut shed) = (platform::process().heap_memory(), Vec::new());
            self.backlog.send_if_modified(|backlog| {
                shed = backlog.shed(data_bytes.load(Ordering::Relaxed), heap, limit_bytes);
                !shed.is_empty()
            });
            for held in shed {
                // The writer reports its own flush.
                if !held.is_routine && held.view.is_some() {
                    report(&held.flush, NO_MEMORY);
                }
                task::spawn_blocking(move || drop(held));
            }
        }
    }

    /// Writes the backlog, and deletes expired backups.
    pub(super) async fn run(&self, series: &FlushSeries, space: &Arc<Space>) {
        let mut changes = self.backlog.subscribe();
        let (mut resumes_at, mut expires_at) = (Instant::now(), Instant::now() + EXPIRY_INTERVAL);
        loop {
            let (now, mut next) = (Instant::now(), None);
            self.backlog.send_if_modified(|backlog| {
                next = backlog.start(now < resumes_at);
                false
            });
            if let Some(held) = next {
                let flush = held.flush.clone();
                match self.write(held, series.clone(), Arc::clone(space)).await {
                    Ok(name) => info!(name, "wrote a backup of the flushed keys"),
                    Err(error) => report(&flush, &format!("{error:#}")),
                }
                self.backlog.send_modify(Backlog::finish);
                resumes_at = resumes_at.max(Instant::now() + pause_after(now.elapsed()));
            } else if now >= expires_at {
                let series = series.clone();
                // The scheduled backups report a location that cannot be used.
                drop(offload(move || series.retain(clock::wall_ms())).await);
                expires_at = now + EXPIRY_INTERVAL;
            } else {
                let deadline = if now < resumes_at { resumes_at } else { expires_at };
                drop(timeout_at(deadline, changes.changed()).await);
            }
        }
    }

    /// Writes one backup, and returns its name. One thread encodes and another stores, so that a
    /// location that hangs cannot keep the keys in memory.
    async fn write(
        &self,
        mut held: Held<Frozen>,
        series: FlushSeries,
        space: Arc<Space>,
    ) -> anyhow::Result<String> {
        let (origin, view) = *held.view.take().expect("only one backup is written at a time");
        let (to_relay, mut encoded) = mpsc::channel(CHUNKS_MAX);
        let (to_store, chunks) = mpsc::channel(CHUNKS_MAX);
        let encoding = offload(move || {
            let send = |chunk| to_relay.blocking_send(chunk).map_err(io::Error::other);
            backup::write(&origin, view, send).and_then(|()| send(Vec::new()))
        });
        let mut changes = self.backlog.subscribe();
        let relaying = async move {
            let relay = async {
                while let Some(chunk) = encoded.recv().await
                    && to_store.send(chunk).await.is_ok()
                {}
            };
            tokio::select! {
                () = relay => {}
                _ = changes.wait_for(|it| !it.is_writing()) => {}
            }
        };
        let storing = offload(move || store(&held, chunks, &series, &space));
        tokio::join!(storing, encoding, relaying).0?
    }

    /// Returns the stored backups, or `None` without `--backup-dir`.
    fn series(&self) -> Result<Option<FlushSeries>, String> {
        let loading = || "this node is still loading, or has not joined a cluster".to_owned();
        self.series.get().map(|series| series.get().cloned().ok_or_else(loading)).transpose()
    }

    /// Implements [`Admin::flushes`](raftkv_frontends::backend::Admin::flushes).
    pub(crate) async fn list(&self, streams: &Streams) -> Result<FlushList, String> {
        let mut latest = self.latest.borrow().clone();
        let Some(series) = self.series()? else {
            return Ok(FlushList { latest, ..FlushList::default() });
        };
        // Read before the listing, so that a backup that completes meanwhile is in one of the two.
        let mut pending =
            Vec::from_iter(self.backlog.borrow().held.iter().rev().map(|it| it.flush.clone()));
        let slot = streams.reserve()?;
        let listing = offload(move || {
            let (_slot, stored) = (slot, series.list()?);
            anyhow::Ok(Vec::from_iter(stored.iter().map(|it| describe(it, series.requester(it)))))
        });
        let listing = timeout(LIST_TIMEOUT, listing).await.map_err(|_| {
            format!("--backup-dir has not answered in {LIST_TIMEOUT:?}; check whether it hangs")
        })?;
        let flushes = listing.flatten().map_err(|error| format!("{error:#}"))?;
        let stored =
            |it: &Flush| flushes.iter().find(|old| (old.index, old.db) == (it.index, it.db));
        pending.retain(|it| stored(it).is_none());
        for flush in &mut latest {
            flush.bytes = stored(flush).and_then(|it| it.bytes);
        }
        Ok(FlushList { flushes, pending, latest, has_backup_dir: true })
    }

    /// Starts to stream a stored backup. Without `db`, a FLUSHALL has priority over the largest
    /// FLUSHDB of the entry.
    pub(crate) async fn download(
        &self,
        streams: &Streams,
        index: Index,
        db: Option<u8>,
    ) -> Option<Download> {
        let start = async {
            let Some(series) = self.series()? else { return Ok(None) };
            let slot = streams.reserve()?;
            let opening = offload(move || {
                let matches = |it: &StoredFlush| it.index == index && (db.is_none() || it.db == db);
                let found = series.list()?.into_iter().filter(matches);
                let best = found.max_by_key(|it| (it.db.is_none(), it.keys));
                anyhow::Ok((best.map(|it| series.open(&it)).transpose()?, slot))
            });
            let (input, slot) = opening.await.flatten().map_err(|error| format!("{error:#}"))?;
            let Some(input) = input else { return Ok(None) };
            let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
            task::spawn(async move {
                let sent = offload(move || send_file(input, &sender)).await;
                drop(slot);
                if let Err(error) = sent.flatten() {
                    warn!(index, "the download of a flush backup was aborted: {error:#}");
                }
            });
            Ok::<_, String>(Some(with_stall_timeout(chunks)))
        };
        start.await.transpose()
    }
}

const NO_MEMORY: &str = "new data needs their memory";

fn report(flush: &Flush, cause: &str) {
    let Flush { command, db, index, .. } = *flush;
    warn!(command, db, index, "the flushed keys get no backup on this node: {cause}");
}

fn describe(stored: &StoredFlush, Requester { user, client }: Requester) -> Flush {
    let StoredFlush { db, index, keys, time_ms, bytes, .. } = *stored;
    let command = if db.is_some() { "FLUSHDB" } else { "FLUSHALL" };
    Flush { index, time_ms, command, db, user, client, keys, bytes: Some(bytes) }
}

/// Stores the chunks of a backup, which end with an empty one. Returns its name.
fn store(
    held: &Held<Frozen>,
    mut chunks: mpsc::Receiver<Vec<u8>>,
    series: &FlushSeries,
    space: &Space,
) -> anyhow::Result<String> {
    let Flush { db, index, keys, time_ms, user, client, .. } = held.flush.clone();
    let earlier = Vec::from_iter(series.list()?.into_iter().filter(|it| it.db == db));
    // After a crash, a node may receive an entry again that it has already applied.
    if let Some(same) = earlier.iter().find(|it| it.index == index) {
        return Ok(series.name(same));
    }
    // The keys take more space in memory than in the file, so any other flush is attempted.
    if held.is_routine {
        space.check_routine_flush(held.bytes)?;
    }
    let is_first =
        !held.is_routine && earlier.iter().all(|it| time_ms.saturating_sub(it.time_ms) >= QUIET_MS);
    let is_large = !held.is_routine && !is_first;
    let flush = StoredFlush { db, index, keys, time_ms, is_first, is_large, bytes: 0 };
    let mut upload = series.create(&flush, &Requester { user, client }, held.bytes)?;
    let (mut written, mut checked) = (0, 0);
    while let chunk @ [_, ..] = &*chunks.blocking_recv().context(NO_MEMORY)? {
        upload.write_all(chunk)?;
        written += chunk.len() as u64;
        if written - checked >= SPACE_CHECK_BYTES {
            checked = written;
            space.check_flush_progress(written)?;
        }
    }
    upload.finish()?;
    if let Err(error) = series.retain(time_ms) {
        warn!("cannot delete older flush backups: {error}");
    }
    Ok(series.name(&flush))
}

/// Sends a file in chunks, and then an empty chunk.
fn send_file(mut input: impl Read, sender: &mpsc::Sender<Bytes>) -> anyhow::Result<()> {
    loop {
        let mut chunk = Vec::new();
        let length = input.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        sender.blocking_send(chunk.into()).ok().context("its reader has stalled or gone")?;
        if length == 0 {
            return Ok(());
        }
    }
}
