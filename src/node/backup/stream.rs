//! Backup and export streams: a read barrier, an O(1) view, and a thread that encodes it.
//!
//! The thread runs only a few chunks ahead of the reader. The view keeps the old versions of keys
//! that change meanwhile, so the number of streams is limited and a stalled one is dropped.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftkv_frontends::backend::{Admin, Download, Store};
use raftkv_frontends::{Error, barrier};
use raftkv_replica::Replica;
use raftkv_replica::persist::backup::{self, Origin};
use raftkv_replica::timeline::root_of;
use raftkv_storage::keyspace::View;
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::timeline::ExportOrigin;
use raftkv_support::task;
use raftkv_support::vital::in_scope;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::process::clock;

const STREAMS_MAX: usize = 8;
/// The capacity of each of a stream's two queues.
pub(super) const CHUNKS_MAX: usize = 4;
/// How long a reader may take for one chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a backup waits for a recovering node. Every new node is recovering for a moment.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state to back up, or the reason why this node has none.
pub(crate) type Frozen = Result<Box<(Origin, View)>, &'static str>;

const DIVERGED: &str = "this replica has diverged from the majority; use another node";
const RECOVERING: &str = "this node is recovering and may lack acknowledged writes; wait until it \
                          has caught up, or use another node";
const NOTHING_APPLIED: &str = "this node has applied no entries since it started; use another \
                               node, or after quorum loss see 'raftkv recover'";
const HALTED: &str = "this node is recovering from a command that has panicked; try again";

/// Returns the applied state. Runs on the event loop.
pub(crate) fn freeze(replica: &Replica) -> Frozen {
    if replica.diverged_at().is_some() {
        return Err(DIVERGED);
    } else if replica.raft().is_recovering() {
        return Err(RECOVERING);
    } else if !replica.can_snapshot() {
        return Err(HALTED);
    } else if replica.applied() == 0 {
        return Err(NOTHING_APPLIED);
    }
    let (meta, view) = replica.snapshot();
    let unapplied = replica.raft().last().index.saturating_sub(meta.last.index);
    Ok(Box::new((Origin { meta, created_ms: clock::wall_ms(), is_stale: false, unapplied }, view)))
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Content {
    Backup { allows_stale: bool },
    Export(ExportOptions),
    ExportWithLength(ExportOptions),
}

/// The limit on concurrent streams.
#[derive(Debug)]
pub(crate) struct Streams(Arc<Semaphore>);

impl Streams {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }

    /// Returns whether a backup or an export is running.
    pub(crate) fn is_active(&self) -> bool {
        self.0.available_permits() < STREAMS_MAX
    }

    /// Takes the slot of one stream, or returns the reason for a refusal.
    pub(super) fn reserve(&self) -> Result<OwnedSemaphorePermit, String> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            format!(
                "this node is at its limit of {STREAMS_MAX} concurrent backups and exports; \
                 retry later, or use another node"
            )
        })
    }

    /// Implements [`Admin::backup`] and [`Admin::export`]. `frozen` runs [`freeze`] on the event
    /// loop once it is awaited.
    pub(crate) async fn start(
        &self,
        node: &(impl Store + Admin),
        content: Content,
        frozen: impl Future<Output = Result<Frozen, Error>>,
    ) -> Result<Download, Error> {
        let slot = match self.reserve() {
            Ok(slot) => slot,
            Err(reason) => return Ok(Err(reason)),
        };
        if let Some(reason) = wait_until_healthy(node).await? {
            return Ok(Err(reason.to_owned()));
        }
        let allows_stale = matches!(content, Content::Backup { allows_stale: true });
        if !allows_stale {
            barrier::attempt(node).await.map_err(|error| match error {
                Error::NotLeader { .. } => Error::NoLeader,
                error => error,
            })?;
        }
        Ok(frozen.await?.map_err(str::to_owned).and_then(|state| {
            let (origin, view) = *state;
            if view.cluster().is_closed() && !allows_stale {
                return Err("because of a resharding, another deployment has the data".to_owned());
            }
            encode(content, Origin { is_stale: allows_stale, ..origin }, view, slot)
                .map_err(|error| format!("cannot start the encoder thread: {error}"))
        }))
    }
}

/// Returns the reason for a refusal, which a failed read barrier would hide.
async fn wait_until_healthy(admin: &dyn Admin) -> Result<Option<&'static str>, Error> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let health = admin.health().await?.unwrap_or_default();
        if !health.recovering {
            return Ok(health.diverged.then_some(DIVERGED));
        } else if Instant::now() >= deadline {
            return Ok(Some(RECOVERING));
        }
        sleep(RECOVERY_POLL_INTERVAL).await;
    }
}

fn encode(
    content: Content,
    origin: Origin,
    view: View,
    slot: OwnedSemaphorePermit,
) -> io::Result<mpsc::Receiver<Bytes>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    // Not a worker thread: a slow reader would keep it from snapshots and slow commands.
    std::thread::Builder::new().name("backup".into()).spawn(in_scope(move || {
        let send = |chunk: Vec<u8>| sender.blocking_send(chunk.into()).map_err(io::Error::other);
        let (last, keys) = (origin.meta.last, view.len());
        let (noun, written) = match content {
            Content::Backup { .. } => ("backup", backup::write(&origin, view, send)),
            Content::Export(mut options) => {
                options.origin = export_origin(&origin, &view);
                ("export", view.export(options, |_| true, send))
            }
            Content::ExportWithLength(options) => {
                let sent = export_bytes(view.clone(), options)
                    .and_then(|bytes| send(bytes.to_string().into_bytes()));
                ("export", sent.and_then(|()| view.export(options, |_| true, send)))
            }
        };
        drop(slot);
        match written.and_then(|()| send(Vec::new())) {
            Ok(()) => info!(%last, keys, stale = origin.is_stale, "streamed {noun}"),
            Err(_) => warn!(%last, "{noun} aborted: its reader has stalled or gone"),
        }
    }))?;
    Ok(with_stall_timeout(chunks))
}

fn export_origin(Origin { meta, .. }: &Origin, view: &View) -> Option<ExportOrigin> {
    let (state, cluster) = (view.cluster(), meta.configuration.cluster?);
    let deployment = root_of(cluster, &state.roster);
    Some(ExportOrigin { deployment, index: meta.last.index, flushed_at: state.flushed_at, cluster })
}

/// Returns the length of an export. A view never changes, so encoding it again gives the same file.
fn export_bytes(view: View, options: ExportOptions) -> io::Result<usize> {
    let mut bytes = 0;
    view.export(
        options,
        |_| true,
        |chunk| {
            bytes += chunk.len();
            Ok(())
        },
    )?;
    Ok(bytes)
}

/// Relays chunks, and closes both sides if the reader stalls.
pub(super) fn with_stall_timeout(mut chunks: mpsc::Receiver<Bytes>) -> mpsc::Receiver<Bytes> {
    let (sender, relayed) = mpsc::channel(CHUNKS_MAX);
    task::spawn(async move {
        while let Some(chunk) = chunks.recv().await
            && sender.send_timeout(chunk, STALL_TIMEOUT).await.is_ok()
        {}
    });
    relayed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_releases_the_encoder_after_bounded_buffering() {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        let (_reader, started, mut sent) = (with_stall_timeout(chunks), Instant::now(), 0);
        while sender.send(Bytes::from_static(b"chunk")).await.is_ok() {
            sent += 1;
        }
        assert_eq!((sent, started.elapsed()), (2 * CHUNKS_MAX + 1, STALL_TIMEOUT));
    }
}
